"""The results of deletion, garbage collection and `AsyncMetadata.usage`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import islice
from typing import TYPE_CHECKING, Final, Literal, TypeAlias

import msgspec

from replica.text.output import format_bytes
from synod.metadata.model import FILE_TYPE

if TYPE_CHECKING:
    from synod.metadata.storage.claims import Claim

Progress: TypeAlias = Callable[[str, int, int], object]
"""Called with the current stage, its steps done, and its steps in all."""

Reason: TypeAlias = Literal[
    "grace", "pinned", "deferred", "unregistered", "legacy", "foreign", "claimed", "unreachable", "recent"
]

REASONS: Final[Mapping[Reason, str]] = {
    "grace": "within the grace period; synod md gc --grace 0 removes them now",
    "pinned": "a backup is running; run synod md gc after it",
    "deferred": "synod md gc removes them",
    "unregistered": "never registered, so a spool may still hold their record; synod md gc --unregistered removes them",
    "legacy": "from an earlier release or an import, so stores may share them; synod md gc --legacy removes them",
    "foreign": "written under another store id; if that store is gone, synod md gc --adopt ID removes them",
    "claimed": "a copy of this store may need them; if it is gone, synod md gc --drop-claim ID removes them",
    "unreachable": "their storage is out of reach; run synod md gc --artifacts ROOT where it can be written",
    "recent": "span files of the last hour, whose trace may yet be committed; a later synod md gc removes them",
}
"""Why files that no artifact needs were left, and what removes them."""


class Size(msgspec.Struct):
    """A number of files or records, and their total size."""

    count: int = 0
    bytes: int = 0

    def add(self, sizes: Iterable[int]) -> None:
        """Count items of the given sizes."""
        for size in sizes:
            self.count += 1
            self.bytes += size


class Deletion(msgspec.Struct, kw_only=True):
    """What a deletion or a garbage collection removed, or in a dry run would remove."""

    dry_run: bool = False
    deleted: dict[int, str] = {}
    """The labels of the deleted objects, by id."""
    purged: dict[int, str] = {}
    """The labels of the purged versions, by id. Their numbers stay taken."""
    kept: dict[int, str] = {}
    """The objects that were spared, each with the reason."""
    traces: int = 0
    """The number of deleted traces."""
    point_bytes: int = 0
    """In a dry run, the stored size of the points of the deleted objects."""
    files: Size = msgspec.field(default_factory=Size)
    """The removed files."""
    files_left: dict[Reason, Size] = {}
    """Files that no artifact needs and that were not removed, by reason."""
    other_stores: list[str] = []
    """The store ids of the ``foreign`` files."""
    errors: list[str] = []
    """Why files could not be listed or removed. The next garbage collection tries again."""
    forks: dict[int, str] = {}
    """The labels of the deleted runs' forks that stay, by id. Each keeps a copy of the beginning that it shared."""
    adopted: list[str] = []
    """Of a garbage collection: the ids of the stores whose files this store has adopted."""
    adopted_once: dict[str, str] = {}
    """Those that were adopted only for this collection, each with the reason."""
    withdrawn: list[str] = []
    """The ids of the stores whose adoption it withdrew, or found withdrawn."""
    remains: list[str] = []
    """Of a purge: where its content may still be, each with what removes it there."""
    claimants: dict[str, str] = {}
    """The copies of this store that have ``claimed`` files, by id: each one's cluster, or its host and directory."""
    dropped_claims: list[str] = []
    """Of a garbage collection: the ids of the copies whose claims it has removed."""

    def note_claims(self, claims: Iterable[Claim]) -> None:
        """Name the copies for which files are left."""
        self.claimants.update((claim.store, claim.where) for claim in claims)


class ObjectUsage(msgspec.Struct, kw_only=True):
    """The space of a run with its outputs, or of an experiment with its runs."""

    id: int
    label: str
    record_bytes: int = 0
    file_bytes: int = 0


class Usage(msgspec.Struct, kw_only=True):
    """Where the space of a store is."""

    store: str
    """The store's id; empty until its first run or upload."""
    revision: int
    records: dict[str, Size] = {}
    """The current keys and values by category, without earlier revisions and the storage engine's overhead."""
    files: dict[str, Size] = {}
    """The files that artifacts need, by category. Only those under names that Synod chose are counted."""
    experiments: list[ObjectUsage] = []
    runs: list[ObjectUsage] = []
    """The largest ones, in descending order."""
    garbage: Deletion = msgspec.field(default_factory=Deletion)
    """What a garbage collection without a grace period would do."""


def ignore_progress(_stage: str, _done: int, _total: int) -> None:
    """The default `Progress`."""


def describe_deletion(report: Deletion, shown_max: int = 10) -> Iterator[str]:
    """Yield the lines of a report, without its errors. Labels are users' text, and are not escaped."""
    tense = "would be" if report.dry_run else "is"
    for action, labels in (("deleted", report.deleted), ("purged", report.purged)):
        # Files come last, so that the images of one run do not hide which other runs go.
        ordered = list(reversed(labels.values()))
        ordered.sort(key=_is_file)
        yield from (f"{label} {tense} {action}" for label in ordered[:shown_max])
        if len(labels) > shown_max:
            files = Size(count=sum(map(_is_file, labels.values())))
            including = f", including {_describe_files(files)}" if files.count else ""
            yield f"and {len(labels) - shown_max:,} more: {len(labels):,} in all{including}"
    yield from _describe_kept(report, shown_max)
    for label in islice(report.forks.values(), shown_max):
        yield f"its fork {label} {'would keep' if report.dry_run else 'keeps'} a copy of the beginning that they share"
    if len(report.forks) > shown_max:
        yield f"and {len(report.forks) - shown_max:,} more forks"
    if report.traces:
        verb = "would delete" if report.dry_run else "deleted"
        yield f"{verb} {report.traces:,} trace{'' if report.traces == 1 else 's'}"
    if report.point_bytes:
        yield f"would remove {format_bytes(report.point_bytes)} of points"
    if report.files.count:
        yield f"{'would remove' if report.dry_run else 'removed'} {_describe_files(report.files)}"
    named = {"foreign": report.other_stores, "claimed": [f"{store} at {at}" for store, at in report.claimants.items()]}
    for reason, size in report.files_left.items():
        stores = f" ({', '.join(named[reason])})" if reason in named else ""
        yield f"left {_describe_files(size)}: {REASONS[reason]}{stores}"
    yield from _describe_other_stores(report)
    yield from (f"remains: {each}" for each in report.remains)
    if not (report.deleted or report.purged or report.traces or report.files.count or report.files_left):
        yield "nothing to remove"


def advise_removal(run: int) -> str:
    """Return the end of a reason in `Deletion.kept` that says how to remove the run."""
    return f"`synod md delete {run} --cascade` removes it"


def _describe_other_stores(report: Deletion) -> Iterator[str]:
    for store in report.dropped_claims:
        yield f"the claim of the copy {store} is dropped"
    for store in report.withdrawn:
        yield f"the files of the store {store} {'would not be' if report.dry_run else 'are not'} adopted any more"
    for store in report.adopted:
        yield f"the files of the store {store} are adopted; synod md gc --withdraw ID ends that"
    for store, why in report.adopted_once.items():
        yield f"the files of the store {store} are adopted only this time: {why}"


def _describe_kept(report: Deletion, shown_max: int) -> Iterator[str]:
    """Yield the first reasons, and all that have a command: once its parent is gone, such a run is hard to find."""
    shown = [
        reason
        for position, (identity, reason) in enumerate(report.kept.items())
        if position < shown_max or reason.endswith(advise_removal(identity))
    ]
    yield from (f"kept: {reason}" for reason in shown)
    if len(report.kept) > len(shown):
        yield f"and {len(report.kept) - len(shown):,} more are kept"


def _is_file(label: str) -> bool:
    return label.startswith(f"{FILE_TYPE}:")


def _describe_files(size: Size) -> str:
    files = f"{size.count:,} file{'' if size.count == 1 else 's'}"
    return f"{files} ({format_bytes(size.bytes)})" if size.bytes else files

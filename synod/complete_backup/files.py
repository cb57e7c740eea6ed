"""Putting the files of a complete backup back. It needs no store, so it is done before the restored one starts."""

from __future__ import annotations

import asyncio
import posixpath
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from replica.kv.artifact_roots import RootRecord
from synod.filestore.digests import Progress, ProgressMeter
from synod.filestore.errors import Changed, ContentError, NoData, UnsafeName
from synod.filestore.listing import check_name
from synod.filestore.sources import Source
from synod.metadata.assets.stored_files import map_in_threads
from synod.metadata.storage.artifact_root import PROBE_FILE
from synod.metadata.storage.file_access import path_in, require_inside
from synod.metadata.storage.file_paths import is_pinned, parse_path
from synod.metadata.transfer.backup.repository import CatalogEntry, Repository, SavedFile, copy_file, has_content
from synod.metadata.transfer.backup.trace_files import TRACES

from .snapshots import CompleteBackups, CompleteSnapshot
from .visibility import VisibilityCheck

FAILURES_MAX: Final = 10
"""After this many files in a row could not be written to a root, its others are skipped."""


class FilesReport(msgspec.Struct, kw_only=True):
    """The result of `restore_files`."""

    files: int = 0
    copied_files: int = 0
    copied_bytes: int = 0
    roots: list[str] = []
    """Where the files are now."""
    relocations: list[tuple[str, str, str]] = []
    """The prefix, and the old and new root, of each store whose files were put elsewhere."""
    records: dict[str, RootRecord] = {}
    """What those of these stores that had recorded their root have to record now, by prefix."""
    problems: list[str] = []
    """The files that the backup lacks or has damaged, and those that have other content in the root."""
    warnings: list[str] = []


class Placement(NamedTuple):
    """A saved file, and where it belongs."""

    root: str
    path: str
    file: SavedFile
    is_immutable: bool
    """Nothing rewrites the file, so other content at its path is damage."""

    @property
    def target(self) -> Source:
        """The file to write. Raises `UnsafeName` if its name or a symbolic link leads out of the root."""
        return require_inside(self.root, Source(self.root).child(check_name(self.path)))


def place_files(entries: Iterable[CatalogEntry], new_root: str | None) -> Iterator[Placement]:
    """Yield the files of a catalog, in the roots where they were or in ``new_root``."""
    for entry in entries:
        group = parse_path(f"/{entry.path}")
        # MLflow's clients also write to logged files and models, through the directory of a version.
        is_written_once = group is not None and (group.kind == "legacy" or group.name.startswith("d-"))
        is_written_once |= is_pinned(f"/{entry.path}")
        is_immutable = "/traces/spans/" in entry.path if entry.object == TRACES else is_written_once
        for file in entry.files:
            root, path = new_root or entry.root, f"{entry.path}/{file.name}".removesuffix("/")
            if file.uri and (inside := path_in(entry.root, file.uri)):
                path = inside
            elif file.uri:
                root, path = file.uri.rpartition("/")[0] + "/", file.name
            yield Placement(root, posixpath.normpath(path).lstrip("/"), file, is_immutable or file.is_manifest)


def restore_files(
    backups: CompleteBackups,
    snapshot: CompleteSnapshot,
    *,
    root: str | None = None,
    replace: bool = False,
    progress: Progress | None = None,
) -> FilesReport:
    """Copy the files that are missing or damaged to where they were, or into ``root``. Raises `ContentError`.

    A file that may have been rewritten since is reported and kept, unless ``replace`` is set. Files that a recorded
    console does not see are a problem.
    """
    consoles = VisibilityCheck(snapshot.header.cluster)
    placements, relocations = list[Placement](), set[tuple[str, str, str]]()
    for store in snapshot.stores:
        entries = list(backups.catalog(store.catalog))
        placed, record = list(place_files(entries, root)), snapshot.record_of(store)
        placements += placed
        consoles.expect(store.prefix, record, {each.path for each in placed if each.root == record.root})
        relocations.update((store.prefix, entry.root, root) for entry in entries if root and entry.root != root)
    if root is None:
        consoles.require_same_directory()
    report = copy_files(backups.repository, placements, replace=replace, progress=progress)
    report.problems += consoles.find_problems()
    report.warnings = consoles.warnings
    report.roots, report.relocations = sorted({each.root for each in placements}), sorted(relocations)
    for store in snapshot.stores:
        record = snapshot.record_of(store)
        if record.root and root and root != record.root:
            report.records[store.prefix] = RootRecord(root, record.consoles)
        elif record.root and not record.consoles and (directory := Source(record.root).path) is not None:
            try:  # without a console, clients recognize the root only by this file
                Path(directory).mkdir(parents=True, exist_ok=True)
                Path(directory, PROBE_FILE).touch()
            except OSError as error:
                report.problems.append(f"{record.root}{PROBE_FILE} is not restored: {error}")
    report.problems[:0] = [f"not backed up: {problem}" for problem in snapshot.problems]
    return report


def copy_files(
    repository: Repository, placements: Iterable[Placement], *, replace: bool = False, progress: Progress | None = None
) -> FilesReport:
    """Copy files out of a repository. A file or a root that cannot be written stops no other."""
    report, by_target = FilesReport(), dict[tuple[str, str], Placement]()
    # The content that the store records comes before what was found in a directory, which has a stamp.
    for placement in sorted(placements, key=lambda each: bool(each.file.stamp)):
        first = by_target.setdefault(placement[:2], placement)
        if first.file.digest != placement.file.digest and bool(first.file.stamp) == bool(placement.file.stamp):
            report.problems.append(
                f"{first.root}{first.path}: the backup has several contents for it; the first is restored"
            )
    failures, skipped = Counter[str](), list[str]()
    meter = ProgressMeter(progress, sum(placement.file.size for placement in by_target.values()))

    def restore(placement: Placement) -> int | None:
        root, copied = placement.root, None
        try:
            if failures[root] >= FAILURES_MAX:
                skipped.append(root)
            else:
                copied = _copy_file(repository, placement, report.problems, replace=replace)
                failures[root] = 0
        except (ContentError, OSError) as error:
            failures[root] += not isinstance(error, UnsafeName)
            report.problems.append(f"{root}{placement.path} is not restored: {error}")
        meter.add(placement.file.size)
        return copied

    sizes = [size for size in asyncio.run(map_in_threads(restore, list(by_target.values()))) if size is not None]
    report.problems += [f"{root}: {count} further files were not tried" for root, count in Counter(skipped).items()]
    report.files, report.copied_files, report.copied_bytes = len(by_target), len(sizes), sum(sizes)
    report.problems.sort()
    return report


def _copy_file(repository: Repository, placement: Placement, problems: list[str], *, replace: bool) -> int | None:
    """Copy a file unless its place has it, and return its size if it was copied."""
    file, target = placement.file, placement.target
    is_intact = has_content(target, file.size, file.digest)
    if is_intact is False and not (replace or placement.is_immutable):
        problems.append(f"{target.uri} has other content now, and keeps it; --replace overwrites it")
    elif not is_intact:
        try:
            copy_file(repository.blob(file.digest), target, file.size, file.digest)
        except (Changed, NoData) as error:
            problems.append(f"{target.uri}: the backup is damaged: {error}")
        else:
            return file.size
    return None

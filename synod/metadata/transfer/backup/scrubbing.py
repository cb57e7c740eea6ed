"""Scrubbing: each backup verifies a share of the blobs that it reuses, so that damage is not shared by all snapshots.

The share rotates through the blobs in the order of their digests. A blob that is known to be damaged has a *mark*, and
every backup verifies it until it is replaced or gone. All functions block.

| File | Content |
| --- | --- |
| ``scrub/cursor`` | the digest at which the last share ended |
| ``scrub/damaged/SHA256`` | nothing: a mark |
| ``scrub/failed-rehearsal`` | the name of a snapshot whose rehearsal has failed |

No restore needs these files.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final

import msgspec

from synod.filestore.errors import ContentError, NoData
from synod.metadata.transfer.backup.repository import Repository, has_content

SCRUB_BYTES: Final = 1 << 30
"""What one backup reads for this by default."""

BLOB_COST_BYTES_MIN: Final = 256 << 10
"""A smaller blob counts as this much, which also bounds the requests to an object store."""

_DIRECTORY: Final = "scrub"
_MARKS: Final = f"{_DIRECTORY}/damaged"
_CURSOR: Final = "cursor"
_FAILED_REHEARSAL: Final = "failed-rehearsal"
_MARK: Final = re.compile(r"[0-9a-f]{64}")


class ScrubReport(msgspec.Struct, kw_only=True):
    """What one backup has found out about the copies that it reuses."""

    files: int = 0
    """Those that were read, and were intact."""
    bytes: int = 0
    too_large: int = 0
    """Those that exceed the limit by themselves, so that only a rehearsal or a repair reads them."""
    replaced: list[str] = []
    """The URIs of the damaged copies that were replaced from their originals."""
    damaged: list[str] = []
    """Those of the copies that are still damaged."""
    warnings: list[str] = []


def choose_share(sizes: Mapping[str, int], cursor: str, bytes_max: int) -> list[str]:
    """Return the next digests after ``cursor`` that fit ``bytes_max``, wrapping around. Larger blobs are left out."""
    chosen, left = [], bytes_max
    for digest in sorted(sizes, key=lambda each: (each <= cursor, each)):
        if sizes[digest] > bytes_max:
            continue
        left -= min(max(sizes[digest], BLOB_COST_BYTES_MIN), bytes_max)
        if left < 0:
            break
        chosen.append(digest)
    return chosen


class Scrub:
    """The scrubbing of one backup. `Repository.save` reads and replaces the blobs that this has chosen."""

    def __init__(self, repository: Repository, bytes_max: int) -> None:
        self._repository, self._bytes_max = repository, bytes_max
        self._marked: set[str] = set()
        self._cursor = ""
        """Where this share ends; empty if it has all blobs."""
        self._too_large = 0

    def begin(self, reused: Iterable[str]) -> None:
        """Choose among the blobs of the last snapshot. Raises `ContentError`."""
        repository, digests = self._repository, set(reused)
        self._marked = read_marks(repository)
        repository.suspects |= self._marked
        if not (self._bytes_max and digests):
            return
        sizes = {digest: size for digest, size in repository.blob_sizes().items() if digest in digests}
        share = choose_share(sizes, _read_note(repository, _CURSOR), self._bytes_max)
        repository.suspects.update(share)
        self._too_large = sum(size > self._bytes_max for size in sizes.values())
        if len(share) + self._too_large < len(sizes):
            self._cursor = share[-1]

    def finish(self) -> ScrubReport:
        """Advance the rotation, and mark exactly the blobs that are still damaged. Raises `ContentError`."""
        repository = self._repository
        intact = repository.written.keys() | repository.verified.keys()
        damaged = repository.damaged - intact
        # This backup has not read the marked blobs that only earlier snapshots need.
        damaged |= {digest for digest in self._marked - intact - damaged if self._keeps_mark(digest)}
        report = ScrubReport(
            files=len(repository.verified),
            bytes=sum(repository.verified.values()),
            too_large=self._too_large,
            replaced=sorted(repository.blob(digest).uri for digest in repository.damaged & repository.written.keys()),
            damaged=sorted(repository.blob(digest).uri for digest in damaged),
        )
        report.warnings += [f"{uri} was damaged, and is replaced from its original" for uri in report.replaced]
        report.warnings += [
            f"{uri} is damaged, and this backup has found no intact original, so the snapshots that share it lack that "
            "file. Put the original back, or delete this copy to accept the loss"
            for uri in report.damaged
        ]
        try:
            _write_marks(repository, damaged - self._marked)
            repository.directory(_MARKS).remove([_mark_of(digest) for digest in self._marked - damaged])
            if self._cursor:
                repository.write_file(f"{_DIRECTORY}/{_CURSOR}", self._cursor.encode())
        except (ContentError, OSError) as error:
            report.warnings.append(f"the next backup verifies the same copies again: {error}")
        return report

    def _keeps_mark(self, digest: str) -> bool:
        with suppress(ContentError):
            return bool(find_damaged(self._repository, [digest]))
        return True


def read_marks(repository: Repository) -> set[str]:
    """Return the blobs that are marked as damaged. Raises `ContentError`."""
    return {f"sha256:{name}" for name in repository.directory(_MARKS).files() if _MARK.fullmatch(name)}


def find_damaged(repository: Repository, digests: Iterable[str]) -> set[str]:
    """Return those of the blobs that exist, and are damaged. Raises `ContentError`."""
    return {digest for digest in set(digests) if verify_blob(repository, digest) is False}


def verify_blob(repository: Repository, digest: str, size: int | None = None) -> bool | None:
    """Return whether a blob is intact, or None if it is missing. Raises `ContentError`, as in an outage."""
    blob = repository.blob(digest)
    try:
        return has_content(blob, blob.size() if size is None else size, digest)
    except NoData:
        return None
    except ContentError:
        raise
    except OSError:  # such as a bad sector
        return False


def mark_damaged(repository: Repository, digests: Iterable[str]) -> bool:
    """Have the next backup replace some blobs. Returns False if this process may not write there."""
    with suppress(ContentError, OSError):
        _write_marks(repository, digests)
        return True
    return False


def record_rehearsal(repository: Repository, snapshot: str, *, has_failed: bool) -> bool:
    """Note a failed rehearsal, until that snapshot or a later one passes. Returns False if that cannot be written."""
    with suppress(ContentError, OSError):
        noted = read_failed_rehearsal(repository)
        if has_failed and snapshot > noted:
            repository.write_file(f"{_DIRECTORY}/{_FAILED_REHEARSAL}", snapshot.encode())
        elif noted and not has_failed and (snapshot >= noted or noted not in repository.snapshots()):
            repository.directory(_DIRECTORY).remove([_FAILED_REHEARSAL])
        return True
    return False


def read_failed_rehearsal(repository: Repository) -> str:
    """Return the snapshot of `record_rehearsal`, or an empty string."""
    return _read_note(repository, _FAILED_REHEARSAL)


def _read_note(repository: Repository, name: str) -> str:
    with suppress(NoData):
        return repository.read_file(f"{_DIRECTORY}/{name}").decode(errors="replace")[:200]
    return ""


def _write_marks(repository: Repository, digests: Iterable[str]) -> None:
    for digest in digests:
        repository.write_file(f"{_MARKS}/{_mark_of(digest)}", b"")


def _mark_of(digest: str) -> str:
    return digest.removeprefix("sha256:")

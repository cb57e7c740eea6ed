"""Removal of old complete backups: first their snapshots, and then the blobs that no snapshot needs.

A blob is garbage only on this evidence: the listing of the locks has this process's lock and no other, the listing of
the snapshots has the newest one, and every snapshot and catalog that stays was read and matches its checksum.
"""

from __future__ import annotations

from collections import defaultdict

import msgspec

from replica.backup.retention import is_superseded
from replica.backup.summary import BackupSummary
from synod.metadata.transfer.backup.repository import BackupError
from synod.metadata.transfer.backup.scrubbing import read_marks
from synod.metadata.transfer.backup.trace_files import TRACES, trace_part

from .locks import RepositoryLock
from .snapshots import CompleteBackups, CompleteSnapshot


class PruneReport(msgspec.Struct, kw_only=True):
    """The result of `prune`."""

    snapshots: list[str] = []
    """Those that were removed."""
    freed_bytes: int = 0
    postponed: bool = False
    """Nothing was removed, because another backup or pruning was running."""
    last_copies: list[str] = []
    """The snapshots that stay only because they have files which later backups could not reach."""


def prune(backups: CompleteBackups, newest: str | None, keep: int) -> PruneReport:
    """Remove the predecessors of the snapshot ``newest`` until ``keep`` remain. Raises `ContentError`.

    ``newest`` is the one that a backup has just added, or None for the newest of all. No free space is needed.

    As for backup files, only a snapshot of the same cluster and kind, at no later revision, is a predecessor. The last
    one that has all its files stays in any case, and so does the last copy of a file that later backups lack,
    while its object exists. An interrupted pruning leaves only blobs, which the next removes.
    """
    with RepositoryLock(backups.repository, "prune") as lock:
        if lock.others():
            return PruneReport(postponed=True)
        names = backups.names()
        if not names or names[-1] < (newest or ""):
            lacking = f"the new snapshot {newest}" if newest else "any snapshot"
            raise BackupError(f"nothing was pruned: the listing of {backups.repository.uri} lacks {lacking}")
        if newest is not None and newest not in names:  # a later backup has pruned meanwhile
            return PruneReport()
        try:
            snapshots = {name: backups.read(name) for name in names}
            surplus = _find_surplus(snapshots, newest or names[-1], keep)
            last_copies = _find_last_copies(backups, snapshots, newest or names[-1], surplus)
            if surplus and newest is None:
                _require_intact(backups, snapshots[names[-1]], names[-1])
            surplus = [name for name in surplus if name not in last_copies]
            needed = _needed_blobs(backups, [snapshot for name, snapshot in snapshots.items() if name not in surplus])
        except BackupError as error:
            made = "the backup was made, but " if newest else ""
            raise BackupError(
                f"{made}nothing was pruned: {error}. Delete the damaged snapshots in {backups.repository.uri}snapshots"
            ) from None
        backups.repository.remove_snapshots(surplus, lock.check)
        freed_bytes = backups.repository.remove_blobs_except(needed, lock.check)
        backups.repository.remove_unfinished_files(0)
    return PruneReport(snapshots=surplus, freed_bytes=freed_bytes, last_copies=last_copies)


def make_space(backups: CompleteBackups, failed: BackupSummary, keep: int) -> PruneReport:
    """Prune for a backup that has found its volume full, so that ``keep`` finished snapshots remain.

    Only the line that this backup would have continued is pruned. So a cluster that came back empty removes nothing.
    """
    names = backups.names()
    if not names or not _precedes(backups.read(names[-1]), failed):
        return PruneReport()
    return prune(backups, None, keep)


def _require_intact(backups: CompleteBackups, snapshot: CompleteSnapshot, name: str) -> None:
    """Raise unless a snapshot has all its blobs, as one that was just added has. Others are removed in its favour."""
    needed, marked = _needed_blobs(backups, [snapshot]), read_marks(backups.repository)
    if needed - backups.repository.blob_sizes().keys() or needed & marked:
        raise BackupError(f"the newest snapshot, {name}, has missing or damaged copies")


def _find_surplus(snapshots: dict[str, CompleteSnapshot], newest: str, keep: int) -> list[str]:
    line = _line_of(snapshots, newest)
    whole = [name for name in line if not snapshots[name].problems]
    return [name for name in line[:-keep] if name not in whole[-1:]]


def _find_last_copies(
    backups: CompleteBackups, snapshots: dict[str, CompleteSnapshot], newest: str, surplus: list[str]
) -> list[str]:
    """Return the surplus snapshots that have the newest copy of a file which the remaining ones lack."""
    line = _line_of(snapshots, newest)
    incomplete = defaultdict[str, set[str]](set)
    for store in (store for name in line if name not in surplus for store in snapshots[name].stores):
        incomplete[store.prefix].update(store.incomplete)
    read_parts, seen_files = set[tuple[str, str]](), set[tuple[str, str, str]]()

    def adds_files(snapshot: CompleteSnapshot) -> bool:
        before = len(seen_files)
        parts = {
            (store.prefix, part) for store in snapshot.stores if incomplete[store.prefix] for part in store.catalog
        }
        for prefix, part in parts - read_parts:
            for entry in backups.catalog([part]):
                if entry.object == TRACES and trace_part(entry.path) in incomplete[prefix]:
                    seen_files.add((prefix, TRACES, entry.path))
                elif entry.object in incomplete[prefix]:
                    seen_files.update((prefix, entry.object, file.name) for file in entry.files)
        read_parts.update(parts)
        return len(seen_files) > before

    return [name for name in reversed(line) if adds_files(snapshots[name]) and name in surplus]


def _line_of(snapshots: dict[str, CompleteSnapshot], newest: str) -> list[str]:
    last = snapshots[newest]
    return [name for name, snapshot in snapshots.items() if name < newest and _precedes(snapshot, last)] + [newest]


def _precedes(earlier: CompleteSnapshot, later: CompleteSnapshot | BackupSummary) -> bool:
    if later.header.per_key and earlier.footer.keys and not later.footer.keys:
        return False  # no revision shows whether the data was lost
    return is_superseded(earlier.header, later.header)


def _needed_blobs(backups: CompleteBackups, snapshots: list[CompleteSnapshot]) -> set[str]:
    catalogs = {part for snapshot in snapshots for store in snapshot.stores for part in store.catalog}
    files = {file.digest for entry in backups.catalog(catalogs) for file in entry.files}
    return {part for snapshot in snapshots for part in snapshot.keys} | catalogs | files

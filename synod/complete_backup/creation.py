"""Taking a complete backup: pin the files, back up the keys, and save the files that those keys name.

The files are listed from a temporary copy of the backed-up keys. The snapshot is therefore consistent however long the
copying takes, and holds no revision on the replicas.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from replica.backup.summary import BackupSummary, warnings_of
from replica.client import AsyncStore, Store
from replica.client.errors import PermissionDenied, StorageFull, SynodError
from replica.storage.snapshots.backup import BackupHeader, BackupReader
from synod.filestore.digests import Progress
from synod.filestore.errors import ContentError, NoData
from synod.metadata.backend import Backend
from synod.metadata.maintenance.file_methods import to_root
from synod.metadata.maintenance.pin_check import find_pin_mismatches
from synod.metadata.model import Artifact
from synod.metadata.model.errors import WrongLayout
from synod.metadata.storage.addresses import ROOT_VARIABLE, root_uri
from synod.metadata.storage.artifact_root import RootAccess, RootLocator, describe_overridden_root
from synod.metadata.storage.codec import decode_object
from synod.metadata.storage.database import Database
from synod.metadata.storage.discovery import find_prefixes
from synod.metadata.storage.file_access import path_in
from synod.metadata.store import AsyncMetadata
from synod.metadata.transfer.backup.creation import SavedFiles, SnapshotWriter
from synod.metadata.transfer.backup.repository import BackupError
from synod.metadata.transfer.backup.scrubbing import SCRUB_BYTES, Scrub, ScrubReport, read_failed_rehearsal
from synod.metadata.transfer.backup.trace_files import TRACES, trace_part

from .locks import STALE_S, RepositoryLock
from .scratch import UNREADABLE, file_index, find_stores, scratch_directory
from .snapshots import CompleteBackups, CompleteSnapshot, StoreFiles, recorded_root

ATTEMPTS: Final = 3
"""Backups of the keys, each of which is discarded if a metadata store was created after the pins."""


class StoreReport(msgspec.Struct, kw_only=True):
    """What a complete backup has of one metadata store."""

    prefix: str
    root: str
    files: int
    """The distinct files."""
    external: list[str]
    """The URIs outside the artifact root that artifacts only name. Their files are not in the backup."""


class CompleteReport(msgspec.Struct, kw_only=True):
    """The result of a complete backup."""

    snapshot: str = ""
    cluster: str = ""
    revision: int = 0
    keys: int = 0
    possibly_behind: bool = False
    stores: list[StoreReport] = []
    copied_files: int = 0
    """The files that no earlier snapshot had."""
    copied_bytes: int = 0
    """What the backup has grown by, including keys."""
    warnings: list[str] = []
    problems: list[str] = []
    """Files that are missing, unreadable or damaged, and so not in the backup."""
    scrub: ScrubReport = msgspec.field(default_factory=ScrubReport)
    failed_rehearsal: str = ""
    """The snapshot of the last rehearsal, if that has failed."""
    pin_mismatches: list[str] = []
    """The protected aliases and stages of the running cluster that differ from their pins."""


class CompleteBackup:
    """One complete backup. Blocks, so use it outside any event loop.

    Args:
        artifacts: the artifact root, in place of each store's own.
        include: further locations whose files are saved if artifacts name them.
        verify: read all blobs that the backup has already, and replace damaged ones.
        scrub_bytes: otherwise, do so for a rotating share of this size.
        allow_missing_external: a file outside the root and ``include`` that cannot be saved gives only a warning.
    """

    def __init__(
        self,
        backups: CompleteBackups,
        *,
        artifacts: str | None = None,
        include: Sequence[str] = (),
        verify: bool = False,
        allow_missing_external: bool = False,
        progress: Progress | None = None,
        scrub_bytes: int = SCRUB_BYTES,
    ) -> None:
        self._backups, self._repository = backups, backups.repository
        self._artifacts, self._included = artifacts and to_root(artifacts), [to_root(location) for location in include]
        self._verify, self._progress = verify, progress
        self._allow_missing_external = allow_missing_external
        self._scrub = Scrub(self._repository, scrub_bytes)
        self._report = CompleteReport()
        self._had_files: dict[str, set[str]] = {}
        """The objects of which the last snapshot has files, or keeps an earlier one's, by the prefix of their store."""
        self.summary: BackupSummary | None = None
        """Of the keys, once they are read; also if the backup has failed afterwards."""

    @property
    def written_bytes(self) -> int:
        """What it has added to the backup so far."""
        return sum(self._repository.written.values())

    def run(self, write_keys: Callable[..., BackupSummary], store: Store | None) -> CompleteReport:
        """Add a snapshot. Raises `ContentError`, `SynodError`, and what ``write_keys`` raises.

        ``write_keys`` writes a backup file, and takes the ``base`` of `take_backup`.
        ``store`` is the same cluster, or None if no files can be pinned in it.
        """
        self._repository.create_private()
        with RepositoryLock(self._repository, "backup") as lock, scratch_directory() as directory:
            lock.wait_for_pruning()
            self._repository.remove_unfinished_files(1000 * int(STALE_S))
            self._repository.index_blobs()
            (digests, blobs), file = self._read_last_snapshot(), directory / "keys"
            self._scrub.begin(blobs)
            with ExitStack() as pins:
                summary, prefixes = self._write_pinned(file, write_keys, store, pins)
                self.summary = summary
                stores = self._save_stores(file, summary.header, prefixes, digests, store) if prefixes else []
            with BackupReader(file) as reader:
                keys = self._backups.save_keys(reader.items(), verify=self._verify)
            snapshot = CompleteSnapshot(
                header=summary.header, footer=summary.footer, keys=keys, stores=stores, source=summary.source
            )
            self._report.scrub = self._scrub.finish()
            lock.check()
            name = self._backups.add(snapshot)
        self._add_findings(store, prefixes)
        return msgspec.structs.replace(
            self._report,
            snapshot=name,
            cluster=summary.header.cluster,
            revision=summary.header.revision,
            keys=summary.footer.keys,
            possibly_behind=bool(summary.header.behind),
            copied_bytes=self.written_bytes,
            warnings=warnings_of(summary.header) + self._report.warnings + snapshot.warnings,
            problems=snapshot.problems,
        )

    def _add_findings(self, store: Store | None, prefixes: Sequence[str]) -> None:
        """Report what else an operator must know. A backup is the one job that runs often, and reads every store."""
        report = self._report
        report.failed_rehearsal = read_failed_rehearsal(self._repository)
        if report.failed_rehearsal:
            report.warnings.append(
                f"the rehearsal of {report.failed_rehearsal} has failed, and none has passed since: run "
                "`synod restore --rehearse` again"
            )
        report.warnings += report.scrub.warnings
        if store is None:
            return
        for prefix in prefixes:
            try:
                found = store.call(partial(_find_pin_mismatches, prefix))
            except (SynodError, *UNREADABLE) as error:
                report.warnings.append(f"{prefix} its protected aliases were not compared with their pins: {error}")
            else:
                report.pin_mismatches += [f"{prefix} {mismatch}" for mismatch in found]
        report.warnings += report.pin_mismatches

    def _read_last_snapshot(self) -> tuple[dict[str, str], set[str]]:
        """Return the digests that it has for files whose store lacks them, and all its blobs."""
        digests, blobs = dict[str, str](), set[str]()
        if names := self._backups.names():
            try:
                snapshot = self._backups.read(names[-1])
                blobs.update(snapshot.keys)
                for store in snapshot.stores:
                    blobs.update(store.catalog)
                    had_files = self._had_files[store.prefix] = set(store.incomplete)
                    for entry in self._backups.catalog(store.catalog):
                        digests |= {file.stamp: file.digest for file in entry.files if file.stamp}
                        blobs.update(file.digest for file in entry.files)
                        if entry.files:
                            had_files.add(trace_part(entry.path) if entry.object == TRACES else entry.object)
            except (BackupError, NoData):
                self._verify = True  # the last snapshot is damaged, and this one must not share its blobs unread
        return ({}, set()) if self._verify else (digests, blobs)

    def _write_pinned(
        self, file: Path, write_keys: Callable[..., BackupSummary], store: Store | None, pins: ExitStack
    ) -> tuple[BackupSummary, list[str]]:
        """Back up the keys, and return the prefixes of their metadata stores. Each was pinned before."""
        pinned, prefixes = set[str](), store.call(find_prefixes) if store else []
        for _ in range(ATTEMPTS):
            if store is not None:
                pins.enter_context(self._pin(store, sorted({*prefixes} - pinned)))
            pinned.update(prefixes)
            summary = self._write_keys(file, write_keys)
            if summary.header.keys_only:
                raise BackupError(f"no backup was made: it would lack the users, since {summary.header.keys_only}")
            prefixes = find_stores(file)
            if store is None or pinned.issuperset(prefixes):
                return summary, prefixes
            file.unlink()
        raise BackupError(f"no backup was made: new metadata stores appeared during each of {ATTEMPTS} attempts")

    def _write_keys(self, file: Path, write_keys: Callable[..., BackupSummary]) -> BackupSummary:
        """Back up the keys, taking the unchanged ones from the last snapshot if it is intact."""
        if not self._verify:
            try:
                return write_keys(file, base=self._backups.newest_base())
            except (ContentError, OSError) as error:
                self._report.warnings.append(f"the last snapshot's keys cannot be read, so all were fetched: {error}")
                self._verify = True
        return write_keys(file)

    @contextmanager
    def _pin(self, store: Store, prefixes: Sequence[str]) -> Iterator[None]:
        """Keep garbage collection from removing files. Raises `LeaseLost` at the end if it may have done so."""
        pins = AsyncExitStack()

        async def pin(inner: AsyncStore) -> None:
            for prefix in prefixes:
                try:
                    await pins.enter_async_context(Backend(inner, prefix=prefix).files.pin())
                except (PermissionDenied, StorageFull, WrongLayout) as error:  # a file that is lost is then reported
                    self._report.warnings.append(f"the files of {prefix} were not pinned: {error.reason}")

        try:
            store.call(pin)
            yield
        except BaseException:
            with suppress(SynodError):  # they expire
                store.call(lambda _: pins.aclose())
            raise
        store.call(lambda _: pins.aclose())

    def _save_stores(
        self, file: Path, header: BackupHeader, prefixes: Sequence[str], digests: dict[str, str], live: Store | None
    ) -> list[StoreFiles]:
        stores, saved = [], set[str]()
        roots = {prefix: self._locate(prefix, header, live) for prefix in prefixes}
        for root, _ in roots.values():
            if self._backups.location.startswith(root):
                raise BackupError(
                    f"no backup was made: {self._backups.location} is inside the artifact root {root}, where consoles "
                    "would serve it with its password hashes. Choose another location"
                )
        with file_index(file, prefixes) as (index, revision):
            for prefix in prefixes:
                root, _ = access = roots[prefix]
                result = index.call(partial(self._save_files, prefix, access, revision, digests))
                stores.append(self._describe_files(prefix, root, result, header, live))
                saved |= result.digests
                self._report.stores.append(
                    StoreReport(prefix=prefix, root=root, files=len(result.digests), external=result.external)
                )
        self._report.copied_files = len(saved & self._repository.written.keys())
        return stores

    def _describe_files(
        self, prefix: str, root: str, saved: SavedFiles, header: BackupHeader, live: Store | None
    ) -> StoreFiles:
        """Return the record of a store's files, which classifies those that it lacks."""
        record, rewritten = recorded_root(header, prefix), []
        if live is not None:
            record = live.call(lambda inner: RootLocator(inner, prefix).recorded()) or record
            rewritten = live.call(partial(_find_rewritten, prefix, saved.mismatched))
        overridden = "" if self._artifacts else describe_overridden_root(record)
        required = [root, record.root or root, *self._included]
        gaps = [gap for gap in saved.gaps if not gap.problem or all(path_in(top, gap.uri) is None for top in required)]
        external = {gap.problem for gap in gaps if gap.problem}.difference(rewritten)
        gaps += [gap for gap in saved.gaps if str(gap.object) in self._had_files.get(prefix, ())]
        allowed = set(rewritten)
        if self._allow_missing_external:
            allowed |= external
        return StoreFiles(
            prefix=prefix,
            root=root,
            catalog=saved.catalog,
            problems=[problem for problem in (*saved.problems, overridden) if problem and problem not in allowed],
            rewritten=rewritten,
            missing_external=sorted(external),
            incomplete=sorted({str(gap.object) for gap in gaps}),
            empty_models=list(saved.empty_models),
            record=record,
        )

    def _locate(self, prefix: str, header: BackupHeader, live: Store | None) -> RootAccess:
        """Return a store's artifact root. Without the cluster, its record is taken from the backup of the keys."""
        if live is not None:
            return live.call(lambda inner: RootLocator(inner, prefix).locate(self._artifacts))
        recorded = recorded_root(header, prefix).root
        return RootAccess(root_uri(self._artifacts or os.environ.get(ROOT_VARIABLE) or recorded), None)

    async def _save_files(
        self, prefix: str, access: RootAccess, revision: int, digests: dict[str, str], index: AsyncStore
    ) -> SavedFiles:
        metadata, roots = AsyncMetadata(index, prefix=prefix), [access.root, *self._included]
        writer = SnapshotWriter(metadata, self._repository, roots, access.options, verify=self._verify)
        try:
            await metadata.backend.db.open()
            return await writer.save_all_files(revision, digests, self._had_files.get(prefix, ()), self._progress)
        except ContentError:
            raise
        except UNREADABLE as error:  # one team's keys must not keep the others from being backed up
            return SavedFiles([], set(), [f"its files cannot be listed: {error}"], [], {})


async def _find_pin_mismatches(prefix: str, live: AsyncStore) -> list[str]:
    backend = Backend(live, prefix=prefix)
    # Opening the store would create it again, if its team has just been removed.
    if await backend.db.get_key(backend.db.pins.keys.policy) is None:
        return []
    return await find_pin_mismatches(backend, await backend.db.revision())


async def _find_rewritten(prefix: str, mismatched: Mapping[str, Artifact], live: AsyncStore) -> list[str]:
    """Return the problems of the artifacts that have got other content since the backup of their keys."""
    db = Database(live, prefix=prefix)
    items = await db.fetch_all([db.keys.object(artifact.id) for artifact in mismatched.values()], 0)
    return sorted(
        problem
        for (problem, artifact), item in zip(mismatched.items(), items, strict=True)
        if item and isinstance(current := decode_object(item), Artifact) and current.digest != artifact.digest
    )

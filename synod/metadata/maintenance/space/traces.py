"""Deletion of traces, by id, by age or with their experiment, and garbage collection of their files."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from synod.filestore.errors import UnsafeName
from synod.metadata.maintenance.space.reports import Deletion, Reason, Size
from synod.metadata.model import now_ms
from synod.metadata.objects.adoptions import Adoptions
from synod.metadata.storage.batching import IN_FLIGHT, map_concurrently
from synod.metadata.storage.claims import Claim, ClaimReader
from synod.metadata.storage.database import reclaiming
from synod.metadata.storage.file_access import require_same_store
from synod.metadata.storage.file_storage import StoredDirectory, StoredFile
from synod.metadata.storage.id_scan import distinct_ids
from synod.metadata.storage.trace_keys import TIME_MS_MAX, position
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.traces.model import TraceRecord
from synod.metadata.traces.records import decode_links
from synod.metadata.traces.store import UNCOMMITTED_MS, TraceStore

PENDING_LINK_MS: Final = 86_400_000
"""How long gc keeps a run's link to a trace that has not arrived."""


async def delete_traces(traces: TraceStore, experiment: int, trace_ids: Sequence[str]) -> int:
    """Delete those of the traces that are in an experiment, with their files, and return how many."""
    report = Deletion()
    records, _ = await traces.table.read(trace_ids)
    await TraceDeleter(traces, report).delete([record for record in records if record.experiment == experiment])
    return report.traces


class TraceDeleter:
    """Deletes traces, and adds what it did to a report. It may be interrupted: gc removes the files that are left.

    Args:
        removable: tests whether files may be removed from a location. With None, all are left to gc.
        adopt: the ids of other stores whose files count as this store's; by default those that it has adopted.
        gone: the ids of the copies whose claims no longer count.
    """

    def __init__(
        self,
        traces: TraceStore,
        report: Deletion,
        *,
        removable: Callable[[str], bool] | None = bool,
        adopt: Collection[str] | None = None,
        gone: Collection[str] = (),
    ) -> None:
        self._traces, self._db, self._files = traces, traces.backend.db, traces.files
        self._report, self._removable, self._adopt = report, removable, adopt
        self._claims = ClaimReader(traces.backend.files.identity, self._files.options, gone)

    async def experiments(self) -> list[int]:
        """Return the native ids of the experiments that have traces. Reads one key of each."""
        return [experiment async for experiment, _ in distinct_ids(self._db, self._db.keys.traces)]

    async def delete_until(self, experiment: int, time_ms: int = TIME_MS_MAX, limit: int | None = None) -> None:
        """Delete up to ``limit`` traces of an experiment that began at or before a time, oldest first."""
        first, last = position(time_ms), position(-1)
        while limit is None or limit > 0:
            # Each page is read at a new revision: a long deletion outlasts the history.
            pages = self._traces.table.scan(
                experiment, (first, last), self._db.newest_revision, reverse=True, page=IN_FLIGHT
            )
            if not (records := (await anext(pages, list[TraceRecord]()))[:limit]):
                return
            await self.delete(records)
            last = position(records[-1].info.time_ms, records[-1].info.trace_id)
            limit = None if limit is None else limit - len(records)

    async def delete(self, records: Sequence[TraceRecord]) -> None:
        """Delete traces, and then their files."""
        if not self._report.dry_run:
            with reclaiming(is_permanent=True):
                records = [record for record in await map_concurrently(self._delete_record, records) if record]
        self._report.traces += len(records)
        if not records or self._removable is None:
            return
        stores = {record.store for record in records} | {batch.store for record in records for batch in record.batches}
        own, pinned = await self._own_stores(stores), await self._traces.is_pinned()
        paths: list[tuple[str, str]] = []
        for record in records:
            with suppress(UnsafeName):
                paths.append((record.store, self._files.upload_directory(record)))
                paths += [(batch.store, self._files.batch_path(batch)) for batch in record.batches]

        async def remove(owned_path: tuple[str, str]) -> None:
            store, path = owned_path
            reason: Reason | None = "foreign" if store not in own else "pinned" if pinned else None
            if reason == "foreign" and store not in self._report.other_stores:
                self._report.other_stores.append(store)
            for directory in self._files.stored(path):
                await self._remove(directory, None, reason)

        await map_concurrently(remove, paths)
        reachable = {store for store in own if self._is_mounted(store)}
        batches = [batch for record in records for batch in record.batches if batch.store in own - reachable]
        self._count([batch.stored_size for batch in batches], "unreachable")

    async def collect(self, before_ms: int | None) -> None:
        """Remove the files that no trace names and that were written before a time."""
        listings = []
        for store in await self._own_stores():
            with suppress(UnsafeName):  # an adopted store of another key prefix
                path = self._files.directory(store)
                for directory in self._files.stored(path):
                    try:
                        listings.append((path, directory, await asyncio.to_thread(directory.files)))
                    except Exception as error:  # noqa: BLE001 - a file system's driver may raise anything
                        self._report.errors.append(f"{directory.location}: {error}")
        if not any(files for _, _, files in listings):
            return
        needed, committed_ms = set[str](), now_ms() - UNCOMMITTED_MS
        async for page in self._traces.table.pages(await self._db.revision()):
            for record in page:
                with suppress(UnsafeName):
                    needed.update([self._files.upload_directory(record), *map(self._files.batch_path, record.batches)])
        pinned = await self._traces.is_pinned()
        for path, directory, files in listings:
            due = {}
            for name, file in files.items():
                if not needed.isdisjoint((f"{path}/{name}", "/".join([path, *name.split("/")[:2]]))):
                    continue
                if file.time_ms > committed_ms:
                    self._count([file.size], "recent")
                elif before_ms is not None and file.time_ms > before_ms:
                    self._count([file.size], "grace")
                else:
                    due[name] = file
            await self._remove(directory, due, "pinned" if pinned else None)

    async def collect_links(self) -> None:
        """Delete the links to traces that have not arrived within `PENDING_LINK_MS`."""
        if self._report.dry_run:
            return
        expired_ms = now_ms() - PENDING_LINK_MS

        async def drop(key: bytes, txn: TransactionBuilder) -> None:
            if (item := await txn.get(key)) is not None and decode_links(item).time_ms <= expired_ms:
                txn.delete(key)

        pages = self._db.scan_prefix(self._db.keys.trace_links, self._db.newest_revision)
        keys = [item.key async for page in pages for item in page if decode_links(item).time_ms <= expired_ms]
        with reclaiming(is_permanent=True):
            await map_concurrently(lambda key: self._db.transact(None, partial(drop, key), prefetch=[key]), keys)

    async def _delete_record(self, selected: TraceRecord) -> TraceRecord | None:
        deleted = None  # kept across attempts: after a lost response, the next one finds nothing

        async def drop(_txn: TransactionBuilder, record: TraceRecord | None) -> TraceRecord | None:
            nonlocal deleted
            if record is None or record.experiment != selected.experiment:
                return record
            deleted = record
            return None

        return None if await self._traces.update(selected.info.trace_id, drop) else deleted

    async def _own_stores(self, named: Collection[str] = ()) -> set[str]:
        """Return this store's id and the adopted ones. The latter are read only if ``named`` has another id."""
        store = await self._traces.backend.files.identity.read()
        if self._adopt is None and set(named) - {store, ""}:
            self._adopt = await Adoptions(self._traces.backend.db, self._traces.backend.files.identity).read()
        return {store, *(self._adopt or ())} - {""}

    def _is_mounted(self, store: str) -> bool:
        with suppress(UnsafeName):
            return any(directory.is_mounted() for directory in self._files.stored(self._files.directory(store)))
        return False

    async def _remove(
        self, directory: StoredDirectory, files: dict[str, StoredFile] | None, reason: Reason | None
    ) -> None:
        """Remove the given files of a directory, by default all, unless there is a reason to leave them."""

        claims, claimed_sizes = set[Claim](), list[int]()

        def remove() -> list[int]:
            require_same_store(directory.location)
            chosen = {}
            for name, file in (directory.files() if files is None else files).items():
                if reason is None and (covering := self._claims.covering(directory.root, file.time_ms)):
                    claims.update(covering)
                    claimed_sizes.append(file.size)
                else:
                    chosen[name] = file.size
            if chosen and reason is None and not self._report.dry_run:
                directory.remove(chosen)
                directory.remove_empty_directories()
            return list(chosen.values())

        if self._removable is not None and self._removable(directory.location):
            try:
                self._count(await asyncio.to_thread(remove), reason)
            except Exception as error:  # noqa: BLE001 - a file system's driver may raise anything
                self._report.errors.append(f"{directory.location}: {error}")
        self._report.note_claims(claims)
        self._count(claimed_sizes, "claimed")

    def _count(self, sizes: Sequence[int], left: Reason | None) -> None:
        if sizes:
            (self._report.files if left is None else self._report.files_left.setdefault(left, Size())).add(sizes)

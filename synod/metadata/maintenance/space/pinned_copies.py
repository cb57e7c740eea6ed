"""Garbage collection of the copies that no protected alias or stage points at any more. Only a maintainer's does it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping
from functools import partial

from replica.client import KeyValue
from synod.filestore.errors import ContentError
from synod.metadata.backend import Backend
from synod.metadata.maintenance.space.collector import Policy
from synod.metadata.maintenance.space.reports import Deletion, Reason, Size
from synod.metadata.maintenance.space.shared_files import SharedFiles
from synod.metadata.model import AnyObject, Artifact
from synod.metadata.storage.claims import Claim
from synod.metadata.storage.file_paths import pinned_copy, pinned_directory
from synod.metadata.storage.file_storage import StoredDirectory, StoredFile
from synod.metadata.storage.pin_records import decode_copy, is_copy_of
from synod.metadata.storage.transaction import TransactionBuilder


class PinnedCopyCollector:
    """One collection. A copy's record is deleted before its files, and its name is never used again."""

    def __init__(self, backend: Backend, policy: Policy, report: Deletion) -> None:
        self._db, self._pins, self._guard = backend.db, backend.db.pins, backend.pin_guard
        self._policy, self._report, self._identity = policy, report, backend.files.identity
        self._shared = SharedFiles(
            backend, policy.roots[0], policy.storage_options, ignored=policy.gone, adopted=policy.adopt
        )

    async def collect(self, artifacts: AsyncIterator[AnyObject]) -> None:
        """Remove the copies that were released before the grace period, unless one of ``artifacts`` names them."""
        path = pinned_directory(self._db.keys.prefix.decode()).removesuffix("/")
        root, options, report = self._policy.roots[0], self._policy.storage_options, self._report
        try:
            # Listed first, so that each copy in the list has its record by the time that those are read.
            copies: dict[str, dict[str, StoredFile]] = {}
            for name, file in (await asyncio.to_thread(StoredDirectory(root, path, options).files)).items():
                copy, _, inner = name.partition("/")
                copies.setdefault(copy, {})[inner] = file
            named = {pinned_copy(each.uri) async for each in artifacts if isinstance(each, Artifact)}
            copies = await self._select_own(copies)
            claims = await self._shared.read_claims() if copies else []
            needed, waiting = await self._delete_records(named)
            for copy in copies.keys() & waiting:
                self._leave("grace", copies[copy])
            for copy in copies.keys() - needed - waiting:
                stored_ms = max(file.time_ms for file in copies[copy].values())
                if covering := [claim for claim in claims if claim.covers(stored_ms)]:
                    self._leave_claimed(covering, copies[copy])
                    continue
                if not report.dry_run:
                    directory = StoredDirectory(root, f"{path}/{copy}", options)
                    await asyncio.to_thread(directory.remove, copies[copy], lambda: None)
                    await asyncio.to_thread(directory.remove_empty_directories)
                report.files.add(file.size for file in copies[copy].values())
        except (ContentError, OSError) as error:
            report.errors.append(f"{root}{path}: {error}")

    async def _select_own(self, copies: dict[str, dict[str, StoredFile]]) -> dict[str, dict[str, StoredFile]]:
        """Return the copies that have a record in this store, or whose names show it or one that it has adopted."""
        if not copies:
            return copies
        keys, stores = self._pins.keys, (await self._identity.read(), *(self._policy.adopt or ()))
        records = await self._db.read_prefix(keys.copies, await self._db.revision())
        recorded = {keys.copy_name(item.key) for item in records}
        return {
            name: files
            for name, files in copies.items()
            if name in recorded or any(is_copy_of(name, store) for store in stores)
        }

    def _leave(self, reason: Reason, files: Mapping[str, StoredFile]) -> None:
        self._report.files_left.setdefault(reason, Size()).add(file.size for file in files.values())

    def _leave_claimed(self, claims: list[Claim], files: Mapping[str, StoredFile]) -> None:
        report = self._report
        if others := [claim for claim in claims if claim.store != self._identity.id]:
            report.note_claims(others)
        else:
            report.other_stores = sorted({*report.other_stores, self._identity.original})
        self._leave("claimed" if others else "foreign", files)

    async def _delete_records(self, named: set[str]) -> tuple[set[str], set[str]]:
        """Delete the records that are due. Returns the copies that are needed, and those in their grace period."""
        db, keys, dry_run = self._db, self._pins.keys, self._report.dry_run
        released = [record for record in await self._pins.all_records(await db.revision()) if not record.holders]
        due = [record for record in released if self._is_due(record.released_ms)]
        for record in () if dry_run else due:
            await db.transact(None, partial(self._drop, record.artifact.id), reading=True)
        needed, waiting = set(named), {record.copy for record in released if record not in due}
        assumed_dropped = {record.copy for record in due if dry_run}
        for item in await db.read_prefix(keys.copies, await db.revision()):
            name, copy = keys.copy_name(item.key), decode_copy(item.value)
            if name in named or name in assumed_dropped:
                continue
            if copy.state == "pinned":
                needed.add(name)
            elif not self._is_due(copy.time_ms):
                waiting.add(name)
            elif not dry_run and not await db.transact(None, partial(self._forget, item), reading=True):
                needed.add(name)
        return needed, waiting

    def _is_due(self, time_ms: int) -> bool:
        return self._policy.before_ms is None or time_ms <= self._policy.before_ms

    async def _drop(self, identity: int, txn: TransactionBuilder) -> None:
        editor = await self._guard.editor(txn)
        if (record := await editor.record(identity)) and self._is_due(record.released_ms):
            await editor.drop(identity)

    async def _forget(self, seen: KeyValue, txn: TransactionBuilder) -> bool:
        """Delete a copy's record, unless it has changed, or its job or a backup is running."""
        item, keys = await txn.get(seen.key), self._pins.keys
        if await txn.get_prefix(keys.job_lock(keys.copy_name(seen.key))):
            return False
        if (item and item.mod_revision != seen.mod_revision) or await txn.get_prefix(self._db.keys.pins):
            return False
        txn.delete(seen.key)
        return True

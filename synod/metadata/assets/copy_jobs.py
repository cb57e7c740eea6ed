"""The job that copies one version's files for a pin. All requests for that version share it, in whichever process.

A job is a lock and the `CopyRecord`s whose names begin with the job's. Requests queue for the lock. Its holder copies
the files, unless a predecessor has left a finished copy. The lock's lease ends with a copier that dies, and the next in
the queue takes over.

A copier that only seems dead may still write. So each attempt has a directory of its own, and a successor deletes the
earlier attempts' records first: a copy is finished only on condition that its record is unchanged.

A request uses only a copy that was finished or verified after it arrived. An older one, which a superseded request has
left, may be damaged, and is in no backup although its record is.

A finished copy keeps the state ``copying`` until a transaction pins it. It is collected if no request does.
"""

from __future__ import annotations

import asyncio
import hashlib
import posixpath
import threading
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec

from replica.client import Compare, Delete, Get, KeyValue, Put
from replica.client.coordination.locks import TTL_S, AsyncLock
from replica.client.errors import LeaseLost, SynodError
from replica.kv.operations import Got, Simple, Transacted, Transaction
from synod.metadata.model import Artifact, now_ms
from synod.metadata.objects.file_registry import MANIFEST
from synod.metadata.storage.artifact_root import RootAccess
from synod.metadata.storage.codec import encode
from synod.metadata.storage.database import Database
from synod.metadata.storage.identity import StoreIdentity
from synod.metadata.storage.pin_records import JOB_DIGITS, CopiedFiles, CopyRecord, decode_copy, name_copy

LOCK_TTL_S: Final = TTL_S
"""How long a dead copier delays its successor."""


class FinishedCopy(NamedTuple):
    """A copy that nothing has pinned yet."""

    name: str
    revision: int
    """That of its `CopyRecord`, which garbage collection may remove until the copy is pinned."""
    files: CopiedFiles


class CopyJob:
    """One request's view of the job of a version."""

    def __init__(self, db: Database, version: Artifact) -> None:
        self._db, self._keys, self._version = db, db.pins.keys, version
        self._name = _job_name(version)
        self._store_prefix = db.keys.prefix.decode()

    async def find(self, revision: int, arrival: int) -> FinishedCopy | None:
        """Return the copy that a request has waited for since its `Arrival.revision`."""
        return self._choose(await self._read_records(revision), arrival) if arrival else None

    async def run(self, access: RootAccess, since: int, arrival: int) -> None:
        """Wait for the job, and execute it unless another request has done so after the revision ``since``.

        Afterwards `find` has a copy, or the version is pinned, or the job has to be run again. Raises `ContentError`
        and `OSError`.
        """
        lock = AsyncLock(self._db.store, self._keys.job_lock(self._name), LOCK_TTL_S, None, b"")
        try:
            await lock.acquire()
        except LeaseLost:  # in an outage. A live run would take it for the loss of its own lease
            return
        try:
            records = await self._read_records(await self._db.revision())
            unpinned = [item for item in records if decode_copy(item.value).state == "copying"]
            is_pinned = any(item.mod_revision > since for item in records if item not in unpinned)
            if is_pinned or self._choose(records, arrival):
                return
            for item in unpinned:
                if await self._reuse(item, access):
                    return
                if not await self._discard(self._keys.copy_name(item.key), item.mod_revision, access):
                    return  # it has just been finished, pinned or collected
            await self._copy(access)
        finally:
            with suppress(SynodError):  # it expires
                await lock.release()

    async def _read_records(self, revision: int) -> list[KeyValue]:
        return await self._db.read_prefix(self._keys.copy(self._name), revision)

    def _choose(self, records: list[KeyValue], arrival: int) -> FinishedCopy | None:
        for item in records:
            files = decode_copy(item.value).files
            if files is not None and item.mod_revision >= arrival:
                return FinishedCopy(self._keys.copy_name(item.key), item.mod_revision, files)
        return None

    async def _reuse(self, item: KeyValue, access: RootAccess) -> bool:
        """Verify an older copy, and write its record again. Returns False if it is of no use."""
        from synod.metadata.assets.pinned_files import is_intact

        name, files = self._keys.copy_name(item.key), decode_copy(item.value).files
        if files is None or not self._version.digest:  # without a digest, the original may have changed unnoticed
            return False
        if not await asyncio.to_thread(is_intact, self._version, files, access):
            return False
        await self._replace(name, item.mod_revision, CopyRecord("copying", now_ms(), files=files))
        return True

    async def _copy(self, access: RootAccess) -> None:
        from synod.filestore.errors import ContentError
        from synod.metadata.assets.pinned_files import copy_version

        name, cancelled = name_copy(self._name, await StoreIdentity(self._db).ensure()), threading.Event()
        # The record comes before the files, so that garbage collection leaves them.
        revision = (await self._replace(name, 0, CopyRecord("copying", now_ms()))).revision
        try:
            files = await asyncio.to_thread(copy_version, self._version, self._store_prefix, name, access, cancelled)
        except asyncio.CancelledError:
            cancelled.set()
            raise
        except (ContentError, OSError):
            if await self._discard(name, revision, access):
                raise
            return  # a successor has taken over, and its removal of the directory has probably caused the error
        if not (await self._replace(name, revision, CopyRecord("copying", now_ms(), files=files))).succeeded:
            await self._discard(name, revision, access)

    async def _discard(self, name: str, revision: int, access: RootAccess) -> bool:
        """Remove a copy unless its record has changed. Returns False if it had changed, or was gone."""
        from synod.metadata.assets.pinned_files import remove_copy

        result = await self._replace(name, revision, None)
        if result.succeeded or _item_of(result) is None:
            await asyncio.to_thread(remove_copy, self._store_prefix, name, access)
        return result.succeeded

    async def _replace(self, name: str, revision: int, record: CopyRecord | None) -> Transacted:
        """Write or delete a copy's record if it was last written at a revision, or for 0 if there is none."""
        key = self._keys.copy(name)
        write: Simple = Delete(key) if record is None else Put(key, encode(record))
        result = await self._db.execute(Transaction((Compare(key, "mod", "=", revision),), (write,), (Get(key),)))
        assert isinstance(result, Transacted)
        self._db.observe(result.revision)
        if isinstance(write, Put) and (item := _item_of(result)) and item.value == write.value:
            # A resend after a lost response has found what the first send wrote.
            return msgspec.structs.replace(result, succeeded=True, revision=item.mod_revision)
        return result


def _item_of(result: Transacted) -> KeyValue | None:
    return next((got.item for got in result.results if isinstance(got, Got)), None)


def _job_name(version: Artifact) -> str:
    """Return a digest of which version it is, and of all that decides its files.

    A run's model is copied before it has an id. With a digest, the directory is left out, because two hosts may have
    mounted the artifact root in different places.
    """
    location = posixpath.basename(version.uri) if version.digest else version.uri
    fields = version.external_id or version.id, location, version.digest, version.custom.get(MANIFEST)
    return hashlib.sha256(msgspec.msgpack.encode(fields, order="sorted")).hexdigest()[:JOB_DIGITS]

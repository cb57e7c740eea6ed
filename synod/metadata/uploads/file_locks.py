"""The replacement of a file in the artifact root, such that no digest ever belongs to other bytes than the file's.

Storage cannot take part in a transaction, so an upload takes three steps:

1. It locks the file's registration, and clears the file's digest in every artifact that has it.
2. It replaces the bytes, which the storage does atomically.
3. It records the new digest and releases the lock.

If many versions have the file, the first and the last step take several transactions, all under the lock.

A console that dies in between leaves a file without a digest, which is served unverified until the next upload. That
takes over a lock which has not been renewed for `LOCK_TIMEOUT_S` of its own clock.
"""

from __future__ import annotations

import asyncio
import random
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from replica.client.errors import Overloaded, SynodError
from replica.kv.operations import Transaction
from replica.system.platforms import now
from synod.metadata.backend import Backend
from synod.metadata.model import FILE_TYPE, Artifact
from synod.metadata.objects.file_registry import Content, Registration
from synod.metadata.storage.codec import encode
from synod.metadata.storage.file_paths import FilePath, parse_path
from synod.metadata.storage.known_reads import KnownReads
from synod.metadata.storage.transaction import AttemptOutdated, TransactionBuilder
from synod.metadata.uploads.files import read_upload, register_upload, write_upload
from synod.metadata.uploads.manifests import (
    find_references,
    follow_upload,
    has_external_manifest,
    read_batch,
    require_mutable,
)
from synod.metadata.uploads.prefetching import file_keys, prefetch_edges, run_keys

LOCK_TIMEOUT_S: Final = 20.0
RENEW_EVERY_S: Final = 5.0

WAIT_MAX_S: Final = 60.0
"""After that, an upload that still waits for others of the same file is told to try again."""

POLL_FIRST_S: Final = 0.01
POLL_MAX_S: Final = 0.5

BLOCK_LIST_BYTES_MAX: Final = 64 << 10
"""The content of a file with a longer list of blocks is not kept in its registration."""


class UploadTarget(NamedTuple):
    """Where an upload is stored, and what it belongs to."""

    uri: str
    run: int = 0
    """The run whose directory holds it, if any."""
    name: str = ""
    """The name under which it becomes that run's latest file; empty if it only replaces bytes."""
    copies: tuple[Artifact, ...] = ()
    """The versions that were registered from this path, and keep their files elsewhere."""
    is_owned: bool = False
    """Whether the directory is a logged model's. One that a model has moved to does not have its id as its name."""


class _Locked(Exception):
    """Another upload holds the lock. The arguments, if known, are its id and the count of its renewals."""


class FileLock:
    """One upload's lock on its file.

    Args:
        prefetch: keys that choosing and locking the file will probably read.
        known: the `known` of an earlier lock on another file of the directory.
    """

    def __init__(
        self,
        backend: Backend,
        choose: Callable[[TransactionBuilder], Awaitable[UploadTarget]],
        prefetch: Sequence[bytes] = (),
        known: KnownReads | None = None,
    ) -> None:
        self._backend, self._db, self._choose, self._prefetch = backend, backend.db, choose, prefetch
        self.known = known
        """What the transaction that took the lock has read."""
        self._id = secrets.token_hex(8)
        self.target = UploadTarget("")
        """Known once the lock is held."""
        self.created = ""
        """The URI of the file, if a `NewFileUpload` has created it. It was allowed then, and is recorded even if a
        protected version has claimed its directory since, as it would be if it had held the lock.
        """
        self.has_lost_holder = False
        """Whether an artifact has left the file's path while it was locked, and so has not got the new file."""
        self._holder_ids: dict[str, set[int]] = {}
        """By the URIs that its attempts have chosen."""
        self._path: FilePath | None = None
        """None if the store has no record of the file, and so needs no lock."""

    async def check(self) -> UploadTarget:
        """Raise the errors that `acquire` would, before a long transfer. Returns the target, which is then fixed."""
        self.known = None

        async def build(txn: TransactionBuilder) -> UploadTarget:
            target = await self._choose(txn)
            txn.delete(self._backend.keys.unwritten)  # so that the replicas check the right to write
            if path := parse_path(target.uri):
                await self._backend.files.require_available(txn, target.uri)
                await read_upload(self._backend, txn, target.run, target.uri)
                ids = await find_references(self._backend, txn, path)
                await require_mutable(self._backend, txn, path, ids, target.copies)
            return target

        target = await self._db.transact(None, build, reading=True, prefetch=self._prefetch)

        async def choose_again(txn: TransactionBuilder) -> UploadTarget:
            if (current := await choose(txn)).uri != target.uri:
                raise Overloaded("the run's files changed during the upload, which was not stored")  # clients repeat it
            return current

        choose, self._choose = self._choose, choose_again
        return target

    async def acquire(self) -> None:
        """Lock the file, and clear its digests. Raises `Overloaded` if it stays locked, or is being removed."""
        started, pause_s = now(), POLL_FIRST_S
        seen, seen_at = (), started
        while True:
            abandoned = seen if now() - seen_at >= LOCK_TIMEOUT_S else ()
            try:
                build, known, self.known = partial(self._lock, abandoned=abandoned), self.known, None
                self.target, self._path, done = await self._db.transact(
                    None, build, reading=True, prefetch=self._prefetch, known=known
                )
                while self._path is not None and done is not None:
                    self.known = None
                    done = await self._db.transact(None, partial(self._clear_batch, self._path, done), reading=True)
            except _Locked as locked:
                if locked.args != seen:
                    seen, seen_at = locked.args, now()
            else:
                return
            if now() - started > WAIT_MAX_S:
                raise Overloaded("other uploads keep replacing this file, and this one was not stored")
            await asyncio.sleep(pause_s * random.uniform(0.5, 1.5))
            pause_s = min(2 * pause_s, POLL_MAX_S)

    async def _lock(
        self, txn: TransactionBuilder, abandoned: tuple[object, ...]
    ) -> tuple[UploadTarget, FilePath | None, set[int] | None]:
        backend, target = self._backend, await self._choose(txn)
        txn.delete(backend.keys.unwritten)
        if (path := parse_path(target.uri)) is None or not path.inner:
            return target, None, None
        record = await read_upload(backend, txn, target.run, target.uri)
        ids = await find_references(backend, txn, path)
        self._holder_ids.setdefault(target.uri, set()).update(ids)
        holders = [] if target.uri == self.created else await require_mutable(backend, txn, path, ids, target.copies)
        if txn.stale and any(map(has_external_manifest, holders)) and await txn.peek(backend.keys.retirement(path)):
            raise AttemptOutdated  # only its commit would notice, after it has stored a manifest that has no record
        is_known = bool(target.run or target.is_owned or record or holders)
        if (registration := await register_upload(backend, txn, target.uri, is_known=is_known)) is None:
            return target, None, None
        if registration.lock and registration.writer != self._id and _state(registration) != abandoned:
            raise _Locked(*_state(registration))
        txn.put(backend.keys.registration(path), encode(replace(registration, content=None, writer=self._id, lock=1)))
        if record is not None and record.digest:
            await backend.writer.replace(txn, record, replace(record, digest=""))
        txn.on_commit = partial(self._note_reads, txn)
        return target, path, await self._clear_digests(txn, path, ids, ())

    def _note_reads(self, txn: TransactionBuilder, committed: Transaction, revision: int) -> None:
        self.known = txn.known_reads().after(committed, revision)

    async def _clear_batch(self, path: FilePath, done: set[int], txn: TransactionBuilder) -> set[int] | None:
        if (own := await self._read_own(txn, path)) is None:
            raise _Locked
        txn.put(self._backend.keys.registration(path), encode(replace(own, lock=own.lock + 1)))
        return await self._clear_digests(txn, path, await find_references(self._backend, txn, path), done)

    async def _clear_digests(
        self, txn: TransactionBuilder, path: FilePath, ids: list[int], done: Collection[int]
    ) -> set[int] | None:
        holders, cleared = await read_batch(self._backend, txn, path, ids, done)
        for holder in holders:
            await follow_upload(self._backend, txn, holder, path, None, is_stored=False)
        return cleared

    @asynccontextmanager
    async def renewed(self) -> AsyncIterator[None]:
        """Keep the lock during the block."""

        async def build(txn: TransactionBuilder) -> None:
            if self._path and (own := await self._read_own(txn, self._path)) and own.lock:
                txn.put(self._backend.keys.registration(self._path), encode(replace(own, lock=own.lock + 1)))

        async def renew() -> None:
            while self._path is not None:
                self.known = None
                with suppress(SynodError):
                    await self._db.transact(None, build, reading=True)
                await asyncio.sleep(RENEW_EVERY_S)

        def start() -> None:  # most blocks end before that, and need no task
            pending.append(asyncio.create_task(renew()))

        pending: list[asyncio.Handle | asyncio.Task[None]] = [
            asyncio.get_running_loop().call_later(RENEW_EVERY_S, start)
        ]
        try:
            yield
        finally:
            pending[-1].cancel()

    async def release(self, content: Content | None, *, is_stored: bool) -> bool:
        """Record the outcome, and return True if the file's digest has to be read and passed to `record_digest`.

        Args:
            content: of the new file, if it is known.
            is_stored: False if the storage has failed, so that the file may be the old one, the new one, or missing.
        """
        if (path := self._path) is None:
            return False
        await self._backend.types.define_built_in(FILE_TYPE)
        while not await self._record("log artifact", path, content, is_stored=is_stored):
            # Another upload has taken the lock over, and the bytes of either may have been the last.
            content = None
            await self.acquire()
        return content is None

    async def record_digest(self, content: Content) -> None:
        """Record the content that the file had after `release`, unless another upload has begun to replace it."""
        if self._path is not None:
            await self._record("record digests", self._path, content, is_stored=False)

    async def _record(self, action: str, path: FilePath, content: Content | None, *, is_stored: bool) -> bool:
        backend, (uri, run, name, *_) = self._backend, self.target
        key, digest = backend.keys.registration(path), content.digest if content else ""

        async def build(done: set[int], txn: TransactionBuilder) -> set[int] | None:
            await backend.files.require_available(txn, uri)
            if await txn.get(key) is None or await backend.files.is_retired(txn, path):
                raise Overloaded(f"{path.inner} was deleted while it was uploaded")  # clients repeat the upload on this
            if (own := await self._read_own(txn, path)) is None:
                raise _Locked
            if name:
                await prefetch_edges(backend, txn, run, path)
            ids = await find_references(backend, txn, path)
            self.has_lost_holder = not self._holder_ids[uri].issubset(ids)
            holders, recorded = await read_batch(backend, txn, path, ids, done)
            for holder in holders:
                await follow_upload(backend, txn, holder, path, content, is_stored=is_stored)
            if recorded is not None:
                txn.put(key, encode(replace(own, lock=own.lock and own.lock + 1)))
                return recorded
            kept = content if content and len(content.packed) <= BLOCK_LIST_BYTES_MAX else None
            txn.put(key, encode(replace(own, content=kept, lock=0)))
            if is_stored and path.kind == "mlflow":
                txn.delete(backend.keys.release(path))
            if is_stored and name:
                await write_upload(backend, txn, run, name, uri=uri, digest=digest)
            elif (record := await read_upload(backend, txn, run, uri)) is not None and record.digest != digest:
                await backend.writer.replace(txn, record, replace(record, digest=digest))
            return None

        done: set[int] | None = set()
        prefetch = file_keys(backend, path) + (run_keys(backend, run, name, uri) if name else [])
        known = self.known if is_stored else None
        try:
            while done is not None:
                done = await self._db.transact(action, partial(build, done), prefetch=prefetch, known=known)
                known = None
        except _Locked:
            return False
        return True

    async def _read_own(self, txn: TransactionBuilder, path: FilePath) -> Registration | None:
        """Read the file's registration, if this upload was the last to lock it."""
        item = await txn.get(self._backend.keys.registration(path))
        registration = None if item is None else msgspec.msgpack.decode(item.value, type=Registration)
        return registration if registration is not None and registration.writer == self._id else None


def _state(registration: Registration) -> tuple[str, int]:
    return registration.writer, registration.lock

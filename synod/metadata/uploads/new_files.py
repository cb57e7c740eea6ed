"""The upload of a new file with one commit, where the storage can refuse to replace a file.

A path that has no registration, no artifact and no version has no digest to clear, so it needs no `FileLock`:

1. A linearizable read shows that the upload is allowed. It checks what taking the lock would check, and the
   client's right to write.
2. The storage creates the file, unless one is there.
3. One transaction registers and records the file, on condition that nothing of step 1 has changed.
4. The caller checks that the file is still there, with its bytes.

Any other outcome leaves the upload to a `FileLock`. For a directory of small files, this saves a tenth of the CPU time
of client and servers together. It is weaker than the lock in two cases:

- Two uploads get past step 2 if a client deletes the file between them. The digest of the first may then be recorded
  for the bytes of the second. Each of them corrects that under a lock before it is acknowledged.
- If the console dies after step 2, or the store is full, the file stays without a registration. Unless the client
  repeats the upload, the collector treats it as a file that the store has not written.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from msgspec.structs import replace

from replica.client.errors import Compacted
from replica.kv.operations import Transaction, prefix_end
from synod.metadata.backend import Backend
from synod.metadata.objects.file_registry import Content
from synod.metadata.storage.codec import encode
from synod.metadata.storage.file_paths import parse_path
from synod.metadata.storage.known_reads import KnownReads
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.uploads.file_locks import UploadTarget
from synod.metadata.uploads.files import read_upload, register_upload, write_upload
from synod.metadata.uploads.manifests import find_references


class _LockNeeded(Exception):
    """The path is in use, the client may not write, or the first attempt has failed."""


class NewFileUpload:
    """One attempt to upload a run's file without a lock.

    Args:
        choose: returns the target, as for a `FileLock`.
        create: creates the file at the target, or returns None if there is one.
    """

    def __init__(
        self,
        backend: Backend,
        choose: Callable[[TransactionBuilder], Awaitable[UploadTarget]],
        create: Callable[[], Awaitable[Content | None]],
    ) -> None:
        self._backend, self._db, self._choose, self._create = backend, backend.db, choose, create
        self._has_begun = False
        self.created = ""
        """The URI of the file, once it is in the storage."""
        self.known: KnownReads | None = None
        """What the transaction has read, once it has committed."""

    async def run(self, keys: Sequence[bytes], known: KnownReads) -> bool:
        """Return True if the file is stored and recorded.

        Args:
            keys: those that the checks read besides the ``known`` ones.
            known: the reads of the run's previous upload.
        """
        try:
            current = await self._read_as_writer(keys, known)
            await self._db.transact("log artifact", self._build, reading=True, known=current)
        except (_LockNeeded, Compacted):
            return False
        return True

    async def _read_as_writer(self, keys: Sequence[bytes], known: KnownReads) -> KnownReads:
        if self._db.is_anonymous:
            return await self._read_newest(keys, known)
        current, identity = await asyncio.gather(self._read_newest(keys, known), self._db.store.auth.whoami())
        if not identity.rights.writable.covers(self._db.keys.prefix, prefix_end(self._db.keys.prefix)):
            raise _LockNeeded
        return current

    async def _read_newest(self, keys: Sequence[bytes], known: KnownReads) -> KnownReads:
        items, revision = await self._db.snapshot(keys)
        if revision != known.revision:
            txn = TransactionBuilder(self._db, reading=True, revision=revision)
            known = await txn.read_again(known)
        return known._replace(keys={**known.keys, **dict(zip(keys, items, strict=True))})

    async def _build(self, txn: TransactionBuilder) -> None:
        if self._has_begun:
            raise _LockNeeded
        self._has_begun, backend = True, self._backend
        uri, run, name, copies, _ = await self._choose(txn)
        if (path := parse_path(uri)) is None or not name or copies:
            raise _LockNeeded
        key, condemnation = backend.keys.registration(path), backend.keys.condemnation(path.group)
        if await txn.get(key) or await txn.peek(condemnation) or await read_upload(backend, txn, run, uri):
            raise _LockNeeded
        # Unlike `FileRegistry.is_retired`, this needs the answer before the commit.
        if await txn.get(backend.keys.retirement(path)) or await find_references(backend, txn, path):
            raise _LockNeeded
        registration = await register_upload(backend, txn, uri, is_known=True)
        # A collector that comes and goes before the commit may remove the file, of which it has no record.
        txn.require_prefix_unchanged(condemnation)
        if registration is None or (content := await self._create()) is None:
            raise _LockNeeded
        self.created = uri
        txn.put(key, encode(replace(registration, content=content, writer=secrets.token_hex(8))))
        await write_upload(backend, txn, run, name, uri=uri, digest=content.digest)
        txn.on_commit = partial(self._note_reads, txn)

    def _note_reads(self, txn: TransactionBuilder, committed: Transaction, revision: int) -> None:
        self.known = txn.known_reads().after(committed, revision)

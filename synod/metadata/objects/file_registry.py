"""The store's records about files: which ones it wrote, which artifacts need them, and which may be removed.

All are keyed by file group, and change in the transaction that changes the artifact:

- a *registration* lists files that this store has written;
- a *reference* says that an artifact's URI points into the group, or at the directory of its run or store;
- a *release* says when the artifact that brought some files was deleted or purged;
- a *condemnation* says that files of the group are being removed, or were. Every new reference compares it;
- a *retirement* says that an object store was asked to remove a path that MLflow's clients can write. Nothing is
  uploaded there while that request may still arrive.

A *pin* suspends condemnations while a backup runs.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager
from typing import Any, Final

import msgspec

from replica.client import Compare, Delete, KeyValue, Put
from replica.client.errors import NotCommitted, Overloaded
from replica.kv.operations import Transacted, Transaction
from synod.metadata.model import DETAILS_PROPERTY, FILE_TYPE, LOGGED_MODEL_TYPE, AnyObject, Artifact, now_ms
from synod.metadata.model.errors import WrongState
from synod.metadata.storage.batching import batched
from synod.metadata.storage.codec import encode
from synod.metadata.storage.database import Database
from synod.metadata.storage.file_paths import FilePath, Reference, parse_path, parse_reference
from synod.metadata.storage.holds import ScopedLease, new_hold_id
from synod.metadata.storage.identity import StoreIdentity
from synod.metadata.storage.transaction import OPERATIONS_MAX, TransactionBuilder

PIN_TTL_S: Final = 60.0

MANIFEST: Final = "synod.content"
"""The property that `synod.datasets.content.manifest` defines. That package is imported only to transfer files."""

UNREGISTERED: Final = b"u"
"""The condemnation of an upload that was never registered; any other is empty."""


class Content(msgspec.Struct, frozen=True, array_like=True):
    """What a manifest says of a file."""

    size: int
    digest: str
    packed: bytes = b""
    """The digests of its blocks."""


class Registration(msgspec.Struct, frozen=True, array_like=True):
    """A file or directory that a store has written."""

    uri: str
    store: str
    """Empty if another store may use the same path."""
    time_ms: int
    indexed: bool
    """Every artifact that may point at it has a reference, because no client of an earlier layout has seen it."""
    names: list[str] = []
    """The files of a directory, unless `manifest` lists them."""
    manifest: str = ""
    """The name of an external manifest, in the directory or beside the file."""
    content: Content | None = None
    """Of a file that the artifact proxy wrote. One from release 0.4.0 lacks this and the following."""
    writer: str = ""
    """The id of the last upload that locked the file."""
    lock: int = 0
    """0 unless that upload is replacing the file. It then counts the renewals of the lock, from 1."""


class Release(msgspec.Struct, frozen=True, array_like=True):
    """The end of the artifact that brought a file or directory."""

    uri: str
    time_ms: int


def path_of(obj: AnyObject | None) -> FilePath | None:
    """Return the file group that an object points into, if any."""
    return parse_path(obj.uri) if isinstance(obj, Artifact) else None


def reference_of(obj: AnyObject | None) -> Reference | None:
    """Return the files that an object keeps alive, if any."""
    return parse_reference(obj.uri, literal=obj.type == FILE_TYPE) if isinstance(obj, Artifact) else None


class FileRegistry:
    """Writes the records about files."""

    def __init__(self, db: Database) -> None:
        self._db, self._keys = db, db.keys
        self.identity = StoreIdentity(db)

    async def register(self, txn: TransactionBuilder, uri: str, properties: Mapping[str, Any]) -> None:
        """Record that this store wrote a file, or a directory with the manifest in ``properties``."""
        if (path := parse_path(uri)) is None or path.kind == "legacy":
            return
        manifest = properties.get(MANIFEST, {})
        registration = Registration(
            uri,
            await self.identity.ensure(),
            now_ms(),
            True,
            [file["name"] for file in manifest.get("files", ())] if uri.endswith("/") else [],
            manifest.get("external", {}).get("name", ""),
        )
        txn.put(self._keys.registration(path), encode(registration))

    async def abandon(self, path: FilePath) -> bool:
        """Condemn an upload that no artifact has got, so that its files may be removed. Return False if one has."""

        async def build(txn: TransactionBuilder) -> bool:
            for prefix in self._keys.file_records_of(path.group):
                if await txn.get_prefix(prefix):
                    return False
            txn.put(self._keys.condemnation(path.group), UNREGISTERED)
            return True

        return await self._db.transact(None, build, reading=True)

    async def require_available(self, txn: TransactionBuilder, uri: str) -> None:
        """Require that the files at a URI are not condemned. Raises `WrongState`, or `Overloaded` if that will pass."""

        def condemned(item: KeyValue | None) -> NotCommitted:
            if item is not None and item.lease:
                return Overloaded(f"deleted files are being removed from the directory of {uri}")
            return WrongState(f"the files at {uri} were removed as garbage; log them again")

        if (reference := parse_reference(uri, literal=False)) is not None:
            await txn.require_absent(self._keys.condemnation(reference.group), condemned)

    async def is_retired(self, txn: TransactionBuilder, path: FilePath) -> bool:
        """Return True if a late request may still remove whatever is written to a path."""
        if txn.stale:  # its commit checks this, which saves every upload a read
            txn.require_unchanged(self._keys.retirement(path), 0)
            return False
        return await txn.get(self._keys.retirement(path)) is not None

    async def was_retired(self, path: FilePath, revision: int) -> bool:
        """Like `is_retired`, at a revision and outside a transaction."""
        return await self._db.get_key(self._keys.retirement(path), revision) is not None

    async def retire(self, group: FilePath, names: Iterable[str], *conditions: Compare, value: bytes = b"") -> bool:
        """Keep uploads from these files of a group. Return False if the conditions have failed."""
        for batch in batched(names, OPERATIONS_MAX - len(conditions)):
            puts = tuple(Put(self._keys.retirement(group._replace(inner=name)), value) for name in batch)
            response = await self._db.execute(Transaction(conditions, puts))
            assert isinstance(response, Transacted)
            if not response.succeeded:
                return False
        return True

    async def reinstate(self, group: FilePath, names: Iterable[str]) -> None:
        """Undo `retire` after a deletion of which no request can still arrive, unless another has retired them too."""
        for batch in batched(names, OPERATIONS_MAX // 2):
            keys = [self._keys.retirement(group._replace(inner=name)) for name in batch]
            conditions = tuple(Compare(key, "version", "=", 1) for key in keys)
            await self._db.execute(Transaction(conditions, tuple(map(Delete, keys))))

    def track(self, txn: TransactionBuilder, before: AnyObject | None, after: AnyObject | None) -> None:
        """Update the references and releases for an object that is created, changed or deleted."""
        old, new = reference_of(before), reference_of(after)
        if old == new:
            return
        if old is not None and isinstance(before, Artifact):
            txn.delete(self._keys.reference(old.group, before.id))
            if (path := path_of(before)) and has_brought(before, path):
                txn.put(self._keys.release(path), encode(Release(before.uri, now_ms())))
        if new is not None and after is not None:
            txn.put(self._keys.reference(new.group, after.id), new.path.encode())

    @asynccontextmanager
    async def pin(self, *, hold: bool = False) -> AsyncIterator[int]:
        """Yield a revision. No file that an artifact needs at that revision or later is removed during the block.

        With ``hold``, the pin also keeps that revision from automatic compaction, as `hold_revisions` does.

        Raises:
            LeaseLost: at the end of the block, if the pin may have expired meanwhile.
        """
        async with ScopedLease(self._db.store, PIN_TTL_S, new_hold_id() if hold else 0) as lease:

            async def build(txn: TransactionBuilder) -> None:
                txn.put(self._keys.pin(lease.id), self._db.actor.encode(), lease=lease.id)

            yield (await self._db.commit(None, build))[1]
            lease.check()


def lists_files(artifact: Artifact) -> bool:
    """Return True if an artifact has a manifest with at least one file."""
    manifest = artifact.custom.get(MANIFEST)
    return isinstance(manifest, dict) and bool(manifest.get("files") or manifest.get("external"))


def has_brought(artifact: Artifact, path: FilePath) -> bool:
    """Return False for an artifact that only points at files which something else has written."""
    if artifact.type in {FILE_TYPE, LOGGED_MODEL_TYPE}:
        return True
    is_frame = path.name.startswith("d-") or path.name.endswith(".parquet")
    is_logged = (artifact.external_id or "").startswith("m-")
    is_copied = path.name.startswith("m-") and DETAILS_PROPERTY in artifact.custom  # by a console, for this version
    return path.kind != "mlflow" and (is_frame or is_logged or is_copied) and MANIFEST in artifact.custom

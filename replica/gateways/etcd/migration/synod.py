"""A Synod cluster as the source or the target of a migration. Converts revisions to and from etcd's numbering."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Final

from replica.client import AsyncStore, Compacted, Indefinite, Overloaded, PermissionDenied, Unavailable, Unsupported
from replica.client.session.bulk import bulk_writes
from replica.gateways.etcd.ranges import from_etcd_revision, to_etcd_revision
from replica.kv import operations as kv
from replica.kv.auth.records import AuthRecords

from .model import Accounts, MigrationError
from .per_key_target import PerKeyTarget
from .staging import MISREAD, Stage, batches

PAGE_KEYS: Final = 1000

LOOKUP_KEYS: Final = 256
LOOKUP_BYTES: Final = 2 << 20
"""Point reads in flight at once."""

ATTEMPTS: Final = 3
"""Attempts at an import operation, each for the client's timeout. All of them are idempotent."""


class Synod:
    """Client of this store. Methods raise `SynodError`."""

    def __init__(self, store: AsyncStore) -> None:
        self._store = store

    async def close(self) -> None:
        """Close the connections."""
        await self._store.close()

    # ------------------------------------------------------------------------------------------------------- reading

    async def count(self) -> int:
        """Return the number of keys."""
        return await self._store.count(b"")

    async def leases(self) -> dict[int, int]:
        """Return the time to live of every lease in seconds, rounded up."""
        return {each.lease: -(-each.ttl_ms // 1000) for each in await self._store.leases()}

    async def current_revision(self) -> int:
        """Return the store's current revision."""
        return (await self._store.read(kv.Get(b"\x00"))).revision + 1

    async def scan(self, revision: int) -> AsyncIterator[kv.KeyValue]:
        """Yield all keys at a revision, ascending."""
        first, more = b"", from_etcd_revision(revision) > 0
        while more:
            page = await self._store.read(kv.Range(first, b"", limit=PAGE_KEYS, revision=from_etcd_revision(revision)))
            assert isinstance(page, kv.Ranged)
            for item in page.items:
                yield _convert_revisions(item, to_etcd_revision)
            if more := page.more:
                last = page.items[-1].key
                first = last + b"\x00" if len(last) < kv.KEY_BYTES_MAX else kv.prefix_end(last)
                more = bool(first)

    async def load(self, stage: Stage, revision: int = 0) -> None:
        """Copy the leases, then one revision page by page."""
        stage.revision = revision or await self.current_revision()
        stage.leases = await self.leases()
        try:
            async for item in self.scan(stage.revision):
                stage.put(item)
        except Compacted:
            raise MigrationError(_COMPACTED) from None

    async def verify(self, stage: Stage) -> None:
        """Look up every staged key by name, and have the store count its keys."""
        revision = from_etcd_revision(stage.revision)

        async def looked_up() -> AsyncIterator[kv.KeyValue]:
            for batch in batches(stage.by_key(), LOOKUP_KEYS, LOOKUP_BYTES):
                for item in await asyncio.gather(*(self._store.get(each.key, revision=revision) for each in batch)):
                    if item is not None:
                        yield _convert_revisions(item, to_etcd_revision)

        try:
            staged = await stage.compare(looked_up(), MISREAD)
            counted = await self._store.count(b"", revision=revision) if revision else 0
        except Compacted:
            raise MigrationError(_COMPACTED) from None
        if counted != staged:
            raise MigrationError(f"{MISREAD}: the store counts {counted} keys, and {staged} were read")

    async def accounts(self) -> Accounts:
        """Return the users and roles, which only an administrator may list."""
        try:
            return Accounts.of(await self.auth_records())
        except Unsupported:
            return Accounts()
        except PermissionDenied as error:
            return Accounts(problem=error.reason)

    async def is_protected(self) -> bool:
        """Return True if the store requires authentication, or this client presents a certificate."""
        return bool(self._store.options.tls_certificate) or (await self._store.auth.whoami()).required

    async def auth_records(self) -> AuthRecords:
        """Return the users and roles, without password hashes."""
        return await self._store.auth.describe()

    async def change_auth(self, operation: kv.AuthOperation) -> None:
        """Change a user or a role."""
        await self._store.execute(operation)

    # ----------------------------------------------------------------------------------------------------- the import

    async def as_target(self) -> Synod | PerKeyTarget:
        """Return this client, or a `PerKeyTarget` if the protocol has no global revision, and so no leases."""
        try:
            await self._store.read(kv.ListLeases(limit=1))
        except Unsupported:
            return PerKeyTarget(self._store)
        return self

    async def import_status(self) -> kv.ImportStatus:
        """Return the state of the last import. Like every result here, it is in Synod's numbering."""
        return await self._execute(kv.DescribeImport())

    async def begin_import(self, source: bytes, revision: int) -> kv.ImportStatus:
        """Start the import of a source, or rejoin it."""
        return await self._execute(kv.BeginImport(source, from_etcd_revision(revision)))

    async def import_leases(self, source: bytes, leases: Sequence[tuple[int, int]]) -> None:
        """Create or renew leases, given as id and time to live in seconds."""
        in_ms = tuple((lease, min(ttl_s * 1000, kv.LEASE_TTL_MS_MAX)) for lease, ttl_s in leases)
        await self._execute(kv.ImportLeases(source, in_ms))

    async def import_keys(self, source: bytes, position: int, items: Sequence[kv.KeyValue]) -> None:
        """Load the keys that follow the first ``position``."""
        converted = tuple(_convert_revisions(each, from_etcd_revision) for each in items)
        await self._execute(kv.ImportKeys(source, position, converted))

    async def finish_import(self, source: bytes, keys: int, gap: int) -> kv.ImportStatus:
        """Open the store to clients, skipping ``gap`` revisions."""
        return await self._execute(kv.FinishImport(source, keys, gap))

    async def abort_import(self) -> kv.ImportStatus:
        """Remove one batch of what an unfinished import has loaded."""
        return await self._execute(kv.AbortImport())

    async def _execute(self, operation: kv.ImportOperation) -> kv.ImportStatus:
        attempt = 1
        while True:
            try:
                with bulk_writes():
                    status: kv.ImportStatus = await self._store.execute(operation)
            except (Indefinite, Overloaded, Unavailable):
                if attempt == ATTEMPTS:
                    raise
                attempt += 1
            else:
                return status


_COMPACTED: Final = "nothing was changed, because the store was compacted while it was read; run the command again"


def _convert_revisions(item: kv.KeyValue, convert: Callable[[int], int]) -> kv.KeyValue:
    created, modified = convert(item.create_revision), convert(item.mod_revision)
    return kv.KeyValue(item.key, item.value, created, modified, item.version, item.lease)

"""A Synod cluster whose protocol orders each key separately, as the target of a migration.

Such a store has no global revision, no leases and no import, so it is filled by plain puts (`replay`).
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection, Sequence

from replica.client import AsyncStore, SynodError
from replica.kv.operations import KeyValue

from .model import MigrationError


class PerKeyTarget:
    """The `replay.Target` on this store's client."""

    how_to_empty = "delete the keys of the target"
    warning = "the store's protocol has no global revision: the keys have new revisions and versions"

    def __init__(self, store: AsyncStore) -> None:
        self._store = store

    async def current_revision(self) -> int:
        """0: there is none."""
        return 0

    async def count(self, revision: int = 0) -> int:
        """The number of keys."""
        return await self._store.count(b"", revision=revision)

    async def scan(self, revision: int) -> AsyncIterator[KeyValue]:
        """All keys, ascending."""
        async for item in self._store.range(b"", revision=revision):
            yield item

    async def accepts(self, item: KeyValue) -> bool:
        """True: the limits are known, and `importer.check` has applied them."""
        return True

    async def put(self, items: Sequence[KeyValue]) -> None:
        """Write keys. Raises `MigrationError`."""
        puts = [self._store.put(each.key, each.value) for each in items]
        for result in await asyncio.gather(*puts, return_exceptions=True):
            if isinstance(result, SynodError):
                raise MigrationError(result.reason) from result
            if isinstance(result, BaseException):
                raise result

    async def grant(self, lease: int, ttl_s: int) -> None:
        """Raises `MigrationError`: a source with leases is refused before this."""
        raise MigrationError(f"the store's protocol has no leases, and the source has lease {lease}")

    async def renew(self, leases: Collection[int]) -> None:
        """Do nothing: there are no leases."""

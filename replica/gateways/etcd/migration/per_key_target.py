"""Migration target for a Synod cluster whose protocol orders each key separately.

Such a store has no global revision, no leases and no import, so it is filled by plain puts (`replay`).
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection, Sequence

from replica.client import AsyncStore, SynodError
from replica.kv.operations import KeyValue

from .model import MigrationError


class PerKeyTarget:
    """A `replay.Target` that writes through Synod's client."""

    how_to_empty = "delete the keys of the target"
    warning = "the store's protocol has no global revision: the keys have new revisions and versions"

    def __init__(self, store: AsyncStore) -> None:
        self._store = store

    async def current_revision(self) -> int:
        """Return 0: there is no global revision."""
        return 0

    async def count(self, revision: int = 0) -> int:
        """Return the number of keys."""
        return await self._store.count(b"", revision=revision)

    async def scan(self, revision: int) -> AsyncIterator[KeyValue]:
        """Yield all keys, ascending."""
        async for item in self._store.range(b"", revision=revision):
            yield item

    async def accepts(self, item: KeyValue) -> bool:
        """Return True: the limits are known, and `importer.check` has applied them."""
        return True

    async def put(self, items: Sequence[KeyValue]) -> None:
        """Write keys. Raises `MigrationError`."""
        try:
            await self._store.put_many((each.key, each.value) for each in items)
        except SynodError as error:
            raise MigrationError(error.reason) from error

    async def grant(self, lease: int, ttl_s: int) -> None:
        """Raises `MigrationError`: a source with leases is refused before this."""
        raise MigrationError(f"the store's protocol has no leases, and the source has lease {lease}")

    async def renew(self, leases: Collection[int]) -> None:
        """Do nothing: there are no leases."""

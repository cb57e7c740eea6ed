"""Builder for the optimistic transaction that holds all changes of one API call.

The first attempt is blind: its assumptions (an object exists, a name is free, a type is unchanged) become conditions
instead of reads, so a create takes one round trip. If a condition fails, nothing has changed, and the next attempt is
made with ``reading``: it reads its dependencies at one revision, and raises the specific error, or proceeds if it only
lost a race.

Every transaction also writes an audit record, under a key that is chosen before the first attempt and must be absent.
This makes retries idempotent: at most one attempt commits, even if responses are lost, and the record says which.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final, Protocol

from replica.client import AsyncStore, Compare, Delete, Get, KeyValue, Put, Unchanged
from replica.client.errors import NotCommitted
from replica.kv.operations import TRANSACTION_OPERATIONS_MAX, Condition, Got, Simple, Transaction, prefix_end
from replica.metadata.errors import UnitTooLarge, missing_object
from replica.metadata.storage.keys import Keys

OPERATIONS_MAX: Final = TRANSACTION_OPERATIONS_MAX
"""Maximum number of conditions and writes in one transaction."""

Missing = Callable[[], NotCommitted]
Taken = Callable[[KeyValue | None], NotCommitted]


class Reader(Protocol):
    """The read methods of `Database` that a transaction uses."""

    store: AsyncStore

    async def fetch(self, operation: Get, /) -> Got: ...
    async def fetch_all(self, keys: Sequence[bytes], revision: int, /) -> list[KeyValue | None]: ...


class TransactionBuilder:
    """One attempt at a transaction. If ``reading``, requirements are also checked by reads as they are added."""

    def __init__(self, reader: Reader, *, reading: bool) -> None:
        self._reader = reader
        self.reading = reading
        self.revision = 0
        """The revision of its reads; 0 before the first one."""
        self.touched: dict[int, None] = {}
        """The objects that it creates or changes, for the audit record."""
        self.created: set[int] = set()
        """The objects that it creates."""
        self._conditions: dict[tuple[bytes, str], Condition] = {}
        self._writes: dict[bytes, Put | Delete] = {}
        self._read_cache: dict[bytes, KeyValue | None] = {}

    async def peek(self, key: bytes) -> KeyValue | None:
        """Read a key at this attempt's revision, without adding a condition."""
        if key not in self._read_cache:
            got = await self._reader.fetch(Get(key, self.revision))
            self.revision = self.revision or got.revision
            self._read_cache[key] = got.item
        return self._read_cache[key]

    async def prefetch(self, keys: Iterable[bytes]) -> None:
        """Read many keys concurrently, for later `peek` and `get` calls."""
        missing = [key for key in dict.fromkeys(keys) if key not in self._read_cache]
        if missing and not self.revision:
            await self.peek(missing.pop())
        self._read_cache.update(zip(missing, await self._reader.fetch_all(missing, self.revision), strict=True))

    async def get(self, key: bytes) -> KeyValue | None:
        """Read a key, and require that it is unchanged at commit."""
        item = await self.peek(key)
        self.require_unchanged(key, item.mod_revision if item is not None else 0)
        return item

    async def get_prefix(self, prefix: bytes) -> list[KeyValue]:
        """Read all keys with a prefix, and require that none is changed, added or deleted before the commit."""
        found = self._reader.store.range(prefix, revision=self.revision)
        items = await found.all()
        self.revision = self.revision or found.revision or 0
        first, last = prefix, prefix_end(prefix)
        self._conditions[first, "range"] = Unchanged(first, last, self.revision)
        return items

    def require_unchanged(self, key: bytes, revision: int) -> None:
        """Require that a key was last modified at ``revision``, or for 0 that it is absent."""
        self._conditions[key, "mod"] = Compare(key, "mod", "=", revision)

    async def require_present(self, key: bytes, missing: Missing) -> None:
        """Require that a key exists, with any value."""
        if isinstance(self._writes.get(key), Put):
            return
        if self.reading and await self.peek(key) is None:
            raise missing()
        self._conditions[key, "exists"] = Compare(key, "exists", "=", 1)

    async def require_object(self, keys: Keys, identity: int) -> None:
        """Require that an object exists. Raises `NotFound`."""
        await self.require_present(keys.object(identity), lambda: missing_object(identity))

    async def require_absent(self, key: bytes, taken: Taken) -> None:
        """Require that a key does not exist."""
        if isinstance(self._writes.get(key), Put):
            raise taken(None)
        if self.reading and (item := await self.peek(key)) is not None:
            raise taken(item)
        self._conditions[key, "exists"] = Compare(key, "exists", "=", 0)

    def put(self, key: bytes, value: bytes = b"", *, lease: int = 0) -> None:
        self._writes[key] = Put(key, value, lease)

    def delete(self, key: bytes) -> None:
        self._writes[key] = Delete(key)

    @property
    def puts(self) -> list[Put]:
        """The keys that this transaction sets."""
        return [each for each in self._writes.values() if isinstance(each, Put)]

    @property
    def empty(self) -> bool:
        """True if there is nothing to write."""
        return not self._writes

    def build(self, marker: bytes, record: bytes) -> Transaction:
        """Return the transaction, which reads ``marker`` if its conditions fail. Raises `UnitTooLarge`."""
        conditions = (*self._conditions.values(), Compare(marker, "exists", "=", 0))
        writes: tuple[Simple, ...] = (*self._writes.values(), Put(marker, record))
        operations = len(conditions) + len(writes) + 1
        if operations > OPERATIONS_MAX:
            raise UnitTooLarge(f"the transaction has {operations} conditions and writes; the limit is {OPERATIONS_MAX}")
        return Transaction(conditions, writes, (Get(marker),))

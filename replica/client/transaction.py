"""Optimistic, serializable client transactions.

All reads see the store at the revision of the first read, overlaid with the transaction's own writes. The commit is a
single store operation. Its conditions check that every key read still has the same modification revision, and that no
range read has changed, which excludes phantoms. It takes effect entirely or fails with `Conflict`. A read-only
transaction needs no commit, because one revision is already consistent.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager
from math import inf
from typing import Final, Protocol, TypeVar

from replica.client.arguments import as_bool, as_callable, as_int, make_transaction
from replica.client.coordination.expiring import ExpiryStore, commit_expiring, make_expiry_grant
from replica.client.errors import Compacted, Conflict, InvalidArgument, NotANumber
from replica.client.ranges import AsyncRange, Text, interval, successor
from replica.kv.features import guard_end
from replica.kv.operations import (
    INTEGER,
    NUMBER_MAX,
    REVISION_MAX,
    Add,
    AnyResult,
    Compare,
    Condition,
    Delete,
    DeleteRange,
    Get,
    Got,
    GrantLease,
    KeyValue,
    Put,
    ReadOperation,
    Simple,
    Transacted,
    Transaction,
    Unchanged,
)

R = TypeVar("R")

ATTEMPTS: Final = 16
"""Default number of attempts of `retry`."""

RETRY_PAUSE_FIRST_S: Final = 0.001
RETRY_PAUSE_MAX_S: Final = 0.1


class TransactionStore(ExpiryStore, Protocol):
    """The store methods that transactions need."""

    def key(self, key: Text, /) -> bytes:
        """Convert a key to bytes. Raises `InvalidArgument`."""

    def value(self, value: Text, /) -> bytes:
        """Convert a value to bytes. Raises `TooLarge`."""

    def read(self, operation: ReadOperation, /, *, timeout_s: float | None) -> Awaitable[AnyResult]:
        """Send a read."""

    def range(
        self, *, first: Text, last: Text, limit: int, reverse: bool, revision: int, timeout_s: float | None
    ) -> AsyncRange:
        """Iterate over the keys in ``[first, last)``."""


class TransactionBuffer:
    """The read set and buffered writes of a transaction. Performs no I/O."""

    def __init__(self) -> None:
        self.revision = 0
        """The revision of all reads; 0 before the first."""
        self.empty = False
        """True if the first read found an empty store at revision 0, which later reads cannot request."""
        self._keys: dict[bytes, KeyValue | None] = {}
        self._ranges: dict[tuple[bytes, bytes], None] = {}
        self._earlier: list[Simple] = []
        """Operations up to and including the last range deletion."""
        self._latest: dict[bytes, Put | Delete | Add] = {}
        """Operations since then, one per key."""
        self._cleared: list[tuple[bytes, bytes]] = []
        self._written: dict[bytes, Put | Delete | Add] = {}
        """The net write to each key."""

    # ------------------------------------------------------------------------------------------------------ writing

    def put(self, key: bytes, value: bytes, lease: int) -> None:
        self._record_write(Put(key, value, lease))

    def delete(self, key: bytes) -> None:
        self._record_write(Delete(key))

    def delete_range(self, first: bytes, last: bytes) -> None:
        self._earlier += [*self._latest.values(), DeleteRange(first, last)]
        self._latest.clear()
        self._cleared.append((first, last))
        for key in [key for key in self._written if _within(key, first, last)]:
            self._written[key] = Delete(key)

    def add(self, key: bytes, delta: int) -> None:
        before = self._written.get(key)
        if isinstance(before, Put):
            self._record_write(Put(key, b"%d" % _sum(before.value, delta, key), before.lease))
        elif isinstance(before, Delete) or (before is None and self._is_cleared(key)):
            self._record_write(Put(key, b"%d" % delta))
        else:
            together = delta + (before.delta if before is not None else 0)
            if abs(together) > NUMBER_MAX:
                raise NotANumber(f"what is added to {key!r} does not fit 64 bits")
            self._record_write(Add(key, together))

    def _record_write(self, operation: Put | Delete | Add) -> None:
        self._latest.pop(operation.key, None)
        self._latest[operation.key] = operation
        self._written[operation.key] = operation

    # ------------------------------------------------------------------------------------------------------ reading

    def known(self, key: bytes) -> bool:
        """Return True if `item` needs no read from the store."""
        written = self._written.get(key)
        return key in self._keys or isinstance(written, Put | Delete) or self._is_cleared(key) or self.empty

    def record(self, key: bytes, item: KeyValue | None, revision: int) -> None:
        """Add a key to the read set."""
        self._pin(revision)
        self._keys[key] = item

    def _pin(self, revision: int) -> None:
        self.revision = self.revision or revision
        self.empty = not self.revision

    def item(self, key: bytes) -> KeyValue | None:
        """Return the item as this transaction sees it."""
        if self.empty and key not in self._written and not self._is_cleared(key):
            self._keys[key] = None
        base = None if self._is_cleared(key) else self._keys.get(key)
        return self._overlay(key, base)

    def record_range(self, first: bytes, last: bytes, revision: int) -> None:
        """Add a range to the read set."""
        self._pin(revision)
        self._ranges[first, last] = None

    def touches(self, first: bytes, last: bytes) -> bool:
        """Return True if buffered writes may affect the range."""
        return bool(self._cleared) or any(_within(key, first, last) for key in self._written)

    def merge(self, items: Sequence[KeyValue], first: bytes, last: bytes) -> list[KeyValue]:
        """Overlay the buffered writes on the items of a range read, in key order."""
        stored = {item.key: item for item in items if not self._is_cleared(item.key)}
        inside = {key for key in self._written if _within(key, first, last)}
        merged = (self._overlay(key, stored.get(key)) for key in sorted(stored.keys() | inside))
        return [item for item in merged if item is not None]

    def _overlay(self, key: bytes, base: KeyValue | None) -> KeyValue | None:
        written = self._written.get(key)
        if written is None:
            return base
        if isinstance(written, Delete):
            return None
        if isinstance(written, Put):
            value = written.value
        else:
            value = b"%d" % _sum(b"0" if base is None else base.value, written.delta, key)
        # Revisions are unknown until the commit.
        return KeyValue(key, value, 0, 0, 0, written.lease if isinstance(written, Put) else 0)

    def _is_cleared(self, key: bytes) -> bool:
        return any(_within(key, first, last) for first, last in self._cleared)

    # --------------------------------------------------------------------------------------------------- committing

    def transaction(self) -> Transaction | None:
        """Return the commit operation, or None if nothing was written."""
        then = (*self._earlier, *self._latest.values())
        if not then:
            return None
        conditions: list[Condition] = [Unchanged(first, last, self.revision) for first, last in self._ranges]
        for key, item in self._keys.items():
            if not any(_within(key, first, last) for first, last in self._ranges):
                conditions.append(Compare(key, "mod", "=", item.mod_revision if item is not None else 0))
        return make_transaction(conditions, then)


class AsyncTransaction:
    """An optimistic transaction, created by `AsyncStore.txn`. For one task at a time.

    Reads see one revision plus the transaction's own writes, and raise `Conflict` if that revision is compacted. Writes
    are buffered until `commit`. After the transaction has ended, reads and writes raise `InvalidArgument`.
    """

    def __init__(self, store: TransactionStore, timeout_s: float | None) -> None:
        self._store = store
        self._timeout_s = timeout_s
        self._buffer = TransactionBuffer()
        self._grants: dict[int, GrantLease] = {}
        """The leases of the puts with ``ttl_s``, which are granted at commit."""
        self._ended = False
        self.result: Transacted | None = None
        """The result of the commit; None before it, or if nothing was written."""

    @property
    def revision(self) -> int:
        """The revision of the reads (0 before the first); after the commit, that of the writes."""
        return self.result.revision if self.result is not None else self._buffer.revision

    async def get(self, key: Text) -> KeyValue | None:
        """Return the item at ``key``, or None. An item written by this transaction has revision 0."""
        self._check_open()
        name, buffer = self._store.key(key), self._buffer
        if not buffer.known(name):
            got = await self._get(Get(name, buffer.revision))
            buffer.record(name, got.item, got.revision)
        return buffer.item(name)

    async def range(
        self,
        prefix: Text | None = None,
        *,
        first: Text | None = None,
        last: Text | None = None,
        limit: int = 0,
        reverse: bool = False,
    ) -> list[KeyValue]:
        """Return the items with ``prefix``, or in ``[first, last)``, in key order.

        With a ``limit``, only the range up to the last item returned is checked for conflicts.
        """
        self._check_open()
        buffer, limit, reverse = self._buffer, as_int(limit, "limit", most=inf), as_bool(reverse, "reverse")
        start, end = interval(prefix, first, last)
        # Buffered writes may hide or add items, so the limit can only be applied after merging.
        bound = 0 if buffer.touches(start, end) else limit
        items: list[KeyValue] = []
        revision = 0
        try:
            if not buffer.empty:
                found = self._store.range(
                    first=start,
                    last=end,
                    limit=bound,
                    reverse=reverse,
                    revision=buffer.revision,
                    timeout_s=self._timeout_s,
                )
                items = await found.all()
                revision = found.revision or 0
        except Compacted as error:
            raise self._compaction_conflict(error) from None
        if bound and len(items) == bound:
            edge = items[-1].key
            recorded = (edge, end) if reverse else (start, guard_end(successor(edge)))
        else:
            recorded = (start, end)
        buffer.record_range(*recorded, revision)
        merged = buffer.merge(items, start, end) if not bound else items
        if reverse and not bound:
            merged.reverse()
        return merged[:limit] if limit else merged

    def put(self, key: Text, value: Text, *, lease: int = 0, ttl_s: float | None = None) -> None:
        """Set ``key`` at commit. ``ttl_s`` counts from then, as in `AsyncStore.put`, and adds a round to the commit."""
        self._check_open()
        name, content, lease = self._store.key(key), self._store.value(value), as_int(lease, "lease")
        if ttl_s is not None:
            grant = make_expiry_grant(ttl_s, lease)
            self._grants[lease := grant.lease] = grant
        self._buffer.put(name, content, lease)

    def delete(self, key: Text) -> None:
        """Delete ``key`` at commit, if it exists."""
        self._check_open()
        self._buffer.delete(self._store.key(key))

    def delete_range(self, prefix: Text | None = None, *, first: Text | None = None, last: Text | None = None) -> None:
        """Delete a range at commit, including keys created in the meantime."""
        self._check_open()
        self._buffer.delete_range(*interval(prefix, first, last))

    def add(self, key: Text, delta: int) -> None:
        """Add to a decimal integer at commit. This does not read the key, so it causes no conflict."""
        self._check_open()
        self._buffer.add(self._store.key(key), as_int(delta, "delta", least=-REVISION_MAX))

    async def commit(self) -> Transacted | None:
        """Commit now, instead of at the end of the block. Return None if there was nothing to write.

        Raises:
            Conflict: data that the transaction read has changed; nothing was written.
        """
        self._check_open()
        self._ended = True
        operation = self._buffer.transaction()
        if operation is None:
            return None
        leases = [each.lease for each in operation.then if isinstance(each, Put)] if self._grants else []
        if grants := [self._grants[lease] for lease in leases if lease in self._grants]:
            result = await commit_expiring(self._store, operation, grants, self._timeout_s)
        else:
            result = await self._store.execute(operation, timeout_s=self._timeout_s)
        assert isinstance(result, Transacted)
        if not result.succeeded:
            raise Conflict(f"data that the transaction read at revision {self._buffer.revision} has changed")
        self.result = result
        return result

    def abandon(self) -> None:
        """End the transaction without writing anything."""
        self._ended = True

    @property
    def ended(self) -> bool:
        """True once committed or abandoned."""
        return self._ended

    async def _get(self, operation: Get) -> Got:
        try:
            got = await self._store.read(operation, timeout_s=self._timeout_s)
        except Compacted as error:
            raise self._compaction_conflict(error) from None
        assert isinstance(got, Got)
        return got

    def _compaction_conflict(self, error: Compacted) -> Conflict:
        return Conflict(f"the transaction's revision {self._buffer.revision} was compacted: {error.reason}")

    def _check_open(self) -> None:
        if self._ended:
            raise InvalidArgument("the transaction has ended")


@asynccontextmanager
async def transaction(store: TransactionStore, timeout_s: float | None) -> AsyncIterator[AsyncTransaction]:
    """Yield a transaction, and commit it unless the block raises."""
    txn = AsyncTransaction(store, timeout_s)
    try:
        yield txn
        if not txn.ended:
            await txn.commit()
    finally:
        txn.abandon()


async def retry(
    store: TransactionStore,
    work: Callable[[AsyncTransaction], Awaitable[R]],
    attempts: int,
    jitter: Callable[[], float],
) -> R:
    """Run ``work`` in a transaction until it commits without a conflict."""
    as_callable(work, "work")
    for pause_s in backoff_delays(attempts, jitter):
        try:
            async with transaction(store, None) as txn:
                result = await work(txn)
        except Conflict:
            if pause_s is None:
                raise
            await asyncio.sleep(pause_s)
        else:
            return result
    raise InvalidArgument("a transaction needs at least one attempt")


def backoff_delays(attempts: int, jitter: Callable[[], float]) -> Iterator[float | None]:
    """Yield, for each attempt, the exponential backoff to apply if it fails; None for the last."""
    pause_s = RETRY_PAUSE_FIRST_S
    attempts = as_int(attempts, "attempts")
    for _ in range(attempts - 1):
        yield pause_s * (0.5 + jitter())
        pause_s = min(2 * pause_s, RETRY_PAUSE_MAX_S)
    if attempts > 0:
        yield None


def _within(key: bytes, first: bytes, last: bytes) -> bool:
    return first <= key and (not last or key < last)


def _sum(value: bytes, delta: int, key: bytes) -> int:
    """Compute an addition as the state machine does. Raises `NotANumber`."""
    if not INTEGER.fullmatch(value):
        raise NotANumber(f"the value of {key!r} is not a decimal integer")
    total = int(value) + delta
    if not -NUMBER_MAX - 1 <= total <= NUMBER_MAX:
        raise NotANumber(f"the sum at {key!r} does not fit 64 bits")
    return total

"""Synchronous wrapper for optimistic transactions."""

from __future__ import annotations

from replica.client.ranges import Text
from replica.client.sync.runner import SyncStore
from replica.client.transaction import AsyncTransaction
from replica.kv.operations import KeyValue, Transacted


class SyncTransaction:
    """An optimistic transaction, created by `Store.txn`. See `AsyncTransaction`."""

    def __init__(self, store: SyncStore, txn: AsyncTransaction) -> None:
        self._runner = store._runner
        self._txn = txn

    @property
    def revision(self) -> int:
        """The revision of the reads (0 before the first); after the commit, that of the writes."""
        return self._txn.revision

    @property
    def result(self) -> Transacted | None:
        """The result of the commit; None before it, or if nothing was written."""
        return self._txn.result

    @property
    def ended(self) -> bool:
        """True once committed or abandoned."""
        return self._txn.ended

    def get(self, key: Text) -> KeyValue | None:
        """Return the item at ``key``, or None. See `AsyncTransaction.get`."""
        return self._runner.call(lambda _store: self._txn.get(key))

    def range(
        self,
        prefix: Text | None = None,
        *,
        first: Text | None = None,
        last: Text | None = None,
        limit: int = 0,
        reverse: bool = False,
    ) -> list[KeyValue]:
        """Return the items of a range. See `AsyncTransaction.range`."""
        return self._runner.call(
            lambda _store: self._txn.range(prefix, first=first, last=last, limit=limit, reverse=reverse)
        )

    def put(self, key: Text, value: Text, *, lease: int = 0, ttl_s: float | None = None) -> None:
        """Set ``key`` at commit. ``ttl_s`` counts from then, as in `Store.put`, and adds a round to the commit."""
        self._txn.put(key, value, lease=lease, ttl_s=ttl_s)

    def delete(self, key: Text) -> None:
        """Delete ``key`` at commit, if it exists."""
        self._txn.delete(key)

    def delete_range(self, prefix: Text | None = None, *, first: Text | None = None, last: Text | None = None) -> None:
        """Delete a range at commit, including keys created in the meantime."""
        self._txn.delete_range(prefix, first=first, last=last)

    def add(self, key: Text, delta: int) -> None:
        """Add to a decimal integer at commit. This does not read the key, so it causes no conflict."""
        self._txn.add(key, delta)

    def commit(self) -> Transacted | None:
        """Commit now. Raises `Conflict`. See `AsyncTransaction.commit`."""
        return self._runner.call(lambda _store: self._txn.commit())

    def abandon(self) -> None:
        """End the transaction without writing anything."""
        self._txn.abandon()

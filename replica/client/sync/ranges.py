"""Synchronous wrapper for paginated range reads."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from replica.client.ranges import AsyncRange
from replica.client.sync.runner import SyncStore
from replica.kv.operations import KeyValue


class RangeIterator:
    """Iterator over the items of a range, returned by `Store.range`. See `AsyncRange`."""

    def __init__(self, store: SyncStore, pages: AsyncRange) -> None:
        self._runner = store._runner
        self._pages = pages
        self._items: Iterator[KeyValue] = iter(())

    @property
    def revision(self) -> int | None:
        """The revision of all items; None before the first page has arrived."""
        return self._pages.revision

    def page(self) -> Sequence[KeyValue]:
        """Return the next page; empty at the end. Do not mix this with iteration by item."""
        return self._runner.call(lambda _store: self._pages.page())

    def all(self) -> list[KeyValue]:
        """Return the remaining items as a list."""
        return list(self)

    def __iter__(self) -> RangeIterator:
        return self

    def __next__(self) -> KeyValue:
        while True:
            for item in self._items:
                return item
            page = self.page()
            if not page:
                raise StopIteration
            self._items = iter(page)

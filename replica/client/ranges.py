"""Paginated range reads, and conversion of keys and range bounds.

All pages are read at the revision of the first, so a long range is a consistent snapshot.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import msgspec

from replica.client.errors import InvalidArgument, Unsupported
from replica.kv.features import BASE_KEY_BYTES_MAX
from replica.kv.operations import BOUND_BYTES_MAX, KeyValue, Range, Ranged, prefix_end
from replica.last_release import LAST_RELEASE

PAGE_KEYS: Final = 1000
"""Size of the first page. The replica may return fewer keys if values are large."""

PAGE_KEYS_MAX: Final = 4 * PAGE_KEYS
"""Pages double up to this size. Each costs a round trip and blocks the replica for a few milliseconds."""

FEW_KEYS: Final = 64
"""A range limited to this many keys is batched with other reads; a larger one is sent alone."""

TEXT_SHOWN_MAX: Final = 80
"""Characters of a string shown in an error message."""

Text = bytes | str


def as_bytes(text: object) -> bytes:
    """Convert a key or value to bytes; strings are encoded as UTF-8."""
    try:
        if isinstance(text, str):
            return text.encode()
        if isinstance(text, bytes | bytearray | memoryview):
            return bytes(text)
    except UnicodeEncodeError:
        raise InvalidArgument(f"a lone surrogate cannot be encoded as UTF-8: {str(text)[:TEXT_SHOWN_MAX]!a}") from None
    except ValueError as error:
        raise InvalidArgument(f"the bytes cannot be read: {error}") from None
    raise InvalidArgument(f"keys and values must be bytes or str, not {type(text).__name__}")


def interval(prefix: Text | None, first: Text | None, last: Text | None) -> tuple[bytes, bytes]:
    """Return the half-open interval for a prefix or two bounds. An empty end means no upper bound."""
    if prefix is not None:
        if first is not None or last is not None:
            raise InvalidArgument("a range takes a prefix or bounds, not both")
        start = as_bytes(prefix)
        end = prefix_end(start)
    else:
        start, end = as_bytes(b"" if first is None else first), as_bytes(b"" if last is None else last)
    if len(start) > BOUND_BYTES_MAX or len(end) > BOUND_BYTES_MAX:
        raise InvalidArgument(f"a prefix or range bound has at most {BOUND_BYTES_MAX} bytes")
    return start, end


def successor(key: bytes) -> bytes:
    """Return the smallest bound greater than ``key``."""
    return key + b"\x00"


class Paginator:
    """Pagination state of one range read. Performs no I/O."""

    def __init__(self, operation: Range) -> None:
        self._operation = operation
        self._left = operation.limit
        self.revision = operation.revision or None
        """The revision of all pages; None before the first page unless one was requested."""
        self.done = False
        self._size = PAGE_KEYS
        self._overlaps = False
        """The next page starts with the last key of the previous one."""

    def next(self) -> Range:
        """Return the operation that fetches the next page."""
        assert not self.done
        count = min(self._left, self._size) if self._operation.limit else self._size
        return msgspec.structs.replace(self._operation, limit=count + self._overlaps)

    def take(self, page: Ranged) -> Sequence[KeyValue]:
        """Advance past a fetched page and return its new items."""
        self.revision = self.revision or page.revision
        items = page.items
        if self._overlaps:
            items = items[1:] if items and items[0].key == self._operation.first else items
            items = items[: self._left] if self._operation.limit else items
        self._size = min(2 * self._size, PAGE_KEYS_MAX)
        self._left -= len(items)
        self.done = not page.more or not page.items or (self._operation.limit > 0 and self._left <= 0)
        if not self.done:
            edge = page.items[-1].key
            # Below feature level 2 the successor of a 250-byte key is too long for a bound: start at the key itself.
            self._overlaps = len(edge) == BASE_KEY_BYTES_MAX and bool(items) and not self._operation.reverse
            ends = {"last": edge} if self._operation.reverse else {"first": edge if self._overlaps else successor(edge)}
            self._operation = msgspec.structs.replace(self._operation, revision=self.revision, **ends)
        return items


def require_filtered(operation: Range, items: Sequence[KeyValue]) -> None:
    """Raise `Unsupported` if a replica has ignored ``changed_since``.

    A welcome does not state the replica's release, and this is the one request that an outdated replica misreads.
    """
    if operation.changed_since and any(item.mod_revision <= operation.changed_since for item in items):
        raise Unsupported(f"the replica ignores changed_since: upgrade it to {LAST_RELEASE} or later")


class AsyncRange:
    """Asynchronous iterator over the items of a range, returned by `AsyncStore.range`. Fetches pages on demand.

    Iteration raises `Compacted` if the range's revision is compacted before the last page is read.
    """

    def __init__(self, pages: Paginator, fetch: Callable[[Range], Awaitable[Ranged]]) -> None:
        self._pages = pages
        self._fetch = fetch
        self._items: Sequence[KeyValue] = ()
        self._next = 0

    @property
    def revision(self) -> int | None:
        """The revision of all items; None before the first page has arrived."""
        return self._pages.revision

    async def page(self) -> Sequence[KeyValue]:
        """Return the next page; empty at the end."""
        while not self._pages.done:
            operation = self._pages.next()
            items = self._pages.take(await self._fetch(operation))
            require_filtered(operation, items)
            if items:
                return items
        return ()

    async def all(self) -> list[KeyValue]:
        """Return the remaining items as a list."""
        return [item async for item in self]

    def __aiter__(self) -> AsyncRange:
        return self

    async def __anext__(self) -> KeyValue:
        while self._next >= len(self._items):
            if self._pages.done:
                raise StopAsyncIteration
            self._items, self._next = await self.page(), 0
        item = self._items[self._next]
        self._next += 1
        return item

"""Ranges of keys, fetched page by page.

All pages are read at one revision, that of the first, so that a long range is a consistent picture.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import msgspec

from replica.client.errors import InvalidArgument
from replica.kv.features import BASE_KEY_BYTES_MAX
from replica.kv.operations import BOUND_BYTES_MAX, KeyValue, Range, Ranged, prefix_end

PAGE_KEYS: Final = 1000
"""Keys asked for at once; the replica may answer with fewer where values are large."""

PAGE_KEYS_MAX: Final = 4 * PAGE_KEYS
"""Whoever goes through a long range is given so many at once in the end. Each page is a round among the replicas, and
holds up the one that answers for a few milliseconds.
"""

FEW_KEYS: Final = 64
"""A range that asks for no more travels with other reads, as a get does; the answer to another may be large."""

TEXT_SHOWN_MAX: Final = 80
"""Characters of a text that an error shows."""

Text = bytes | str


def as_bytes(text: object) -> bytes:
    """Keys and values may be text; it is stored in UTF-8."""
    try:
        if isinstance(text, str):
            return text.encode()
        if isinstance(text, bytes | bytearray | memoryview):
            return bytes(text)
    except UnicodeEncodeError:
        raise InvalidArgument(f"half a character has no UTF-8: {str(text)[:TEXT_SHOWN_MAX]!a}") from None
    except ValueError as error:
        raise InvalidArgument(f"the bytes cannot be read: {error}") from None
    raise InvalidArgument(f"keys and values are bytes or str, not {type(text).__name__}")


def interval(prefix: Text | None, first: Text | None, last: Text | None) -> tuple[bytes, bytes]:
    """The half-open interval that a prefix, or two ends, stand for. An empty end means to the end of all keys."""
    if prefix is not None:
        if first is not None or last is not None:
            raise InvalidArgument("a range has a prefix or two ends, not both")
        start = as_bytes(prefix)
        end = prefix_end(start)
    else:
        start, end = as_bytes(b"" if first is None else first), as_bytes(b"" if last is None else last)
    if len(start) > BOUND_BYTES_MAX or len(end) > BOUND_BYTES_MAX:
        raise InvalidArgument(f"a prefix, and an end of a range, have at most {BOUND_BYTES_MAX} bytes")
    return start, end


def successor(key: bytes) -> bytes:
    """The smallest bound greater than ``key``."""
    return key + b"\x00"


class Paginator:
    """Which page to ask for next; pure."""

    def __init__(self, operation: Range) -> None:
        self._operation = operation
        self._left = operation.limit
        self.revision = operation.revision or None
        """The revision that all pages show; None before the first, unless it was asked for."""
        self.done = False
        self._size = PAGE_KEYS
        self._overlaps = False
        """The next page begins with the last key of the one before."""

    def next(self) -> Range:
        """The operation that fetches the next page."""
        assert not self.done
        count = min(self._left, self._size) if self._operation.limit else self._size
        return msgspec.structs.replace(self._operation, limit=count + self._overlaps)

    def take(self, page: Ranged) -> Sequence[KeyValue]:
        """Digest the answer; returns its items."""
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


class AsyncRange:
    """The items of a range, as an asynchronous iterator that fetches pages as they are needed."""

    def __init__(self, pages: Paginator, fetch: Callable[[Range], Awaitable[Ranged]]) -> None:
        self._pages = pages
        self._fetch = fetch
        self._items: Sequence[KeyValue] = ()
        self._next = 0

    @property
    def revision(self) -> int | None:
        """The revision that all items show; None before the first page has come."""
        return self._pages.revision

    async def page(self) -> Sequence[KeyValue]:
        """The next page; empty at the end."""
        while not self._pages.done:
            operation = self._pages.next()
            items = self._pages.take(await self._fetch(operation))
            if operation.changed_since:  # a replica of an earlier release answers with all
                items = [item for item in items if item.mod_revision > operation.changed_since]
            if items:
                return items
        return ()

    async def all(self) -> list[KeyValue]:
        """What is left of the range, as a list."""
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

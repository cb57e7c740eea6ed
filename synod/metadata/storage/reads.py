"""Concurrent reads of many keys, and the read set of a transaction that is prepared from possibly stale data."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final, cast

from replica.client import AsyncStore, Compare, Get, KeyValue, Range, Unchanged
from replica.client.errors import Compacted
from replica.client.ranges import successor
from replica.kv.operations import Condition, Got, Ranged, prefix_end
from synod.metadata.model.errors import StaleRevision

FETCHES_MAX: Final = 256
"""Maximum number of concurrent reads of one query."""


class ReadSet:
    """The conditions under which everything that a transaction has read is still current."""

    def __init__(self) -> None:
        self.conditions: dict[Condition, None] = {}
        self.items: dict[bytes, KeyValue | None] = {}

    def add_key(self, key: bytes, item: KeyValue | None) -> None:
        """Record the value of a key, or its absence."""
        self.items[key] = item
        self.conditions[Compare(key, "mod", "=", 0 if item is None else item.mod_revision)] = None

    def add_prefix(self, prefix: bytes, revision: int) -> None:
        """Record all keys with a prefix."""
        self.conditions[Unchanged(prefix, prefix_end(prefix), revision)] = None

    def add_page(self, operation: Range, page: Ranged) -> None:
        """Record the part of a range that one page covers."""
        first, last = operation.first, operation.last
        if page.more and page.items:
            edge = page.items[-1].key
            first, last = (edge, last) if operation.reverse else (first, successor(edge))
        self.conditions[Unchanged(first, last, operation.revision)] = None


async def read_keys(read: Callable[[Get], Awaitable[object]], keys: Sequence[bytes], revision: int) -> list[Got]:
    """Read keys concurrently. Raises `StaleRevision`."""
    results: list[object] = []
    with compacted_as_stale():
        for begin in range(0, len(keys), FETCHES_MAX):
            # Gather the client's futures directly: a task for each would cost more than the read.
            results += await asyncio.gather(*[read(Get(key, revision)) for key in keys[begin : begin + FETCHES_MAX]])
    return cast("list[Got]", results)


async def read_snapshot(store: AsyncStore, keys: Sequence[bytes], *, nearby: bool) -> tuple[list[KeyValue | None], int]:
    """Read one or more keys at one revision, and return that too: the newest, or the nearest replica's."""
    results = await read_keys(store.read_nearby if nearby else store.read, keys[:FETCHES_MAX], 0)
    revision = max(got.revision for got in results)
    by_key = {key: got for key, got in zip(keys, results, strict=False) if got.revision == revision}
    remaining = [key for key in keys if key not in by_key]
    by_key.update(zip(remaining, await read_keys(store.read, remaining, revision), strict=True))
    return [by_key[key].item for key in keys], revision


@contextmanager
def compacted_as_stale() -> Iterator[None]:
    """Translate the client's `Compacted` to `StaleRevision`."""
    try:
        yield
    except Compacted as error:
        raise StaleRevision(error.reason, error.revision) from None

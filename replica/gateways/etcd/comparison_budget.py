"""Limits how many keys the transactions that one gateway has in the log may compare.

Every replica applies the log in order, so each write waits for all comparisons before it. A transaction that compares
a wide range is small to send and slow to apply. So those wait here, where they delay only each other.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from replica.client.errors import Overloaded
from replica.gateways.store import REQUEST_TIMEOUT_S, Store
from replica.kv import ranges
from replica.kv.history import History
from replica.kv.operations import COMPARED_KEYS_MAX
from replica.kv.steps import Steps

from .transactions import ParsedTransaction

KEYS_IN_FLIGHT_MAX: Final = 2 * COMPARED_KEYS_MAX
"""Enough to apply one of the widest transactions while the next is replicated."""


class ComparisonBudget:
    """Admits transactions with comparisons of ranges in the order of their arrival."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._in_flight = 0
        self._queue = asyncio.Lock()
        self._released = asyncio.Event()

    @asynccontextmanager
    async def admit(self, parsed: ParsedTransaction) -> AsyncIterator[None]:
        """Wait until the transaction may be proposed, and count it during the block. Raises `SynodError`."""
        keys = await self._count_keys(parsed)
        if keys:
            await self._reserve(keys)
        try:
            yield
        finally:
            self._in_flight -= keys
            self._released.set()

    async def _count_keys(self, parsed: ParsedTransaction) -> int:
        """Return how many keys the compared ranges have here. The state machine compares no more than its limit."""
        intervals = [each.interval for fork in parsed.native.forks for each in fork.conditions if each.last is not None]
        if not intervals:
            return 0
        history = self._store.history
        with history.pinned(revision := history.revision):
            keys = await self._store.run(history, _count(history, intervals, revision), parsed.describe)
        return min(keys, COMPARED_KEYS_MAX)

    async def _reserve(self, keys: int) -> None:
        try:
            async with self._store.interruptions.scope(), asyncio.timeout(REQUEST_TIMEOUT_S), self._queue:
                while self._in_flight + keys > KEYS_IN_FLIGHT_MAX:
                    self._released.clear()
                    await self._released.wait()
        except TimeoutError:
            raise Overloaded("too many transactions that compare wide ranges are waiting") from None
        self._in_flight += keys


def _count(history: History, intervals: list[tuple[bytes, bytes]], revision: int) -> Steps[int]:
    total = 0
    for first, last in intervals:
        total += yield from ranges.count(history, first, last, revision)
    return total

"""Observes an election: reads its candidates once, and then applies each revision of a watch to them."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable
from operator import attrgetter
from typing import Any, Protocol

from replica.client.coordination.entry import QueueStore
from replica.client.errors import Compacted, SynodError
from replica.client.ranges import Text
from replica.client.watches.watch import AsyncWatch
from replica.kv.operations import KeyValue


class ObservedStore(QueueStore, Protocol):
    """The store methods that an observer needs."""

    def watch(self, prefix: Text, /, *, revision: int) -> AsyncWatch:
        """Watch changes from ``revision`` on."""


def leader_of(candidates: Iterable[KeyValue]) -> KeyValue | None:
    """Return the oldest candidate."""
    return min(candidates, key=attrgetter("create_revision"), default=None)


class LeaderObserver(AsyncGenerator[KeyValue | None, None]):
    """The iterator of `AsyncElection.observe`. A generator function would end at the first cancelled wait."""

    def __init__(self, store: ObservedStore, prefix: bytes) -> None:
        self._store = store
        self._prefix = prefix
        self._candidates: dict[bytes, KeyValue] = {}
        self._revision: int | None = None
        """The revision that `_candidates` shows; None before the first read."""
        self._watch: AsyncWatch | None = None
        self._closed = False

    async def asend(self, _value: None, /) -> KeyValue | None:
        """Wait for a leader or a value that differs from the last one returned."""
        seen = leader_of(self._candidates.values())
        while not self._closed:
            if self._revision is None:
                await self._read()
                return leader_of(self._candidates.values())
            try:
                await self._advance(self._revision)
            except Compacted:
                await self._read()
            if (leader := leader_of(self._candidates.values())) != seen:
                return leader
        raise StopAsyncIteration

    async def athrow(self, error: Any, _value: Any = None, _traceback: Any = None, /) -> KeyValue | None:
        """End the iteration and raise ``error``."""
        self._closed = True
        self._close_watch()
        raise error

    async def _read(self) -> None:
        found = self._store.range(self._prefix)
        self._candidates = {item.key: item for item in await found.all()}
        self._revision = found.revision or 0

    async def _advance(self, revision: int) -> None:
        if self._watch is None:
            self._watch = self._store.watch(self._prefix, revision=revision + 1)
        try:
            batch = await self._watch.next()
        except SynodError:
            self._close_watch()
            raise
        for event in batch.events:
            if event.deleted:
                self._candidates.pop(event.key, None)
            else:
                self._candidates[event.key] = event.item
        self._revision = batch.revision

    def _close_watch(self) -> None:
        if self._watch is not None:
            self._watch.close()
            self._watch = None

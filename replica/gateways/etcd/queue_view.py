"""Follows the queue of a lock or an election on this replica: one scan, and then one watch."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Final

import msgspec
from sortedcontainers import SortedList

from replica.client.errors import Compacted
from replica.gateways.errors import Interrupted
from replica.gateways.store import Store
from replica.kv.operations import KeyValue, Range, WatchBatch, prefix_end
from replica.node.clients.stream import ClientStream, WatchUpdate
from replica.rpc import RpcError, Status
from replica.wire import typed as wire

from .range_reads import check_intact

_decode: Final = msgspec.msgpack.Decoder(list[WatchBatch]).decode


def range_of(name: bytes) -> Range:
    """Return a read of all of a queue's keys."""
    return Range(name + b"/", prefix_end(name + b"/"))


class QueueView:
    """The keys of one queue as of `revision`, oldest first. Its methods raise `SynodError` or `RpcError`."""

    def __init__(self, store: Store, name: bytes) -> None:
        self._store = store
        self._keys = range_of(name)
        self.revision = 0
        self.created: dict[bytes, int] = {}
        """The create revision of each key."""
        self._order = SortedList()

    @property
    def first_key(self) -> bytes:
        """The key of the holder; empty if the queue is."""
        return self._order[0][1] if self._order else b""

    def first(self) -> KeyValue | None:
        """Return the holder's item, or None."""
        check_intact(self._store.history, self.revision)
        return self._store.history.at(self.first_key, self.revision) if self._order else None

    async def load(self, revision: int | None = None) -> None:
        """Read the queue at a revision, by default the applied one. Call it once."""
        revision = self._store.history.revision if revision is None else revision
        with self._store.history.pinned(revision):
            async for items in self._store.interval(self._keys.first, self._keys.last, revision):
                for item in items:
                    self._apply(item)
        self.revision = revision

    async def follow(self, *, progress: bool = False) -> AsyncGenerator[list[bytes], None]:
        """Advance to each later revision that changes the queue, and yield its keys. It skips none.

        With ``progress``, it also advances over other revisions: every few seconds, and before it is `Interrupted`.
        """
        changed: list[KeyValue] = []
        async with aclosing(self._watch(progress=progress)) as batches:
            async for batch, is_complete in batches:
                changed += [event.item for event in batch.events]
                if is_complete:
                    for item in changed:
                        self._apply(item)
                    self.revision = batch.revision
                    yield [item.key for item in changed]
                    changed.clear()

    def _apply(self, item: KeyValue) -> None:
        if created := self.created.pop(item.key, 0):
            self._order.remove((created, item.key))
        if item.version:
            self.created[item.key] = item.create_revision
            self._order.add((item.create_revision, item.key))

    async def _watch(self, *, progress: bool) -> AsyncGenerator[tuple[WatchBatch, bool], None]:
        """Yield the events after `revision`, and whether each batch completes its revision."""
        watches, woken = self._store.engine.watches, asyncio.Event()
        stream = ClientStream(self._store.engine.config.limits.frame_bytes_max, woken.set, watches.updates_taken)
        request = wire.Watch(id=1, first=self._keys.first, last=self._keys.last, revision=self.revision + 1)
        is_complete = True
        try:
            watches.open(stream, request, resumed=True, progress=progress)
            while True:
                update = stream.take_watch_update()
                if update is None:
                    woken.clear()
                    await woken.wait()
                elif update.batches:
                    batches = _decode(update.batches)
                    for batch in batches:
                        is_complete = not (update.partial and batch is batches[-1])
                        yield batch, is_complete
                elif progress and is_complete and (reached := _reached(update)) > self.revision:
                    yield WatchBatch(reached, ()), True
                if update is not None and update.end is not None:
                    request.revision = _resume_revision(update.end)
                    watches.open(stream, request, resumed=True, progress=progress)
        finally:
            watches.detach(stream)


def _reached(update: WatchUpdate) -> int:
    """Return the revision up to which an update without events says that there are no others, or 0."""
    if update.end is None:
        return update.progress
    return int(update.end.revision) - 1 if update.end.code == wire.Code.UNAVAILABLE else 0


def _resume_revision(ended: wire.WatchEnded) -> int:
    """Return where a slow watch continues. Raise the error of a watch that has ended for any other reason."""
    if ended.code == wire.Code.SLOW:
        return int(ended.revision)
    if ended.code == wire.Code.COMPACTED:
        raise Compacted(ended.message, ended.revision)
    if ended.code == wire.Code.OVERLOADED:
        raise RpcError(
            Status.RESOURCE_EXHAUSTED, f"synod: {ended.message} (limits.watches_max), and this call needs one"
        )
    if ended.code == wire.Code.INVALID:
        raise RpcError(Status.INVALID_ARGUMENT, f"synod: {ended.message}")
    raise Interrupted(ended.message)

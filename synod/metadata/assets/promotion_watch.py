"""Watches of an alias or a stage.

They watch the keys that hold the target, which clients of every release write. An event only wakes the watch, which
then reads the target and the history at that revision. After a compaction it reads the newest revision instead, and the
history supplies what it has missed. Writers can change that history, so a protected pointer yields only its pin.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Final, Self

from msgspec.structs import replace

from replica.client import AsyncWatch
from replica.client.errors import Closed, Compacted, Indefinite, Overloaded, Unavailable
from replica.client.ranges import successor
from replica.kv.operations import prefix_end
from synod.metadata.assets.promotions import Pointer, PromotionStore, validate_pointer
from synod.metadata.model import MODEL_STAGE_TAG, MODEL_TYPE, Promotion
from synod.metadata.model.errors import InvalidValue, NotFound
from synod.metadata.objects.types import TypeCatalog
from synod.metadata.storage.database import Database

RETRY_S: Final = 0.2
"""The pause before a read is repeated during an outage."""

_NEWEST: Final = 0
_RENAMED: Final = "delete or rename model"


class PromotionWatch:
    """A watch of an alias or a stage: ``async for move in watch``. For one task at a time.

    Cancelling a wait loses no move.
    """

    def __init__(
        self,
        db: Database,
        store: PromotionStore,
        pointer: Pointer,
        ranges: list[tuple[bytes, bytes]],
        *,
        coalesce: bool,
    ) -> None:
        self._db, self._store = db, store
        self._pointer = pointer
        """The state after the moves that are ready or delivered."""
        self._ranges, self._coalesce = ranges, coalesce
        self._watches: list[AsyncWatch] = []
        self._due: set[int] = set()
        """The revisions of the events that have not been examined."""
        self._ready: deque[Promotion] = deque()
        self._closed = False
        self._read_failed = False

    @classmethod
    async def open(
        cls, db: Database, types: TypeCatalog, store: PromotionStore, name: str, stage: str | None, *, coalesce: bool
    ) -> Self:
        """Start a watch. Use `AsyncMetadata.watch_promotions` instead."""
        validate_pointer(name, stage)
        keys, pointer = db.keys, await store.pointer(name, stage, await db.revision())
        ranges = [(keys.alias(name), successor(keys.alias(name)))]
        if stage is None and pointer.target is None and await db.get_key(keys.asset_name(name), pointer.revision):
            raise InvalidValue(f"{name!r} is not an alias: watch one such as '{name}@production', or give a stage")
        if stage is not None:
            if (
                not pointer.asset
                or (typedef := await types.find_type("artifact", MODEL_TYPE, pointer.revision)) is None
            ):
                raise NotFound(f"no model is called {name!r} at revision {pointer.revision}")
            # A version leaves a stage when its tag changes, or when it is archived or purged.
            tagged = keys.tagged_with(typedef.number, MODEL_STAGE_TAG, stage)
            ranges = [(tagged, prefix_end(tagged)), keys.objects_of(typedef.number)]
        watch = cls(db, store, pointer, ranges, coalesce=coalesce)
        if pointer.pin is not None:
            watch._ready += [pointer.pin.move] if pointer.pin.move and pointer.target else []
        elif pointer.target is not None:
            last = await store.moves_after(pointer, 0, 1, only_new_targets=True)
            watch._ready += await store.with_names(last, pointer.revision)
        await watch._start_watches()
        return watch

    @property
    def revision(self) -> int:
        """The first revision whose moves have not all been delivered."""
        if self._ready:
            return self._ready[0].revision
        unexamined = min([*self._due, *(watch.revision for watch in self._watches)], default=0)
        return max(self._pointer.revision + 1, unexamined)

    @property
    def connected(self) -> bool:
        """False while the watch cannot reach the store. See `replica.client.AsyncWatch.connected`."""
        return not (self._closed or self._read_failed) and all(watch.connected for watch in self._watches)

    async def next(self) -> Promotion:
        """Wait for the next move, also through an outage. Raises `replica.client.Closed` after `close`."""
        while not self._closed:
            if self._ready:
                return self._ready.popleft()
            try:
                await (self._catch_up() if self._due else self._wait())
                self._read_failed = False
            except Compacted:
                self._stop_watches()
                self._due = {_NEWEST}
            except (Unavailable, Overloaded, Indefinite):
                self._read_failed = bool(self._due)
                await asyncio.sleep(RETRY_S)
        raise Closed("the watch was closed")

    async def _start_watches(self) -> None:
        if self._watches or self._closed:
            return
        revision, ranges = self._pointer.revision + 1, self._ranges
        if self._pointer.pin is not None:
            key = self._db.pins.keys.policy  # written with every pin, and when the protection is lifted
            ranges = [(key, successor(key))]
        self._watches = [self._db.store.watch(first=first, last=last, revision=revision) for first, last in ranges]
        for watch in self._watches:
            await watch.begin()  # does not wait, since the watch has a revision

    async def _wait(self) -> None:
        async def receive(watch: AsyncWatch) -> None:
            batch = await watch.next()
            # The creation of a version moves no stage, unless it writes the tag too.
            is_objects = self._pointer.stage is not None and watch in self._watches[1:]
            if batch.revision > self._pointer.revision and not (
                is_objects and all(event.item.version == 1 for event in batch.events)
            ):
                self._due.add(batch.revision)

        tasks = [asyncio.create_task(receive(watch)) for watch in self._watches]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        for task in done:
            task.result()

    async def _catch_up(self) -> None:
        known, revision = self._pointer, _NEWEST if self._coalesce else min(self._due)
        pointer = await self._store.pointer(known.name, known.stage, revision or await self._db.revision())
        if pointer.pin is None:
            moves = await self._recorded_moves(known, pointer)
        elif pointer.target == known.target:
            moves = []
        else:
            unset = Promotion(name=known.name, stage=known.stage, revision=pointer.revision, action=_RENAMED)
            moves = [replace(pointer.pin.move or unset, before=known.target)]
        self._ready += await self._store.with_names(moves, pointer.revision)
        self._pointer, self._due = pointer, {due for due in self._due if due > pointer.revision}
        if (pointer.pin is None) != (known.pin is None):
            self._stop_watches()
        await self._start_watches()  # also after a compaction

    async def _recorded_moves(self, known: Pointer, pointer: Pointer) -> list[Promotion]:
        limit, moves, target = 1 if self._coalesce else None, [], known.target
        for move in reversed(await self._store.moves_after(pointer, known.revision, limit, only_new_targets=True)):
            if move.after != target:
                moves.append(replace(move, before=target) if move.gap or self._coalesce else move)
                target = move.after
        if pointer.target != target:
            # The name has passed to or from a model, or an earlier release has left none.
            move = Promotion(
                name=known.name, stage=known.stage, before=target, after=pointer.target, revision=pointer.revision
            )
            is_renamed = known.asset != pointer.asset
            moves.append(replace(move, action=_RENAMED) if is_renamed else replace(move, gap=True))
        return moves

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Promotion:
        return await self.next()

    def close(self) -> None:
        """Stop watching."""
        self._closed = True
        self._stop_watches()

    def _stop_watches(self) -> None:
        for watch in self._watches:
            watch.close()
        self._watches = []

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_exc_info: object) -> None:
        self.close()

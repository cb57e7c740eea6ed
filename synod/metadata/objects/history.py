"""Change tracking: the history of an object, the diff between two revisions, and watches of objects."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing

from replica.client import AsyncWatch, KeyValue
from replica.client.errors import Compacted
from replica.kv.operations import prefix_end
from synod.metadata.model import Change, Kind, Ref
from synod.metadata.model.arguments import as_int, id_of
from synod.metadata.model.errors import InvalidValue, NotFound, StaleRevision
from synod.metadata.model.results import HISTORY_MAX, History
from synod.metadata.objects.past_reader import earlier_states, state_at
from synod.metadata.objects.reader import ObjectReader
from synod.metadata.objects.types import TypeCatalog
from synod.metadata.storage.codec import decode_object
from synod.metadata.storage.database import Database
from synod.metadata.storage.keys import LAYOUT_3
from synod.metadata.storage.reads import FETCHES_MAX


class ChangeReader:
    """Reads the changes to objects, past and future."""

    def __init__(self, db: Database, types: TypeCatalog, reader: ObjectReader) -> None:
        self._db, self._keys = db, db.keys
        self._types = types
        self._reader = reader

    async def history(self, ref: Ref, *, limit: int = HISTORY_MAX, at: int | None = None) -> History:
        """Return the states of an object, newest first. In a store of layout 1 or 2, compaction removes old ones."""
        identity, limit = id_of(ref), as_int(limit, "limit", least=1)
        key = self._keys.object(identity)
        try:
            (item,), revision = await self._db.snapshot([key], at)
        except StaleRevision:
            (item, layout), revision = await self._db.snapshot([key, self._keys.layout])
            self._db.check_layout(layout)
            if item is None or at is None or self._db.layout < LAYOUT_3:
                raise
            item = await state_at(self._db, item, at)
        if item is None:
            raise NotFound(f"there is no object {identity} at revision {at or revision}")
        states = [decode_object(item)]
        async with aclosing(earlier_states(self._db, item, revision if at is None else 0)) as earlier:
            while len(states) < limit and (state := await anext(earlier, None)) is not None:
                states.append(decode_object(state))
        complete = states[-1].revision == item.create_revision
        if at in {None, revision}:  # liveness has no history
            states[0] = (await self._reader.apply_liveness(states[:1], revision))[0] or states[0]
        return History(states=tuple(states), complete=complete, is_compacted=not complete and len(states) < limit)

    async def diff(
        self, before: int, after: int, *, type: str | None = None, kind: Kind | None = None
    ) -> AsyncIterator[Change]:
        """Yield each object that changed between two revisions, with its state at both, in id order.

        Purged objects are included. Deleted ones are not; the audit log has those. One page is in memory at a time.

        Raises:
            StaleRevision: a state that it needs was compacted while the store had layout 1 or 2.
        """
        before, after = as_int(before, "before"), as_int(after, "after")
        if not 0 < before <= after:
            raise InvalidValue(f"a diff must go from an earlier to a later revision, not from {before} to {after}")
        await self._db.open()
        revision = after
        try:
            typedefs = await self._types.select(after, type, kind)
        except StaleRevision:
            (layout,), revision = await self._db.snapshot([self._keys.layout])
            self._db.check_layout(layout)
            if self._db.layout < LAYOUT_3:
                raise
            typedefs = await self._types.select(revision, type, kind)

        async def change_of(item: KeyValue) -> Change | None:
            new = await state_at(self._db, item, after)
            if new is None or new.mod_revision <= before:
                return None
            return _change(new.mod_revision, await state_at(self._db, new, before), new)

        for typedef in sorted(typedefs, key=lambda typedef: typedef.number):
            async for page in self._db.scan(*self._keys.objects_of(typedef.number), revision):
                changed = [item for item in page if item.mod_revision > before]
                for start in range(0, len(changed), FETCHES_MAX):
                    for change in await asyncio.gather(*map(change_of, changed[start : start + FETCHES_MAX])):
                        if change is not None:
                            yield change

    async def watch(self, type: str | None = None, *, kind: Kind | None = None, revision: int = 0) -> Changes:
        """Watch the creation and updates of objects, each exactly once and in order, from ``revision`` or from now.

        The failure of an execution whose process died is reported once `reap` has recorded it.
        """
        await self._db.open()
        first, last = self._keys.objects, prefix_end(self._keys.objects)
        if type is not None:
            typedef, current = await self._types.type_now(type, kind)
            revision = revision or current + 1  # saves the watch its own read
            first, last = self._keys.objects_of(typedef.number)
        watch = self._db.store.watch(first=first, last=last, revision=revision, deletes=False, previous=True)
        await watch.begin()
        return Changes(watch, kind if type is None else None)


class Changes:
    """A watch of objects: ``async for change in changes``. For one task at a time."""

    def __init__(self, watch: AsyncWatch, kind: Kind | None) -> None:
        self._watch = watch
        self._kind = kind
        self._ready: list[Change] = []

    @property
    def revision(self) -> int:
        """The first revision whose changes have not all been delivered."""
        return self._ready[0].revision if self._ready else self._watch.revision

    @property
    def connected(self) -> bool:
        """False while the watch cannot reach the store. See `replica.client.AsyncWatch.connected`."""
        return self._watch.connected

    async def next(self) -> Change:
        """Wait for the next change. Raises `StaleRevision` if it has been compacted."""
        while not self._ready:
            try:
                batch = await self._watch.next()
            except Compacted as error:
                raise StaleRevision(error.reason, error.revision) from None
            changes = [_change(batch.revision, event.previous, event.item) for event in batch.events]
            self._ready = [each for each in changes if self._kind in {None, each.after.kind}]
        return self._ready.pop(0)

    def __aiter__(self) -> Changes:
        return self

    async def __anext__(self) -> Change:
        return await self.next()

    def close(self) -> None:
        """Stop watching."""
        self._watch.close()


def _change(revision: int, old: KeyValue | None, new: KeyValue) -> Change:
    return Change(revision=revision, before=None if old is None else decode_object(old), after=decode_object(new))

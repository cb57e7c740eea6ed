"""The migration of a store of layout 1 or 2 to the current one: online and resumable.

`Database.execute` starts it before the first write. It raises the layout's number, and then converts the old records,
step by step. Readers handle a half-converted store. Each step is idempotent and records a cursor, so the next writer
continues an interrupted migration, and concurrent ones only repeat work.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from typing import Final, TypeAlias

import msgspec

from replica.client import Compare, Put
from replica.kv.operations import Transaction
from synod.metadata.legacy.chunk_conversion import backfill_summaries, convert_chunks
from synod.metadata.model.errors import logger
from synod.metadata.objects.past_reader import backfill_past_states
from synod.metadata.storage.codec import encode
from synod.metadata.storage.database import Database, migrating
from synod.metadata.storage.keys import LAYOUT, LAYOUT_2

Step: TypeAlias = Callable[[Database, bytes], AsyncIterator[bytes]]
"""Converts what follows a cursor, which is empty at first, and yields the next cursor after each batch."""

STEPS: Final[Mapping[str, Step]] = {"history": backfill_past_states, "points": convert_chunks}
"""In order. The names are stored."""


class UpgradeReport(msgspec.Struct, frozen=True, kw_only=True):
    """The result of `Metadata.upgrade`."""

    before: int
    """The layout that the store had."""
    layout: int
    """The newest layout."""
    steps: tuple[str, ...]
    """The conversions that were still to do."""


class _StepState(msgspec.Struct, frozen=True, omit_defaults=True):
    cursor: bytes = b""
    done: bool = False


class Migration:
    """Migrates one store."""

    def __init__(self, db: Database) -> None:
        self._db = db

    async def upgrade(
        self, *, dry_run: bool = False, progress: Callable[[str, int], object] | None = None
    ) -> UpgradeReport:
        """Migrate a store of an old layout now, while it is in use. Otherwise its first write does, and waits for that.

        This cannot be undone. It continues an interrupted migration.

        Args:
            dry_run: only report what there is to do.
            progress: called with the name of a step and the number of batches that it has converted.
        """
        db = self._db
        (layout, *items), _ = await db.snapshot([db.keys.layout, *map(db.keys.upgrade_step, STEPS)])
        db.check_layout(layout)
        states = [msgspec.msgpack.decode(item.value, type=_StepState) if item else _StepState() for item in items]
        pending = {name: state.cursor for name, state in zip(STEPS, states, strict=True) if not state.done}
        if db.has_original_layout and not any(items):
            pending = {}
        report = UpgradeReport(before=db.layout, layout=LAYOUT, steps=tuple(pending))
        if dry_run or (db.layout == LAYOUT and not pending):
            return report
        with migrating():
            # The summaries come first, because every client of the current layout expects them.
            await self._raise_layout(LAYOUT_2)
            await backfill_summaries(db)
            await self._raise_layout(LAYOUT)
            logger.info("converting the old records under %r; writes wait for that", db.keys.prefix.decode())
            for name, start in pending.items():
                await self._run_step(name, start, progress)
        return report

    async def _raise_layout(self, layout: int) -> None:
        db, key = self._db, self._db.keys.layout
        while db.layout < layout:
            unchanged = Compare(key, "mod", "=", db.layout_revision)
            await db.execute(Transaction((unchanged,), (Put(key, b"%d" % layout),), ()))
            db.check_layout(await db.get_key(key))

    async def _run_step(self, name: str, start: bytes, progress: Callable[[str, int], object] | None) -> None:
        db, batches = self._db, 0
        key = db.keys.upgrade_step(name)
        async for cursor in STEPS[name](db, start):
            await db.execute(Put(key, encode(_StepState(cursor))))
            batches += 1
            if progress is not None:
                progress(name, batches)
        await db.execute(Put(key, encode(_StepState(done=True))))

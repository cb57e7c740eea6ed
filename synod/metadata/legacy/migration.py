"""The explicit upgrade of a store to the newest layout: online and resumable.

It raises the layout version, which locks out earlier releases, and then converts what they stored, step by step.
Readers and writers handle a half-converted store. Each step is idempotent and records a cursor, so any client can
continue an interrupted upgrade, and concurrent upgrades only repeat work.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from typing import Final, TypeAlias

import msgspec

from replica.client import Put
from synod.metadata.backend import Backend
from synod.metadata.objects.past_reader import backfill_past_states
from synod.metadata.storage.codec import encode
from synod.metadata.storage.keys import LAYOUT

Step: TypeAlias = Callable[[Backend, bytes], AsyncIterator[bytes]]
"""Converts what follows a cursor, which is empty at first, and yields the next cursor after each batch."""

STEPS: Final[Mapping[str, Step]] = {
    # In order. The names are stored.
    "history": lambda backend, cursor: backfill_past_states(backend.db, cursor),
    "points": lambda backend, cursor: backend.chunks.convert(cursor),
}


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


class Upgrader:
    """Upgrades one store."""

    def __init__(self, backend: Backend) -> None:
        self._backend, self._db = backend, backend.db

    async def upgrade(
        self, *, dry_run: bool = False, progress: Callable[[str, int], object] | None = None
    ) -> UpgradeReport:
        """Upgrade the store to the newest layout while it is in use, or continue an interrupted upgrade.

        This cannot be undone, and locks out the clients of earlier releases. This release syncs their spools.

        Args:
            dry_run: only report what there is to do.
            progress: called with the name of a step and the number of batches that it has converted.
        """
        db = self._db
        (layout, *items), revision = await db.snapshot([db.keys.layout, *map(db.keys.upgrade_step, STEPS)])
        db.check_layout(layout)
        assert layout is not None
        states = [msgspec.msgpack.decode(item.value, type=_StepState) if item else _StepState() for item in items]
        is_new = db.layout == LAYOUT and layout.version == 1 and not any(items)
        pending = {name: state.cursor for name, state in zip(STEPS, states, strict=True) if not (state.done or is_new)}
        report = UpgradeReport(before=db.layout, layout=LAYOUT, steps=tuple(pending))
        if dry_run:
            return report
        if db.layout < LAYOUT:
            await self._backend.summaries.with_summaries(revision, None)  # from layout 1 to 2
            await db.upgrade_layout(LAYOUT)
        for name, start in pending.items():
            key, batches = db.keys.upgrade_step(name), 0
            async for cursor in STEPS[name](self._backend, start):
                await db.execute(Put(key, encode(_StepState(cursor))))
                batches += 1
                if progress is not None:
                    progress(name, batches)
            await db.execute(Put(key, encode(_StepState(done=True))))
        return report

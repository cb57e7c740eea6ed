"""Runs that go on in another program: the same execution, with its past, and with one writer.

Whoever resumes a run takes a *turn*: a key whose revision tells the turns apart. What a run writes, its points
included, takes effect only while the turn is its own, so a program that was thought to be dead, and was not, can write
no more."""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec

from replica.client import Get, Put
from replica.metadata.cutting import Cutting
from replica.metadata.errors import InvalidValue, RunLost, WrongState
from replica.metadata.model import COMPLETE, RUNNING, Execution
from replica.metadata.objects.writer import ObjectWriter
from replica.metadata.storage.database import now_ms
from replica.metadata.storage.keys import trailing_id
from replica.metadata.storage.transaction import TransactionBuilder

NO_FENCE: Final = 0
"""That of a run which was never resumed."""


class ResumedRun(NamedTuple):
    """A run that was taken over."""

    execution: Execution
    turn: int
    contexts: list[int]


class Resuming(ObjectWriter, Cutting):
    """The taking over of runs."""

    async def take_over(self, identity: int, lease: int, step: int | None) -> ResumedRun:
        """Have an execution run again, under a lease, without its points from a step on.

        Raises:
            WrongState: it is complete.
        """
        # Programs of earlier releases know of no turns.
        await self.raise_layout()
        key = self.keys.turn(identity)
        contexts: list[int] = []
        cut = step

        async def build(unit: TransactionBuilder) -> Execution:
            nonlocal contexts, cut
            before = await self._object_in(unit, identity)
            if not isinstance(before, Execution):
                raise InvalidValue(f"{before.label} is no execution")
            if before.state == COMPLETE:
                raise WrongState(f"{before.label} is {COMPLETE}: what it made is published, and it cannot go on")
            contexts = [trailing_id(item.key) for item in await unit.range(self.keys.edges_of(identity, b"mc"))]
            earlier = await unit.get(key)
            steps = [step] if step is not None else []
            if earlier is not None and earlier.value:
                steps.append(int(earlier.value))  # whoever took points away has not finished
            cut = min(steps, default=None)
            of = await self.type_in(unit, "execution", before.type)
            after = msgspec.structs.replace(before, state=RUNNING, error="", update_time_ms=now_ms(), revision=0)
            self._write(unit, of, before, after)
            running, living = self.keys.run(identity)
            unit.put(running)
            unit.put(living, lease=lease)
            unit.put(key, b"" if cut is None else b"%d" % cut)
            return after

        execution = await self.carry_out("resume execution", build, reading=True)
        turn = execution.revision
        if cut is not None:
            await self.cut_points(identity, cut, turn)
            turn = await self.write_owned(identity, [Put(key, b"")], turn) or 0
            if not turn:
                item = (await self.fetch(Get(key))).item
                turn = 0 if item is None else item.mod_revision
        return ResumedRun(execution, turn, contexts)

    async def own_turn(self, unit: TransactionBuilder, identity: int, turn: int) -> None:
        """Only if nobody has resumed the run since. Raises `RunLost`."""
        key = self.keys.turn(identity)
        if unit.reading:
            item = await unit.look(key)
            if turn != (0 if item is None else item.mod_revision):
                raise RunLost(f"execution {identity} was resumed by another program, and goes on there")
        unit.unchanged(key, turn)

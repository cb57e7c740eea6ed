"""Resumable work: generators that yield their cost, so that the caller can interleave them with other work.

Work that may touch many keys is written as `Steps`. It does a little, yields the cost of that step, and finally returns
its result. The state machine has no clock, so cost is counted in records: reading or writing one record costs 1, and so
does every `COST_BYTES` that are copied. A cost of 1 is 5 to 10 microseconds of CPU time.

No store cursor is open across a yield, and the result does not depend on where the caller pauses. A replica's main loop
runs steps in slices (`replica.node.slices`); everything else calls `finish`.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Final, TypeAlias, TypeVar

T = TypeVar("T")

Steps: TypeAlias = Generator[int, None, T]

COST_BYTES: Final = 4096
"""Copying this many bytes costs as much as one record."""

STEP_RECORDS: Final = 128
"""Records that one step reads or writes."""

SCANNED_KEYS_PER_COST: Final = 32
"""Comparing this many keys that are already in a list costs as much as one record."""

WAIT: Final = -1
"""Yielded instead of a cost by steps that cannot continue until other steps have run."""


def finish(steps: Steps[T]) -> T:
    """Run all steps without a pause and return their result."""
    try:
        while next(steps) != WAIT:
            pass
    except StopIteration as stop:
        result: T = stop.value
        return result
    raise AssertionError("steps that wait for others cannot be finished alone")


class CostMeter:
    """The work that the parts of one history have done since the last yield."""

    __slots__ = ("bytes", "records", "step_records")

    def __init__(self) -> None:
        self.records = 0
        self.bytes = 0
        self.step_records = STEP_RECORDS
        """The cost of a step. The simulator lowers it, so that its small requests pause too."""

    @property
    def cost(self) -> int:
        """The cost so far."""
        return self.records + self.bytes // COST_BYTES

    @property
    def step_due(self) -> bool:
        """Whether enough work has been done to yield."""
        return self.records + self.bytes // COST_BYTES >= self.step_records

    def take(self) -> int:
        """Return the cost so far, and start again from zero."""
        cost = self.records + self.bytes // COST_BYTES
        self.records = self.bytes = 0
        return cost

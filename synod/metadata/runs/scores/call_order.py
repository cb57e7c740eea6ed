"""The order in which a process has logged its metrics, which only that process knows. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, TypeAlias

import msgspec

Step: TypeAlias = tuple[int | None, bool]
"""A step, and whether it counts from the attempt's first."""


class Call(msgspec.Struct, frozen=True, gc=False):
    """The position of one call of ``log``."""

    number: int
    step: Step
    moves: int
    """How often the step has changed from one call to the next, up to this one."""


NO_CALL: Final = Call(0, (None, False), 0)


class CallOrder:
    """Numbers a process's calls of ``log``, and knows the last one of each metric."""

    def __init__(self) -> None:
        self.newest = NO_CALL
        self.last: dict[str, Call] = {}
        self.values: dict[str, float] = {}
        """The call and the value with which each metric was last logged."""
        self.first_names: tuple[str, ...] = ()
        """The metrics of the first call."""
        self.next_step: int | None = None
        """The step after the highest one, of those that do not count from the attempt's first."""

    def add(self, step: int, relative: bool, values: Mapping[str, float]) -> Call:
        """Add the next call."""
        at, previous = (step, relative), self.newest
        call = self.newest = Call(previous.number + 1, at, previous.moves + (at != previous.step))
        self.values.update(values)
        self.last.update(dict.fromkeys(values, call))
        self.first_names = self.first_names or tuple(values)
        if not relative and (self.next_step is None or step >= self.next_step):
            self.next_step = step + 1
        return call

"""Pairs the values that a process logs with the versions of a model that it saves at the same explicit step. No I/O.

One bound keeps steps of different units apart: **a value and a save are not paired across a value of the same metric
at a step without a version**. In "save 100, validate 0, ..., validate 100", the validations count epochs and the saves
batches, so the first validation closes version 100. In "save 1, save 2, validate 1", the validation is merely late.

Two different values in a row at a version's step are *disputed*, and the version gets neither. "Validate 0, save 0,
validate 0" may begin with a baseline, or may be two trials that both end at step 0.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

import msgspec

STEPS_MAX: Final = 1000
"""A model's versions at this many steps, the newest, still receive values."""

MODEL_METRICS_MAX: Final = 128


class Call(msgspec.Struct, frozen=True, gc=False, eq=False):
    """One call of ``log``."""

    step: int
    relative: bool
    """The step counts from the attempt's first."""
    is_explicit: bool
    values: Mapping[str, float]

    def names_step(self, step: int) -> bool:
        """Return True if the caller has passed this step."""
        return self.is_explicit and self.step == step


class SavedVersion(msgspec.Struct, kw_only=True):
    """A version that was saved with an explicit step, and so may receive values."""

    external_id: str
    step: int
    metrics: dict[str, float]
    keep_best: Collection[str]
    open_names: Collection[str] | None
    """The metrics that it may receive; None for all."""
    number: int = 0
    disputed: set[str] = set()

    def is_open_to(self, name: str) -> bool:
        """Return True unless ``metrics=``, a dispute or the limit on metrics keeps a metric out."""
        if name in self.disputed:
            return False
        if self.open_names is not None:
            return name in self.open_names
        return name in self.metrics or name in self.keep_best or len(self.metrics) < MODEL_METRICS_MAX


class Match(NamedTuple):
    """What a call has changed in a version."""

    external_id: str
    received: list[str]
    disputed: list[str]


class StepPairing:
    """The versions of one model. Its caller holds a lock, and passes the last call that has logged each metric."""

    def __init__(self) -> None:
        self.by_step: dict[int, SavedVersion] = {}
        """The newest version at each step. The next fold or trial may count the same steps again."""
        self._saves = 0
        self._closed: dict[str, int] = {}
        """For each metric, the number of the last version that the bound has closed to it."""
        self._taken: dict[str, Call] = {}
        """For each metric, the last call whose value a version has received."""

    def add(self, version: SavedVersion, last: Mapping[str, Call], newest: Call | None) -> None:
        """Add the next version, and give it the values that were logged at its step before."""
        self._saves = version.number = self._saves + 1
        names = [name for name, call in last.items() if call.names_step(version.step)]
        for name in sorted(names, key=len):
            call = last[name]
            # A value that has scored an earlier trial is not this one's, unless the same weights are saved twice.
            if version.is_open_to(name) and (self._taken.get(name) is not call or call is newest):
                version.metrics[name], self._taken[name] = call.values[name], call
        self.by_step.pop(version.step, None)
        self.by_step[version.step] = version
        if len(self.by_step) > STEPS_MAX:
            del self.by_step[next(iter(self.by_step))]

    def match(self, call: Call, last: Mapping[str, Call]) -> Match | None:
        """Give a call's values to the version at its step, if there is one. ``last`` does not have the call yet."""
        version = self.by_step.get(call.step) if call.is_explicit else None
        if version is None:
            self._closed.update(dict.fromkeys(call.values, self._saves))
            return None
        match = Match(version.external_id, [], [])
        for name, value in call.values.items():
            if version.number <= self._closed.get(name, 0) or not version.is_open_to(name):
                continue
            if name not in version.metrics:
                version.metrics[name], self._taken[name] = value, call
                match.received.append(name)
            elif last[name].names_step(call.step) and _differ(version.metrics[name], value):
                del version.metrics[name]
                version.disputed.add(name)
                match.disputed.append(name)
        return match


def _differ(first: float, second: float) -> bool:
    return first != second and not (math.isnan(first) and math.isnan(second))

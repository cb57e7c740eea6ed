"""Records the facts of `attribution` for the versions that a process saves of one model, and notes the results. No I/O.

A version starts with a copy of the process's last values, and receives those that are logged at exactly its step. Such
a value is final when the process logs at another step or saves again: the next fold or trial counts the same steps.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from itertools import chain
from typing import Final, Literal, TypeAlias

import msgspec

from synod.metadata.runs.scores.attribution import Attribution, MetricFacts, SaveFacts, attribute
from synod.metadata.runs.scores.call_order import NO_CALL, Call, CallOrder, Step
from synod.metadata.runs.scores.intervals import Interval
from synod.metadata.runs.scores.later_values import LaterValues, finite_or_none, note_readings, note_validates_first

MODEL_METRICS_MAX: Final = 128

STEPS_MAX: Final = 1000
"""A model's versions at this many steps, the newest, still receive values."""

Period: TypeAlias = tuple[int, int]
"""The counts of a process's saves, of any model, and of its `Call.moves`."""


class SavedVersion(msgspec.Struct, kw_only=True):
    """A version that may still receive values."""

    external_id: str
    save: SaveFacts
    metrics: dict[str, float]
    """Empty for a save at an earlier step than the last call. Readers look up its values in the curves."""
    keep: int
    keep_best: Collection[str]
    open_names: Collection[str] | None
    """The metrics that it may still receive; None for all."""
    facts: dict[str, MetricFacts] = {}
    before: dict[str, float] = {}
    """The value of each `MetricFacts.before`."""
    measured: dict[str, Period] = {}
    """When each metric was logged at its step."""
    notes: LaterValues = {}
    """Its readings."""
    intervals: dict[str, Interval] = {}

    def facts_of(self, name: str) -> MetricFacts:
        """Return the facts of a metric, which are empty if it was not logged before the save."""
        return self.facts.get(name) or MetricFacts(save=self.save)

    def is_open_to(self, name: str) -> bool:
        """Return True unless the caller's ``metrics=``, or the limit on metrics, keeps a metric out."""
        if self.open_names is not None:
            return name in self.open_names
        return name in self.metrics or name in self.keep_best or len(self.metrics) < MODEL_METRICS_MAX


class _MetricHistory(msgspec.Struct):
    """What the earlier versions contribute to the next one's `MetricFacts`."""

    held: Call = NO_CALL
    holders: list[SavedVersion] = []
    """The last call whose value versions have received, and those versions."""
    precedent: Attribution | None = None
    first_steps: tuple[Step, Step] | None = None
    last: SavedVersion | None = None
    """The last version that was saved after a new value."""
    validates_first: bool = False


class VersionSeries:
    """The versions of one model. Its caller holds a lock."""

    def __init__(self, model: str, calls: CallOrder) -> None:
        self._model, self._calls = model, calls
        self.newest: SavedVersion | None = None
        self._by_step: dict[Step, list[SavedVersion]] = {}
        self._histories = defaultdict[str, _MetricHistory](_MetricHistory)
        self._opening_names: Collection[str] = calls.first_names
        self._first_values: dict[str, tuple[Call, float]] = {}
        """Each metric's `MetricFacts.first` for the next save, and its first value since the newest one."""

    def __iter__(self) -> Iterator[SavedVersion]:
        return chain(*self._by_step.copy().values())

    def locate_save(self, step: Step, *, names_step: bool) -> SaveFacts:
        """Return the facts of a save that happens now."""
        calls, number, since, is_repeated = self._calls, 0, NO_CALL, False
        if self.newest is not None:
            previous = self.newest.save
            is_repeated = (previous.step, previous.curves) == (step, calls.newest)
            number, since = previous.number + 1, previous.since if is_repeated else previous.curves
        opening = min((calls.last[name] for name in self._opening_names), key=lambda call: call.number, default=NO_CALL)
        return SaveFacts(
            number=number,
            step=step,
            names_step=names_step,
            is_repeated=is_repeated,
            curves=calls.newest,
            since=since,
            opening=opening,
        )

    def add(self, version: SavedVersion, period: Period, notes: LaterValues) -> None:
        """Add the next version. ``notes`` receives the readings that its save reveals."""
        calls, save, names = self._calls, version.save, version.open_names
        if names is None:
            names = version.metrics or [*version.keep_best, *sorted(calls.last, key=len)[:MODEL_METRICS_MAX]]
        for name in names:
            if (before := calls.last.get(name)) is not None:
                self._record_before(version, name, before, notes)
                if name in version.metrics and (before.step, before.moves) == (save.step, save.curves.moves):
                    version.measured[name] = period
        self._by_step.setdefault(save.step, []).append(version)
        self.newest, self._first_values = version, {}
        if len(self._by_step) > STEPS_MAX:
            del self._by_step[next(iter(self._by_step))]

    def _record_before(self, version: SavedVersion, name: str, before: Call, notes: LaterValues) -> None:
        save, history, value = version.save, self._histories[name], self._calls.values[name]
        holders = history.holders if history.held == before else []
        history.first_steps = history.first_steps or (before.step, save.step)
        facts = version.facts[name] = MetricFacts(save=save, before=before, first_steps=history.first_steps)
        version.before[name] = value
        if holders:
            facts.holder = attribute(holders[0].facts[name])
            if attribute(facts).claim is not None:
                for holder in holders:
                    was_noted = attribute(holder.facts[name]).has_two_readings
                    holder.facts[name].is_shared = True
                    self._note_result(holder, name, value, {} if was_noted else notes)
        facts.precedent = history.precedent
        if before.number > save.since.number:
            history.last = version
            facts.first, first = self._first_values.get(name, (NO_CALL, math.nan))
            if self.newest is not None and self.newest.is_open_to(name):
                facts.previous = attribute(self.newest.facts_of(name))
            if owner := attribute(facts).interval:
                version.intervals[name] = Interval(finite_or_none(first), finite_or_none(value), owner)
        elif history.last is not None:
            facts.first_save = history.last.save

    def match(
        self, call: Call, values: Mapping[str, float], period: Period, notes: LaterValues
    ) -> list[tuple[SavedVersion, list[str]]]:
        """Give the versions at a call's step their values, and return them with the names."""
        assert self.newest is not None
        matches = []
        for version in self._by_step.get(call.step, ()):
            names = [name for name in values if self._record_own(version, name, call, values[name], period=period)]
            for name in names:
                self._hold(version, name, call, values[name], notes)
            if names:
                matches.append((version, names))
        if call.number == self.newest.save.curves.number + 1:
            self._opening_names = values
        for name, value in values.items():
            if name not in self._first_values:
                history = self._histories.get(name)
                is_own = history is not None and history.held == call and history.holders[0] is self.newest
                self._first_values[name] = NO_CALL if is_own else call, value
        return matches

    def _record_own(self, version: SavedVersion, name: str, call: Call, value: float, *, period: Period) -> bool:
        """Give a version a value from its step, and return True, unless it does not take it."""
        assert self.newest is not None
        if not version.is_open_to(name) or version.measured.get(name, period) != period:
            return False
        overtaken_by = None
        if self.newest.save.step != call.step:
            overtaken_by, last = attribute(self.newest.facts_of(name)), self._last_facts(name)
            if last and last.before.number > version.save.curves.number and attribute(last).counts_other_unit:
                return False
        facts = version.facts[name] = version.facts_of(name)
        facts.own, facts.overtaken_by = call, overtaken_by
        version.measured[name] = period
        if version.metrics:
            version.metrics[name] = value
        return True

    def _last_facts(self, name: str) -> MetricFacts | None:
        last = self._histories[name].last
        return None if last is None else last.facts[name]

    def _hold(self, version: SavedVersion, name: str, call: Call, value: float, notes: LaterValues) -> None:
        history = self._histories[name]
        if history.held != call:
            history.held, history.holders = call, []
        history.holders.append(version)
        self._note_result(version, name, value, notes)

    def _note_result(self, version: SavedVersion, name: str, value: float, notes: LaterValues) -> None:
        history, result = self._histories[name], attribute(version.facts[name])
        if result.has_two_readings:
            history.precedent = result
        if result.has_two_readings or result.may_be_unsaved:
            for each in (notes, version.notes):
                note_readings(each, version.external_id, name, version.before.get(name, math.nan), value)
        if result.validates_first and not history.validates_first:
            history.validates_first = True
            note_validates_first(notes, self._model, [name])

    def complete(self, ends: Literal["run", "keyed run"], notes: LaterValues) -> None:
        """Note what the completion of the run says about the versions."""
        for name, history in self._histories.copy().items():
            if (last := self._last_facts(name)) is not None and history.held.number <= last.before.number:
                last.ends = ends
                history.validates_first |= attribute(last).validates_first
            if history.validates_first:
                note_validates_first(notes, self._model, [name])

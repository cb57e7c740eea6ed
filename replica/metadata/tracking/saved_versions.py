"""What a process remembers of the versions that it has saved, to match the values that it logs afterwards. No I/O.

A version starts with a copy of the process's last values. In a loop that saves and then validates, that copy has the
previous epoch's loss. Only the process knows which came first, the save or the value, so it records that here:

- A value at exactly a version's step is that version's, unless the caller gave one. Once it has such a value, that is
  final when the process logs at another step or saves again: the next fold or trial counts the same steps again.
- A ``keep_best`` metric that follows its save at another step is *unaligned*: a version's copy may then describe the
  version before it, and retention spares both.
- "Validate 0, save 1, validate 1" may be a loop that saves at ``epoch + 1``, or a check before a loop that saves first.
  The later value counts, but a version also records the earlier one, and retention spares the best by either.

In three cases retention cannot spare the best, so the process warns: a validation arrives after ``keep`` newer saves, a
version is saved at an earlier step than the validation right before it, or validations and saves never leave one step.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Collection, Mapping
from typing import Any, Final, TypeAlias

import msgspec

from replica.metadata.model import UNALIGNED_PROPERTY, VALIDATED_PROPERTY
from replica.metadata.tracking.spooling.records import Checkpoint, Points

MODEL_METRICS_MAX: Final = 128

STEPS_MAX: Final = 1000
"""A model's versions at this many steps, the newest, still receive values."""

_Step: TypeAlias = tuple[int | None, bool]
"""A step, and whether it counts from the attempt's first."""


class FinalMetrics(dict[str, Any]):
    """A version's metrics from a framework's logger, which has collected all that were measured on those weights.

    No later value is added. Lightning logs the validation of checkpoint 4 at step 3, where checkpoint 3 would take it.
    """


class _Save(msgspec.Struct, kw_only=True):
    external_id: str
    number: int
    step: _Step
    metrics: dict[str, float]
    keep: int
    keep_best: Collection[str]
    open_names: Collection[str] | None
    """The metrics that it may still receive; None for all."""
    measured: dict[str, int]
    """The metrics whose values were logged at its own step, each with the `SavedVersions._period` of that call."""
    validated: dict[str, float]
    """The ``keep_best`` values that were logged right before it at another step, if the model's first save had them."""
    logged_before: Collection[str]
    """The metrics that the process had logged by then."""
    last_before: Collection[str]
    first_after: Collection[str] | None = None
    """The metrics of the calls of ``log`` right before it and right after it."""


class _Series:
    """The saves of one model."""

    def __init__(self, first: _Save) -> None:
        self.first = self.newest = first
        self.by_step = {first.step: [first]}
        self.unaligned: set[str] = set()
        self._steps: dict[str, _Step] = {}
        """The last step of each metric that was logged since the newest save."""
        self._first_steps: dict[str, _Step] = {}
        """The first step since then, of that save's ``keep_best`` metrics."""
        self._open_from: dict[str, int] = {}
        """For each metric, the number of the oldest save that may still receive it."""

    def match(self, step: _Step, values: Mapping[str, float], period: int) -> list[tuple[_Save, list[str]]]:
        """Give the saves at a step their values, and return them with the names."""
        self._steps.update(dict.fromkeys(values, step))
        for name in self.newest.keep_best:
            if name in values:
                self._first_steps.setdefault(name, step)
        if self.newest.first_after is None:
            self.newest.first_after = values
        matches = []
        for save in self.by_step.get(step, ()):
            names = []
            for name, value in values.items():
                if self._accepts(save, name) and save.measured.setdefault(name, period) == period:
                    save.metrics[name] = value
                    names.append(name)
            if names:
                matches.append((save, names))
        return matches

    def find_lagging(self, step: _Step, values: Collection[str]) -> dict[str, int]:
        """Return the ``keep_best`` metrics that arrive too late for the save at a step, each with its lag in saves.

        Call it before `match`. A save without a copy receives no values, but readers look them up at its step.
        """
        if step not in self.by_step:
            return {}
        save = self.by_step[step][-1]
        lag = self.newest.number - save.number
        if lag < self.newest.keep:
            return {}
        awaited = [name for name in self.newest.keep_best if name in values and name not in save.measured]
        if save.metrics:
            return {name: lag for name in awaited if self._accepts(save, name)}
        return {name: lag for name in awaited if save.number >= self._open_from.get(name, 0)}

    def find_repeated(self, step: _Step, period: int) -> list[str]:
        """Return the ``keep_best`` metrics of "validate, first save, validate" at the step of this second save."""
        first = self.first
        if self.newest is not first or first.step != step or first.open_names is not None:
            return []
        return [name for name in first.logged_before if name in self._steps and first.measured.get(name) == period]

    def _accepts(self, save: _Save, name: str) -> bool:
        if save.open_names is not None and name not in save.open_names:
            return False
        if save.number < self._open_from.get(name, 0) and save.step != self.newest.step:
            return False
        return name in save.metrics or name in save.keep_best or len(save.metrics) < MODEL_METRICS_MAX

    def find_unaligned(self, save: _Save) -> list[str]:
        """Return the ``keep_best`` metrics that look like the validation of the previous save, at another step."""
        previous, found = self.newest, []
        for name in save.keep_best:
            step = self._first_steps.get(name)
            if step is None or step in self.by_step:
                continue
            follows_save = name in (previous.first_after or ())
            is_at_this_save = self._steps[name] == save.step
            if name not in previous.logged_before:
                # Of "save 400, train, validate 500, save 500", the value is plainly the second save's.
                is_unaligned = follows_save or not is_at_this_save
            else:
                # A check before the training has logged it first. Then "train, save, validate" still shows the order.
                is_unaligned = follows_save and not is_at_this_save and name not in previous.last_before
            if is_unaligned:
                found.append(name)
        return found

    def add(self, save: _Save) -> None:
        """Add the next save."""
        self.by_step.setdefault(save.step, []).append(save)
        # A metric that is logged where nothing was saved may count epochs while the versions count batches. Its
        # epoch 99 must not reach the version of batch 99.
        self._open_from |= {name: save.number for name, step in self._steps.items() if step not in self.by_step}
        self.newest, self._steps, self._first_steps = save, {}, {}
        if len(self.by_step) > STEPS_MAX:
            del self.by_step[next(iter(self.by_step))]


class SavedVersions:
    """The saves of one process. Thread-safe."""

    def __init__(self, warn_once: Callable[[str, str], None]) -> None:
        self._warn_once = warn_once
        self._series: dict[str, _Series] = {}
        self._lock = threading.RLock()  # a signal handler may log
        self._step: _Step | None = None
        self._names: set[str] = set()
        """The step of the last call of ``log``, and the metrics that were logged since the process reached it."""
        self._period = 0
        """Counts the saves and the changes of `_step`."""
        self.decides_retention = False
        """A version has received a value of one of its ``keep_best`` metrics."""

    def add(
        self,
        model: str,
        external_id: str,
        checkpoint: Checkpoint,
        *,
        keep: int,
        given: Mapping[str, Any] | None,
        logged: Collection[str],
        last: Points | None,
    ) -> dict[str, Any]:
        """Note a save, with the caller's metrics and those ``logged`` so far. Returns properties for retention."""
        has_own_metrics = given is not None
        open_names: Collection[str] | None = None
        if not checkpoint.metrics:
            open_names = ()  # readers look up its values in the curves, and would stop if it had a copy of one
        elif isinstance(given, FinalMetrics):
            open_names = ()
        elif has_own_metrics:
            open_names = checkpoint.keep_best.keys() - checkpoint.metrics.keys()
        if not (checkpoint.metrics or has_own_metrics):
            self._warn_of_earlier_step(model, checkpoint)
        with self._lock:
            series, step = self._series.get(model), (checkpoint.step, checkpoint.relative)
            measured = self._names.intersection(checkpoint.metrics) if step == self._step else set()
            repeated = [] if series is None else series.find_repeated(step, self._period)
            self._period += 1
            save = _Save(
                external_id=external_id,
                number=0 if series is None else series.newest.number + 1,
                step=step,
                metrics=dict(checkpoint.metrics),
                keep=keep,
                keep_best=checkpoint.keep_best,
                open_names=open_names,
                measured=dict.fromkeys(measured, self._period),
                validated={} if has_own_metrics else self._find_validated(checkpoint, series),
                logged_before=[name for name in checkpoint.keep_best if name in logged],
                last_before=() if last is None else last.values,
            )
            properties: dict[str, Any] = {VALIDATED_PROPERTY: save.validated} if save.validated else {}
            if series is None:
                self._series[model] = _Series(save)
                return properties
            if not has_own_metrics:
                series.unaligned.update(series.find_unaligned(save))
            series.add(save)
            unaligned = [] if has_own_metrics else sorted(series.unaligned.intersection(checkpoint.keep_best))
        for name in repeated:
            self._warn_once(
                f"repeated {model!r} {name!r}",
                f"{name!r} is logged again at the step of the previous version of {model!r}, which gets that value. If "
                "it is the next version's, keep= may purge the best one. Give each version a step= of its own, or pass "
                "metrics= to log_model",
            )
        for name in unaligned:
            self._warn_once(
                f"unaligned {model!r} {name!r}",
                f"{name!r} is logged after a version of {model!r} is saved, and at another step, so each version may "
                "have the value of the one before it. keep_best= spares both candidates. To rank them rightly, give "
                "log_model and log the same step=, or validate first and pass metrics= to log_model",
            )
        return properties | {UNALIGNED_PROPERTY: unaligned} if unaligned else properties

    def _warn_of_earlier_step(self, model: str, checkpoint: Checkpoint) -> None:
        """Warn if a save has no copy of the validation right before it, because that has a later step."""
        for name in checkpoint.keep_best:
            if name in self._names:
                self._warn_once(
                    f"earlier step {model!r} {name!r}",
                    f"a version of {model!r} is saved at step {checkpoint.step}, right after {name!r} was logged at a "
                    "later step. The version does not get that value, so keep= may purge the best one. If the value is "
                    "this version's, give log_model and log the same step=, or pass metrics= to log_model",
                )

    def _find_validated(self, checkpoint: Checkpoint, series: _Series | None) -> dict[str, float]:
        """Return `_Save.validated` for the next save."""
        if (checkpoint.step, checkpoint.relative) == self._step:
            return {}
        names = self._names.intersection(checkpoint.keep_best if series is None else series.first.validated)
        return {name: value for name, value in checkpoint.metrics.items() if name in names and math.isfinite(value)}

    def match(self, step: int, relative: bool, values: Mapping[str, float]) -> dict[str, list[str]] | None:
        """Return the names of those values that belong to saved versions, by external id; usually None."""
        if (at := (step, relative)) == self._step:
            self._names.update(values)
        else:
            self._step, self._names = at, set(values)
            self._period += 1
        if not self._series:
            return None
        matched = {}
        ambiguous: list[tuple[str, str]] = []
        lagging: list[tuple[str, str, int]] = []
        with self._lock:
            for model, series in self._series.items():
                for name, lag in series.find_lagging(at, values).items():
                    lagging.append((model, name, lag))
                for save, names in series.match(at, values, self._period):
                    matched[save.external_id] = names
                    self.decides_retention |= any(name in save.keep_best for name in names)
                    ambiguous += [(model, name) for name in names if name in save.validated]
        for model, name in ambiguous:
            self._warn_once(
                f"unaligned {model!r} {name!r}",
                f"{name!r} is logged right before a version of {model!r} is saved, and again at that version's step. "
                "The version gets the later value, which may be the next one's. keep_best= spares both candidates. To "
                "rank them rightly, give log_model the step= of its own validation, or pass metrics= to log_model",
            )
        for model, name, lag in lagging:
            self._warn_once(
                f"lagging {model!r} {name!r}",
                f"{name!r} arrives for the version of {model!r} at step {step} only after newer ones were saved, so "
                "keep= may have purged that version already, even if it is the best. To keep each version until it is "
                f"validated, pass keep={lag + 1} or more to log_model",
            )
        return matched or None

    def current_metrics(self, model: str) -> dict[str, dict[str, float]]:
        """Return the metrics that a model's versions have by now, by external id."""
        with self._lock:
            saves = self._series[model].by_step.values() if model in self._series else ()
            return {save.external_id: dict(save.metrics) for at_step in saves for save in at_step}

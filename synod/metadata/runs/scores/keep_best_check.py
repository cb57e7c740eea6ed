"""The warnings of ``keep_best``, and the properties with which retention spares the versions in question. No I/O.

Until a version has a value from the caller or from its own step, it is *waiting*. A value that no version gets by its
step is *stray*. **A stray value may belong to any version that is waiting.** If there are both, the metric is
*unaligned*: the process warns at its next save, before that purges anything, and retention spares both candidates.
Either alone is harmless, as when a job saves more often than it validates, or the reverse. So is a loop in which every
save follows a value: that is how people log validation by epoch and training by batch. `scores.stray_values` applies
the rule to the values of other processes.

Nothing here changes a version's metrics.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Sequence
from typing import Any, Final

from synod.metadata.model import BORROWED_PROPERTY, UNALIGNED_PROPERTY
from synod.metadata.runs.scores.attribution import attribute
from synod.metadata.runs.scores.call_order import NO_CALL, Call, Step
from synod.metadata.runs.scores.version_series import SavedVersion, VersionSeries

_WARNINGS: Final = {
    "unaligned": (
        "{name!r} is logged at a step where no version of {model!r} gets it, and a version has no value from its own "
        "step, so it may have another's. keep_best= spares both candidates, the version with the best value and the "
        "one before it, but keep= may still purge the best one. Give log_model and log the same step=, or validate "
        "first and pass metrics= to log_model"
    ),
    "ambiguous": (
        "{name!r} is logged at the step of a version of {model!r}, but may have been measured on the next version. "
        "keep_best= spares both candidates. To rank them rightly, pass metrics= to log_model"
    ),
    "repeated": (
        "{name!r} is logged between two versions of {model!r} at the same step, and may belong to either. keep_best= "
        "spares both. To rank them rightly, give each version a step= of its own, or pass metrics= to log_model"
    ),
    "lagging": (
        "{name!r} arrives for the version of {model!r} at step {step} only after newer ones were saved, so keep= may "
        "have purged that version already, even if it is the best. To keep each version until it is validated, pass "
        "keep={keep} or more to log_model"
    ),
}


class KeepBestCheck:
    """Checks the ``keep_best`` metrics of one model's versions."""

    def __init__(self, model: str, series: VersionSeries, warn: Callable[[str, str], None]) -> None:
        self._model, self._series, self._on_warning = model, series, warn
        self._unaligned: set[str] = set()
        self._out_of_order: set[str] = set()
        """The metrics that some save has not followed."""
        self._strays: dict[str, set[Step]] = {}
        """Up to two steps of each metric's stray values since the newest save. One may be the next save's."""
        self._lacks_steps = False
        """The process began with a save, no save has named a step, and it has logged no batches between two saves."""

    def check_save(self, version: SavedVersion) -> dict[str, Any]:
        """Check the version that the series has just added, and return its properties."""
        save, names = version.save, list(filter(version.is_open_to, version.keep_best))
        self._lacks_steps |= save.curves == NO_CALL and not save.number
        self._lacks_steps &= not save.names_step and save.opening.number <= save.since.number + 1
        for name in names:
            self._check_last_value(version, name)
        self._strays = {}
        finite = {name: value for name, value in version.metrics.items() if math.isfinite(value)}
        borrowed = [name for name in names if name in self._out_of_order and _is_waiting(version, name)]
        return {
            BORROWED_PROPERTY: {name: finite.get(name) for name in borrowed},
            UNALIGNED_PROPERTY: sorted(self._unaligned.intersection(names)),
        }

    def _check_last_value(self, version: SavedVersion, name: str) -> None:
        save, facts = version.save, version.facts_of(name)
        if not save.number and facts.before != NO_CALL:
            self._strays[name] = {facts.before.step}
        self._strays.get(name, set()).discard(save.step)
        if not _follows(version, name):
            self._out_of_order.add(name)
        elif self._lacks_steps:  # in "save, log, save, log", each save takes the step of the previous version's value
            self._mark_unaligned(name)
        if facts.holder is not None and (claim := attribute(facts).claim) is not None:
            self._warn("repeated" if claim == "same step" else "ambiguous", name)
        # The new version has the last value anyway, unless that lies beyond its step.
        self._check_strays(name, without=None if _misses_last_value(version, name) else version)

    def check_call(self, call: Call, names: Collection[str], matches: Sequence[tuple[SavedVersion, list[str]]]) -> None:
        """Check a call of ``log``, given the versions that have received its values."""
        newest = self._series.newest
        assert newest is not None
        for name in newest.keep_best:
            is_stray = name in names and not any(name in received for _, received in matches)
            if is_stray and len(steps := self._strays.setdefault(name, set())) < 2:
                steps.add(call.step)
        for version, received in matches:
            for name in filter(version.keep_best.__contains__, received):
                result = attribute(version.facts[name])
                # "Validate, save, validate" at one step is more likely a final evaluation, unless another save follows.
                if result.has_two_readings and result.claim == "other step":
                    self._warn("ambiguous", name)
                lag = newest.save.number - version.save.number
                if lag >= newest.keep > 0 and not _was_validated(version, name):
                    self._warn("lagging", name, step=call.step[0], keep=lag + 1)
                    self._unaligned.add(name)

    def close(self) -> None:
        """Check the values that no save has followed."""
        for name in self._out_of_order.copy():
            self._check_strays(name)

    def _check_strays(self, name: str, without: SavedVersion | None = None) -> None:
        if name in self._unaligned or name not in self._out_of_order or not self._strays.get(name):
            return
        if any(_is_waiting(version, name) for version in self._series if version is not without):
            self._mark_unaligned(name)

    def _mark_unaligned(self, name: str) -> None:
        self._unaligned.add(name)
        self._warn("unaligned", name)

    def _warn(self, kind: str, name: str, **details: object) -> None:
        text = _WARNINGS[kind].format(model=self._model, name=name, **details)
        self._on_warning(f"{kind} {self._model!r} {name!r}", text)


def _misses_last_value(version: SavedVersion, name: str) -> bool:
    """Return True if readers will look up a version's value in the curve, and stop before the last one."""
    (logged_at, _), (saved_at, _) = version.facts_of(name).before.step, version.save.step
    return not version.metrics and logged_at is not None and saved_at is not None and logged_at > saved_at


def _follows(version: SavedVersion, name: str) -> bool:
    has_last_value = version.open_names is None and not _misses_last_value(version, name)
    return has_last_value and not version.save.is_repeated and attribute(version.facts_of(name)).follows


def _was_validated(version: SavedVersion, name: str) -> bool:
    return version.facts_of(name).before.step == version.save.step and _follows(version, name)


def _is_waiting(version: SavedVersion, name: str) -> bool:
    needs_value = name in version.keep_best and version.is_open_to(name)
    return needs_value and version.facts_of(name).own is None and not _was_validated(version, name)

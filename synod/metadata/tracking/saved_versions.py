"""The versions that a process has saved, which receive the values that it logs afterwards. No I/O.

Only the process knows which came first, a save or a value. `version_series` records that, `attribution` decides what it
means, and `keep_best_check` warns. This module passes each call to them, and returns what the spool has to record.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Mapping
from typing import Any

from synod.metadata.model import KEEP_BEST_PROPERTY
from synod.metadata.runs.attempts.cut_off import NEXT_STEP_PROPERTY, may_count_batches
from synod.metadata.runs.scores.call_order import CallOrder
from synod.metadata.runs.scores.intervals import INTERVALS_PROPERTY
from synod.metadata.runs.scores.keep_best_check import KeepBestCheck
from synod.metadata.runs.scores.later_values import LaterValues, note_next_step
from synod.metadata.runs.scores.version_series import STEPS_MAX, SavedVersion, VersionSeries
from synod.metadata.tracking.spooling.records import Checkpoint


class FinalMetrics(dict[str, Any]):
    """A version's metrics from a framework's logger, which has collected all that were measured on those weights.

    No later value is added. Lightning logs the validation of checkpoint 4 at step 3, where checkpoint 3 would take it.
    """


class SavedVersions:
    """The saves of one process. Thread-safe.

    In a loop that saves a model and then logs its validation loss, `add` notes a version that lacks the loss. `match`
    then names that version in the record of the point, and the upload gives it the value.

    Invariant: the lock puts all saves and all calls of ``log`` into one order, and every series sees them in that
    order. The recorder writes what follows from it into the spool, from the returned values and the public attributes.
    A later upload by another process thus gives each version the same values, without any of this state.
    """

    def __init__(self, warn_once: Callable[[str, str], None]) -> None:
        self._warn_once = warn_once
        self._warnings: list[tuple[str, str]] = []
        """Topics and texts that were found under the lock, and are logged after it."""
        self.calls = CallOrder()
        """The order and the steps of the calls of ``log``, which all series share."""
        self._saves = 0
        """The saves of all models so far. It places a call between two saves."""
        self._models: dict[str, tuple[VersionSeries, KeepBestCheck]] = {}
        self._lock = threading.RLock()  # a signal handler may log
        self.decides_retention = False
        """A version has received a value of one of its ``keep_best`` metrics."""
        self.has_readings = False
        """A version has two readings of a metric."""
        self._notes = LaterValues()
        """The notes of saves. The next call repeats them, because an outage of the storage may drop such a version."""
        self._ahead = deque[tuple[str, int]](maxlen=STEPS_MAX)
        """The external ids and the steps of the versions far ahead of the curves, until those reach a higher step."""

    def _log_warnings(self) -> None:
        """Log the warnings so far. Call it without the lock, since a handler may wait for a thread that logs."""
        warnings, self._warnings = self._warnings, []
        for topic, text in warnings:
            self._warn_once(topic, text)

    def _start_series(self, model: str) -> tuple[VersionSeries, KeepBestCheck]:
        series = VersionSeries(model, self.calls)
        return series, KeepBestCheck(model, series, lambda topic, text: self._warnings.append((topic, text)))

    def add(
        self,
        model: str,
        external_id: str,
        checkpoint: Checkpoint,
        *,
        keep: int,
        given: Mapping[str, Any] | None,
        names_step: bool,
    ) -> tuple[dict[str, Any], LaterValues]:
        """Note a save, with the caller's metrics. Returns the version's further properties, and `Checkpoint.notes`."""
        is_final, notes = isinstance(given, FinalMetrics), LaterValues()
        missing = [] if is_final else [name for name in checkpoint.keep_best if name not in checkpoint.metrics]
        with self._lock:
            series, check = self._models.get(model) or self._start_series(model)
            self._saves += 1
            version = SavedVersion(
                external_id=external_id,
                save=series.locate_save((checkpoint.step, checkpoint.relative), names_step=names_step),
                metrics=dict(checkpoint.metrics),
                keep=keep,
                keep_best=checkpoint.keep_best,
                open_names=None if given is None else missing,
            )
            series.add(version, (self._saves, version.save.curves.moves), notes)
            self._models[model] = series, check
            for subject, values in notes.items():
                self._notes.setdefault(subject, {}).update(values)
            properties = {KEEP_BEST_PROPERTY: dict(checkpoint.keep_best), **check.check_save(version)}
            properties[INTERVALS_PROPERTY] = {name: list(each) for name, each in version.intervals.items()}
            # A framework's logger knows the unit of its steps, and may log its curves rarely.
            place = {} if is_final else self._place_on_curves(external_id, checkpoint)
        self._log_warnings()
        return {name: value for name, value in properties.items() if value} | place, notes

    def match(
        self, step: int, relative: bool, values: Mapping[str, float]
    ) -> tuple[dict[str, list[str]] | None, LaterValues | None]:
        """Note a call of ``log``, and return its `Points.versions` and `Points.notes`, which usually are None."""
        with self._lock:  # a save in another thread must find the call either matched or not yet recorded
            next_step = self.calls.next_step
            call = self.calls.add(step, relative, values)
            if not self._models:
                return None, None
            matched = {}
            notes, self._notes = self._notes, {}
            for series, check in self._models.values():
                matches = series.match(call, values, (self._saves, call.moves), notes)
                check.check_call(call, values, matches)
                for version, names in matches:
                    if version.metrics:
                        matched[version.external_id] = names
                        self.decides_retention |= any(name in version.keep_best for name in names)
            self.has_readings |= bool(notes)
            if self._ahead and self.calls.next_step != next_step:
                self._note_curves(step, notes, is_first=next_step is None)
        if self._warnings:
            self._log_warnings()
        return matched or None, notes or None

    def _place_on_curves(self, external_id: str, checkpoint: Checkpoint) -> dict[str, int]:
        """Return the property that tells a resume where the curves were at a save, if its own step does not."""
        step, next_step = checkpoint.step, self.calls.next_step
        if step is None or checkpoint.relative or (next_step is not None and next_step >= step):
            return {}
        if next_step is None or may_count_batches(step, next_step):
            self._ahead.append((external_id, step))
        return {} if next_step is None else {NEXT_STEP_PROPERTY: next_step}

    def _note_curves(self, step: int, notes: LaterValues, *, is_first: bool) -> None:
        """Note where the curves have gone on after the saves that were ahead of them, if that changes a resume."""
        while self._ahead:
            external_id, saved_at = self._ahead.popleft()
            if is_first and step + 1 < saved_at:
                note_next_step(notes, external_id, step + 1)
            elif not is_first and step >= saved_at:  # "log 0, save 40, log 100" has one unit, and merely logs rarely
                note_next_step(notes, external_id, saved_at)

    def completion_notes(self, *, is_keyed: bool) -> LaterValues:
        """Return what the run's completion says about its versions. Like `close`, it takes no lock."""
        notes = LaterValues()
        for series, _ in self._models.copy().values():
            series.complete("keyed run" if is_keyed else "run", notes)
        return notes

    def close(self) -> None:
        """Warn of the values that no save has followed."""
        # No lock: a signal handler that waits for the run's end may have interrupted the thread that holds it.
        for _, check in self._models.copy().values():
            check.close()
        self._log_warnings()

    def later_values(self, model: str) -> LaterValues:
        """Return the values and the readings that a model's versions have received since their saves."""
        later = LaterValues()
        with self._lock:
            for version in self._models[model][0] if model in self._models else ():
                received = {name: value for name, value in version.metrics.items() if version.facts_of(name).own}
                later |= {version.external_id: received} | version.notes
            return {subject: dict(values) for subject, values in later.items()}

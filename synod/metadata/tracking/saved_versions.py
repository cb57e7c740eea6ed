"""The versions that a process has saved, which receive the values that it logs at their steps. No I/O."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from synod.metadata.model import KEEP_BEST_PROPERTY, SCORING_PROPERTY, MetricOrigin
from synod.metadata.runs.attempts.cut_off import NEXT_STEP_PROPERTY, may_count_batches
from synod.metadata.runs.scores.later_values import LaterValues, note_disputed, note_next_step
from synod.metadata.runs.scores.pairing import STEPS_MAX, Call, SavedVersion, StepPairing
from synod.metadata.tracking.spooling.records import Checkpoint


class FinalMetrics(dict[str, Any]):
    """A version's metrics from a framework's logger, which has collected all that were measured on those weights.

    No other value is added. Lightning logs the validation of checkpoint 4 at step 3, where checkpoint 3 would take it.
    """


class SavedVersions:
    """The saves of one process. Thread-safe.

    In a loop that saves a model and then logs its validation loss, `add` notes a version that lacks the loss. `match`
    then names that version in the record of the point, and the upload gives it the value.

    The lock puts all saves and all calls of ``log`` into one order. The recorder writes what follows from it into the
    spool, so a later upload by another process gives each version the same values, without any of this state.
    """

    def __init__(self) -> None:
        self.newest: Call | None = None
        self.last: dict[str, Call] = {}
        """The last call of ``log``, and the last one that has logged each metric."""
        self.next_step: int | None = None
        """The step after the highest one, of those that do not count from the attempt's first."""
        self._models: dict[str, StepPairing] = {}
        self._lock = threading.RLock()  # a signal handler may log
        self._ahead = deque[tuple[str, int]](maxlen=STEPS_MAX)
        """The external ids and the steps of the versions far ahead of the curves, until those reach a higher step."""

    def add(
        self, model: str, external_id: str, checkpoint: Checkpoint, given: Mapping[str, Any] | None
    ) -> tuple[Checkpoint, dict[str, Any]]:
        """Note a save, which has only the caller's step and metrics so far. Returns it whole, and its properties."""
        is_final, metrics = isinstance(given, FinalMetrics), dict(checkpoint.metrics)
        properties: dict[str, Any] = {SCORING_PROPERTY: "open" if given is None else "passed"}
        if checkpoint.keep_best:
            properties[KEEP_BEST_PROPERTY] = dict(checkpoint.keep_best)
        missing = [] if is_final else [name for name in checkpoint.keep_best if name not in metrics]
        with self._lock:
            if checkpoint.step is not None:
                version = SavedVersion(
                    external_id=external_id,
                    step=checkpoint.step,
                    metrics=metrics,
                    keep_best=checkpoint.keep_best,
                    open_names=None if given is None else missing,
                )
                self._models.setdefault(model, StepPairing()).add(version, self.last, self.newest)
            elif self.newest is not None:
                checkpoint = replace(checkpoint, step=self.newest.step, relative=self.newest.relative)
            origins: dict[str, MetricOrigin] = {
                name: "passed" if name in checkpoint.metrics else "logged" for name in metrics
            }
            checkpoint = replace(checkpoint, metrics=dict(metrics), origins=origins)
            # A framework's logger knows the unit of its steps, and may log its curves rarely.
            return checkpoint, properties | ({} if is_final else self._place_on_curves(external_id, checkpoint))

    def match(self, call: Call) -> tuple[dict[str, list[str]] | None, LaterValues | None]:
        """Note a call of ``log``, and return its `Points.versions` and `Points.notes`, which usually are None."""
        received, notes = dict[str, list[str]](), LaterValues()
        with self._lock:  # a save in another thread must find the call either matched or not yet recorded
            for pairing in self._models.values():
                if (match := pairing.match(call, self.last)) is not None:
                    received |= {match.external_id: match.received} if match.received else {}
                    note_disputed(notes, match.external_id, match.disputed)
            self.newest = call
            self.last.update(dict.fromkeys(call.values, call))
            if not call.relative and (self.next_step is None or call.step >= self.next_step):
                if self._ahead:
                    self._note_curves(call.step, notes, is_first=self.next_step is None)
                self.next_step = call.step + 1
        return received or None, notes or None

    def _place_on_curves(self, external_id: str, checkpoint: Checkpoint) -> dict[str, int]:
        """Return the property that tells a resume where the curves were at a save, if its own step does not."""
        step, next_step = checkpoint.step, self.next_step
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

    def current_metrics(self, model: str) -> dict[str, dict[str, float]]:
        """Return the metrics of a model's versions that may have received values since their saves, by external id."""
        with self._lock:
            versions = self._models[model].by_step.values() if model in self._models else ()
            return {version.external_id: dict(version.metrics) for version in versions}

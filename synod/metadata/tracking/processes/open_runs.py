"""The runs that a process has left open, and which of them its failure concerns.

A sweep may start one run for each trial and finish none. Runs may also overlap on purpose, so a new one closes nothing.
A failure spares only a run that the process has *left behind*: it has logged metrics before, but nothing after, the
start of an unrelated run that is still open. A keyed or resumed run is never spared, since it could not be resumed.

A training that starts an evaluation run in each epoch makes the same calls as a sweep. So a spared run records the
failure, and the process warns.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import msgspec

from synod.metadata.model import LATER_FAILURE_TAG
from synod.metadata.tracking.processes.failures import end_for
from synod.metadata.tracking.recorder import Recorder
from synod.metadata.tracking.settings import logger


class _OpenRun(msgspec.Struct):
    number: int
    """Counts the starts of runs."""
    parent: Recorder | None
    activity: int = -1
    idle_from: int = 0
    """Its `Recorder.activity` at the last start of a run, and the first start that has found it so."""
    encloses: int = 0
    """The last start of one of its descendants."""
    task_error: Exception | None = None


class OpenRuns:
    """The open runs of `start_run`. A recorder stands for its run. Each change is one operation on a dict."""

    def __init__(self) -> None:
        self._runs: dict[Recorder, _OpenRun] = {}
        self._starts = 0
        self._is_exiting = self._has_warned = False

    def add(self, started: Recorder) -> None:
        """Note the start of a run that this process owns."""
        self._starts += 1
        named, parent = started.header.begin and started.header.begin.parent, None
        for recorder, run in self._runs.copy().items():
            if run.activity != recorder.activity:
                run.activity, run.idle_from = recorder.activity, self._starts
            header = recorder.header
            if named and named in {header.id, header.begin and header.begin.external_id}:
                parent = recorder
        self._runs[started] = _OpenRun(self._starts, parent)
        for ancestor in filter(None, map(self._runs.get, self._ancestors(started))):
            ancestor.encloses = self._starts

    def note_task_error(self, error: Exception) -> None:
        """Note that a pool's task has raised. Its runs are the newest one, its ancestors, and those used since."""
        for recorder, run in self._runs.copy().items():
            if self._starts in {run.number, run.encloses} or run.activity != recorder.activity:
                run.task_error = run.task_error or error

    def task_error(self, recorder: Recorder) -> Exception | None:
        """Return the error of a run's task, if that has raised."""
        run = self._runs.get(recorder)
        return None if run is None else run.task_error

    def remove(self, ended: Recorder) -> None:
        """Note the end of a run. Those that the exit ends, one by one, were all open at the failure."""
        if not self._is_exiting:
            self._runs.pop(ended, None)

    def is_left_behind(self, recorder: Recorder) -> bool:
        """Return True if the process, which is exiting, had moved on from a run."""
        self._is_exiting, run = True, self._runs.get(recorder)
        if run is None or recorder.header.attempt is not None or not recorder.saved.last:
            return False
        later = (other for other, each in self._runs.copy().items() if each.number >= run.idle_from)
        return run.activity == recorder.activity and any(recorder not in self._ancestors(other) for other in later)

    def note_spared(self, recorder: Recorder, error: BaseException | None) -> None:
        """Record the process's failure, if any, on a run that it has left behind. One warning covers all of them."""
        reason = end_for(error, terminated=False, mask=recorder.mask).error
        if not reason or recorder.config.disabled:
            return
        recorder.set_tags({LATER_FAILURE_TAG: reason})
        if not self._has_warned:
            self._has_warned = True
            spared = [str(each.header.ref) for each in self._runs.copy() if self.is_left_behind(each)]
            logger.warning(
                "the process has failed after it had moved on from run %s, which therefore ends as COMPLETE, with the "
                "tag %s%s. If it was still training, start the later runs with parent=, or write "
                "`with synod.start_run() as run:`, so that it ends as FAILED",
                spared[0],
                LATER_FAILURE_TAG,
                f" (as do {len(spared) - 1} more)" if spared[1:] else "",
            )

    def _ancestors(self, recorder: Recorder) -> Iterator[Recorder]:
        while (run := self._runs.get(recorder)) and run.parent:
            yield (recorder := run.parent)


OPEN_RUNS: Final = OpenRuns()

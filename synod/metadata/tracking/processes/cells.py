"""The current runs of a notebook: those of the newest cell that has started a run or logged to one.

A cell that is run again leaves its earlier run open. Only the current runs capture output, and fail with the last cell.
"""

from __future__ import annotations

import threading
from typing import Any, Final
from weakref import WeakKeyDictionary

from synod.metadata.tracking.processes.failures import is_clean
from synod.metadata.tracking.processes.uncaught import ipython_shell
from synod.metadata.tracking.recorder import Recorder


class NotebookCells:
    """Counts IPython's cells, and knows the last one that used each run. A recorder stands for its run. Thread-safe."""

    def __init__(self) -> None:
        self.number = 0
        """Of the running cell; 0 outside IPython."""
        self._newest_use = 0
        self._last_uses: WeakKeyDictionary[Recorder, int] = WeakKeyDictionary()
        self._errors: WeakKeyDictionary[Recorder, str] = WeakKeyDictionary()
        self._lock = threading.RLock()

    def add(self, started: Recorder) -> None:
        """Note the start of a run, and warn once about each run that an earlier cell has left open."""
        shell = ipython_shell()
        if shell is None:
            return
        with self._lock:
            if not self.number:
                self.number = 1
                shell.events.register("pre_run_cell", self._count)
                shell.events.register("post_run_cell", self._note_result)
            earlier = [each for each, cell in self._last_uses.items() if cell != self.number and not each.ended]
            self._last_uses[started] = self._newest_use = self.number
        parent = started.header.begin and started.header.begin.parent
        for recorder in earlier:
            if recorder.header.ref not in {started.header.ref, parent}:
                recorder.warn_once(
                    "left open",
                    f"run {recorder.header.ref} of an earlier cell is still running, until its finish() or the end of "
                    "the kernel. To end each run with its cell, start it in a with block",
                )

    def note_use(self, recorder: Recorder) -> None:
        """Note that the running cell logs to a run."""
        if recorder in self._last_uses:
            self._last_uses[recorder] = self._newest_use = self.number

    def is_current(self, recorder: Recorder) -> bool:
        """Return False if a later cell than this run's last one has used other runs."""
        return self._last_uses.get(recorder, self._newest_use) == self._newest_use

    def error_of(self, recorder: Recorder) -> str:
        """Return the type of the exception that the last cell to use a run has raised, if any."""
        return self._errors.get(recorder, "")

    def _note_result(self, result: Any) -> None:
        error = result and result.error_in_exec
        with self._lock:
            for recorder in [each for each, cell in self._last_uses.items() if cell == self.number]:
                self._errors[recorder] = "" if is_clean(error) else type(error).__name__

    def _count(self, _cell: object) -> None:
        self.number += 1


CELLS: Final = NotebookCells()

"""How the runs end that a process has left open. A run is ``COMPLETE`` only if the process was seen to succeed.

A sweep that finishes no trial makes the same calls as a training that starts an evaluation run in each epoch. So a
crash fails only the runs that it certainly concerns: the innermost open run, if there is just one, and the ancestors
that all innermost runs share. The others are ``CANCELED``, so that deleting failed runs takes none of them.
"""

from __future__ import annotations

import os
import traceback
from collections.abc import Collection
from typing import Final

from synod.metadata.tracking.processes.cells import CELLS
from synod.metadata.tracking.processes.failures import UnknownOutcome, is_clean
from synod.metadata.tracking.processes.uncaught import LAST_STATEMENT
from synod.metadata.tracking.recorder import Recorder

WITH_BLOCK: Final = "To record each run's own outcome, write `with synod.start_run() as run:`"

HIDDEN_STATUS: Final = (
    f"Python 3.11 hides the exit status of `sys.exit(main())`, `exit()` and `raise SystemExit`. {WITH_BLOCK}, "
    "or use Python 3.12 or later"
)


class OpenRuns:
    """The open runs of `start_run`. A recorder stands for its run. Each change is one operation on a dict."""

    def __init__(self) -> None:
        self._parents: dict[Recorder, Recorder | None] = {}
        self._errors: dict[Recorder, BaseException] = {}
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self._parents.clear)

    def add(self, started: Recorder) -> None:
        """Note the start of a run that this process owns."""
        named = started.header.begin and started.header.begin.parent
        parents = (each for each in self._parents.copy() if named and named in _references(each))
        self._parents[started] = next(parents, None)

    def remove(self, ended: Recorder) -> None:
        """Note the end of a run."""
        self._parents.pop(ended, None)
        self._errors.pop(ended, None)

    def note_task_error(self, error: BaseException) -> None:
        """Note that a task of a pool has raised. That is a crash for the runs that are open now."""
        # Only a summary is kept, because the exception's frames would keep a model alive.
        self._blame(RuntimeError(f"a task of its pool raised {_summarize(error)}"), self._parents.copy())

    def error_at_exit(self, recorder: Recorder) -> BaseException | None:
        """Return what ends a run at the exit of its process. The first call decides for all, while they are open."""
        if not is_clean(error := LAST_STATEMENT.error()):
            assert error is not None
            self._blame(error, [each for each in self._parents.copy() if CELLS.is_current(each)])
        if recorder in self._errors:
            return self._errors[recorder]
        if not CELLS.is_current(recorder) and (kind := CELLS.error_of(recorder)):
            return UnknownOutcome(f"the last cell that used it raised {kind}. {WITH_BLOCK}")
        return UnknownOutcome(HIDDEN_STATUS) if LAST_STATEMENT.has_unknown_status else None

    def _blame(self, error: BaseException, suspects: Collection[Recorder]) -> None:
        """Decide how a crash ends some runs and their ancestors, apart from those that an earlier one has ended."""
        chains = {each: self._with_ancestors(each) for each in suspects if each not in self._errors}
        ancestors = {ancestor for each, chain in chains.items() for ancestor in chain if ancestor is not each}
        innermost = [chain for each, chain in chains.items() if each not in ancestors]
        doubt = UnknownOutcome(f"several unrelated runs were open at the error {_summarize(error)}. {WITH_BLOCK}")
        for run in set().union(*innermost):
            self._errors.setdefault(run, error if all(run in chain for chain in innermost) else doubt)

    def _with_ancestors(self, recorder: Recorder) -> set[Recorder]:
        chain = {recorder}
        while parent := self._parents.get(recorder):
            chain.add(recorder := parent)
        return chain


def _references(recorder: Recorder) -> set[int | str | None]:
    header = recorder.header
    return {header.id, header.begin.external_id if header.begin else None}


def _summarize(error: BaseException) -> str:
    return "".join(traceback.format_exception_only(error)).strip()


OPEN_RUNS: Final = OpenRuns()

"""Progress reporting for a running suite: the listener interface and its terminal display."""

from __future__ import annotations

import math
from typing import Final, Protocol, Self

from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn, TimeRemainingColumn

from bench.output import literal_text
from bench.results import RunResult
from bench.runs.planning import Plan, expected_s
from replica.text.output import printable
from replica.text.plurals import counted

SHOWN_LOG_LINES: Final = 3
"""Of each replica of a failed run. The run's result file has more."""


class ProgressListener(Protocol):
    """Receives the progress events of a suite."""

    def planned(self, plans: list[Plan], ceilings: int, done: int) -> None:
        """Announce the runs, of which ``done`` were completed by an earlier invocation."""

    def started(self, what: str) -> None:
        """Announce the start of a run or a ceiling measurement."""

    def ended(self, run: RunResult | None, seconds: float) -> None:
        """Report its end. ``run`` is None for a ceiling; ``seconds`` is the estimated duration."""

    def message(self, text: str) -> None:
        """Show a message."""


class SilentProgress:
    """Ignores all progress events."""

    def planned(self, plans: list[Plan], ceilings: int, done: int) -> None: ...

    def started(self, what: str) -> None: ...

    def ended(self, run: RunResult | None, seconds: float) -> None: ...

    def message(self, text: str) -> None: ...


class ProgressDisplay:
    """Shows a progress bar on a terminal, and one line per run otherwise."""

    def __init__(self, console: Console) -> None:
        self._console = console
        self._progress = Progress(
            TextColumn("{task.description}", markup=False),
            BarColumn(),
            MofNCompleteColumn(),
            TimeElapsedColumn(),  # the only column that moves during the first run
            TimeRemainingColumn(),
            console=console,
            transient=True,
            speed_estimate_period=math.inf,  # a run may take longer than the default of 30 s
            disable=not console.is_terminal,
        )
        self._runs = self._progress.add_task("runs", total=None)
        self._done = 0
        self._total = 0
        self._warnings: set[str] = set()

    def __enter__(self) -> Self:
        self._progress.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._progress.stop()

    def planned(self, plans: list[Plan], ceilings: int, done: int) -> None:
        left = expected_s(plans) / max(1, len(plans)) * (len(plans) - done) + ceilings * 2.5
        self._total = len(plans) + ceilings
        self._done = done
        self._progress.update(self._runs, total=self._total, completed=done)
        already = f", {done} of them already done" if done else ""
        self.message(f"{counted(len(plans), 'run')}{already}; about {left // 60:.0f} min {left % 60:.0f} s to go")

    def started(self, what: str) -> None:
        self._progress.update(self._runs, description=printable(what))
        if not self._console.is_terminal:
            self._console.print(literal_text(f"[{self._done + 1}/{self._total}] {what}"), soft_wrap=True)

    def ended(self, run: RunResult | None, seconds: float) -> None:
        self._done += 1
        self._progress.update(self._runs, completed=self._done)
        for warning in run.network.warnings if run is not None and run.network is not None else ():
            if warning not in self._warnings:
                self._warnings.add(warning)
                self.message(warning)
        if run is not None and run.failure is not None:
            self.message(f"{run.id} failed: {run.failure.reason}")
            for replica, lines in run.failure.logs.items():
                for line in lines[-SHOWN_LOG_LINES:]:
                    self.message(f"  {replica}: {line}")
        elif run is not None and run.verdict.bad:
            self.message(f"{run.id}: {run.verdict.answer}: {run.verdict.reason}")

    def message(self, text: str) -> None:
        self._console.print(literal_text(text), soft_wrap=True)

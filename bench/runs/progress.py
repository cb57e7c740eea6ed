"""How far a suite has come, for whoever waits."""

from __future__ import annotations

from typing import Protocol, Self

from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

from bench.output import literal_text
from bench.results import RunResult
from bench.runs.planning import Plan, expected_s
from replica.output import printable

__all__ = ["ProgressDisplay", "SilentProgress", "ProgressListener"]


class ProgressListener(Protocol):
    """Is told how far a suite has come."""

    def planned(self, plans: list[Plan], ceilings: int, done: int) -> None:
        """So many runs are to be made; ``done`` of them were made before."""

    def started(self, what: str) -> None:
        """Something begins."""

    def ended(self, run: RunResult | None, seconds: float) -> None:
        """What began has ended (None: a ceiling); it had been expected to take so many seconds."""

    def message(self, text: str) -> None:
        """A line for the reader."""


class SilentProgress:
    """Nobody waits."""

    def planned(self, plans: list[Plan], ceilings: int, done: int) -> None: ...

    def started(self, what: str) -> None: ...

    def ended(self, run: RunResult | None, seconds: float) -> None: ...

    def message(self, text: str) -> None: ...


class ProgressDisplay:
    """Progress for people: bars with the time left in a terminal, lines elsewhere."""

    def __init__(self, console: Console) -> None:
        self._console = console
        self._progress = Progress(
            TextColumn("{task.description}", markup=False),
            BarColumn(),
            MofNCompleteColumn(),
            TimeRemainingColumn(),
            console=console,
            transient=True,
            disable=not console.is_terminal,
        )
        self._runs = self._progress.add_task("runs", total=None)
        self._done = 0
        self._total = 0

    def __enter__(self) -> Self:
        self._progress.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._progress.stop()

    def planned(self, plans: list[Plan], ceilings: int, done: int) -> None:
        """See `ProgressListener`."""
        left = expected_s(plans) / max(1, len(plans)) * (len(plans) - done) + ceilings * 2.5
        self._total = len(plans) + ceilings
        self._done = done
        self._progress.update(self._runs, total=self._total, completed=done)
        already = f", {done} of them done before" if done else ""
        self.message(f"{len(plans)} runs{already}; about {left / 60:.0f} min {left % 60:.0f} s to go")

    def started(self, what: str) -> None:
        """See `ProgressListener`."""
        self._progress.update(self._runs, description=printable(what))
        if not self._console.is_terminal:
            self._console.print(literal_text(f"[{self._done + 1}/{self._total}] {what}"), soft_wrap=True)

    def ended(self, run: RunResult | None, seconds: float) -> None:
        """See `ProgressListener`."""
        self._done += 1
        self._progress.update(self._runs, completed=self._done)
        if run is not None and run.failure is not None:
            self.message(f"{run.id} failed: {run.failure.reason}")
        elif run is not None and run.verdict.bad:
            self.message(f"{run.id}: {run.verdict.answer}: {run.verdict.reason}")

    def message(self, text: str) -> None:
        """See `ProgressListener`."""
        self._console.print(literal_text(text), soft_wrap=True)

"""The costs of the tasks, their ratios and growth, and the table that shows the worst first."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgspec

SYNOD: Final = "Synod"

SIZE_FACTOR: Final = 10
"""The large size over the usual one."""

RATIO_TARGET: Final = 1.5
GROWTH_TARGET: Final = 15
"""A row is the worse, the more it exceeds either target."""

HEADER: Final = (
    "task",
    "at the large size",
    "peer",
    "Synod, peer: CPU s",
    "ratio",
    "growth",
    "peak MB",
    "ratio",
    "longest iteration, CPU ms",
)


class Cost(msgspec.Struct, frozen=True):
    """What one run of a task has cost one system, with its client."""

    cpu_s: float
    client_cpu_s: float
    peak_mb: float
    iteration_cpu_ms: float | None = None
    """An upper bound of the CPU time that any iteration of a replica's event loop took."""


def median_cost(costs: Sequence[Cost]) -> Cost:
    """Return the run with the median CPU time. The longest iteration is a bound, so it is that of all runs."""
    median = sorted(costs, key=lambda cost: cost.cpu_s)[len(costs) // 2]
    iterations = [cost.iteration_cpu_ms for cost in costs if cost.iteration_cpu_ms is not None]
    return msgspec.structs.replace(median, iteration_cpu_ms=max(iterations, default=None))


class Row(msgspec.Struct):
    """A task's costs at the usual and the large size, or why it has none."""

    name: str
    title: str
    sizes: tuple[int, int]
    peer: str = ""
    costs: dict[str, list[Cost]] = {}
    """By system, with one for each size."""
    error: str = ""

    def ratio(self, quantity: str = "cpu_s") -> float | None:
        """Return Synod's cost over the peer's, at the large size."""
        if self.peer not in self.costs:
            return None
        own, other = (float(getattr(self.costs[system][-1], quantity)) for system in (SYNOD, self.peer))
        return _divide(own, other)

    def growth(self, system: str = SYNOD) -> float | None:
        """Return a system's CPU time at the large size over that at the usual one."""
        if system not in self.costs or not self.sizes[0]:
            return None
        usual, large = self.costs[system]
        return _divide(large.cpu_s, usual.cpu_s)

    def excess(self) -> float:
        """Return the higher of the ratio and the growth, each as a multiple of its target. A failure is the worst."""
        if self.error:
            return math.inf
        return max((self.ratio() or 0) / RATIO_TARGET, (self.growth() or 0) / GROWTH_TARGET)

    def cells(self) -> tuple[str, ...]:
        """Return the cells under `HEADER`."""
        task = self.name, self.title.format(f"{self.sizes[1]:,}"), self.peer or "–"
        if self.error:
            return *task, "FAILED", *["–"] * (len(HEADER) - len(task) - 1)
        systems = [SYNOD, self.peer] if self.peer else [SYNOD]
        large = [self.costs[system][-1] for system in systems]
        return (
            *task,
            _format("{:.2f}", *(cost.cpu_s for cost in large)),
            _format("{:.2f}×", self.ratio()),
            _format("{:.1f}×", *map(self.growth, systems)),
            _format("{:.0f}", *(cost.peak_mb for cost in large)),
            _format("{:.2f}×", self.ratio("peak_mb")),
            _format("{:.0f}", large[0].iteration_cpu_ms),
        )


def _divide(cost: float, baseline: float) -> float | None:
    return cost / baseline if baseline else None  # an idle cluster may not run at all in a trial's milliseconds


def _format(pattern: str, *values: float | None) -> str:
    return ", ".join("–" if value is None else pattern.format(value) for value in values)


def worst_first(rows: Iterable[Row]) -> list[Row]:
    """Sort rows by `Row.excess`."""
    return sorted(rows, key=Row.excess, reverse=True)


def to_json(row: Row) -> dict[str, Any]:
    """Return a row with its derived figures."""
    derived = {"ratio": row.ratio(), "memory_ratio": row.ratio("peak_mb"), "growth": row.growth()}
    return dict(msgspec.to_builtins(row)) | derived


def format_table(rows: Iterable[Row]) -> str:
    """Align the rows' cells for a terminal."""
    lines = [HEADER, *(row.cells() for row in rows)]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    return "\n".join("  ".join(map(str.ljust, line, widths)).rstrip() for line in lines)

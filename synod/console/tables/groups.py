"""Groups of runs that share the values of some fields, and their mean curves."""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise
from typing import Any, Final

import msgspec

from replica.text.output import natural_key, printable
from synod.console.plots.curves import moving_average
from synod.console.rendering import format_short, format_value
from synod.metadata.model import COMPLETE, AnyObject, Execution

MEAN_POINTS_MAX: Final = 1000
"""Longer curves are averaged over buckets of steps."""


class RunGroup(msgspec.Struct, frozen=True):
    """The runs with the same values in the grouping fields."""

    label: str
    runs: list[AnyObject]

    @property
    def unfinished(self) -> dict[str, int]:
        """The number of its runs in each state other than complete. Their last values enter its means too."""
        return Counter(run.state.lower() for run in self.runs if isinstance(run, Execution) and run.state != COMPLETE)


def group_runs(runs: Sequence[AnyObject], *columns: Sequence[Any], names: Sequence[str] = ()) -> list[RunGroup]:
    """Group runs by their values in each column, in the order of `value_key`. ``names`` label the columns."""
    groups: dict[tuple[Any, ...], RunGroup] = {}
    for run, *values in zip(runs, *columns, strict=True):
        key = tuple(map(value_key, values))
        if key not in groups:
            parts = ["(none)" if value is None else format_short(value) for value in values]
            if names:
                parts = [f"{printable(name)}={part}" for name, part in zip(names, parts, strict=True)]
            groups[key] = RunGroup(", ".join(parts) or "all runs", [])
        groups[key].runs.append(run)
    return [groups[key] for key in sorted(groups)]


def value_key(value: Any) -> tuple[int, Any]:
    """Return a key that sorts numbers in ascending order, then text, then None."""
    if is_finite_number(value):
        return 0, value
    return (2, "") if value is None else (1, natural_key(format_value(value)))


def splitting_names(rows: Sequence[Mapping[str, Any]], names: Iterable[str]) -> list[str]:
    """Return few of the names that group the rows as all of them do. A model's name may imply 50 other parameters."""
    columns = {name: [value_key(row.get(name)) for row in rows] for name in names}
    chosen, groups = [], [0] * len(rows)
    for name in sorted(columns, key=lambda name: (len(set(columns[name])), name.count("."), name)):
        numbers: dict[object, int] = {}
        refined = [numbers.setdefault(pair, len(numbers)) for pair in zip(groups, columns[name], strict=True)]
        if refined != groups:
            chosen.append(name)
            groups = refined
    return chosen


def rank_groups(groups: Sequence[RunGroup], values: Mapping[int, Any], *, descending: bool) -> list[RunGroup]:
    """Sort groups by the mean of their runs' values, given by id. Those without any come last."""

    def rank(group: RunGroup) -> float:
        found = mean_and_deviation(values[run.id] for run in group.runs)
        if found is None:
            return math.inf
        return -found[0] if descending else found[0]

    return sorted(groups, key=rank)


def is_finite_number(value: Any) -> bool:
    """Return True for an integer or a finite float, but not for a boolean."""
    return isinstance(value, int | float) and not isinstance(value, bool) and math.isfinite(value)


def mean_and_deviation(values: Iterable[Any]) -> tuple[float, float] | None:
    """Return the mean and the sample standard deviation of the finite numbers, or None if there are none."""
    numbers = [each for each in values if is_finite_number(each)]
    if not numbers:
        return None
    mean = math.fsum(each / len(numbers) for each in numbers)
    return mean, math.hypot(*(each - mean for each in numbers)) / math.sqrt(max(1, len(numbers) - 1))


class MeanCurve:
    """The mean, minimum and maximum of several runs' curves, added one at a time.

    Runs may log at different steps, so each is interpolated linearly between its own points. It is never extrapolated:
    beyond a run's last step, the mean is that of the others. Non-finite values are left out.
    """

    def __init__(self, last_step: int) -> None:
        self._width = max(0, last_step) // MEAN_POINTS_MAX + 1
        self._curves: list[dict[int, float]] = []
        self._steps: dict[int, int] = {}
        """The highest logged step of each bucket."""
        self._non_finite = 0

    def add(self, steps: Sequence[int], values: Sequence[float]) -> None:
        """Add one run's points, in step order."""
        means: dict[int, float] = {}
        count = 0
        for step, value in zip(steps, values, strict=True):
            if not math.isfinite(value):
                self._non_finite += 1
                continue
            bucket = step // self._width
            count = count + 1 if bucket in means else 1
            means[bucket] = means.get(bucket, 0.0) * (1 - 1 / count) + value / count
            self._steps[bucket] = max(step, self._steps.get(bucket, step))
        if means:
            self._curves.append(means)

    def series(self, smoothing: float) -> dict[str, Any]:
        """Return the curve as it is sent to a page."""
        buckets = sorted(self._steps)
        columns: dict[int, list[float]] = {bucket: [] for bucket in buckets}
        for curve in self._curves:
            for bucket, value in curve.items():
                columns[bucket].append(value)
            for (left, start), (right, end) in pairwise(curve.items()):
                for bucket in buckets[bisect_left(buckets, left + 1) : bisect_left(buckets, right)]:
                    share = (bucket - left) / (right - left)
                    columns[bucket].append(start * (1 - share) + end * share)

        def line(values: list[float]) -> list[float]:
            return moving_average(values, smoothing) if smoothing else values

        return {
            "steps": [self._steps[bucket] for bucket in columns],
            "values": line([sum(value / len(each) for value in each) for each in columns.values()]),
            "low": line([min(each) for each in columns.values()]),
            "high": line([max(each) for each in columns.values()]),
            "points": len(columns),
            "runs": len(self._curves),
            "non_finite": self._non_finite,
        }

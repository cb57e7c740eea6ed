"""The study's conclusions, each tested by one ratio of the results."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from statistics import fmean
from typing import Final, NamedTuple

import msgspec

from bench.report.significance import is_tie
from bench.results import Scalar
from bench.study.comparison import Row
from bench.study.config import CONFIGURATIONS


class Conclusion(msgspec.Struct, frozen=True, kw_only=True):
    """A claim that holds if the ratio of ``series`` to each of its ``rivals`` lies between the bounds."""

    claim: str
    figure: str
    unit: str
    series: str
    rivals: tuple[str, ...] = ("Paxos",)
    at: Scalar = ""
    above: float = 0.0
    below: float = math.inf

    @property
    def test(self) -> str:
        """The criterion in words."""
        quantity = "mean latency" if self.unit == "ms" else "peak"
        rival = self.rivals[0] if len(self.rivals) == 1 else "any other"
        bound = f"above {self.above:g}" if self.above else f"below {self.below:g}"
        return f"{quantity} of {self.series} / {rival}: {bound}"


CONCLUSIONS: Final = (
    Conclusion(claim="A single leader is the bottleneck", figure="lan", unit="/s", series="WPaxos", above=1.2),
    Conclusion(claim="Three leaders do not triple the throughput", figure="lan", unit="/s", series="WPaxos", below=3),
    Conclusion(
        claim="EPaxos is the slowest in a LAN",
        figure="lan",
        unit="/s",
        series="EPaxos",
        rivals=("Paxos", "FPaxos", "WPaxos", "WanKeeper"),
        below=1,
    ),
    Conclusion(
        claim="WanKeeper is the fastest in a LAN",
        figure="lan",
        unit="/s",
        series="WanKeeper",
        rivals=("Paxos", "FPaxos", "WPaxos", "EPaxos"),
        above=1,
    ),
    Conclusion(claim="Flexible quorums gain little in a LAN", figure="lan", unit="ms", series="FPaxos", above=0.8),
    Conclusion(claim="Flexible quorums gain much in a WAN", figure="wan", unit="ms", series="FPaxos", below=0.8),
    Conclusion(
        claim="With 60 % conflicts, EPaxos loses its lead in a WAN",
        figure="conflict",
        unit="ms",
        series="EPaxos",
        at=60.0,
        above=1,
    ),
    Conclusion(
        claim="WPaxos adapts best to locality",
        figure="locality",
        unit="ms",
        series="WPaxos, f_z = 0",
        rivals=("Paxos", "EPaxos", "VPaxos", "WanKeeper"),
        below=1,
    ),
)


class ConclusionTable(NamedTuple):
    """The conclusions whose series were run, as text."""

    header: list[str]
    rows: list[list[str]]


def conclusion_table(rows_by_figure: Mapping[str, Sequence[Row]]) -> ConclusionTable:
    """Return each conclusion with its test, the paper's ratio, and the outcome in both configurations."""
    lines = []
    for conclusion in CONCLUSIONS:
        names = {conclusion.series, *conclusion.rivals}
        rows = [
            row
            for row in rows_by_figure.get(conclusion.figure, ())
            if row.series.name in names and (row.unit, row.at) == (conclusion.unit, conclusion.at)
        ]
        if {row.series.name for row in rows} == names:
            outcomes = [_outcome(conclusion, rows, setting) for setting in CONFIGURATIONS]
            lines.append([conclusion.claim, conclusion.test, f"{_ratio(conclusion, rows, None)[0]:.2f}", *outcomes])
    return ConclusionTable(["conclusion", "test", "the paper", *CONFIGURATIONS.values()], lines)


def _outcome(conclusion: Conclusion, rows: Sequence[Row], setting: str) -> str:
    if any(setting not in row.found for row in rows):
        return "not run"
    if any(setting in row.without_peak for row in rows):
        return "undecided: no peak"
    ratio, rival = _ratio(conclusion, rows, setting)
    names_a_winner = 1 in {conclusion.above, conclusion.below}
    if names_a_winner and is_tie(ratio, 1.0):  # a published figure has no interval
        return f"tie with {rival} ({ratio:.2f})"
    verdict = "reproduced" if conclusion.above < ratio < conclusion.below else "not reproduced"
    return f"{verdict} ({ratio:.2f})"


def _ratio(conclusion: Conclusion, rows: Sequence[Row], setting: str | None) -> tuple[float, str]:
    """Return the ratio that is least favourable to the claim, and its rival. Without a setting, the published one."""

    def mean(name: str) -> float:
        own = [row for row in rows if row.series.name == name]
        if own[0].baseline == name:
            return 1.0  # the other throughputs are multiples of this one
        return fmean(row.published if setting is None else row.found[setting] for row in own)

    ratios = [(mean(conclusion.series) / mean(rival), rival) for rival in conclusion.rivals]
    return min(ratios) if conclusion.above else max(ratios)

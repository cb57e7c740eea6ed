"""Compares reproduced results with the study's published values, and attributes differences to ablations.

A *row* is one published (or model) value with our results under each *setting* (ablation). Values agree within
`TOLERANCE`, or within `SLACK_MS` for WAN latencies, the published figures' resolution. Throughputs come
from different machines, so they are compared as multiples of a reference series; the reference itself is compared
directly.

A difference is attributed to the setting under which most rows agree, or under which they get clearly closer.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from statistics import fmean
from typing import Any, Final

import msgspec

from bench.model.errors import ModelError
from bench.model.formulas import STUDY_TABLE, capacity
from bench.model.network_latency import network_ms
from bench.report.formatting import number
from bench.report.views import ExperimentView, PointView
from bench.results import Scalar, merged_latencies
from bench.results.histograms import average_ms
from bench.study.commits import waited_ms
from bench.study.config import BASE, Published, Series, StudyFigure
from bench.study.suite import experiment_name
from deploy.topology import load_topology

__all__ = ["TOLERANCE", "SLACK_MS", "Finding", "Row", "by_formula", "findings", "rows_of"]

TOLERANCE: Final = 0.2
"""The relative difference up to which values agree."""

SLACK_MS: Final = 3.0

EXPLAINED_RATIO: Final = 0.6
"""A setting explains a difference if it leaves at most this fraction of it."""

Views = Mapping[str, ExperimentView]


class Row(msgspec.Struct, frozen=True, kw_only=True):
    """A published value, and our results for it."""

    series: Series
    unit: str
    """``ms``, or ``/s``."""
    region: str = ""
    at: Scalar = ""
    unit_at: str = ""
    """The unit of ``at``."""
    published: float
    found: dict[str, float]
    """Our results by setting; `BASE` is the default configuration."""
    relative: bool = False
    """Multiples of the throughput of another series."""
    baseline: str = ""
    """The name of that series."""
    at_least: bool = False
    """The published value is a lower bound."""
    slack: float = 0.0
    point: PointView | None = None
    """The point under the default configuration."""

    @property
    def ours(self) -> float | None:
        """Our result under the default configuration."""
        return self.found.get(BASE)

    def agrees(self, setting: str = BASE) -> bool:
        """Return True if our result under ``setting`` agrees with the published value."""
        result = self.found.get(setting)
        if result is None:
            return False
        if self.at_least and result >= self.published:
            return True
        return abs(result - self.published) <= max(self.slack, TOLERANCE * max(result, self.published))

    def gap(self, setting: str = BASE) -> float:
        """Return the absolute log ratio between our result and the published value."""
        result = self.found.get(setting)
        if result is None or result <= 0 or self.published <= 0:
            return math.inf
        if abs(result - self.published) <= self.slack or (self.at_least and result >= self.published):
            return 0.0
        return abs(math.log(result / self.published))

    @property
    def where(self) -> str:
        """The row's region and axis value."""
        at = "" if self.at == "" else f"{self.at:g} {self.unit_at}".rstrip()
        return ", ".join(part for part in (self.region.capitalize(), at) if part)

    def format(self, value: float) -> str:
        """Format a value in this row's unit."""
        if self.relative:
            return f"{value:.2f}× {self.baseline}"
        return f"{number(value)} {'ms' if self.unit == 'ms' else 'operations/s'}"

    @property
    def published_text(self) -> str:
        """The published value in this row's unit."""
        return ("at least " if self.at_least else "") + self.format(self.published)


class Finding(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of comparing one series."""

    series: Series
    agree: int
    rows: int
    summary: str
    explanation: str
    """What the ablations show; empty if the values agree."""
    explained: bool = True


# ---------------------------------------------------------------------------------------------------------------- rows


def rows_of(figure: StudyFigure, views: Views, published: Sequence[Published]) -> list[Row]:
    """Return the rows of a figure's series that were run."""
    base = views.get(experiment_name(figure.name))
    if base is None:
        return []
    result = _Comparison(figure, views, [each for each in published if each.figure == figure.name])
    rows = [row for series in figure.series if series.label in base.labels for row in result.rows(series)]
    return [row for row in rows if BASE in row.found]


def by_formula(figure: StudyFigure, views: Views) -> list[tuple[Series, float, float]]:
    """Return each series' capacity by the study's formulas, and our throughput when only messages cost time.

    Both are multiples of the single-leader series. The list is empty if that was not run.
    """
    setting = next((each.name for each in figure.settings if each.framework), BASE)
    if figure.shows != "curve" or setting == BASE:
        return []
    comparison = _Comparison(figure, views, [])
    strategies = {each.name.split()[0]: capacity(each) for each in STUDY_TABLE}
    peak = {each.name: (each, comparison.peak_rate(each, setting, "")) for each in figure.series}
    reference = peak.get(figure.relative, (None, None))[1]
    return [
        (series, strategies[name] / strategies[figure.relative], rate / reference)
        for name, (series, rate) in peak.items()
        if reference and rate and name in strategies and name != figure.relative
    ]


class _Comparison:
    """Looks up one figure's runs and published values."""

    def __init__(self, figure: StudyFigure, views: Views, published: Sequence[Published]) -> None:
        self._figure = figure
        self._views = views
        self._published = {each.series: each for each in published}
        self._settings = {BASE: figure.setting(BASE)} | {each.name: each for each in figure.settings}

    def rows(self, series: Series) -> Iterator[Row]:
        """Yield a series' rows, including those without a result."""
        expected = self._published.get(series.published or series.name)
        if expected is None:
            if self._figure.network:
                yield from self._by_model(series)
            return
        for index, value in enumerate(_values(expected)):
            for region, latencies in expected.regions.items():
                yield self._latency(series, value, region, latencies[index])
            if expected.rate:
                yield self._rate(series, value, expected.rate[index], at_least=expected.at_least)
            if expected.ms:
                result = {name: idle for name in self._settings if (idle := self._idle_ms(series, name)) is not None}
                yield self._row(series, value, result, published=expected.ms[index], unit="ms", region="idle")

    def _row(self, series: Series, value: Scalar, result: dict[str, float], **fields: Any) -> Row:
        point = self._point(series, BASE, value)
        return Row(series=series, at=value, unit_at=self._figure.unit, found=result, point=point, **fields)

    def _latency(self, series: Series, value: Scalar, region: str, published: float) -> Row:
        result = {
            name: latency
            for name in self._settings
            if (latency := latency_ms(self._point(series, name, value), region)) is not None
        }
        return self._row(series, value, result, published=published, unit="ms", region=region, slack=SLACK_MS)

    def _rate(self, series: Series, value: Scalar, published: float, *, at_least: bool) -> Row:
        """Return the peak throughput row, relative to the reference series unless it is that series."""
        reference = next((each for each in self._figure.series if each.name == self._figure.relative), series)
        expected = self._published.get(reference.name)
        relative = reference != series and expected is not None
        result = {}
        for name in self._settings:
            peak = self.peak_rate(series, name, value)
            against = self.peak_rate(reference, name, value) if relative else 1.0
            if peak is not None and against:
                result[name] = peak / against
        if relative and expected is not None:
            published /= expected.rate[_values(expected).index(value)]
        return self._row(
            series,
            value,
            result,
            published=published,
            unit="/s",
            relative=relative,
            baseline=reference.name,
            at_least=at_least,
        )

    def _by_model(self, series: Series) -> Iterator[Row]:
        """Yield rows that compare with the network latency of the study's model."""
        point = self._point(series, BASE, "")
        if point is None:
            return
        shape = point.deployment
        q2 = shape.options.get("q2")
        try:
            times = network_ms(
                series.protocol,
                load_topology(shape.topology),
                shape.replicas,
                leader=shape.leader or None,
                q2=None if q2 is None else int(q2),
                write_share=0.5,
            )
        except ModelError:
            return
        for time in times:
            yield self._latency(series, "", time.region, time.total_ms)

    # -------------------------------------------------------------------------------------------------- measured points

    def _point(self, series: Series, setting: str, value: Scalar) -> PointView | None:
        view = self._views.get(experiment_name(self._figure.name, setting))
        if view is None:
            return None
        points = view.of(series.label) if self._figure.shows == "curve" else [view.at(series.label, value)]
        return points[-1] if points and points[-1] is not None and points[-1].usable else None

    def peak_rate(self, series: Series, setting: str, value: Scalar) -> float | None:
        """Return the operations per second: the peak of a curve, or else the result at ``value``."""
        view = self._views.get(experiment_name(self._figure.name, setting))
        if view is None:
            return None
        points = view.of(series.label) if self._figure.shows == "curve" else [view.at(series.label, value)]
        return max((point.throughput.mean for point in points if point is not None and point.throughput), default=None)

    def _idle_ms(self, series: Series, setting: str) -> float | None:
        view = self._views.get(experiment_name(self._figure.name, setting, idle=True))
        point = None if view is None else view.at(series.label, "")
        return None if point is None or point.mean is None else point.mean.mean


def _values(expected: Published) -> list[Scalar]:
    """Return the axis values that have published results."""
    return [*expected.at] or [""]


def latency_ms(point: PointView | None, region: str) -> float | None:
    """Return a region's mean latency, up to the commit if that was instrumented."""
    if point is None:
        return None
    histograms = [merged_latencies(run, region=region) for run in point.usable]
    means = [average_ms(each) for each in histograms if each.get_total_count()]
    if not means:
        return None
    waited = [each for run in point.usable if (each := waited_ms(run.counters, region)) is not None]
    return fmean(means) - (fmean(waited) if waited else 0.0)


# ------------------------------------------------------------------------------------------------------------- findings


def findings(figure: StudyFigure, rows: Sequence[Row]) -> list[Finding]:
    """Return the findings for each series that has published values."""
    result = []
    for series in figure.series:
        own = [row for row in rows if row.series == series]
        # Throughput and idle latency are separate findings.
        for unit in ("/s", "ms"):
            part = [row for row in own if row.unit == unit]
            if part:
                result.append(_finding(figure, series, part))
    return result


def _finding(figure: StudyFigure, series: Series, rows: Sequence[Row]) -> Finding:
    differing = [row for row in rows if not row.agrees()]
    agree = len(rows) - len(differing)
    worst = max(rows, key=Row.gap)
    assert worst.ours is not None, "every row has a default result"
    text = f"{worst.format(worst.ours)}, published {worst.published_text}"
    if figure.network:
        text = text.replace("published", "model")
    if worst.where:
        text = f"{worst.where}: {text}"
    if len(rows) > 1:
        text = f"{agree} of {len(rows)} values agree; largest difference: {text}"
    if not differing:
        return Finding(series=series, agree=agree, rows=len(rows), summary=text, explanation="")
    why = _reason(figure, rows, worst)
    return Finding(
        series=series, agree=agree, rows=len(rows), summary=text, explained=bool(why),
        explanation=why or "No ablation explains the difference.",
    )  # fmt: skip


def _reason(figure: StudyFigure, rows: Sequence[Row], worst: Row) -> str:
    """Describe the setting that best explains the difference, or return "" if none does."""
    best: tuple[float, float] | None = None
    text = ""
    for setting in figure.settings:
        having = [row for row in rows if setting.name in row.found]
        if not having:
            continue
        agree = sum(row.agrees(setting.name) for row in having)
        before, after = (sum(row.gap(name) for row in having) for name in (BASE, setting.name))
        more = agree > sum(row.agrees() for row in having)
        cited = worst if worst in having else max(having, key=Row.gap)
        if (not more and after > EXPLAINED_RATIO * before) or cited.gap(setting.name) >= cited.gap():
            continue  # no clear improvement, or the worst value gets no closer
        rank = (-agree / len(having), after)
        # Earlier settings change less, so a later one must be clearly better.
        if (
            best is None
            or rank[0] < best[0]
            or (rank[0] == best[0] and not agree and after < EXPLAINED_RATIO * best[1])
        ):
            best = rank
            where = f" ({cited.where})" if cited.where and cited is not worst else ""
            text = f"If {setting.description}, it is {cited.format(cited.found[setting.name])}{where}"
            text += f", and {agree} of {len(having)} agree." if len(having) > 1 else "."
            if 2 * agree < len(having):
                text += " This explains only part of the difference."
    return text

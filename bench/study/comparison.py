"""Compares reproduced results with the study's published values.

A *row* is one published (or model) value with our results under each *setting*. Values agree within
`TOLERANCE`, or within `SLACK_MS` for WAN latencies, the published figures' resolution. Throughputs come
from different machines, so they are compared as multiples of a reference series; the reference itself is compared
directly.

A throughput that was still growing at the highest load is only a lower bound. It gives no multiple, and agrees with
nothing.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from itertools import product
from statistics import fmean
from typing import Any, Final

import msgspec

from bench.model.errors import ModelError
from bench.model.formulas import STUDY_TABLE, capacity
from bench.model.network_latency import network_ms
from bench.report.formatting import number
from bench.report.views import ExperimentView, PointView
from bench.results import RunResult, Scalar, merged_latencies
from bench.results.histograms import average_ms
from bench.study.commits import waited_ms
from bench.study.config import BASE, CONFIGURATIONS, Published, Series, StudyFigure
from bench.study.suite import experiment_name
from deploy.emulation.topology import load_topology

TOLERANCE: Final = 0.2
"""The relative difference up to which values agree."""

SLACK_MS: Final = 3.0

PEAK_GAIN: Final = 0.05
"""Throughput has peaked if more load adds at most this fraction."""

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
    without_peak: dict[str, str] = {}
    """The throughput as text, for the settings under which this series or the baseline has not reached its peak."""

    @property
    def ours(self) -> float | None:
        """Our result under the default configuration."""
        return self.found.get(BASE)

    def agrees(self, setting: str = BASE) -> bool:
        """Return True if our result under ``setting`` agrees with the published value."""
        result = self.found.get(setting)
        if result is None or setting in self.without_peak:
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

    def text(self, setting: str) -> str:
        """Format our result under ``setting``."""
        if setting not in self.found:
            return "–"
        return self.without_peak.get(setting) or self.format(self.found[setting])

    @property
    def published_text(self) -> str:
        """The published value in this row's unit."""
        return ("at least " if self.at_least else "") + self.format(self.published)


class Finding(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of comparing one series in one configuration."""

    series: Series
    configuration: str
    agree: int
    rows: int
    summary: str


# ---------------------------------------------------------------------------------------------------------------- rows


def rows_of(figure: StudyFigure, views: Views, published: Sequence[Published]) -> list[Row]:
    """Return the rows of a figure's series that were run."""
    result = _Comparison(figure, views, [each for each in published if each.figure == figure.name])
    return [row for series in figure.series for row in result.rows(series) if row.found]


def by_formula(figure: StudyFigure, views: Views) -> list[tuple[Series, float, float]]:
    """Return each series' capacity by the study's formulas, and our throughput when only messages cost time.

    Both are multiples of the single-leader series. The list is empty if that was not run.
    """
    setting = "framework"
    if figure.shows != "curve":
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


def has_peaked(figure: StudyFigure, views: Views, series: Series, setting: str) -> bool:
    """Return False if the highest throughput of a series' curve is only a lower bound."""
    return _Comparison(figure, views, []).has_peaked(series, setting, "")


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
        return Row(series=series, at=value, unit_at=self._figure.unit, found=result, **fields)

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
        result, without_peak = {}, {}
        for name in self._settings:
            peak = self.peak_rate(series, name, value)
            against = self.peak_rate(reference, name, value) if relative else 1.0
            if peak is not None and against:
                result[name] = peak / against
                if not self.has_peaked(series, name, value):
                    without_peak[name] = f"at least {number(peak)} operations/s"
                elif relative and not self.has_peaked(reference, name, value):
                    without_peak[name] = f"{number(peak)} operations/s"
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
            without_peak=without_peak,
        )

    def _by_model(self, series: Series) -> Iterator[Row]:
        """Yield rows that compare with the network latency of the study's model."""
        point = next(filter(None, (self._point(series, name, "") for name in self._settings)), None)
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

    def has_peaked(self, series: Series, setting: str, value: Scalar) -> bool:
        """Return True if the highest load added no throughput or, without batching, a CPU was full."""
        view = self._views[experiment_name(self._figure.name, setting)]
        curve = [point.throughput.mean for point in view.of(series.label) if point.throughput]
        if self._figure.shows == "curve" and curve and curve[-1] <= (1 + PEAK_GAIN) * max(curve[:-1], default=0.0):
            return True
        point = self._point(series, setting, value)
        return self._settings[setting].framework and point is not None and all(map(_is_cpu_bound, point.usable))

    def _idle_ms(self, series: Series, setting: str) -> float | None:
        view = self._views.get(experiment_name(self._figure.name, setting, idle=True))
        point = None if view is None else view.at(series.label, "")
        return None if point is None or point.mean is None else point.mean.mean


def _is_cpu_bound(run: RunResult) -> bool:
    busiest_s = max((each.cpu_user_s for each in run.resources if each.replica), default=0.0)
    return busiest_s * (1 + PEAK_GAIN) >= run.measured_s[1] - run.measured_s[0]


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
    """Return the findings for each series that has published values. Throughput and latency have separate ones."""
    result = []
    for setting, series, unit in product(CONFIGURATIONS, figure.series, ("/s", "ms")):
        own = [row for row in rows if (row.series, row.unit) == (series, unit) and setting in row.found]
        if own:
            result.append(_finding(figure, setting, own))
    return result


def _finding(figure: StudyFigure, setting: str, rows: Sequence[Row]) -> Finding:
    agree = sum(row.agrees(setting) for row in rows)
    worst = max(rows, key=lambda row: row.gap(setting))
    text = f"{worst.text(setting)}, {'model' if figure.network else 'published'} {worst.published_text}"
    if worst.where:
        text = f"{worst.where}: {text}"
    if len(rows) > 1:
        text = f"{agree} of {len(rows)} values agree; largest difference: {text}"
    return Finding(
        series=worst.series, configuration=CONFIGURATIONS[setting], agree=agree, rows=len(rows), summary=text
    )


def count_agreement(rows: Sequence[Row], what: str) -> str:
    """Return a sentence on how many of the rows agree in each configuration; "" if neither was run."""
    counts = []
    for setting, name in CONFIGURATIONS.items():
        agreeing = [row.agrees(setting) for row in rows if setting in row.found]
        if agreeing:
            counts.append(f"{sum(agreeing)} of {len(agreeing)} with {name}")
    return f"{what} that agree: {', '.join(counts)}." if counts else ""

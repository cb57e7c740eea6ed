"""The words of a report's first screen: its title, and one sentence for each experiment that says who leads.

The HTML report and the terminal print the same sentences. Each ratio in them is that of two figures in the same
sentence, and each figure is also in the experiment's tables.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping, Sequence
from itertools import groupby
from typing import Final

from msgspec.structs import replace

from bench.report.formatting import duration_text, number, percent_text, ratio_text
from bench.report.impacts import has_impacts, is_closed_loop, lost_regions, recovery_ms
from bench.report.peaks import peak_limit, rank_peaks
from bench.report.significance import (
    AFFECTED_SHARE,
    LONGEST_WAIT,
    LOST_SHARE,
    MEAN_LATENCY,
    SURVIVING_SHARE,
    THROUGHPUT,
    WAIT_OF_SHARE,
    Doubt,
    Metric,
)
from bench.report.standings import Entry, Standings, rank_points
from bench.report.target_names import SIMULATED, explain_symbols
from bench.report.views import BACKGROUND_CORES_MIN, LOAD_AXES, ExperimentView, PointView
from bench.results import Manifest, Scalar
from bench.results.recovery import SLOWDOWNS
from replica.text.plurals import counted

TITLE_TARGETS_MAX: Final = 5
NAMED_TARGETS_MAX: Final = 5
"""A sentence gives the figures of this many leaders. Of the other targets it gives the range."""

CLAUSES_MAX: Final = 3

STANDING_TITLES: Final = ("ranked by", "target", "figure", "standing", "ratio to the first")
STANDING_NOTE: Final = (
    "Equal: no target is more than 5% better. Undecided: the runs show neither that, nor that it is worse. "
    "The intervals allow for the number of targets."
)

_PLAIN_CAVEATS: Final = {
    "client-bound": "limited by the load generator (client-bound)",
    "no steady state": "latency still drifting (no steady state)",
    "stalled at end of run": "clients still waiting when the run ended",
}
"""The first screen spells out what the tables abbreviate."""


def report_title(manifest: Manifest, views: Sequence[ExperimentView]) -> str:
    """Return a title that names the targets, and the experiment or the suite."""
    if not views:
        return manifest.name
    points = [point for view in views for point in view.points]
    is_virtual = all(point.simulated for point in points)
    shared_suffix = SIMULATED if is_virtual else ""
    labels = list(dict.fromkeys(point.label.removesuffix(shared_suffix) for point in points))
    if len(labels) > TITLE_TARGETS_MAX:
        labels[TITLE_TARGETS_MAX - 1 :] = [f"{len(labels) - TITLE_TARGETS_MAX + 1} others"]
    subject = views[0].title if len(views) == 1 else f"the suite {manifest.name}"
    return f"{' vs '.join(labels)}{', simulated' if is_virtual else ''}: {subject}"


def report_subtitle(manifest: Manifest, views: Sequence[ExperimentView]) -> str:
    """Return the suite's summary if all of the suite ran. Otherwise name the experiments that did."""
    ran = {view.name: view.title for view in views if any(point.usable for point in view.points)}
    declared = {experiment.get("name") for experiment in manifest.suite.get("experiments", ())}
    # Up to 0.8.0, a suite kept its summary although --only had removed experiments.
    is_whole = declared <= ran.keys() and not any(word.startswith("--only") for word in manifest.command)
    if manifest.summary and is_whole:
        return manifest.summary
    return " · ".join(ran.values()) if len(views) > 1 else ""  # a single one is in the title


def describe_noise(views: Sequence[ExperimentView]) -> str:
    """Return a warning if other programs competed with the runs, which can reverse a ranking; otherwise ""."""
    runs = [run for view in views for run in view.runs if run.usable]
    busy = sum(run.cores_of_others >= BACKGROUND_CORES_MIN for run in runs)
    if not busy:
        return ""
    total = counted(len(runs), "run")
    return f"Other programs kept the machine busy in {busy} of {total}, so the ranking may differ on an idle one."


def describe_caveats(views: Sequence[ExperimentView]) -> list[str]:
    """Return the caveats of any point. The title says if all are simulated, and a banner if the machine was busy."""
    points = [point for view in views for point in view.points]
    in_title = {"simulated"} if all(point.simulated for point in points) else set()
    # Each point lacks samples of other calls, which its table names.
    flags = (
        re.sub("^no samples of .*", "some calls or regions lack samples", _PLAIN_CAVEATS.get(flag, flag))
        for point in points
        for flag in point.flags()
    )
    flags = (re.sub(r"served \d+% of", "served only part of", flag) for flag in flags)
    return list(
        dict.fromkeys(flag for flag in flags if flag not in in_title and not flag.startswith("background load"))
    )


def describe_symbols(views: Sequence[ExperimentView]) -> str:
    """Explain the symbols in the targets' names, such as ``f_z``; "" if there is none."""
    return explain_symbols([label for view in views for label in view.labels])


def metric_of(view: ExperimentView) -> Metric:
    """Return what decides an experiment. A sweep of the load is decided at both its ends."""
    # A slowdown may stay below the threshold of a delayed operation. The mean latency sees it, and an outage too.
    if any(fault.kind in SLOWDOWNS for run in view.runs for fault in run.faults):
        return MEAN_LATENCY
    if has_impacts(view):
        return AFFECTED_SHARE
    if any(run.faults and run.faults != run.late_faults for run in view.runs if run.usable):
        return LONGEST_WAIT
    return THROUGHPUT if view.ranked_by == "throughput" else MEAN_LATENCY


def split_by_clients(points: Sequence[PointView], metric: Metric) -> list[tuple[str, Metric]]:
    """Return the metrics to report, each with its scope. A lost region's clients must also find another replica."""
    if metric == AFFECTED_SHARE and (lost := lost_regions(points)):
        return [("in the surviving regions, ", SURVIVING_SHARE), (f"in {_join(lost)} (lost), ", LOST_SHARE)]
    return [("", metric)]


def _clauses(view: ExperimentView) -> list[tuple[str, Standings]]:
    """Return the comparisons that decide an experiment, each with the words that say where it holds."""
    if view.axis in LOAD_AXES and view.numeric and metric_of(view) in {THROUGHPUT, MEAN_LATENCY}:
        return _ends_of_load(view)
    metrics = split_by_clients(view.points, metric_of(view))
    if len(view.values) == 1:
        return [(clients, rank_points(view.points, metric)) for clients, metric in metrics]
    return [(clients + at, standings) for clients, metric in metrics for at, standings in _along_axis(view, metric)]


def standing_rows(view: ExperimentView) -> list[tuple[str, ...]]:
    """Return the `STANDING_TITLES` of every target in the headline's comparisons; none without repetitions."""
    if sum(len(point.usable) > 1 for point in view.points) < 2 or len(view.labels) < 2:
        return []
    wording = _Wording(view)
    names = {THROUGHPUT: "operations/s", MEAN_LATENCY: "mean latency", LONGEST_WAIT: "longest wait"}
    return [
        (
            "" if index else scope + names.get(standings.metric, "affected load"),
            entry.point.label,
            wording.figure(entry, standings.metric),
            entry.standing,
            ratio_text(None if standings.entries[0].point.harness_limited else entry.ratio),
        )
        for scope, standings in _clauses(view)
        for index, entry in enumerate(standings.entries)
        if len(standings.entries) > 1
    ]


def headline(view: ExperimentView) -> str:
    """Return the sentence that says who leads by how much, who is equal, or that the lead is undecided."""
    if not any(point.usable for point in view.points):
        return "No run has measurements."
    clauses = _clauses(view)
    wording = _Wording(view)
    sentence = "; ".join(scope + wording.clause(standings) for scope, standings in clauses)
    if unranked := _unranked(view, [standings for _, standings in clauses]):
        sentence += ". Not ranked: " + "; ".join(f"{wording.name(label)} ({why})" for label, why in unranked.items())
    ranked = [entry.point for _, standings in clauses for entry in standings.entries]
    if recoveries := wording.recoveries():
        sentence += f". Without the clients' failover, the cluster could commit again within {recoveries}"
    if overloads := [wording.overload(point) for point in ranked if point.is_overloaded]:
        sentence += f". Overloaded, so a lower rate may serve more: {'; '.join(dict.fromkeys(overloads))}"
    if drifts := [wording.drift(point) for point in ranked if point.drift and not point.falls_behind]:
        sentence += f". No steady state, so a longer warm-up may change the result: {'; '.join(dict.fromkeys(drifts))}"
    # A target's name keeps its case.
    names = tuple(wording.name(label) + after for label in view.labels for after in " ,")
    begins_with_name = not clauses[0][0] and sentence.startswith(names)
    return (sentence if begins_with_name else sentence[0].upper() + sentence[1:]) + "."


def _unranked(view: ExperimentView, comparisons: Sequence[Standings]) -> dict[str, str]:
    """Return why each target is left out. A reason that holds in only some comparisons says in which."""
    reasons: dict[str, list[str]] = {}
    for standings in comparisons:
        for label, reason in standings.unranked.items():
            is_general = standings.value == "" or all(each.unranked.get(label) == reason for each in comparisons)
            reasons.setdefault(label, []).append(reason if is_general else _scope(view, standings.value) + reason)
    return {label: "; ".join(dict.fromkeys(texts)) for label, texts in reasons.items()}


def _points_at(view: ExperimentView, value: Scalar) -> list[PointView]:
    return [point for point in view.points if point.value == value]


def _scope(view: ExperimentView, value: Scalar) -> str:
    if view.axis not in LOAD_AXES:
        return f"at {view.axis_title} = {value}, "
    if view.axis.endswith("rate"):
        return f"at {number(float(value))} operations/s, "
    plural = "s" * (value != 1)
    return f"with {value} user{plural}, " if view.calls else f"with {value} operation{plural} at a time, "


def _ends_of_load(view: ExperimentView) -> list[tuple[str, Standings]]:
    """Compare latency at the lightest load. Then compare each target's highest throughput, if that means anything."""
    lightest, heaviest = view.values[0], view.values[-1]
    clauses = [(_scope(view, lightest), rank_points(_points_at(view, lightest), MEAN_LATENCY))]
    if bound_ms := view.points[0].p99_bound_ms:
        return [*clauses, (f"with a 99th percentile of at most {bound_ms:g} ms, ", rank_peaks(view))]
    if "throughput" not in view.compared_by:
        return [*clauses, (_scope(view, heaviest), rank_points(_points_at(view, heaviest), MEAN_LATENCY))]
    if any(point.offered for point in view.points):
        scope = "at peak throughput, "
    elif view.unsaturated == view.labels:
        scope = "at the highest load measured, "
    else:  # a closed loop gives no upper bound on a peak between its loads
        names = [_Wording(view).name(label) for label in view.unsaturated]
        rising = f" (still rising for {_join(names)})" if names else ""
        scope = f"at each target's best measured load{rising}, "
    return [*clauses, (scope, rank_peaks(view))]


def _rank_at(view: ExperimentView, value: Scalar, metric: Metric) -> Standings:
    """Rank the targets at one value of the axis. They may keep up there, although another value overloads them."""
    points = _points_at(view, value)
    return rank_points(points, metric_of(replace(view, points=points)) if metric == THROUGHPUT else metric)


def _along_axis(view: ExperimentView, metric: Metric) -> list[tuple[str, Standings]]:
    """Return a clause for each stretch of the axis with the same leaders, or else for both its ends."""
    by_value = {value: _rank_at(view, value, metric) for value in view.values}
    stretches = [
        list(values)
        for _, values in groupby(by_value, key=lambda value: {entry.point.label for entry in by_value[value].leaders})
    ]
    if len(view.labels) == 1:
        return [(_scope(view, value), by_value[value]) for value in _best_and_worst(by_value)]
    if len(stretches) > CLAUSES_MAX:
        first, last = view.values[0], view.values[-1]
        lead_in = "the lead changes several times; "
        return [(lead_in + _scope(view, first), by_value[first]), (_scope(view, last), by_value[last])]
    clauses = []
    for *earlier, value in stretches:
        scope = _scope(view, value)
        if earlier:
            # Only the leaders hold for the whole stretch. The figures and the order of the others may differ.
            at = _join([str(each) for each in earlier])
            has_winner = len(by_value[value].leaders) == 1
            remark = f"the lead is the same at {at}" if has_winner else f"no single winner at {at} either"
            scope = f"{scope.removesuffix(', ')} ({remark}), "
        clauses.append((scope, by_value[value]))
    return clauses


def _best_and_worst(by_value: Mapping[Scalar, Standings]) -> list[Scalar]:
    """Return the values of the axis at which a single target did best and worst, in the order of the axis."""
    values = list(by_value)
    ranked = [value for value in values if by_value[value].entries]
    # Where some values are ranked by latency and others by throughput, no figure is the best.
    if len(ranked) < 2 or len({by_value[value].metric for value in ranked}) > 1:
        return [values[0], values[-1]]
    ranked.sort(key=lambda value: by_value[value].entries[0].value)
    return [value for value in values if value in {ranked[0], ranked[-1]}]


class _Wording:
    """Puts the standings of one experiment into words."""

    def __init__(self, view: ExperimentView) -> None:
        self._view = view
        self._is_virtual = all(point.simulated for point in view.points)
        self._is_swept = len(view.values) > 1
        self._is_closed_loop = any(map(is_closed_loop, view.points))

    def name(self, label: str) -> str:
        """Return a target's label, without the word that all targets share."""
        return label.removesuffix(SIMULATED) if self._is_virtual else label

    def drift(self, point: PointView) -> str:
        """Name a point whose latency was drifting."""
        at = f" at {point.value}" if self._is_swept else ""
        return f"{self.name(point.label)}{at} (latency still {point.drift})"

    def recoveries(self) -> str:
        """Give each point's time to recover from the faults, or the range of many; "" if none is known."""
        known = [(time_ms, point) for point in self._view.points if (time_ms := recovery_ms(point)) is not None]
        texts = [
            f"{duration_text(time_ms)} for {self.name(point.label)}{f' at {point.value}' if self._is_swept else ''}"
            for time_ms, point in sorted(known, key=lambda pair: pair[0])
        ]
        if len(texts) > NAMED_TARGETS_MAX:
            return f"times from {texts[0]} to {texts[-1]}"
        return _join(texts) if texts else ""

    def overload(self, point: PointView) -> str:
        """Name a point that did not keep up with its load."""
        served = number(point.served_share * point.offered)
        return f"{self.name(point.label)} ({served} of {number(point.offered)} operations/s)"

    def clause(self, standings: Standings) -> str:
        """Say who leads, with the figures."""
        entries, metric = standings.entries, standings.metric
        if not standings.leaders:
            return "nothing can be ranked"
        best = entries[0]
        if len(entries) == 1:
            return f"{self.name(best.point.label)} had {self._described(best, metric)}"
        if metric in {THROUGHPUT, MEAN_LATENCY} and any(entry.point.harness_limited for entry in entries[1:]):
            limited = self._names([entry for entry in entries if entry.point.harness_limited])
            return f"no winner can be named, because the load generator limited {limited}"
        worse = [self._against(entry, best, metric) for entry in standings.others]
        if len(worse) > 2:
            worse = [f"{len(worse)} others, from {worse[0]} to {worse[-1]}"]
        if standings.doubt is None:
            verb = "leads" if metric in {THROUGHPUT, MEAN_LATENCY} else "is disrupted least,"
            return f"{self.name(best.point.label)} {verb} with {self._described(best, metric)}, against {_join(worse)}"
        text = self._without_winner(standings.leaders, standings.doubt, metric)
        return f"{text}; worse: {_join(worse)}" if worse else text

    def _without_winner(self, leaders: Sequence[Entry], doubt: Doubt, metric: Metric) -> str:
        best, *rest = leaders[:NAMED_TARGETS_MAX]
        first = self._described(best, metric)
        unnamed = [f"{len(leaders) - NAMED_TARGETS_MAX} more"] * (len(leaders) > NAMED_TARGETS_MAX)
        if doubt == Doubt.EQUAL:
            figures = [first, *(self.figure(entry, metric) for entry in rest), *unnamed]
            return f"{self._names(leaders)} are {doubt.value}, with {_join(figures)}"
        figures = [f"{first} for {self.name(best.point.label)}", *(self._against(each, best, metric) for each in rest)]
        text = f"the lead is {doubt.value}, with {_join(figures + unnamed)}"
        if equal := [entry for entry in leaders if entry.standing == "equal"]:
            text += f", though none is over 5% better than {self._names(equal)}"
        return text

    def _names(self, entries: Sequence[Entry]) -> str:
        return _join([self.name(entry.point.label) for entry in entries])

    def _against(self, entry: Entry, best: Entry, metric: Metric) -> str:
        """Return a figure with its ratio if it is worse, and otherwise with the ratio's interval."""
        # A leader that nothing disrupted has no share, whose words would say what this one is.
        text = self.figure(entry, metric) if best.value else self._described(entry, metric)
        if entry.ratio is not None and not best.point.harness_limited:
            if entry.standing != "worse":
                text = f"{text} ({entry.ratio.low:.2f}–{entry.ratio.high:.2f}×)".replace(") (", ", share ")
            elif metric not in WAIT_OF_SHARE:
                text += f" ({entry.value / best.value:.2f}×)"
        return f"{text} for {self.name(entry.point.label)}"

    def _described(self, entry: Entry, metric: Metric) -> str:
        """Return a figure with the words that say what it is."""
        bound = " (limited by the load generator)" if entry.point.harness_limited else ""
        if metric == THROUGHPUT:
            return f"{self._throughput(entry)} operations/s{bound}"
        if metric == MEAN_LATENCY:
            return f"a mean latency of {number(entry.value)} ms{bound}"
        if metric == LONGEST_WAIT:
            return f"a longest wait of {duration_text(entry.value)}"
        share, wait = percent_text(entry.value), _wait_text(entry.point, metric)
        if not entry.value:
            return f"no operation delayed or failed {wait}"
        if self._is_closed_loop:
            return f"clients stalled {share} of the time {wait}"
        return f"{share} of operations delayed or failed {wait}"

    def figure(self, entry: Entry, metric: Metric) -> str:
        """Return a figure without those words."""
        if metric == THROUGHPUT:
            return self._throughput(entry)
        if metric == MEAN_LATENCY:
            return f"{number(entry.value)} ms"
        if metric == LONGEST_WAIT:
            return duration_text(entry.value)
        return f"{percent_text(entry.value)} {_wait_text(entry.point, metric)}"

    def _throughput(self, entry: Entry) -> str:
        """Return the throughput, or in a sweep of rates the bracket of its peak."""
        if not (entry.point.offered and self._view.axis in LOAD_AXES and self._view.numeric):
            return number(entry.value)
        limit = peak_limit(self._view, entry.point)
        return f"at least {number(entry.value)}" if math.isinf(limit) else f"{number(entry.value)}–{number(limit)}"


def _wait_text(point: PointView, share: Metric) -> str:
    return f"(longest wait {duration_text(max(map(WAIT_OF_SHARE[share].of, point.usable)))})"


def _join(words: Sequence[str]) -> str:
    return " and ".join(filter(None, [", ".join(words[:-1]), words[-1]]))

"""The words of a report's first screen: its title, and for each experiment a headline that says who leads.

A headline is one or two short sentences, and leaves the figures to the table of standings. Remarks say what limits it.
The HTML report and the terminal print the same words.
"""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from itertools import chain, groupby
from typing import Final

from msgspec.structs import replace

from bench.report.formatting import duration_text, number, percent_text, ratio_text
from bench.report.impacts import has_impacts, hides_waits, is_closed_loop, lost_regions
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
NAMED_TARGETS_MAX: Final = 3
"""A headline counts its leaders if there are more."""

_METRIC_NAMES: Final = {THROUGHPUT: "throughput", MEAN_LATENCY: "mean latency"}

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
    has_slowdown = any(fault.kind in SLOWDOWNS for run in view.runs for fault in run.faults)
    if has_slowdown and not any(map(hides_waits, view.runs)):
        return MEAN_LATENCY
    if has_impacts(view):
        return AFFECTED_SHARE
    if any(run.faults and run.faults != run.late_faults for run in view.runs if run.usable):
        return LONGEST_WAIT
    return THROUGHPUT if view.ranked_by == "throughput" else MEAN_LATENCY


def ranking_metrics(points: Sequence[PointView], metric: Metric) -> list[tuple[str, Metric]]:
    """Return the metrics to report, each with its scope, given the one that decides.

    A lost region's clients must also find another replica. And an outage may leave the cluster slower, by less than
    what counts as a delay, so the mean latency is compared as well.
    """
    if metric != AFFECTED_SHARE:
        return [("", metric)]
    shares = [("", metric)]
    if lost := lost_regions(points):
        shares = [("in the surviving regions, ", SURVIVING_SHARE), (f"in {_join(lost)} (lost), ", LOST_SHARE)]
    return [*shares, ("", MEAN_LATENCY)]


def _comparisons(view: ExperimentView) -> list[list[tuple[str, Standings]]]:
    """Return the comparisons that decide an experiment, each with its scope, in one group for each sentence."""
    metric = metric_of(view)
    if _sweeps_load(view):
        return [[comparison] for comparison in _ends_of_load(view)]
    metrics = ranking_metrics(view.points, metric)
    if len(view.labels) == 1 and len(metrics) > 1:
        metrics.pop()
    if len(view.values) > 1:
        return [
            [(clients + _scope(view, value), _rank_at(view, value, each)) for value in view.values]
            for clients, each in metrics
        ]
    ranked = [(clients, rank_points(view.points, each)) for clients, each in metrics]
    return [list(group) for _, group in groupby(ranked, key=lambda pair: pair[1].metric == MEAN_LATENCY)]


def _sweeps_load(view: ExperimentView) -> bool:
    return view.axis in LOAD_AXES and view.numeric and metric_of(view) in {THROUGHPUT, MEAN_LATENCY}


def standing_rows(view: ExperimentView) -> list[tuple[str, ...]]:
    """Return the `STANDING_TITLES` of every target in the headline's comparisons."""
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
        for scope, standings in chain(*_comparisons(view))
        for index, entry in enumerate(standings.entries)
        if len(view.labels) > 1
    ]


def headline(view: ExperimentView) -> str:
    """Return one or two sentences that say who leads, who is equal, or that there is no clear winner."""
    if not any(point.usable for point in view.points):
        return "No run has measurements."
    wording, (first, *others) = _Wording(view), _comparisons(view)
    if others and not _sweeps_load(view):  # after an outage, the latency is mentioned only if a target leads in it
        latencies = others[-1]
        has_lead = any(len(each.entries) > len(each.leaders) == 1 for _, each in latencies)
        others = [latencies] if has_lead and latencies[0][1].metric == MEAN_LATENCY else others[:-1]
    return " ".join(wording.sentence(group) for group in [first, *others[:1]])


def remarks(view: ExperimentView) -> list[str]:
    """Return the sentences that limit a headline: who is not ranked, overloaded or not in a steady state."""
    if not any(point.usable for point in view.points):
        return []
    wording, comparisons = _Wording(view), [standings for _, standings in chain(*_comparisons(view))]
    ranked = [entry.point for standings in comparisons for entry in standings.entries]
    lists = {
        "Not ranked": [f"{wording.name(label)} ({why})" for label, why in _unranked(view, comparisons).items()],
        "Overloaded, so a lower rate may serve more": [wording.overload(each) for each in ranked if each.is_overloaded],
        "No steady state, so a longer warm-up may change the result": [
            wording.drift(point) for point in ranked if point.drift and not point.falls_behind
        ],
        "Compare these by their ratios, because their means cover different sittings": [
            wording.name(label) for label in view.labels if view.sittings_differ
        ],
    }
    return [f"{title}: {'; '.join(dict.fromkeys(items))}." for title, items in lists.items() if items]


def _unranked(view: ExperimentView, comparisons: Sequence[Standings]) -> dict[str, str]:
    """Return why each target is left out. A reason that holds in only some comparisons says in which."""
    reasons: dict[str, list[str]] = {}
    for standings in comparisons:
        if len(view.values) > 1:
            scope = "" if standings.value == "" else _scope(view, standings.value)
        else:
            scope = f"in {_METRIC_NAMES.get(standings.metric, 'disruption')}, "
        for label, reason in standings.unranked.items():
            is_general = all(each.unranked.get(label) == reason for each in comparisons)
            reasons.setdefault(label, []).append(reason if is_general else scope + reason)
    return {label: "; ".join(dict.fromkeys(texts)) for label, texts in reasons.items()}


def _points_at(view: ExperimentView, value: Scalar) -> list[PointView]:
    return [point for point in view.points if point.value == value]


def _scope(view: ExperimentView, *ends: Scalar) -> str:
    """Name one value of the axis, or the range between two."""
    value = " to ".join(map(str, ends))
    if view.axis not in LOAD_AXES:
        return f"at {view.axis_title} = {value}, "
    if view.axis.endswith("rate"):
        return f"at {' to '.join(number(float(end)) for end in ends)} operations/s, "
    plural = "s" * (ends != (1,))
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
        scope = "at the peak, "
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


def _best_and_worst(comparisons: Sequence[tuple[str, Standings]]) -> list[tuple[str, Standings]]:
    """Return the comparisons along an axis in which a single target did best and worst, in their order."""
    ranked = sorted((pair for pair in comparisons if pair[1].entries), key=lambda pair: pair[1].entries[0].value)
    # Where some values are ranked by latency and others by throughput, no figure is the best.
    if len(ranked) < 2 or len({standings.metric for _, standings in ranked}) > 1:
        return [comparisons[0], comparisons[-1]]
    return [pair for pair in comparisons if pair is ranked[0] or pair is ranked[-1]]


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

    def overload(self, point: PointView) -> str:
        """Name a point that did not keep up with its load."""
        served = number(point.served_share * point.offered)
        return f"{self.name(point.label)} ({served} of {number(point.offered)} operations/s)"

    def sentence(self, comparisons: Sequence[tuple[str, Standings]]) -> str:
        """Say who leads in a group of comparisons. Those with the same outcome share a clause."""
        is_alone = len(self._view.labels) == 1
        if is_alone and len(comparisons) > 2:
            comparisons = _best_and_worst(comparisons)
        stretches = [
            (text, list(group)) for text, group in groupby(comparisons, key=lambda pair: self._clause(pair[1]))
        ]
        if len(stretches) > 2:
            text = self._overall([standings for _, standings in comparisons])
        elif len(stretches) == 1 and not self._is_swept:
            text = stretches[0][0] + self._waits([standings for _, standings in comparisons])
        else:
            text = "; ".join(self._span(group) + clause for clause, group in stretches)
        # A target's name keeps its case.
        begins_with_name = text.startswith(tuple(self.name(label) + end for label in self._view.labels for end in " ,"))
        is_scoped = bool(comparisons[0][0]) and text.startswith(comparisons[0][0].partition("=")[0])
        return (text if begins_with_name and not is_scoped else text[0].upper() + text[1:]) + "."

    def _overall(self, comparisons: Sequence[Standings]) -> str:
        """Sum up too many outcomes to list. An undecided comparison is no change of the leader."""
        if all(each.doubt is not None for each in comparisons):
            return f"no target leads at any of the {len(comparisons)} points"
        decided = [each for each in comparisons if each.doubt is None]
        if len(clauses := {self._clause(each) for each in decided}) == 1 and all(each.others for each in decided):
            first = decided[0].entries[0].point.label
            never_trails = all(first in {entry.point.label for entry in each.leaders} for each in comparisons)
            if never_trails and not any(entry.point.harness_limited for entry in decided[0].others):
                return f"{clauses.pop()} at {len(decided)} of {len(comparisons)} points, and trails at none"
        return f"the outcome changes several times with {self._view.axis_title}"

    def _span(self, stretch: Sequence[tuple[str, Standings]]) -> str:
        """Return the scope of consecutive comparisons."""
        if len(stretch) == 1:
            return stretch[0][0]
        first, last = stretch[0][1].value, stretch[-1][1].value
        return stretch[0][0].removesuffix(_scope(self._view, first)) + _scope(self._view, first, last)

    def _clause(self, standings: Standings) -> str:
        entries, leaders, metric = standings.entries, standings.leaders, standings.metric
        if not leaders:
            return "nothing can be ranked"
        if len(entries) == 1:
            return f"{self._names(entries)} had {self._described(entries[0], metric)}"
        if metric in _METRIC_NAMES and any(entry.point.harness_limited for entry in entries[1:]):
            limited = self._names([entry for entry in entries if entry.point.harness_limited])
            return f"no winner can be named, because the load generator limited {limited}"
        within = f" in {_METRIC_NAMES[metric]}" if metric in _METRIC_NAMES else ""
        if standings.doubt is None:
            return f"{self._names(leaders)} {f'leads{within}' if within else 'is disrupted least'}"
        if standings.doubt == Doubt.EQUAL:
            return f"{self._names(leaders)} are {standings.doubt.value}{within or ' in disruption'}"
        among = f" among {self._names(leaders)}" if standings.others else ""
        reason = "" if standings.doubt == Doubt.NOISE else standings.doubt.value.removeprefix("undecided")
        return f"no clear winner{within}{among}{reason}"

    def _waits(self, comparisons: Sequence[Standings]) -> str:
        """Say how long the clients waited, if faults left no winner."""
        if any(each.metric not in WAIT_OF_SHARE or each.doubt in {None, Doubt.EQUAL} for each in comparisons):
            return ""
        waits_ms = [_wait_ms(entry.point, LONGEST_WAIT) for each in comparisons for entry in each.leaders]
        shortest, longest = duration_text(min(waits_ms)), duration_text(max(waits_ms))
        return (
            f": clients waited up to {longest}"
            if shortest == longest
            else f": the longest waits were {shortest} to {longest}"
        )

    def _names(self, entries: Sequence[Entry]) -> str:
        """Name targets in the order of the suite, so that their order claims nothing."""
        labels = {entry.point.label for entry in entries}
        if len(labels) > NAMED_TARGETS_MAX:
            total = len(self._view.labels)
            return f"all {total} targets" if len(labels) == total else f"{len(labels)} of the {total} targets"
        return _join([self.name(label) for label in self._view.labels if label in labels])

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


def _wait_ms(point: PointView, wait: Metric) -> float:
    return max(map(wait.of, point.usable))


def _wait_text(point: PointView, share: Metric) -> str:
    return f"(longest wait {duration_text(_wait_ms(point, WAIT_OF_SHARE[share]))})"


def _join(words: Sequence[str]) -> str:
    return " and ".join(filter(None, [", ".join(words[:-1]), words[-1]]))

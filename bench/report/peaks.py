"""Ranks the targets of a sweep of the load by their highest throughput.

Beyond the knee, an open loop's throughput can collapse. So a sweep of rates only brackets a target's peak: it lies
between the most that the target served and the next rate that overloaded it, or that broke the search's bound
on latency.
"""

from __future__ import annotations

import math
from itertools import takewhile

from bench.report.significance import THROUGHPUT, Contrast, Doubt, mean_of
from bench.report.standings import Standings, rank_points
from bench.report.views import SERVED_SHARE_MIN, ExperimentView, PointView


def peak_limit(view: ExperimentView, peak: PointView) -> float:
    """Return an upper bound on the peak of the target whose best point is ``peak``; infinity if there is none."""
    # A generator that could not offer one rate cannot offer a higher one either.
    offered = takewhile(lambda point: not (point.harness_limited and point.falls_behind), view.of(peak.label))
    rates = [point.offered for point in offered if point.is_overloaded or point.breaks_bound]
    return min((rate for rate in rates if rate > mean_of(peak, THROUGHPUT)), default=math.inf)


def rank_peaks(view: ExperimentView) -> Standings:
    """Rank each target's best point. In an open loop, a claim must hold wherever in its bracket each peak lies."""

    def within_brackets(one: PointView, other: PointView, found: Contrast) -> Contrast:
        if found.doubt == Doubt.OTHER_SITTING:
            return found
        lower, higher = sorted((one, other), key=lambda point: mean_of(point, THROUGHPUT))
        if mean_of(higher, THROUGHPUT) >= SERVED_SHARE_MIN * peak_limit(view, lower) and found.outcome != "equal":
            return found._replace(ratio=None)
        not_ahead = [lower] if found.doubt is None else [lower, higher]
        beyond = [
            point for peak in not_ahead for point in view.of(peak.label) if float(point.value) >= float(peak.value)
        ]
        if any(point.harness_limited for point in beyond):
            return Contrast("undecided", Doubt.CLIENT_BOUND)
        if any(point.fails_load for point in beyond):
            return Contrast("undecided", Doubt.FAILED_OPERATIONS)
        return Contrast("undecided", Doubt.SKIPPED_KNEE) if one.offered else found

    # A violation at any load disqualifies the target, and not only that point.
    peaks = [
        max(
            view.of(label),
            key=lambda point: (point.mark == "violation", not point.breaks_bound, mean_of(point, THROUGHPUT)),
        )
        for label in view.labels
    ]
    return rank_points(peaks, THROUGHPUT, qualify=within_brackets)

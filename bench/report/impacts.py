"""The effect of faults on a point's operations, over its repetitions: for all clients together, and by region."""

from __future__ import annotations

from collections.abc import Sequence
from statistics import fmean
from typing import Literal, TypeAlias

import msgspec

from bench.report.formatting import duration_text, percent_text
from bench.report.views import ExperimentView, PointView
from bench.results import RunResult
from bench.results.records import STALL_MARGIN_MS, FaultImpact

Clients: TypeAlias = Literal["all", "surviving", "lost"]
"""Selects clients by whether their region lost its replicas."""


class ImpactRow(msgspec.Struct, frozen=True, kw_only=True):
    """One region of one point. The fields are means of `FaultImpact`'s, except that the longest wait is a maximum."""

    point: PointView
    region: str
    share: float
    delayed_share: float
    failed_share: float
    threshold_ms: float
    longest_wait_ms: float
    disrupted_s: float

    @property
    def recovery_ms(self) -> float | None:
        """The point's `recovery_ms`, which is the same for all regions."""
        return recovery_ms(self.point)

    @property
    def title(self) -> str:
        """The region's name, marked if it was lost."""
        return region_title(self.region, [self.point])

    @property
    def text(self) -> str:
        """The row as a sentence that begins with the target."""
        where = f"in {self.title}, " if self.region else ""
        longest = f"the longest wait was {duration_text(self.longest_wait_ms)}"
        if not (self.delayed_share or self.failed_share):
            return f"{self.point.label}: {where}no operation was delayed or failed; {longest}"
        stalled = f", which stalled the clients for {percent_text(self.share)} of the time"
        return (
            f"{self.point.label}: {where}{percent_text(self.delayed_share)} of the operations were delayed and "
            f"{percent_text(self.failed_share)} failed within {self.disrupted_s:.1f} s"
            f"{stalled if is_closed_loop(self.point) else ''}; {longest}"
        )


def has_impacts(view: ExperimentView) -> bool:
    """Return True if every run with measurements has recorded the impact of its faults."""
    runs = [run for run in view.runs if run.usable]
    return bool(runs) and all(run.impacts for run in runs)


def is_closed_loop(point: PointView) -> bool:
    """Return True if the point's `FaultImpact.share` is one of time, and not of operations."""
    return any(impact.time_share is not None for run in point.usable for impact in run.impacts)


def lost_regions(points: Sequence[PointView]) -> list[str]:
    """Return the client regions that were lost; none unless every run has both lost and surviving ones."""
    runs = [run for point in points for run in point.usable]
    if not all(impacts_on(run, "lost") and impacts_on(run, "surviving") for run in runs):
        return []
    return list(dict.fromkeys(impact.region for run in runs for impact in impacts_on(run, "lost")))


def region_title(region: str, points: Sequence[PointView]) -> str:
    """Return a region's name, marked if the runs of these points lost it."""
    lost = [region in run.lost_regions for point in points for run in point.usable]
    return f"{region} (lost{'' if all(lost) else ' in some runs'})" if any(lost) else region


def impacts_on(run: RunResult, clients: Clients) -> list[FaultImpact]:
    """Return the impact on each region of these clients."""
    lost = run.lost_regions
    return [impact for impact in run.impacts if clients in {"all", "lost" if impact.region in lost else "surviving"}]


def affected_share(run: RunResult, clients: Clients = "all") -> float:
    """Return `FaultImpact.share` over the clients' regions, each weighted by its share of the clients."""
    impacts = impacts_on(run, clients)
    return fmean(
        [impact.share for impact in impacts], [run.client_shares.get(impact.region, 1.0) for impact in impacts]
    )


def longest_wait_ms(run: RunResult, clients: Clients = "all") -> float:
    """Return the longest time that a client waited. Runs of 0.6.0 and earlier have only a lower bound for it."""
    if run.impacts:
        return max(impact.longest_wait_ms for impact in impacts_on(run, clients))

    return max(run.summary.max_ms, 1e3 * (run.summary.waiting_s or 0.0))


def hides_waits(run: RunResult) -> bool:
    """Return True if a closed loop's latencies lack its longest wait, which failed or ended after the measurement."""
    is_closed = any(impact.time_share is not None for impact in run.impacts)
    return is_closed and longest_wait_ms(run) > run.summary.max_ms + STALL_MARGIN_MS


def recovery_ms(point: PointView) -> float | None:
    """Return the longest time until the cluster could commit again; None unless every repetition has one."""
    times_ms = [run.recovery_ms for run in point.usable if run.recovery_ms is not None]
    return max(times_ms) if times_ms and len(times_ms) == len(point.usable) else None


def impact_rows(point: PointView) -> list[ImpactRow]:
    """Return a row for each client region; none if the impact was not recorded."""
    by_region: dict[str, list[FaultImpact]] = {}
    for run in point.usable:
        for impact in run.impacts:
            by_region.setdefault(impact.region, []).append(impact)
    return [_row(point, region, impacts) for region, impacts in by_region.items()]


def _row(point: PointView, region: str, impacts: Sequence[FaultImpact]) -> ImpactRow:
    return ImpactRow(
        point=point,
        region=region,
        share=fmean(impact.share for impact in impacts),
        delayed_share=fmean(impact.delayed / max(1, impact.operations) for impact in impacts),
        failed_share=fmean(impact.failed / max(1, impact.operations) for impact in impacts),
        threshold_ms=fmean(impact.threshold_ms for impact in impacts),
        longest_wait_ms=max(impact.longest_wait_ms for impact in impacts),
        disrupted_s=fmean(impact.disrupted_s for impact in impacts),
    )

"""The table of each replica's share of the requests, which shows how evenly the load was spread."""

from __future__ import annotations

from collections import Counter
from typing import Final

from bench.report.views import ExperimentView, PointView

SHARE_TITLES: Final = ("target", "share of the requests, by replica")
SHARE_NOTE: Final = "Of all repetitions together. A leader may differ between them."


def request_shares(point: PointView) -> dict[int | str, float]:
    """Return each replica's fraction of the operations that the replicas took from clients; none if unknown.

    Where the replicas' counters cannot be read, it is each endpoint's fraction of what the generators sent.
    """
    counts = Counter[int | str]()
    for run in point.usable:
        counts.update(run.requests_sent)
        counts.update({each.replica: each.requests for each in run.resources if each.requests is not None})
    return {replica: count / counts.total() for replica, count in sorted(counts.items())} if counts.total() else {}


def share_rows(view: ExperimentView) -> list[tuple[str, ...]]:
    """Return the `SHARE_TITLES` of each point that has several replicas, or whose generators chose the endpoints."""
    return [
        (
            f"{point.label} at {point.value}" if len(view.values) > 1 else point.label,
            ", ".join(f"{replica}: {share:.0%}" for replica, share in shares.items()),
        )
        for point in view.points
        if len(shares := request_shares(point)) > 1 or any(run.requests_sent for run in point.usable)
    ]

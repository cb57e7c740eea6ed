"""The sequential requests that each call of a workload makes, without contention and on a warm connection.

``make counts`` rewrites the counts, and ``python -m tests.unit.bench.advisor.metered_calls`` prints the times.
"""

from __future__ import annotations

from collections.abc import Mapping
from statistics import fmean
from typing import Final, NamedTuple

from bench.model.request_latency import RequestLatency
from bench.workloads.config import WRITING

MESSAGE_MS: Final = 0.4
"""Time to send, receive and handle a message between two lightly loaded processes."""


class CallCost(NamedTuple):
    """Sequential requests by kind, and the time that the call takes on one replica on loopback, without its syncs."""

    writes: float = 0
    reads: float = 0
    local_reads: float = 0
    loopback_ms: float = 0.0

    @property
    def trips(self) -> float:
        """Round trips to any replica."""
        return self.writes + self.reads + self.local_reads

    def latency_ms(self, requests: RequestLatency) -> float:
        """Return the call's latency for a client with these request latencies."""
        rounds_ms = self.writes * requests.write_ms + self.reads * requests.read_ms
        work_ms = max(0.0, self.loopback_ms - 2 * MESSAGE_MS * self.trips)
        return rounds_ms + self.local_reads * requests.local_read_ms + work_ms


COSTS: Final[Mapping[str, CallCost]] = {
    **dict.fromkeys(WRITING - {"update"}, CallCost(writes=1)),
    **dict.fromkeys(("read", "scan", "list-runs"), CallCost(reads=1)),
    "update": CallCost(writes=1, reads=1),
    "start_run": CallCost(3, 0, 6, 32.9),
    "end_run": CallCost(2, 0, 5, 16.4),
    "log_metrics": CallCost(1, 0, 1, 4.3),
    "log_model": CallCost(1, 0, 6, 16.9),
    "set_alias": CallCost(1, 0, 1, 2.5),
    "resolve_alias": CallCost(0, 1, 3, 2.2),
    "search_runs": CallCost(0, 1, 11, 12.8),
    "get_run": CallCost(0, 1, 0, 1.3),
    "read_metric": CallCost(0, 1, 2, 3.5),
    "lineage": CallCost(0, 1, 7, 4.4),
    "mlflow_start_run": CallCost(2, 0, 3, 7.0),
    "mlflow_end_run": CallCost(1, 0, 4, 8.6),
    "mlflow_log_metrics": CallCost(1, 0, 2, 5.7),
    "mlflow_set_alias": CallCost(1, 0, 7, 8.2),
    "mlflow_resolve_alias": CallCost(0, 1, 6, 6.4),
    "mlflow_search_runs": CallCost(0, 1, 11, 13.9),
    "mlflow_get_run": CallCost(0, 1, 2, 5.3),
    "mlflow_read_metric": CallCost(0, 1, 2, 5.6),
    "console_runs": CallCost(0, 1, 17, 30.3),
    "console_run": CallCost(0, 1, 4, 8.9),
    "console_curves": CallCost(0, 1, 3, 6.9),
    "console_models": CallCost(0, 1, 11, 10.2),
}


def mean_cost(shares: Mapping[str, float]) -> CallCost:
    """Return a call whose latency is the mean of a mix of calls."""
    weights, costs = list(shares.values()), [COSTS[call] for call in shares]
    loopback_ms = [max(cost.loopback_ms, 2 * MESSAGE_MS * cost.trips) for cost in costs]
    writes, reads, local_reads, _ = (fmean(column, weights) for column in zip(*costs, strict=True))
    return CallCost(writes, reads, local_reads, fmean(loopback_ms, weights))

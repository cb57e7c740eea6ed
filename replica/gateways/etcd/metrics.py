"""The replica's metrics under etcd's names, so that etcd's alert rules and dashboards keep working.

A series is exported only where Synod measures the same quantity.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from replica.node.telemetry.metrics import NodeMetrics, exported_name

from .maintenance import VERSION

GAUGES: Final = {
    "etcd_server_has_leader": ("has_leader",),
    "etcd_server_is_leader": ("nominal_leader",),
    "etcd_server_proposals_committed_total": ("decided",),
    "etcd_server_proposals_applied_total": ("applied",),
    "etcd_server_proposals_pending": ("protocol_queued", "protocol_in_flight"),
    "etcd_disk_wal_write_bytes_total": ("log_bytes_written",),
    "etcd_mvcc_db_total_size_in_bytes": ("state_bytes",),
    "etcd_mvcc_db_total_size_in_use_in_bytes": ("state_bytes",),
    "etcd_debugging_mvcc_watcher_total": ("watches",),
    "etcd_debugging_mvcc_slow_watcher_total": ("watches_behind",),
}
"""Each of etcd's gauges is the sum of these gauges of the replica. etcd ends the names of some gauges in ``_total``."""


class EtcdMetrics(Collector):
    """A Prometheus collector of the ``etcd_*`` series. Scrapes may come from any thread."""

    def __init__(self, metrics: NodeMetrics, logins: Mapping[str, int] | None = None) -> None:
        self._logins = logins or {"OK": 0}
        self._metrics = metrics

    def collect(self) -> Iterator[Metric]:
        """Build the metric families."""
        metrics = self._metrics
        if gauges := metrics.gauges:
            for name, sources in GAUGES.items():
                text = " plus ".join(map(exported_name, sources))
                yield GaugeMetricFamily(name, f"The same as {text}.", value=sum(gauges[each] for each in sources))
        yield CounterMetricFamily(
            "etcd_server_leader_changes_seen",
            "Leader changes observed, excluding those to no leader.",
            value=metrics.leaders_seen,
        )
        yield CounterMetricFamily(
            "etcd_server_proposals_failed",
            "The same as synod_operations_refused_total.",
            value=metrics.operations_refused,
        )
        yield metrics.sync_seconds.family("etcd_disk_wal_fsync_duration_seconds", "The same as synod_sync_seconds.")
        version = GaugeMetricFamily("etcd_server_version", "The etcd API version served.", labels=["server_version"])
        version.add_metric([VERSION], 1)
        yield version
        labels = ["grpc_code", "grpc_method", "grpc_service", "grpc_type"]
        handled = CounterMetricFamily("grpc_server_handled", "Logins through etcd's API, by outcome.", labels=labels)
        for code, count in self._logins.items():
            handled.add_metric([code, "Authenticate", "etcdserverpb.Auth", "unary"], count)
        yield handled

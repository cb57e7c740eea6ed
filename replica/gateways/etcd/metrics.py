"""The replica's metrics under etcd's names, so that etcd's alert rules and dashboards keep working.

A series is exported only where Synod measures the same quantity.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from replica.node.telemetry.metrics import NodeMetrics, exported_name
from replica.node.telemetry.request_metrics import MethodMetrics
from replica.wire.etcd import rpc_pb2 as pb

from .maintenance import VERSION
from .ranges import to_etcd_revision
from .services import Method

GAUGES: Final = {
    "etcd_server_has_leader": ("has_leader",),
    "etcd_server_is_leader": ("nominal_leader",),
    "etcd_server_proposals_committed_total": ("decided",),
    "etcd_server_proposals_applied_total": ("applied",),
    "etcd_server_proposals_pending": ("protocol_queued", "protocol_in_flight"),
    "etcd_server_quota_backend_bytes": ("state_capacity_bytes",),
    "etcd_disk_wal_write_bytes_total": ("log_bytes_written",),
    "etcd_mvcc_db_total_size_in_bytes": ("state_file_bytes",),
    "etcd_mvcc_db_total_size_in_use_in_bytes": ("state_bytes",),
    "etcd_debugging_mvcc_keys_total": ("keys",),
    "etcd_debugging_mvcc_watcher_total": ("watches",),
    "etcd_debugging_mvcc_slow_watcher_total": ("watches_behind",),
}
"""Each of etcd's gauges is the sum of these gauges of the replica. etcd ends the names of some gauges in ``_total``."""

_CALL_LABELS: Final = ("grpc_method", "grpc_service", "grpc_type")
_EXAMPLE: Final = Method("etcdserverpb.KV", "Range", pb.RangeRequest, print)


class EtcdMetrics(Collector):
    """A Prometheus collector of the ``etcd_*`` and ``grpc_*`` series. Scrapes may come from any thread."""

    def __init__(self, metrics: NodeMetrics, methods: Sequence[Method] = (_EXAMPLE,)) -> None:
        self._methods = methods
        self._metrics = metrics

    def collect(self) -> Iterator[Metric]:
        """Build the metric families."""
        metrics = self._metrics
        yield from self._collect_gauges()
        for name, text, value in (
            ("server_leader_changes_seen", "Leader changes, excluding those to no leader.", metrics.leaders_seen),
            ("server_proposals_failed", "The same as synod_operations_refused_total.", metrics.operations_refused),
            ("debugging_server_lease_expired", "The same as synod_leases_expired_total.", metrics.leases_expired),
            ("network_client_grpc_received_bytes", "HTTP/2 bytes from all clients.", metrics.client_traffic.received),
            ("network_client_grpc_sent_bytes", "HTTP/2 bytes to all clients.", metrics.client_traffic.sent),
        ):
            yield CounterMetricFamily(f"etcd_{name}", text, value=value)
        yield metrics.sync_seconds.family("etcd_disk_wal_fsync_duration_seconds", "The same as synod_sync_seconds.")
        yield metrics.checkpoint_seconds.family(
            "etcd_disk_backend_commit_duration_seconds", "The same as synod_state_commit_seconds."
        )
        version = GaugeMetricFamily("etcd_server_version", "The etcd API version served.", labels=["server_version"])
        version.add_metric([VERSION], 1)
        yield version
        yield from self._collect_peers()
        yield from self._collect_calls()

    def _collect_gauges(self) -> Iterator[Metric]:
        if not (gauges := self._metrics.gauges):
            return
        for name, sources in GAUGES.items():
            if all(each in gauges for each in sources):
                text = " plus ".join(map(exported_name, sources))
                yield GaugeMetricFamily(name, f"The same as {text}.", value=sum(gauges[each] for each in sources))
        yield GaugeMetricFamily(
            "etcd_debugging_mvcc_current_revision",
            "The current revision, as etcd's clients see it.",
            value=to_etcd_revision(int(gauges["revision"])),
        )
        yield CounterMetricFamily(
            "etcd_network_peer_received_bytes", "Bytes received from all peers.", value=gauges["peer_bytes_received"]
        )

    def _collect_peers(self) -> Iterator[Metric]:
        sent = CounterMetricFamily("etcd_network_peer_sent_bytes", "Bytes sent to a peer.", labels=["To"])
        failures = CounterMetricFamily(
            "etcd_network_peer_sent_failures", "Messages dropped because a peer's link was down or full.", labels=["To"]
        )
        round_trips = HistogramMetricFamily(
            "etcd_network_peer_round_trip_time_seconds", "Round-trip times to a peer.", labels=["To"]
        )
        for replica, peer in sorted(self._metrics.peers.items()):
            member = [f"{replica:x}"]
            sent.add_metric(member, peer.sent_bytes)
            failures.add_metric(member, peer.dropped_messages)
            round_trips.add_metric(member, *peer.round_trip_seconds.buckets())
        yield from (sent, failures, round_trips)

    def _collect_calls(self) -> Iterator[Metric]:
        started = CounterMetricFamily(
            "grpc_server_started", "Calls of etcd's API. A unary one counts when it ends.", labels=_CALL_LABELS
        )
        handled = CounterMetricFamily(
            "grpc_server_handled", "Finished calls of etcd's API, by outcome.", labels=["grpc_code", *_CALL_LABELS]
        )
        latency = HistogramMetricFamily(
            "grpc_server_handling_seconds", "Latency of the unary calls of etcd's API.", labels=_CALL_LABELS
        )
        for method in self._methods:
            calls = self._metrics.requests.methods.get(f"/{method.service}/{method.name}") or MethodMetrics()
            kind = "bidi_stream" if method.takes_stream else "server_stream" if method.streams else "unary"
            labels = [method.name, method.service, kind]
            errors = {"UNAVAILABLE": 0} | dict(calls.errors)  # so that the panel of failures shows 0, and not "no data"
            finished = calls.finished
            started.add_metric(labels, calls.streams_opened if method.streams else finished)
            handled.add_metric(["OK", *labels], calls.succeeded)
            for code, count in sorted(errors.items()):
                handled.add_metric([_to_go_name(code), *labels], count)
            if not method.streams:
                latency.add_metric(labels, *calls.seconds.buckets())
        yield from (started, handled, latency)


def _to_go_name(code: str) -> str:
    """Spell a status code as gRPC for Go does, which etcd's rules match."""
    return code.title().replace("_", "").replace("Cancelled", "Canceled")

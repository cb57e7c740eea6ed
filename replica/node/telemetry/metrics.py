"""A replica's Prometheus metrics: counters, histograms and gauges, with their help texts.

The main loop increments plain integers, once per iteration and never per command. Metric families are built at scrape
time. Each replica has its own registry, so that several can run in one process.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from replica.consensus.notices import CampaignCause, StepDownCause
from replica.kv.operations import Quota
from replica.rpc.link import Traffic

from .health_state import HealthState
from .histogram import Histogram
from .peer_metrics import PeerMetrics
from .request_metrics import RequestMetrics
from .stages import STAGES, StageTracer

__all__ = ["GAUGES", "NodeMetrics"]

PREFIX: Final = "synod_"

SECONDS: Final = (0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5)
SIZES: Final = (1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024, 2048, 4096, 8192)


GAUGES: Final = {
    "ready": "1 if linearizable commands can be served, here or through the leader.",
    "leading": "1 if this replica is the leader.",
    "has_leader": "1 if this replica knows a leader and is not cut off from it, or serves without one.",
    "nominal_leader": "1 on the leader or, if the protocol has none, on the reachable member with the lowest id.",
    "sync_stall_seconds": "Age of the log sync in progress.",
    "disk_free_bytes": "Free space in the data directory's file system.",
    "apply_lag_seconds": "How long the oldest decided position has waited to be applied; 0 without a total order.",
    "damaged": "1 if this replica has stopped serving because its state is corrupt or has diverged.",
    "replicas_differing": "Members whose state differed from others' in the last consistency check.",
    "resting": "1 while this replica is paused for low disk space.",
    "backup_timestamp_seconds": "Unix time of the last complete backup that was reported here; 0 if none was.",
    "epoch": "Current configuration epoch.",
    "feature_level": "Feature level of the cluster, as this replica knows it.",
    "feature_level_held": "Feature level at which the operator holds the cluster; 0 without a hold.",
    "feature_level_supported": "Highest feature level that this release supports.",
    "applied": "Last applied log position.",
    "revision": "Current revision of the store.",
    "compacted": "Oldest revision that can be read.",
    "decided": "Last log position known to be decided.",
    "log_first": "First position that the log still holds.",
    "snapshot_frontier": "Last log position covered by the snapshot.",
    "log_bytes": "Bytes in use in the log's LMDB environment.",
    "log_tail_bytes": "Bytes of log records in the write-ahead log that are not checkpointed yet.",
    "log_take_overs": "Checkpoints of the write-ahead log into LMDB.",
    "log_take_over_seconds": "Time spent checkpointing the write-ahead log, apart from commits.",
    "state_bytes": "Bytes in use by the state.",
    "state_file_bytes": "Bytes of the state on disk, with the free pages that defragmenting gives back.",
    "state_capacity_bytes": "Size of the state at which its map or the disk is so full that writes are refused.",
    "keys": "Live keys, without the system's. It is missing without a total order.",
    "peers_connected": "Peers that this replica can send to.",
    "members_to_replace": "Members whose data directory is known to have been rolled back to an older copy.",
    "peer_messages_dropped": "Messages to peers that were dropped because the link was down or full.",
    "sessions": "Client sessions in the replicated state.",
    "sessions_attached": "Open streams of native clients and of replicas. etcd clients are not counted.",
    "operations_in_flight": "Unanswered write operations in sessions. A lone etcd put at the leader may use none.",
    "bytes_in_flight": "Payload bytes of unanswered write operations.",
    "reads_waiting": "Native reads that wait for a grant, the state or a slice. etcd clients' reads are not counted.",
    "response_bytes": "Memory reserved for responses to large reads.",
    "sliced_jobs": "Large reads and background jobs that wait for their next slice.",
    "unsynced_bytes": "Estimated size of the peer messages and log writes that wait for the disk.",
    "received_waiting": "Peer messages queued for the main loop.",
    "protocol_queued": "Commands queued inside the protocol.",
    "protocol_in_flight": "Log positions that are proposed but not decided.",
    "groups_in_flight": "Write groups that are being committed to disk.",
    "cpu_seconds": "CPU time used by this process.",
    "resident_bytes": "Resident memory of this process.",
    "log_bytes_written": "Bytes of records committed to the log.",
    "log_syncs": "Group commits of the log.",
    "peer_bytes_sent": "Bytes sent to peers.",
    "peer_frames_sent": "Frames sent to peers.",
    "peer_messages_sent": "Messages sent to peers.",
    "peer_bytes_received": "Bytes received from peers.",
    "peer_frames_received": "Frames received from peers.",
    "peer_messages_received": "Messages received from peers.",
    "leases": "Leases in the replicated state.",
    "watches": "Open watches on this replica.",
    "watches_behind": "Watches that are catching up from history.",
    "watch_bytes_untaken": "Bytes of watch events queued for clients.",
    "sync_inline": "1 if log syncs run on the event loop, 0 if on the writer thread.",
}
"""Help text of each sampled value."""

RUNNING_TOTALS: Final = {
    "log_take_overs": "log_taken_over",
    "log_take_over_seconds": "log_taking_over_seconds",
    "peer_messages_dropped": "peer_dropped_messages",
    "cpu_seconds": "processor_seconds",
    "log_bytes_written": "log_written_bytes",
    "log_syncs": "log_flushes",
    "peer_bytes_sent": "peer_sent_bytes",
    "peer_frames_sent": "peer_sent_frames",
    "peer_messages_sent": "peer_sent_messages",
    "peer_bytes_received": "peer_received_bytes",
    "peer_frames_received": "peer_received_frames",
    "peer_messages_received": "peer_received_messages",
}
"""The sampled values that only grow, and the names under which they are exported as counters."""


class NodeMetrics(Collector):
    """The metrics of one replica. Scrapes run on another thread, so mappings are replaced and never mutated."""

    def __init__(self) -> None:
        self.gauges: Mapping[str, float] = {}
        """The latest sample of `GAUGES`; empty before the first."""
        self.health = HealthState()
        self.certificate_expiry: Mapping[tuple[str, str], float] = {}
        """Unix time by listener and certificate."""
        self.quotas: Sequence[Quota] = ()
        self.iterations = 0
        self.events = 0
        self.operations_proposed = 0
        self.operations_applied = 0
        self.operations_refused = 0
        self.refusals = 0
        self.reads_served = 0
        self.reads_by_method: Counter[str] = Counter(local=0)
        self.checkpoints = 0
        self.snapshots_taken = 0
        self.snapshots_installed = 0
        self.protocol_switches = 0
        self.protocol = ""
        """The name of the current protocol; empty while the replica waits to join."""
        self.scrubs = 0
        self.leader_changes = 0
        self.leaders_seen = 0
        """Like `leader_changes`, without the changes to no leader."""
        self.elections_won = Counter(dict.fromkeys(map(str, CampaignCause), 0))
        self.step_downs = Counter(dict.fromkeys(map(str, StepDownCause), 0))
        self.leases_expired = 0
        self.requests = RequestMetrics()
        self.sessions_opened = 0
        self.sessions_closed_slow = 0
        self.access_denied = 0
        self.watches_opened = 0
        self.watches_ended_slow = 0
        self.iteration_seconds = Histogram(SECONDS)
        self.sync_seconds = Histogram(SECONDS)
        self.checkpoint_seconds = Histogram(SECONDS)
        self.proposed_per_iteration = Histogram(SIZES)
        self.applied_per_iteration = Histogram(SIZES)
        self.loop_lag_seconds = Histogram(SECONDS)
        self.slice_records = Histogram(SIZES[5:])
        self.stages = StageTracer()
        self.counted: Mapping[str, int] = {}
        """The protocol's own counters."""
        self.round_trips: Mapping[int, float] = {}
        """Smoothed round-trip time by peer, in seconds."""
        self.peers: Mapping[int, PeerMetrics] = {}
        self.client_traffic = Traffic()
        self.registry = CollectorRegistry(auto_describe=False)
        self.registry.register(self)
        ProcessCollector(registry=self.registry)

    def fold(self) -> None:
        """Fold the histograms' buffers, which would grow without bound if there were no scrapes."""
        per_iteration = (
            self.iteration_seconds,
            self.sync_seconds,
            self.checkpoint_seconds,
            self.proposed_per_iteration,
            self.applied_per_iteration,
        )
        for histogram in (*per_iteration, *self.stages.histograms.values()):
            histogram.fold()

    def values(self) -> dict[str, float]:
        """Return all unlabelled samples, for the log."""
        return {
            sample.name.removeprefix(PREFIX): round(sample.value, 6)
            for family in self.collect()
            for sample in family.samples
            if not sample.labels
        }

    def collect(self) -> Iterator[Metric]:
        """Build the metric families."""
        for name, text, value in (
            ("turns", "Iterations of the main loop.", self.iterations),
            ("events", "Events processed by the protocol.", self.events),
            ("operations_proposed", "Operations proposed to the protocol.", self.operations_proposed),
            ("operations_applied", "Operations applied to the state.", self.operations_applied),
            ("operations_refused", "Operations rejected before or after being proposed.", self.operations_refused),
            ("refusals", "Clients' requests refused for a limit, an overload or a lack of space.", self.refusals),
            ("reads_served", "Reads answered.", self.reads_served),
            ("log_commits", "Group commits of the log.", self.sync_seconds.count),
            ("state_commits", "Checkpoints of the state.", self.checkpoints),
            ("snapshots_taken", "Snapshots taken of the local state.", self.snapshots_taken),
            ("snapshots_installed", "Snapshots fetched from a peer and installed.", self.snapshots_installed),
            ("protocol_switches", "Protocol switches that this replica has followed.", self.protocol_switches),
            ("scrubs", "Completed checksum verifications of the whole state.", self.scrubs),
            ("leader_changes", "Leader changes observed, including to no leader.", self.leader_changes),
            ("leases_expired", "Leases that this replica revoked because they had expired.", self.leases_expired),
            ("sessions_attached_ever", "Client streams that completed the handshake.", self.sessions_opened),
            ("access_denied", "Requests denied for their credentials or rights.", self.access_denied),
            ("sessions_closed_slow", "Streams closed because the client read too slowly.", self.sessions_closed_slow),
            ("watches_opened", "Watches opened.", self.watches_opened),
            ("watches_ended_slow", "Watches ended because the client read too slowly.", self.watches_ended_slow),
        ):
            yield CounterMetricFamily(PREFIX + name, text, value=float(value))
        for name, text, histogram in (
            ("turn_seconds", "Duration of a main loop iteration.", self.iteration_seconds),
            ("sync_seconds", "Duration of a group commit of the log.", self.sync_seconds),
            ("state_commit_seconds", "Duration of the commit that ends a checkpoint.", self.checkpoint_seconds),
            ("proposed_per_turn", "Operations proposed per main loop iteration.", self.proposed_per_iteration),
            ("applied_per_turn", "Operations applied per main loop iteration.", self.applied_per_iteration),
            ("event_loop_lag_seconds", "Delay of an event loop timer, sampled at 10 Hz.", self.loop_lag_seconds),
            ("slice_records", "Records (or 4 KiB of data) read or written per slice.", self.slice_records),
        ):
            yield histogram.family(PREFIX + name, text)
        for name, stage in self.stages.histograms.items():
            yield stage.family(f"synod_stage_{name}_seconds", f"Latency of sampled commands: {STAGES[name]}.")
        links = GaugeMetricFamily(
            "synod_peer_round_trip_seconds", "Smoothed round-trip time to a peer, with injected delay.", labels=["peer"]
        )
        for peer, seconds in sorted(self.round_trips.items()):
            links.add_metric([str(peer)], seconds)
        yield links
        info = GaugeMetricFamily("synod_protocol_info", "1 for the current consensus protocol.", labels=["protocol"])
        if self.protocol:
            info.add_metric([self.protocol], 1.0)
        yield info
        counters = sorted(self.counted.items())
        counted = CounterMetricFamily("synod_protocol_counted", "Protocol-specific counters.", labels=["what"])
        for what, number in counters:
            counted.add_metric([what], float(number))
        yield counted
        reads = CounterMetricFamily("synod_read_batches", "Native clients' read batches, by method.", labels=["method"])
        for method, number in sorted(self.reads_by_method.items()):
            reads.add_metric([method], float(number))
        yield reads
        yield from self.requests.collect()
        yield from self._collect_elections()
        yield from self._collect_health()
        yield from self._collect_quotas()
        # The sample is stale while the event loop is blocked.
        gauges = {**self.gauges, "ready": not self.health.why_not_ready()} if self.gauges else {}
        for name, gauge in gauges.items():
            text = GAUGES[name]
            if total := RUNNING_TOTALS.get(name):
                yield CounterMetricFamily(PREFIX + total, text, value=float(gauge))
            else:
                yield GaugeMetricFamily(PREFIX + name, text, value=float(gauge))
        for what, number in counters:
            text = f"The protocol-specific counter {what}, as a gauge."
            yield GaugeMetricFamily(f"synod_protocol_{what}", text, value=float(number))

    def _collect_elections(self) -> Iterator[Metric]:
        for name, text, counts in (
            ("elections_won", "Leader changes to this replica, by the cause of its campaign.", self.elections_won),
            ("step_downs", "Leaderships that this replica gave up or lost, by cause.", self.step_downs),
        ):
            family = CounterMetricFamily(PREFIX + name, text, labels=["cause"])
            for cause, count in dict(counts).items():
                family.add_metric([cause], count)
            yield family

    def _collect_quotas(self) -> Iterator[Metric]:
        text = "A quota's limit. The prefix is empty for the whole store."
        limit = GaugeMetricFamily("synod_quota_limit_bytes", text, labels=["prefix"])
        used = GaugeMetricFamily("synod_quota_used_bytes", "Live keys and values under a quota.", labels=["prefix"])
        for quota in self.quotas:
            prefix = quota.prefix.replace(b"\\", b"\\\\").decode(errors="backslashreplace")  # labels must differ
            limit.add_metric([prefix], quota.limit_bytes)
            used.add_metric([prefix], quota.used_bytes)
        yield limit
        yield used

    def _collect_health(self) -> Iterator[Metric]:
        text = "Result of a health check: 0 passes, 1 is a warning, 2 keeps the replica from serving."
        health = GaugeMetricFamily("synod_health", text, labels=["check"])
        for check, level in self.health.levels().items():
            health.add_metric([check.value], level)
        yield health
        expiry = GaugeMetricFamily(
            "synod_certificate_expiry_timestamp_seconds",
            "When a listener's leaf, intermediate or CA certificate expires, in Unix time.",
            labels=["listener", "certificate"],
        )
        for labels, timestamp in self.certificate_expiry.items():
            expiry.add_metric(labels, timestamp)
        yield expiry


def exported_name(sampled: str) -> str:
    """Return the name of the metric that has a sampled value."""
    return f"{PREFIX}{RUNNING_TOTALS[sampled]}_total" if sampled in RUNNING_TOTALS else PREFIX + sampled

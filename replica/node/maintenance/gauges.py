"""Samples a replica's gauges on the event loop, for scrapes that run on another thread."""

from __future__ import annotations

import resource
import time
from contextlib import suppress
from pathlib import Path

from replica.consensus.frontiers import reach
from replica.kv.features import SUPPORTED_LEVEL
from replica.kv.layout import CorruptState
from replica.kv.ranges import count_live
from replica.node.availability import Condition
from replica.node.cluster.links import PeerLinks
from replica.node.engine import Engine
from replica.node.persistence.replica_storage import ReplicaStorage
from replica.node.telemetry.peer_metrics import PeerMetrics
from replica.system.platforms import peak_resident_bytes

from .consistency_check import ConsistencyChecker
from .health_monitor import HealthMonitor
from .reachability import nominal_leader

__all__ = ["sample_gauges"]


def sample_gauges(
    engine: Engine, disk: ReplicaStorage, links: PeerLinks, checker: ConsistencyChecker, monitor: HealthMonitor
) -> None:
    """Replace the gauge values in ``engine.metrics``. `replica.node.telemetry.metrics.GAUGES` describes them."""
    status, manifest = engine.driver.status(), engine.driver.manifest
    machine, sessions, metrics = engine.state.machine, engine.sessions, engine.metrics
    peers, inbound = links.transport.peers(), links.transport.inbound
    outbound = [peer.counters for peer in peers.values()]
    written, log, state = disk.writer.statistics, disk.storage.log, disk.storage.state
    metrics.peers = {replica: metrics.peers.get(replica) or PeerMetrics() for replica in peers}
    for replica, peer in peers.items():
        metrics.peers[replica].sample(peer)
    metrics.round_trips = {peer: link.round_trip_s for peer, link in peers.items() if link.round_trip_s is not None}
    metrics.counted = dict(status.counters)
    metrics.protocol = manifest.configuration.protocol
    metrics.certificate_expiry = {
        (check.listener, role): certificate.not_after
        for check in monitor.certificates
        for role, certificate in check.in_use(time.time()).items()
    }
    if engine.state.ordered is not None:
        metrics.quotas = [record.describe() for record in engine.state.history.quotas.in_order()]
    leader = nominal_leader(engine, links.transport)
    metrics.gauges = {
        "ready": not engine.health.why_not_ready(),
        "leading": status.leader == engine.config.replica,
        "has_leader": bool(leader) and Condition.ISOLATED not in engine.availability,
        "nominal_leader": leader == engine.config.replica,
        "sync_stall_seconds": disk.writer.pending_s,
        "disk_free_bytes": disk.storage.space.free_bytes,
        "backup_timestamp_seconds": disk.storage.directory.backup_time,
        "apply_lag_seconds": monitor.apply_lag.lag_s,
        "damaged": Condition.DAMAGED in engine.availability,
        "replicas_differing": len(checker.result.differing) if checker.result else 0,
        "resting": Condition.LOW_DISK in engine.availability,
        "epoch": engine.driver.epoch,
        "feature_level": engine.features.level,
        "feature_level_held": engine.features.held,
        "feature_level_supported": SUPPORTED_LEVEL,
        "applied": engine.state.progress,
        "revision": machine.revision,
        "compacted": machine.compacted,
        "decided": reach(status.decided),
        "log_first": status.log_first,
        "snapshot_frontier": reach(manifest.frontier) if manifest.snapshot else 0,
        "log_bytes": log.usage().used_bytes,
        "log_tail_bytes": log.pending_bytes,
        "log_take_overs": log.checkpoints.count,
        "log_take_over_seconds": log.checkpoints.seconds,
        "state_bytes": state.used_bytes,
        "state_file_bytes": state.file_bytes,
        "state_capacity_bytes": state.used_bytes + disk.storage.space.growth_bytes_max(state.usage()),
        **_count_keys(engine),
        "peers_connected": sum(peer.connected for peer in peers.values()),
        "members_to_replace": sum(bool(links.validator.alarm(each)) for each in engine.driver.configuration.replicas),
        "peer_messages_dropped": sum(peer.dropped_messages for peer in metrics.peers.values()),
        "sessions": len(machine.sessions),
        "sessions_attached": sessions.attached,
        "operations_in_flight": sessions.writes.in_flight_operations,
        "bytes_in_flight": sessions.writes.in_flight_bytes,
        "reads_waiting": sessions.reads.waiting,
        "response_bytes": engine.responses.used,
        "sliced_jobs": len(engine.slicer),
        "received_waiting": engine.loop.inbox.received_count,
        "unsynced_bytes": engine.loop.scheduler.backpressure.unsynced_bytes(),
        "protocol_queued": status.queued,
        "protocol_in_flight": status.in_flight,
        "groups_in_flight": disk.writer.in_flight,
        "cpu_seconds": time.process_time(),
        "resident_bytes": _resident_bytes(),
        "log_bytes_written": written.bytes,
        "log_syncs": written.commits,
        "peer_bytes_sent": sum(link.bytes for link in outbound),
        "peer_frames_sent": sum(link.frames for link in outbound),
        "peer_messages_sent": sum(link.messages for link in outbound),
        "peer_bytes_received": inbound.bytes,
        "peer_frames_received": inbound.frames,
        "peer_messages_received": inbound.messages,
        "leases": len(machine.leases),
        "watches": len(engine.watches),
        "watches_behind": engine.watches.behind,
        "watch_bytes_untaken": engine.watches.unsent_bytes,
        "sync_inline": disk.writer.mode == "inline",
    }


def _count_keys(engine: Engine) -> dict[str, int]:
    """Return the gauge of the keys, if the replica has an index that counts them."""
    if (machine := engine.state.ordered) is not None and machine.history.index.ready:
        with suppress(CorruptState):  # the next read or scrub of that block stops the replica
            return {"keys": count_live(machine.history)}
    return {}


def _resident_bytes() -> int:
    """Return the resident set size, or its peak on systems without ``/proc``."""
    try:
        pages = int(Path("/proc/self/statm").read_text().split()[1])
    except (OSError, IndexError, ValueError):
        return peak_resident_bytes()
    return pages * resource.getpagesize()

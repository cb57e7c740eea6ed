"""The gauges of a replica: what is counted only when somebody wants to know."""

from __future__ import annotations

import time
from collections.abc import Mapping

from replica.consensus.frontiers import reach
from replica.consensus.interface import Status
from replica.kv.features import SUPPORTED_LEVEL
from replica.node.cluster.host import Linked
from replica.node.state import progress_of
from replica.node.telemetry.resources import resident_bytes

from .consistency_check import ConsistencyChecker

__all__ = ["measure"]


def measure(replica: Linked, comparison: ConsistencyChecker, status: Status) -> Mapping[str, tuple[str, float]]:
    """What each gauge says now, with its help text; on the loop's thread."""
    loop, sessions = replica.loop, replica.sessions
    links = [peer.counters for peer in replica.transport.peers().values()]
    inbound = replica.transport.inbound
    written, log = replica.writer.statistics, replica.storage.log
    replica.metrics.round_trips = {
        peer: state.round_trip_s for peer, state in replica.transport.peers().items() if state.round_trip_s is not None
    }
    replica.metrics.counted = dict(status.counters)
    manifest = replica.coordinator.manifest
    return {
        "ready": ("1 when linearizable commands would be served, here or through the leader.", float(replica.ready)),
        "leading": ("1 when this replica leads.", float(status.leader == replica.config.replica)),
        "has_leader": (
            "1 when this replica knows a leader and is not cut off from it.",
            float(status.leader is not None and not replica.isolated),
        ),
        "damaged": ("1 when this replica found that it may not serve what it holds.", float(bool(replica.damaged))),
        "replicas_differing": (
            "Members that hold something else than others, by the last comparison.",
            float(len(comparison.finding.apart) if comparison.finding else 0),
        ),
        "resting": ("1 while this replica takes part in nothing for want of room.", float(bool(replica.resting))),
        "epoch": ("The configuration epoch.", float(replica.coordinator.epoch)),
        "feature_level": ("The cluster's feature level, as this replica knows it.", float(replica.features.level)),
        "feature_level_supported": ("The highest feature level that this release supports.", float(SUPPORTED_LEVEL)),
        "applied": ("The last position applied.", float(progress_of(replica.machine))),
        "revision": ("The revision of the store.", float(replica.machine.revision)),
        "compacted": ("The oldest revision that can be read.", float(replica.machine.compacted)),
        "decided": ("The last position known to be decided.", float(reach(status.decided))),
        "log_first": ("The first position that the log still holds.", float(status.log_first)),
        "snapshot_frontier": ("What the snapshot covers.", float(reach(manifest.frontier) if manifest.snapshot else 0)),
        "log_bytes": ("In use in the log environment.", float(log.usage().used_bytes)),
        "log_tail_bytes": ("Records of the log that are in its tail alone.", float(log.pending_bytes)),
        "log_take_overs": ("Times that the log's tail was taken into the tables so far.", float(log.checkpoints.count)),
        "log_take_over_seconds": ("How long that took, beside the commits.", log.checkpoints.seconds),
        "state_bytes": ("In use in the state environment.", float(replica.storage.state.used_bytes)),
        "peers_connected": (
            "Peers that this replica can send to.",
            float(sum(peer.connected for peer in replica.transport.peers().values())),
        ),
        "members_to_replace": (
            "Members whose data folder went back to an older copy, as far as this replica knows.",
            float(sum(bool(replica.recognition.alarm(each)) for each in replica.coordinator.configuration.replicas)),
        ),
        "peer_messages_dropped": (
            "Messages to peers that were not sent: link down or full.",
            float(sum(link.dropped_down + link.dropped_full for link in links)),
        ),
        "sessions": ("Sessions in the replicated state.", float(len(replica.machine.sessions))),
        "sessions_attached": ("Streams of clients.", float(sessions.attached)),
        "operations_in_flight": ("Operations of clients attached here.", float(sessions.writes.in_flight_operations)),
        "bytes_in_flight": ("Their payloads.", float(sessions.writes.in_flight_bytes)),
        "reads_waiting": ("Reads that wait for their frontier.", float(sessions.reads.waiting)),
        "response_bytes": ("Memory reserved for responses to large reads.", float(replica.responses.used)),
        "sliced_jobs": ("Large reads and background jobs that wait for their next slice.", float(len(replica.slicer))),
        "received_waiting": ("Messages of peers that wait for a turn.", float(loop.inbox.received_count)),
        "protocol_queued": ("Commands that the protocol holds back.", float(status.queued)),
        "protocol_in_flight": ("Positions proposed and not decided.", float(status.in_flight)),
        "groups_in_flight": ("Groups of writes on their way to the disk.", float(replica.writer.in_flight)),
        "cpu_seconds": ("Processor time of this process so far.", time.process_time()),
        "resident_bytes": ("Memory of this process.", float(resident_bytes())),
        "log_bytes_written": ("Records committed to the log so far.", float(written.bytes)),
        "log_syncs": ("Commits of the log so far.", float(written.commits)),
        "peer_bytes_sent": ("Sent to peers so far.", float(sum(link.bytes for link in links))),
        "peer_frames_sent": ("Frames sent to peers so far.", float(sum(link.frames for link in links))),
        "peer_messages_sent": ("Messages sent to peers so far.", float(sum(link.messages for link in links))),
        "peer_bytes_received": ("Received from peers so far.", float(inbound.bytes)),
        "peer_frames_received": ("Frames received from peers so far.", float(inbound.frames)),
        "peer_messages_received": ("Messages received from peers so far.", float(inbound.messages)),
        "leases": ("Leases in the replicated state.", float(len(replica.machine.leases))),
        "watches": ("Watches of clients attached here.", float(len(replica.watches))),
        "watches_behind": ("Watches that are still read to.", float(replica.watches.behind)),
        "watch_bytes_untaken": ("News of watches that clients have not taken.", float(replica.watches.untaken_bytes)),
        "sync_inline": ("1 when syncs run inline.", float(replica.writer.mode == "inline")),
        **{
            f"protocol_{name}": (f"Counted by the protocol since it was started here: {name}.", float(count))
            for name, count in sorted(status.counters.items())
        },
    }

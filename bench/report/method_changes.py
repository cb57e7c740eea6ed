"""Finds the corrections of the method that separate two runs. A ratio across one says nothing about a protocol."""

from __future__ import annotations

from bench.results import RunResult
from bench.results.records import STALL_MARGIN_MS
from bench.workloads.config import WRITING


def describe_method_changes(one: RunResult, other: RunResult) -> list[str]:
    """Return a phrase for each correction that only one of the runs has, and that can explain a difference."""
    older, newer = sorted((one, other), key=lambda run: run.format)
    spans_0_8 = older.format <= 2 < newer.format
    changes = {
        "the simulated clients of 0.7.0 and earlier routed reads differently": _read_routing_differs(one, other),
        "the open loops of 0.8.0 and earlier left out operations that ended late": _sampling_differs(one, other),
        "a simulated kill in 0.8.0 and earlier had no fast failover": spans_0_8 and _has_simulated_kill(older),
        "netem in 0.8.0 and earlier took a burst for one packet": spans_0_8 and _netem_drops_packets(older, newer),
        "the simulated clients of 0.10.0 and earlier waited 3 s at a silent follower": _failover_differs(one, other),
        "a load generator of 0.11.0 and earlier used only one of its equally near replicas": _spread_differs(
            one, other
        ),
    }
    return [phrase for phrase, applies in changes.items() if applies]


def _read_routing_differs(one: RunResult, other: RunResult) -> bool:
    has_reads = any(entry.kind == "update" or entry.kind not in WRITING for entry in one.latencies)
    return has_reads and {one.deployment.reads_rerouted, other.deployment.reads_rerouted} == {None, True}


def _spread_differs(one: RunResult, other: RunResult) -> bool:
    fewer, more = sorted((one.sessions, other.sessions))
    return fewer == 0 and more > 1


def _failover_differs(one: RunResult, other: RunResult) -> bool:
    has_silence = any(fault.address == "silent" or fault.kind == "hung-disk" for fault in (*one.faults, *other.faults))
    return has_silence and {run.deployment.leaves_silent_followers for run in (one, other)} == {None, True}


def _sampling_differs(one: RunResult, other: RunResult) -> bool:
    """In a steady state both ways of choosing the samples agree. They differ under faults, and with a backlog."""
    if (one.summary.unfinished is None) == (other.summary.unfinished is None):
        return False
    return any(run.faults or 1e3 * (run.summary.waiting_s or 0.0) > STALL_MARGIN_MS for run in (one, other))


def _has_simulated_kill(run: RunResult) -> bool:
    return run.deployment.simulated and any(fault.kind in {"kill", "crash"} for fault in run.faults)


def _netem_drops_packets(older: RunResult, newer: RunResult) -> bool:
    """The runs have the same topology, and only the newer one has recorded whether its links drop packets."""
    return bool(older.network and older.network.shaper == "netem" and newer.network and newer.network.drops_packets)

"""A candidate's predicted latency for each call of the workload, in each client region."""

from __future__ import annotations

from collections.abc import Mapping
from statistics import fmean
from typing import Final

import msgspec

from bench.model.request_latency import LatencyModel, Overheads, Traffic, configuration_of

from .call_costs import COSTS, MESSAGE_MS
from .candidates import Candidate
from .scenario import Scenario

LOCALITY: Final = 0.8
"""The fraction of operations on locally owned keys, in a workload with locality."""

FIXED_POINT_STEPS: Final = 3


class CallLatencies(msgspec.Struct, frozen=True, kw_only=True):
    """Mean latencies, weighted by the declared shares of calls and of clients."""

    mean_ms: float
    regions_ms: dict[str, float]
    calls_ms: dict[str, dict[str, float]]
    """By region, then by call."""


def weigh(scenario: Scenario, calls_ms: dict[str, dict[str, float]]) -> CallLatencies:
    """Add the weighted means to latencies by region and call."""
    regions_ms = {region: _weighted(by_call, scenario.workload.shares) for region, by_call in calls_ms.items()}
    return CallLatencies(mean_ms=_weighted(regions_ms, scenario.clients), regions_ms=regions_ms, calls_ms=calls_ms)


def _weighted(values: Mapping[str, float], shares: Mapping[str, float]) -> float:
    return fmean(values.values(), [shares[name] for name in values])


def predict(scenario: Scenario, candidate: Candidate, *, lost: str = "") -> CallLatencies:
    """Predict the steady state, optionally without the replicas of the region ``lost``. Its clients remain.

    If an election decides where the leader is, the result is the mean over all its outcomes.
    """
    leaders = [candidate.leader]
    if candidate.leader_varies or (lost and lost == candidate.leader):
        leaders = [region for region in scenario.regions if region != lost]
    outcomes = [_with_leader(scenario, candidate, leader, lost).calls_ms for leader in leaders]
    means_ms = {
        region: {call: fmean(outcome[region][call] for outcome in outcomes) for call in scenario.workload.shares}
        for region in scenario.clients
    }
    return weigh(scenario, means_ms)


def _with_leader(scenario: Scenario, candidate: Candidate, leader: str, lost: str) -> CallLatencies:
    configuration = configuration_of(candidate.protocol, scenario.placement, candidate.options)
    overheads = Overheads(message_ms=MESSAGE_MS, sync_ms=scenario.sync_ms)

    def under(rates: Mapping[str, float]) -> CallLatencies:
        model = LatencyModel(
            candidate.spec,
            configuration,
            scenario.topology,
            overheads=overheads,
            traffic=_traffic(scenario, rates),
            leader=leader,
            lost=lost,
        )
        return weigh(scenario, {region: _calls_ms(scenario, model, region, lost) for region in scenario.clients})

    if not scenario.workload.calls:
        return under({region: share * scenario.rate for region, share in scenario.clients.items()})
    # Users wait for their calls, so their rate and their latency depend on each other.
    latencies, users, pause_s = under({}), _users(scenario), scenario.workload.tracking.pause_s
    for _ in range(FIXED_POINT_STEPS):
        latencies = under({region: users[region] / (pause_s + latencies.regions_ms[region] / 1e3) for region in users})
    return latencies


def predict_loss(scenario: Scenario, candidate: Candidate) -> float | None:
    """Return the mean latency without `critical_region`; None if that is an outage."""
    if not candidate.survives_regions:
        return None
    return predict(scenario, candidate, lost=critical_region(scenario, candidate)).mean_ms


def critical_region(scenario: Scenario, candidate: Candidate) -> str:
    """Return the region whose loss is tried: the leader's, or else the first, which has a chain's head."""
    return candidate.leader or scenario.placement[0]


def _calls_ms(scenario: Scenario, model: LatencyModel, region: str, lost: str) -> dict[str, float]:
    gateway_ms = 0.0
    if scenario.purpose == "etcd":  # the nearest replica makes the requests for the client
        trips = ((scenario.topology.round_trip(region, other), other) for other in scenario.regions if other != lost)
        gateway_ms, region = min(trips)
    requests = model.latency(region)
    return {
        call: COSTS[call].latency_ms(requests) + COSTS[call].trips * gateway_ms for call in scenario.workload.shares
    }


def _users(scenario: Scenario) -> dict[str, float]:
    return {region: max(1.0, share * scenario.users) for region, share in scenario.clients.items()}


def _traffic(scenario: Scenario, call_rates: Mapping[str, float]) -> Traffic:
    workload = scenario.workload
    writes = sum(share * COSTS[call].writes for call, share in workload.shares.items())
    reads = sum(share * COSTS[call].reads for call, share in workload.shares.items())
    conflict = workload.conflict.percent / 100 if workload.conflict else 0.0
    return Traffic(
        writes={region: rate * writes for region, rate in call_rates.items()},
        reads={region: rate * reads for region, rate in call_rates.items()},
        callers=_users(scenario) if workload.calls else {},
        conflict=conflict,
        locality=1 - conflict if workload.conflict else LOCALITY if workload.locality else 0.0,
    )

"""A candidate's predicted latency for each call of the workload, in each client region."""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from itertools import combinations
from statistics import fmean
from typing import Final

import msgspec

from bench.model.request_latency import MODELLED, LatencyModel, Overheads, RequestLatency, Traffic, configuration_of

from .call_costs import COSTS, MESSAGE_MS, CallCost, mean_cost
from .candidates import Candidate
from .scenario import Scenario
from .shared_keys import SINGLE_KEY_KINDS, shared_key_classes

LOCALITY: Final = 0.8
"""The fraction of operations on locally owned keys, in a workload with locality."""

FIXED_POINT_STEPS: Final = 3

FAILURES_MAX: Final = 130
"""Combinations of one number of failed replicas that are tried: all those of nine replicas."""


class CallLatencies(msgspec.Struct, frozen=True, kw_only=True):
    """Mean latencies, weighted by the declared shares of calls and of clients."""

    mean_ms: float
    regions_ms: dict[str, float]
    calls_ms: dict[str, dict[str, float]]
    """By region, then by call."""


class CurrentCluster(msgspec.Struct, frozen=True, kw_only=True):
    """The prediction for a running cluster as it is configured, or the reason why there is none."""

    label: str
    predicted: CallLatencies | None
    problem: str = ""


def weigh(scenario: Scenario, calls_ms: dict[str, dict[str, float]]) -> CallLatencies:
    """Add the weighted means to latencies by region and call."""
    regions_ms = {region: _weighted(by_call, scenario.workload.shares) for region, by_call in calls_ms.items()}
    return CallLatencies(mean_ms=_weighted(regions_ms, scenario.clients), regions_ms=regions_ms, calls_ms=calls_ms)


def _weighted(values: Mapping[str, float], shares: Mapping[str, float]) -> float:
    return fmean(values.values(), [shares[name] for name in values])


class WorstFailure(msgspec.Struct, frozen=True, kw_only=True):
    """The survivable failure after which calls are slowest."""

    lost: tuple[str, ...]
    """The region of each replica that is down."""
    leader: str
    """The region of the leader afterwards: of those that an election may pick, the worst."""
    mean_ms: float
    at_once: int
    """The most regions or replicas that failed together. It is less than can be survived if there are very many."""


def is_rough(scenario: Scenario, candidate: Candidate) -> bool:
    """Return True if the prediction rests only on the protocol's kind, or misses some of the workload's conflicts.

    A mean over the outcomes of an election is rough too. SDPaxos on ``wan5`` takes 107 ms in Ireland with its sequencer
    there, and 358 ms with it in Japan.
    """
    if candidate.leader_varies and len(candidate.regions) > 1:
        return True
    if candidate.protocol == "epaxos":
        return not scenario.workload.shares.keys() <= SINGLE_KEY_KINDS
    return candidate.protocol not in MODELLED


def predict(scenario: Scenario, candidate: Candidate, *, lost: str = "") -> CallLatencies:
    """Predict the steady state, optionally without the replicas of the region ``lost``. Its clients remain.

    If an election decides where the leader is, the result is the mean over all its outcomes.
    """
    down = _replicas_in(candidate, [lost])
    outcomes = [_with_leader(scenario, candidate, leader, down) for leader in _leaders(candidate, down)]
    means_ms = {
        region: {
            call: fmean(COSTS[call].latency_ms(outcome[region]) for outcome in outcomes)
            for call in scenario.workload.shares
        }
        for region in scenario.clients
    }
    return weigh(scenario, means_ms)


def predict_mean_ms(scenario: Scenario, candidate: Candidate) -> float:
    """Return only the mean of `predict`, which is cheaper."""
    leaders = _leaders(candidate, frozenset())
    return _mean_ms(scenario, [_with_leader(scenario, candidate, leader, frozenset()) for leader in leaders])


def predict_worst_failure(scenario: Scenario, candidate: Candidate) -> WorstFailure | None:
    """Try the losses of regions and of replicas that the candidate survives. Return None if there is none."""
    failures: dict[tuple[str, ...], frozenset[int]] = {}  # replicas of one region are interchangeable
    replicas, at_once = range(1, len(candidate.placement) + 1), 0
    while at_once < candidate.survives_replicas and math.comb(len(replicas), at_once + 1) <= FAILURES_MAX:
        at_once += 1
        losses = list(map(frozenset, combinations(replicas, at_once)))
        if at_once <= candidate.survives_regions:
            losses += [_replicas_in(candidate, regions) for regions in combinations(candidate.regions, at_once)]
        failures |= {tuple(sorted(candidate.placement[replica - 1] for replica in down)): down for down in losses}
    outcomes = (
        WorstFailure(
            lost=lost,
            leader=leader,
            mean_ms=_mean_ms(scenario, [_with_leader(scenario, candidate, leader, down)]),
            at_once=at_once,
        )
        for lost, down in failures.items()
        for leader in _leaders(candidate, down)
    )
    return max(outcomes, key=lambda outcome: round(outcome.mean_ms, 6), default=None)


def _replicas_in(candidate: Candidate, regions: Collection[str]) -> frozenset[int]:
    return frozenset(replica for replica, region in enumerate(candidate.placement, 1) if region in regions)


def _regions_up(candidate: Candidate, down: frozenset[int]) -> list[str]:
    return list(dict.fromkeys(region for replica, region in enumerate(candidate.placement, 1) if replica not in down))


def _leaders(candidate: Candidate, down: frozenset[int]) -> list[str]:
    """Return the regions in which the leader may end up."""
    regions = _regions_up(candidate, down)
    is_elected = candidate.leader_varies or (candidate.leader and candidate.leader not in regions)
    return regions if is_elected else [candidate.leader]


def _with_leader(
    scenario: Scenario, candidate: Candidate, leader: str, down: frozenset[int]
) -> dict[str, RequestLatency]:
    """Return the latency of each kind of request, by client region."""
    configuration = configuration_of(candidate.protocol, candidate.placement, candidate.options)
    regions = _regions_up(candidate, down)
    overheads = Overheads(message_ms=MESSAGE_MS, sync_ms=scenario.sync_ms)
    mean_call = mean_cost(scenario.workload.shares)

    def under(rates: Mapping[str, float]) -> dict[str, RequestLatency]:
        model = LatencyModel(
            candidate.spec,
            configuration,
            scenario.topology,
            overheads=overheads,
            traffic=_traffic(scenario, candidate.protocol, mean_call, rates),
            leader=leader,
            down=down,
        )
        return {region: _requests(scenario, model, region, regions) for region in scenario.clients}

    if not scenario.workload.calls:
        return under({region: share * scenario.rate for region, share in scenario.clients.items()})
    # Users wait for their calls, so their rate and their latency depend on each other.
    latencies, users, pause_s = under({}), _users(scenario), scenario.workload.tracking.pause_s
    for _ in range(FIXED_POINT_STEPS):
        previous = latencies
        latencies = under({at: users[at] / (pause_s + mean_call.latency_ms(previous[at]) / 1e3) for at in users})
        if latencies == previous:
            break
    return latencies


def _mean_ms(scenario: Scenario, outcomes: Sequence[Mapping[str, RequestLatency]]) -> float:
    mean_call, shares = mean_cost(scenario.workload.shares), scenario.clients.items()
    return fmean(sum(share * mean_call.latency_ms(outcome[region]) for region, share in shares) for outcome in outcomes)


def predict_loss(scenario: Scenario, candidate: Candidate) -> float | None:
    """Return the mean latency without `critical_region`; None if that is an outage."""
    if not candidate.survives_regions:
        return None
    return predict(scenario, candidate, lost=critical_region(candidate)).mean_ms


def critical_region(candidate: Candidate) -> str:
    """Return the region whose loss is tried: the leader's, or else the first, which has a chain's head."""
    return candidate.leader or candidate.placement[0]


def _requests(scenario: Scenario, model: LatencyModel, region: str, regions_up: Sequence[str]) -> RequestLatency:
    if scenario.purpose != "etcd":
        return model.latency(region)
    gateway = min(regions_up, key=lambda other: scenario.topology.round_trip(region, other))
    requests, gateway_ms = model.latency(gateway), scenario.topology.round_trip(region, gateway)
    return RequestLatency(  # the nearest replica makes the requests for the client
        write_ms=requests.write_ms + gateway_ms,
        read_ms=requests.read_ms + gateway_ms,
        local_read_ms=requests.local_read_ms + gateway_ms,
    )


def _users(scenario: Scenario) -> dict[str, float]:
    return {region: max(1.0, share * scenario.users) for region, share in scenario.clients.items()}


def _traffic(scenario: Scenario, protocol: str, mean_call: CallCost, call_rates: Mapping[str, float]) -> Traffic:
    workload = scenario.workload
    conflict = workload.conflict.percent / 100 if workload.conflict else 0.0
    return Traffic(
        writes={region: rate * mean_call.writes for region, rate in call_rates.items()},
        reads={region: rate * mean_call.reads for region, rate in call_rates.items()},
        callers=_users(scenario) if workload.calls else {},
        shared_keys=shared_key_classes(workload, tuple(scenario.clients)) if protocol == "epaxos" else (),
        locality=1 - conflict if workload.conflict else LOCALITY if workload.locality else 0.0,
    )

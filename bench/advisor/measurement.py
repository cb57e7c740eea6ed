"""The benchmark suite that measures candidates, and the figures that the advisor takes from its runs."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import msgspec

from bench.report.impacts import Clients, impacts_on
from bench.report.views import PointView
from bench.results import RunResult, weighted_latencies
from bench.results.error_reasons import describe_errors
from bench.suites.config import Suite, parse_suite

from .candidates import Candidate
from .prediction import CallLatencies, critical_region, weigh
from .scenario import Scenario

STEADY: Final = "steady"

WARM_UP_S: Final = 3.0
"""Time for clients to find their nearest replica, and for leases and logs to reach their holders."""

FAILOVER_S: Final = 10.0
"""Time after the loss of a region that does not count towards the latency without it: a call's timeout."""


class RegionLoss(msgspec.Struct, frozen=True, kw_only=True):
    """The measured effect of powering off all replicas of a region."""

    region: str
    pause_ms: float | None
    """The longest time in which no call completed."""
    slowest_ms: float
    failed_calls: int
    mean_ms: float | None
    """After the failover; None if some region's clients completed nothing."""
    surviving_wait_ms: float | None = None
    """The longest wait of a client in the other regions; None if they have no clients."""
    lost_wait_ms: float | None = None
    """The same in the lost region, whose clients must also find another replica."""


class Measurement(msgspec.Struct, frozen=True, kw_only=True):
    """The results of one candidate's runs."""

    latencies: CallLatencies | None = None
    repetitions_ms: dict[int, float] = {}
    """The mean latency of each repetition."""
    loss: RegionLoss | None = None
    problem: str = ""
    """Why the runs disqualify the candidate; empty if they do not."""
    unsampled: list[str] = []
    """The calls of which some repetition has no sample in some region."""


def build_suite(
    scenario: Scenario,
    candidates: Sequence[Candidate],
    *,
    workload: str,
    cluster: Mapping[str, str],
    seconds: float,
    repetitions: int,
    topology_of: Callable[[Candidate], str],
) -> Suite:
    """Return a suite that runs each candidate healthy and, if that must be survived, without a region.

    ``topology_of`` returns the name of a topology that has a candidate's placement.
    """
    load: dict[str, Any] = {"seconds": seconds, "warm_up_s": WARM_UP_S, "clients": dict(scenario.clients)}
    load |= {"in_flight": scenario.users} if scenario.workload.calls else {"loop": "open", "rate": scenario.rate}
    common: dict[str, Any] = {
        "workload": workload,
        "cluster": {"replicas": len(candidates[0].placement), "topology": topology_of(candidates[0]), **cluster},
    }
    experiments = {STEADY: common | {"title": "All regions up", "load": load}}
    targets = []
    for candidate in candidates:
        names = [STEADY]
        if scenario.survive_regions:
            region = critical_region(candidate)
            regions = scenario.topology.regions.names if candidate.placed else candidate.regions
            names.append(f"loss-{regions.index(region) + 1}")
            experiments[names[-1]] = common | {
                "title": f"The replicas in {region} lose power",
                "load": load | {"seconds": 1 + FAILOVER_S + max(2.0, seconds / 2)},
                "faults": [{"kind": "power-off", "region": region, "at_s": WARM_UP_S + 1}],
                "repetitions": 1,
            }
        shape: dict[str, Any] = {"leader": candidate.leader, "options": candidate.cluster_options}
        if candidate.placed:
            shape |= {"replicas": len(candidate.placement), "topology": topology_of(candidate)}
        targets.append(
            {"protocol": candidate.protocol, "label": candidate.label, "cluster": shape, "experiments": names}
        )
    return parse_suite(
        {
            "name": "advice",
            "summary": f"candidates for the workload {scenario.workload.name}",
            "repetitions": repetitions,
            "targets": targets,
            "experiments": [{"name": name, **experiment} for name, experiment in experiments.items()],
        }
    )


def steady_runs(candidate: Candidate, all_runs: Sequence[RunResult]) -> PointView:
    """Return a candidate's runs with all regions up."""
    runs = [run for run in all_runs if (run.deployment.label, run.experiment) == (candidate.label, STEADY)]
    return PointView(label=candidate.label, value="", runs=runs)


def summarize_runs(scenario: Scenario, candidate: Candidate, all_runs: Sequence[RunResult]) -> Measurement:
    """Return a candidate's measurement. Any run that failed or was not verified disqualifies it."""
    runs = [run for run in all_runs if run.deployment.label == candidate.label]
    if problem := next(filter(None, map(_problem, runs)), ""):
        return Measurement(problem=problem)
    steady = steady_runs(candidate, runs).runs
    region = critical_region(candidate)
    loss = next((_loss(scenario, region, run) for run in runs if run.experiment != STEADY), None)
    if not steady or (scenario.survive_regions and loss is None):
        return Measurement(problem="its runs were skipped; the benchmark report says why")
    if loss is not None and loss.mean_ms is None:
        return Measurement(loss=loss, problem=f"it did not serve every region after the loss of {region}")
    pooled = {region: _calls_ms(scenario, steady, region) for region in scenario.clients}
    if silent := [region for region, by_call in pooled.items() if not by_call]:
        return Measurement(problem=f"no call completed in {silent[0]}")
    repetitions_ms = {}
    unsampled: set[str] = set()
    for run in steady:
        own = {at: _calls_ms(scenario, [run], at) for at in pooled}
        unsampled.update(call for by_call in own.values() for call in scenario.workload.shares if call not in by_call)
        # A rare call that one repetition lacks gets its overall mean, so that all repetitions weigh the same mix.
        repetitions_ms[run.repetition] = weigh(scenario, {at: pooled[at] | own[at] for at in pooled}).mean_ms
    return Measurement(
        latencies=weigh(scenario, pooled), repetitions_ms=repetitions_ms, loss=loss, unsampled=sorted(unsampled)
    )


def _problem(run: RunResult) -> str:
    if run.failure is not None:
        return f"a run failed: {run.failure.reason}"
    if not run.verdict.good:
        return f"a run {'violated consistency' if run.verdict.bad else 'could not be checked'}: {run.verdict.said}"
    if run.experiment == STEADY and (failed := run.summary.unsuccessful):
        return ": ".join(filter(None, [f"{failed} calls failed with all regions up", describe_errors(run)]))
    return next((f"a fault could not be injected: {fault.error}" for fault in run.faults if fault.error), "")


def _calls_ms(scenario: Scenario, runs: Sequence[RunResult], region: str) -> dict[str, float]:
    means = {}
    for call in scenario.workload.shares:
        parts = [weighted_latencies(run, region=region, kind=call) for run in runs]
        if count := sum(part.samples for part in parts):
            means[call] = sum(part.mean_ms * part.samples for part in parts) / count
    return means


def _loss(scenario: Scenario, region: str, run: RunResult) -> RegionLoss:
    parts_ms = [
        share * mean_ms
        for client, share in scenario.clients.items()
        if (mean_ms := run.series.mean_ms(client, WARM_UP_S + 1 + FAILOVER_S, run.measured_s[1])) is not None
    ]
    return RegionLoss(
        region=region,
        pause_ms=max((fault.pause_ms for fault in run.faults if fault.pause_ms is not None), default=None),
        slowest_ms=run.summary.max_ms,
        failed_calls=run.summary.unsuccessful,
        mean_ms=sum(parts_ms) if len(parts_ms) == len(scenario.clients) else None,
        surviving_wait_ms=_wait_ms(run, "surviving"),
        lost_wait_ms=_wait_ms(run, "lost"),
    )


def _wait_ms(run: RunResult, clients: Clients) -> float | None:
    return max((impact.longest_wait_ms for impact in impacts_on(run, clients)), default=None)

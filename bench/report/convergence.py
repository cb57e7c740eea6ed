"""Checks whether object placement has converged, by comparing latency at the start and the end of a long run.

In protocols such as WPaxos, objects migrate to the region that uses them. Latency starts as the round trip to the
initial owner, and ends as the round trip to the *local quorum*. A region has *converged* if its mean over the last
`EDGE_S` is at most half that over the first, or within `NEAR_MS` of the local quorum latency in the topology. The local
quorum latency over the measured links is reported too.
"""

from __future__ import annotations

from statistics import fmean
from typing import Final

import msgspec

from bench.model.errors import ModelError
from bench.model.network_latency import local_quorum_ms, zone_failures_of
from bench.report.views import PointView
from bench.results import Estimate, RunResult, Scalar, estimate
from bench.results.inputs import topology_of
from deploy.emulation.topology import Topology, TopologyError

EDGE_S: Final = 10.0
"""Length of the compared intervals at both ends of a run."""

EDGES_PER_RUN_MIN: Final = 3.0
"""A run must last this many times `EDGE_S`."""

NEAR_MS: Final = 2.0


class Convergence(msgspec.Struct, frozen=True, kw_only=True):
    """Mean latencies in ms of one region's clients at one point."""

    label: str
    value: Scalar
    region: str
    first: Estimate
    last: Estimate
    declared_ms: float | None
    """Network latency of the local quorum in the topology; None if objects do not migrate."""
    measured_ms: float | None
    """The same over the measured links, using the topology for unmeasured ones."""

    @property
    def status(self) -> str:
        """Whether and how the region has converged, as display text."""
        if self.declared_ms is not None and self.last.mean <= self.declared_ms + NEAR_MS:
            return f"at the local quorum, within {NEAR_MS:g} ms"
        if self.last.mean <= self.first.mean / 2:
            return "latency halved"
        return "no" if self.declared_ms is not None else "–"


def convergence_rows(point: PointView) -> list[Convergence]:
    """Return one row per region, if the point has long enough runs without faults."""
    runs = [run for run in point.usable if run.measured_s[1] >= EDGES_PER_RUN_MIN * EDGE_S and not run.faults]
    if len({name for run in runs for name in run.series.region_mean_ms}) < 2:
        return []
    declared, measured = _declared_ms(runs[0]), [_measured_ms(run) for run in runs]
    result = []
    for region in runs[0].regions:
        first, last = [], []
        for run in runs:
            end = run.measured_s[1]
            one = run.series.mean_ms(region, 0.0, EDGE_S)
            other = run.series.mean_ms(region, end - EDGE_S, end)
            if one is not None and other is not None:
                first.append(one)
                last.append(other)
        start, ended = estimate(first), estimate(last)
        if start is not None and ended is not None:
            result.append(
                Convergence(
                    label=point.label,
                    value=point.value,
                    region=region,
                    first=start,
                    last=ended,
                    declared_ms=declared.get(region),
                    measured_ms=_mean([local[region] for local in measured if region in local]),
                )
            )
    return result


def _declared_ms(run: RunResult) -> dict[str, float]:
    try:
        return _quorums_ms(run, topology_of(run))
    except TopologyError:
        return {}


def _measured_ms(run: RunResult) -> dict[str, float]:
    """Return the local quorum latencies over the run's measured links."""
    # Client links come first, so that a replica link within the same region overrides them.
    taken: dict[str, float] = {}
    for link in sorted(run.network.links if run.network else [], key=lambda link: not link.client):
        if link.achieved_ms is not None and (not link.client or link.one == link.other):
            taken[f"{link.one}.{link.other}"] = link.achieved_ms
    try:
        topology = topology_of(run)
    except TopologyError:
        return {}
    declared = {
        pair: taken.get(pair, taken.get(".".join(reversed(pair.split("."))), ms))
        for pair, ms in topology.round_trip_ms.items()
    }
    return _quorums_ms(run, msgspec.structs.replace(topology, round_trip_ms={**declared, **taken}))


def _quorums_ms(run: RunResult, topology: Topology) -> dict[str, float]:
    deployed = run.deployment
    if deployed.protocol != "wpaxos":
        return {}
    try:
        failures = zone_failures_of(deployed.options, topology, deployed.replicas)
        return local_quorum_ms(topology, deployed.replicas, failures)
    except ModelError:
        return {}


def _mean(result: list[float]) -> float | None:
    return fmean(result) if result else None

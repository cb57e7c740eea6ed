"""Refuses the settings of an experiment's load that none of its runs would apply."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from bench.runs.planning import Plan
from bench.suites.config import Load, SuiteError
from bench.workloads.config import Distribution
from deploy.emulation.topology import Link, load_topology


def require_effective_loads(plans: Sequence[Plan]) -> None:
    """Raise `SuiteError` for a setting that is valid, but does not give the load that it describes."""
    ignored: dict[str, set[str]] = {}
    for plan in plans:
        name, keys = plan.experiment.name, plan.workload.distribution
        if keys.kind == "normal" and max(keys.mean, keys.deviation) > 1:
            raise SuiteError(
                f"experiment {name}: distribution.mean and deviation are fractions of the key space: divide by keys"
            )
        problems = {*_ignored_pacing(plan), *_ignored_distribution(plan), *_ignored_links(plan)}
        ignored[name] = ignored.get(name, problems) & problems  # another point of a sweep may use the setting
    for name, problems in ignored.items():
        if problems:
            raise SuiteError(f"experiment {name}: {'; '.join(sorted(problems))}")


def _ignored_pacing(plan: Plan) -> Iterator[str]:
    load, default = plan.experiment.load, Load()
    if plan.workload.replayed is not None:
        for field in ("rate", "arrivals", "seconds"):
            if getattr(load, field) != getattr(default, field):
                yield f"load.{field} has no effect: the whole trace is replayed, at trace.speed times its own pace"
    if plan.load.loop == "open":
        if not plan.workload.calls and plan.load.in_flight != default.in_flight:
            yield "in_flight has no effect with a rate: an open loop does not wait for responses"
    elif plan.point.axis != "load.loop":
        has_rate = bool(load.explicit_rate) or load.rate != default.rate or plan.point.axis == "load.rate"
        for field in ["rate"] * has_rate + ["arrivals"] * (plan.load.arrivals != default.arrivals):
            yield f'{field} has no effect in a closed loop: set load.loop = "open"'


def _ignored_distribution(plan: Plan) -> Iterator[str]:
    keys, changes = plan.workload.distribution, plan.experiment.changes
    is_chosen = "distribution.kind" in changes or "kind" in changes.get("distribution", ())
    if keys.kind == "uniform" and keys != Distribution() and not is_chosen:
        yield "the keys are uniform: the distribution's parameters need another distribution.kind"


def _ignored_links(plan: Plan) -> Iterator[str]:
    if not plan.shape.topology:
        return
    topology = load_topology(plan.shape.topology)
    region, *others = topology.regions.names
    if not others and topology.link != Link():
        yield (
            "the topology's [link] has no effect, because it applies only between regions: for the links within "
            f'{region}, use [links."{region}.{region}"]'
        )

"""Computes the digests of a planned run's inputs, and detects changes, so that unlike runs are never pooled."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from bench.results import RunResult, Scalar
from bench.results.inputs import CODE_INPUTS, digest, ran_on, topology_digest
from bench.runs.planning import Plan
from bench.runs.source_digests import imported_modules, plugin_digests, synod_digest, synod_modules
from bench.suites.faults import parse_faults
from bench.targets import find_target
from bench.targets.synod import SynodTarget
from bench.workloads.config import workload_fields
from deploy.configuration.hosts import load_hosts
from deploy.emulation.topology import load_topology

MODULES_SHOWN: Final = 5

_CODE_NAMES: Final = {"imports": "a module that the plugin imports", "synod": "Synod's own code"}


def input_digests(plan: Plan) -> dict[str, str]:
    """Return `RunResult.inputs`. Raises the error of a file that cannot be loaded."""
    digests = {"workload": digest(workload_fields(plan.workload))}
    if plan.shape.topology:
        digests["topology"] = topology_digest(load_topology(plan.shape.topology))
    if plan.shape.hosts:
        digests["hosts"] = digest(load_hosts(plan.shape.hosts))
    faults = parse_faults(plan.experiment.faults)
    if faults:
        digests["faults"] = digest([(fault.at_s, fault.text(), fault.for_s) for fault in faults])
    digests |= plugin_digests(plan.entry.target, [plan.entry.protocol, *(fault.protocol for fault in faults)])
    target = find_target(plan.entry.target)
    if issubclass(target, SynodTarget):
        digests["synod"] = synod_digest(
            simulated=target.simulated, gateway=target.rpc == "etcd", metadata=bool(plan.workload.calls)
        )
    if target.simulated:
        costs = target(plan.entry, plan.shape).describe().node["costs"]
        digests["costs"] = digest({name: cost for name, cost in costs.items() if name.endswith("_s")})
    return digests


def input_digests_by_run(plans: Iterable[Plan]) -> dict[str, dict[str, str]]:
    """Return `input_digests` by the plan's id. The repetitions of a point share them."""
    by_point: dict[tuple[str, str, Scalar], dict[str, str]] = {}
    result = {}
    for plan in plans:
        point = (plan.experiment.name, plan.label, plan.point.value)
        if point not in by_point:
            by_point[point] = input_digests(plan)
        result[plan.id] = by_point[point]
    return result


def changed_inputs(run: RunResult, plan: Plan, digests: Mapping[str, str]) -> list[str]:
    """Return the inputs in which a stored run differs from its plan, which has these ``digests``."""
    changed = [
        name for name in ("plugin", "hosts", "costs") if run.inputs and run.inputs.get(name) != digests.get(name)
    ]
    # Runs of 0.6.0 and earlier lack these digests, which is no sign of a change.
    changed += [name for name in CODE_INPUTS if name in run.inputs and run.inputs[name] != digests.get(name)]
    # These two can be compared for the runs of earlier releases too.
    if plan.shape.topology and not ran_on(run, load_topology(plan.shape.topology)):
        changed.append("topology")
    if digest(workload_fields(run.workload)) != digests["workload"]:
        changed.append("workload")
    return changed


def describe_inputs(names: Iterable[str]) -> str:
    """Name inputs in a message, such as "the topology and Synod's own code"."""
    return " and ".join(_CODE_NAMES.get(name, f"the {name}") for name in names)


def module_digests(plans: Iterable[Plan]) -> dict[str, dict[str, str]]:
    """Return `Manifest.modules`."""
    plugins = {
        (plan.entry.target, plan.entry.protocol, *(fault.protocol for fault in parse_faults(plan.experiment.faults)))
        for plan in plans
    }
    imports: dict[str, str] = {}
    for target, *protocols in sorted(plugins):
        imports |= imported_modules(target, protocols)
    return {"imports": imports, "synod": synod_modules()}


def describe_changed_modules(inputs: Iterable[str], stored: Mapping[str, dict[str, str]], plans: Iterable[Plan]) -> str:
    """Name the modules behind some changed inputs, as " (changed: helper.py)"; "" if they are not known."""
    kinds = [name for name in inputs if name in stored]
    now = module_digests(plans) if kinds else {}
    names = [
        name for kind in kinds for name in stored[kind] | now[kind] if stored[kind].get(name) != now[kind].get(name)
    ]
    if len(names) > MODULES_SHOWN:
        names[MODULES_SHOWN:] = [f"and {len(names) - MODULES_SHOWN} more"]
    return f" (changed: {', '.join(names)})" if names else ""

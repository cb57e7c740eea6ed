"""Expands a suite into an ordered list of runs, and validates them before anything starts.

A *plan* describes one run: one repetition of one target at one *point*, a value of the swept parameter. Planning skips
(with a recorded reason) the targets that do not support an experiment, and rejects invalid settings with a `SuiteError`
that names the field. Plans of the same experiment, point and repetition share a seed, so all targets receive the same
operations.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, TypeVar
from zlib import crc32

import msgspec

from bench.load import etcd_client
from bench.results import PlannedRun, Point, Scalar, Skipped
from bench.runs import applicability, host_planning
from bench.runs.trace_planning import describe_replay, load_of_trace
from bench.suites.config import (
    ClusterShape,
    Experiment,
    Load,
    Suite,
    SuiteError,
    TargetEntry,
    validate_history,
    validate_load,
    validate_shape,
)
from bench.suites.faults import ON_DISKS
from bench.targets import Target, TargetError, TargetUnavailable, find_target
from bench.workloads.calls import CALLS, WRITING_CALLS, needs_console
from bench.workloads.config import Workload, WorkloadError, format_validation_error, load_workload
from bench.workloads.distributions import check_sharing
from deploy.configuration.hosts import HostsError, load_hosts, regions_of
from deploy.emulation.topology import TopologyError, load_topology
from replica.consensus.interface import LEADER_REGION
from replica.extras import require
from replica.text.plurals import counted

T = TypeVar("T", bound=msgspec.Struct)

OVERHEAD_S = 1.5
"""Estimated time per run to start the generators and check the history."""

DEPLOYMENT_S = 2.5
"""Estimated time to start and stop a deployment."""

CONTAINERS_S: Final = 30.0
"""The same in containers."""

NAME_BYTES_MAX: Final = 200
"""Maximum length of a run id, which is used in file names (limit: 255)."""

USERS_MAX: Final = 64
"""Users of a metadata mix in one generator process. Each has several threads and sockets."""

MIX_OVERHEAD_S: Final = 6.0
"""Estimated time per run of a metadata mix to start consoles, preload the store and check it."""

COMPETITORS_MIN: Final = 3
"""Minimum total number of generator processes for a conflict workload: one per replica of a small cluster."""


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """The resolved configuration of one run."""

    id: str
    experiment: Experiment
    entry: TargetEntry
    label: str
    shape: ClusterShape
    workload: Workload
    load: Load
    point: Point
    repetition: int
    seed: int
    regions: tuple[str, ...]
    """The client regions; a single empty name without a topology."""
    shares_deployment: bool = False
    """True if its faults may be injected into the cluster of the runs before it."""
    trace_notes: tuple[str, ...] = ()
    """How the replay of a trace differs from what was recorded."""
    partial_trace: bool = False
    sitting: int = 0
    """As in `RunResult`."""

    @property
    def needs_new_deployment(self) -> bool:
        """True if it cannot use the previous run's cluster. Disk faults need one that was started for them."""
        kinds = {fault.get("kind") for fault in self.experiment.faults}
        return self.experiment.fresh or bool(kinds & ON_DISKS if self.shares_deployment else kinds)

    @property
    def deployment_s(self) -> float:
        """The estimated time to start and stop its cluster."""
        return CONTAINERS_S if self.shape.runtime in {"docker", "hosts"} else DEPLOYMENT_S

    @property
    def clients(self) -> int:
        """The number of generator processes."""
        return len(self.regions) * self.load.processes

    @property
    def client_shares(self) -> dict[str, float]:
        """Each region's fraction of the clients: as declared, or else as the load is divided."""
        weights = {region: self.load.clients.get(region, 1.0) for region in self.regions}
        if not self.load.clients and self.load.loop == "closed":
            counts, processes = self.in_flight_by_generator(), self.load.processes
            weights = {name: sum(counts[at * processes : (at + 1) * processes]) for at, name in enumerate(self.regions)}
        return {region: weight / sum(weights.values()) for region, weight in weights.items()}

    def in_flight_by_generator(self) -> list[int]:
        """Divide ``load.in_flight`` by the regions' weights (Sainte-Laguë), with at least one for each generator."""
        weights = [self.load.clients.get(region, 1.0) for region in self.regions for _ in range(self.load.processes)]
        counts = [1] * self.clients
        queue = sorted((1.5 / weight, client) for client, weight in enumerate(weights))
        for _ in range(self.load.in_flight - self.clients):
            client = queue[0][1]
            counts[client] += 1
            heapq.heapreplace(queue, ((counts[client] + 0.5) / weights[client], client))
        return counts

    def preloads(self, client: int) -> tuple[int, ...]:
        """Return the indexes of the regions whose keys ``client`` preloads (`Load.preload_at`)."""
        place, process = divmod(client, self.load.processes)
        if not (self.workload.preload or self.workload.calls) or process:
            return ()
        if self.load.preload_at == "farthest":
            return tuple(home for home in range(len(self.regions)) if self._farthest(home) == place)
        region = self.shape.leader or str(self.shape.options.get(LEADER_REGION, ""))
        leader = self.regions.index(region) if region in self.regions else 0
        return tuple(range(len(self.regions))) if place == leader else ()

    def _farthest(self, region: int) -> int:
        """Return the client region that is farthest from ``region``."""
        topology = load_topology(self.shape.topology)
        here = self.regions[region]
        others = [place for place in range(len(self.regions)) if place != region]
        return max(others, key=lambda place: topology.round_trip(here, self.regions[place]))

    @property
    def prefix(self) -> str:
        """The key prefix, which gives each run an empty key space on a shared cluster."""
        return f"{crc32(f'{self.experiment.name}|{self.point.value}|{self.repetition}'.encode()):08x}/"

    @property
    def deployment(self) -> str:
        """A key that is equal for plans that can reuse one deployment."""
        return msgspec.json.encode((self.entry, self.shape)).decode()

    @property
    def load_s(self) -> float:
        """The duration of the load, including warm-up and cool-down."""
        return self.load.warm_up_s + self.load.seconds + self.load.cool_down_s

    @property
    def seconds(self) -> float:
        """The estimated duration, including a new deployment."""
        return self.load_s + (MIX_OVERHEAD_S if self.workload.calls else OVERHEAD_S) + self.deployment_s

    def announced(self) -> PlannedRun:
        """Return the plan's manifest entry."""
        return PlannedRun(
            id=self.id,
            experiment=self.experiment.name,
            label=self.label,
            axis=self.point.axis,
            value=self.point.value,
            repetition=self.repetition,
        )


class SuitePlan(msgspec.Struct, kw_only=True):
    """A suite's runs in order, and the skipped targets."""

    plans: list[Plan]
    skipped: list[Skipped]


def plan_suite(suite: Suite) -> SuitePlan:
    """Expand ``suite`` into runs. Raises `SuiteError`."""
    skipped: list[Skipped] = []
    if not suite.targets:
        raise SuiteError("suite.targets: there is none (name one with --target or --protocol)")
    supported = {experiment.name: _supported_targets(suite, experiment, skipped) for experiment in suite.experiments}
    # `_supported_targets` has recorded why the other points are skipped.
    plans = [
        plan
        for plan in _expand(suite, supported)
        if not _skip_reason(plan, find_target(plan.entry.target)(plan.entry, plan.shape))
    ]
    if not plans:
        raise SuiteError("nothing is left to run: " + "; ".join(f"{each.label}: {each.reason}" for each in skipped))
    return SuitePlan(plans=_with_unique_ids(plans), skipped=skipped)


def _expand(suite: Suite, entries: Mapping[str, Sequence[TargetEntry]]) -> list[Plan]:
    """Return the runs in order, given the targets of each experiment. Every other repetition reverses the targets."""
    plans = [
        resolve(experiment, entry, value, repetition=repetition, seed=suite.seed)
        for experiment in suite.experiments
        for repetition in range(suite.repetitions_of(experiment))
        for value, entry in _run_order(suite, _values(experiment), entries[experiment.name][:: (-1) ** repetition])
    ]
    if suite.turns != "deployments":
        return plans
    plans.sort(key=lambda plan: (plan.repetition, (-1) ** plan.repetition * suite.targets.index(plan.entry)))
    return [msgspec.structs.replace(plan, shares_deployment=True) for plan in plans]


def expected_suite_s(suite: Suite) -> float:
    """Estimate a suite's duration if every target can run it. Nothing is probed."""
    entries = {experiment.name: applicability.targets_of(experiment, suite.targets) for experiment in suite.experiments}
    return expected_s(_expand(suite, entries))


def expected_s(plans: Sequence[Plan]) -> float:
    """Estimate the total duration of ``plans``, allowing for reused deployments."""
    total, deployed = 0.0, ""
    resident: set[tuple[str, str]] = set()
    for plan in plans:
        running = plan.deployment == deployed or (plan.experiment.name, plan.deployment) in resident
        total += plan.seconds - (plan.deployment_s if running and not plan.needs_new_deployment else 0.0)
        deployed = "" if plan.experiment.fresh or plan.experiment.faults else plan.deployment
        if plan.experiment.resident:
            resident.add((plan.experiment.name, plan.deployment))
    return total


def _run_order(
    suite: Suite, values: Sequence[Scalar], entries: Sequence[TargetEntry]
) -> Iterator[tuple[Scalar, TargetEntry]]:
    """Yield the runs of one repetition in order."""
    if suite.turns == "points":
        yield from ((value, entry) for value in values for entry in entries)
    else:
        yield from ((value, entry) for entry in entries for value in values)


def _with_unique_ids(plans: Sequence[Plan]) -> list[Plan]:
    """Make the run ids unique; different labels can map to the same file name."""
    names: dict[str, tuple[str, Scalar]] = {}
    done: set[str] = set()
    result = []
    for plan in plans:
        meant = plan.label, plan.point.value
        name = plan.id
        if names.setdefault(name, meant) != meant:
            name = f"{name}-{crc32(repr(meant).encode()):08x}"
        if name in done:
            raise SuiteError(f"suite.targets: {plan.label!r} appears more than once: give each target a unique label")
        done.add(name)
        result.append(msgspec.structs.replace(plan, id=name))
    return result


def _supported_targets(suite: Suite, experiment: Experiment, skipped: list[Skipped]) -> list[TargetEntry]:
    """Return the targets that support at least one point, and add each distinct reason to ``skipped``."""
    supported = []
    for entry in applicability.targets_of(experiment, suite.targets):
        can = False
        reasons: dict[str, None] = {}
        label = entry.label
        for value in _values(experiment):
            plan = resolve(experiment, entry, value, repetition=0, seed=suite.seed)
            label = plan.label
            why = _skip_reason(plan, find_target(entry.target)(plan.entry, plan.shape))
            if why:
                reasons[why] = None
            else:
                can = True
        skipped += [Skipped(experiment=experiment.name, label=label, reason=reason) for reason in reasons]
        if can:
            supported.append(entry)
    return supported


def _skip_reason(plan: Plan, target: Target) -> str:
    if plan.shape.hosts and (reason := host_planning.refusal(target, plan.regions)):
        return reason
    if reason := applicability.own_setting_refusal(target):
        return reason
    if plan.workload.calls and plan.entry.target != "synod":
        return "a metadata mix needs the target synod: real replicas that the benchmark starts"
    if plan.load.request:
        if target.rpc != "etcd" or not target.judged:
            return "load.request is for the targets etcd and gateway"
        if missing := etcd_client.unavailable_reason():
            return missing
    try:
        return target.refusal(plan.workload, plan.experiment.faults)
    except TargetUnavailable as error:
        return str(error)


def _values(experiment: Experiment) -> list[Scalar]:
    if experiment.sweep is not None:
        if not experiment.sweep.values:
            raise SuiteError(f"experiment {experiment.name}: sweep.values: there is none")
        return list(experiment.sweep.values)
    steps = experiment.load.saturation
    if steps is not None:
        validate_load(experiment.load)
        count = int(math.log(steps.last / steps.first, steps.factor) + 1e-9) + 1
        result = [steps.first * steps.factor**step for step in range(count)]
        return [round(value) if experiment.load.loop == "closed" else float(f"{value:.12g}") for value in result]
    return [""]


def resolve(experiment: Experiment, entry: TargetEntry, value: Scalar, *, repetition: int, seed: int) -> Plan:
    """Return the plan for one target at one point. Raises `SuiteError`."""
    where = f"experiment {experiment.name}"
    load, shape, name = experiment.load, experiment.cluster, experiment.workload
    changes = dict(experiment.changes)
    axis = ""
    if experiment.load.saturation is not None:
        axis = "load.in_flight" if experiment.load.loop == "closed" else "load.rate"
    if experiment.sweep is not None:
        axis = experiment.sweep.axis
    part, _, field = axis.partition(".")
    try:
        if part == "workload" and not field:
            name = str(value)
        elif part == "workload":
            changes[field] = value
        elif part == "load":
            load = _override(load, {field: value}, "load")
        elif part == "cluster":
            shape = _override(shape, {field: value}, "cluster")
        elif part == "history":
            explicit = experiment.history.explicit or field in {"fraction", "operations_max"}
            history = _override(experiment.history, {"explicit": explicit, field: value}, "history")
            experiment = msgspec.structs.replace(experiment, history=history)
        elif axis:
            raise SuiteError(f"sweep.axis: {axis!r} is not workload or a field of workload, load, cluster or history")
        shape = _override(shape, entry.cluster, "cluster")
        workload = load_workload(name, changes)
        validate_load(load)
        validate_shape(shape)
        validate_history(experiment.history)
        trace = workload.replayed
        if trace is not None:
            load = load_of_trace(trace, load, shape, axis)
        regions = _regions(load, shape)
        load = _with_competing_clients(load, workload, len(regions))
        load = host_planning.with_all_client_hosts(load, shape, regions)
        target = find_target(entry.target)(entry, shape)
        label = target.describe().label
        plan = Plan(
            id=_identifier(experiment.name, label, value, repetition),
            experiment=experiment,
            entry=entry,
            label=label,
            shape=shape,
            workload=workload,
            load=load,
            point=Point(axis=axis, value=value, parameters=_parameters(load, shape, workload)),
            repetition=repetition,
            seed=(seed << 20) ^ crc32(f"{experiment.name}|{value}|{repetition}".encode()),
            regions=regions,
            trace_notes=() if trace is None else tuple(describe_replay(trace, regions)),
            partial_trace=trace is not None and bool(trace.index().omissions),
        )
        _check_sharing(plan)
        _check_preload(plan)
        _check_times(plan)
        _check_request(plan)
        _check_calls(plan)
        _check_fault_regions(plan)
    except (SuiteError, WorkloadError, TargetError, HostsError) as error:
        raise SuiteError(f"{where}: {error}") from None
    return plan


def _with_competing_clients(load: Load, workload: Workload, regions: int) -> Load:
    """Add generator processes for a conflict workload, since a single client has no conflicts."""
    if workload.conflict is None or regions * load.processes >= COMPETITORS_MIN:
        return load
    outstanding = load.in_flight if load.loop == "closed" else COMPETITORS_MIN
    return msgspec.structs.replace(load, processes=max(load.processes, min(COMPETITORS_MIN, outstanding) // regions))


def _check_sharing(plan: Plan) -> None:
    if (plan.load.loop == "closed" or plan.workload.calls) and plan.load.in_flight < plan.clients:
        raise SuiteError(
            f"load.in_flight: {plan.load.in_flight} cannot be shared among {plan.clients} generator processes "
            f"({len(plan.regions)} regions with {plan.load.processes} each; --clients selects regions)"
        )
    check_sharing(plan.workload, plan.clients)


def _check_preload(plan: Plan) -> None:
    if plan.load.preload_at == "leader":
        return
    for supported, missing in (
        (plan.workload.preload, "a workload that preloads its keys (workload.preload)"),
        (plan.workload.locality is not None, "keys that belong to a region (workload.locality)"),
        (len(plan.regions) > 1 and plan.shape.topology, "clients in several regions (cluster.topology, load.regions)"),
    ):
        if not supported:
            raise SuiteError(f"load.preload_at: {plan.load.preload_at!r} needs {missing}")


def _check_request(plan: Plan) -> None:
    if not plan.load.request:
        return
    shape = plan.shape
    if plan.experiment.faults or shape.topology or shape.runtime != "process" or shape.consistency != "linearizable":
        raise SuiteError("load.request: needs local processes and linearizable reads, without faults or a topology")
    if plan.load.request == "page" and plan.workload.scans.length > plan.workload.keys:
        raise SuiteError(
            f"workload.scans.length: a page cannot be longer than the {counted(plan.workload.keys, 'key')}"
        )


def _check_calls(plan: Plan) -> None:
    if not plan.workload.calls:
        return
    if plan.shape.consistency != "linearizable":
        raise SuiteError("cluster.consistency: a metadata mix reads as start_run and the console do: linearizable")
    if max(plan.in_flight_by_generator()) > USERS_MAX:
        raise SuiteError(
            f"load.in_flight: a generator runs at most {USERS_MAX} users of a metadata mix: raise load.processes"
        )
    if plan.shape.runtime in {"process", "namespace"} and needs_console(plan.workload.shares):
        require("console")


def _check_fault_regions(plan: Plan) -> None:
    for table in plan.experiment.faults:
        if (region := table.get("region")) and region not in (placed := _replica_regions(plan.shape)):
            raise SuiteError(f"faults.region: no replica is in {region!r} (available: {', '.join(placed) or 'none'})")


def _replica_regions(shape: ClusterShape) -> list[str]:
    if shape.topology:
        return list(dict.fromkeys(map(load_topology(shape.topology).region_of, range(shape.replicas))))
    return list(regions_of(load_hosts(shape.hosts), "replicas")) if shape.hosts else []


def _check_times(plan: Plan) -> None:
    for table in plan.experiment.faults:
        at_s = table.get("at_s", 0.0)
        if isinstance(at_s, int | float) and at_s >= plan.load_s:
            raise SuiteError(
                f"faults.at_s: {at_s:g} s is after the end of the run ({plan.load_s:g} s with warm-up and cool-down); "
                "to shorten a run with its faults, use --scale"
            )


def _regions(load: Load, shape: ClusterShape) -> tuple[str, ...]:
    preferred = str(shape.options.get(LEADER_REGION, ""))
    if shape.leader and preferred not in {"", shape.leader}:
        raise SuiteError(
            f"cluster.leader: {shape.leader!r} contradicts the option {LEADER_REGION}={preferred}; give one"
        )
    if shape.hosts and not shape.topology:
        if load.clients:
            return _weighted_regions(load, regions_of(load_hosts(shape.hosts), "clients"))
        return host_planning.client_regions(load, shape)
    if not shape.topology:
        if shape.leader:
            raise SuiteError(f"cluster.leader: {shape.leader!r} is a region, which needs a topology (cluster.topology)")
        if load.clients:
            raise SuiteError("load.clients: regions need a topology (cluster.topology)")
        if load.regions > 1:
            raise SuiteError(f"load.regions: {load.regions} regions need a topology (cluster.topology)")
        return ("",)
    try:
        topology = load_topology(shape.topology)
    except TopologyError as error:
        raise SuiteError(f"cluster.{error}") from None
    names = topology.regions.names
    wanted = {topology.region_of(index) for index in range(len(names))}
    if len(wanted) > shape.replicas and not load.clients:
        raise SuiteError(
            f"cluster.replicas: {shape.replicas} replicas are too few for the {len(wanted)} regions of {shape.topology}"
            f": use at least {len(wanted)}, or name the clients' regions (--clients, or load.clients in a suite), "
            "which leaves the last regions without a replica"
        )
    if shape.leader and shape.leader not in names:
        raise SuiteError(
            f"cluster.leader: {shape.topology} has no region {shape.leader!r} (available: {', '.join(names)})"
        )
    if shape.leader and shape.leader not in _replica_regions(shape):
        raise SuiteError(f"cluster.leader: no replica is in {shape.leader!r}")
    if load.clients:
        return _weighted_regions(load, names)
    if load.regions > len(names):
        raise SuiteError(f"load.regions: {shape.topology} has {len(names)} regions, not {load.regions}")
    return names[: load.regions or len(names)]


def _weighted_regions(load: Load, names: Sequence[str]) -> tuple[str, ...]:
    for region in load.clients:
        if region not in names:
            raise SuiteError(f"load.clients: there is no region {region!r} (available: {', '.join(names)})")
    return tuple(region for region in names if load.clients.get(region))


def _parameters(load: Load, shape: ClusterShape, workload: Workload) -> dict[str, Scalar]:
    """Return the main parameters of a point, for reports and exports."""
    result: dict[str, Scalar] = {
        "loop": load.loop,
        "replicas": shape.replicas,
        "batch_max": shape.command_operations_max,
    }
    if not shape.batching:
        result["batching"] = False
    result["in_flight" if load.loop == "closed" else "rate"] = load.in_flight if load.loop == "closed" else load.rate
    result |= {"keys": workload.keys, "value_bytes": workload.value.bytes, "durability": shape.durability}
    result["writes"] = round(math.fsum(share for kind, share in workload.shares.items() if kind not in _READ_KINDS), 6)
    if workload.calls:
        del result["keys"], result["value_bytes"]
    if workload.conflict is not None:
        result["conflict_percent"] = workload.conflict.percent
    if workload.locality is not None:
        result["locality_deviation"] = workload.locality.deviation
    if shape.topology:
        result["topology"] = shape.topology
    return result


_READ_KINDS = frozenset({"read", "scan", "list-runs", *CALLS}) - WRITING_CALLS


def _override(struct: T, changes: Mapping[str, Any], root: str) -> T:
    """Return ``struct`` with fields replaced by dotted path, and validate it again."""
    if not changes:
        return struct
    table: dict[str, Any] = msgspec.to_builtins(struct)
    for path, value in changes.items():
        *parents, name = path.split(".")
        inner = table
        for parent in parents:
            inner = inner.setdefault(parent, {})
        inner[name] = {**inner.get(name, {}), **value} if isinstance(value, dict) else value
    try:
        return msgspec.convert(table, type(struct))
    except msgspec.ValidationError as error:
        raise SuiteError(format_validation_error(error, root, type(struct))) from None


def _identifier(experiment: str, label: str, value: Scalar, repetition: int) -> str:
    parts = [experiment, label, *([str(value)] if value != "" else []), f"r{repetition + 1}"]
    name = "--".join("".join(_slug(part)) for part in parts)
    if len(name.encode()) > NAME_BYTES_MAX:
        name = f"{name.encode()[: NAME_BYTES_MAX - 12].decode('utf-8', 'ignore')}-{crc32(name.encode()):08x}"
    return name


def _slug(text: str) -> Iterator[str]:
    for character in text:
        yield character if character.isalnum() or character in "._-" else "-"

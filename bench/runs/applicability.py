"""Refuses settings and options that would have no effect on a benchmark.

An experiment's tuning, such as ``batch_max``, is for those of its targets that have the setting, so that one experiment
can compare a tuned Synod with etcd. Its conditions, such as the topology, hold for all targets (`Target.refusal`).
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

from bench.suites.config import ClusterShape, Experiment, Suite, SuiteError, TargetEntry
from bench.targets import Target, TargetError, find_target
from bench.workloads.config import load_workload


def own_setting_refusal(target: Target) -> str:
    """Return why a target cannot honour its own ``cluster`` table, or ""."""
    for path in target.entry.cluster:
        field = path.partition(".")[0]
        if path == "options" and target.has_own_options:
            continue
        if field in target.lacks and _is_set(target.shape, field):
            return f"the target {target.entry.target} has no setting cluster.{path}"
    return ""


def require_effect(suite: Suite, options: Mapping[str, Any], declared: Sequence[TargetEntry] = ()) -> None:
    """Raise `SuiteError` for a setting or a command-line option that no target honours.

    ``declared`` are the targets of the suite's file. Their tuning is no error if ``--target`` leaves them out.
    """
    in_containers: set[str] = set()
    for experiment in suite.experiments:
        selected = targets_of(experiment, suite.targets)
        unused = _lacked_by_all([*selected, *targets_of(experiment, declared)])
        for field in sorted(_lacked_by_all(selected)):
            if _sweeps(experiment, field) or (field in unused and _is_set(experiment.cluster, field)):
                names = " or ".join(sorted({entry.target for entry in selected}))
                advice = "leave it out"
                if field == "options" and any(find_target(entry.target).has_own_options for entry in selected):
                    advice = "set it under [[targets]] in a suite file"
                raise SuiteError(f"experiment {experiment.name}: cluster.{field} has no effect on {names}: {advice}")
        in_containers.update(entry.target for entry in selected if _may_use_containers(experiment, entry))
    if options["image"] and not in_containers:
        raise SuiteError("--image needs --driver docker or --hosts")
    if options["etcd_image"] and "etcd" not in in_containers:
        raise SuiteError("--etcd-image needs the target etcd, with --driver docker or --hosts")
    if options["check_perf"] and all(entry.target != "etcd" for entry in suite.targets):
        raise SuiteError("--check-perf needs the target etcd")


def require_one_topology(suite: Suite) -> None:
    """Raise `SuiteError` if a sweep or a target would override ``--topology``."""
    for experiment in suite.experiments:
        entries = targets_of(experiment, suite.targets)
        if _sweeps(experiment, "topology") or any("topology" in entry.cluster for entry in entries):
            raise SuiteError(
                f"--topology: experiment {experiment.name} sets the topology by point or by target: "
                "select others with --only, or edit the suite"
            )


def reject_overridden(suite: Suite, given: Collection[str], declared: Sequence[TargetEntry] = ()) -> None:
    """Raise `SuiteError` for a parameter on the command line that another one, or the suite, overrides."""
    if "arrivals" in given and "rate" not in given:
        raise SuiteError("--arrivals has no effect without --rate")
    if "batch_max" in given and "no_batching" in given:
        raise SuiteError("--batch-max has no effect with --no-batching")
    if "saturate" in given and "in_flight" in given and "rate" not in given:
        raise SuiteError("--saturate chooses the loads, so --in-flight has no effect")
    for name in ("seconds", "scale"):
        if name in given and any(map(_is_trace, suite.experiments)):
            raise SuiteError(f"--{name} has no effect on a trace, which is replayed whole")
    if "protocols" in given and any(entry.target == "gateway" for entry in suite.targets):
        raise SuiteError(
            "--protocol does not apply to the target gateway: set its protocol under [[targets]] in a suite file"
        )
    is_simulated = {entry.target for entry in declared} & {"synod", "simulated"} == {"simulated"}
    if "protocols" in given and "targets" not in given and is_simulated:
        raise SuiteError(
            "the suite's targets are simulated: to --protocol, add --target simulated, or --target synod for real "
            "processes"
        )
    for experiment in suite.experiments:
        for reason in _overridden_options(experiment, targets_of(experiment, suite.targets), given):
            raise SuiteError(f"{reason}: select other experiments with --only, or edit the suite")


def _is_trace(experiment: Experiment) -> bool:
    return load_workload(experiment.workload, experiment.changes).replayed is not None


def _overridden_options(
    experiment: Experiment, entries: Sequence[TargetEntry], given: Collection[str]
) -> Iterator[str]:
    axis = experiment.sweep.axis if experiment.sweep else ""
    for name in sorted(given):
        overridden = f"--{name.replace('_', '-')} is overridden in experiment {experiment.name}"
        # `bench run` expresses --rate and --in-flight as a sweep.
        if name not in {"rate", "in_flight"} and axis.split(".")[:2] in (["cluster", name], ["load", name]):
            yield f"{overridden} by its sweep"
        elif any(name in entry.cluster for entry in entries):
            yield f"{overridden} by a target's cluster.{name}"


def targets_of(experiment: Experiment, entries: Sequence[TargetEntry]) -> list[TargetEntry]:
    """Return the entries that take part in an experiment."""
    return [entry for entry in entries if not entry.experiments or experiment.name in entry.experiments]


def _lacked_by_all(entries: Sequence[TargetEntry]) -> frozenset[str]:
    try:
        lacked = [find_target(entry.target).lacks for entry in entries]
    except TargetError as error:
        raise SuiteError(str(error)) from None
    return frozenset.intersection(*lacked) if lacked else frozenset()


def _is_set(shape: ClusterShape, field: str) -> bool:
    return bool(getattr(shape, field) != getattr(ClusterShape(), field))


def _sweeps(experiment: Experiment, field: str) -> bool:
    return experiment.sweep is not None and experiment.sweep.axis.split(".")[:2] == ["cluster", field]


def _may_use_containers(experiment: Experiment, entry: TargetEntry) -> bool:
    return experiment.cluster.runtime in {"docker", "hosts"} or any(
        field in entry.cluster or _sweeps(experiment, field) for field in ("driver", "hosts")
    )

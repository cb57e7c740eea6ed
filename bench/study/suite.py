"""Builds the benchmark suite for the study's figures, and lists the series that cannot be run."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from bench.model.message_costs import STUDY_FIGURES
from bench.model.rounds import round_of, service_ms
from bench.results import Scalar
from bench.simulated.costs import Costs
from bench.simulated.simulation import LEADER_READS
from bench.study import commits
from bench.study.config import BASE, Series, Setting, StudyFigure
from bench.suites.config import SECONDS_MIN, ClusterShape, Suite, SuiteError, parse_suite
from deploy.emulation.topology import load_topology
from replica.consensus.interface import (
    Configuration,
    ConfigurationError,
    Member,
    ProtocolSpec,
    validate_configuration,
)
from replica.consensus.registry import find_protocol

IDLE: Final = "idle"
"""Suffix of the experiment that measures a curve's idle latency."""

IDLE_LOAD: Final = {"loop": "open", "rate": 50.0, "seconds": 2.0, "warm_up_s": 0.5}

COMMITS_PROTOCOL: Final = f"{Path(commits.__file__)}:PROTOCOL"
"""EPaxos, instrumented to report when its commands commit."""

FEW_VALUES: Final = 0.5
"""Below this scale, only the ends of an axis are run, plus the middle of a long one. A curve keeps every other
point, so that its knee stays visible, and the last two, which show whether it has peaked.
"""


class Omission(msgspec.Struct, frozen=True, kw_only=True):
    """A series that is not run, with the reason."""

    figure: str
    what: str
    reason: str


class StudyOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Selects the parts of the study to run. An empty selection means all."""

    figures: tuple[StudyFigure, ...]
    series: tuple[str, ...] = ()
    settings: tuple[str, ...] | None = None
    """None for all; `BASE` is the default setting."""
    at: tuple[Scalar, ...] = ()
    scale: float = 1.0
    seed: int = 1
    repetitions: int = 1
    cores: int = 0
    """This machine's core count when running real processes; 0 for virtual time."""


def experiment_name(figure: str, setting: str = BASE, *, idle: bool = False) -> str:
    """Return the experiment's name in the suite and its results."""
    return "-".join(part for part in (figure, setting, IDLE if idle else "") if part)


def suite_of(options: StudyOptions) -> tuple[Suite, list[Omission]]:
    """Return the suite and its omissions. Raises `SuiteError` if it is empty or a name is unknown."""
    _check_names(options)
    experiments: list[dict[str, Any]] = []
    targets: list[dict[str, Any]] = []
    omitted: list[Omission] = []
    for figure in options.figures:
        for setting in (figure.setting(BASE), *figure.settings):
            if options.settings is not None and setting.name not in options.settings:
                continue
            table = _experiment(figure, setting, options)
            series = [each for each in figure.series if _is_selected(each, setting, options)]
            entries = []
            for each in series:
                try:
                    entries.append(_entry(figure, setting, each, table, cores=options.cores))
                except ConfigurationError as error:
                    reason = re.split(r" \((?:there are|available):", str(error))[0]
                    omitted.append(Omission(figure=figure.name, what=each.label, reason=reason))
            if entries:
                targets += entries
                experiments += [table, *_idle(figure, setting, table, entries)]
    if not experiments:
        reasons = "; ".join(dict.fromkeys(f"{each.what}: {each.reason}" for each in omitted))
        raise SuiteError(f"nothing is left to run: {reasons or 'no series has the selected settings'}")
    suite = parse_suite(
        {
            "name": "study",
            "summary": (
                "the figures of the SIGMOD 2019 study of replication protocols, compared with the published values"
            ),
            "seed": options.seed,
            "repetitions": options.repetitions,
            "experiments": experiments,
            "targets": targets,
        }
    )
    return suite, list(dict.fromkeys(omitted))


def _check_names(options: StudyOptions) -> None:
    known = {each.name for figure in options.figures for each in figure.series}
    for name in options.series:
        if name not in known:
            raise SuiteError(f"--series: there is no {name!r} (available: {'; '.join(sorted(known))})")
    settings = {each.name for figure in options.figures for each in figure.settings}
    for name in options.settings or ():
        if name not in {BASE, *settings}:
            raise SuiteError(f"--setting: there is no {name!r} (available: none, {', '.join(sorted(settings))})")


# ---------------------------------------------------------------------------------------------------------- experiments


def _experiment(figure: StudyFigure, setting: Setting, options: StudyOptions) -> dict[str, Any]:
    """Return an experiment's table, without the per-series fields."""
    table: dict[str, Any] = msgspec.to_builtins(figure.experiment)
    table["name"] = experiment_name(figure.name, setting.name)
    table["title"] = figure.title if setting.name == BASE else f"{figure.title}: {setting.description}"
    table["load"] = {**table["load"], **setting.load, "pinned": True}  # each of the paper's clients uses one replica
    if setting.load.get("loop") == "closed":  # it replaces the figure's open loop
        table["load"] = {name: value for name, value in table["load"].items() if name not in {"rate", "arrivals"}}
    table["changes"] = {**table.get("changes", {}), **setting.changes}
    table["cluster"] = {name: value for name, value in table.get("cluster", {}).items() if name != "options"}
    table["fresh"] = True  # makes each run independent of earlier ones
    if "sweep" in table:
        values = list(setting.values or table["sweep"]["values"])
        if options.scale < FEW_VALUES and figure.shows == "curve":
            values = [*values[-2::-2][::-1], values[-1]]
        elif options.scale < FEW_VALUES and len(values) > 2:
            middle = [values[len(values) // 2]] if len(values) > 3 else []
            values = [values[0], *middle, values[-1]]
        if options.at:
            values = [value for value in sorted({*table["sweep"]["values"], *setting.values}) if value in options.at]
        if figure.busy and options.cores and table["sweep"]["axis"] == "cluster.replicas":
            values = [value for value in values if int(value) <= options.cores]
        table["sweep"] = {**table["sweep"], "values": values}
    if figure.scales == "load":
        keys = table["changes"].get("keys", 1000)
        table["changes"]["keys"] = max(50, round(keys * options.scale))
        # Each object is accessed as often as before. A closed loop sets its own rate, so it ends sooner.
        scaled = "rate" if table["load"]["loop"] == "open" else "seconds"
        table["load"][scaled] *= table["changes"]["keys"] / keys
    else:
        table["load"]["seconds"] = max(SECONDS_MIN, table["load"]["seconds"] * options.scale)
    return table


def _idle(
    figure: StudyFigure, setting: Setting, table: Mapping[str, Any], entries: Sequence[dict[str, Any]]
) -> list[dict[str, Any]]:
    """For a curve, return an extra experiment at idle load, and add it to the targets."""
    if figure.shows != "curve":
        return []
    name = experiment_name(figure.name, setting.name, idle=True)
    for entry in entries:
        entry["experiments"].append(name)
    load = {field: value for field, value in table["load"].items() if field != "in_flight"}
    created = {**table, "name": name, "title": f"{table['title']}, idle", "load": {**load, **IDLE_LOAD}}
    del created["sweep"]
    return [created]


# --------------------------------------------------------------------------------------------------------------- series


def _is_selected(series: Series, setting: Setting, options: StudyOptions) -> bool:
    return all(not names or series.name in names for names in (setting.series, options.series))


def _entry(
    figure: StudyFigure, setting: Setting, series: Series, table: Mapping[str, Any], *, cores: int
) -> dict[str, Any]:
    """Return the target entry of a series under a setting. Raises `ConfigurationError` if it cannot be run."""
    spec = find_protocol(series.protocol)
    if cores and (setting.framework or "simulated" in setting.cluster):
        raise ConfigurationError(f"{setting.description}: this setting needs virtual time")
    cluster = _cluster(figure, setting, series, spec)
    shape = msgspec.convert({**table["cluster"], **cluster}, ClusterShape)
    _check(spec, series, shape, table, cores if figure.busy else 0)
    if not cores:  # the paper's clients read at the leader
        cluster["simulated"] = {**shape.simulated, LEADER_READS: 1}
    protocol = series.protocol
    if setting.answered == "committed" and protocol == "epaxos":
        protocol = COMMITS_PROTOCOL
    return {
        "target": "synod" if cores else "simulated",
        "protocol": protocol,
        "label": series.label,
        "cluster": cluster,
        "experiments": [table["name"]],
    }


def _cluster(figure: StudyFigure, setting: Setting, series: Series, spec: ProtocolSpec) -> dict[str, Any]:
    """Return a series' cluster overrides under a setting, without shared options that its protocol lacks."""
    known = {field.name for field in msgspec.structs.fields(spec.options)}
    shared = {**figure.experiment.get("cluster", {}).get("options", {}), **setting.cluster.get("options", {})}
    cluster = {name: value for name, value in setting.cluster.items() if name != "options"}
    cluster["options"] = {name: value for name, value in shared.items() if name in known} | series.options
    if spec.capabilities.registers and cluster.get("consistency") == "log":
        del cluster["consistency"]  # it has no log, and its reads are commands anyway
    if series.name in setting.replicas:
        cluster["replicas"] = setting.replicas[series.name]
    if setting.framework:
        costs = framework_costs()
        costs["serve_s"] = setting.request_messages * costs["frame_s"]
        costs["frame_s"] *= setting.cost_factors.get(series.name, 1.0)
        cluster["batching"] = False
        cluster["simulated"] = {**cluster.get("simulated", {}), **costs}
    return cluster


def _check(spec: ProtocolSpec, series: Series, shape: ClusterShape, table: Mapping[str, Any], cores: int) -> None:
    """Raise `ConfigurationError` if the protocol rejects the cluster or the machine has too few cores."""
    sweep = table.get("sweep", {})
    counts = sweep["values"] if sweep.get("axis") == "cluster.replicas" else [shape.replicas]
    if not counts or (cores and max(counts) > cores):
        raise ConfigurationError(f"it needs a core for each replica, and this machine has {cores}")
    topology = load_topology(shape.topology) if shape.topology else None
    for count in counts:
        members = tuple(
            Member(index + 1, region=topology.region_of(index) if topology is not None else "")
            for index in range(int(count))
        )
        options: dict[str, Any] = dict(shape.options)
        validate_configuration(spec, Configuration(epoch=1, members=members, protocol=series.protocol, options=options))


def framework_costs() -> dict[str, float]:
    """Return simulation costs with the per-message cost of the study's figures, and zero for everything else.

    It is the model's service time for nine Paxos replicas, divided by the leader's eighteen messages.
    """
    replicas = 9
    busy_s = service_ms(round_of("multipaxos", replicas), STUDY_FIGURES) / 1e3
    zeros = {name: 0.0 for name in Costs.__struct_fields__ if name.endswith("_s")}
    return {**zeros, "frame_s": busy_s / (2 * replicas)}

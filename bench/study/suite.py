"""The suite that the study's figures make, for `bench.runs`; and what is left out of it, with the reasons."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from bench.model.message_costs import STUDY_FIGURES
from bench.model.rounds import round_of, service_ms
from bench.results import Scalar
from bench.simulated.costs import Costs
from bench.simulated.simulation import ONE_BY_ONE
from bench.study import commits
from bench.study.config import BASE, Series, Setting, StudyFigure
from bench.suites.config import SECONDS_MIN, ClusterShape, Suite, SuiteError, parse_suite
from deploy.topology import load_topology
from replica.consensus.interface import (
    Configuration,
    ConfigurationError,
    Member,
    ProtocolSpec,
    validate_configuration,
)
from replica.consensus.registry import find_protocol

__all__ = ["Omission", "StudyOptions", "experiment_name", "framework_costs", "suite_of"]

IDLE: Final = "idle"
"""Ends the name of the experiment that has a curve's latency without load."""

IDLE_LOAD: Final = {"loop": "open", "rate": 50.0, "seconds": 2.0, "warm_up_s": 0.5}

FEW_VALUES: Final = 0.5
"""A scale below this takes the ends of an axis alone, and of a long one its middle."""


class Omission(msgspec.Struct, frozen=True, kw_only=True):
    """What is not run, and why."""

    figure: str
    what: str
    reason: str


class StudyOptions(msgspec.Struct, frozen=True, kw_only=True):
    """What is asked for; what is empty means all."""

    figures: tuple[StudyFigure, ...]
    series: tuple[str, ...] = ()
    settings: tuple[str, ...] | None = None
    """None: all; `BASE` stands for the one that changes nothing."""
    at: tuple[Scalar, ...] = ()
    scale: float = 1.0
    seed: int = 1
    repetitions: int = 1
    cores: int = 0
    """Of this machine, if real processes are to be measured; 0: virtual time."""


def experiment_name(figure: str, setting: str = BASE, *, idle: bool = False) -> str:
    """How the suite and its results call it."""
    return "-".join(part for part in (figure, setting, IDLE if idle else "") if part)


def suite_of(options: StudyOptions) -> tuple[Suite, list[Omission]]:
    """The suite, and what is left out of it. Raises `SuiteError` where nothing is left, or a name is unknown."""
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
                    reason = str(error).partition(" (there are:")[0]
                    omitted.append(Omission(figure=figure.name, what=each.label, reason=reason))
            if entries:
                targets += entries
                experiments += [table, *_idle(figure, setting, table, entries)]
    if not experiments:
        reasons = "; ".join(dict.fromkeys(f"{each.what}: {each.reason}" for each in omitted))
        raise SuiteError(f"nothing is left to run: {reasons or 'no series has the settings that were named'}")
    suite = parse_suite(
        {
            "name": "study",
            "summary": "the figures of the SIGMOD 2019 study of replication protocols, beside what it published",
            "seed": options.seed,
            "repetitions": options.repetitions,
            "experiments": experiments,
            "targets": targets,
        }
    )
    return suite, _once(omitted)


def _check_names(options: StudyOptions) -> None:
    known = {each.name for figure in options.figures for each in figure.series}
    for name in options.series:
        if name not in known:
            raise SuiteError(f"--series: there is no {name!r} (there are: {'; '.join(sorted(known))})")
    settings = {each.name for figure in options.figures for each in figure.settings}
    for name in options.settings or ():
        if name not in {BASE, *settings}:
            raise SuiteError(f"--setting: there is no {name!r} (there are: none, {', '.join(sorted(settings))})")


def _once(omitted: Sequence[Omission]) -> list[Omission]:
    """Each thing once, although it is missing under every setting."""
    return list(dict.fromkeys(omitted))


# ---------------------------------------------------------------------------------------------------------- experiments


def _experiment(figure: StudyFigure, setting: Setting, options: StudyOptions) -> dict[str, Any]:
    """The table of an experiment, without what belongs to its series."""
    table: dict[str, Any] = msgspec.to_builtins(figure.experiment)
    table["name"] = experiment_name(figure.name, setting.name)
    table["title"] = figure.title if setting.name == BASE else f"{figure.title}: {setting.description}"
    table["load"] = {**table["load"], **setting.load}
    table["changes"] = {**table.get("changes", {}), **setting.changes}
    table["cluster"] = {name: value for name, value in table.get("cluster", {}).items() if name != "options"}
    table["fresh"] = True  # so that a run is the same whatever was run before it
    if "sweep" in table:
        values = list(setting.values or table["sweep"]["values"])
        if options.scale < FEW_VALUES and len(values) > 2:
            middle = [values[len(values) // 2]] if len(values) > 3 else []
            values = [values[0], *middle, values[-1]]
        if options.at:
            values = [value for value in table["sweep"]["values"] if value in options.at]
        if figure.busy and options.cores and table["sweep"]["axis"] == "cluster.replicas":
            values = [value for value in values if int(value) <= options.cores]
        table["sweep"] = {**table["sweep"], "values": values}
    if figure.scales == "load":
        keys = table["changes"].get("keys", 1000)
        table["changes"]["keys"] = max(50, round(keys * options.scale))
        table["load"]["rate"] *= table["changes"]["keys"] / keys
    else:
        table["load"]["seconds"] = max(SECONDS_MIN, table["load"]["seconds"] * options.scale)
    return table


def _idle(
    figure: StudyFigure, setting: Setting, table: Mapping[str, Any], entries: Sequence[dict[str, Any]]
) -> list[dict[str, Any]]:
    """For a curve, the same without load, over the same targets."""
    if figure.shows != "curve":
        return []
    name = experiment_name(figure.name, setting.name, idle=True)
    for entry in entries:
        entry["experiments"].append(name)
    created = {**table, "name": name, "title": f"{table['title']}, idle", "load": {**table["load"], **IDLE_LOAD}}
    del created["sweep"]
    return [created]


# --------------------------------------------------------------------------------------------------------------- series


def _is_selected(series: Series, setting: Setting, options: StudyOptions) -> bool:
    """Is the series to be run under the setting?"""
    return all(not names or series.name in names for names in (setting.series, options.series))


def _entry(
    figure: StudyFigure, setting: Setting, series: Series, table: Mapping[str, Any], *, cores: int
) -> dict[str, Any]:
    """The target of a series under a setting. Raises `ConfigurationError` where there cannot be one.

    ``cores``: of this machine, if real processes are to be measured.
    """
    spec = find_protocol(series.protocol)
    if cores and (setting.framework or "simulated" in setting.cluster):
        raise ConfigurationError(f"{setting.description}: that can be had in virtual time alone")
    cluster = _cluster(figure, setting, series, spec)
    shape = msgspec.convert({**table["cluster"], **cluster}, ClusterShape)
    _check(spec, series, shape, table, cores if figure.busy else 0)
    protocol = series.protocol
    if setting.answered == "committed":
        protocol = f"{Path(commits.__file__)}:PROTOCOL"
    return {
        "target": "synod" if cores else "simulated",
        "protocol": protocol,
        "label": series.label,
        "cluster": cluster,
        "experiments": [table["name"]],
    }


def _cluster(figure: StudyFigure, setting: Setting, series: Series, spec: ProtocolSpec) -> dict[str, Any]:
    """What a series has of its own, and what a setting changes; options that the protocol does not have are left out.

    So a protocol that knows no batches, say, is run as it is where batches are turned off.
    """
    known = {field.name for field in msgspec.structs.fields(spec.options)}
    shared = {**figure.experiment.get("cluster", {}).get("options", {}), **setting.cluster.get("options", {})}
    cluster = {name: value for name, value in setting.cluster.items() if name != "options"}
    cluster["options"] = {name: value for name, value in shared.items() if name in known} | series.options
    if series.name in setting.replicas:
        cluster["replicas"] = setting.replicas[series.name]
    if setting.framework:
        costs = framework_costs()
        costs["serve_s"] = setting.request_messages * costs["frame_s"]
        costs["frame_s"] *= setting.cost_factors.get(series.name, 1.0)
        cluster["simulated"] = {ONE_BY_ONE: 1.0, **costs}
    return cluster


def _check(spec: ProtocolSpec, series: Series, shape: ClusterShape, table: Mapping[str, Any], cores: int) -> None:
    """Raises `ConfigurationError` where the protocol refuses such a cluster, or this machine cannot carry it."""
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
    """Costs of simulated replicas at which a message costs what it does in the study's figures, and all else nothing.

    Its model has nine replicas of Paxos busy for so long with an operation, whose leader handles eighteen messages.
    """
    replicas = 9
    busy_s = service_ms(round_of("multipaxos", replicas), STUDY_FIGURES) / 1e3
    nothing = {name: 0.0 for name in Costs.__struct_fields__ if name.endswith("_s")}
    return {**nothing, "frame_s": busy_s / (2 * replicas)}

"""The body of `synod advise --for`: builds the scenario from the options, ranks, measures and prints."""

from __future__ import annotations

import shutil
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import redirect_stdout
from functools import partial
from pathlib import Path
from typing import Final

import click
import msgspec
import tomli_w

from bench.cli import INTERRUPTED, default_directory, execute
from bench.model import ModelError
from bench.output import print_json, print_table
from bench.results import RunResult, read_results
from bench.runs.runner import Settings, default_command
from bench.suites.config import ClusterShape, SuiteError
from bench.targets.base import TargetUnavailable
from bench.targets.clusters import check_driver
from bench.workloads.config import WorkloadError
from deploy.commands.options import cli_errors
from deploy.configuration.hosts import HostsError, HostsFile
from deploy.containers.image import build_image, find_checkout
from deploy.drivers import DriverError
from deploy.drivers.docker import DEFAULT_IMAGE
from deploy.drivers.engine import docker
from deploy.emulation.topology import (
    Regions,
    Topology,
    TopologyError,
    format_topology,
    load_measured_sites,
    load_topology,
)
from replica.text.output import printable
from replica.text.plurals import counted

from .candidates import Candidate
from .deployment import procedures
from .live import inspect_cluster
from .measurement import build_suite, steady_runs, summarize_runs
from .network import Network, network_of_cluster, network_of_hosts
from .prediction import predict_worst_failure
from .question import Question, Request
from .ranking import Entry, Ranking, rank, shortlist
from .report import write_report
from .scenario import Scenario
from .summary import Summary

__all__ = ["Request", "run"]

IMAGE: Final = "synod:advise"
"""Rebuilt for each measurement, so that it has this version's code. The default image may be in use by a cluster."""

BUSY_CORES: Final = 0.5
TERMINAL_REGIONS_MAX: Final = 5


@cli_errors()
def run(request: Request, *, as_json: bool) -> int:
    """Print the advice and write its report. Return the exit status: 1 if a run disqualified a candidate."""
    directory = request.into or default_directory("advice")
    try:
        summary = _advise(request, directory)
        page = write_report(summary, directory)
    except (HostsError, ModelError, SuiteError, TopologyError, WorkloadError, OSError) as error:
        raise click.ClickException(str(error)) from None
    if as_json:
        print_json(summary.to_json() | {"report": str(page)})
    else:
        _print(summary, page)
    return int(any(entry.measurement.problem for entry in summary.ranking.entries))


def _advise(request: Request, directory: Path) -> Summary:
    network = _network(request)
    question, cluster = Question(request, network), network.cluster
    scenario, ranking, dropped, notes = question.answer()
    notes += question.describe_better_placement(ranking.recommended)
    if network.omitted:
        notes.append(f"These excluded sites lack round trips, so they have no clients: {', '.join(network.omitted)}.")

    directory.mkdir(parents=True, exist_ok=True)
    if request.measure:
        _claim(directory, scenario)
    topology_of = partial(_write_topology, request, network, directory)
    runtime: dict[str, str] = {}
    if request.measure:
        runtime, runtime_notes = _runtime(request)
        entries, runs = _measure(request, scenario, ranking, runtime, directory=directory, topology_of=topology_of)
        ranking = rank(entries, request.gain, cluster)
        notes += [*runtime_notes, *_describe_runs(runs)]
    chosen = ranking.recommended.candidate
    scenario = msgspec.structs.replace(scenario, placement=chosen.placement)
    access = request.target.credentials() if cluster else None
    steps = procedures(
        scenario,
        chosen,
        topology=topology_of(chosen),
        cluster=cluster,
        runtime=_flags({"image": request.image or ""} if request.hosts else runtime),
        tls=_flags({f"tls-{name}": getattr(access, name, "") for name in ("authority", "certificate", "key")}),
        directory=str(request.target.folder or ""),
        hosts=_write_hosts(network, directory) if network.hosts else "",
    )
    if cluster is not None and "" in cluster.declared_regions:
        notes.append("A replica that declares no region counts as one by itself, even if it shares a site with others.")
    if access is not None and access.token:
        notes.append("The commands need an admin token in SYNOD_TOKEN.")
    return Summary(
        scenario=scenario,
        ranking=ranking,
        dropped=dropped,
        procedures=steps,
        gain=request.gain,
        worst_failure=predict_worst_failure(scenario, chosen),
        run_notes=notes,
        current=question.predict_current(scenario, chosen),
    )


def _write_topology(request: Request, network: Network, directory: Path, candidate: Candidate) -> str:
    """Return the name of a topology with the candidate's placement, and write it unless it is the user's."""
    topology, name = network.topology, "measured-topology.toml"
    if candidate.placed:
        names = topology.regions.names
        topology = msgspec.structs.replace(topology, regions=Regions(names, candidate.placement))
        name = f"placement-{'-'.join(str(names.index(site) + 1) for site in candidate.placement)}.toml"
    elif network.cluster is None and not network.hosts and not network.omitted:
        return request.topology or ""
    (directory / name).write_text(format_topology(topology), encoding="utf-8")
    return str(directory / name)


def _write_hosts(network: Network, directory: Path) -> str:
    """Write the hosts, each with the region that the advice knows it by."""
    path = directory / "measured-hosts.toml"
    path.write_text(tomli_w.dumps(msgspec.to_builtins(HostsFile(list(network.hosts)))), encoding="utf-8")
    return str(path)


def _claim(directory: Path, scenario: Scenario) -> None:
    """Record the inputs that a suite names only by file, so that runs on other ones are never resumed."""
    path, inputs = directory / "inputs.json", msgspec.json.encode([scenario.topology, scenario.workload])
    if path.exists() and path.read_bytes() != inputs:
        raise ModelError(f"{directory} has runs with other round trips or another workload: choose another --into")
    path.write_bytes(inputs)


def _flags(values: dict[str, str]) -> list[str]:
    return [word for name, value in values.items() if value for word in (f"--{name}", value)]


def _network(request: Request) -> Network:
    if not request.topology:
        return _complete_network(request, None)
    declared, omitted = load_measured_sites(request.topology, request.unused_sites)
    return msgspec.structs.replace(_complete_network(request, declared), omitted=tuple(omitted))


def _complete_network(request: Request, declared: Topology | None) -> Network:
    target = request.target
    if target.named:
        if request.hosts:
            raise click.UsageError("--hosts cannot be combined with a running cluster, whose links are measured")
        if request.replicas is not None and not request.place:
            raise click.UsageError("--replicas needs --place with a running cluster, whose members are used otherwise")
        if request.place and declared is None and target.folder and (name := target.cluster().layout.topology):
            own = load_topology(name)  # it has the sites that a local cluster can move to
            declared = msgspec.structs.replace(own, regions=Regions(own.regions.names))
        cluster = inspect_cluster(target.endpoints or target.cluster().endpoints, target.credentials())
        return network_of_cluster(cluster, declared)
    if request.hosts:
        return network_of_hosts(request.hosts, request.image or DEFAULT_IMAGE, declared)
    if declared is None:
        raise click.UsageError(
            "--for needs a network: give --topology, --hosts, or the --endpoints of a running cluster"
        )
    return Network(topology=declared, stated=declared.regions.replicas)


def _runtime(request: Request) -> tuple[dict[str, str], list[str]]:
    """Return the driver and image for the runs, and a note if containers were the default but are unavailable."""
    if request.driver and request.driver != "docker":
        return {"driver": request.driver}, []
    if request.image:
        return {"driver": "docker", "image": request.image}, []
    try:
        docker("version", "--format", "{{.Server.Version}}")
        click.echo(f"building the image {IMAGE}; the first time takes a few minutes", err=True)
        list(build_image(IMAGE, "", find_checkout(Path(__file__).parent)))
        check_driver(ClusterShape(driver="docker", image=IMAGE))
    except (DriverError, TargetUnavailable) as error:
        if request.driver:
            raise click.ClickException(f"{error}; see `synod cluster image`, and --image") from None
        return {"driver": "process"}, [f"Containers are unavailable: {error}."]
    return {"driver": "docker", "image": IMAGE}, []


def _measure(
    request: Request,
    scenario: Scenario,
    ranking: Ranking,
    shape: dict[str, str],
    *,
    directory: Path,
    topology_of: Callable[[Candidate], str],
) -> tuple[list[Entry], Sequence[RunResult]]:
    chosen = shortlist(ranking, len(ranking.entries) if request.measure_all else request.top)
    if not request.measure_all:
        click.echo("measuring the best candidates, preferring those whose predictions differ (--top)", err=True)
    suite = build_suite(
        scenario,
        [entry.candidate for entry in chosen],
        workload=request.workload_name,
        cluster=shape,
        seconds=request.seconds,
        repetitions=request.repetitions,
        topology_of=topology_of,
    )
    settings = Settings(directory=directory, command=default_command(), ceilings=False)
    with redirect_stdout(sys.stderr):
        if execute(suite, settings, wants_report=True, wants_tables=False) == INTERRUPTED:
            sys.exit(INTERRUPTED)
    runs = read_results(settings.directory).runs
    entries = [
        msgspec.structs.replace(
            entry, measurement=summarize_runs(scenario, entry.candidate, runs), runs=steady_runs(entry.candidate, runs)
        )
        if entry in chosen
        else entry
        for entry in ranking.entries
    ]
    return entries, runs


def _describe_runs(runs: Sequence[RunResult]) -> Iterator[str]:
    networks = [run.network for run in runs if run.network is not None]
    if networks:
        why = f" ({networks[0].fallback})" if networks[0].fallback else ""
        count = counted(len(runs), "run")
        yield f"{count} with the {runs[0].deployment.driver} driver; shaping: {networks[0].method}{why}."
        if networks[0].message_loss:
            yield f"Warning: {networks[0].message_loss} (in `synod bench run`)."
    if deviating := sum(not network.as_declared for network in networks):
        yield f"Round trips deviated from the topology in {deviating} of the runs; report.html marks them."
    if busy := sum(run.cores_of_others > BUSY_CORES for run in runs):
        yield f"Other programs kept the machine busy in {busy} of the runs, which adds latency and causes ties."


def _print(summary: Summary, page: Path) -> None:
    for line in (*summary.question(), *summary.exclusions()):
        click.echo(printable(line))
    regions = list(summary.scenario.clients)
    fits = not sys.stdout.isatty() or shutil.get_terminal_size().columns >= 75 + sum(len(at) + 3 for at in regions)
    shown = regions if fits and len(regions) <= TERMINAL_REGIONS_MAX else []
    table = summary.ranking_table(summary.ranking.by_protocol, shown)
    print_table(table.title, table.columns, table.rows)
    deviations = [f"  {line}" for line in summary.deviations(summary.ranking.by_protocol)]
    lines = ["Deviations from the papers:", *deviations] if deviations else []
    lines += [*summary.notes(), "", summary.verdict(), "Its price:", *(f"  {line}" for line in summary.price())]
    if alternatives := [f"  {line}" for line in summary.alternatives()]:
        lines += ["Alternatives:", *alternatives]
    lines.append(f"Report: {page}")
    for procedure in summary.procedures:
        lines += [procedure.title + (":" if procedure.commands else "."), *(f"  {line}" for line in procedure.commands)]
    for line in lines:
        click.echo(printable(line))

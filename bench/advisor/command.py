"""The body of `synod advise --for`: builds the scenario from the options, ranks, measures and prints."""

from __future__ import annotations

import shutil
import sys
from collections.abc import Iterator, Sequence
from contextlib import redirect_stdout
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
from bench.workloads.config import WorkloadError, load_workload
from deploy.cli_options import ClusterTarget, cli_errors
from deploy.drivers import DriverError
from deploy.drivers.engine import docker
from deploy.image import build_image, find_checkout
from deploy.topology import Topology, TopologyError, load_topology
from replica.consensus.registry import available
from replica.output import printable

from .candidates import find_candidates
from .deployment import procedures
from .live import LiveCluster, inspect_cluster, topology_of
from .measurement import build_suite, summarize_runs
from .prediction import predict
from .ranking import Entry, Ranking, rank, shortlist
from .report import write_report
from .scenario import Purpose, Scenario, parse_clients, place_replicas
from .summary import Summary

IMAGE: Final = "synod:advise"
"""Rebuilt for each measurement, so that it has this version's code. The default image may be in use by a cluster."""

BUSY_CORES: Final = 0.5
TERMINAL_REGIONS_MAX: Final = 5


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """The command's options, which `bench.model.advise_options` describes."""

    purpose: Purpose
    target: ClusterTarget
    topology: str | None
    replicas: int | None
    leader: str | None
    workload: str | None
    clients: str | None
    users: int | None
    rate: float
    survive_regions: int | None
    survive_replicas: int | None
    trust_clocks: bool
    sync_ms: float
    protocols: tuple[str, ...]
    measure: bool
    top: int
    measure_all: bool
    seconds: float
    repetitions: int
    driver: str | None
    image: str | None
    into: Path | None

    @property
    def workload_name(self) -> str:
        """The workload's name or file."""
        return self.workload or ("team" if self.purpose == "metadata" else "uniform")


@cli_errors()
def run(request: Request, *, as_json: bool) -> int:
    """Print the advice and write its report. Return the exit status: 1 if a run disqualified a candidate."""
    directory = request.into or default_directory("advice")
    try:
        summary = _advise(request, directory)
        page = write_report(summary, directory)
    except (ModelError, SuiteError, TopologyError, WorkloadError, OSError) as error:
        raise click.ClickException(str(error)) from None
    if as_json:
        print_json(summary.to_json() | {"report": str(page)})
    else:
        _print(summary, page)
    return int(any(entry.measurement.problem for entry in summary.ranking.entries))


def _advise(request: Request, directory: Path) -> Summary:
    cluster, topology = _network(request)
    scenario = _scenario(request, topology, cluster)
    names = [name.strip() for text in request.protocols for name in text.split(",")]
    candidates, dropped = find_candidates(scenario, dict.fromkeys(names or available()))
    if not candidates:
        raise ModelError("no protocol qualifies: " + "; ".join(f"{name}: {why}" for name, why in dropped.items()))
    ranking = rank(
        (Entry(candidate=candidate, predicted=predict(scenario, candidate)) for candidate in candidates), cluster
    )

    directory.mkdir(parents=True, exist_ok=True)
    if request.measure:
        _claim(directory, scenario)
    topology_name = request.topology or ""
    if cluster is not None:
        topology_name = str(directory / "measured-topology.toml")
        Path(topology_name).write_text(tomli_w.dumps(msgspec.to_builtins(topology)), encoding="utf-8")
    runtime: dict[str, str] = {}
    notes: list[str] = []
    if request.measure:
        runtime, notes = _runtime(request)
        shape = {"topology": topology_name, **runtime}
        entries, runs = _measure(request, scenario, ranking, shape, directory)
        ranking = rank(entries, cluster)
        notes += _describe_runs(runs)
    access = request.target.credentials() if cluster else None
    steps = procedures(
        ranking.recommended.candidate,
        replicas=len(scenario.placement),
        topology=topology_name,
        cluster=cluster,
        runtime=_flags(runtime),
        tls=_flags({f"tls-{name}": getattr(access, name, "") for name in ("authority", "certificate", "key")}),
    )
    if cluster is not None and "" in cluster.declared_regions:
        notes.append("A replica that declares no region counts as one by itself, even if it shares a site with others.")
    if access is not None and access.token:
        notes.append("The commands need an admin token in SYNOD_TOKEN.")
    return Summary(scenario=scenario, ranking=ranking, dropped=dropped, procedures=steps, run_notes=notes)


def _claim(directory: Path, scenario: Scenario) -> None:
    """Record the inputs that a suite names only by file, so that runs on other ones are never resumed."""
    path, inputs = directory / "inputs.json", msgspec.json.encode([scenario.topology, scenario.workload])
    if path.exists() and path.read_bytes() != inputs:
        raise ModelError(f"{directory} has runs with other round trips or another workload: choose another --into")
    path.write_bytes(inputs)


def _flags(values: dict[str, str]) -> list[str]:
    return [word for name, value in values.items() if value for word in (f"--{name}", value)]


def _network(request: Request) -> tuple[LiveCluster | None, Topology]:
    declared, target = load_topology(request.topology) if request.topology else None, request.target
    if target.named:
        if request.replicas is not None:
            raise click.UsageError("--replicas cannot be combined with a running cluster, whose members are used")
        cluster = inspect_cluster(target.endpoints or target.cluster().endpoints, target.credentials())
        return cluster, topology_of(cluster, declared)
    if declared is None:
        raise click.UsageError("--for needs a network: give --topology, or the --endpoints of a running cluster")
    return None, declared


def _scenario(request: Request, topology: Topology, cluster: LiveCluster | None) -> Scenario:
    placement = place_replicas(topology, len(cluster.regions) if cluster else request.replicas)
    clients = parse_clients(request.clients, topology.regions.names)
    regions, replicas = request.survive_regions, request.survive_replicas
    return Scenario(
        purpose=request.purpose,
        topology=topology,
        placement=placement,
        clients=clients,
        workload=load_workload(request.workload_name),
        users=request.users or len(clients),
        rate=request.rate,
        survive_regions=int(2 * max(map(placement.count, placement)) < len(placement)) if regions is None else regions,
        survive_replicas=int(len(placement) >= 3) if replicas is None else replicas,
        sync_ms=request.sync_ms,
        trust_clocks=request.trust_clocks,
        waived=frozenset(noun for noun, count in (("region", regions), ("replica", replicas)) if count == 0),
        leader=request.leader or "",
    )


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
    request: Request, scenario: Scenario, ranking: Ranking, shape: dict[str, str], directory: Path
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
    )
    settings = Settings(directory=directory, command=default_command(), ceilings=False)
    with redirect_stdout(sys.stderr):
        if execute(suite, settings, wants_report=True, wants_tables=False) == INTERRUPTED:
            sys.exit(INTERRUPTED)
    runs = read_results(settings.directory).runs
    entries = [
        msgspec.structs.replace(entry, measurement=summarize_runs(scenario, entry.candidate, runs))
        if entry in chosen
        else entry
        for entry in ranking.entries
    ]
    return entries, runs


def _describe_runs(runs: Sequence[RunResult]) -> Iterator[str]:
    networks = [run.network for run in runs if run.network is not None]
    if networks:
        why = f" ({networks[0].fallback})" if networks[0].fallback else ""
        yield f"{len(runs)} runs with the {runs[0].deployment.driver} driver; shaping: {networks[0].shaper}{why}."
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
    lines = [*summary.notes(), "", summary.verdict(), "Its price:", *(f"  {line}" for line in summary.price())]
    lines.append(f"Report: {page}")
    for procedure in summary.procedures:
        lines += [procedure.title + (":" if procedure.commands else "."), *(f"  {line}" for line in procedure.commands)]
    for line in lines:
        click.echo(printable(line))

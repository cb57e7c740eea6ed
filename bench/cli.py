"""The ``synod bench`` command group: runs benchmark suites and prints their results.

Exit status: 0 on success; 1 if a run failed or violated consistency; 2 for a usage error; 3 if a run could not be
checked; 130 if interrupted or out of time (the results directory can be resumed).
"""

from __future__ import annotations

import asyncio
import re
import shlex
import signal
import sys
import time
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NoReturn

import click
import msgspec
from click.core import ParameterSource
from rich.console import Console

from bench import results
from bench.load.clients import ANONYMOUS, Credentials
from bench.output import literal_text
from bench.running_cli import reject_cluster_options, running_cluster, running_options
from bench.runs import applicability
from bench.runs.hosts import HostsUnavailable
from bench.runs.image import NoDocker, prepare_image
from bench.runs.planning import expected_suite_s
from bench.runs.progress import ProgressDisplay
from bench.runs.resumption import find_unfinished
from bench.runs.runner import HostLost, Settings, SuiteInterrupted, default_command, run_suite
from bench.suites.config import (
    Load,
    Suite,
    SuiteError,
    TargetEntry,
    available_suites,
    load_suite,
    parse_suite,
    scaled,
)
from bench.suites.faults import FaultError, parse_fault, parse_scalar
from bench.suites.topologies import on_topology
from bench.targets import known_targets
from bench.targets.synod import short_name
from bench.verdicts.summary import UNCHECKED, WRONG, summarize
from bench.workloads.config import WorkloadError, available_workloads, load_workload
from deploy.commands.signals import detach_terminal, stop_signals
from deploy.drivers import DRIVERS, DriverError
from deploy.drivers.docker import DEFAULT_IMAGE
from deploy.emulation.topology import TopologyError, load_topology
from deploy.emulation.topology import available as available_topologies
from deploy.local_cluster.shaping import SHAPINGS
from replica.consensus.registry import available as available_protocols
from replica.extras import require
from replica.text.output import printable
from synod.cli.arguments import Duration, NumberRange, OutputPath, combine_options
from synod.cli.lazy import LazyGroup

__all__ = ["bench", "execute"]

INTERRUPTED = 130

RESULTS = Path("results")

PROTOCOL_HOSTS = ("synod", "simulated")
"""Targets that can run any protocol."""

USERS_PER_GENERATOR = 2

LINE_WIDTH = 130
"""Output width when writing to a file or a pipe."""


@click.group(
    cls=LazyGroup,
    sections={
        "Measure": ("run", "suite", "study", "list", "calibrate", "clean"),
        "Read results": ("report", "compare", "export"),
    },
    core={
        "calibrate": "bench.calibration.cli:calibrate_simulation",
        "clean": "bench.running_cli:clean",
        "compare": "bench.report.cli:compare",
        "export": "bench.report.cli:export",
        "report": "bench.report.cli:report",
        "study": "bench.study.cli:study",
    },
)
def bench() -> None:
    """Benchmark protocols and systems, and check every run for linearizability."""


# ---------------------------------------------------------------------------------------------------------- options

_TARGET_HELP = (
    "System under test (see `synod bench list`), or path.py:CLASS; may be repeated. `simulated` runs the suite's "
    "protocols in virtual time."
)
_PROTOCOL_HELP = (
    "Protocol name or path.py:ATTRIBUTE; may be repeated or comma-separated. A protocol that the suite lists "
    "keeps the suite's options."
)


_common_options = combine_options(
    click.option("--target", "targets", multiple=True, help=_TARGET_HELP),
    click.option("--protocol", "--protocols", "protocols", multiple=True, help=_PROTOCOL_HELP),
    click.option("--into", "folder", type=OutputPath(directory=True), help="Results directory."),
    click.option("--repetitions", type=click.IntRange(min=1), help="Override the suite's repetitions."),
    click.option("--seconds", type=Duration(), help="Override the measured duration of each run."),
    click.option(
        "--scale",
        type=NumberRange(min=0, min_open=True),
        default=1.0,
        help="Scale all durations and fault times by this factor; 0.1 gives a quick preview.",
    ),
    click.option("--seed", type=int, help="Override the suite's seed."),
    click.option(
        "--driver",
        type=click.Choice(sorted(DRIVERS)),
        help="Where replicas and load generators run.  [default: process]",
    ),
    click.option(
        "--shaping",
        type=click.Choice([*SHAPINGS, "packets"]),
        help="How links between replicas are shaped.  [default: auto]",
    ),
    click.option("--congestion-control", metavar="NAME", help="TCP's, such as cubic, with --shaping relay."),
    click.option("--leader", metavar="REGION", help="Region in which to place the leader."),
    click.option(
        "--clients",
        metavar="REGION=WEIGHT,…",
        help="Where the clients are, such as ohio=3,california=1.  [default: equally in all regions]",
    ),
    click.option("--image", help=f"Container image for --driver docker.  [default: {DEFAULT_IMAGE}]"),
    click.option(
        "--hosts",
        metavar="FILE",
        help="Run replicas and load generators in containers on the machines that this file lists.",
    ),
    click.option("--etcd-image", help="Container image of etcd.  [default: built from the etcd on the PATH]"),
    click.option("--for", "seconds_max", type=Duration(), default=0.0, help="Stop cleanly after this long."),
    click.option("--keep-data", is_flag=True, help="Keep the clusters' data directories."),
    click.option("--check-perf", is_flag=True, help="Also run `etcdctl check perf` against etcd (one minute)."),
    click.option("--no-ceilings", is_flag=True, help="Do not measure the load generator's maximum throughput."),
    click.option("--brief", is_flag=True, help="Print only the headline figures; the report has the rest."),
    click.option("--report/--no-report", "wants_report", default=True, help="Write report.html at the end."),
)


def _select_targets(targets: Sequence[str], protocols: Sequence[str], entries: list[TargetEntry]) -> list[TargetEntry]:
    """Return the suite's targets, overridden by ``--target`` and ``--protocol``."""
    names = [name.strip() for text in protocols for name in text.split(",") if name.strip()]
    if not targets and not names:
        return entries
    # Protocols run on the requested kinds of cluster; real clusters by default.
    hosts = [target for target in dict.fromkeys(targets) if target in PROTOCOL_HOSTS] or ["synod"]
    kept = [entry for entry in entries if entry.target in targets and not (entry.target in PROTOCOL_HOSTS and names)]
    listed = [entry for entry in entries if entry.target in PROTOCOL_HOSTS]
    created: list[TargetEntry] = []
    for host in hosts:
        if names:
            created += [entry for name in names for entry in _entries_of(name, names, listed, host, hosts)]
        elif host in targets and all(entry.target != host for entry in kept):
            created += [_move_to_host(entry, host, hosts) for entry in listed]
    have = {entry.target for entry in [*kept, *created]}
    created += [
        TargetEntry(target=target, protocol="multipaxos" if target in PROTOCOL_HOSTS else "")
        for target in dict.fromkeys(targets)
        if target not in have
    ]
    return [*created, *kept]


def _entries_of(
    protocol: str, selected: Sequence[str], listed: list[TargetEntry], host: str, hosts: Sequence[str]
) -> list[TargetEntry]:
    """Return the suite's entries for ``protocol`` with their options, or a default entry."""
    own = [entry for entry in listed if (entry.protocol or "multipaxos") == protocol]
    if own:
        return [_move_to_host(entry, host, hosts) for entry in own]
    # The default label omits a file's directory, so v1/mine.py and v2/mine.py need labels of their own.
    label = ""
    if any(other != protocol and short_name(other) == short_name(protocol) for other in selected):
        label = protocol.removesuffix(".py:PROTOCOL") + (", simulated" if host == "simulated" else "")
    return [TargetEntry(target=host, protocol=protocol, label=label)]


def _move_to_host(entry: TargetEntry, host: str, hosts: Sequence[str]) -> TargetEntry:
    """Return ``entry`` for the kind of cluster ``host``. If it runs on several ``hosts``, its labels differ."""
    is_copy = entry.label and len(hosts) > 1 and host != entry.target
    return msgspec.structs.replace(entry, target=host, label=f"{entry.label}, {host}" if is_copy else entry.label)


def _apply_overrides(suite: Suite, options: dict[str, Any]) -> Suite:
    """Return the suite with the command-line overrides applied."""
    seconds, repetitions, seed = options["seconds"], options["repetitions"], options["seed"]
    experiments = [scaled(each, options.get("scale", 1.0)) for each in suite.experiments]
    if seconds is not None:
        experiments = [
            msgspec.structs.replace(each, load=msgspec.structs.replace(each.load, seconds=seconds))
            for each in experiments
        ]
    if options.get("clients") is not None:
        clients = _parse_clients(options["clients"])
        experiments = [
            msgspec.structs.replace(
                experiment, load=msgspec.structs.replace(experiment.load, clients=clients, regions=0)
            )
            for experiment in experiments
        ]
    names = ("driver", "shaping", "congestion_control", "leader", "image", "etcd_image", "hosts")
    if options.get("hosts") and options.get("driver") not in {None, "docker"}:
        raise SuiteError(f"--hosts runs containers, so it cannot be combined with --driver {options['driver']}")
    where = {field: options[field] for field in names if options.get(field) is not None}
    if where:
        experiments = [
            msgspec.structs.replace(each, cluster=msgspec.structs.replace(each.cluster, **where))
            for each in experiments
        ]
    if repetitions is not None:
        experiments = [msgspec.structs.replace(each, repetitions=0) for each in experiments]
    return msgspec.structs.replace(
        suite,
        targets=_select_targets(options["targets"], options["protocols"], suite.targets),
        repetitions=repetitions or suite.repetitions,
        seed=suite.seed if seed is None else seed,
        experiments=experiments,
    )


# --------------------------------------------------------------------------------------------------------- commands


@bench.command("suite")
@click.argument("name")
@_common_options
@click.option("--topology", help="Run every experiment on this topology: a name, a .toml file or a table of pings.")
@click.option("--only", multiple=True, help="Run only this experiment; may be repeated.")
@click.option("--resume", is_flag=True, help="Without --into: continue this suite's latest results, if unfinished.")
def suite_command(name: str, only: tuple[str, ...], folder: Path | None, **options: Any) -> None:
    """Run the suite NAME (or a .toml file). Rerun with the same --into to resume."""
    try:
        suite = defined = load_suite(name)
        if only:
            known = [each.name for each in suite.experiments]
            for wanted in only:
                if wanted not in known:
                    raise SuiteError(
                        f"--only: {suite.name} has no experiment {wanted!r} (available: {', '.join(known)})"
                    )
            kept = [each for each in suite.experiments if each.name in only]
            entries = [each for each in suite.targets if not each.experiments or set(each.experiments) & set(only)]
            suite = msgspec.structs.replace(suite, experiments=kept, targets=entries)
        declared = suite.targets
        suite = _apply_overrides(suite, options)
        if options["topology"] is not None:
            applicability.require_one_topology(suite)
            moved = [
                on_topology(experiment, options["topology"], options["leader"]) for experiment in suite.experiments
            ]
            suite = msgspec.structs.replace(suite, experiments=moved)
        applicability.require_effect(suite, options, declared)
    except SuiteError as error:
        raise click.UsageError(str(error)) from None
    _check_overridden_options(suite, declared)
    if _subject_of(suite) != _subject_of(defined):
        suite = msgspec.structs.replace(suite, summary="")  # it would describe what does not run
    _run(suite, folder, options)


def _subject_of(suite: Suite) -> object:
    """Return what a suite's summary may describe: its targets, its experiments and their clusters."""
    return suite.targets, [(experiment.name, experiment.cluster) for experiment in suite.experiments]


@bench.command("run")
@_common_options
@click.option(
    "--workload",
    default="uniform",
    show_default=True,
    help="A workload by name, a .toml file, or a trace (.csv or .jsonl).",
)
@click.option(
    "--set", "changes", multiple=True, metavar="FIELD=VALUE", help="Override a workload field: value.bytes=512."
)
@click.option(
    "--in-flight",
    "in_flight",
    help="Closed loop: operations in flight, or users of a metadata mix; a number or a list.  "
    "[default: 64; for a mix, 2 per generator]",
)
@click.option("--rate", default="", help="Open loop: operations per second; a number or a list.")
@click.option(
    "--arrivals",
    type=click.Choice(["poisson", "constant"]),
    default="poisson",
    show_default=True,
    help="Arrival process of an open loop.",
)
@click.option(
    "--saturate", is_flag=True, help="Increase the load, from --rate if given, until throughput stops growing."
)
@click.option("--warm-up", "warm_up_s", type=Duration(), default=1.0, show_default=True, help="Warm-up time.")
@click.option("--processes", type=int, default=1, show_default=True, help="Generator processes in each region.")
@click.option("--pinned", is_flag=True, help="Keep each generator at one replica, instead of all equally near ones.")
@click.option("--replicas", type=int, default=3, show_default=True, help="Cluster size.")
@click.option("--topology", default="", help="Regions and their round trips; see `synod bench list`.")
@click.option(
    "--durability",
    type=click.Choice(["sync", "none"]),
    default="sync",
    show_default=True,
    help="Whether commits are synced to disk.",
)
@click.option(
    "--sync-mode",
    type=click.Choice(["inline", "thread", "auto"]),
    default="inline",
    show_default=True,
    help="Where fsync runs.",
)
@click.option(
    "--batch-max",
    type=int,
    default=512,
    show_default=True,
    help="Maximum operations per command. Concurrent commands still share slots and messages.",
)
@click.option(
    "--no-batching",
    is_flag=True,
    help="Turn all batching off: each operation gets its own command, slot, messages and fsync.",
)
@click.option("--consistency", default="linearizable", show_default=True, help="Read consistency.")
@click.option("--option", "protocol_options", multiple=True, metavar="NAME=VALUE", help="Set a protocol option.")
@click.option(
    "--fault", "faults", multiple=True, metavar="WORDS", help='Inject a fault, such as "3s kill leader for 2s".'
)
@click.option(
    "--sample", type=float, default=0.02, show_default=True, help="Fraction of the keys to check for linearizability."
)
@running_options
@click.option("--reuse", metavar="NAME", help="With --endpoints: load the keys once, and keep them under this name.")
def run_command(folder: Path | None, **options: Any) -> None:
    """Run one experiment, defined by options, at one or more load levels.

    It starts clusters of its own, unless --endpoints names a running one.
    """
    reject_cluster_options(running=options["endpoints"] is not None)
    try:
        suite = _apply_overrides(_suite_from_options(options), options)
        applicability.require_effect(suite, options)
    except SuiteError as error:
        raise click.UsageError(str(error)) from None
    _check_overridden_options(suite)
    if options["endpoints"] is None:
        _run(suite, folder, options)
    directory = folder or default_directory(suite.name)
    with running_cluster(suite, directory, options) as (suite, credentials):
        _run(suite, directory, options, credentials)


def _check_overridden_options(suite: Suite, declared: Sequence[TargetEntry] = ()) -> None:
    context = click.get_current_context()
    given = [name for name in context.params if context.get_parameter_source(name) is ParameterSource.COMMANDLINE]
    try:
        applicability.reject_overridden(suite, given, declared)
    except SuiteError as error:
        raise click.UsageError(str(error)) from None


def _suite_from_options(options: dict[str, Any]) -> Suite:
    load: dict[str, Any] = {
        "warm_up_s": options["warm_up_s"],
        "processes": options["processes"],
        "arrivals": options["arrivals"],
        "pinned": options["pinned"],
    }
    given = options["in_flight"]
    counts = [_default_in_flight(options)] if given is None else _parse_numbers("--in-flight", given, int)
    sweep: dict[str, Any] | None = None
    rates = _parse_numbers("--rate", options["rate"], float) if options["rate"] else []
    if rates:
        load |= {"loop": "open", "rate": rates[0], "in_flight": max(counts)}
        sweep = {"axis": "load.rate", "values": rates}
    else:
        load |= {"in_flight": counts[0]}
        sweep = {"axis": "load.in_flight", "values": counts}
    if options["saturate"]:
        if len(rates) > 1:
            raise SuiteError("--saturate begins at --rate, and chooses the later loads: give one rate")
        load["saturation"] = {"first": rates[0], "last": max(rates[0], 1_000_000.0)} if rates else {}
        sweep = None
    is_sample_given = click.get_current_context().get_parameter_source("sample") is not ParameterSource.DEFAULT
    experiment: dict[str, Any] = {
        "name": "run",
        "workload": options["workload"],
        "changes": dict(_parse_assignment("--set", text) for text in options["changes"]),
        "load": load,
        "cluster": {
            "replicas": options["replicas"],
            "topology": options["topology"],
            "durability": options["durability"],
            "sync_mode": options["sync_mode"],
            "batch_max": options["batch_max"],
            "batching": not options["no_batching"],
            "consistency": options["consistency"],
            "options": dict(_parse_assignment("--option", text) for text in options["protocol_options"]),
        },
        "history": {"fraction": options["sample"]} if is_sample_given else {},
        "faults": _parse_faults(options["faults"]),
    }
    if given is None and not options["rate"] and _is_trace(options["workload"], experiment["changes"]):
        sweep = None
    if sweep is not None:
        experiment["sweep"] = sweep
    default = {"target": "synod", "protocol": "multipaxos"}
    return parse_suite({"name": "run", "repetitions": 1, "targets": [default], "experiments": [experiment]})


def _is_trace(workload: str, changes: dict[str, Any]) -> bool:
    with suppress(WorkloadError):  # the suite's validation reports it
        return load_workload(workload, changes).replayed is not None
    return False


def _default_in_flight(options: dict[str, Any]) -> int:
    with suppress(WorkloadError, TopologyError):  # the suite's validation reports these
        if load_workload(options["workload"]).calls and not options["hosts"]:
            regions = load_topology(options["topology"]).regions.names if options["topology"] else ("",)
            count = len(_parse_clients(options["clients"]) if options["clients"] else regions)
            return USERS_PER_GENERATOR * count * int(options["processes"])
    return Load().in_flight


def _parse_numbers(option: str, text: str, kind: type[int | float]) -> list[int | float]:
    try:
        return [kind(part) for part in text.split(",")]
    except ValueError:
        raise SuiteError(f"{option}: {text!r} is not a number or a comma-separated list of numbers") from None


def _parse_assignment(option: str, text: str) -> tuple[str, Any]:
    name, equals, value = text.partition("=")
    if not equals or not name:
        raise SuiteError(f"{option}: {text!r} is not NAME=VALUE")
    return name, parse_scalar(value)


def _parse_clients(text: str) -> dict[str, float]:
    clients: dict[str, float] = {}
    for part in text.split(","):
        region, weight = _parse_assignment("--clients", part.strip() if "=" in part else f"{part.strip()}=1")
        if isinstance(weight, str | bool) or region in clients:
            raise SuiteError(f"--clients: {part!r} is not REGION=NUMBER, or repeats a region")
        clients[region] = float(weight)
    return clients


def _parse_faults(texts: Sequence[str]) -> list[dict[str, Any]]:
    try:
        return [msgspec.to_builtins(parse_fault(text)) for text in texts]
    except FaultError as error:
        raise SuiteError(f"--fault: {error}") from None


@bench.command("list")
def list_command() -> None:
    """List the available suites, workloads, targets, protocols and topologies."""
    for title, names in (
        ("suites", [(name, _describe_suite(load_suite(name))) for name in available_suites()]),
        ("workloads", [(name, load_workload(name).summary) for name in available_workloads()]),
        ("targets", [(name, "") for name in known_targets()]),
        ("protocols", [(name, "") for name in available_protocols()]),
        ("topologies", [(name, "") for name in available_topologies()]),
    ):
        click.echo(f"{title}:")
        width = max((len(name) for name, _ in names), default=0)
        for name, summary in names:
            click.echo(f"  {name.ljust(width)}  {summary}".rstrip())


def _describe_suite(suite: Suite) -> str:
    return f"about {max(1.0, expected_suite_s(suite) / 60):3.0f} min  {suite.summary}"


# ---------------------------------------------------------------------------------------------------------- running


def default_directory(name: str) -> Path:
    """Return a new, timestamped results directory."""
    return RESULTS / f"{_file_name(name)}-{time.strftime('%Y%m%d-%H%M%S')}"


def _file_name(name: str) -> str:
    return re.sub(r"[^\w.-]", "-", name)


def _say(text: str) -> None:
    click.echo(printable(text))


def _prepare_image(suite: Suite) -> None:
    try:
        prepare_image(suite, _say)
    except NoDocker as error:
        program, *arguments = default_command()
        if program == Path(sys.argv[0]).name:
            program = sys.argv[0]  # under `make bench`, it is not on the PATH
        command = shlex.join([program, *arguments, "--driver", "process", "--shaping", "auto"])
        raise click.ClickException(
            f"this benchmark runs in containers, and nothing was run: {error}.\n"
            f"Without Docker, this command runs it on processes:\n\n    {command}"
        ) from None
    except DriverError as error:
        raise click.ClickException(f"{error}; nothing was run") from None


def _run(
    suite: Suite, directory: Path | None, options: dict[str, Any], credentials: Credentials = ANONYMOUS
) -> NoReturn:
    _prepare_image(suite)
    if directory is None and options.get("resume"):
        try:
            directory = find_unfinished(suite, RESULTS.glob(f"{_file_name(suite.name)}-*"), _say)
        except SuiteError as error:
            raise click.UsageError(str(error)) from None
    target = directory or default_directory(suite.name)
    settings = Settings(
        directory=target,
        command=default_command(),
        seconds_max=options["seconds_max"],
        ceilings=not options["no_ceilings"],
        keep_data=options["keep_data"],
        check_perf=options["check_perf"],
        credentials=credentials,
    )
    sys.exit(execute(suite, settings, wants_report=options["wants_report"], brief=options["brief"]))


def execute(
    suite: Suite, settings: Settings, *, wants_report: bool, wants_tables: bool = True, brief: bool = False
) -> int:
    """Run the suite, print the tables, write the report, and return the exit status."""
    require("bench")  # the report's libraries are imported only after the runs
    console = Console(highlight=False)
    if not console.is_terminal:
        console = Console(highlight=False, width=LINE_WIDTH)

    def say(text: str, style: str = "") -> None:
        console.print(literal_text(text, style), soft_wrap=True)

    status = 0
    try:
        with ProgressDisplay(console) as display:
            _run_interruptibly(run_suite(suite, settings, display))
    except (SuiteError, results.ResultsError) as error:
        raise click.UsageError(str(error)) from None
    except HostsUnavailable as error:
        raise click.ClickException(str(error)) from None
    except SuiteInterrupted as reason:
        how = "the same command" if "--resume" in settings.command else f"with --into {settings.directory}"
        say(f"Stopped: {reason}. Rerun {how} to resume.")
        status = WRONG if isinstance(reason, HostLost) else INTERRUPTED
    result = results.read_results(settings.directory)
    if not result.runs:
        say("No run was completed.")
        return status or WRONG
    from bench.model import ModelError
    from bench.report import print_tables, write_report  # slow to import
    from bench.report.brief import print_brief
    from bench.report.predictions import model_of

    model = None
    if wants_report:
        try:
            model = model_of(settings.directory)
        except ModelError as error:
            say(f"without predictions: {error}")
    if brief:
        print_brief(result, console)
    elif wants_tables:
        print_tables(result, predictor=model)
    if wants_report:
        say(f"report: {write_report(result, model)}")
    if not (brief and wants_report):
        say(f"results: {settings.directory}")
    sentence, wrong = summarize(result)
    say(sentence, {0: "bold green", UNCHECKED: "bold yellow"}.get(wrong, "bold red"))
    return status or wrong


def _run_interruptibly(work: Coroutine[Any, Any, Any]) -> None:
    """Run ``work``. A signal cancels it, so that it cleans up, and then raises `SuiteInterrupted`."""

    async def main() -> None:
        task = asyncio.ensure_future(work)
        loop = asyncio.get_running_loop()
        requested: list[int] = []

        def stop(number: int) -> None:
            if number == signal.SIGHUP:
                detach_terminal()
            if not requested:  # cancelling again would cut the clean-up short
                task.cancel()
            requested.append(number)

        for number in stop_signals():
            loop.add_signal_handler(number, stop, number)
        try:
            await task
        except asyncio.CancelledError:
            if not requested:
                raise RuntimeError("the benchmark was cancelled unexpectedly") from None
            raise SuiteInterrupted("interrupted by a signal") from None

    asyncio.run(main())

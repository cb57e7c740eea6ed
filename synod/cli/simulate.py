"""`synod simulate`: runs a protocol in the deterministic simulator, over many seeds or replaying one."""

from __future__ import annotations

import json
import sys
import time
from contextlib import ExitStack, contextmanager
from functools import partial
from hashlib import blake2b
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import click
import msgspec

from replica.system.children import safe_path
from replica.text.output import printable_message
from replica.text.plurals import counted
from synod.cli.arguments import OutputPath, reject_options

if TYPE_CHECKING:
    from collections.abc import Iterator

    from replica.consensus.interface import ProtocolSpec
    from replica.simulation import Controls, InvariantChecker, Plan, Report
    from replica.simulation.environment.timeline import Timeline
    from replica.simulation.survey import Survey

FAULT_PROFILES: Final = (
    "all",
    "switches",
    "sessions",
    "slow-links",
    "hints",
    "recoverable",
    "crashes",
    "network",
    "none",
)

COVERAGE_RUNS: Final = 200
"""With at least this many runs, a scenario that was never covered fails the command."""

FAILURES_MAX: Final = 10
"""The command stops after this many failing seeds."""

SEEDS_PER_TASK_MAX: Final = 25
"""A task on a Dask worker starts a process, which costs as much as a few seeds."""

Outcome: TypeAlias = "tuple[int, Report | None, str, str]"
"""A seed with its report, or else None, the failed check and the failure's text."""


def parse_seeds(ctx: click.Context, param: click.Parameter, value: str) -> range:
    """Parse ``A:B`` (B excluded) or ``N`` (the first N seeds). Raises a usage error otherwise."""
    first, colon, last = value.partition(":")
    try:
        seeds = range(int(first), int(last)) if colon else range(int(first))
    except ValueError:
        raise click.BadParameter(f"{value!r} is not of the form A:B, such as 0:200", ctx, param) from None
    if not seeds:
        raise click.BadParameter(f"{value!r} is empty: the second number must exceed the first", ctx, param)
    return seeds


@click.command()
@click.option("--protocol", required=True, help="A protocol's name, or path/to/file.py:ATTRIBUTE.")
@click.option("--seeds", callback=parse_seeds, default="0:100", show_default=True, help="A:B, with B excluded.")
@click.option(
    "--replicas",
    type=click.IntRange(1, 9),
    help="The cluster's size. By default the seeds take turns among the sizes that the protocol declares: 3 and 5.",
)
@click.option("--faults", type=click.Choice(FAULT_PROFILES), default="all", show_default=True)
@click.option(
    "--operations",
    type=click.IntRange(1),
    default=500,
    show_default=True,
    help="Operations planned for each run. Checks and failures add more.",
)
@click.option("--option", "options", multiple=True, metavar="NAME=VALUE", help="An option of the protocol, kept fixed.")
@click.option("--bug", "bugs", multiple=True, metavar="NAME", help="Plant a published bug in the protocol.")
@click.option("--without", multiple=True, metavar="GUARANTEE", help="Remove a guarantee of the environment.")
@click.option("--witness", "checker", metavar="NAME", help="Invariant checker: a protocol's, FILE.py:CLASS, or none.")
@click.option("--jobs", type=click.IntRange(1), default=1, show_default=True, help="Processes that share the seeds.")
@click.option("--scheduler", metavar="ADDRESS", help="Spread the seeds over the workers of this Dask scheduler.")
@click.option("--counters", is_flag=True, help="Also print how often each kind of event happened.")
@click.option("--replay", type=int, metavar="SEED", help="Run this seed alone.")
@click.option("--trace", is_flag=True, help="With --replay: print every event.")
@click.option("--shrink", is_flag=True, help="With --replay: remove the faults that the failure does not need.")
@click.option(
    "--plan",
    "plan_file",
    type=click.Path(path_type=Path, dir_okay=False),
    help="With --shrink: write the smallest plan here. Without: run the plan in this file.",
)
@click.option(
    "--history",
    "history_file",
    type=OutputPath(),
    help="With --replay or --plan: write the clients' history here, for `synod check`.",
)
@click.option(
    "--html",
    "html_file",
    type=OutputPath(),
    help="With --replay or --plan: draw the messages, faults and decisions here, opened at the violation.",
)
@click.option(
    "--json",
    "as_json",
    is_flag=True,
    help='Print one JSON object. With --seeds, "runs" counts the clean runs and "failures" lists the others. '
    f"No seed is tried after {FAILURES_MAX} failures.",
)
def simulate(
    *,
    protocol: str,
    seeds: range,
    replicas: int | None,
    faults: str,
    operations: int,
    options: tuple[str, ...],
    bugs: tuple[str, ...],
    without: tuple[str, ...],
    checker: str | None,
    jobs: int,
    scheduler: str | None,
    counters: bool,
    replay: int | None,
    trace: bool,
    shrink: bool,
    plan_file: Path | None,
    history_file: Path | None,
    html_file: Path | None,
    as_json: bool,
) -> None:
    """Run a protocol in the deterministic simulator.

    Each seed is a run of a whole cluster, with its own faults; a seed that fails is printed with the command that
    repeats it exactly.

    An invariant checker observes the protocol's messages. A protocol that extends a built-in one, with its messages,
    inherits that protocol's checker.

    \b
    Exit status:
      0  all runs were clean
      1  a run failed; or, over many runs, a scenario was never covered or the faults were too mild; or more
         than 1 % of the histories were undecided
      2  usage error, or the Dask cluster is unreachable or unsuitable
    """
    settings = _parse_settings(
        protocol, replicas, faults, operations, options, bugs=bugs, without=without, checker=checker
    )
    is_single_run = replay is not None or plan_file is not None
    if scheduler is not None and (jobs > 1 or is_single_run):
        raise click.UsageError("--scheduler spreads --seeds, and cannot be combined with --jobs, --replay or --plan")
    if shrink and replay is None:
        raise click.UsageError("--shrink makes one run small: name it with --replay SEED")
    if not is_single_run:
        for given, use in ((trace, "--trace shows"), (history_file, "--history holds"), (html_file, "--html draws")):
            if given:
                raise click.UsageError(f"{use} one run: name it with --replay SEED or --plan FILE")
        _sweep(settings, seeds, jobs, scheduler, counters=counters, as_json=as_json)
        return
    reject_options("has no effect, because --replay and --plan make a single run: leave it out", "seeds", "jobs")
    settings = msgspec.structs.replace(settings, plan_file=str(plan_file or ""))
    seed, plan = replay or 0, None
    if shrink:
        if plan_file is not None:
            OutputPath().convert(plan_file, None, None)
        plan = _shrink(settings, seed, plan_file)
    elif plan_file is not None:
        plan = _read_plan(plan_file)
        _check_arguments_against_plan(settings, replay, plan, plan_file)
        settings = msgspec.structs.replace(settings, replicas=replicas or plan.replicas or 3)
    if plan is not None:
        seed = plan.seed
    _replay(
        settings,
        seed,
        plan,
        trace=trace,
        counters=counters,
        history_file=history_file,
        html_file=html_file,
        as_json=as_json,
    )


def _sweep(
    settings: RunSettings, seeds: range, jobs: int, scheduler: str | None, *, counters: bool, as_json: bool
) -> None:
    """Run the seeds and print a summary. Exits with 1 if a run failed or the runs covered too little."""
    from replica.simulation.survey import Survey

    survey = Survey()
    failures: list[tuple[int, str, str]] = []
    began = time.perf_counter()
    digests: dict[int, str] = {}
    with (
        _results(settings, seeds, jobs, scheduler) as (outcomes, parallel),
        click.progressbar(length=len(seeds), label="seeds", file=sys.stderr) as bar,
    ):
        for seed, report, check, text in outcomes:
            bar.update(1)
            if report is not None:
                survey.add(report)
                digests[seed] = report.digest
                continue
            failures.append((seed, check, text))
            if len(failures) >= FAILURES_MAX:
                break
    seconds = time.perf_counter() - began
    digest = blake2b(" ".join(digests.values()).encode(), digest_size=16).hexdigest()
    rate = survey.events / seconds / parallel
    missing = [] if failures else _coverage_gaps(settings, survey)
    missing += survey.undecided_problems()
    if as_json:
        sizes = {settings.replicas_for(seed) for seed in seeds[:COVERAGE_RUNS]}  # they repeat much sooner
        summary = {
            "protocol": settings.spec().name,
            "replicas": sizes.pop() if len(sizes) == 1 else None,
            "runs": survey.runs,
            "events": survey.events,
            "operations": survey.operations,
            "succeeded": survey.succeeded,
            "undecided": survey.undecided,
            "seconds": seconds,
            "events_per_second": rate,
            "counters": survey.counters,
            "missing": missing,
            "failures": [{"seed": seed, "check": check, "text": text} for seed, check, text in failures],
            "digest": digest,
            "digests": digests,
        }
        click.echo(json.dumps(summary))
    else:
        for _, _, text in failures:
            click.echo(printable_message(text), err=True)
        for line in survey.lines(counters=counters) if survey.runs else ():
            click.echo(line)
        if digests:
            click.echo(f"digest of all clean runs {digest}")
        speed = f": {rate:.0f} events per second per job" if survey.runs else ""  # only clean runs count events
        click.echo(f"{seconds:.1f} s with {counted(parallel, 'job')}{speed}")
        if failures:
            click.echo(f"{len(failures)} of {counted(survey.runs + len(failures), 'run')} failed", err=True)
        for text in missing:
            click.echo(text, err=True)
    if failures or missing:
        sys.exit(1)


def _coverage_gaps(settings: RunSettings, survey: Survey) -> list[str]:
    """Return what the runs should have covered and did not; nothing if they are too few to tell."""
    from replica.consensus.interface import parse_options
    from replica.simulation import PROFILES
    from replica.simulation.survey import expected

    if survey.runs < COVERAGE_RUNS:
        return []
    spec, profile = settings.spec(), PROFILES[settings.faults]
    wanted = expected(profile, spec.offers(parse_options(spec, settings.options)), settings.fewest_replicas(), spec)
    missing = [f"never covered: {name}" for name in survey.missing(wanted)]
    return missing + survey.shortcomings(profile, settings.operations)


class RunSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings that all runs of one command share."""

    protocol: str
    bugs: tuple[str, ...]
    without: tuple[str, ...]
    checker: str | None
    replicas: int | None
    """None lets each seed choose."""
    faults: str
    operations: int
    options: dict[str, Any]
    plan_file: str = ""

    def spec(self) -> ProtocolSpec:
        """Return the protocol with its planted bugs."""
        from replica.simulation.replay import with_planted_bugs

        return with_planted_bugs(self.protocol, self.bugs)

    def replicas_for(self, seed: int) -> int:
        """Return the size of a seed's cluster."""
        from replica.simulation.declarations import replicas_for

        return self.replicas or replicas_for(seed, self.spec(), self.options)

    def fewest_replicas(self) -> int:
        """Return the size of the smallest cluster that a seed may get."""
        from replica.simulation.declarations import declaration_of

        return min(map(self.replicas_for, range(len(declaration_of(self.spec()).replicas))))

    def controls(self) -> Controls:
        """Return the environment's controls, without the removed guarantees."""
        from replica.simulation.replay import controls_without

        return controls_without(self.without)

    def new_checker(self) -> InvariantChecker | None:
        """Create the chosen invariant checker, if any."""
        from replica.simulation.invariants.registry import create_checker

        return None if self.checker is None else create_checker(self.checker)

    def run(self, seed: int, **details: Any) -> Report:
        """Run one seed. Raises `SimulationFailure`."""
        from replica.simulation import run

        return run(
            seed,
            self.spec(),
            self.replicas_for(seed),
            self.faults,
            operations=self.operations,
            options=self.options,
            controls=self.controls(),
            witness=self.new_checker(),
            named=[
                *("--protocol", self.protocol),
                *(part for bug in self.bugs for part in ("--bug", bug)),
                *(("--witness", self.checker) if self.checker is not None else ()),
                *(("--plan", self.plan_file) if self.plan_file else ()),
            ],
            **details,
        )


def _parse_settings(
    protocol: str,
    replicas: int | None,
    faults: str,
    operations: int,
    options: tuple[str, ...],
    *,
    bugs: tuple[str, ...],
    without: tuple[str, ...],
    checker: str | None,
) -> RunSettings:
    """Validate the options. Raises `click.UsageError`."""
    from replica.consensus.interface import ConfigurationError
    from replica.simulation.replay import format_traceback

    settings = RunSettings(
        protocol=protocol,
        bugs=bugs,
        without=without,
        checker=checker,
        replicas=replicas,
        faults=faults,
        operations=operations,
        options={},
    )
    try:
        spec = settings.spec()
        settings = msgspec.structs.replace(settings, options=_parse_options(spec, options))
        settings.controls()
        settings.new_checker()
    except ConfigurationError as error:
        raise click.UsageError(str(error)) from None
    except Exception as error:  # noqa: BLE001 - a plug-in's code runs here for the first time
        raise click.UsageError(
            f"{protocol} cannot be loaded: {type(error).__name__}: {error}{format_traceback(error)}"
        ) from None
    return settings


def _parse_options(spec: Any, options: tuple[str, ...]) -> dict[str, Any]:
    """Parse NAME=VALUE pairs as the protocol's options. Raises `ConfigurationError`."""
    from replica.consensus.interface import ConfigurationError, parse_options

    parsed: dict[str, Any] = {}
    for option in options:
        name, equals, value = option.partition("=")
        if not equals:
            raise ConfigurationError(f"--option {option!r} is not of the form NAME=VALUE")
        try:
            parsed[name] = json.loads(value)
        except ValueError:
            parsed[name] = value
    parse_options(spec, parsed)
    return parsed


def _read_plan(path: Path) -> Plan:
    from replica.files.textfiles import TextFileError, read_text
    from replica.simulation import Plan

    try:
        return msgspec.json.decode(read_text(path), type=Plan)
    except OSError as error:
        raise click.UsageError(f"--plan {path}: {error.strerror}") from None
    except TextFileError as error:
        raise click.UsageError(f"--plan {error}") from None
    except msgspec.DecodeError as error:
        raise click.UsageError(f"--plan {path} holds no plan: {error}") from None


def _check_arguments_against_plan(settings: RunSettings, seed: int | None, plan: Plan, path: Path) -> None:
    """Raise `click.UsageError` for a seed or an option that contradicts the plan, or that it overrides."""
    if seed is not None and seed != plan.seed:
        raise click.UsageError(
            f"--replay {seed} differs from the plan in {path}, which has seed {plan.seed}. "
            "Omit --replay to run the plan, or add --shrink to overwrite it"
        )
    if names := plan.contradicted_by(settings.spec(), settings.options):
        raise click.UsageError(
            f'--option {names[0]} differs from the plan, which fixes all options. Set it under "options" in {path}'
        )
    # A plan does not record the arguments that it was drawn from, so these two cannot be compared with it.
    reject_options("has no effect, because the plan fixes it: leave it out", "faults", "operations")


def _shrink(settings: RunSettings, seed: int, path: Path | None) -> Plan:
    from replica.simulation import plan_of
    from replica.simulation.invariants.registry import create_checker
    from replica.simulation.shrink import ATTEMPTS_MAX, shrink

    spec, replicas = settings.spec(), settings.replicas_for(seed)
    plan = plan_of(seed, spec, replicas, settings.faults, operations=settings.operations, options=settings.options)
    with click.progressbar(length=ATTEMPTS_MAX, label="shrinking", file=sys.stderr) as bar:
        try:
            shrunk = shrink(
                plan,
                spec,
                replicas,
                controls=settings.controls(),
                witness=None if settings.checker is None else partial(create_checker, settings.checker),
                progress=lambda attempt, best: bar.update(1),
            )
        except ValueError as error:
            raise click.ClickException(str(error)) from None
    runs = counted(shrunk.attempts, "run")
    if (schedule := shrunk.failure.schedule) is not None:
        click.echo(f"the schedule became {counted(len(schedule.actions), 'action')} in {runs}", err=True)
    else:
        click.echo(f"{counted(len(plan.faults), 'fault')} became {len(shrunk.plan.faults)} in {runs}:", err=True)
        for fault in shrunk.plan.faults:
            click.echo(f"  {fault.at:.6f} s: {fault.kind} {fault.detail} on {fault.target}", err=True)
    if path is not None:
        path.write_bytes(msgspec.json.format(msgspec.json.encode(shrunk.plan)))
    return shrunk.plan


def _replay(
    settings: RunSettings,
    seed: int,
    plan: Plan | None,
    *,
    trace: bool,
    counters: bool,
    history_file: Path | None,
    html_file: Path | None,
    as_json: bool,
) -> None:
    from replica.consensus.interface import ConfigurationError
    from replica.simulation import SimulationFailure
    from replica.simulation.environment.timeline import Timeline
    from replica.simulation.survey import Survey
    from replica.verification.history import Header, Recorder

    timeline = None if html_file is None else Timeline()
    try:
        with ExitStack() as stack:
            recorder = None
            if history_file is not None:
                attributes = {"protocol": settings.protocol, "replicas": settings.replicas_for(seed), "seed": seed}
                sink = stack.enter_context(history_file.open("wb"))
                capabilities = settings.spec().capabilities
                model = "kv" if capabilities.total_order else "kv-by-key"
                if capabilities.registers and not (capabilities.compare_and_set and capabilities.linearizable):
                    model = "register"
                recorder = Recorder(Header(model=model, attributes=attributes), sink)
            report = settings.run(seed, plan=plan, readable=trace, recorder=recorder, timeline=timeline)
    except ConfigurationError as error:
        raise click.UsageError(str(error)) from None
    except SimulationFailure as failure:
        for line in failure.trace if trace else ():
            click.echo(line)
        click.echo(printable_message(str(failure)), err=True)
        if as_json:
            failures = [{"seed": seed, "check": failure.check, "text": str(failure)}]
            click.echo(json.dumps({"seed": seed, "failures": failures}))
        _write_diagram(settings, seed, timeline, html_file)
        sys.exit(1)
    _write_diagram(settings, seed, timeline, html_file)
    for line in report.trace if trace else ():
        click.echo(line)
    if as_json:
        click.echo(json.dumps({"seed": seed, "digest": report.digest, "counters": dict(report.counters)}))
        return
    survey = Survey()
    survey.add(report)
    for line in survey.lines(counters=counters):
        click.echo(line)
    click.echo(f"digest {report.digest}")


def _write_diagram(settings: RunSettings, seed: int, timeline: Timeline | None, path: Path | None) -> None:
    from replica.simulation.diagram import render_diagram

    if timeline is None or path is None:
        return
    title = ", ".join([settings.protocol, *(f"bug {bug!r}" for bug in settings.bugs), f"seed {seed}"])
    try:
        path.write_text(render_diagram(timeline, title), encoding="utf-8")
    except OSError as error:
        raise click.UsageError(f"--html {path}: {error.strerror}") from None
    click.echo(printable_message(f"diagram: {path}"), err=True)


@contextmanager
def _results(
    settings: RunSettings, seeds: range, jobs: int, scheduler: str | None
) -> Iterator[tuple[Iterator[Outcome], int]]:
    """Yield the outcomes in the order of the seeds, wherever they run, and the number of parallel jobs."""
    tasks = ((settings, seed) for seed in seeds)
    if scheduler is not None:
        from replica.system.dask_pool import DaskError, DaskPool

        try:
            with DaskPool(scheduler, plug_ins=[settings.protocol, *filter(None, [settings.checker])]) as workers:
                size = min(SEEDS_PER_TASK_MAX, -(-len(seeds) // workers.threads))
                batches = ((settings, seeds[first : first + size]) for first in range(0, len(seeds), size))
                yield chain.from_iterable(workers.map(_run_seeds, batches)), workers.threads
        except DaskError as error:
            raise click.UsageError(
                printable_message(f"--scheduler: {error}")
            ) from None  # status 1 would mean a failed run
    elif jobs == 1:
        yield map(_run_seed, tasks), 1
    else:
        import multiprocessing

        with safe_path(), multiprocessing.get_context("spawn").Pool(jobs) as pool:
            yield pool.imap(_run_seed, tasks, chunksize=4), jobs


def _run_seeds(task: tuple[RunSettings, range]) -> list[Outcome]:
    settings, seeds = task
    return [_run_seed((settings, seed)) for seed in seeds]


def _run_seed(task: tuple[RunSettings, int]) -> Outcome:
    from replica.simulation import SimulationFailure

    settings, seed = task
    try:
        return seed, settings.run(seed), "", ""
    except SimulationFailure as failure:
        return seed, None, failure.check, str(failure)

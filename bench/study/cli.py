"""The command ``synod bench study``, which reproduces the SIGMOD 2019 study."""

from __future__ import annotations

import os
import sys
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from replica.text.output import printable
from synod.cli.arguments import Duration, NumberRange, OutputPath, reject_options

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from bench.study.html_report import Section
    from replica.system.dask_pool import DaskPool

NONE: Final = "none"
"""The ``--setting`` value for the default configuration."""

COSTS: Final = "costs.json"
"""File in the results directory for the calibrated costs, if none existed before."""


@click.command("study")
@click.option(
    "--figure",
    "names",
    metavar="LIST",
    multiple=True,
    help="Figures to run, by name or number (1,conflict); may be repeated.",
)
@click.option("--list", "listed", is_flag=True, help="List the figures with their series and settings, and exit.")
@click.option("--series", multiple=True, metavar="NAME", help="Run only this series; may be repeated.")
@click.option(
    "--setting",
    "settings",
    multiple=True,
    metavar="NAME",
    help="Run only this setting; `none` is Synod's defaults, and `study` the study's configuration.",
)
@click.option("--at", "values", multiple=True, type=float, help="Run only this axis value; may be repeated.")
@click.option(
    "--scale",
    type=NumberRange(min=0, max=1, min_open=True),
    default=1.0,
    help="Shorten the runs by this factor; 0.1 gives a quick preview.",
)
@click.option("--into", "folder", type=OutputPath(directory=True), help="Results directory.")
@click.option("--seed", type=int, default=1, show_default=True, help="Random seed.")
@click.option(
    "--repetitions", type=click.IntRange(min=1), default=1, show_default=True, help="Repetitions of each point."
)
@click.option("--real", is_flag=True, help="Use real processes instead of virtual time, if there are enough cores.")
@click.option(
    "--costs",
    type=click.Path(path_type=Path, dir_okay=False, exists=True),
    help="Output of `synod bench calibrate`.  [default: data/costs.json, or else calibrate first (30 s)]",
)
@click.option("--for", "seconds_max", type=Duration(), default=0.0, help="Stop cleanly after this long.")
@click.option("--scheduler", metavar="ADDRESS", help="Spread the runs over the workers of this Dask scheduler.")
@click.option(
    "--pdf", type=OutputPath(directory=True), help="Also write the figures into this directory, sized for a paper."
)
def study(  # noqa: PLR0917 - a click command takes its options in one list
    names: tuple[str, ...],
    listed: bool,
    series: tuple[str, ...],
    settings: tuple[str, ...],
    values: tuple[float, ...],
    scale: float,
    folder: Path | None,
    seed: int,
    repetitions: int,
    real: bool,
    costs: Path | None,
    seconds_max: float,
    scheduler: str | None,
    pdf: Path | None,
) -> None:
    """Reproduce the figures of the SIGMOD 2019 study, and plot them next to the published values.

    Runs the same workloads in virtual time, with Synod's defaults and in a configuration like the study's. The other
    settings are ablations. Rerun with the same --into to resume.
    """
    from bench.cli import default_directory, execute
    from bench.report.pdf_export import write_pdfs
    from bench.results import ResultsError, read_results
    from bench.runs.runner import Settings, default_command
    from bench.study.config import BASE, select_figures
    from bench.study.html_report import describe_agreement, drawings_of, write_page
    from bench.study.suite import StudyOptions, suite_of
    from bench.study.workers import StudyWorkers
    from bench.suites.config import SuiteError

    if real and scheduler is not None:
        raise click.UsageError("--scheduler spreads simulated runs, and cannot be combined with --real")
    if real:
        reject_options("is for simulated runs, and cannot be combined with --real", "costs")
    try:
        options = StudyOptions(
            figures=select_figures([name.strip() for name in ",".join(names).split(",") if name.strip()]),
            series=series,
            settings=tuple(BASE if name == NONE else name for name in settings) if settings else None,
            at=values,
            scale=scale,
            seed=seed,
            repetitions=repetitions,
            cores=os.cpu_count() or 1 if real else 0,
        )
        if listed:
            _list(options)
            return
        suite, omitted = suite_of(options)
    except SuiteError as error:
        raise click.UsageError(str(error)) from None
    target = folder or default_directory("study")
    for each in omitted:
        click.echo(printable(f"skipped: {each.figure}: {each.what}: {each.reason}"))
    given = _shared_options(scale, seed, real)
    with _dask_pool(scheduler) as pool, _use_costs(costs, target, real=real) as used:
        remote = StudyWorkers(pool, suite, used, target) if pool is not None and used is not None else None
        status = execute(
            suite,
            Settings(
                directory=target, command=default_command(), seconds_max=seconds_max, ceilings=False, remote=remote
            ),
            wants_report=False,
            wants_tables=False,
        )
    try:
        result_set = read_results(target)
        if not result_set.runs:
            click.echo("There is no page yet: it needs at least one finished run.")
            sys.exit(status)
        page, sections = write_page(result_set, omitted, [*given, *(["--costs", str(used)] if used else [])])
    except ResultsError as error:
        raise click.ClickException(str(error)) from None
    _print_findings(sections)
    if agreement := describe_agreement(sections):
        click.echo(agreement)
    if pdf is not None:
        written = write_pdfs(((each.kind, each) for each in drawings_of(result_set)), pdf)
        click.echo(printable(f"{len(written)} figures in {pdf}"))
    click.echo(printable(f"page: {page}"))
    sys.exit(status)


def _shared_options(scale: float, seed: int, real: bool) -> list[str]:
    """Return the command-line options that all runs of the study share."""
    given = ["--seed", str(seed)]
    if scale != 1.0:
        given += ["--scale", f"{scale:g}"]
    return [*given, "--real"] if real else given


@contextmanager
def _dask_pool(address: str | None) -> Iterator[DaskPool | None]:
    """Connect to the scheduler at ``address``, if any, and report its errors."""
    from replica.system.dask_pool import DaskError, DaskPool

    try:
        packages = ("synod", "replica", "bench", "deploy")
        with nullcontext() if address is None else DaskPool(address, packages=packages) as pool:
            yield pool
    except DaskError as error:
        raise click.UsageError(printable(f"--scheduler: {error}")) from None  # status 1 would mean a failed run


@contextmanager
def _use_costs(path: Path | None, directory: Path, *, real: bool) -> Iterator[Path | None]:
    """Point simulated targets at a costs file for this block, calibrating first if it does not exist."""
    from bench.calibration.cli import calibrate_simulation
    from bench.simulated.costs import DEFAULT_FILE
    from bench.targets.simulated import COSTS_VARIABLE

    if real:
        yield None
        return
    before = os.environ.get(COSTS_VARIABLE)
    used = path or (Path(before) if before else DEFAULT_FILE)
    if not used.exists():
        used = directory / COSTS
        if not used.exists():
            click.echo("calibrating the simulation costs (`synod bench calibrate`)")
            calibrate_simulation.main(["--into", str(used)], standalone_mode=False)
    os.environ[COSTS_VARIABLE] = str(used)
    try:
        yield used
    finally:
        if before is None:
            del os.environ[COSTS_VARIABLE]
        else:
            os.environ[COSTS_VARIABLE] = before


def _list(options: Any) -> None:
    from bench.study.config import figures

    numbers = {figure.name: number for number, figure in enumerate(figures(), 1)}
    for figure in options.figures:
        click.echo(f"{numbers[figure.name]} {figure.name}: {figure.title}")
        click.echo(f"  series:   {'; '.join(each.name for each in figure.series)}")
        for setting in figure.settings:
            click.echo(f"  setting {setting.name}: {setting.description}")


def _print_findings(sections: Sequence[Section]) -> None:
    """Print one line per series of each figure."""
    for section in sections:
        click.echo(f"\n{section.number}. {section.figure.title}")
        for finding in section.findings:
            mark = "=" if finding.agree == finding.rows else "≠"
            click.echo(printable(f"  {mark} {finding.series.label} with {finding.configuration}: {finding.summary}"))
        for description, trends in section.growth:
            click.echo(f"  {description}:")
            for series, text in trends:
                click.echo(f"    {series.label} {text}")
    click.echo()

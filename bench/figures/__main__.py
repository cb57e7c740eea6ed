"""The command behind ``make figures``: ``python -m bench.figures``."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import click

from bench.figures import pages
from bench.figures.conditions import FiguresError, has_netem
from bench.figures.data_files import DATA
from bench.figures.plan import PLAN
from bench.figures.runner import Runner
from bench.figures.saved import read_saved
from bench.figures.study_tables import study_page
from bench.results import ResultsError

ROOT: Final = Path(__file__).resolve().parents[2]

_names = click.argument(
    "names", nargs=-1, metavar="[NAME]...", type=click.Choice([measurement.name for measurement in PLAN])
)
_into = click.option(
    "--into",
    type=click.Path(file_okay=False, path_type=Path),
    default=ROOT / "results/figures",
    help="Directory of the saved results.  [default: results/figures]",
)
_trial = click.option("--trial", is_flag=True, help="Tiny sizes on any machine. Results and pages go to INTO-trial.")


@click.group()
def figures() -> None:
    """Measure and rewrite the tables and plots of the manual."""


@figures.command("list")
def list_command() -> None:
    """List the measurements, with their durations on two cores."""
    for measurement in PLAN:
        click.echo(f"{measurement.name:14}{measurement.estimate_s:4} s  {measurement.command}")
    click.echo(f"about {sum(measurement.estimate_s for measurement in PLAN) / 60:.0f} minutes in all")


@figures.command()
@_names
@click.option("--mlflow", default="", metavar="PYTHON", help="An environment of this Python with MLflow and psycopg2.")
@click.option("--resume", is_flag=True, help="Skip the measurements that have a successful result.")
@_into
@_trial
def run(names: tuple[str, ...], mlflow: str, resume: bool, into: Path, trial: bool) -> None:
    """Take the measurements that the pages show, or the named ones, and rewrite or print their tables."""
    directory = _directory(into, trial=trial)
    done = {name for name, saved in read_saved(directory).items() if resume and not saved.record.error}
    wanted = {*(names or pages.shown_measurements(ROOT))} - done
    if "netem" in wanted and not names and not has_netem():
        click.echo("netem and relay: SKIPPED, because this kernel has no netem; their table keeps its data")
        wanted -= {*pages.sources_of("shapers")}
    os.environ["PATH"] = f"{ROOT / '.peers/bin'}{os.pathsep}{os.environ['PATH']}"
    for number in (signal.SIGINT, signal.SIGTERM):  # a background job would pass an ignored SIGINT on to its children
        signal.signal(number, signal.default_int_handler)
    runner = Runner(
        root=ROOT,
        directory=directory,
        generated=(*pages.PAGES, *pages.PICTURES, DATA),
        mlflow=mlflow and str(Path(mlflow).absolute()),
        trial=trial,
    )
    failed = runner.run([measurement for measurement in PLAN if measurement.name in wanted])
    _render(directory, names, trial=trial, failed=failed)


@figures.command()
@_names
@click.option("--mixed", is_flag=True, help="Accept results of several commits or machines, and say so on the page.")
@_into
@_trial
def render(names: tuple[str, ...], mixed: bool, into: Path, trial: bool) -> None:
    """Publish saved results, all or those named, as data files. Then rewrite the pages from the data files."""
    _render(_directory(into, trial=trial), names, trial=trial, mixed=mixed)


@figures.command()
@click.option("--fix", is_flag=True, help="First rewrite the tables from their data files.")
def check(fix: bool) -> None:
    """Fail if a table differs from what its data files give."""
    if fix:
        pages.render({}, ROOT, ROOT)
    if problems := pages.check(ROOT):
        raise FiguresError(f"{'; '.join(problems)}. `python -m bench.figures check --fix` rewrites the tables")


@figures.command()
@click.argument("directories", nargs=-1, required=True, type=click.Path(exists=True, file_okay=False, path_type=Path))
def study(directories: tuple[Path, ...]) -> None:
    """Rewrite the study's page from the results of `synod bench study`."""
    regions, pictures = study_page(directories)
    pages.write_regions(regions, ROOT, ROOT)
    for path, picture in pictures.items():
        (ROOT / path).write_bytes(picture)


def _directory(into: Path, *, trial: bool) -> Path:
    return Path(f"{into.resolve()}-trial") if trial else into.resolve()


def _render(
    directory: Path, names: Sequence[str], *, trial: bool, mixed: bool = False, failed: Sequence[str] = ()
) -> None:
    target = directory / "preview" if trial else ROOT
    saved = read_saved(directory)
    tables, problems = pages.unpublished_tables(saved, ROOT, names)
    for text in tables:
        click.echo(f"{text}\n")
    problems += pages.render(saved, ROOT, target, mixed=mixed or trial, only=names)
    click.echo(f"wrote the pages under {target}")
    if problems or failed:
        raise FiguresError("; ".join([*(f"{name} failed" for name in failed), *problems]))


if __name__ == "__main__":
    try:
        figures()
    except (FiguresError, ResultsError) as error:
        sys.exit(f"Error: {error}")

"""The commands ``synod bench report``, ``export`` and ``compare``, and ``synod model disagreements``."""

from __future__ import annotations

import shlex
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import click

from bench.results import ResultsError, read_results
from replica.text.output import printable
from synod.cli.arguments import NumberRange, OutputPath, reject_options

if TYPE_CHECKING:
    from bench.report.compare import Side


@click.command("report")
@click.argument("folder", metavar="DIRECTORY", type=click.Path(path_type=Path, exists=True, file_okay=False))
@click.option("--quiet", is_flag=True, help="Write the report without printing the tables.")
@click.option(
    "--calibration",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Calibration for the predictions (default: the one in DIRECTORY, or data/calibration.json).",
)
def report(folder: Path, quiet: bool, calibration: Path | None) -> None:
    """Write plots and report.html into the results DIRECTORY, and print the tables.

    Partial results are accepted; the report lists the missing runs.
    """
    from bench.model import ModelError
    from bench.report import print_tables, write_report
    from bench.report.predictions import model_of

    try:
        result = read_results(folder)
        try:
            model = model_of(folder, calibration)
        except ModelError as error:
            if calibration is not None:
                raise
            model = None
            click.echo(printable(f"Without predictions: {error}"), err=True)
        path = write_report(result, model)
    except (ResultsError, ModelError) as error:
        raise click.ClickException(str(error)) from None
    if not quiet:
        print_tables(result, predictor=model)
    click.echo(printable(f"Report: {path}"))


@click.command("export")
@click.argument(
    "folders",
    metavar="DIRECTORIES...",
    nargs=-1,
    required=True,
    type=click.Path(path_type=Path, exists=True, file_okay=False),
)
@click.option("--csv", "csv_file", type=OutputPath(allow_dash=True), help="CSV output file; `-` for standard output.")
@click.option("--parquet", "parquet_file", type=OutputPath(), help="Parquet output file.")
@click.option(
    "--series", type=OutputPath(), help="Output file for the time series: Parquet if it ends in .parquet, else CSV."
)
@click.option(
    "--figures",
    type=OutputPath(directory=True),
    help="Output directory for column-width PDF plots without titles.",
)
@click.option("--combine", is_flag=True, help="Draw all DIRECTORIES into the same figures.")
@click.option(
    "--column",
    "column_mm",
    type=NumberRange(40, 400),
    default=84.0,
    show_default=True,
    metavar="MM",
    help="Column width.",
)
def export(
    folders: tuple[Path, ...],
    csv_file: Path | None,
    parquet_file: Path | None,
    figures: Path | None,
    column_mm: float,
    *,
    series: Path | None = None,
    combine: bool = False,
) -> None:
    """Export the results DIRECTORIES as one tidy table, and their plots as PDF.

    The table has one row per run, region and operation kind. It is printed as CSV unless an output file is given.
    """
    from bench.report.combination import combine_results
    from bench.report.table_export import as_csv, rows_of, series_rows, write_parquet

    if not figures:
        reject_options("needs --figures", "column_mm", "combine")
    try:
        result = [read_results(folder) for folder in folders]
        rows = rows_of(result)
        if not rows:
            raise ResultsError("no completed runs in " + ", ".join(map(str, folders)))
        drawn = [combine_results(result)] if combine else result
        if series and series.suffix == ".parquet":
            write_parquet(series_rows(result), series)
        elif series:
            series.write_text(as_csv(series_rows(result)), encoding="utf-8", newline="")
        if parquet_file:
            write_parquet(rows, parquet_file)
        if csv_file and str(csv_file) != "-":
            csv_file.write_text(as_csv(rows), encoding="utf-8", newline="")
        elif csv_file or not (parquet_file or figures or series):
            click.echo(as_csv(rows), nl=False)
        if figures:
            from bench.report.pdf_export import figure_directories, write_figures

            for folder, into in zip(drawn, figure_directories([each.path for each in drawn], figures), strict=True):
                count = len(write_figures(folder, into, column_mm))
                click.echo(printable(f"{count} figures in {into}"), err=True)
    except (ResultsError, OSError) as error:
        raise click.ClickException(str(error)) from None
    for folder in result:
        for problem in folder.problems:
            click.echo(printable(f"Skipped: {problem}"), err=True)
        if folder.missing:
            click.echo(printable(f"{folder.path} lacks {len(folder.missing)} of its planned runs"), err=True)


@click.command("compare")
@click.argument("first")
@click.argument("second")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.option("--strict", is_flag=True, help="Exit with status 1 if any point is not comparable.")
def compare(first: str, second: str, as_json: bool, strict: bool) -> None:
    """Print the ratios of SECOND to FIRST, with confidence intervals.

    Each is a results directory, or DIRECTORY:TARGET for one of its targets. Points that are client-bound, or differ in
    durability, read consistency, replicas, network, workload, load, faults or capabilities, get no ratio.
    """
    from bench.report.compare import compare as compare_sides
    from bench.report.terminal import print_comparison, print_deviations

    sides = [_side(text) for text in (first, second)]
    result = compare_sides(*sides)
    if not result:
        raise click.ClickException(
            "the two have no point in common: points must have the same experiment and axis value"
            + ("" if all(side.label for side in sides) else " (and the same target, unless DIRECTORY:TARGET names one)")
        )
    if as_json:
        import msgspec

        rows = [
            {
                "experiment": each.experiment,
                "axis": each.axis,
                "value": each.value,
                "first": each.first.label,
                "second": each.second.label,
                "throughput": each.throughput,
                "mean": each.mean,
                "p50": each.p50,
                "p99": each.p99,
                "verdict": each.verdict,
                "checked": [each.first.checked, each.second.checked],
                "differences": each.differences,
                "outcome": each.outcome,
            }
            for each in result
        ]
        click.echo(msgspec.json.format(msgspec.json.encode(rows), indent=2).decode())
    else:
        print_comparison(result, first, second)
        print_deviations([run for each in result for run in (*each.first.runs, *each.second.runs)])
    if strict and any(each.differences for each in result):
        raise click.exceptions.Exit(1)


def _side(text: str) -> Side:
    head = text
    while not Path(head).exists() and ":" in head:  # A name may contain colons, as in results:mine:FAST.
        head = head.rpartition(":")[0]
    path, label = Path(head), text[len(head) + 1 :]
    try:
        result_set = read_results(path)
    except ResultsError as error:
        raise click.ClickException(str(error)) from None
    from bench.report.compare import Side
    from bench.report.target_names import SIMULATED, display_name

    labels = {display_name(run.deployment): run.deployment.label for run in result_set.runs}
    known = {*labels, *labels.values()}
    if label not in known and label + SIMULATED in known:
        label += SIMULATED  # Headlines omit the suffix.
    label = labels.get(label, label)
    if label and label not in labels.values():
        available = ", ".join(map(shlex.quote, sorted(labels)))  # A name may contain commas.
        raise click.ClickException(f"{path} has no target {label!r} (available: {available})")

    return Side(folder=result_set, label=label)


@click.command("disagreements")
@click.argument(
    "folders",
    metavar="DIRECTORIES...",
    nargs=-1,
    required=True,
    type=click.Path(path_type=Path, exists=True, file_okay=False),
)
@click.option(
    "--calibration",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Calibration file; default: the one in each directory.",
)
@click.option("--html", type=OutputPath(parents=True), help="Also write an HTML page to this file.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def disagreements(folders: tuple[Path, ...], calibration: Path | None, html: Path | None, as_json: bool) -> None:
    """List the model's prediction error for every point in the results DIRECTORIES, largest first.

    Predictions use each directory's calibration, or else this machine's data/calibration.json.
    """
    import msgspec
    from rich.console import Console

    from bench.model import ModelError
    from bench.output import print_json
    from bench.report import model_error
    from bench.report.predictions import model_of

    given = []
    try:
        for folder in folders:
            result = model_of(folder, calibration)
            if result is None:
                raise click.ClickException(
                    f"{folder}: no calibration for this machine; create one with: synod model calibrate"
                )
            given.append((folder.name, read_results(folder), result))
    except (ModelError, ResultsError) as error:
        raise click.ClickException(str(error)) from None
    compared = model_error.model_errors(given)
    if html is not None:
        model_error.write_page(compared, html)
    if as_json:
        print_json(
            {
                "points": [
                    {
                        "results": source,
                        **msgspec.to_builtins(row),
                        "rate_error": row.rate_error,
                        "latency_error": row.latency_error,
                        "within_20_percent": row.good,
                    }
                    for source, row in compared.rows
                ],
                "notes": compared.notes,
            }
        )
        return
    model_error.print_model_errors(compared, Console(width=None if sys.stdout.isatty() else 140))
    if html is not None:
        click.echo(printable(f"page: {html}"))

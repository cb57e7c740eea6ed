"""The `synod data` command group, with `check` and `evaluate` for error detection in tables."""

from __future__ import annotations

import csv
import hashlib
import io
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NoReturn

import click

from replica.cli.arguments import NumberRange, OutputPath
from replica.cli.connection import connection_options
from replica.cli.datasets.progress import progress_reporter
from replica.cli.datasets.read_options import read_flags
from replica.cli.datasets.versions import publish, read
from replica.cli.exit_status import FAILED, USAGE
from replica.cli.summaries import SummaryGroup
from replica.output import json_text, printable
from replica.spreadsheets import escape_formulas

if TYPE_CHECKING:
    from replica.datasets.detection.findings import Finding, Findings
    from replica.datasets.detection.table import Table

EXTRA: Final = "detection"
KINDS: Final = ("typos", "swaps", "formats", "missing")
VALUE_CHARACTERS_MAX: Final = 60

_file = click.Path(exists=True, dir_okay=False, path_type=Path)
_output = OutputPath()


def _file_or_url(context: click.Context, parameter: click.Parameter, value: str) -> str:
    return value if "://" in value else str(_file.convert(value, parameter, context))


@click.group(cls=SummaryGroup)
def data() -> None:
    """Publish and read data set versions, and find errors in tables."""


data.add_command(publish)
data.add_command(read)


@data.command()
@click.argument("table", callback=_file_or_url)
@click.option("--labels", type=_file, help="Labelled rows or cells.")
@click.option("--constraints", type=_file, help="Constraints on the table, one per line.")
@click.option("--html", type=_output, help="Write a page with the worst cells marked in their rows.")
@click.option("--findings", "findings_path", type=_output, help="Write all cells that are probably wrong, as CSV.")
@click.option("--questions", "questions_path", type=_output, help="Write the cells to label next, as CSV to fill in.")
@click.option("--rows", "rows_path", type=_output, help="Write the rows to label next, as CSV to correct.")
@click.option("--limit", type=click.IntRange(min=0), default=20, show_default=True, metavar="N", help="Print N cells.")
@click.option(
    "--dataset",
    metavar="NAME@VERSION",
    help="Publish the findings in the metadata store, as an annotation of this version.",
)
@click.option(
    "--progress/--no-progress",
    default=None,
    help="Report each stage on standard error. Default: every five seconds, except with --json.",
)
@connection_options
@read_flags()
def check(
    *,
    table: str,
    options: Any,
    labels: Path | None,
    constraints: Path | None,
    html: Path | None,
    findings_path: Path | None,
    questions_path: Path | None,
    rows_path: Path | None,
    limit: int,
    dataset: str | None,
    progress: bool | None,
    as_json: bool,
    **connection: Any,
) -> None:
    """Find the wrong cells of TABLE: a file or URL of CSV, Excel, JSON, Parquet or Arrow, compressed or not.

    Labels train the detector; ten rows help, a hundred help more. Give either corrected rows, with their number (1 is
    the first below the header) in a first column "row", as --rows writes them; or the file that --questions writes,
    with yes or no in its column "wrong".

    A constraint is a line such as "ZipCode -> City": rows with the same zip code have the same city.
    """
    inputs = {path.resolve() for path in (Path(table), labels, constraints) if path}
    for path in (html, findings_path, questions_path, rows_path):
        if path and path.resolve() in inputs:
            raise click.UsageError(f"{path} is read, and would be overwritten: write to another file")
    with _errors(as_json=as_json), progress_reporter(progress, quiet=as_json) as report:
        from replica.datasets.content.sources import file_name
        from replica.datasets.detection.detector import detect
        from replica.datasets.detection.lineage import annotation_properties
        from replica.datasets.detection.readers import read_labels, read_table
        from replica.datasets.detection.report import render_report
        from replica.textfiles import read_text

        report("reading the table", 0, 1)
        read = read_table(table, options)
        known = read_labels(labels, read) if labels else None
        if known and options.empty_rows is None:
            _check_row_numbers(read, int(known.rows.max()))
        for column, (value, right) in (known.respelt(read) if known else {}).items():
            click.echo(
                f"Note: in column {printable(column)} the labels write values in another way ({printable(right)} for "
                f"{printable(value)}), and these cells count as wrong. If a spreadsheet did that, save labels as text.",
                err=True,
            )
        found = detect(read, known, read_text(constraints).splitlines() if constraints else None, progress=report)
        report("writing results", 0, 1)
        if html:
            html.write_text(render_report(found, file_name(table)), encoding="utf-8")
        if findings_path:
            _write(findings_path, ("row", "column", "value", "probability", "suggestion"), _rows(found.worst()))
        if questions_path:
            rows = [(*row[:3], "", "") for row in _rows(found.questions())]
            _write(questions_path, ("row", "column", "value", "wrong", "right"), rows)
        if rows_path:
            chosen = [(str(row + 1), *(read.value(row, k) for k in range(len(read.names)))) for row in found.rows()]
            _write(rows_path, ("row", *read.names), chosen)
    if dataset:
        _publish(found, dataset, findings_path, as_json=as_json, **connection)
    if as_json:
        output = annotation_properties(found, limit)
        output["cells"] = [
            {
                "row": each.row + 1,
                "column": each.column,
                "value": each.value,
                "probability": each.probability,
                "suggestion": each.suggestion,
            }
            for each in found.worst(limit)
        ]
        output["dependencies"] = [each.text(read.names) for each in found.dependencies]
        click.echo(json_text(output))
        return
    wrong = int(found.wrong.sum())
    click.echo(f"{wrong} of {found.wrong.size} cells are probably wrong (probability {found.threshold:.2f} or more)")
    if shown := found.worst(limit):
        from replica.cli.status import table as aligned

        lines = [
            (
                str(each.row + 1),
                printable(each.column),
                f"{each.probability:.2f}",
                _short(each.value),
                _short(each.suggestion),
            )
            for each in shown
        ]
        click.echo("\n".join(aligned([("ROW", "COLUMN", "WRONG", "VALUE", "SUGGESTION"), *lines])))
    for dependency in found.dependencies:
        click.echo(f"Dependency: {printable(dependency.text(read.names))} ({dependency.exceptions:.0%} exceptions)")
    if labels is None:
        click.echo("Nothing was labelled: --questions FILE asks for what helps most, --labels FILE takes the answers.")


@data.command()
@click.argument("dirty", type=_file)
@click.argument("clean", type=_file, required=False)
@click.option("--errors", default="", metavar="KIND,...", help=f"Inject errors: {', '.join(KINDS)}, or all.")
@click.option(
    "--rate",
    type=NumberRange(0, 0.5),
    default=0.03,
    show_default=True,
    help="Share of cells that --errors corrupts.",
)
@click.option("--rows", default="100,20,10", show_default=True, metavar="N,...", help="How many rows are labelled.")
@click.option("--draws", type=click.IntRange(min=1), default=10, show_default=True, help="Draws of rows to label.")
@click.option("--choose", is_flag=True, help="Label the rows that the detector asks for, instead of drawing them.")
@click.option("--constraints", type=_file, help="Constraints on the table, one per line.")
@click.option("--json", "as_json", is_flag=True, help="Print each draw as a line of JSON.")
@read_flags()
def evaluate(
    *,
    options: Any,
    dirty: Path,
    clean: Path | None,
    errors: str,
    rate: float,
    rows: str,
    draws: int,
    choose: bool,
    constraints: Path | None,
    as_json: bool,
) -> None:
    """Score error detection on DIRTY against CLEAN, the same table without errors.

    Rows are sampled, labelled from CLEAN, and excluded from the score. With --errors, one clean table is enough: errors
    are injected into it.
    """
    try:
        counts = [int(each) for each in rows.split(",")]
    except ValueError:
        raise click.BadParameter(f"{rows!r} is not a list of numbers such as 100,20", param_hint="--rows") from None
    if min(counts) < 0:
        raise click.BadParameter("rows are counted from 0", param_hint="--rows")
    kinds = KINDS if errors == "all" else tuple(filter(None, errors.split(",")))
    if unknown := set(kinds) - set(KINDS):
        raise click.BadParameter(f"{', '.join(sorted(unknown))}: there are {', '.join(KINDS)}", param_hint="--errors")
    if bool(clean) == bool(kinds):
        raise click.UsageError("give the clean table beside the dirty one, or a clean one alone and --errors")
    with _errors(as_json=as_json):
        import msgspec
        import numpy as np

        from replica.datasets.detection.error_injection import inject_errors
        from replica.datasets.detection.evaluation import Score, evaluate
        from replica.datasets.detection.readers import read_table
        from replica.textfiles import read_text

        right = read_table(clean or dirty, options)
        wrong = read_table(dirty, options) if clean else inject_errors(right, kinds, rate, seed=0)
        lines = read_text(constraints).splitlines() if constraints else None
        if not as_json:
            click.echo("rows  F1 mean  worst  precision  recall  seconds")
        for count in counts:
            scores: list[Score] = []
            for score in evaluate(wrong, right, rows=[count], draws=draws, constraints=lines, choose=choose):
                scores.append(score)
                if as_json:
                    click.echo(json_text(msgspec.to_builtins(score)))
            if not as_json:
                f1 = [each.f1 for each in scores]
                precision, recall, seconds = (
                    float(np.mean([getattr(each, name) for each in scores]))
                    for name in ("precision", "recall", "seconds")
                )
                line = f"{count:>4}  {np.mean(f1):>7.3f}  {min(f1):>5.3f}  {precision:>9.3f}  {recall:>6.3f}"
                click.echo(f"{line}  {seconds:>7.2f}")


def _check_row_numbers(table: Table, last_labelled: int) -> None:
    """Refuse labels that mean other rows if empty rows are skipped; a label file does not say how it counts."""
    from replica.datasets.content.cells import first_empty_row
    from replica.datasets.detection.table import TableError

    columns = range(len(table.columns))
    rows = ((table.value(row, column) for column in columns) for row in range(last_labelled + 1))
    if (empty := first_empty_row(rows)) is not None:
        raise TableError(
            f"row {empty + 1} is empty, so the row numbers of the labels are ambiguous: pass --empty-rows keep if "
            "they count it, as this release does, or --empty-rows drop if they skip it, as earlier releases did"
        )


@contextmanager
def _errors(*, as_json: bool) -> Iterator[None]:
    """Turn invalid input into an error line and exit status 2, and a missing library into the name of its extra."""
    from replica.datasets.content import ContentError
    from replica.extras import MissingExtra, missing_extra
    from replica.textfiles import TextFileError

    try:
        yield
    except (ContentError, MissingExtra) as error:
        _fail_with(error, str(error), FAILED, as_json=as_json)
    except ModuleNotFoundError as error:
        if error.name and error.name.partition(".")[0] == "replica":
            raise
        _fail_with(error, str(missing_extra(error.name or "", EXTRA)), FAILED, as_json=as_json)
    except (TextFileError, ValueError) as error:
        if not isinstance(error, TextFileError) and type(error).__name__ != "TableError":
            raise
        _fail_with(error, str(error), USAGE, as_json=as_json)


def _fail_with(error: Exception, message: str, status: int, *, as_json: bool) -> NoReturn:
    facts = {"error": type(error).__name__, "message": message}
    click.echo(json_text(facts) if as_json else f"Error: {printable(message)}", err=True)
    sys.exit(status)


def _publish(found: Findings, dataset: str, file: Path | None, *, as_json: bool, **connection: Any) -> None:
    from replica.cli.connection import open_store
    from replica.cli.exit_status import exit_on_error
    from replica.cli.local_store import with_local_default
    from replica.datasets.detection.lineage import annotate

    with exit_on_error(as_json=as_json), open_store(**with_local_default(connection)) as store:
        from replica.metadata import Metadata

        metadata = Metadata(store)
        whole: dict[str, str] = {}
        if file:
            content = file.read_bytes()
            whole = {"uri": file.resolve().as_uri(), "digest": f"sha256:{hashlib.sha256(content).hexdigest()}"}
        made = annotate(metadata, metadata.resolve(dataset), found, **whole)
    click.echo(printable(f"published {made.name}"), err=as_json)


def _rows(cells: Sequence[Finding]) -> list[tuple[str, ...]]:
    return [(str(each.row + 1), each.column, each.value, f"{each.probability:.4f}", _suggested(each)) for each in cells]


def _write(path: Path, header: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    """Write CSV that is safe for spreadsheets: with a byte-order mark, and with no cell that is a formula."""
    with io.StringIO(newline="") as text:
        writer = csv.writer(text)
        writer.writerows(map(escape_formulas, row) for row in (header, *rows))
        path.write_text(text.getvalue(), encoding="utf-8-sig", newline="")


def _suggested(each: Finding) -> str:
    return "" if each.suggestion is None else each.suggestion or "(empty)"


def _short(value: str | None) -> str:
    if value is None:
        return ""
    return printable(value if len(value) <= VALUE_CHARACTERS_MAX else f"{value[:VALUE_CHARACTERS_MAX]}…") or "(empty)"

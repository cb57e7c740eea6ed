"""The `synod data` command group, with `check` and `evaluate` for error detection in tables."""

from __future__ import annotations

import hashlib
import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click
from click.core import ParameterSource

from replica.text.output import json_text, printable
from synod.cli.arguments import NumberRange, OutputPath, reject_options
from synod.cli.datasets import sql_checks
from synod.cli.datasets.constraints import as_check, explain_undecided, print_verdict, verdict_fields
from synod.cli.datasets.exploration import diff, profile
from synod.cli.datasets.gate import VIOLATED, exit_unless_passed, record_checks
from synod.cli.datasets.impact import impact
from synod.cli.datasets.progress import progress_reporter
from synod.cli.datasets.read_options import READER_FLAGS, read_flags
from synod.cli.datasets.repair import other_version_option, repair
from synod.cli.datasets.reporting import short_cell, table_errors
from synod.cli.datasets.stores import (
    open_metadata,
    open_version,
    protect_inputs,
    protect_labels,
    record_option,
    recording,
)
from synod.cli.datasets.versions import FORMATS, publish, read
from synod.cli.md.common import store_options
from synod.cli.summaries import SummaryGroup

if TYPE_CHECKING:
    from synod.datasets.checks import Check
    from synod.datasets.content import Data
    from synod.datasets.detection.findings import Findings
    from synod.datasets.detection.table import Table

KINDS: Final = ("typos", "swaps", "formats", "missing")
CELLS_SHOWN: Final = 20

_DETECTOR_FLAGS: Final = {
    "--labels",
    "--html",
    "--findings",
    "--questions",
    "--rows",
    "--dataset",
    "--reformat",
}

_WITHOUT_MATRICES: Final = {"publish", "read", "profile", "diff"}

_file = click.Path(exists=True, dir_okay=False, path_type=Path)
_output = OutputPath()


def _is_version(table: str) -> bool:
    return "@" in table and "://" not in table and not Path(table).exists()


def _table_source(context: click.Context, parameter: click.Parameter, value: str | None) -> str | None:
    """Accept a URL, NAME@VERSION, or a file that exists."""
    if value is None or "://" in value or _is_version(value):
        return value
    path = Path(value)
    if value == path.stem and not path.exists():
        raise click.BadParameter(f"File {value!r} does not exist. For a data set, name a version: {value}@latest")
    return str(_file.convert(value, parameter, context))


_SECTIONS = {
    "Publish and explore versions": ("publish", "read", "profile", "diff", "impact"),
    "Find and repair errors": ("check", "repair", "evaluate"),
}


@click.group(cls=SummaryGroup, sections=_SECTIONS)
@click.pass_context
def data(context: click.Context) -> None:
    """Publish, read, profile and compare data set versions, and find and repair errors."""
    if context.invoked_subcommand in _WITHOUT_MATRICES and "numpy" not in sys.modules:
        os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # each thread spins for 0.1 s when NumPy is imported


for _command in (publish, read, profile, diff, repair, impact):
    data.add_command(_command)

_constraints = click.option(
    "--constraints", type=_file, multiple=True, help="Constraints on the table, one per line; repeatable."
)
_split = click.option("--split", metavar="NAME", help="The split of NAME@VERSION, such as train.")


@data.command()
@click.argument("table", callback=_table_source)
@click.option("--sql", type=_file, multiple=True, help="Run these queries, and not the detector; repeatable.")
@click.option("--violations", type=_output, help=f"Write the rows that --sql selects, as {', '.join(FORMATS)}.")
@click.option("--labels", type=_file, multiple=True, help="Labelled rows or cells; repeatable.")
@other_version_option
@click.option("--reformat", is_flag=True, help="Also take right values that look like a spreadsheet's reformatting.")
@_constraints
@click.option(
    "--fail-on-violation/--no-fail-on-violation",
    default=True,
    help=f"Exit with status {VIOLATED} after a violation, and 1 if a check cannot be decided. Default: on.",
)
@click.option("--constraints-only", is_flag=True, help="Skip the detector.")
@_split
@click.option("--html", type=_output, help="Write a page with the worst cells marked in their rows.")
@click.option("--findings", "findings_path", type=_output, help="Write all cells that are probably wrong, as CSV.")
@click.option("--questions", "questions_path", type=_output, help="Write the cells to label next, as CSV to fill in.")
@click.option("--rows", "rows_path", type=_output, help="Write the rows to label next, as CSV to correct.")
@click.option(
    "--limit",
    type=click.IntRange(min=0),
    metavar="N",
    help=f"Print N cells (default: {CELLS_SHOWN}), or N rows of each query ({sql_checks.ROWS_SHOWN}).",
)
@click.option(
    "--dataset",
    metavar="NAME@VERSION",
    help="Publish the findings as an annotation of this version, whose rows must be those of TABLE.",
)
@click.option(
    "--record/--no-record", default=True, help="Record the verdict and the findings of a version. Default: on."
)
@click.option(
    "--progress/--no-progress",
    default=None,
    help="Report each stage on standard error. Default: every five seconds, except with --json.",
)
@store_options
@read_flags()
def check(
    *,
    table: str,
    options: Any,
    sql: tuple[Path, ...],
    violations: Path | None,
    labels: tuple[Path, ...],
    other_version: bool,
    reformat: bool,
    constraints: tuple[Path, ...],
    fail_on_violation: bool,
    constraints_only: bool,
    split: str | None,
    record: bool,
    html: Path | None,
    findings_path: Path | None,
    questions_path: Path | None,
    rows_path: Path | None,
    limit: int | None,
    dataset: str | None,
    progress: bool | None,
    as_json: bool,
    **connection: Any,
) -> None:
    """Check the rules of TABLE, or find its wrong cells.

    TABLE is NAME@VERSION, or a file or URL of CSV, Excel, JSON, Parquet or Arrow. In a file of --sql, each query
    follows a line "-- name: NAME" and selects the offending rows of the table "data". Without --sql, a detector runs.

    Labels train the detector; ten rows help, a hundred help more. Give either corrected rows, with their number (1 is
    the first below the header) in a first column "row", as --rows writes them; or the file that --questions writes,
    with yes or no in its column "wrong". Both files also keep the labels of earlier rounds. Keep the companion
    FILE.origin.json beside each file: it identifies the rows.

    A constraint is a line such as "ZipCode -> City": rows with the same zip code have the same city.
    """
    _refuse_ineffective_flags(table, dataset, record=record)
    if sql or constraints_only:
        _refuse_detector_flags(has_sql=bool(sql))
        gate = _Rules(sql, constraints, violations, sql_checks.ROWS_SHOWN if limit is None else limit)
        _run_gate(table, gate, split, options, connection, as_json=as_json, record=record, is_gate=fail_on_violation)
        return
    limit, is_gate = CELLS_SHOWN if limit is None else limit, fail_on_violation and bool(constraints)
    with table_errors(as_json=as_json), progress_reporter(progress, quiet=as_json) as report:
        from synod.cli.datasets import label_files
        from synod.datasets.detection.detector import detect
        from synod.datasets.detection.readers import read_table
        from synod.datasets.detection.report import render_report
        from synod.filestore.sources import file_name

        report("reading the table", 0, 1)
        (source,) = _open_sources([table], split, options, connection, as_json=as_json, also=bool(dataset))
        protect_inputs((html, findings_path, questions_path, rows_path), (source, *labels, *constraints))
        read = read_table(source, options)
        known = label_files.read_rounds(labels, read, other_version=other_version, reformat=reformat or None)
        if len(known) and options.empty_rows is None and isinstance(source, str):
            _check_row_numbers(read, int(known.rows.max()))
        rules = _read_rules(constraints)
        found = detect(read, known, rules, progress=report)
        report("writing results", 0, 1)
        if isinstance(source, str):
            checked = label_files.Source(file_name(source))
        else:
            checked = label_files.Source(source.name, source.key)
        if html:
            protect_labels(html)
            html.write_text(render_report(found, checked.name), encoding="utf-8")
        if findings_path:
            label_files.write_findings(findings_path, found, checked)
        if questions_path:
            label_files.write_questions(questions_path, found, known, checked)
        if rows_path:
            label_files.write_rows(rows_path, found, known, checked, reformat=reformat or None)
    if record and (dataset or not isinstance(source, str)):
        with table_errors(as_json=as_json):
            _publish(found, dataset or source, split, findings_path, connection, as_json=as_json)
    if as_json:
        _print_json(found, limit, len(rules))
    else:
        _print_findings(found, limit, len(rules), has_labels=bool(known))
        if not labels:
            click.echo(
                "Nothing was labelled: --questions FILE asks for what helps most, --labels FILE takes the answers."
            )
    if constraints:
        checks = [as_check(found.violations, _constraints_name(constraints, source), found.table.rows)]
        if record and not isinstance(source, str):
            record_checks(source, checks, connection, as_json=as_json)
        if is_gate:
            explain_undecided(found.violations)
            exit_unless_passed(checks)


class _Rules(NamedTuple):
    """The files of a gate, and what to do with the rows that its queries select."""

    sql: tuple[Path, ...]
    constraints: tuple[Path, ...]
    output: Path | None
    limit: int


def _refuse_ineffective_flags(table: str, dataset: str | None, *, record: bool) -> None:
    given = click.get_current_context().params
    if not (given["sql"] or given["constraints"]):
        reject_options("needs --sql FILE or --constraints FILE", "fail_on_violation")
    if not given["sql"]:
        reject_options("needs --sql FILE", "violations")
    if not given["labels"]:
        reject_options("needs --labels", "other_version")
    if dataset and not record:
        raise click.UsageError("--dataset publishes the findings, so it cannot be used with --no-record")
    if record and not (dataset or _is_version(table)):
        reject_options("needs NAME@VERSION as TABLE, or --dataset", "record")


def _refuse_detector_flags(*, has_sql: bool) -> None:
    context = click.get_current_context()
    for each in context.command.params:
        flag = each.opts[0]
        is_given = context.get_parameter_source(each.name or "") is ParameterSource.COMMANDLINE
        if (
            (flag in _DETECTOR_FLAGS or (flag == "--limit" and not has_sql))
            and is_given
            and context.params[each.name or ""]
        ):
            skipping, listing = ("--sql", "--violations FILE") if has_sql else ("--constraints-only", "--json")
            advice = f". To list every offending row, pass {listing}" * (flag == "--findings")
            raise click.UsageError(f"{flag} needs the detector, which {skipping} skips{advice}")


def _run_gate(
    table: str,
    rules: _Rules,
    split: str | None,
    options: Any,
    connection: dict[str, Any],
    *,
    as_json: bool,
    record: bool,
    is_gate: bool,
) -> None:
    """Check rules without the detector. No findings are recorded, or `repair` would take them for the last ones."""
    from synod.datasets.checks.results import verdict_of

    if not (rules.sql or rules.constraints):
        raise click.UsageError("--constraints-only needs --constraints FILE")
    if rules.output and rules.output.suffix.lower()[1:] not in FORMATS:
        raise click.BadParameter(f"a file that ends with .{', .'.join(FORMATS)}", param_hint="--violations")
    checks: list[Check] = []
    fields: dict[str, Any] = {}
    report = None
    with table_errors(as_json=as_json):
        queries, lines = sql_checks.read_sql(rules.sql), _read_rules(rules.constraints)
        (source,) = _open_sources([table], split, options, connection, as_json=as_json)
        protect_inputs([rules.output], (source, *rules.sql, *rules.constraints))
        if lines:
            from synod.datasets.detection.gate import check_constraints

            rows, violations = check_constraints(source, lines, options)
            checks.append(as_check(violations, _constraints_name(rules.constraints, source), rows))
            fields |= {"rows": rows} | verdict_fields(violations, len(lines))
            if not as_json:
                print_verdict(violations, len(lines), rows)
            explain_undecided(violations if is_gate else ())
        if queries:
            report = sql_checks.run_sql(source, queries, options, connection, limit=rules.limit, output=rules.output)
            checks += report.checks
            fields |= sql_checks.report_fields(report, rules.limit)
            if not as_json:
                click.echo("\n".join(sql_checks.report_lines(report, rules.limit)))
    try:
        if report is not None and rules.output:
            with table_errors(as_json=as_json):
                sql_checks.write_violations(report, rules.output)
        if as_json:
            click.echo(json_text(fields | {"verdict": verdict_of(checks)}))
    finally:  # a file that cannot be written must not leave the earlier verdict in place
        if record and not isinstance(source, str):
            record_checks(source, checks, connection, as_json=as_json)
    if is_gate:
        exit_unless_passed(checks)


def _constraints_name(paths: tuple[Path, ...], source: str | Data) -> str:
    """Name a check after its files. A constraint may quote a cell, and a corrected one must replace its result."""
    from synod.datasets.checks.queries import NAME_CHARACTERS_MAX
    from synod.datasets.checks.results import name_in_split

    name = printable(", ".join(sorted({path.name for path in paths})))[:NAME_CHARACTERS_MAX]
    return name_in_split(name, "" if isinstance(source, str) else source.split_name)


def _read_rules(paths: tuple[Path, ...]) -> list[str]:
    """Like `_read_lines`, but refuse files without a constraint, which would pass every table."""
    lines = _read_lines(paths) if paths else []
    if paths and not lines:
        raise click.UsageError("the files of --constraints hold no constraint, so nothing was checked")
    return lines


def _print_json(found: Findings, limit: int, constraint_count: int) -> None:
    from synod.datasets.detection.lineage import annotation_properties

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
    output["dependencies"] = [each.text(found.table.names) for each in found.dependencies]
    output |= verdict_fields(found.violations, constraint_count)
    del output["details"]
    click.echo(json_text(output))


def _print_findings(found: Findings, limit: int, constraint_count: int, *, has_labels: bool) -> None:
    wrong = int(found.wrong.sum())
    verdict, measure, heading = (
        ("probably wrong", "probability", "WRONG") if has_labels else ("suspect", "score", "SCORE")
    )
    click.echo(f"{wrong} of {found.wrong.size} cells are {verdict} ({measure} {found.threshold:.2f} or more)")
    if shown := found.worst(limit):
        from synod.cli.status import table as aligned

        lines = [
            (
                str(each.row + 1),
                printable(each.column),
                f"{each.probability:.2f}",
                short_cell(each.value),
                short_cell(each.suggestion),
            )
            for each in shown
        ]
        click.echo("\n".join(aligned([("ROW", "COLUMN", heading, "VALUE", "SUGGESTION"), *lines])))
    print_verdict(found.violations, constraint_count, found.table.rows)
    for dependency in found.dependencies:
        click.echo(
            f"Dependency: {printable(dependency.text(found.table.names))} ({dependency.exceptions:.0%} exceptions)"
        )


@data.command()
@click.argument("dirty", callback=_table_source)
@click.argument("clean", callback=_table_source, required=False)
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
@_constraints
@_split
@record_option
@store_options
@read_flags()
def evaluate(
    *,
    options: Any,
    dirty: str,
    clean: str | None,
    errors: str,
    rate: float,
    rows: str,
    draws: int,
    choose: bool,
    constraints: tuple[Path, ...],
    split: str | None,
    record: bool,
    as_json: bool,
    **connection: Any,
) -> None:
    """Score error detection on DIRTY against CLEAN, the same table without errors. Each is a file or NAME@VERSION.

    Rows are sampled, labelled from CLEAN, and excluded from the score. With --errors, one clean table is enough: errors
    are injected into it. With --json, each draw is printed as a line.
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
    if clean:
        reject_options("needs --errors", "rate")
    if choose and draws > 1:
        reject_options("cannot be used with --choose, which draws no rows", "draws")
    if record and not any(map(_is_version, [dirty, clean or ""])):
        reject_options("needs a table that is NAME@VERSION", "record")
    with table_errors(as_json=as_json):
        import msgspec
        import numpy as np

        from synod.datasets.detection.error_injection import inject_errors
        from synod.datasets.detection.evaluation import Score, evaluate
        from synod.datasets.detection.readers import read_table
        from synod.datasets.reports import publish_report

        sources = _open_sources([clean, dirty] if clean else [dirty], split, options, connection, as_json=as_json)
        right = read_table(sources[0], options)
        wrong = read_table(sources[1], options) if clean else inject_errors(right, kinds, rate, seed=0)
        lines, means = _read_lines(constraints), []
        if not as_json:
            click.echo("rows  F1 mean  worst  precision  recall  seconds")
        for count in counts:
            scores: list[Score] = []
            for score in evaluate(wrong, right, rows=[count], draws=draws, constraints=lines, choose=choose):
                scores.append(score)
                if as_json:
                    click.echo(json_text(msgspec.to_builtins(score)))
            f1, precision, recall, seconds = (
                float(np.mean([getattr(each, name) for each in scores]))
                for name in ("f1", "precision", "recall", "seconds")
            )
            means.append({"rows": count, "draws": len(scores), "f1": f1, "precision": precision, "recall": recall})
            if not as_json:
                line = f"{count:>4}  {f1:>7.3f}  {min(each.f1 for each in scores):>5.3f}  {precision:>9.3f}"
                click.echo(f"{line}  {recall:>6.3f}  {seconds:>7.2f}")
    if record and (versions := [each.artifact for each in sources if not isinstance(each, str)]):
        properties = {"made_by": "synod data evaluate", "injected": kinds, "split": split or "", "scores": means}
        with open_metadata(connection, as_json=as_json) as metadata:
            recording(lambda: publish_report(metadata, versions, "evaluation", properties), as_json=as_json)


def _open_sources(
    tables: list[str], split: str | None, options: Any, connection: dict[str, Any], *, as_json: bool, also: bool = False
) -> list[str | Data]:
    """Open those tables that are versions. ``also`` says that another argument names a version."""
    if not any(map(_is_version, tables)):
        if split is not None and not also:
            raise click.UsageError("--split selects from NAME@VERSION, not from a file")
        return list(tables)
    fixed = (name for name in options.__struct_fields__ if name not in READER_FLAGS)
    if all(map(_is_version, tables)) and any(getattr(options, name) not in (None, {}) for name in fixed):
        raise click.UsageError(
            "a version is read with the options that it was published with: leave out the format flags, other than "
            "--type, --missing and --century"
        )
    with open_metadata(connection, as_json=as_json) as metadata:
        return [open_version(metadata, each, split) if _is_version(each) else each for each in tables]


def _read_lines(paths: tuple[Path, ...]) -> list[str]:
    from replica.files.textfiles import read_text
    from synod.datasets.detection.constraints import constraint_lines

    return [line for path in paths for line in constraint_lines(read_text(path))]


def _check_row_numbers(table: Table, last_labelled: int) -> None:
    """Refuse labels that mean other rows if empty rows are skipped; a label file does not say how it counts."""
    from synod.datasets.content.tables.cells import first_empty_row
    from synod.datasets.detection.table import TableError

    columns = range(len(table.columns))
    rows = ((table.value(row, column) for column in columns) for row in range(last_labelled + 1))
    if (empty := first_empty_row(rows)) is not None:
        raise TableError(
            f"row {empty + 1} is empty, so the row numbers of the labels are ambiguous: pass --empty-rows keep if "
            "they count it, as this release does, or --empty-rows drop if they skip it, as earlier releases did"
        )


def _publish(
    found: Findings,
    version: str | Data,
    split: str | None,
    file: Path | None,
    connection: dict[str, Any],
    *,
    as_json: bool,
) -> None:
    from synod.datasets.detection.lineage import annotate

    whole: dict[str, Any] = {"copy": True}
    if file:
        whole |= {"uri": file.resolve().as_uri(), "digest": f"sha256:{hashlib.sha256(file.read_bytes()).hexdigest()}"}
    with open_metadata(connection, as_json=as_json) as metadata:
        if isinstance(version, str):
            made = annotate(metadata, open_version(metadata, version, split), found, **whole)
            click.echo(printable(f"published {made.name}"), err=as_json)
        else:
            recording(lambda: annotate(metadata, version, found, **whole), as_json=as_json)

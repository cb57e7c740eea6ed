"""`synod data check --sql`: runs the queries, and prints and writes their offending rows."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click
from msgspec.structs import replace

from replica.extras import extra
from replica.text.output import printable
from replica.text.plurals import counted
from synod.cli.datasets.reporting import short_cell
from synod.cli.datasets.stores import connect_metadata, protect_inputs, protect_labels
from synod.cli.datasets.versions import to_jsonable, write_table

if TYPE_CHECKING:
    from synod.datasets.checks import Outcome, Report
    from synod.datasets.checks.queries import Query
    from synod.datasets.content import Data, ReadOptions

ROWS_SHOWN: Final = 5
CHECK_COLUMN: Final = "check"


def read_sql(paths: Sequence[Path]) -> list[Query]:
    """Read the files of ``--sql``."""
    from synod.datasets.checks.queries import InvalidChecks, read_queries

    try:
        return read_queries(paths)
    except InvalidChecks as error:
        raise click.UsageError(printable(str(error))) from None


def run_sql(
    source: str | Data,
    queries: Sequence[Query],
    options: ReadOptions,
    connection: dict[str, Any],
    *,
    limit: int,
    output: Path | None,
) -> Report:
    """Check a version or a file, and keep all offending rows if there is an ``output``. A file needs no store."""
    with extra("data"):
        from synod.datasets.checks.runner import run_queries
        from synod.datasets.content import ReadOptions

    def open_version(name: str) -> Data:
        with connect_metadata(connection) as metadata:
            other = metadata.open(name)
        protect_inputs([output], [other])
        return other

    if isinstance(source, str):
        # The types are declared afterwards, so that a cell which misses one is a violation, and no error.
        source = _open_file(source, replace(options, types={}))
        options = ReadOptions(types=options.types)
    return run_queries(source, queries, open_version, examples=None if output else limit, options=options)


def write_violations(report: Report, output: Path) -> None:
    """Write the offending rows of all checks."""
    protect_labels(output)
    write_table(_offending_rows(report, is_csv=output.suffix.lower() == ".csv"), output)


def _open_file(location: str, options: ReadOptions) -> Data:
    """Read a file as publishing would, and store nothing."""
    from synod.datasets.content import Cache, Data
    from synod.datasets.content.manifest import MANIFEST
    from synod.datasets.content.publishing.publisher import Publisher
    from synod.datasets.content.tables.type_advice import is_about_text
    from synod.filestore.errors import warn_about
    from synod.metadata.model import Artifact

    uri, digest, manifest = Publisher(location, (), options, Cache(), None, unique=True).publish_path(location, "")
    for message in manifest.warnings:
        if not is_about_text(message):  # a query that depends on such a column is undecided
            warn_about(location, message)
    custom = {MANIFEST: manifest.as_property()}
    return Data(Artifact(id=0, type="file", name=location, uri=uri, digest=digest, custom=custom))


def _offending_rows(report: Report, *, is_csv: bool) -> Any:
    """Stack the rows of all checks behind their names. A column whose type differs between checks becomes text."""
    import pyarrow as pa

    tables = []
    for each in report.checks:
        if each.examples is not None:
            table = each.examples.add_column(0, CHECK_COLUMN, pa.repeat(each.name, len(each.examples)))
            tables.append(table.rename_columns(_distinct_names(table.column_names)))
    types = Counter(name for name, _ in {(field.name, field.type) for table in tables for field in table.schema})
    plain = pa.types.is_string, pa.types.is_primitive, pa.types.is_decimal

    def convert(name: str, cells: Any) -> Any:
        if types[name] > 1 or (is_csv and not any(test(cells.type) for test in plain)):
            cells = pa.array([None if each is None else str(each) for each in cells.to_pylist()], pa.string())
        return _without_formulas(cells) if is_csv and cells.type == pa.string() else cells

    tables = [pa.table({name: convert(name, table[name]) for name in table.column_names}) for table in tables]
    stacked = pa.concat_tables(
        [pa.table({CHECK_COLUMN: pa.array([], pa.string())}), *tables], promote_options="default"
    )
    return stacked.rename_columns(_without_formulas(pa.array(stacked.column_names)).to_pylist()) if is_csv else stacked


def _distinct_names(names: list[str]) -> list[str]:
    found: dict[str, None] = {}
    for name in names:
        distinct = name
        while distinct in found:
            distinct += "_1"
        found[distinct] = None
    return list(found)


def _without_formulas(cells: Any) -> Any:
    import pyarrow as pa
    import pyarrow.compute as pc

    from replica.text.spreadsheets import escape_formulas

    distinct = cells.unique().drop_null()
    return pa.array(list(map(escape_formulas, distinct.to_pylist())), pa.string()).take(pc.index_in(cells, distinct))


def report_lines(report: Report, limit: int) -> Iterator[str]:
    """Yield each check's result, with the first offending rows."""
    from synod.cli.status import table

    for name, resolved in report.versions.items():
        yield from [printable(f"{name} is {resolved}")] * (name != resolved)
    for each in report.checks:
        details = {"failed": counted(each.violations or 0, "row", grouped=True), "undecided": each.reason}
        yield printable(
            f"{each.result:<11}{each.name}" + (f": {details[each.result]}" if each.result in details else "")
        )
        if rows := _first_rows(each, limit):
            cells = [tuple(short_cell(None if cell is None else str(cell)) for cell in row.values()) for row in rows]
            yield from (f"{'':<11}{line}" for line in table([tuple(map(printable, rows[0])), *cells]))
    results = Counter(each.result for each in report.checks)
    counts = ", ".join(f"{results[kind]} {kind}" for kind in ("passed", "failed", "undecided") if results[kind])
    yield f"Checked {counted(report.rows, 'row', grouped=True)}: {counts}."


def report_fields(report: Report, limit: int) -> dict[str, Any]:
    """Return the same facts for ``--json``."""
    checks = [
        {"name": each.name, "result": each.result, "violations": each.violations}
        | {"reason": each.reason, "examples": to_jsonable(_first_rows(each, limit))}
        for each in report.checks
    ]
    return {"rows": report.rows, "checks": checks, "versions": report.versions}


def _first_rows(outcome: Outcome, limit: int) -> list[dict[str, Any]]:
    from synod.datasets.exploration.sample_table import cell_value

    rows = outcome.examples
    return [
        {name: cell_value(rows[name].slice(row, 1)) for name in rows.column_names}
        for row in range(0 if rows is None else min(limit, len(rows)))
    ]

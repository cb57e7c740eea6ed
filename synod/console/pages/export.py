"""CSV export of everything that a table's query matches, streamed from one revision."""

from __future__ import annotations

import csv
import io
import math
from collections.abc import AsyncIterator, Iterable, Sequence
from typing import Any, Final

import msgspec
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from replica.client.errors import SynodError
from replica.text.output import json_text
from replica.text.spreadsheets import escape_formulas
from synod.console.artifacts.responses import DOWNLOAD
from synod.console.pages.table_query import TableQuery
from synod.console.rendering import PLURALS, format_time
from synod.console.tables.columns import Column, available_columns, cells, duration_ms
from synod.console.tables.related import read_experiments, read_related
from synod.console.web.streaming import ClosingResponse
from synod.metadata import AsyncMetadata, Execution
from synod.metadata.model import AnyObject, Kind
from synod.metadata.objects.spellings import TextColumns
from synod.metadata.query.finder import LIMIT_MAX
from synod.metadata.query.plan import parse_order

BATCH_ROWS: Final = 100
"""Rows whose metrics, parameters and tags are in memory at once."""

COLUMNS_MAX: Final = 16_000
"""Spreadsheets end at 16,384."""

HEADINGS: Final = {
    "execution": ("id", "name", "type", "created", "state", "experiment", "duration_s", "mlflow_run_id"),
    "artifact": ("id", "name", "type", "created", "state"),
    "context": ("id", "name", "type", "created"),
}


async def export(request: Request) -> Response:
    """Stream the table with the URL's columns, or with all if it names none."""
    metadata: AsyncMetadata = request.state.visitor.metadata
    name = request.url.path.strip("/").removesuffix(".csv")
    kind: Kind = next(kind for kind, plural in PLURALS.items() if plural == name)
    query = TableQuery.parse(request, kind)
    params = [field for field, _ in map(parse_order, query.columns) if field.entity == "params"]
    revision = await query.revision(metadata)
    labels = TextColumns()
    columns = [Column.of(each) for each in query.columns] or await _all_columns(metadata, query, revision, labels)
    if params:  # whether a column is text depends on all its rows
        async for items in _batches(metadata, query, revision):
            for each in (await read_related(metadata, items, revision, params)).values():
                labels.add(each.params, each.tags)
    return ClosingResponse(
        _lines(metadata, query, columns, revision, labels),
        media_type="text/csv",
        headers={"content-disposition": f'{DOWNLOAD}; filename="{name}.csv"', "x-accel-buffering": "no"},
    )


async def _batches(metadata: AsyncMetadata, query: TableQuery, revision: int) -> AsyncIterator[Sequence[AnyObject]]:
    token = None
    while True:
        page = await query.find(metadata, LIMIT_MAX, at=revision, page=token)
        for start in range(0, len(page.items), BATCH_ROWS):
            yield page.items[start : start + BATCH_ROWS]
        if (token := page.next) is None:
            return


async def _all_columns(metadata: AsyncMetadata, query: TableQuery, revision: int, labels: TextColumns) -> list[Column]:
    """Read all matches once, because the header must name the columns of every row."""
    types = await metadata.backend.types.types_at(revision, query.kind)
    columns: dict[str, Column] = {}
    async for items in _batches(metadata, query, revision):
        present = {each.type for each in items}
        related = await read_related(metadata, items, revision)
        for own in related.values():
            labels.add(own.params, own.tags)
        found = available_columns([each for each in types if each.name in present], items, related)
        columns.update((each.field, each) for each in found)
        if len(columns) > COLUMNS_MAX:
            raise HTTPException(
                400, f"An export has at most {COLUMNS_MAX:,} columns: choose some, or narrow the filter"
            )
    return [columns[field] for field in sorted(columns)]


async def _lines(
    metadata: AsyncMetadata, query: TableQuery, columns: Sequence[Column], revision: int, labels: TextColumns
) -> AsyncIterator[str]:
    fields = [parse_order(each.field)[0] for each in columns]
    # The byte-order mark makes Excel read UTF-8.
    yield "\ufeff" + format_rows([[*HEADINGS[query.kind], *(each.field for each in columns)]])
    try:
        async for items in _batches(metadata, query, revision):
            related = await read_related(metadata, items, revision, fields if query.columns else None)
            for item in items:
                own = related[item.id]
                related[item.id] = msgspec.structs.replace(own, params=labels.convert(item, own.params, own.tags))
            experiments = await read_experiments(metadata, items, revision) if query.kind == "execution" else {}
            yield format_rows(
                [*_attributes(item, experiments.get(item.id)), *values]
                for item, values in zip(items, cells(items, columns, related), strict=True)
            )
    except SynodError as error:
        # The status has been sent, and a proxy may hide that the connection broke.
        yield format_rows([[f"This export is incomplete: {error}"]])
        raise


def _attributes(item: AnyObject, experiment: AnyObject | None) -> list[Any]:
    values: list[Any] = [item.id, item.name, item.type, format_time(item.create_time_ms)]
    if isinstance(item, Execution):
        duration = duration_ms(item)
        seconds = None if duration is None else duration / 1000
        return [*values, item.state, experiment.name if experiment else None, seconds, item.mlflow_id]
    return [*values, item.state] if hasattr(item, "state") else values


def format_rows(rows: Iterable[Iterable[Any]]) -> str:
    """Format rows as CSV. Text that a spreadsheet would evaluate gets a leading apostrophe; numbers stay numbers."""
    text = io.StringIO()
    csv.writer(text, quoting=csv.QUOTE_NONNUMERIC).writerows(map(_cell, row) for row in rows)
    return text.getvalue()


def _cell(value: Any) -> str | float:
    if value is None:
        return ""
    if isinstance(value, int) or (isinstance(value, float) and math.isfinite(value)):
        return value
    return escape_formulas(str(value) if isinstance(value, str | float) else json_text(value))

"""The console's tables of runs, artifacts and experiments, with filters, sorting and column selection."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from replica.console.columns import SELECTED_MAX, Column, available_columns, cells, default_columns
from replica.console.pages.query_params import integer_param
from replica.console.rendering import build_url, render_page
from replica.metadata import AsyncMetadata, FilterError, Page, UnknownProperty, UnknownType
from replica.metadata.model import Kind, TypeDef
from replica.metadata.query.plan import RelatedData

ROWS: Final = 100
ROWS_MAX: Final = 1000
"""Rows on a page."""

NEWEST: Final = "-created"


class TableQuery(msgspec.Struct, frozen=True, kw_only=True):
    """A table's settings, as encoded in its URL."""

    path: str
    type: str = ""
    filter: str = ""
    order: str = NEWEST
    rows: int = ROWS
    at: int = 0
    columns: tuple[str, ...] = ()

    def link(self, **changes: Any) -> str:
        """Return this table's URL with some settings changed."""
        query = msgspec.structs.replace(self, **{name: each for name, each in changes.items() if name != "page"})
        return build_url(
            self.path,
            [
                ("type", query.type),
                ("filter", query.filter),
                ("order", query.order if query.order != NEWEST else ""),
                ("rows", query.rows if query.rows != ROWS else ""),
                ("at", query.at or ""),
                *(("column", each) for each in query.columns),
                ("page", changes.get("page", "")),
            ],
        )

    def sorted_by(self, field: str) -> str:
        """Return this table's URL sorted by ``field``, reversing the order if it already is."""
        return self.link(order=field if self.order == f"-{field}" else f"-{field}")


async def runs(request: Request) -> Response:
    """Render the table of executions."""
    return await _table(request, "execution", "Runs")


async def artifacts(request: Request) -> Response:
    """Render the table of artifacts."""
    return await _table(request, "artifact", "Artifacts")


async def experiments(request: Request) -> Response:
    """Render the table of contexts."""
    return await _table(request, "context", "Experiments")


def parse_query(request: Request) -> TableQuery:
    """Read a table's settings from the URL."""
    query = request.query_params
    return TableQuery(
        path=request.url.path,
        type=query.get("type", ""),
        filter=query.get("filter", ""),
        order=query.get("order", "") or NEWEST,
        rows=integer_param(request, "rows", ROWS, least=1, most=ROWS_MAX),
        at=integer_param(request, "at", 0),
        columns=tuple(dict.fromkeys(query.getlist("column")))[:SELECTED_MAX],
    )


class QueryResult(msgspec.Struct, frozen=True):
    """A page of results, or an error and its position in the filter."""

    found: Page | None
    related: Mapping[int, RelatedData] = {}
    problem: str = ""
    place: int = -1


async def _table(request: Request, kind: Kind, title: str) -> Response:
    metadata: AsyncMetadata = request.state.visitor.metadata
    query = parse_query(request)
    token = request.query_params.get("page", "")

    async def types_at() -> tuple[int, list[TypeDef]]:
        revision = await metadata.at(query.at or None)
        return revision, await metadata.types_at(revision, kind)

    answer, (revision, types) = await asyncio.gather(_run_query(metadata, query, kind, token), types_at())
    found = Page(items=(), revision=revision) if answer.found is None else answer.found
    shown, offered = _columns(query, types, found, answer.related)
    return render_page(
        request,
        "table.html",
        status=400 if answer.problem else 200,
        title=title,
        kind=kind,
        query=query,
        types=sorted(each.name for each in types),
        found=found,
        columns=shown,
        rows=list(zip(found.items, cells(found.items, shown, answer.related), strict=True)),
        offered=offered,
        problem=answer.problem,
        place=answer.place,
        revision=found.revision,
        first_page=not token,
    )


async def _run_query(metadata: AsyncMetadata, query: TableQuery, kind: Kind, token: str) -> QueryResult:
    try:
        return QueryResult(
            *await metadata.find_beside(
                query.type or None,
                query.filter,
                kind=kind,
                order_by=query.order,
                limit=query.rows,
                page=token or None,
                at=None if token else query.at or None,
            )
        )
    except FilterError as error:
        return QueryResult(None, problem=error.reason, place=error.position if error.source == query.filter else -1)
    except (UnknownProperty, UnknownType) as error:
        return QueryResult(None, problem=error.reason)


def _columns(
    query: TableQuery, types: Sequence[TypeDef], found: Page, related: Mapping[int, RelatedData]
) -> tuple[list[Column], list[Column]]:
    """Return the displayed columns and the available ones."""
    matching = [each for each in types if not query.type or each.name == query.type]
    offered = available_columns(matching, found.items, related)
    known = {each.field: each for each in offered}
    if query.columns:
        return [known.get(each) or Column.of(each) for each in query.columns], offered
    return default_columns(offered), offered

"""Runs, artifacts and experiments as tables: filtered in the language of `find`, sorted, with chosen columns."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from replica.console.columns import CHOSEN_MAX, Column, cells, choices, usual
from replica.console.pages.asked import whole
from replica.console.rendering import address, page
from replica.metadata import AsyncMetadata, FilterError, Page, UnknownProperty, UnknownType
from replica.metadata.model import Kind, TypeDef
from replica.metadata.query.plan import RelatedData

ROWS: Final = 100
ROWS_MAX: Final = 1000
"""Rows on a page."""

NEWEST: Final = "-created"


class Question(msgspec.Struct, frozen=True, kw_only=True):
    """What a table shows, as its address says it."""

    path: str
    type: str = ""
    filter: str = ""
    order: str = NEWEST
    rows: int = ROWS
    at: int = 0
    columns: tuple[str, ...] = ()

    def link(self, **changes: Any) -> str:
        """The address of the same table, but for some of it."""
        asked = msgspec.structs.replace(self, **{name: each for name, each in changes.items() if name != "page"})
        return address(
            self.path,
            [
                ("type", asked.type),
                ("filter", asked.filter),
                ("order", asked.order if asked.order != NEWEST else ""),
                ("rows", asked.rows if asked.rows != ROWS else ""),
                ("at", asked.at or ""),
                *(("column", each) for each in asked.columns),
                ("page", changes.get("page", "")),
            ],
        )

    def sorted_by(self, field: str) -> str:
        """The address of the same table, sorted by a field; by the opposite order if it is sorted by it already."""
        return self.link(order=field if self.order == f"-{field}" else f"-{field}")


async def runs(request: Request) -> Response:
    """Executions."""
    return await _table(request, "execution", "Runs")


async def artifacts(request: Request) -> Response:
    """Models, data sets and whatever else is made and used."""
    return await _table(request, "artifact", "Artifacts")


async def experiments(request: Request) -> Response:
    """Contexts."""
    return await _table(request, "context", "Experiments")


def question_of(request: Request) -> Question:
    """What the address asks for."""
    asked = request.query_params
    return Question(
        path=request.url.path,
        type=asked.get("type", ""),
        filter=asked.get("filter", ""),
        order=asked.get("order", "") or NEWEST,
        rows=whole(request, "rows", ROWS, least=1, most=ROWS_MAX),
        at=whole(request, "at", 0),
        columns=tuple(dict.fromkeys(asked.getlist("column")))[:CHOSEN_MAX],
    )


class Answer(msgspec.Struct, frozen=True):
    """What the store says to a question, or what is wrong with it and where."""

    found: Page | None
    beside: Mapping[int, RelatedData] = {}
    problem: str = ""
    place: int = -1


async def _table(request: Request, kind: Kind, title: str) -> Response:
    metadata: AsyncMetadata = request.state.visitor.metadata
    asked = question_of(request)
    token = request.query_params.get("page", "")

    async def types_at() -> tuple[int, list[TypeDef]]:
        revision = await metadata.at(asked.at or None)
        return revision, await metadata.types_at(revision, kind)

    answer, (revision, types) = await asyncio.gather(_answer(metadata, asked, kind, token), types_at())
    found = Page(items=(), revision=revision) if answer.found is None else answer.found
    shown, offered = _columns(asked, types, found, answer.beside)
    return page(
        request,
        "table.html",
        status=400 if answer.problem else 200,
        title=title,
        kind=kind,
        asked=asked,
        types=sorted(each.name for each in types),
        found=found,
        columns=shown,
        rows=list(zip(found.items, cells(found.items, shown, answer.beside), strict=True)),
        offered=offered,
        problem=answer.problem,
        place=answer.place,
        revision=found.revision,
        first_page=not token,
    )


async def _answer(metadata: AsyncMetadata, asked: Question, kind: Kind, token: str) -> Answer:
    try:
        return Answer(
            *await metadata.find_beside(
                asked.type or None,
                asked.filter,
                kind=kind,
                order_by=asked.order,
                limit=asked.rows,
                page=token or None,
                at=None if token else asked.at or None,
            )
        )
    except FilterError as error:
        return Answer(None, problem=error.reason, place=error.position if error.source == asked.filter else -1)
    except (UnknownProperty, UnknownType) as error:
        return Answer(None, problem=error.reason)


def _columns(
    asked: Question, types: Sequence[TypeDef], found: Page, beside: Mapping[int, RelatedData]
) -> tuple[list[Column], list[Column]]:
    """The columns that are shown, and all that could be."""
    meant = [each for each in types if not asked.type or each.name == asked.type]
    offered = choices(meant, found.items, beside)
    known = {each.field: each for each in offered}
    if asked.columns:
        return [known.get(each) or Column.of(each) for each in asked.columns], offered
    return usual(offered), offered

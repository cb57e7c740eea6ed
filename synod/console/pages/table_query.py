"""A table's settings, as encoded in its URL, and the `find` query that they stand for."""

from __future__ import annotations

from typing import Any, Final

import msgspec
from starlette.exceptions import HTTPException
from starlette.requests import Request

from synod.console.pages.query_params import choice_param, integer_param
from synod.console.rendering import PLURALS, build_url
from synod.console.tables.columns import SELECTED_MAX
from synod.metadata import AsyncMetadata, FilterError, Page
from synod.metadata.model import ACTIVE_FILTER, DELETED_FILTER, REGISTERED_MODEL_TYPE, Kind
from synod.metadata.query.filters import add_conditions, is_plain_text, name_search

ROWS: Final = 100
ROWS_MAX: Final = 1000
"""Rows on a page."""

NEWEST: Final = "-created"

ALL_BUT_SEED: Final = "*"
"""As a field to group by: all hyperparameters."""


class TableQuery(msgspec.Struct, frozen=True, kw_only=True):
    """A table's settings."""

    kind: Kind
    experiment: int = 0
    type: str = ""
    filter: str = ""
    deleted: bool = False
    group: tuple[str, ...] = ()
    order: str = NEWEST
    rows: int = ROWS
    at: int = 0
    columns: tuple[str, ...] = ()

    @classmethod
    def parse(cls, request: Request, kind: Kind) -> TableQuery:
        """Read the settings from a request's URL. Raises `HTTPException`."""
        query = request.query_params
        group = tuple(dict.fromkeys(filter(None, query.getlist("group"))))
        if len(group) > SELECTED_MAX:
            raise HTTPException(400, f"group takes at most {SELECTED_MAX} fields, not {len(group)}")
        return cls(
            kind=kind,
            experiment=integer_param(request, "experiment", 0),
            type=query.get("type", ""),
            filter=query.get("filter", ""),
            deleted=choice_param(request, "view", ("active", "deleted")) == "deleted",
            group=group if kind == "execution" else (),
            order=query.get("order", "") or NEWEST,
            rows=integer_param(request, "rows", ROWS, least=1, most=ROWS_MAX),
            at=integer_param(request, "at", 0),
            columns=tuple(dict.fromkeys(filter(None, query.getlist("column"))))[:SELECTED_MAX],
        )

    @property
    def path(self) -> str:
        """The table's path."""
        return f"/{PLURALS[self.kind]}"

    def link(self, path: str = "", *, page: str = "", **changes: Any) -> str:
        """Return the URL of this table, or of another route that takes its settings, with some of them changed."""
        query = msgspec.structs.replace(self, **changes)
        return build_url(
            path or self.path,
            [
                ("experiment", query.experiment or ""),
                ("type", query.type),
                ("filter", query.filter),
                ("view", "deleted" if query.deleted else ""),
                *(("group", each) for each in query.group),
                ("order", query.order if query.order != NEWEST else ""),
                ("rows", query.rows if query.rows != ROWS else ""),
                ("at", query.at or ""),
                *(("column", each) for each in query.columns),
                ("page", page),
            ],
        )

    def sorted_by(self, field: str) -> str:
        """Return this table's URL sorted by ``field``, reversing the order if it already is."""
        first, second = f"-{field}", field
        if field.startswith("metrics.") and field.endswith(".min"):  # one looks at a minimum where less is better
            first, second = second, first
        return self.link(order=second if self.order == first else first)

    def full_filter(self) -> str:
        """Return the visitor's filter or search, with the other settings' conditions. Raises `FilterError`."""
        conditions = []
        if self.experiment:
            conditions.append(f"context_id = {self.experiment}")
        if self.kind != "artifact":
            conditions.append(DELETED_FILTER if self.deleted else ACTIVE_FILTER)
        if self.kind == "context" and not self.type:
            conditions.append(f"type != '{REGISTERED_MODEL_TYPE}'")
        return self._filter_with(conditions)

    def only_complete(self) -> str:
        """Return this table's URL without its unfinished runs."""
        return self.link(filter=self._filter_with(["state = 'COMPLETE'"]))

    def _filter_with(self, conditions: list[str]) -> str:
        return add_conditions(name_search(self.filter) if is_plain_text(self.filter) else self.filter, conditions)

    def position_of(self, error: FilterError) -> int:
        """Return the position of an error in the visitor's filter, or -1 if it lies elsewhere."""
        if error.source == self.filter:
            return error.position
        start = error.source.find(self.filter, 0, len(self.filter) + 1) if self.filter else -1
        return error.position - start if start >= 0 else -1

    async def find(self, metadata: AsyncMetadata, limit: int, *, at: int | None, page: str | None = None) -> Page:
        """Return the first matches, or those after a page token. Raises as `find` does."""
        return await metadata._finder.find_for_table(
            self.type or None,
            self.full_filter(),
            kind=self.kind,
            order_by=self.order,
            limit=limit,
            page=page,
            at=at,
        )

    async def revision(self, metadata: AsyncMetadata) -> int:
        """Return the revision to read: ``at``, or the newest at which the query can be answered."""
        return (await self.find(metadata, 1, at=self.at or None)).revision

"""The entry point of queries: `find` with a filter, a sort order and pagination.

A query is validated (`plan`), its candidates are read and filtered (`candidates`), and the first matches form the page
(`pages`). The client holds one page of results and one batch of candidates, however many objects there are.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Final

from synod.metadata.backend import Backend
from synod.metadata.model import (
    DELETED_PROPERTY,
    KINDS,
    VERSION_TYPES,
    AnyObject,
    Kind,
    MetricSummary,
    is_model_version,
)
from synod.metadata.model.arguments import as_int, as_text, as_tuple, one_of
from synod.metadata.model.errors import StaleRevision, UnknownProperty
from synod.metadata.model.results import LIMIT, Page
from synod.metadata.objects.params import preview_params
from synod.metadata.query.candidates import CANDIDATE_BATCH, CandidateScanner
from synod.metadata.query.filters import ATTRIBUTES, check_types, parse
from synod.metadata.query.indexed_pages import IndexedPageScanner
from synod.metadata.query.pages import PageScanner
from synod.metadata.query.plan import (
    NO_RELATED_DATA,
    PageToken,
    QueryPlan,
    RelatedData,
    decode_token,
    encode_token,
    normalize_filter,
    parse_orders,
    plan_query,
)
from synod.metadata.query.suggestions import (
    check_conditions,
    check_order,
    warn_of_unknown_names,
)
from synod.metadata.query.syntax import Condition, Field, conditions_in, conjuncts, join
from synod.metadata.runs.scores.version_metrics import VersionMetrics, summaries_of_version

LIMIT_MAX: Final = 10_000


class Finder:
    """Plans and runs queries."""

    def __init__(self, backend: Backend, candidates: CandidateScanner, pages: PageScanner) -> None:
        self._db, self._types, self._summaries, self._tags = backend.db, backend.types, backend.summaries, backend.tags
        self._backend, self._versions = backend, VersionMetrics(backend)
        self._candidates = candidates
        self._pages = pages
        self._indexed_pages = IndexedPageScanner(backend, candidates)
        self._sweeper = backend.sweeper

    async def find(
        self,
        type: str | None = None,
        filter: str = "",
        *,
        kind: Kind | None = None,
        order_by: str | Sequence[str] = "id",
        limit: int = LIMIT,
        page: str | None = None,
        at: int | None = None,
        deleted: bool = False,
    ) -> Page:
        """Return a page of the objects that match a filter, of one type or of all types of a kind.

        Args:
            filter: such as ``properties.acc > 0.9 AND context = 'exp7'``; the metadata guide describes the language.
            order_by: one or more fields, each with a leading ``-`` for descending order. ``metrics.NAME.best`` puts
                the best first. Missing values come last.
            limit: the page size.
            page: the ``next`` token of the previous page of the same query. All pages show the same revision.
            at: the revision to read; by default the newest.
            deleted: include the runs that are marked as deleted. A filter that tests that mark includes them anyway.

        Raises:
            FilterError: the filter or order is invalid at ``position``, no object of the type has the parameter,
                tag or custom property to order by, or none of the matches has the metric.
            UnknownType, UnknownProperty: there is no such type or property.
            StaleRevision: ``at`` or the page's revision has been compacted.
        """
        found, _ = await self._find_page(
            type,
            filter,
            kind=kind,
            order_by=order_by,
            limit=limit,
            page=page,
            at=at,
            every_metric=False,
            deleted=deleted,
        )
        return found

    async def find_or_explain(
        self,
        type: str | None,
        filter: str,
        *,
        kind: Kind | None,
        order_by: str | Sequence[str],
        limit: int,
        page: str | None,
        at: int | None,
        deleted: bool,
    ) -> Page:
        """Like `find`, and if nothing matches, warn of mistyped names. That costs reads, so `find` does not."""
        found, plan = await self._find_page(
            type,
            filter,
            kind=kind,
            order_by=order_by,
            limit=limit,
            page=page,
            at=at,
            every_metric=False,
            deleted=deleted,
        )
        if not found.items:
            await warn_of_unknown_names(self._backend, plan)
        return found

    async def find_for_table(
        self,
        type: str | None,
        filter: str,
        *,
        kind: Kind | None,
        order_by: str,
        limit: int,
        page: str | None,
        at: int | None,
    ) -> Page:
        """Return the objects of `find_with_related` alone. Unlike `find`, it accepts an order by an empty column."""
        found, _ = await self._find_page(
            type, filter, kind=kind, order_by=order_by, limit=limit, page=page, at=at, every_metric=False, is_table=True
        )
        return found

    async def find_with_related(
        self,
        type: str | None = None,
        filter: str = "",
        *,
        kind: Kind | None = None,
        order_by: str | Sequence[str] = "id",
        limit: int = LIMIT,
        page: str | None = None,
        at: int | None = None,
    ) -> tuple[Page, dict[int, RelatedData]]:
        """Like `find`, and also return the metrics, tags and parameters of each result, by id.

        In a store of layout 1, metrics are missing until a query filters or sorts by them. That query migrates the
        store, which merely viewing a page must not do.
        """
        found, plan = await self._find_page(
            type, filter, kind=kind, order_by=order_by, limit=limit, page=page, at=at, every_metric=True, is_table=True
        )
        ids = [each.id for each in found if each.id not in plan.previews]
        known = {each: plan.related.get(each, NO_RELATED_DATA) for each in ids}

        async def summaries() -> Mapping[int, Mapping[str, MetricSummary]]:
            missing = [each for each in ids if not known[each].every_metric]
            try:
                return await self._summaries.summaries(missing, at=found.revision)
            except StaleRevision:
                return {}

        runs = [each.id for each in found if each.kind == "execution" and each.id in known]
        metrics, tags, params = await asyncio.gather(
            summaries(), self._tags.tags_at(ids, found.revision), preview_params(self._db, runs, found.revision)
        )
        metrics = {each: metrics.get(each, known[each].metrics) for each in ids}
        metrics |= {each.id: summaries_of_version(each, metrics[each.id]) for each in found if is_model_version(each)}
        read = {each: RelatedData((), metrics[each], tags[each], params=params.get(each, {})) for each in ids}
        return found, {each.id: read.get(each.id) or plan.previews[each.id] for each in found}

    async def _find_page(
        self,
        type: str | None,
        filter: str,
        *,
        kind: Kind | None,
        order_by: str | Sequence[str],
        limit: int,
        page: str | None,
        at: int | None,
        every_metric: bool,
        deleted: bool = True,
        is_table: bool = False,
    ) -> tuple[Page, QueryPlan]:
        limit = as_int(limit, "limit", least=1, most=LIMIT_MAX)
        type = None if type is None else as_text("a type", type)
        kind = None if kind is None else one_of(kind, "a kind", KINDS)
        order = as_text("an order", order_by) if isinstance(order_by, str) else as_tuple(order_by, "fields of an order")
        query = repr((type, as_text("a filter", filter), kind, order))
        token = decode_token(page, query, at)
        plan = await self._validate(type, kind, filter, order, token.revision if token is not None else at)
        plan = plan if deleted else _without_deleted(plan)
        plan.every_metric = every_metric
        revision = plan.revision
        after = tuple(token.sort_key) if token is not None else None
        found = await self._indexed_pages.first_objects(plan, limit, after)
        if found is None:
            found = await self._pages.first_objects(await self._with_unmerged(plan), limit, after)
        if token is None:
            await check_order(self._backend, plan, found, order, is_shown=is_table)
        next_token = None
        if len(found) > limit:
            found = found[:limit]
            next_token = encode_token(PageToken(revision, query, list(plan.sort_key(found[-1]))))
        return Page(
            items=tuple(await self._versions.with_metrics(found, revision)), revision=revision, next=next_token
        ), plan

    async def find_all(
        self, type: str | None = None, filter: str = "", *, kind: Kind | None = None, at: int | None = None
    ) -> AsyncIterator[AnyObject]:
        """Yield all objects that match a filter, in id order, at one revision."""
        plan = await self.build_plan(type, kind, filter, "id", at)
        async for batch in self._candidates.matches(plan, None, CANDIDATE_BATCH):
            plan.retain(())
            for each in await self._versions.with_metrics(batch, plan.revision):
                yield each

    async def build_plan(
        self, type_name: str | None, kind: Kind | None, source: str, order_by: str | Sequence[str], at: int | None
    ) -> QueryPlan:
        """Parse and validate a query, at a revision or at the newest."""
        return await self._with_unmerged(await self._validate(type_name, kind, source, order_by, at))

    async def _with_unmerged(self, plan: QueryPlan) -> QueryPlan:
        if plan.names("metrics"):
            plan.unmerged = await self._summaries.tails.owners(plan.revision)
            self._sweeper.notice(len(plan.unmerged))
        return plan

    async def _validate(
        self, type_name: str | None, kind: Kind | None, source: str, order_by: str | Sequence[str], at: int | None
    ) -> QueryPlan:
        if type_name is not None and at is None:
            typedef, revision = await self._types.type_now(type_name, kind)
            types = [typedef]
        else:
            revision = await self._db.at(at)
            types = await self._types.select(revision, type_name, kind)
        node = normalize_filter(parse(source), source, types)

        def type_of_field(field: Field) -> str | None:
            if field.entity in {"custom", "params"}:
                return None
            if field.entity in {"metrics", "tags"}:
                return "float" if field.entity == "metrics" else "str"
            if not field.entity:
                return ATTRIBUTES[field.key]
            kinds = {each.properties[field.key] for each in types if field.key in each.properties}
            outer = field.key.partition(".")[0]
            if not kinds and any(each.properties.get(outer) == "json" for each in types):
                return None
            if not kinds and types and all(each.name in VERSION_TYPES for each in types):
                return None
            if not kinds:
                known = ", ".join(sorted({name for each in types for name in each.properties}))
                text = f"no property {field.key!r} at position {field.position} (available: {known or 'none'})"
                raise UnknownProperty(text)
            return kinds.pop() if len(kinds) == 1 else None

        check_types(node, source, type_of_field)
        check_conditions(node, source)
        orders = parse_orders(order_by, types)
        for order, _ in orders:
            type_of_field(order)
        plan = plan_query(types, node, revision, orders)
        if plan.names("metrics"):
            plan.revision = await self._summaries.with_summaries(plan.revision, at)
        return plan


def _without_deleted(plan: QueryPlan) -> QueryPlan:
    """Return a plan that leaves out what is marked as deleted, if it can find runs and does not test that mark."""
    mark = Field("custom", DELETED_PROPERTY)
    tests_mark = any(each.field[:2] == mark[:2] for each in conditions_in(plan.node))
    if tests_mark or all(each.kind != "execution" for each in plan.types):
        return plan
    node = join("AND", [*conjuncts(plan.node), Condition(mark, "IS NULL")])
    return plan_query(plan.types, node, plan.revision, plan.orders)

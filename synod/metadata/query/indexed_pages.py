"""Finds a page of runs for `find` with a console's derived index, so that only the page is read from the store.

The index may be ahead of the query's revision, as for a second page. The runs that have changed since are then read
from the store and tested again.
"""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import Sequence
from contextlib import aclosing
from functools import partial
from itertools import compress
from typing import Any, Final, cast

import msgspec

from synod.metadata.backend import Backend
from synod.metadata.index.definitions import Aspect, Cell, Entry, Projection
from synod.metadata.index.view import View
from synod.metadata.model import SPELLING_TAG_PREFIX, AnyObject
from synod.metadata.objects.params import read_params
from synod.metadata.objects.tags import decode_tag
from synod.metadata.query.candidates import CANDIDATE_BATCH, CandidateScanner
from synod.metadata.query.evaluator import compile_filter
from synod.metadata.query.indexed_related import IndexedRelatedReader
from synod.metadata.query.indexed_runs import RunPartitions, rank_ranges
from synod.metadata.query.pages import Cursor
from synod.metadata.query.plan import NO_RELATED_DATA, NULL_RANK, QueryPlan, RelatedData, field_getter
from synod.metadata.query.syntax import Condition, Field, Node, conditions_in, conjuncts, required_conditions
from synod.metadata.storage.batching import batched
from synod.metadata.storage.keys import type_number

CHANGED_MAX: Final = 2000
"""If more runs have changed since the query's revision, the index does not help."""

_ASPECTS: Final = {"params": (Aspect.PARAMS, Aspect.TAGS), "tags": (Aspect.TAGS,), "metrics": (Aspect.METRICS,)}
_ID: Final = Field("", "id")


class IndexedPageScanner:
    """Like `PageScanner`, for the queries of runs that the index can serve."""

    def __init__(self, backend: Backend, candidates: CandidateScanner) -> None:
        self._backend, self._db = backend, backend.db
        self._candidates = candidates
        self._related = IndexedRelatedReader(backend)
        self._partitions = RunPartitions(backend)

    async def first_objects(self, plan: QueryPlan, limit: int, after: Cursor) -> list[AnyObject] | None:
        """Return the first ``limit + 1`` matches after a sort key, or None if the store must be scanned."""
        index, lookup = self._backend.index, plan.lookup
        if index is None or {each.kind for each in plan.types} != {"execution"}:
            return None
        if (lookup is not None and not lookup.field.multiple) or await index.is_behind(self._db, plan.revision):
            return None
        partitions = [self._partitions.all]
        if lookup is not None:
            _, ids = await self._candidates.resolve_lookup(lookup, plan)
            contexts = await self._backend.reader.read_stored(ids, plan.revision)
            partitions = [self._partitions.of_context(each.id) for each in contexts if each is not None]
        chosen = await index.read(self._db, partitions, plan.revision, partial(self._choose, plan, limit, after))
        if chosen is None:
            return None
        matches, changed = chosen
        found = [each for each in await self._backend.reader.objects_at(matches, plan.revision) if each is not None]
        whole = msgspec.structs.replace(plan, residual=plan.node)  # a changed run may not have been in the context
        for batch in batched(sorted(changed), CANDIDATE_BATCH):
            found += await self._candidates.read_matching(whole, batch)
        keys = matches | {each.id: whole.sort_key(each) for each in found if each.id in changed}
        found = [each for each in found if after is None or keys[each.id] > after]
        plan.sort_keys = keys
        return heapq.nsmallest(limit + 1, found, key=lambda each: keys[each.id])

    async def _choose(
        self, plan: QueryPlan, limit: int, after: Cursor, view: View
    ) -> tuple[dict[int, tuple[Any, ...]], set[int]] | None:
        """Return the sort keys of the first matches among the unchanged runs, and the ids of the changed ones."""
        numbers = {each.number for each in plan.types}
        changed = await self._changed_runs(plan, view)
        if changed is None or len(changed) > CHANGED_MAX:
            return None
        required = [(each, rank_ranges(each)) for each in required_conditions(plan.residual)]
        batches = view.scan(
            self._projection(plan.order),
            descending=plan.descending,
            start=_start_of(plan, after),
            bounds=[(self._projection(each.field), ranges) for each, ranges in required if ranges],
            count=limit + limit // 8 + 2,
        )
        first: list[tuple[tuple[Any, ...], Entry]] = []
        async with aclosing(batches):
            async for batch in batches:
                entries = [each for each in batch if type_number(each.key) in numbers and each.key not in changed]
                first += heapq.nsmallest(limit + 1 - len(first), await self._keyed_matches(plan, view, entries, after))
                if len(first) > limit:
                    break
        if plan.every_metric:
            plan.previews = await self._related.read_in(view, [entry for _, entry in first], plan.revision)
        return {entry.key: key for key, entry in first}, {each for each in changed if type_number(each) in numbers}

    async def _changed_runs(self, plan: QueryPlan, view: View) -> set[int] | None:
        """Return the runs whose queried fields may differ between the index and the plan; None if that is unknown."""
        fields = [_ID, *(each.field for each in conditions_in(plan.residual)), *(field for field, _ in plan.orders)]
        if view.revision > plan.revision and any(field.multiple and field.key == "context" for field in fields):
            return None  # the index need not know that a context was renamed since
        aspects = {aspect for field in fields for aspect in self._projection(field).aspects}
        return await view.changed_after(plan.revision, aspects)

    async def _keyed_matches(
        self, plan: QueryPlan, view: View, entries: list[Entry], after: Cursor
    ) -> list[tuple[tuple[Any, ...], Entry]]:
        """Return the entries that match the filter and follow the cursor, each after its sort key."""
        for node in [*conjuncts(plan.residual), Condition(_ID, "IS NOT NULL")]:
            entries = await self._matching(view, entries, node)
        rows = await self._rows(view, entries, [field for field, _ in plan.orders])
        keyed = [(plan.sort_key_of(each.key, row.get), each) for each, row in zip(entries, rows, strict=True)]
        return [each for each in keyed if not after or each[0] > after]

    async def _matching(self, view: View, entries: Sequence[Entry], node: Node) -> list[Entry]:
        test, found = compile_filter(node), []
        for batch in batched(entries, CANDIDATE_BATCH):
            rows = await self._rows(view, batch, [each.field for each in conditions_in(node)])
            found += await asyncio.to_thread(list, compress(batch, (test(row.get) for row in rows)))
        return found

    async def _rows(self, view: View, entries: Sequence[Entry], fields: Sequence[Field]) -> list[dict[Field, Any]]:
        projections = {field: self._projection(field) for field in fields}
        distinct = {each.name: each for each in projections.values()}
        values = {name: await view.values(each, entries) for name, each in distinct.items()}
        return [{field: values[each.name][at] for field, each in projections.items()} for at in range(len(entries))]

    def _projection(self, field: Field) -> Projection:
        aspects = (Aspect.EDGES,) if field.multiple else _ASPECTS.get(field.entity, (Aspect.OBJECT, Aspect.LIVENESS))
        return Projection(f"find {field.entity} {field.part} {field.key}", aspects, partial(self._load, field))

    async def _load(self, field: Field, ids: Sequence[int], revision: int) -> list[Any]:
        if field.entity not in _ASPECTS and not field.multiple:
            runs = await self._backend.reader.objects_at(ids, revision)
            return [None if run is None else field_getter(run, NO_RELATED_DATA)(field) for run in runs]
        no_object = cast("AnyObject", None)
        return [
            Cell(field_getter(no_object, own)(field), depends=[(each.id, Aspect.OBJECT) for each in own.contexts])
            for own in await self._read_related(field, ids, revision)
        ]

    async def _read_related(self, field: Field, ids: Sequence[int], revision: int) -> list[RelatedData]:
        if field.multiple:
            return list(map(RelatedData, (await self._candidates.read_contexts(ids, revision)).values()))
        if field.entity == "metrics":
            summaries = await self._backend.summaries.summaries_at(ids, [field.key], revision)
            return [RelatedData(metrics=summaries[each]) for each in ids]
        name, tags = field.key if field.entity == "tags" else SPELLING_TAG_PREFIX + field.key, {}
        if field.entity == "tags" or field.part == "text":
            items = await self._db.fetch_all([self._db.keys.tag(each, name) for each in ids], revision)
            tags = {each: {name: decode_tag(item) or ""} for each, item in zip(ids, items, strict=True) if item}
        params = await read_params(self._db, ids, revision, [field.key]) if field.entity == "params" else {}
        return [RelatedData(tags=tags.get(each, {}), params=params.get(each, {})) for each in ids]


def _start_of(plan: QueryPlan, after: Cursor) -> Any:
    """Return the value of the first sort field at which a page begins."""
    if after is None:
        return ...
    return after[-1] if plan.by_id else None if after[0] == NULL_RANK else plan.value_at(after, boolean=False)

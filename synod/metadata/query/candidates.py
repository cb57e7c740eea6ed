"""Candidate scan: reads the objects that may match a query from the most selective source, and filters them.

An index only makes this faster; it never changes the result.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from typing import Final

from synod.metadata.backend import Backend
from synod.metadata.model import MODEL_TYPE, SERIAL_BITS, AnyObject, Context, MetricSummary, is_model_version
from synod.metadata.objects.params import read_params
from synod.metadata.query.evaluator import compile_filter
from synod.metadata.query.indexes import IndexSelector
from synod.metadata.query.plan import NO_RELATED_DATA, QueryPlan, RelatedData, field_getter
from synod.metadata.query.syntax import Condition
from synod.metadata.runs.scores.version_metrics import VersionMetrics, summaries_of_version
from synod.metadata.storage.batching import map_concurrently
from synod.metadata.storage.codec import decode_object
from synod.metadata.storage.index_keys import Index
from synod.metadata.storage.keys import EdgeCode, id_range, type_number

CANDIDATE_BATCH: Final = 512
"""Candidates that are read and filtered at once."""

EDGE_BATCH: Final = 64
"""Nodes whose edges are read concurrently."""

MEMBER_INDEX: Final = Index(b"", 16)
"""The key format of member lists and property indexes, which end with the id."""


class CandidateScanner:
    """Reads the candidates of a query and applies its filter."""

    def __init__(self, backend: Backend, indexes: IndexSelector) -> None:
        self._db, self._keys = backend.db, backend.keys
        self._types, self._reader = backend.types, backend.reader
        self._summaries, self._tags = backend.summaries, backend.tags
        self._indexes, self._versions = indexes, VersionMetrics(backend)

    async def matches(
        self, plan: QueryPlan, begin: int | None, page: int, first: int = CANDIDATE_BATCH
    ) -> AsyncIterator[list[AnyObject]]:
        """Yield batches of matching objects, in id order if the query sorts by id."""
        async for source in self._sources(plan, begin, page, first):
            async for batch in source:
                found = await self._reader.apply_liveness(batch, plan.revision)
                yield await self.apply_filter(plan, [each for each in found if each is not None])

    async def _sources(
        self, plan: QueryPlan, begin: int | None, page_keys: int, first_keys: int
    ) -> AsyncIterator[AsyncIterator[Sequence[AnyObject | None]]]:
        """Yield streams of batches of candidates. Ids before ``begin``, in the query's direction, may be skipped."""
        revision = plan.revision
        by_id, possible = plan.by_id, plan.possible
        backwards = by_id and plan.descending

        def is_possible(identity: int) -> bool:
            return type_number(identity) in numbers and (possible is None or identity in possible)

        def within(prefix: bytes, lowest: int, highest: int) -> tuple[bytes, bytes]:
            """Return the key range of the ids of a range of types, from ``begin`` on."""
            low, high = lowest << SERIAL_BITS, (highest + 1) << SERIAL_BITS
            if begin is not None:
                low, high = (low, min(high, begin + 1)) if backwards else (max(low, begin), high)
            return id_range(prefix, low, max(low, high))

        async def read_listed(
            first: bytes, last: bytes, index: Index = MEMBER_INDEX, skipped: Iterable[int] = ()
        ) -> AsyncIterator[list[AnyObject | None]]:
            """Read the objects whose ids are in the keys of a range."""
            if first < last:
                seen = set(skipped)
                pages = self._db.scan(first, last, revision, keys_only=True, reverse=backwards, page=page_keys)
                async for page in pages:
                    ids = [each for each in dict.fromkeys(index.ids(page)) if each not in seen and is_possible(each)]
                    if index.suffix_bytes > MEMBER_INDEX.suffix_bytes:
                        seen.update(ids)
                    yield await self._reader.read_stored(ids, revision)

        async def read_ids(ids: Iterable[int]) -> AsyncIterator[list[AnyObject | None]]:
            remaining = [each for each in ids if begin is None or (each <= begin if backwards else each >= begin)]
            remaining.sort(reverse=backwards)
            start, size = 0, min(page_keys, first_keys)
            while start < len(remaining):
                yield await self._reader.read_stored(remaining[start : start + size], revision)
                # Most indexed candidates match, so start with about one page and double from there.
                start, size = start + size, min(page_keys, 2 * size)

        types = plan.types[::-1] if backwards else plan.types
        numbers = {typedef.number for typedef in types}
        if not types:
            return
        if plan.lookup is not None:
            ids, contexts = await self.resolve_lookup(plan.lookup, plan)
            if len(contexts) == 1:
                # The members of a context are stored in id order.
                members = self._keys.edges_of(contexts.pop(), EdgeCode.MEMBERS)
                yield read_listed(*within(members, min(numbers), max(numbers)))
                return
            for context in contexts:
                ids.update(await self._db.read_ids(self._keys.edges_of(context, EdgeCode.MEMBERS), revision))
            yield read_ids(filter(is_possible, ids))
            return
        if possible is not None:
            yield read_ids(possible)
            return
        for typedef in types:
            index = self._indexes.best_range(typedef, plan.node)
            if index is not None and by_id:
                # The index is in value order, so sort its ids here.
                pages = self._db.scan(*index[1:], revision, keys_only=True)
                listed = {each async for page in pages for each in index[0].ids(page)}
                yield read_ids(listed | plan.unindexed(typedef))
            elif index is not None:
                yield read_ids(plan.unindexed(typedef))
                yield read_listed(*index[1:], index[0], plan.unindexed(typedef))
            else:
                first, last = within(self._keys.objects, typedef.number, typedef.number)
                if first < last:
                    pages = self._db.scan(first, last, revision, page=page_keys, reverse=backwards)
                    yield ([decode_object(item) for item in page] async for page in pages)

    async def resolve_lookup(self, each: Condition, plan: QueryPlan) -> tuple[set[int], set[int]]:
        """Return the ids of a direct lookup's candidates, or of the contexts whose members they are."""
        values = each.constants
        numbers = {value for value in values if isinstance(value, int) and 0 < value < 1 << 63}
        match each.field.key:
            case "id":
                return numbers, set()
            case "name":
                return await self._reader.ids_by_name(plan.types, [str(each) for each in values], plan.revision), set()
            case "external_id":
                keys = [self._keys.external(str(value)) for value in values]
                return await self._reader.ids_at(keys, plan.revision), set()
            case "context":
                kinds = await self._types.types_at(plan.revision, "context")
                keys = [self._keys.name(typedef.number, str(value)) for typedef in kinds for value in values]
                return set(), await self._reader.ids_at(keys, plan.revision)
        return set(), numbers

    async def read_matching(self, plan: QueryPlan, ids: Sequence[int]) -> list[AnyObject]:
        """Read the objects with these ids, and return those that match."""
        found, _ = await asyncio.gather(self._reader.read_stored(ids, plan.revision), self._read_related(plan, ids))
        return _matching(plan, await self._reader.apply_liveness(found, plan.revision))

    async def apply_filter(self, plan: QueryPlan, found: Sequence[AnyObject]) -> list[AnyObject]:
        """Return the objects that match."""
        await self._read_related(plan, [each.id for each in found])
        return _matching(plan, found)

    async def _read_related(self, plan: QueryPlan, ids: Sequence[int]) -> None:
        """Read the contexts, metrics, tags and parameters that the filter and order need."""
        revision = plan.revision
        metrics, tagged, named = plan.names("metrics"), plan.names("tags"), plan.names("params")
        if plan.needs_contexts or metrics or tagged or named:
            contexts = await self.read_contexts(ids, revision) if plan.needs_contexts else {}
            # If most candidates will match, read now the other metrics that the caller wants.
            most_match = plan.residual is None or plan.possible is not None
            every = bool(metrics) and plan.every_metric and most_match
            summaries = await self._summaries.summaries_at(ids, None if every else metrics, revision) if metrics else {}
            if metrics:
                summaries |= await self._read_scores(plan, ids, summaries, None if every else metrics)
            params = await read_params(self._db, ids, revision, named) if named else {}
            owners = ids if tagged else plan.needing_spellings(params)
            tags = await self._tags.tags_at(owners, revision) if owners else {}
            for each in ids:
                plan.related[each] = RelatedData(
                    contexts.get(each, ()), summaries.get(each, {}), tags.get(each, {}), every, params.get(each, {})
                )

    async def _read_scores(
        self,
        plan: QueryPlan,
        ids: Sequence[int],
        summaries: Mapping[int, Mapping[str, MetricSummary]],
        names: Sequence[str] | None,
    ) -> dict[int, dict[str, MetricSummary]]:
        """Return the metrics of the model versions among the candidates, given the summaries of their own points."""
        numbers = {each.number for each in plan.types if each.name == MODEL_TYPE}
        if not (models := [each for each in ids if type_number(each) in numbers]):
            return {}
        stored = filter(is_model_version, await self._reader.read_stored(models, plan.revision))
        versions = await self._versions.complete(list(stored), plan.revision, names)
        return {each.id: summaries_of_version(each, summaries.get(each.id, {})) for each in versions}

    async def read_contexts(self, ids: Sequence[int], revision: int) -> dict[int, list[Context]]:
        """Return the contexts of many objects, reading each context once."""
        edges = await map_concurrently(
            lambda each: self._reader.read_edges(each, EdgeCode.CONTEXTS, revision), ids, EDGE_BATCH
        )
        context_ids = {each: [edge.target for edge in targets] for each, targets in zip(ids, edges, strict=True)}
        distinct = list(dict.fromkeys(context for targets in context_ids.values() for context in targets))
        contexts = await self._reader.read_stored(distinct, revision)
        read = {each.id: each for each in contexts if isinstance(each, Context)}
        return {
            each: [read[context] for context in targets if context in read] for each, targets in context_ids.items()
        }


def _matching(plan: QueryPlan, found: Sequence[AnyObject | None]) -> list[AnyObject]:
    """Return the objects that match; their related data must have been read."""
    test, related = compile_filter(plan.residual), plan.related
    return [
        each for each in found if each is not None and test(field_getter(each, related.get(each.id, NO_RELATED_DATA)))
    ]

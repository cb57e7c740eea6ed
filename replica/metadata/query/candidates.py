"""Candidates: the objects that a find can mean, from the narrowest place that names them, and the judgement of each.

An index makes this quicker and never changes what is found.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable, Sequence
from typing import Final

from replica.metadata.metrics.summaries import SummaryStore
from replica.metadata.model import (
    SERIAL_BITS,
    AnyObject,
    Context,
)
from replica.metadata.objects.params import read_params
from replica.metadata.objects.reader import ObjectReader
from replica.metadata.objects.tags import TagStore
from replica.metadata.objects.types import TypeCatalog
from replica.metadata.query.filters import (
    Comparison,
    evaluate,
)
from replica.metadata.query.indexes import Index, IndexSelector
from replica.metadata.query.plan import (
    NO_RELATED_DATA,
    QueryPlan,
    RelatedData,
    field_getter,
)
from replica.metadata.storage.codec import decode_object
from replica.metadata.storage.database import Database
from replica.metadata.storage.keys import hexadecimal, trailing_id, type_number

CANDIDATE_BATCH: Final = 512
"""Candidates that are read and judged at once."""

EDGE_BATCH: Final = 64
"""Nodes of a lineage whose edges are read at once."""

MEMBER_INDEX: Final = Index(b"", 16)
"""As ids stand in lists of members, and in indexes of properties."""


class CandidateScanner:
    """Reads the candidates of a query and applies its filter."""

    def __init__(
        self,
        db: Database,
        types: TypeCatalog,
        reader: ObjectReader,
        *,
        summaries: SummaryStore,
        tags: TagStore,
        indexes: IndexSelector,
    ) -> None:
        self._db, self._keys = db, db.keys
        self._types = types
        self._reader = reader
        self._summaries = summaries
        self._tags = tags
        self._indexes = indexes

    async def matches(
        self, plan: QueryPlan, begin: int | None, page: int, first: int = CANDIDATE_BATCH
    ) -> AsyncIterator[list[AnyObject]]:
        """Objects of which the filter holds, some at a time, in the order of ids if that is the search's."""
        async for some in self._read_candidates(plan, begin, page, first):
            objects = [each for each in await self._reader.apply_liveness(some, plan.revision) if each is not None]
            yield await self.apply_filter(plan, objects)

    async def _read_candidates(
        self, plan: QueryPlan, begin: int | None, page_keys: int, first_keys: int
    ) -> AsyncIterator[list[AnyObject | None]]:
        """All objects that can be meant; those from the id ``begin`` on, in the direction of the search, suffice."""
        revision = plan.revision
        by_id, possible = plan.by_id, plan.possible
        backwards = by_id and plan.descending

        def is_possible(identity: int) -> bool:
            return type_number(identity) in numbers and (possible is None or identity in possible)

        def within(prefix: bytes, lowest: int, highest: int) -> tuple[bytes, bytes]:
            """The interval of ids of types from one number to another behind a prefix, from ``begin`` on."""
            low, high = lowest << SERIAL_BITS, (highest + 1) << SERIAL_BITS
            if begin is not None:
                low, high = (low, min(high, begin + 1)) if backwards else (max(low, begin), high)
            return prefix + hexadecimal(low), prefix + hexadecimal(max(low, high))

        async def listed(
            first: bytes, last: bytes, index: Index = MEMBER_INDEX
        ) -> AsyncIterator[list[AnyObject | None]]:
            """The objects whose ids stand in the keys of an interval."""
            if first < last:
                seen: set[int] = set()
                pages = self._db.scan(first, last, revision, keys_only=True, reverse=backwards, page=page_keys)
                async for page in pages:
                    ids = [each for each in dict.fromkeys(index.ids(page)) if each not in seen and is_possible(each)]
                    if index.tail > MEMBER_INDEX.tail:
                        seen.update(ids)
                    yield await self._reader.read_stored(ids, revision)

        async def chosen(ids: Iterable[int]) -> AsyncIterator[list[AnyObject | None]]:
            behind = [each for each in ids if begin is None or (each <= begin if backwards else each >= begin)]
            behind.sort(reverse=backwards)
            start, size = 0, min(page_keys, first_keys)
            while start < len(behind):
                yield await self._reader.read_stored(behind[start : start + size], revision)
                # Most of these are found, since the index knows them: a page needs few more than it shows.
                start, size = start + size, min(page_keys, 2 * size)

        types = plan.types[::-1] if backwards else plan.types
        numbers = {typedef.number for typedef in types}
        if not types:
            return
        if plan.lookup is not None:
            ids, contexts = await self.resolve_lookup(plan.lookup, plan)
            if len(contexts) == 1:
                # The members of a context stand in the order of ids.
                members = self._keys.edges_of(contexts.pop(), b"mm")
                async for some in listed(*within(members, min(numbers), max(numbers))):
                    yield some
                return
            async for some in chosen(filter(is_possible, ids | await self._members(contexts, revision))):
                yield some
            return
        if possible is not None:
            async for some in chosen(possible):
                yield some
            return
        for typedef in types:
            index = self._indexes.best_range(typedef, plan.node)
            if index is not None and by_id:
                # The index has another order than is wanted: its ids are sorted here.
                pages = self._db.scan(*index[1:], revision, keys_only=True)
                async for some in chosen({each async for page in pages for each in index[0].ids(page)}):
                    yield some
            elif index is not None:
                async for some in listed(*index[1:], index[0]):
                    yield some
            else:
                first, last = within(self._keys.objects, typedef.number, typedef.number)
                if first < last:
                    async for page in self._db.scan(first, last, revision, page=page_keys, reverse=backwards):
                        yield [decode_object(item) for item in page]

    async def resolve_lookup(self, each: Comparison, plan: QueryPlan) -> tuple[set[int], set[int]]:
        """The only objects that can be meant, by id, or the contexts whose members they are."""
        values = each.value if each.relation == "IN" else (each.value,)
        whole = {value for value in values if isinstance(value, int) and 0 < value < 1 << 63}
        match each.field.name:
            case "id":
                return whole, set()
            case "name":
                return await self._reader.ids_by_name(plan.types, [str(each) for each in values], plan.revision), set()
            case "external_id":
                keys = [self._keys.external(str(value)) for value in values]
                return await self._reader.ids_at(keys, plan.revision), set()
            case "context":
                kinds = await self._types.types_at(plan.revision, "context")
                keys = [self._keys.name(typedef.number, str(value)) for typedef in kinds for value in values]
                return set(), await self._reader.ids_at(keys, plan.revision)
        return set(), whole

    async def _members(self, contexts: set[int], revision: int) -> set[int]:
        found: set[int] = set()
        for context in contexts:
            prefix = self._keys.edges_of(context, b"mm")
            async for page in self._db.scan_prefix(prefix, revision, keys_only=True):
                found.update(trailing_id(item.key) for item in page)
        return found

    async def read_matching(self, plan: QueryPlan, ids: Sequence[int]) -> list[AnyObject]:
        """The objects with these ids of which the filter holds."""
        found, _ = await asyncio.gather(self._reader.read_stored(ids, plan.revision), self._read_related(plan, ids))
        return _matching(plan, await self._reader.apply_liveness(found, plan.revision))

    async def apply_filter(self, plan: QueryPlan, found: Sequence[AnyObject]) -> list[AnyObject]:
        """Those of which the filter holds."""
        await self._read_related(plan, [each.id for each in found])
        return _matching(plan, found)

    async def _read_related(self, plan: QueryPlan, ids: Sequence[int]) -> None:
        """Read what filter and order need beside objects."""
        revision = plan.revision
        metrics, tagged, named = plan.names("metrics"), plan.names("tags"), plan.names("params")
        if plan.needs_contexts or metrics or tagged or named:
            contexts = await self._contexts(ids, revision) if plan.needs_contexts else {}
            # Where most of these are found, those that are wanted later are read at once.
            most_match = plan.residual is None or plan.possible is not None
            every = bool(metrics) and plan.every_metric and most_match
            summaries = await self._summaries.summaries_at(ids, None if every else metrics, revision) if metrics else {}
            tags = await self._tags.tags_at(ids, revision) if tagged else {}
            params = await read_params(self._db, ids, revision, named) if named else {}
            for each in ids:
                plan.related[each] = RelatedData(
                    contexts.get(each, ()), summaries.get(each, {}), tags.get(each, {}), every, params.get(each, {})
                )

    async def _contexts(self, ids: Sequence[int], revision: int) -> dict[int, list[Context]]:
        """The contexts of many objects, each context read once."""
        of: dict[int, list[int]] = {}
        for begin in range(0, len(ids), EDGE_BATCH):
            some = ids[begin : begin + EDGE_BATCH]
            edges = await asyncio.gather(*(self._reader.read_edges(each, b"mc", revision) for each in some))
            of |= {each: [edge.target for edge in there] for each, there in zip(some, edges, strict=True)}
        distinct = list(dict.fromkeys(context for there in of.values() for context in there))
        read = {
            each.id: each for each in await self._reader.read_stored(distinct, revision) if isinstance(each, Context)
        }
        return {each: [read[context] for context in there if context in read] for each, there in of.items()}


def _matching(plan: QueryPlan, found: Sequence[AnyObject | None]) -> list[AnyObject]:
    """The objects of which the filter holds; what stands beside them has been read."""
    return [
        each
        for each in found
        if each is not None and evaluate(plan.residual, field_getter(each, plan.related.get(each.id, NO_RELATED_DATA)))
    ]

"""The first objects in an order, by the quickest way that is sure to find them.

A page in the order of ids, of revisions or of an index is read from its beginning and no further than it goes; without
any of these everything is read, and the first are kept.
"""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import AsyncIterator
from itertools import islice
from typing import Any, Final

import msgspec

from replica.client.ranges import PAGE_KEYS, PAGE_KEYS_MAX
from replica.kv.operations import prefix_end
from replica.metadata.model import AnyObject
from replica.metadata.query.candidates import CANDIDATE_BATCH, EDGE_BATCH, CandidateScanner
from replica.metadata.query.creation_order import CreationOrder
from replica.metadata.query.indexes import Index, IndexSelector
from replica.metadata.query.plan import (
    NULL_RANK,
    QueryPlan,
    RelatedData,
    has_ambiguous_order,
)
from replica.metadata.query.range_cache import Pairs
from replica.metadata.storage.database import Database
from replica.metadata.storage.keys import encode_value, trailing_id

WALKED_MAX: Final = 4 * CANDIDATE_BATCH
"""Candidates that are taken from an index for its order alone; if they are not enough, everything is read in a scan,
which is several times quicker an object."""

KEYS_PER_OBJECT: Final = 32
"""So many keys of an index are told in the time that it takes to read an object and what stands beside it."""

REVISION_FIELDS: Final = frozenset({"created", "revision"})
"""Fields that the store keeps beside every key."""

REVISION_BATCH: Final = 2048
"""So many places in their order are held at once; more than objects come to be in one transaction."""

NARROWED_BATCH_MIN: Final = 256
"""So many, or more, where only some objects can be meant."""

LISTED_MAX: Final = 2 * PAGE_KEYS_MAX
"""So many ids are listed from an index to be looked for in another order. A filter that holds of more holds often
enough of the first objects in any order."""

SELECTIVE_RATIO: Final = 16
"""A filter that holds of fewer than one in so many of the first objects holds of few, most likely."""

PROBE_BATCHES: Final = 4
"""In so many parts the first objects are looked at, before an index is read that holds very many."""


def _batch_size(limit: int, plan: QueryPlan | None = None) -> int:
    """Candidates that most likely suffice for a page, and show that they do; fewer where hardly one is in vain."""
    return limit + limit // (8 if plan is None or plan.possible is None else 32) + 2


class PageScanner:
    """Finds the first objects of a query after a given sort key."""

    def __init__(self, db: Database, indexes: IndexSelector, candidates: CandidateScanner) -> None:
        self._db, self._keys = db, db.keys
        self._indexes = indexes
        self._candidates = candidates
        self._creation_orders: dict[int, CreationOrder] = {}

    async def first_objects(self, plan: QueryPlan, limit: int, after: tuple[Any, ...] | None) -> list[AnyObject]:
        """The first ``limit + 1`` objects behind a place."""
        if (
            len(plan.types) > 1
            and not plan.by_id
            and all(self._indexes.index_of(typedef, plan.order) for typedef in plan.types)
        ):
            # Each type has an index of its own.
            best: list[AnyObject] = []
            related: dict[int, RelatedData] = {}
            for typedef in plan.types:
                part = msgspec.structs.replace(plan, types=[typedef], related={})
                best += await self.first_objects(part, limit, after)
                related |= part.related
            plan.related = related
            return heapq.nsmallest(limit + 1, best, key=plan.sort_key)
        by_revision = plan.order.name in REVISION_FIELDS and not plan.order.of and plan.lookup is None
        types = plan.types if by_revision and plan.order.name == "created" else []
        creations = asyncio.gather(*(self._creation_order(each.number, plan.revision) for each in types))
        _, plan.possible = await asyncio.gather(creations, self._indexes.possible_ids(plan))
        few = plan.possible is not None and len(plan.possible) <= _batch_size(limit)
        if by_revision and not few:
            return await self._by_revision(plan, limit, after)
        wider = await self._without_large_context(plan)
        if (walked := await self._walk_index(wider, limit, after)) is not None:
            plan.related = wider.related
            return walked
        by_id = plan.by_id
        if by_id and (probed := await self._probe_in_id_order(plan, limit, after)) is not None:
            return probed
        kept: list[AnyObject] = []
        page = min(limit + 1, CANDIDATE_BATCH) if by_id and plan.residual is None else CANDIDATE_BATCH
        first = _batch_size(limit) if by_id else CANDIDATE_BATCH
        async for some in self._candidates.matches(
            plan, after[-1] if by_id and after is not None else None, page, first
        ):
            new = [each for each in some if after is None or plan.sort_key(each) > after]
            kept = heapq.nsmallest(limit + 1, kept + new, key=plan.sort_key)
            plan.retain(kept)
            if by_id and len(kept) > limit:
                break
        return kept

    async def _probe_in_id_order(
        self, plan: QueryPlan, limit: int, after: tuple[Any, ...] | None
    ) -> list[AnyObject] | None:
        """The first ``limit + 1`` objects in the order of ids if the filter holds of many; None where it may not.

        An index has another order, so all that it holds for the filter would have to be read and sorted.
        """
        if plan.lookup is not None or plan.possible is not None:
            return None
        if len(plan.types) != 1 or _batch_size(limit) > CANDIDATE_BATCH:
            return None
        chosen = self._indexes.best_range(plan.types[0], plan.node)
        if chosen is None or not await self._is_large(*chosen[1:], plan.revision, PAGE_KEYS_MAX):
            return None
        plain = msgspec.structs.replace(plan, node=None, related={})
        kept: list[AnyObject] = []
        batches = 0
        async for some in self._candidates.matches(
            plain, None if after is None else after[-1], CANDIDATE_BATCH // PROBE_BATCHES
        ):
            kept += [each for each in some if after is None or plan.sort_key(each) > after]
            batches += 1
            if len(kept) > limit:
                plan.related = plain.related
                return kept[: limit + 1]
            if batches == PROBE_BATCHES:
                break
        return None

    async def _by_revision(self, plan: QueryPlan, limit: int, after: tuple[Any, ...] | None) -> list[AnyObject]:
        """The first ``limit + 1`` objects behind a place, in the order of revisions.

        The store tells these with the keys alone: all of them are looked at, and only objects that come first are read.
        """
        begin = None if after is None else after[1]
        kept: list[AnyObject] = []
        read, next_read = 0, _batch_size(limit, plan)
        while True:
            most = REVISION_BATCH if plan.possible is None else max(NARROWED_BATCH_MIN, 2 * next_read)
            first = await self._first_by_revision(plan, begin, most)
            complete = len(first) < most
            # Of what shares the last revision some may be missing.
            left = first if complete else [each for each in first if each[0] != first[-1][0]]
            while left:
                end = min(CANDIDATE_BATCH, next_read)
                while 0 < end < len(left) and left[end][0] == left[end - 1][0]:
                    end += 1
                ids = [identity for _, identity in left[:end]]
                kept += [
                    each
                    for each in await self._candidates.read_matching(plan, ids)
                    if after is None or plan.sort_key(each) > after
                ]
                kept = heapq.nsmallest(limit + 1, kept, key=plan.sort_key)
                plan.retain(kept)
                if len(kept) > limit:
                    return kept
                left = left[end:]
                if read == 0 and plan.possible is None and SELECTIVE_RATIO * len(kept) < len(ids):
                    plan.possible = possible = await self._selective_ids(plan)
                    left = [each for each in left if possible is None or each[1] in possible]
                read += len(ids)
                next_read = _batch_size((limit - len(kept)) * read // max(1, len(kept)), plan)
            if complete:
                return kept
            begin = first[-1][0]

    async def _selective_ids(self, plan: QueryPlan) -> set[int] | None:
        """The ids of all objects of which the filter may hold, if an index has them and they are few enough to list."""
        if len(plan.types) != 1 or (chosen := self._indexes.best_range(plan.types[0], plan.node)) is None:
            return None
        found: set[int] = set()
        async for page in self._db.scan(*chosen[1:], plan.revision, keys_only=True, page=PAGE_KEYS_MAX):
            found.update(chosen[0].ids(page))
            if len(found) >= LISTED_MAX:
                return None
        return found

    async def _first_by_revision(self, plan: QueryPlan, begin: int | None, most: int) -> Pairs:
        """Revisions and ids of the first objects from ``begin`` on. Where the greatest come first they are negative."""
        sign, possible = -1 if plan.descending else 1, plan.possible
        created = plan.order.name == "created"
        first: Pairs = []
        for typedef in plan.types:
            if created and (known := await self._creation_order(typedef.number, plan.revision)) is not None:
                some = known.first(plan.revision, begin, most, descending=plan.descending, among=possible)
                first = heapq.nsmallest(most, first + some)
                continue
            pages = self._db.scan(
                *self._keys.objects_of(typedef.number), plan.revision, keys_only=True, page=PAGE_KEYS_MAX
            )
            async for page in pages:
                places = (
                    (sign * (item.create_revision if created else item.mod_revision), trailing_id(item.key))
                    for item in page
                )
                first += [
                    each
                    for each in places
                    if (begin is None or each[0] >= begin) and (possible is None or each[1] in possible)
                ]
                first = heapq.nsmallest(most, first)
        return first

    async def _creation_order(self, number: int, revision: int) -> CreationOrder | None:
        """The objects of a type in the order in which they came to be; None where that is not known."""

        async def read(until: int, since: int) -> Pairs:
            interval = self._keys.objects_of(number)
            pages = self._db.scan(*interval, until, keys_only=True, page=PAGE_KEYS_MAX, changed_since=since)
            return [(item.create_revision, trailing_id(item.key)) async for page in pages for item in page]

        known = self._creation_orders.setdefault(number, CreationOrder())
        return known if await known.advance(revision, read) else None

    async def _without_large_context(self, plan: QueryPlan) -> QueryPlan:
        """The same question without its narrowing to a context that has very many members.

        To walk an index in the order that is wanted, and to ask of each object whether it belongs there, is quicker
        then than to read all members.
        """
        lookup = plan.lookup
        if lookup is None or not lookup.field.multiple or len(plan.types) != 1:
            return plan
        if self._indexes.index_of(plan.types[0], plan.order) is None:
            return plan
        _, contexts = await self._candidates.resolve_lookup(lookup, plan)
        for context in contexts:
            members = self._keys.edges_of(context, b"mm")
            if await self._is_large(members, prefix_end(members), plan.revision):
                return msgspec.structs.replace(plan, lookup=None, residual=plan.node)
        return plan

    async def _is_large(self, first: bytes, last: bytes, revision: int, keys: int | None = None) -> bool:
        """Does an interval hold more than is read and judged at once, or so many keys?"""
        most = CANDIDATE_BATCH if keys is None else keys
        async for page in self._db.scan(first, last, revision, keys_only=True, page=most):
            return len(page) == most
        return False

    async def _walk_index(self, plan: QueryPlan, limit: int, after: tuple[Any, ...] | None) -> list[AnyObject] | None:
        """The first ``limit + 1`` objects behind a place, from an index that has their order; None where none has.

        Values of one place in the index (long text, large integers) have any order there, so what is found ends only
        where the index has gone beyond the place of the last.
        """
        typedef, field = plan.types[0] if len(plan.types) == 1 else None, plan.order
        index = None if typedef is None else self._indexes.index_of(typedef, field)
        if typedef is None or index is None or plan.lookup is not None:
            return None
        begin = index.begin
        chosen, possible = self._indexes.best_range(typedef, plan.node), plan.possible
        if chosen is not None and chosen[0] != index:
            if possible is None:
                few = not await self._is_large(*chosen[1:], plan.revision)
            else:
                few = len(possible) <= _batch_size(limit)
            if few:
                return None  # they are all read
            chosen = None
        # A comparison of the field itself holds of nothing that has no value, nothing that is not in the index.
        bounded = chosen is not None
        first, last = chosen[1:] if chosen is not None else (begin, prefix_end(begin))
        if after is not None:
            if after[0] == NULL_RANK:
                return None
            here = begin + encode_value(plan.value_at(after, typedef.properties.get(field.name) == "bool"))
            if has_ambiguous_order(here):
                return None
            first, last = (first, min(last, prefix_end(here))) if plan.descending else (max(first, here), last)
        kept: list[AnyObject] = []
        seen: set[int] = set()
        walked, walked_max = 0, max(WALKED_MAX if possible is None else KEYS_PER_OBJECT * len(possible), 2 * limit)
        if first >= last:
            return kept if bounded else None
        batch_size = max(EDGE_BATCH, min(CANDIDATE_BATCH, _batch_size(limit, plan)))
        async for keys, entries in self._index_entries(plan, index, first, last, batch_size):
            if any(has_ambiguous_order(part) for part, _ in entries):
                return None
            ids = list(dict.fromkeys(identity for _, identity in entries if identity not in seen))
            seen.update(ids)
            for each in await self._candidates.read_matching(plan, ids):
                place = plan.sort_key(each)
                if place[0] != NULL_RANK and (after is None or place > after):
                    kept.append(each)
            kept = heapq.nsmallest(limit + 1, kept, key=plan.sort_key)
            plan.retain(kept)
            if entries and len(kept) > limit:
                bound = begin + encode_value(plan.value(kept[-1], field))
                if entries[-1][0] < bound if plan.descending else entries[-1][0] > bound:
                    return kept
            walked += keys
            if not bounded and walked >= walked_max:
                return None
        return kept if bounded or len(kept) > limit else None

    async def _index_entries(
        self, plan: QueryPlan, index: Index, first: bytes, last: bytes, batch_size: int
    ) -> AsyncIterator[tuple[int, list[tuple[bytes, int]]]]:
        """What keys of an index begin with, and their ids, in the order of the search, and how many keys were read.

        Only what can be meant is told, some at a time.
        """
        possible, descending = plan.possible, plan.descending
        column = None
        if possible is not None and self._indexes.numeric_index(plan.types[0], plan.order) is not None:
            column = await self._indexes.cached_index(index, plan.revision)
        if column is not None and possible is not None:
            known = (each for each in column.entries(first, last, descending=descending) if each[1] in possible)
            while some := list(islice(known, batch_size)):
                yield 0, some
            return
        size = batch_size if possible is None else PAGE_KEYS
        async for page in self._db.scan(first, last, plan.revision, keys_only=True, reverse=descending, page=size):
            parts = (item.key[: -index.tail] for item in page)
            entries = [
                each for each in zip(parts, index.ids(page), strict=True) if possible is None or each[1] in possible
            ]
            yield len(page), entries[:batch_size]
            for start in range(batch_size, len(entries), batch_size):
                yield 0, entries[start : start + batch_size]

"""Top-N scan: finds the first page of a query in its sort order, by the cheapest strategy that is exact.

In the order of ids, revisions or an index, it reads only as far as the page reaches. Otherwise it reads all candidates
and keeps the first. Each strategy returns up to ``limit + 1`` objects after the sort key ``after``.
"""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import AsyncIterator
from typing import Any, Final, TypeAlias

import msgspec

from replica.client.ranges import PAGE_KEYS, PAGE_KEYS_MAX
from replica.kv.operations import prefix_end
from synod.metadata.model import AnyObject
from synod.metadata.query.candidates import CANDIDATE_BATCH, EDGE_BATCH, CandidateScanner
from synod.metadata.query.creation_order import CreationOrder
from synod.metadata.query.indexes import IndexSelector
from synod.metadata.query.plan import NULL_RANK, QueryPlan, RelatedData
from synod.metadata.query.range_cache import Pairs
from synod.metadata.storage.batching import batched
from synod.metadata.storage.database import Database
from synod.metadata.storage.id_scan import has_keys
from synod.metadata.storage.index_keys import Index, has_ambiguous_order
from synod.metadata.storage.keys import EdgeCode, trailing_id

Cursor: TypeAlias = tuple[Any, ...] | None

WALKED_MAX: Final = 4 * CANDIDATE_BATCH
"""Candidates read from an index only for its order, before falling back to a scan, which is several times faster per
object.
"""

KEYS_PER_OBJECT: Final = 32
"""Index keys that can be read in the time of one object with its related data."""

REVISION_FIELDS: Final = frozenset({"created", "revision"})
"""Fields that the key-value store returns with every key."""

REVISION_BATCH: Final = 2048
"""Positions held at once in revision order; more than the objects that one transaction can create."""

NARROWED_BATCH_MIN: Final = 256
"""The smallest such batch when the candidate ids are known."""

LISTED_MAX: Final = 2 * PAGE_KEYS_MAX
"""Ids listed from an index to filter a scan in another order. With more matches, any order finds enough early."""

SELECTIVE_RATIO: Final = 16
"""A filter is considered selective if fewer than one in this many of the first objects match."""

PROBE_BATCHES: Final = 4
"""Batches of the first objects that are tried before a large index range is read."""


def _batch_size(limit: int, plan: QueryPlan | None = None) -> int:
    """Return how many candidates probably fill a page and show that more follow; fewer if nearly all match."""
    return limit + limit // (8 if plan is None or plan.possible is None else 32) + 2


def _merge(plan: QueryPlan, kept: list[AnyObject], new: list[AnyObject], limit: int, after: Cursor) -> list[AnyObject]:
    """Merge new matches into the first ``limit + 1``, and drop the related data of the rest."""
    new = [each for each in new if after is None or plan.sort_key(each) > after]
    kept = heapq.nsmallest(limit + 1, kept + new, key=plan.sort_key)
    plan.retain(kept)
    return kept


class PageScanner:
    """Finds the first objects of a query after a given sort key."""

    def __init__(self, db: Database, indexes: IndexSelector, candidates: CandidateScanner) -> None:
        self._db, self._keys = db, db.keys
        self._indexes = indexes
        self._candidates = candidates

    async def all_objects(self, plan: QueryPlan) -> list[AnyObject]:
        """Return all matches in the query's order."""
        if plan.possible is None:
            plan.possible = await self._indexes.possible_ids(plan)
        found: list[AnyObject] = []
        async for batch in self._candidates.matches(plan, None, CANDIDATE_BATCH):
            plan.sort_keys |= {each.id: plan.sort_key(each) for each in batch}
            plan.retain(())
            found += batch
        return sorted(found, key=plan.sort_key)

    async def first_objects(self, plan: QueryPlan, limit: int, after: Cursor) -> list[AnyObject]:
        """Choose a strategy, and return the first ``limit + 1`` matches after a sort key."""
        indexed = (self._indexes.index_of(typedef, plan.order) for typedef in plan.types)
        if len(plan.types) > 1 and not plan.by_id and all(indexed):
            # Each type has its own index, so scan them separately and merge.
            best: list[AnyObject] = []
            related: dict[int, RelatedData] = {}
            for typedef in plan.types:
                part = msgspec.structs.replace(plan, types=[typedef], related={})
                best += await self.first_objects(part, limit, after)
                related |= part.related
            plan.related = related
            return heapq.nsmallest(limit + 1, best, key=plan.sort_key)
        by_revision = plan.order.key in REVISION_FIELDS and not plan.order.entity and plan.lookup is None
        types = plan.types if by_revision and plan.order.key == "created" else []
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
        begin = after[-1] if by_id and after is not None else None
        async for batch in self._candidates.matches(plan, begin, page, first):
            kept = _merge(plan, kept, batch, limit, after)
            if by_id and len(kept) > limit:
                break
        return kept

    async def _probe_in_id_order(self, plan: QueryPlan, limit: int, after: Cursor) -> list[AnyObject] | None:
        """Try to fill the page from the first objects in id order. Returns None if too few of them match.

        This avoids reading and sorting a large index range, which is in value order.
        """
        if plan.lookup is not None or plan.possible is not None:
            return None
        if len(plan.types) != 1 or _batch_size(limit) > CANDIDATE_BATCH:
            return None
        chosen = self._indexes.best_range(plan.types[0], plan.node)
        if chosen is None or not await has_keys(self._db, *chosen[1:], plan.revision, PAGE_KEYS_MAX):
            return None
        unindexed = msgspec.structs.replace(plan, node=None, related={})
        kept: list[AnyObject] = []
        batches = 0
        begin = None if after is None else after[-1]
        async for batch in self._candidates.matches(unindexed, begin, CANDIDATE_BATCH // PROBE_BATCHES):
            kept += [each for each in batch if after is None or plan.sort_key(each) > after]
            batches += 1
            if len(kept) > limit:
                plan.related = unindexed.related
                return kept[: limit + 1]
            if batches == PROBE_BATCHES:
                break
        return None

    async def _by_revision(self, plan: QueryPlan, limit: int, after: Cursor) -> list[AnyObject]:
        """Fill the page in revision order. Keys carry their revisions, so only the first objects have to be read."""
        begin = None if after is None else after[1]
        kept: list[AnyObject] = []
        read, next_read = 0, _batch_size(limit, plan)
        while True:
            most = REVISION_BATCH if plan.possible is None else max(NARROWED_BATCH_MIN, 2 * next_read)
            first = await self._first_by_revision(plan, begin, most)
            complete = len(first) < most
            # The objects of the last revision may be incomplete.
            left = first if complete else [each for each in first if each[0] != first[-1][0]]
            while left:
                end = min(CANDIDATE_BATCH, next_read)
                while 0 < end < len(left) and left[end][0] == left[end - 1][0]:
                    end += 1
                ids = [identity for _, identity in left[:end]]
                kept = _merge(plan, kept, await self._candidates.read_matching(plan, ids), limit, after)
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
        """Return the candidate ids from an index, or None if there is no index or there are too many."""
        if len(plan.types) != 1 or (chosen := self._indexes.best_range(plan.types[0], plan.node)) is None:
            return None
        found = plan.unindexed(plan.types[0])
        async for page in self._db.scan(*chosen[1:], plan.revision, keys_only=True, page=PAGE_KEYS_MAX):
            found.update(chosen[0].ids(page))
            if len(found) >= LISTED_MAX:
                return None
        return found

    async def _first_by_revision(self, plan: QueryPlan, begin: int | None, most: int) -> Pairs:
        """Return the revisions and ids of the first objects from ``begin`` on; revisions are negated if descending."""
        sign, possible = -1 if plan.descending else 1, plan.possible
        created = plan.order.key == "created"
        first: Pairs = []
        for typedef in plan.types:
            if created and (known := await self._creation_order(typedef.number, plan.revision)) is not None:
                batch = known.first(plan.revision, begin, most, descending=plan.descending, among=possible)
                first = heapq.nsmallest(most, first + batch)
                continue
            pages = self._db.scan(
                *self._keys.objects_of(typedef.number), plan.revision, keys_only=True, page=PAGE_KEYS_MAX
            )
            async for page in pages:
                pairs = (
                    (sign * (item.create_revision if created else item.mod_revision), trailing_id(item.key))
                    for item in page
                )
                first += [
                    each
                    for each in pairs
                    if (begin is None or each[0] >= begin) and (possible is None or each[1] in possible)
                ]
                first = heapq.nsmallest(most, first)
        return first

    async def _creation_order(self, number: int, revision: int) -> CreationOrder | None:
        """Return the cached creation order of a type, or None if it cannot serve the revision."""

        async def read(until: int, since: int) -> Pairs:
            interval = self._keys.objects_of(number)
            pages = self._db.scan(*interval, until, keys_only=True, page=PAGE_KEYS_MAX, changed_since=since)
            return [(item.create_revision, trailing_id(item.key)) async for page in pages for item in page]

        known = self._db.cache(f"creation order {number}", CreationOrder)
        return known if await known.advance(revision, read) else None

    async def _without_large_context(self, plan: QueryPlan) -> QueryPlan:
        """Replace the lookup of a large context with a filter on each object.

        Walking the index of the sort field and testing membership is then faster than reading all members.
        """
        lookup = plan.lookup
        if lookup is None or not lookup.field.multiple or len(plan.types) != 1:
            return plan
        if self._indexes.index_of(plan.types[0], plan.order) is None:
            return plan
        _, contexts = await self._candidates.resolve_lookup(lookup, plan)
        for context in contexts:
            members = self._keys.edges_of(context, EdgeCode.MEMBERS)
            if await has_keys(self._db, members, prefix_end(members), plan.revision, CANDIDATE_BATCH):
                return msgspec.structs.replace(plan, lookup=None, residual=plan.node)
        return plan

    async def _walk_index(self, plan: QueryPlan, limit: int, after: Cursor) -> list[AnyObject] | None:
        """Fill the page by walking the index of the sort field. Returns None if that is impossible or too slow.

        Values with the same encoding (long strings, large integers) are unordered in the index, so the walk continues
        until it has passed the encoding of the last result.
        """
        if len(plan.types) != 1 or plan.lookup is not None:
            return None
        typedef, field, possible = plan.types[0], plan.order, plan.possible
        index = self._indexes.index_of(typedef, field)
        if index is None or (span := await self._range_to_walk(plan, index, limit, after)) is None:
            return None
        first, last, bounded = span
        seen = plan.unindexed(typedef)
        kept = _merge(plan, [], await self._read_sortable(plan, sorted(seen)), limit, after)
        walked, walked_max = 0, max(WALKED_MAX if possible is None else KEYS_PER_OBJECT * len(possible), 2 * limit)
        if first >= last:
            return kept if bounded else None
        batch_size = max(EDGE_BATCH, min(CANDIDATE_BATCH, _batch_size(limit, plan)))
        async for keys, entries in self._index_entries(plan, index, first, last, batch_size):
            if any(has_ambiguous_order(part) for part, _ in entries):
                return None
            ids = list(dict.fromkeys(identity for _, identity in entries if identity not in seen))
            seen.update(ids)
            kept = _merge(plan, kept, await self._read_sortable(plan, ids), limit, after)
            if entries and len(kept) > limit:
                bound = index.value_key(plan.value(kept[-1], field))
                has_passed = entries[-1][0] < bound if plan.descending else entries[-1][0] > bound
                if has_passed:
                    return kept
            walked += keys
            if not bounded and walked >= walked_max:
                return None
        return kept if bounded or len(kept) > limit else None

    async def _range_to_walk(
        self, plan: QueryPlan, index: Index, limit: int, after: Cursor
    ) -> tuple[bytes, bytes, bool] | None:
        """Return the index's key range after the cursor, and whether it has all matches; None if a walk is no use."""
        typedef, field, begin = plan.types[0], plan.order, index.begin
        chosen, possible = self._indexes.best_range(typedef, plan.node), plan.possible
        if chosen is not None and chosen[0] != index:
            if possible is None:
                few = not await has_keys(self._db, *chosen[1:], plan.revision, CANDIDATE_BATCH)
            else:
                few = len(possible) <= _batch_size(limit)
            if few:
                return None  # reading them all is cheaper
            chosen = None
        # If the filter compares the sort field, objects without a value cannot match, so the index is complete.
        bounded = chosen is not None
        first, last = chosen[1:] if chosen is not None else (begin, prefix_end(begin))
        if after is not None:
            if after[0] == NULL_RANK:
                return None
            here = index.value_key(plan.value_at(after, typedef.properties.get(field.key) == "bool"))
            if has_ambiguous_order(here):
                return None
            first, last = (first, min(last, prefix_end(here))) if plan.descending else (max(first, here), last)
        return first, last, bounded

    async def _read_sortable(self, plan: QueryPlan, ids: list[int]) -> list[AnyObject]:
        """Return the matches among ``ids`` that have a value in the sort field."""
        return [each for each in await self._candidates.read_matching(plan, ids) if plan.sort_key(each)[0] != NULL_RANK]

    async def _index_entries(
        self, plan: QueryPlan, index: Index, first: bytes, last: bytes, batch_size: int
    ) -> AsyncIterator[tuple[int, list[tuple[bytes, int]]]]:
        """Yield the number of keys read and a batch of candidates' (key up to the id, id), in the query's order."""
        possible, descending = plan.possible, plan.descending
        cached = None
        if possible is not None and self._indexes.numeric_index(plan.types[0], plan.order) is not None:
            cached = await self._indexes.cached_index(index, plan.revision)
        if cached is not None and possible is not None:
            known = (each for each in cached.entries(first, last, descending=descending) if each[1] in possible)
            for batch in batched(known, batch_size):
                yield 0, batch
            return
        size = batch_size if possible is None else PAGE_KEYS
        async for page in self._db.scan(first, last, plan.revision, keys_only=True, reverse=descending, page=size):
            parts = index.value_keys(page)
            entries = [
                each for each in zip(parts, index.ids(page), strict=True) if possible is None or each[1] in possible
            ]
            yield len(page), entries[:batch_size]
            for start in range(batch_size, len(entries), batch_size):
                yield 0, entries[start : start + batch_size]

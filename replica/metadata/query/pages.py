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
from replica.metadata.query.indexes import Index
from replica.metadata.query.plan import (
    NULL_RANK,
    QueryPlan,
    RelatedData,
    has_ambiguous_order,
)
from replica.metadata.query.range_cache import Pairs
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


def _batch_size(limit: int, search: QueryPlan | None = None) -> int:
    """Candidates that most likely suffice for a page, and show that they do; fewer where hardly one is in vain."""
    return limit + limit // (8 if search is None or search.possible is None else 32) + 2


class PageScanner(CandidateScanner):
    """The first objects behind a place."""

    async def _best(self, search: QueryPlan, limit: int, after: tuple[Any, ...] | None) -> list[AnyObject]:
        """The first ``limit + 1`` objects behind a place."""
        if len(search.types) > 1 and not search.by_id and all(self._index(of, search.order) for of in search.types):
            # Each type has an index of its own.
            best: list[AnyObject] = []
            beside: dict[int, RelatedData] = {}
            for of in search.types:
                part = msgspec.structs.replace(search, types=[of], beside={})
                best += await self._best(part, limit, after)
                beside |= part.beside
            search.beside = beside
            return heapq.nsmallest(limit + 1, best, key=search.place)
        by_revision = search.order.name in REVISION_FIELDS and not search.order.of and search.narrow is None
        types = search.types if by_revision and search.order.name == "created" else []
        creations = asyncio.gather(*(self._created(each.number, search.revision) for each in types))
        _, search.possible = await asyncio.gather(creations, self._possible(search))
        few = search.possible is not None and len(search.possible) <= _batch_size(limit)
        if by_revision and not few:
            return await self._by_revision(search, limit, after)
        wider = await self._widened(search)
        if (walked := await self._walk(wider, limit, after)) is not None:
            search.beside = wider.beside
            return walked
        by_id = search.by_id
        if by_id and (glanced := await self._glance(search, limit, after)) is not None:
            return glanced
        kept: list[AnyObject] = []
        page = min(limit + 1, CANDIDATE_BATCH) if by_id and search.rest is None else CANDIDATE_BATCH
        first = _batch_size(limit) if by_id else CANDIDATE_BATCH
        async for some in self._matches(search, after[-1] if by_id and after is not None else None, page, first):
            new = [each for each in some if after is None or search.place(each) > after]
            kept = heapq.nsmallest(limit + 1, kept + new, key=search.place)
            search.keep(kept)
            if by_id and len(kept) > limit:
                break
        return kept

    async def _glance(self, search: QueryPlan, limit: int, after: tuple[Any, ...] | None) -> list[AnyObject] | None:
        """The first ``limit + 1`` objects in the order of ids if the filter holds of many; None where it may not.

        An index has another order, so all that it holds for the filter would have to be read and sorted.
        """
        if search.narrow is not None or search.possible is not None:
            return None
        if len(search.types) != 1 or _batch_size(limit) > CANDIDATE_BATCH:
            return None
        chosen = self._index_interval(search.types[0], search.node)
        if chosen is None or not await self._is_wide(*chosen[1:], search.revision, PAGE_KEYS_MAX):
            return None
        plain = msgspec.structs.replace(search, node=None, beside={})
        kept: list[AnyObject] = []
        looked = 0
        async for some in self._matches(plain, None if after is None else after[-1], CANDIDATE_BATCH // PROBE_BATCHES):
            kept += [each for each in some if after is None or search.place(each) > after]
            looked += 1
            if len(kept) > limit:
                search.beside = plain.beside
                return kept[: limit + 1]
            if looked == PROBE_BATCHES:
                break
        return None

    async def _by_revision(self, search: QueryPlan, limit: int, after: tuple[Any, ...] | None) -> list[AnyObject]:
        """The first ``limit + 1`` objects behind a place, in the order of revisions.

        The store tells these with the keys alone: all of them are looked at, and only objects that come first are read.
        """
        begin = None if after is None else after[1]
        kept: list[AnyObject] = []
        read, next_read = 0, _batch_size(limit, search)
        while True:
            most = REVISION_BATCH if search.possible is None else max(NARROWED_BATCH_MIN, 2 * next_read)
            first = await self._first_by_revision(search, begin, most)
            complete = len(first) < most
            # Of what shares the last revision some may be missing.
            left = first if complete else [each for each in first if each[0] != first[-1][0]]
            while left:
                end = min(CANDIDATE_BATCH, next_read)
                while 0 < end < len(left) and left[end][0] == left[end - 1][0]:
                    end += 1
                ids = [identity for _, identity in left[:end]]
                kept += [each for each in await self._meant(search, ids) if after is None or search.place(each) > after]
                kept = heapq.nsmallest(limit + 1, kept, key=search.place)
                search.keep(kept)
                if len(kept) > limit:
                    return kept
                left = left[end:]
                if read == 0 and search.possible is None and SELECTIVE_RATIO * len(kept) < len(ids):
                    search.possible = possible = await self._few_meant(search)
                    left = [each for each in left if possible is None or each[1] in possible]
                read += len(ids)
                next_read = _batch_size((limit - len(kept)) * read // max(1, len(kept)), search)
            if complete:
                return kept
            begin = first[-1][0]

    async def _few_meant(self, search: QueryPlan) -> set[int] | None:
        """The ids of all objects of which the filter may hold, if an index has them and they are few enough to list."""
        if len(search.types) != 1 or (chosen := self._index_interval(search.types[0], search.node)) is None:
            return None
        found: set[int] = set()
        async for page in self.scan(*chosen[1:], search.revision, keys_only=True, page=PAGE_KEYS_MAX):
            found.update(chosen[0].ids(page))
            if len(found) >= LISTED_MAX:
                return None
        return found

    async def _first_by_revision(self, search: QueryPlan, begin: int | None, most: int) -> Pairs:
        """Revisions and ids of the first objects from ``begin`` on. Where the greatest come first they are negative."""
        sign, possible = -1 if search.descending else 1, search.possible
        created = search.order.name == "created"
        first: Pairs = []
        for of in search.types:
            if created and (known := await self._created(of.number, search.revision)) is not None:
                some = known.first(search.revision, begin, most, descending=search.descending, among=possible)
                first = heapq.nsmallest(most, first + some)
                continue
            pages = self.scan(*self.keys.objects_of(of.number), search.revision, keys_only=True, page=PAGE_KEYS_MAX)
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

    async def _created(self, number: int, revision: int) -> CreationOrder | None:
        """The objects of a type in the order in which they came to be; None where that is not known."""

        async def read(until: int, since: int) -> Pairs:
            interval = self.keys.objects_of(number)
            pages = self.scan(*interval, until, keys_only=True, page=PAGE_KEYS_MAX, changed_since=since)
            return [(item.create_revision, trailing_id(item.key)) async for page in pages for item in page]

        known = self._creations.setdefault(number, CreationOrder())
        return known if await known.reach(revision, read) else None

    async def _widened(self, search: QueryPlan) -> QueryPlan:
        """The same question without its narrowing to a context that has very many members.

        To walk an index in the order that is wanted, and to ask of each object whether it belongs there, is quicker
        then than to read all members.
        """
        narrow = search.narrow
        if narrow is None or not narrow.field.multiple or len(search.types) != 1:
            return search
        if self._index(search.types[0], search.order) is None:
            return search
        _, contexts = await self._narrowed(narrow, search)
        for context in contexts:
            members = self.keys.edges_of(context, b"mm")
            if await self._is_wide(members, prefix_end(members), search.revision):
                return msgspec.structs.replace(search, narrow=None, rest=search.node)
        return search

    async def _is_wide(self, first: bytes, last: bytes, revision: int, keys: int | None = None) -> bool:
        """Does an interval hold more than is read and judged at once, or so many keys?"""
        most = CANDIDATE_BATCH if keys is None else keys
        async for page in self.scan(first, last, revision, keys_only=True, page=most):
            return len(page) == most
        return False

    async def _walk(self, search: QueryPlan, limit: int, after: tuple[Any, ...] | None) -> list[AnyObject] | None:
        """The first ``limit + 1`` objects behind a place, from an index that has their order; None where none has.

        Values of one place in the index (long text, large integers) have any order there, so what is found ends only
        where the index has gone beyond the place of the last.
        """
        of, field = search.types[0] if len(search.types) == 1 else None, search.order
        index = None if of is None else self._index(of, field)
        if of is None or index is None or search.narrow is not None:
            return None
        begin = index.begin
        chosen, possible = self._index_interval(of, search.node), search.possible
        if chosen is not None and chosen[0] != index:
            if possible is None:
                few = not await self._is_wide(*chosen[1:], search.revision)
            else:
                few = len(possible) <= _batch_size(limit)
            if few:
                return None  # they are all read
            chosen = None
        # A comparison of the field itself holds of nothing that has no value, nothing that is not in the index.
        demanded = chosen is not None
        first, last = chosen[1:] if chosen is not None else (begin, prefix_end(begin))
        if after is not None:
            if after[0] == NULL_RANK:
                return None
            here = begin + encode_value(search.value_at(after, of.properties.get(field.name) == "bool"))
            if has_ambiguous_order(here):
                return None
            first, last = (first, min(last, prefix_end(here))) if search.descending else (max(first, here), last)
        kept: list[AnyObject] = []
        seen: set[int] = set()
        walked, walked_max = 0, max(WALKED_MAX if possible is None else KEYS_PER_OBJECT * len(possible), 2 * limit)
        if first >= last:
            return kept if demanded else None
        at_once = max(EDGE_BATCH, min(CANDIDATE_BATCH, _batch_size(limit, search)))
        async for keys, entries in self._in_order(search, index, first, last, at_once):
            if any(has_ambiguous_order(part) for part, _ in entries):
                return None
            ids = list(dict.fromkeys(identity for _, identity in entries if identity not in seen))
            seen.update(ids)
            for each in await self._meant(search, ids):
                place = search.place(each)
                if place[0] != NULL_RANK and (after is None or place > after):
                    kept.append(each)
            kept = heapq.nsmallest(limit + 1, kept, key=search.place)
            search.keep(kept)
            if entries and len(kept) > limit:
                bound = begin + encode_value(search.value(kept[-1], field))
                if entries[-1][0] < bound if search.descending else entries[-1][0] > bound:
                    return kept
            walked += keys
            if not demanded and walked >= walked_max:
                return None
        return kept if demanded or len(kept) > limit else None

    async def _in_order(
        self, search: QueryPlan, index: Index, first: bytes, last: bytes, at_once: int
    ) -> AsyncIterator[tuple[int, list[tuple[bytes, int]]]]:
        """What keys of an index begin with, and their ids, in the order of the search, and how many keys were read.

        Only what can be meant is told, some at a time.
        """
        possible, descending = search.possible, search.descending
        column = None
        if possible is not None and self._numbers(search.types[0], search.order) is not None:
            column = await self._column(index, search.revision)
        if column is not None and possible is not None:
            known = (each for each in column.entries(first, last, descending=descending) if each[1] in possible)
            while some := list(islice(known, at_once)):
                yield 0, some
            return
        size = at_once if possible is None else PAGE_KEYS
        async for page in self.scan(first, last, search.revision, keys_only=True, reverse=descending, page=size):
            parts = (item.key[: -index.tail] for item in page)
            entries = [
                each for each in zip(parts, index.ids(page), strict=True) if possible is None or each[1] in possible
            ]
            yield len(page), entries[:at_once]
            for start in range(at_once, len(entries), at_once):
                yield 0, entries[start : start + at_once]

"""Index selection: narrows a query before any object is read. It never changes the result."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection
from typing import Final

from replica.client import KeyValue
from replica.client.ranges import PAGE_KEYS_MAX
from replica.kv.operations import prefix_end
from synod.metadata.metrics.summaries import INDEXED_STATISTICS, statistic_index
from synod.metadata.model import MODEL_TYPE, TypeDef
from synod.metadata.query.bounds import derive_bounds, estimate_selectivity, ids_within, indexes_in
from synod.metadata.query.index_cache import CachedIndex, IndexCache
from synod.metadata.query.plan import QueryPlan, index_covers, index_range
from synod.metadata.query.range_cache import Pairs
from synod.metadata.query.syntax import Field, Node, required_conditions
from synod.metadata.storage.database import Database
from synod.metadata.storage.index_keys import Index, parse_numbers

SELECTIVITY_MAX: Final = 0.5
"""A filter that matches a larger fraction is evaluated on the objects, since few reads are wasted."""

NUMERIC_TYPES: Final = frozenset({"int", "float"})


class IndexSelector:
    """Chooses the indexes that can narrow a query."""

    def __init__(self, db: Database) -> None:
        self._db, self._keys = db, db.keys
        self.cache = IndexCache()

    def index_of(self, typedef: TypeDef, field: Field) -> Index | None:
        """Return the index of a field, or None."""
        if field.entity == "tags":
            return Index(self._keys.value_index(typedef.number, f"tag:{field.key}"), 32)
        if field.entity == "metrics":
            # An index has only the points of a model version, and not the scores in its record.
            if field.part not in INDEXED_STATISTICS or typedef.name == MODEL_TYPE:
                return None
            return Index(self._keys.value_index(typedef.number, statistic_index(field.part, field.key)), 32)
        if field.key not in typedef.index or not index_covers(typedef, field):
            return None
        return Index(self._keys.index(typedef.number, field.key), 16)

    def best_range(self, typedef: TypeDef, node: Node | None) -> tuple[Index, bytes, bytes] | None:
        """Return the most selective index with a key range that holds all matches, or None if no index helps."""
        found: dict[Index, tuple[int, bytes, bytes]] = {}
        for each in required_conditions(node):
            index = self.index_of(typedef, each.field)
            ends = None if index is None else index_range(index, each)
            if index is None or ends is None:
                continue
            rank = {"=": 0, "LIKE": 1}.get(each.operator, 3)
            if index in found:
                # Two comparisons of one field bound it on both sides.
                before, first, last = found[index]
                found[index] = min(before, rank, 2), max(first, ends[0]), min(last, ends[1])
            else:
                found[index] = rank, *ends
        if not found:
            return None
        index, (_, first, last) = min(found.items(), key=lambda each: each[1])
        return index, first, max(first, last)

    async def possible_ids(self, plan: QueryPlan) -> set[int] | None:
        """Return a close superset of the matching ids from the cached indexes, or None if they give none."""
        parts = await asyncio.gather(*(self._possible_ids_of(each, plan) for each in plan.types))
        known = [each for each in parts if each is not None]
        return set().union(*known, *map(plan.unindexed, plan.types)) if len(known) == len(parts) else None

    async def _possible_ids_of(self, typedef: TypeDef, plan: QueryPlan) -> Collection[int] | None:
        bounds = derive_bounds(plan.node, lambda field: self.numeric_index(typedef, field))
        if bounds is None:
            return None
        indexes = indexes_in(bounds)
        loaded = await asyncio.gather(*(self.cached_index(each, plan.revision) for each in indexes))
        # One index may have been evicted while another caught up.
        known = {
            index: cached
            for index, cached in zip(indexes, loaded, strict=True)
            if cached is not None and cached.is_complete_at(plan.revision)
        }
        if len(known) < len(indexes) or estimate_selectivity(bounds, known) > SELECTIVITY_MAX:
            return None
        return ids_within(bounds, known)

    def numeric_index(self, typedef: TypeDef, field: Field) -> Index | None:
        """Return the index of a numeric field, or None."""
        numeric = field.entity == "metrics" or (
            field.entity == "properties" and typedef.properties.get(field.key) in NUMERIC_TYPES
        )
        return self.index_of(typedef, field) if numeric else None

    async def cached_index(self, index: Index, revision: int) -> CachedIndex | None:
        """Return the cached copy of a numeric index, or None if it is not loaded yet."""
        first = index.numbers
        last = prefix_end(first)

        def pages() -> AsyncIterator[list[KeyValue]]:
            return self._db.scan(first, last, revision, keys_only=True)

        async def changes(until: int, since: int) -> Pairs:
            found: Pairs = []
            scan = self._db.scan(first, last, until, keys_only=True, page=PAGE_KEYS_MAX, changed_since=since)
            async for items in scan:
                found += zip(*parse_numbers(first, items), strict=True)
            return found

        return await self.cache.get(self._db.cache("owner of indexes", object), first, revision, changes, pages)

"""The partitions of the derived index that hold runs, and the ranks by which a condition narrows them."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from itertools import compress
from typing import Final

from synod.metadata.backend import Backend
from synod.metadata.index import ranks, topics
from synod.metadata.index.definitions import Partition
from synod.metadata.model import EXPERIMENT
from synod.metadata.query.like import literal_prefix
from synod.metadata.query.syntax import Condition
from synod.metadata.storage.id_scan import list_ids
from synod.metadata.storage.keys import EdgeCode, type_number

RANGES_MAX: Final = 400
"""Constants of an ``IN`` that still narrow a search. SQLite joins at most 500 queries."""


def rank_ranges(condition: Condition) -> list[ranks.RankRange] | None:
    """Return ranges that hold the ranks of all values that satisfy a condition, or None if it cannot narrow."""
    operator, ends = condition.operator, list(map(ranks.rank_of, condition.constants))
    if operator in {"=", "IN"} and len(ends) <= RANGES_MAX:
        found: list[ranks.RankRange] = [(end, end) for end in dict.fromkeys(ends)]
    elif operator in {"<", "<="}:
        found = [(ranks.class_of(ends[0])[0], ends[0])]
    elif operator in {">", ">="}:
        found = [(ends[0], ranks.class_of(ends[0])[1])]
    elif operator == "LIKE" and (prefix := literal_prefix(condition.value)):
        found = [ranks.starting_with(prefix)]
    else:
        return None
    return [*found, ranks.LISTS]  # a list matches if one of its elements does


class RunPartitions:
    """Sets of executions. A member's object may be missing, so a search must test that it exists."""

    def __init__(self, backend: Backend) -> None:
        self._types, self._reader, self._db, self._keys = backend.types, backend.reader, backend.db, backend.keys
        self.all = Partition("runs", [topics.OBJECTS], partial(self._list, self._keys.objects), self._select_existing)
        self.unassigned = Partition(
            "runs:unassigned", [topics.OBJECTS, topics.MEMBERSHIPS], self._list_unassigned, self._select_unassigned
        )
        """The runs without an experiment."""

    def of_context(self, context: int) -> Partition:
        """Return the runs of an experiment or another context."""

        async def select(ids: Sequence[int], revision: int) -> Iterable[int]:
            ids = await self._executions(ids, revision)
            edges = [self._keys.edge_at(context, EdgeCode.MEMBERS, each) for each in ids]
            return compress(ids, await self._db.fetch_all(edges, revision))

        members = self._keys.edges_of(context, EdgeCode.MEMBERS)
        return Partition(f"runs:{context}", [topics.of_context(context)], partial(self._list, members), select)

    async def _numbers(self, revision: int) -> list[int]:
        return [each.number for each in await self._types.types_at(revision, "execution")]

    async def _executions(self, ids: Sequence[int], revision: int) -> list[int]:
        numbers = await self._numbers(revision)
        return [each for each in ids if type_number(each) in numbers]

    async def _list(self, prefix: bytes, revision: int) -> list[int]:
        return await list_ids(self._db, prefix, await self._numbers(revision), revision)

    async def _select_existing(self, ids: Sequence[int], revision: int) -> list[int]:
        ids = await self._executions(ids, revision)
        return list(compress(ids, await self._db.fetch_all(list(map(self._keys.object, ids)), revision)))

    async def _experiment_type(self, revision: int) -> list[int]:
        return [each.number for each in await self._types.types_at(revision, "context") if each.name == EXPERIMENT]

    async def _list_unassigned(self, revision: int) -> set[int]:
        db, keys, numbers = self._db, self._keys, await self._numbers(revision)
        found = set(await list_ids(db, keys.objects, numbers, revision))
        for each in await list_ids(db, keys.objects, await self._experiment_type(revision), revision):
            if found:
                found.difference_update(await list_ids(db, keys.edges_of(each, EdgeCode.MEMBERS), numbers, revision))
        return found

    async def _select_unassigned(self, ids: Sequence[int], revision: int) -> list[int]:
        ids, experiment = await self._select_existing(ids, revision), await self._experiment_type(revision)
        contexts = await self._reader.neighbour_ids(ids, EdgeCode.CONTEXTS, revision)
        return [each for each in ids if all(type_number(context) not in experiment for context in contexts[each])]

"""The first entries in an order that the index has not loaded yet, from a ranking that the store keeps.

This halves the CPU time of the first sorted search of 5,000 runs, which would read the value of each.
"""

from __future__ import annotations

import operator
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from typing import Final

from synod.metadata.index.definitions import Entry, Projection
from synod.metadata.index.throttle import THROTTLE
from synod.metadata.index.view import View

ENTRIES_MIN: Final = 1000
"""Fewer values are all loaded."""

RANKED_MAX: Final = 1000
"""The length of a ranking. If too few of its keys match, that much more has been read."""


async def leaders_first(
    view: View,
    order: Projection,
    rest: AsyncGenerator[list[Entry], None],
    *,
    bounds: Sequence[Projection],
    descending: bool,
    count: int,
) -> AsyncGenerator[list[Entry], None]:
    """Like ``rest``, which is a `View.scan` from the start. It begins only once the ranking is exhausted."""
    seen: set[Entry] = set()
    async with aclosing(rest):
        if order.rank and count <= RANKED_MAX // 2 and await _is_worthwhile(view, order, bounds):
            ranked, unranked = await order.rank(descending, RANKED_MAX, view.revision)
            members = {each.key: each for each in await view.entries([*unranked, *(key for _, key in ranked)])}
            ranked = [each for each in ranked if each[1] in members]
            precedes, end = operator.gt if descending else operator.lt, 0
            while end < len(ranked) - 1:
                end = min(2 * end + count, len(ranked) - 1)
                keys = dict.fromkeys([*unranked, *(key for _, key in ranked[:end])])
                entries = [members[key] for key in keys if key in members and members[key] not in seen]
                values = zip(entries, await view.values(order, entries), strict=True)
                # Every key with such a value has been ranked before `end`.
                if batch := [each for each, value in values if value is not None and precedes(value, ranked[end][0])]:
                    seen.update(batch)
                    yield batch
        async for batch in rest:
            yield [each for each in batch if each not in seen] if seen else batch


async def _is_worthwhile(view: View, order: Projection, bounds: Sequence[Projection]) -> bool:
    """Return False in the background, which is to load everything, and if loaded bounds may leave few entries."""
    if THROTTLE.get() is not None or await view.count_unloaded(order) < ENTRIES_MIN:
        return False
    return not bounds or any([await view.count_unloaded(each) for each in bounds])

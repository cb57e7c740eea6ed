"""One page of a search in MLflow's API, from a view of the derived index.

SQLite narrows the candidates and orders them roughly. The evaluator of filters and `paging` decide the result.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Sequence
from contextlib import aclosing
from operator import itemgetter
from typing import Any, Final

from synod.metadata.index.definitions import Entry, Projection
from synod.metadata.index.leaders import leaders_first
from synod.metadata.index.scans import FEW_ENTRIES
from synod.metadata.index.view import View
from synod.metadata.mlflow.api.paging import SortKey, decode_token, position_after, sort_items, token_after
from synod.metadata.query.evaluator import compile_condition
from synod.metadata.query.indexed_runs import rank_ranges
from synod.metadata.query.syntax import Condition
from synod.metadata.storage.batching import batched

RESIDUAL_ENTRIES_MIN: Final = 100


async def search_page(
    view: View,
    conditions: Sequence[tuple[Projection, Condition]],
    orders: Sequence[tuple[Projection, bool]],
    count: int,
    token: str | None,
    *,
    among: Collection[Entry] | None = None,
    residual: Callable[[Sequence[Entry]], Awaitable[Sequence[Entry]]] | None = None,
) -> tuple[list[Entry], str | None]:
    """Return the first ``count`` matches after a page token, and the next token. Raises `MlflowError`.

    It unlocks the view, so that no other search waits while the caller reads the page.

    Args:
        conditions: each with the projection that it tests. A list satisfies one if any element does.
        orders: projections, and whether each is descending. Together they must identify an entry.
        among: entries that include every match.
        residual: a further filter, which keeps the order. It sees the candidates only until the page is full.
    """
    keys: list[SortKey[tuple[Any, ...]]] = [(itemgetter(at), descending) for at, (_, descending) in enumerate(orders)]
    batches = _scan(view, conditions, orders, count + count // 8 + 2, token)
    if among is not None:
        batches = _restrict(batches, set(among))
    page: list[tuple[Any, ...]] = []
    async with aclosing(batches):
        async for batch in batches:
            entries = batch
            for projection, condition in conditions:
                entries = await view.filter(entries, projection, _test_of(condition))
            columns = [await view.values(projection, entries) for projection, _ in orders]
            rows = sort_items(list(zip(*columns, entries, strict=True)), keys)
            for some in batched(rows[position_after(rows, keys, token) :], max(count + 1, RESIDUAL_ENTRIES_MIN)):
                by_entry = {row[-1]: row for row in some}
                page += some if residual is None else map(by_entry.__getitem__, await residual(list(by_entry)))
                if len(page) > count:
                    view.unlock()
                    return [row[-1] for row in page[:count]], token_after(page[count - 1], keys)
    view.unlock()
    return [row[-1] for row in page], None


def _scan(
    view: View,
    conditions: Sequence[tuple[Projection, Condition]],
    orders: Sequence[tuple[Projection, bool]],
    count: int,
    token: str | None,
) -> AsyncGenerator[list[Entry], None]:
    """Return the candidates in batches, like `View.scan`."""
    (order, descending), start = orders[0], decode_token(token, len(orders))[0] if token else ...
    bounds = [(projection, ranges) for projection, each in conditions if (ranges := rank_ranges(each))]
    batches = view.scan(order, descending=descending, start=start, bounds=bounds, count=count)
    if token:
        return batches
    return leaders_first(view, order, batches, bounds=[each for each, _ in bounds], descending=descending, count=count)


async def _restrict(batches: AsyncGenerator[list[Entry], None], among: set[Entry]) -> AsyncGenerator[list[Entry], None]:
    """Yield the batches without the other entries, or few entries as one batch."""
    async with aclosing(batches):
        if len(among) < FEW_ENTRIES:
            yield list(among)
        else:
            async for batch in batches:
                yield [each for each in batch if each in among]


def _test_of(condition: Condition) -> Callable[[Any], bool | None]:
    test = compile_condition(condition)
    return lambda value: any(map(test, value)) if isinstance(value, list) else test(value)

"""One page of a search in MLflow's API, from a view of the derived index.

SQLite narrows the candidates and orders them roughly. The evaluator of filters and `paging` decide the result.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import aclosing
from operator import itemgetter
from typing import Any

from replica.metadata.index import Entry, Projection, View
from replica.metadata.mlflow.paging import SortKey, decode_token, position_after, sort_items, token_after
from replica.metadata.query.evaluator import compile_condition
from replica.metadata.query.indexed_runs import rank_ranges
from replica.metadata.query.syntax import Condition


async def search_page(
    view: View,
    conditions: Sequence[tuple[Projection, Condition]],
    orders: Sequence[tuple[Projection, bool]],
    count: int,
    token: str | None,
) -> tuple[list[Entry], str | None]:
    """Return the first ``count`` matches after a page token, and the next token. Raises `MlflowError`.

    Args:
        conditions: each with the projection that it tests. A list satisfies one if any element does.
        orders: projections, and whether each is descending. Together they must identify an entry.
    """
    keys: list[SortKey[tuple[Any, ...]]] = [(itemgetter(at), descending) for at, (_, descending) in enumerate(orders)]
    batches = view.scan(
        orders[0][0],
        descending=orders[0][1],
        start=decode_token(token, len(keys))[0] if token else ...,
        bounds=[(projection, ranges) for projection, each in conditions if (ranges := rank_ranges(each))],
        count=count + count // 8 + 2,
    )
    page: list[tuple[Any, ...]] = []
    async with aclosing(batches):
        async for batch in batches:
            entries = batch
            for projection, condition in conditions:
                entries = await view.filter(entries, projection, _test_of(condition))
            columns = [await view.values(projection, entries) for projection, _ in orders]
            rows = sort_items(list(zip(*columns, entries, strict=True)), keys)
            page += rows[position_after(rows, keys, token) :]
            if len(page) > count:
                return [row[-1] for row in page[:count]], token_after(page[count - 1], keys)
    return [row[-1] for row in page], None


def _test_of(condition: Condition) -> Callable[[Any], bool | None]:
    test = compile_condition(condition)
    return lambda value: any(map(test, value)) if isinstance(value, list) else test(value)

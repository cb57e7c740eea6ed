"""Work on many items, a batch at a time."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from typing import Final, TypeVar

T = TypeVar("T")
R = TypeVar("R")

IN_FLIGHT: Final = 128


def batched(items: Iterable[T], size: int) -> Iterator[list[T]]:
    """Like `itertools.batched`, which Python 3.11 lacks."""
    source = iter(items)
    while batch := list(itertools.islice(source, size)):
        yield batch


async def map_concurrently(function: Callable[[T], Awaitable[R]], items: Sequence[T], size: int = IN_FLIGHT) -> list[R]:
    """Await a function of each item, ``size`` at a time. Nothing is still running when an error is raised."""
    if len(items) == 1:
        return [await function(items[0])]
    results: list[R] = []
    for batch in batched(items, size):
        for result in await asyncio.gather(*map(function, batch), return_exceptions=True):
            if isinstance(result, BaseException):
                raise result
            results.append(result)
    return results

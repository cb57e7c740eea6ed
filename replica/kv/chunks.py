"""Some items of an iterator at a time: together they cost less than one by one, and they must not fill the memory."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final

READ_CHUNK_BYTES: Final = 1 << 20
"""When a piece has as many bytes it is large enough, however few its items are."""

_TAKEN_AT_ONCE: Final = 16
"""Items between two looks at their size: a piece has that many more than it should at worst."""


def take_chunk(items: Iterator[tuple[bytes, bytes]], count: int) -> list[tuple[bytes, bytes]]:
    """The next ``count`` items, or fewer where they are large; none at the end alone."""
    taken: list[tuple[bytes, bytes]] = []
    size = 0
    while size < READ_CHUNK_BYTES and (more := list(islice(items, min(count - len(taken), _TAKEN_AT_ONCE)))):
        taken += more
        if len(more) < _TAKEN_AT_ONCE:
            break  # there are no more, or no more are wanted
        size += sum([len(value) for _, value in more])
    return taken

"""Reads an iterator of items in chunks bounded by count and size, which is faster than one by one and bounds memory."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final

READ_CHUNK_BYTES: Final = 1 << 20
"""A chunk ends at this many bytes of values."""

_TAKEN_AT_ONCE: Final = 16
"""Items between two size checks, and so the most by which a chunk overshoots."""


def take_chunk(items: Iterator[tuple[bytes, bytes]], count: int) -> list[tuple[bytes, bytes]]:
    """Return the next ``count`` items, or fewer if they are large. Empty only at the end."""
    taken: list[tuple[bytes, bytes]] = []
    size = 0
    while size < READ_CHUNK_BYTES and (more := list(islice(items, min(count - len(taken), _TAKEN_AT_ONCE)))):
        taken += more
        if len(more) < _TAKEN_AT_ONCE:
            break  # there are no more, or no more are wanted
        size += sum([len(value) for _, value in more])
    return taken

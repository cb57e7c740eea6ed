"""Reads an iterator of items in chunks bounded by count and size, which is faster than one by one and bounds memory."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final

READ_CHUNK_BYTES: Final = 1 << 20
"""A chunk ends at this many bytes of values."""

_TAKEN_AT_ONCE: Final = 16
"""Items between two size checks, and so the most by which a chunk overshoots."""

_LARGE_BYTES: Final = 256 << 10
"""A value of this size is checked alone. A scan holds several chunks, and at 16 MiB each it needed 190 MB."""


def take_chunk(items: Iterator[tuple[bytes, bytes]], count: int) -> list[tuple[bytes, bytes]]:
    """Return the next ``count`` items, or fewer if they are large. Empty only at the end."""
    taken: list[tuple[bytes, bytes]] = []
    size = 0
    while size < READ_CHUNK_BYTES and len(taken) < count and (first := next(items, None)) is not None:
        if len(first[1]) >= _LARGE_BYTES:
            taken.append(first)
            size += len(first[1])
            continue
        more = [first, *islice(items, min(count - len(taken), _TAKEN_AT_ONCE) - 1)]
        taken += more
        if len(more) < _TAKEN_AT_ONCE:
            break  # there are no more, or no more are wanted
        size += sum([len(value) for _, value in more])
    return taken

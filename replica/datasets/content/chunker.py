"""Content cut into blocks where the content itself says so.

A block ends behind eight bytes whose product with a constant begins with enough zeros. Bytes that are put in or taken
out move the ends of the blocks around them and no others, so two versions of a file share the rest (content-defined
chunking; Muthitacharoen, Chen, Mazières: "A Low-bandwidth Network File System", SOSP 2001).
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from typing import Final

from replica.datasets.content.manifest import Block
from replica.extras import extra

USUAL_MIN: Final = 1 << 20
USUAL_MAX: Final = 32 << 20
"""Between these is the usual size of a block; some have half of it, and none more than twice."""

BLOCKS_WANTED: Final = 256
"""The usual size is chosen so that a file has about so many."""

WINDOW: Final = 8
LOOKED_AT: Final = 1 << 16
"""Bytes that are searched for an end at once."""

_FACTOR: Final = 0x9E3779B97F4A7C15


def usual_size(file_bytes: int) -> int:
    """The usual size of a file's blocks, a power of two."""
    wanted = max(file_bytes // BLOCKS_WANTED, 1)
    return min(max(1 << (wanted - 1).bit_length(), USUAL_MIN), USUAL_MAX)


def blocks_of(stream: Iterable[bytes], usual: int, *, content_defined: bool = True) -> Iterator[tuple[Block, bytes]]:
    """The blocks of a stream of bytes, each with its content. Blocks of a fixed size need no NumPy."""
    end = _end if content_defined else lambda _held, size: size
    held, start = bytearray(), 0
    for piece in stream:
        held += piece
        while len(held) > 2 * usual:
            content = bytes(memoryview(held)[: end(held, usual)])
            del held[: len(content)]
            yield Block(start, len(content), hashlib.sha256(content).hexdigest()), content
            start += len(content)
    while held:
        content = bytes(memoryview(held)[: end(held, usual)])
        del held[: len(content)]
        yield Block(start, len(content), hashlib.sha256(content).hexdigest()), content
        start += len(content)


def _end(held: bytearray, usual: int) -> int:
    """Where the first block of the bytes ends."""
    if len(held) < usual // 2 + WINDOW:
        return len(held)
    with extra("data"):
        import numpy as np

    shift = np.uint64(64 - (usual // 2).bit_length() + 1)
    last = min(len(held), 2 * usual)
    for begin in range(usual // 2, last - WINDOW + 1, LOOKED_AT):
        count = min(LOOKED_AT, last - WINDOW + 1 - begin)
        words = np.ndarray((count,), "<u8", bytes(memoryview(held)[begin : begin + count + WINDOW - 1]), 0, (1,))
        if (found := np.flatnonzero((words * np.uint64(_FACTOR)) >> shift == 0)).size:
            return begin + int(found[0]) + WINDOW
    return last

"""Content-defined chunking: splits a file into blocks whose boundaries depend on its bytes.

A block ends after an eight-byte window whose multiplicative hash has enough leading zeros. An insertion or deletion
moves only the nearby boundaries, so two versions of a file share their other blocks (Muthitacharoen, Chen, Mazières: "A
Low-bandwidth Network File System", SOSP 2001).
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

from replica.extras import extra
from synod.filestore.files import Block

TARGET_BYTES_MIN: Final = 1 << 20
TARGET_BYTES_MAX: Final = 32 << 20
"""Bounds of the target block size. Actual blocks range from half the target to twice the target."""

CONTENT_DEFINED_BYTES_MAX: Final = 8 << 20
"""The largest target for data sets, whose readers hold several blocks and a parser's buffers at once."""

TARGET_BLOCK_COUNT: Final = 256

WINDOW: Final = 8
SCAN_BYTES: Final = 1 << 16
"""Bytes searched for a boundary in one vectorised step."""

_FACTOR: Final = 0x9E3779B97F4A7C15


def target_block_size(file_bytes: int, *, content_defined: bool = False) -> int:
    """Return the power of two, within the bounds, that splits a file into about `TARGET_BLOCK_COUNT` blocks."""
    wanted = max(file_bytes // TARGET_BLOCK_COUNT, 1)
    limit = CONTENT_DEFINED_BYTES_MAX if content_defined else TARGET_BYTES_MAX
    return min(max(1 << (wanted - 1).bit_length(), TARGET_BYTES_MIN), limit)


def split_into_blocks(
    stream: Iterable[bytes], target: int, *, content_defined: bool = True
) -> Iterator[tuple[Block, bytes]]:
    """Yield each block of a byte stream with its content. Fixed-size blocks do not need NumPy."""
    buffer, start = bytearray(), 0
    largest = 2 * target if content_defined else target
    for chunk in chain(stream, [None]):
        buffer += chunk or b""
        # Until the stream ends, cut only when the buffer exceeds the largest possible block.
        while len(buffer) > (0 if chunk is None else largest):
            content = bytes(memoryview(buffer)[: _find_boundary(buffer, target) if content_defined else target])
            del buffer[: len(content)]
            yield Block(start, len(content), hashlib.sha256(content).hexdigest()), content
            start += len(content)
            del content  # before the next block is allocated


def _find_boundary(buffer: bytearray, target: int) -> int:
    """Return the length of the first block in the buffer."""
    if len(buffer) < target // 2 + WINDOW:
        return len(buffer)
    with extra("data"):
        import numpy as np

    shift = np.uint64(64 - (target // 2).bit_length() + 1)
    last = min(len(buffer), 2 * target)
    for begin in range(target // 2, last - WINDOW + 1, SCAN_BYTES):
        count = min(SCAN_BYTES, last - WINDOW + 1 - begin)
        words = np.ndarray((count,), "<u8", bytes(memoryview(buffer)[begin : begin + count + WINDOW - 1]), 0, (1,))
        if (found := np.flatnonzero((words * np.uint64(_FACTOR)) >> shift == 0)).size:
            return begin + int(found[0]) + WINDOW
    return last

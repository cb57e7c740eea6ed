"""Columns: compressed blocks of one metric's points.

The columns under one prefix form a *sequence*, numbered in commit order; each is sorted by step. Appending therefore
rewrites only the last few, whatever the steps. A key holds its column's size and range of steps, so the keys alone say
which columns a read needs.
"""

from __future__ import annotations

import struct
import zlib
from bisect import bisect_left
from collections.abc import AsyncIterator, Sequence
from itertools import accumulate, islice, takewhile
from operator import attrgetter, itemgetter, sub
from typing import Final

from replica.client import Delete, Put, Range
from replica.kv.operations import Simple, prefix_end
from synod.metadata.model import Point
from synod.metadata.storage.database import Database
from synod.metadata.storage.point_keys import Column, column_key, parse_column

COLUMN_POINTS: Final = 4096
"""The size of a full column. Only truncation changes a full column, or one before it."""

SMALL_COLUMN_POINTS: Final = 384
"""Larger columns are rewritten only to fill one, since every rewrite takes space until the next compaction."""

PARTIAL_COLUMNS_MAX: Final = 20
"""More than can follow the last full column, since each small one is at most half as large as the one before."""

COLUMNS_AT_ONCE: Final = 8

by_step: Final = attrgetter("step")

byte_planes: Final = itemgetter(*[slice(plane, None, 8) for plane in range(8)])
"""Splits packed numbers of 64 bits into their first bytes, their second bytes, and so on."""

_DELTA_TIMES: Final = b"\x01"
_PLAIN_TIMES: Final = b"\x02"
_BLOCK_PER_PLANE_POINTS: Final = 256
_DEFLATE_LOOKAHEAD_BYTES: Final = 262


def put_column(sequence: bytes, number: int, points: Sequence[Point]) -> Put:
    """Return the write of a column, given its points in step order."""
    return Put(column_key(sequence, number, points[0].step, points[-1].step, len(points)), encode_column(points))


def encode_column(points: Sequence[Point]) -> bytes:
    """Encode points exactly: a format byte, then the byte planes of step deltas, values and time deltas, deflated."""
    count = len(points)
    steps, times = [point.step for point in points], [point.time_ms for point in points]
    try:
        form, packed_times = _DELTA_TIMES, struct.pack(f"<{count}q", *map(sub, times, [0, *times]))
    except struct.error:  # a delta exceeds 64 bits
        form, packed_times = _PLAIN_TIMES, struct.pack(f"<{count}q", *times)
    packed_steps = struct.pack(f"<{count}q", *map(sub, steps, [0, *steps]))
    packed_values = struct.pack(f"<{count}d", *[point.value for point in points])
    planes = byte_planes(packed_steps) + byte_planes(packed_values) + byte_planes(packed_times)
    if count < _BLOCK_PER_PLANE_POINTS:
        # A state that just holds the content compresses as well as the default, which takes 256 KB for each column.
        bits = (24 * count + _DEFLATE_LOOKAHEAD_BYTES).bit_length()
        stream = zlib.compressobj(wbits=bits, memLevel=bits - 6)
        return form + stream.compress(b"".join(planes)) + stream.flush()
    stream = zlib.compressobj()
    blocks = [stream.compress(plane) + stream.flush(zlib.Z_BLOCK) for plane in planes]  # a Huffman code for each
    return b"".join([form, *blocks, stream.flush()])


def decode_column(content: bytes, first: int | None = None) -> list[Point]:
    """Decode the result of `encode_column`, or its points from the last one before a step on. Raises `ValueError`."""
    try:
        form, planes = content[:1], zlib.decompress(content[1:])
    except zlib.error as error:
        raise ValueError(f"a column of points is damaged: {error}") from None
    count, excess = divmod(len(planes), 24)
    if excess or form not in {_DELTA_TIMES, _PLAIN_TIMES}:
        raise ValueError("a column of points has an unknown format")
    fields = []
    for field, code in enumerate("qdq"):
        packed = bytearray(8 * count)
        for plane in range(8):
            begin = (8 * field + plane) * count
            packed[plane::8] = planes[begin : begin + count]
        fields.append(struct.unpack(f"<{count}{code}", packed))
    deltas, values, times = fields
    steps = list(accumulate(deltas))
    begin = 0 if first is None else max(bisect_left(steps, first) - 1, 0)
    times_ms = islice(accumulate(times) if form == _DELTA_TIMES else times, begin, None)
    return list(map(Point, steps[begin:], values[begin:], times_ms))


async def list_columns(db: Database, prefix: bytes, revision: int) -> list[Column]:
    """Return the columns of a sequence or a metric, in commit order."""
    return [parse_column(item.key) async for page in db.scan_prefix(prefix, revision, keys_only=True) for item in page]


async def read_columns(
    db: Database, columns: Sequence[Column], revision: int, first: int | None = None
) -> AsyncIterator[tuple[Column, list[Point]]]:
    """Yield columns that were listed at this revision, with their points as `decode_column` returns them."""
    for at in range(0, len(columns), COLUMNS_AT_ONCE):
        batch = columns[at : at + COLUMNS_AT_ONCE]
        for column, item in zip(batch, await db.fetch_all([column.key for column in batch], revision), strict=True):
            assert item is not None
            yield column, decode_column(item.value, first)


async def append_writes(
    db: Database, sequence: bytes, points: Sequence[Point], revision: int
) -> tuple[list[Simple], range]:
    """Return the writes that append points to a sequence, and the numbers of the columns that they fill.

    Small columns are absorbed by size tier, so a point is rewritten a logarithmic number of times.
    """
    last = Range(sequence, prefix_end(sequence), PARTIAL_COLUMNS_MAX, True, True, revision=revision)
    newest = [parse_column(item.key) for item in (await db.fetch_pages([last]))[0].items]
    absorbed: list[Column] = []
    size = len(points)
    partial = list(takewhile(lambda column: column.size < COLUMN_POINTS, newest))
    fills = size + sum(column.size for column in partial) >= COLUMN_POINTS
    for column in partial:
        if not fills and column.size >= min(2 * size, SMALL_COLUMN_POINTS):
            break
        absorbed.insert(0, column)
        size += column.size
    first = absorbed[0].number if absorbed else newest[0].number + 1 if newest else 0
    combined = [point async for _, stored in read_columns(db, absorbed, revision) for point in stored]
    puts, filled = column_writes(sequence, [*combined, *points], first)
    written = {put.key for put in puts}
    return [*(Delete(column.key) for column in absorbed if column.key not in written), *puts], filled


def column_writes(sequence: bytes, points: Sequence[Point], first: int = 0) -> tuple[list[Put], range]:
    """Return the writes of new columns from the number ``first`` on, and the numbers of those that are full."""
    puts = [
        put_column(sequence, number, sorted(points[at : at + COLUMN_POINTS], key=by_step))
        for number, at in enumerate(range(0, len(points), COLUMN_POINTS), first)
    ]
    return puts, range(first, first + len(points) // COLUMN_POINTS)

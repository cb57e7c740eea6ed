"""Envelopes: a long sequence of columns, downsampled to one record for plots.

An envelope splits the points of the sequence's first columns into buckets, and keeps the first, last, smallest and
greatest point of each (the M4 method) and their mean. When it has too many buckets, their size doubles. It is derived
data: a plot reads the columns that it does not cover.
"""

from __future__ import annotations

import math
import zlib
from collections.abc import Sequence
from operator import attrgetter
from typing import Final, NamedTuple

import msgspec

from replica.client import KeyValue, Put
from replica.kv.operations import Simple, prefix_end
from synod.metadata.metrics import columns
from synod.metadata.model import Point
from synod.metadata.storage.codec import encode
from synod.metadata.storage.database import Database
from synod.metadata.storage.point_keys import column_bound, parse_column

BUCKETS_MAX: Final = 1024
BUCKET_POINTS_MIN: Final = 32

ENVELOPE_COLUMNS: Final = 4
"""An envelope is extended whenever this many more columns are full."""

_by_value: Final = attrgetter("value")


class Bucket(NamedTuple):
    """Consecutive points, of which ``finite`` have a finite value with this ``mean``."""

    size: int
    finite: int
    mean: float
    extremes: list[Point]
    """Up to four of the points, in step order."""


class Envelope(NamedTuple):
    """The buckets of the columns before the number ``end``."""

    end: int
    bucket_points: int
    buckets: list[Bucket]


_stored = msgspec.msgpack.Decoder(tuple[int, int, list[tuple[int, int, float, int]], bytes])


def decode_envelope(item: KeyValue | None) -> Envelope:
    if item is None:
        return Envelope(0, BUCKET_POINTS_MIN, [])
    end, bucket_points, statistics, column = _stored.decode(zlib.decompress(item.value))
    points, buckets, at = columns.decode_column(column), [], 0
    for size, finite, mean, kept in statistics:
        buckets.append(Bucket(size, finite, mean, points[at : at + kept]))
        at += kept
    return Envelope(end, bucket_points, buckets)


def is_due(filled: range) -> bool:
    """Return True if the envelope is to be extended now that these columns are full."""
    return filled.start // ENVELOPE_COLUMNS != filled.stop // ENVELOPE_COLUMNS


async def extension_writes(db: Database, sequence: bytes, revision: int) -> list[Simple]:
    """Return the write that extends a sequence's envelope to its last full column, unless the sequence is short."""
    key = db.keys.envelope(sequence)
    end, bucket_points, buckets = decode_envelope(await db.get_key(key, revision))
    pages = db.scan(column_bound(sequence, end), prefix_end(sequence), revision, keys_only=True)
    uncovered = [parse_column(item.key) async for page in pages for item in page]
    while uncovered and uncovered[-1].size < columns.COLUMN_POINTS:
        uncovered.pop()
    if not uncovered or uncovered[-1].number + 1 < ENVELOPE_COLUMNS:
        return []
    async for _, points in columns.read_columns(db, uncovered, revision):
        buckets += to_buckets(points, bucket_points)
    while len(buckets := _coarsen(buckets, bucket_points)) > BUCKETS_MAX:
        bucket_points *= 2
    statistics = [(*bucket[:3], len(bucket.extremes)) for bucket in buckets]
    extremes = columns.encode_column([point for bucket in buckets for point in bucket.extremes])
    return [Put(key, zlib.compress(encode((uncovered[-1].number + 1, bucket_points, statistics, extremes)), 1))]


def to_buckets(points: Sequence[Point], bucket_points: int) -> list[Bucket]:
    """Split points that are in step order into buckets."""
    buckets = []
    for at in range(0, len(points), bucket_points):
        part = points[at : at + bucket_points]
        finite = list(filter(math.isfinite, map(_by_value, part)))
        mean = sum([value / len(finite) for value in finite], 0.0)  # the plain sum could overflow
        buckets.append(Bucket(len(part), len(finite), mean, _extremes(part)))
    return buckets


def _extremes(points: Sequence[Point]) -> list[Point]:
    values = list(map(_by_value, points))
    kept = {0, len(points) - 1}
    if finite := list(filter(math.isfinite, values)):
        kept |= {values.index(min(finite)), values.index(max(finite))}
    return [points[at] for at in sorted(kept)]


def _coarsen(buckets: Sequence[Bucket], bucket_points: int) -> list[Bucket]:
    """Join neighbours that have at most ``bucket_points`` together."""
    joined: list[Bucket] = []
    for right in buckets:
        if not joined or joined[-1].size + right.size > bucket_points:
            joined.append(right)
            continue
        left = joined[-1]
        finite = left.finite + right.finite
        mean = left.mean * (left.finite / finite) + right.mean * (right.finite / finite) if finite else 0.0
        extremes = _extremes(sorted(left.extremes + right.extremes, key=columns.by_step))
        joined[-1] = Bucket(left.size + right.size, finite, mean, extremes)
    return joined

"""The points that a run keeps beside its visible curves, each under the id of the attempt that logged it. No I/O.

They are stored in *blocks* of any metrics, in one of four sections (`ArchiveSection`):

- *hidden* points, which a resume has cut off;
- *claims*: copies of visible points whose step belongs to another attempt. One without such a point means nothing;
- *late* points, from a spool that has arrived after its successor, until they are merged into the curves;
- *default steps*: the steps, counted from its first one, that an offline attempt did not name.
"""

from __future__ import annotations

import math
import zlib
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple, TypeAlias

import msgspec

from synod.metadata.metrics.columns import COLUMN_POINTS, decode_column, encode_column
from synod.metadata.metrics.rows import Series
from synod.metadata.model import Point
from synod.metadata.storage.batching import batched
from synod.metadata.storage.codec import encode

BLOCK_BYTES: Final = 256 << 10

PointKey: TypeAlias = tuple[int, float | None, int]

_Column: TypeAlias = tuple[str, str, bytes]
"""An attempt, a metric and encoded points."""

_decode_columns: Final = msgspec.msgpack.Decoder(list[_Column]).decode


class Entry(NamedTuple):
    """A point of a metric, with its attempt."""

    point: Point
    attempt: str
    hidden: bool = False


def point_key(point: Point) -> PointKey:
    """Return what equal points share, also if their value is NaN."""
    return point.step, None if math.isnan(point.value) else point.value, point.time_ms


def encode_block(attempt: str, series: Iterable[Series]) -> bytes:
    """Return one block with the points of an upload."""
    return zlib.compress(encode([(attempt, name, encode_column(points)) for name, points in series]))


class PointArchive:
    """The points of one section. They stay compressed until their metric is read."""

    def __init__(self, blocks: Iterable[bytes] = ()) -> None:
        self._columns: dict[str, list[_Column]] = {}
        for block in blocks:
            for column in _decode_columns(zlib.decompress(block)):
                self._add_column(column)

    @property
    def names(self) -> list[str]:
        return list(self._columns)

    def add(self, name: str, entries: Iterable[Entry]) -> None:
        """Add points of a metric."""
        by_attempt = defaultdict(list)
        for entry in entries:
            by_attempt[entry.attempt].append(entry.point)
        for attempt, points in by_attempt.items():
            for batch in batched(points, COLUMN_POINTS):
                self._add_column((attempt, name, encode_column(batch)))

    def _add_column(self, column: _Column) -> None:
        self._columns.setdefault(column[1], []).append(column)

    def columns(self, name: str) -> list[tuple[str, bytes]]:
        """Return the encoded columns of a metric, each after its attempt."""
        return [(attempt, content) for attempt, _, content in self._columns.get(name, ())]

    def entries(self, name: str, *, hidden: bool = False) -> list[Entry]:
        """Return the points of a metric. Those of one attempt are in the order in which they were added."""
        return [
            Entry(point, attempt, hidden)
            for attempt, _, content in self._columns.get(name, ())
            for point in decode_column(content)
        ]

    def points(self, name: str) -> Iterator[Point]:
        """Like `entries`, without their attempts, and one column at a time."""
        for _, _, content in self._columns.get(name, ()):
            yield from decode_column(content)

    def to_blocks(self) -> list[bytes]:
        """Return the content as blocks of about `BLOCK_BYTES` at most."""
        blocks: list[list[_Column]] = []
        size = BLOCK_BYTES
        for columns in self._columns.values():
            for column in columns:
                if size >= BLOCK_BYTES:
                    blocks.append([])
                    size = 0
                blocks[-1].append(column)
                size += sum(map(len, column))
        return [zlib.compress(encode(block)) for block in blocks]


class EntryPool:
    """Entries that are matched with equal points, each at most once."""

    def __init__(self, entries: Sequence[Entry]) -> None:
        self._entries: dict[PointKey, deque[Entry]] = defaultdict(deque)
        for entry in entries:
            self._entries[point_key(entry.point)].append(entry)

    def take(self, point: Point) -> Entry | None:
        """Remove and return the first entry with this point, if one is left."""
        equal = self._entries.get(point_key(point)) if self._entries else None
        return equal.popleft() if equal else None

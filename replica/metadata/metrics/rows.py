"""Rows: the points of one upload, of any number of metrics, under one key.

An object's unmerged rows are its *tail*. Each upload also adds its row's weight to the object's tail counter, which
exists exactly while there are rows. The counters list the objects whose index entries lag, tell a writer when to merge,
and validate cached tails.
"""

from __future__ import annotations

import struct
import zlib
from collections import OrderedDict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple, TypeAlias

import msgspec

from replica.client import KeyValue, Put, Range
from replica.client.ranges import FEW_KEYS, successor
from replica.kv.operations import Add, prefix_end
from replica.metadata.errors import StaleRevision
from replica.metadata.metrics.name_lists import RowCompressor, decompress, list_digest
from replica.metadata.model import Point
from replica.metadata.storage.codec import encode
from replica.metadata.storage.database import Database
from replica.metadata.storage.keys import MLFLOW_WRITER, Keys, trailing_id

TAIL_WEIGHT: Final = 16_384
"""The weight at which a tail is merged: 443 rows of 20 metrics, 964 rows of one point, or 65,536 points."""

SERIES_POINTS_MAX: Final = 1000
POINT_BYTES_MAX: Final = 28
ROW_BYTES_MAX: Final = 960_000
"""Before compression. Three rows fit a transaction."""

CACHED_POINTS_MAX: Final = 500_000
REUSED_ROWS_MIN: Final = 4

Series: TypeAlias = tuple[str, list[Point]]
"""A metric's name, and some of its points in step order."""

_Content: TypeAlias = dict[str, list[Point]] | tuple[int, int, list[str], bytes]
"""Points by metric, or for a single step: it, the timestamp, the names, and the byte planes of the values."""

_contents: msgspec.msgpack.Decoder[_Content] = msgspec.msgpack.Decoder(_Content)


class Row(NamedTuple):
    """A stored row."""

    revision: int
    key: bytes
    writer: int
    metrics: dict[str, list[Point]]

    @property
    def from_mlflow(self) -> bool:
        return self.writer == MLFLOW_WRITER


class Tail:
    """The rows of one object in commit order, as of the revision at which its counter was last written."""

    def __init__(self, rows: Iterable[Row] = (), revision: int = 0) -> None:
        self.rows = sorted(rows)
        self.revision = revision
        self.size = sum(sum(map(len, row.metrics.values())) for row in self.rows)
        self._rows_by_metric: dict[str, list[Row]] = {}
        for row in self.rows:
            for name in row.metrics:
                self._rows_by_metric.setdefault(name, []).append(row)

    @property
    def names(self) -> list[str]:
        return list(self._rows_by_metric)

    def rows_of(self, name: str, watermark: int) -> list[Row]:
        """Return the rows with a metric that were committed after the revision ``watermark``."""
        return [row for row in self._rows_by_metric.get(name, ()) if row.revision > watermark]

    def points(self, name: str, watermark: int) -> list[Point]:
        """Return a metric's points in those rows, in commit order."""
        return [point for row in self.rows_of(name, watermark) for point in row.metrics[name]]


def _encode_row(metrics: dict[str, list[Point]]) -> tuple[bytes, int]:
    """Return a row's content, and the compression level that suits it."""
    points = [point for series in metrics.values() for point in series]
    if len(points) > len(metrics) or len({(point.step, point.time_ms) for point in points}) > 1:
        return encode(metrics), zlib.Z_BEST_SPEED
    values = struct.pack(f"<{len(points)}d", *[point.value for point in points])
    planes = b"".join(values[plane::8] for plane in range(8))
    return encode((points[0].step, points[0].time_ms, list(metrics), planes)), zlib.Z_DEFAULT_COMPRESSION


def decode_row(keys: Keys, item: KeyValue, name_list: bytes) -> Row:
    """Decode a row, given the name list that it refers to, if any."""
    content = _contents.decode(decompress(item.value, name_list))
    if isinstance(content, tuple):
        step, time_ms, names, planes = content
        count = len(names)
        packed = bytearray(8 * count)
        for plane in range(8):
            packed[plane::8] = planes[plane * count : (plane + 1) * count]
        values = struct.unpack(f"<{count}d", packed)
        content = {name: [Point(step, value, time_ms)] for name, value in zip(names, values, strict=True)}
    return Row(item.create_revision, item.key, keys.row_writer(item.key), content)


def row_weight(metrics: Mapping[str, Sequence[Point]]) -> int:
    """Return what a row adds to its tail. Width counts little, because a merge writes several keys for each metric."""
    return 16 + min(len(metrics), 16) + sum(map(len, metrics.values())) // 4


def pack_rows(series: Iterable[Series], rows: int = 1) -> Iterator[list[Series]]:
    """Split consecutive series into batches that fill so many rows."""
    batch: list[Series] = []
    full_rows = row_bytes = 0
    for name, points in series:
        name_bytes = len(name.encode()) + 8
        for at in range(0, len(points), SERIES_POINTS_MAX):
            piece = points[at : at + SERIES_POINTS_MAX]
            size = name_bytes + POINT_BYTES_MAX * len(piece)
            if row_bytes + size > ROW_BYTES_MAX:
                full_rows, row_bytes = full_rows + 1, 0
                if full_rows % rows == 0:
                    yield batch
                    batch = []
            batch.append((name, piece))
            row_bytes += size
    if batch:
        yield batch


class RowWriter:
    """Builds the writes of uploads."""

    def __init__(self, db: Database) -> None:
        self._keys = db.keys
        self._compressor = RowCompressor(db)

    async def writes(self, owner: int, writer: int, sequence: int, series: Iterable[Series]) -> tuple[Add, list[Put]]:
        """Return the writes of one upload.

        The transaction must also advance the writer's cursor from the revision ``sequence``, by compare-and-swap. A
        unique key would not make a resend idempotent, because the first copy may have been merged.
        """
        puts: dict[bytes, Put] = {}
        weight = 0
        for part, pieces in enumerate(pack_rows(series)):
            metrics: dict[str, list[Point]] = {}
            for name, points in pieces:
                metrics.setdefault(name, []).extend(points)
            row, lists = await self._compressor.compress(owner, list(metrics), *_encode_row(metrics))
            puts |= {put.key: put for put in (Put(self._keys.row(owner, writer, sequence, part), row), *lists)}
            weight += row_weight(metrics)
        return Add(self._keys.tail(owner), weight), list(puts.values())


class TailReader:
    """Reads tails, through an LRU cache."""

    def __init__(self, db: Database) -> None:
        self._db, self._keys = db, db.keys
        self._cache: OrderedDict[int, Tail] = OrderedDict()
        self._cached_points = 0

    async def owners(self, revision: int) -> list[int]:
        """Return the objects that have a tail."""
        return await self._db.read_ids(self._keys.tails, revision)

    async def read(self, owner: int, revision: int) -> Tail:
        """Return an object's tail, which may be empty."""
        counter = await self._db.get_key(self._keys.tail(owner), revision)
        if counter is None:
            self.forget(owner)
            return Tail()
        return await self.load(counter, revision)

    async def counters(self, owners: Sequence[int], revision: int) -> dict[int, KeyValue]:
        """Return the tail counters of those objects that have one."""
        if not owners:
            return {}
        wanted = set(map(self._keys.tail, owners))
        span = Range(min(wanted), successor(max(wanted)), max(FEW_KEYS, len(wanted)), revision=revision)
        (page,) = await self._db.fetch_pages([span])
        listed = await self._db.fetch_all(sorted(wanted), revision) if page.more else page.items
        return {trailing_id(item.key): item for item in listed if item is not None and item.key in wanted}

    def forget(self, owner: int) -> None:
        """Drop an object's cached tail."""
        if (tail := self._cache.pop(owner, None)) is not None:
            self._cached_points -= tail.size

    async def load(self, counter: KeyValue, revision: int) -> Tail:
        """Like `read`, given the counter at this revision."""
        owner = trailing_id(counter.key)
        tail = self._cache.get(owner) or Tail()
        if tail.revision != counter.mod_revision:
            tail = Tail(await self._read_rows(owner, tail, revision), counter.mod_revision)
        self.forget(owner)
        self._cache[owner] = tail
        self._cached_points += tail.size
        while self._cached_points > CACHED_POINTS_MAX:
            self.forget(next(iter(self._cache)))
        return tail

    async def added_rows(self, owner: int, oldest: bytes, since: int, revision: int) -> list[Row] | None:
        """Return the rows after revision ``since``, or None if the tail must be read whole.

        Rows are deleted oldest first, so all earlier rows remain while the one with the key ``oldest`` does.
        """
        if since < revision and await self._db.get_key(oldest, revision):
            prefix = self._keys.rows_of(owner)
            with suppress(StaleRevision):
                pages = self._db.scan(prefix, prefix_end(prefix), revision, changed_since=since)
                added = [item async for page in pages for item in page if item.mod_revision > since]
                return await self._decode(owner, added, revision)
        return None

    async def _read_rows(self, owner: int, cached: Tail, revision: int) -> list[Row]:
        if len(cached.rows) >= REUSED_ROWS_MIN:
            added = await self.added_rows(owner, cached.rows[0].key, cached.revision, revision)
            if added is not None:
                return cached.rows + added
        stored = await self._db.read_prefix(self._keys.rows_of(owner), revision)
        return await self._decode(owner, stored, revision)

    async def _decode(self, owner: int, items: Sequence[KeyValue], revision: int) -> list[Row]:
        digests = sorted({list_digest(item.value) for item in items} - {b""})
        stored = await self._db.fetch_all([self._keys.name_list(owner, digest) for digest in digests], revision)
        lists = {digest: item.value for digest, item in zip(digests, stored, strict=True) if item is not None}
        return [decode_row(self._keys, item, lists.get(list_digest(item.value), b"")) for item in items]

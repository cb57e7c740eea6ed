"""Rows: the points of one upload, of any number of metrics, under one key.

An object's unmerged rows are its *tail*. Each upload also adds its row's weight to the object's tail counter, which
exists exactly while there are rows. The counters list the objects whose index entries lag, tell a writer when to merge,
and validate cached tails.
"""

from __future__ import annotations

import asyncio
import struct
import zlib
from array import array
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property, lru_cache
from typing import Final, NamedTuple, TypeAlias

import msgspec
from cachetools import LRUCache

from replica.client import KeyValue, Put, Range
from replica.client.ranges import FEW_KEYS, successor
from replica.kv.operations import Add, prefix_end
from synod.metadata.metrics.columns import byte_planes
from synod.metadata.metrics.name_lists import RowCompressor, decompress, list_digest
from synod.metadata.model import Point
from synod.metadata.model.errors import StaleRevision
from synod.metadata.storage.codec import encode
from synod.metadata.storage.database import Database
from synod.metadata.storage.keys import MLFLOW_WRITER, Keys, leading_id, trailing_id

TAIL_WEIGHT: Final = 16_384
"""The least weight at which a tail is merged: 443 rows of 20 metrics, 964 rows of one point, or 65,536 points."""

SERIES_POINTS_MAX: Final = 1000
POINT_BYTES_MAX: Final = 28
ROW_BYTES_MAX: Final = 960_000
"""Before compression. Three rows fit a transaction."""

CACHED_POINTS_MAX: Final = 500_000
CACHED_LIST_BYTES_MAX: Final = 2 << 20
REUSED_ROWS_MIN: Final = 4

DECODED_POINTS_MAX: Final = 50_000
"""Points that are decoded without yielding to the event loop."""

Series: TypeAlias = tuple[str, list[Point]]
"""A metric's name, and some of its points in step order."""

_Content: TypeAlias = dict[str, list[Point]] | tuple[int, int, msgspec.Raw, bytes]
"""Points by metric, or for a single step: it, the timestamp, the names, and the byte planes of the values."""

_contents: msgspec.msgpack.Decoder[_Content] = msgspec.msgpack.Decoder(_Content)
_names = msgspec.msgpack.Decoder(list[str])


class _StepMetrics(Mapping[str, list[Point]]):
    """The points of a row of one step, created on access. They take 8 bytes each, and 250 in a dict of lists."""

    __slots__ = ("numbers", "positions", "step", "time_ms")

    def __init__(self, positions: dict[str, int], step: int, time_ms: int, values: Sequence[float]) -> None:
        self.positions, self.step, self.time_ms, self.numbers = positions, step, time_ms, values

    def __getitem__(self, name: str) -> list[Point]:
        return [Point(self.step, self.numbers[self.positions[name]], self.time_ms)]

    def __iter__(self) -> Iterator[str]:
        return iter(self.positions)

    def __len__(self) -> int:
        return len(self.positions)


class Row(NamedTuple):
    """A stored row, with ``size`` points."""

    revision: int
    key: bytes
    owner: int
    writer: int
    from_mlflow: bool
    size: int
    metrics: Mapping[str, list[Point]]

    @property
    def weight(self) -> int:
        return row_weight(len(self.metrics), self.size)

    @property
    def is_compact(self) -> bool:
        """Whether it holds a single step, whose points take little memory."""
        return type(self.metrics) is _StepMetrics


class TailExtent(msgspec.Struct, frozen=True, array_like=True):
    """Which rows a tail had when its counter was last written at ``revision``."""

    revision: int = 0
    rows: int = 0
    weight: int = 0
    oldest_key: bytes = b""
    oldest_revision: int = 0
    greatest_key: bytes = b""

    def extend(self, added: Sequence[Row], revision: int) -> TailExtent:
        """Return the extent with later rows, which are in commit order."""
        oldest = (
            (added[0].key, added[0].revision) if added and not self.rows else (self.oldest_key, self.oldest_revision)
        )
        weight = self.weight + sum(row.weight for row in added)
        greatest = max([self.greatest_key, *(row.key for row in added)])
        return TailExtent(revision, self.rows + len(added), weight, *oldest, greatest)


class Tail:
    """The rows of one object in commit order, as of the revision at which its counter was last written."""

    def __init__(self, rows: Iterable[Row] = (), revision: int = 0) -> None:
        self.rows = sorted(rows)
        self.revision = revision
        self.size = sum(row.size for row in self.rows)

    @cached_property
    def extent(self) -> TailExtent:
        return TailExtent().extend(self.rows, self.revision)

    @cached_property
    def _groups_by_metric(self) -> dict[str, list[list[Row]]]:
        """Rows with the same names form a group, so the index of a regular tail does not grow with its length."""
        groups: dict[tuple[str, ...], list[Row]] = {}
        for row in self.rows:
            groups.setdefault(tuple(row.metrics), []).append(row)
        by_metric: dict[str, list[list[Row]]] = {}
        for names, rows in groups.items():
            for name in names:
                by_metric.setdefault(name, []).append(rows)
        return by_metric

    @property
    def names(self) -> list[str]:
        return list(self._groups_by_metric)

    def rows_of(self, name: str, watermark: int) -> list[Row]:
        """Return the rows with a metric that were committed after the revision ``watermark``."""
        groups = self._groups_by_metric.get(name, ())
        rows = [row for group in groups for row in group if row.revision > watermark]
        return rows if len(groups) == 1 else sorted(rows)

    def points(self, name: str, watermark: int) -> list[Point]:
        """Return a metric's points in those rows, in commit order."""
        return points_in(self.rows_of(name, watermark), name)


def points_in(rows: Iterable[Row], name: str) -> list[Point]:
    """Return a metric's points in rows that all have it."""
    points: list[Point] = []
    for row in rows:
        if type(metrics := row.metrics) is _StepMetrics:  # spares a call and a list for each point
            points.append(Point(metrics.step, metrics.numbers[metrics.positions[name]], metrics.time_ms))
        else:
            points += metrics[name]
    return points


def _encode_row(metrics: dict[str, list[Point]]) -> tuple[bytes, int]:
    """Return a row's content, and the compression level that suits it."""
    points = [series[0] for series in metrics.values() if len(series) == 1]
    if len(points) < len(metrics) or len({(point.step, point.time_ms) for point in points}) > 1:
        return encode(metrics), zlib.Z_BEST_SPEED
    values = struct.pack(f"<{len(points)}d", *[point.value for point in points])
    content = encode((points[0].step, points[0].time_ms, list(metrics), b"".join(byte_planes(values))))
    return content, zlib.Z_DEFAULT_COMPRESSION


class RowDecoder:
    """Decodes rows. Those of one step with the same names share one index of them."""

    def __init__(self, keys: Keys) -> None:
        self._keys = keys
        self._positions: dict[bytes, dict[str, int]] = {}

    def decode(self, item: KeyValue, name_list: bytes) -> Row:
        """Decode a row, given the name list that it refers to, if any."""
        content = _contents.decode(decompress(item.value, name_list))
        metrics = self._step_metrics(*content) if isinstance(content, tuple) else content
        size = len(metrics) if isinstance(content, tuple) else sum(map(len, content.values()))
        owner, writer = leading_id(self._keys.rows, item.key), self._keys.row_writer(item.key)
        return Row(item.create_revision, item.key, owner, writer, writer == MLFLOW_WRITER, size, metrics)

    def _step_metrics(self, step: int, time_ms: int, names: msgspec.Raw, planes: bytes) -> _StepMetrics:
        if (positions := self._positions.get(encoded := bytes(names))) is None:
            positions = self._positions[encoded] = _decode_positions(encoded)
        count = len(positions)
        packed = bytearray(8 * count)
        for plane in range(8):
            packed[plane::8] = planes[plane * count : (plane + 1) * count]
        return _StepMetrics(positions, step, time_ms, array("d", struct.unpack(f"<{count}d", packed)))


@lru_cache(8)
def _decode_positions(names: bytes) -> dict[str, int]:
    return {name: at for at, name in enumerate(_names.decode(names))}


def row_weight(metrics: int, points: int) -> int:
    """Return what a row adds to its tail. This is part of the layout: any client's merge subtracts it again."""
    return 16 + min(metrics, 16) + points // 4


def pack_rows(series: Iterable[Series], rows: int = 1) -> Iterator[list[Series]]:
    """Split consecutive series into batches that fill so many rows."""
    series = [one for one in series if one[1]]
    name_bytes = len("".join([name for name, _ in series]).encode()) + 8 * len(series)
    if series and name_bytes + POINT_BYTES_MAX * sum([len(points) for _, points in series]) <= ROW_BYTES_MAX:
        yield series  # five times as fast as the loop, which was a quarter of the cost of a wide upload
        return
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
            metrics = dict(pieces)
            if len(metrics) < len(pieces):
                metrics = {}
                for name, points in pieces:
                    metrics.setdefault(name, []).extend(points)
            row, lists = await self._compressor.compress(owner, list(metrics), *_encode_row(metrics))
            puts |= {put.key: put for put in (Put(self._keys.row(owner, writer, sequence, part), row), *lists)}
            weight += row_weight(len(metrics), sum(map(len, metrics.values())))
        return Add(self._keys.tail(owner), weight), list(puts.values())


class TailReader:
    """Reads tails, through an LRU cache."""

    def __init__(self, db: Database) -> None:
        self._db, self._keys = db, db.keys

    @property
    def _cache(self) -> LRUCache[int, Tail]:
        most = CACHED_POINTS_MAX  # a larger tail takes the whole cache, since its metrics are read one by one
        return self._db.cache("tails", lambda: LRUCache(most, lambda tail: min(tail.size, most)))

    @property
    def _name_lists(self) -> LRUCache[bytes, bytes]:
        return self._db.cache("name lists", lambda: LRUCache(CACHED_LIST_BYTES_MAX, len))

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
        self._cache.pop(owner, None)

    async def load(self, counter: KeyValue, revision: int) -> Tail:
        """Like `read`, given the counter at this revision."""
        owner = trailing_id(counter.key)
        tail = self._cache.get(owner) or Tail()
        if tail.revision != counter.mod_revision:
            if (added := await self.added_rows(counter, tail.extent, revision)) is not None:
                rows = tail.rows + added
            else:
                rows = await self.decode(await self._db.read_prefix(self._keys.rows_of(owner), revision), revision)
            tail = self._cache[owner] = Tail(rows, counter.mod_revision)
        return tail

    async def added_rows(self, counter: KeyValue, known: TailExtent, revision: int) -> list[Row] | None:
        """Return the rows that a tail has gained since it had an extent, or None if it must be read whole.

        Rows are deleted oldest first, so all known rows remain while the oldest does. The new rows of a single writer
        follow the greatest known key, and the counter shows whether other writers have added any.
        """
        missing = int(counter.value) - known.weight
        if known.rows < REUSED_ROWS_MIN or known.revision >= counter.mod_revision or missing <= 0:
            return None
        db, prefix = self._db, self._keys.rows_of(trailing_id(counter.key))
        (oldest,), following = await asyncio.gather(
            db.fetch_all([known.oldest_key], revision),
            db.read_range(successor(known.greatest_key), prefix_end(prefix), revision),
        )
        if oldest is None:
            return None
        rows = await self.decode(following, revision)
        if sum(row.weight for row in rows) == missing:
            return rows
        with suppress(StaleRevision):
            changed = await db.read_range(prefix, known.greatest_key, revision, changed_since=known.revision)
            return rows + await self.decode([item for item in changed if item.mod_revision > known.revision], revision)
        return None

    async def decode(self, items: Sequence[KeyValue], revision: int) -> list[Row]:
        """Decode stored rows of any objects, in the given order. The objects must exist at ``revision``."""
        keys, decoder = self._keys, RowDecoder(self._keys)
        list_keys = [
            digest and keys.name_list(leading_id(keys.rows, item.key), digest)
            for item in items
            for digest in [list_digest(item.value)]
        ]
        lists = {key: self._name_lists.get(key, b"") for key in filter(None, dict.fromkeys(list_keys))}
        if unknown := [key for key, names in lists.items() if not names]:
            for found in filter(None, await self._db.fetch_all(unknown, revision)):
                lists[found.key] = self._name_lists[found.key] = found.value
        rows: list[Row] = []
        decoded = 0
        for item, key in zip(items, list_keys, strict=True):
            rows.append(decoder.decode(item, lists.get(key, b"")))
            if (decoded := decoded + rows[-1].size) > DECODED_POINTS_MAX:
                decoded = 0
                await asyncio.sleep(0)
        return rows

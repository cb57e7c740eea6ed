"""Conversion of a run's buffered metric points to chunks, and of those to the transactions of layouts 1 and 2."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from operator import attrgetter
from typing import Final

import msgspec

from replica.client import Delete, Put
from replica.kv.operations import Simple
from replica.metadata.backend import Backend
from replica.metadata.errors import RunLost
from replica.metadata.lifecycle.records import Header
from replica.metadata.metrics.points import CHUNK_POINTS
from replica.metadata.metrics.rows import Chunk
from replica.metadata.metrics.summaries import WriterSummary, merge_summaries, summarize
from replica.metadata.model import Point
from replica.metadata.storage.codec import encode
from replica.metadata.storage.keys import WINDOW_STEPS, hexadecimal
from replica.metadata.storage.reads import ReadSet
from replica.metadata.tracking.records import Points

WRITES_MAX: Final = 244
"""Operations in one transaction, in addition to the cursor and the run's conditions."""

METRIC_WRITES: Final = 8
"""Operations for a metric besides its chunks: its summary, compared and written, and six for its index entries."""

_step: Final = attrgetter("step")
_written = msgspec.msgpack.Decoder(WriterSummary)


def with_absolute_step(record: Points, header: Header) -> Points:
    """Resolve a default step that was logged before the attempt reached the store. Raises `RunLost`."""
    if not record.relative:
        return record
    if header.attempt is None or header.attempt.first_step is None:
        raise RunLost(f"a later attempt of execution {header.id} has taken the default steps of this one")
    return Points(header.attempt.first_step + record.step, record.time_ms, record.values)


def to_chunks(records: Sequence[Points], skip: int) -> Iterator[Chunk]:
    """Cut points into chunks, leaving out the first ``skip``.

    The order, by metric as first logged and then by step, is part of the spool format: a cursor counts points in it.
    """
    metrics: dict[str, list[Point]] = {}
    for record in records:
        for name, value in record.values.items():
            metrics.setdefault(name, []).append(Point(record.step, value, record.time_ms))
    for name, points in metrics.items():
        points.sort(key=_step)
        rest, skip = points[skip:], max(0, skip - len(points))
        for _, window in groupby(rest, key=lambda each: each.step // WINDOW_STEPS):
            in_window = list(window)
            for at in range(0, len(in_window), CHUNK_POINTS):
                yield name, in_window[at : at + CHUNK_POINTS]


def split(chunks: Iterable[Chunk]) -> Iterator[list[Chunk]]:
    """Group chunks into transactions that have space for their summaries and index entries."""
    group: list[Chunk] = []
    writes = 0
    for name, points in chunks:
        if writes + 1 + METRIC_WRITES > WRITES_MAX:
            yield group
            group, writes = [], 0
        writes += 1 if group and group[-1][0] == name else 1 + METRIC_WRITES
        group.append((name, points))
    if group:
        yield group


async def writes_for(backend: Backend, run: int, writer: int, chunks: Sequence[Chunk]) -> tuple[ReadSet, list[Simple]]:
    """Return the summaries that were read, which may be stale, and the writes that append chunks to them."""
    keys = backend.keys
    names = list(dict.fromkeys(name for name, _ in chunks))
    items = await backend.db.fetch_nearby([keys.summary(run, name, writer) for name in names])
    read_set = ReadSet()
    before: dict[str, WriterSummary] = {}
    for name, item in zip(names, items, strict=True):
        read_set.add_key(keys.summary(run, name, writer), item)
        if item is not None:
            stored = _written.decode(item.value)
            before[name] = msgspec.structs.replace(stored, revision=stored.revision or item.mod_revision)
    after = dict(before)
    writes: list[Simple] = []
    for name, points in chunks:
        key = keys.metric(run, name, points[0].step // WINDOW_STEPS) + hexadecimal(await backend.db.serial())
        writes.append(Put(key, encode(points)))
        new = summarize(name, points)
        after[name] = merge_summaries(after[name], new) if name in after else new
    for name in names:
        old, new_entries = (
            backend.summaries.index_entries(run, writer, before.get(name)),
            backend.summaries.index_entries(run, writer, after[name]),
        )
        writes.append(Put(keys.summary(run, name, writer), encode(after[name])))
        writes += [Put(key, b"") for key in new_entries if key not in old]
        writes += [Delete(key) for key in old if key not in new_entries]
    return read_set, writes

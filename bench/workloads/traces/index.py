"""Validates a trace in one pass, and keeps its calls as fixed-size records in an anonymous temporary file.

Keys become numbers, as in every other workload. So they stay under the run's prefix, and can be sampled, preloaded and
removed. Memory grows with the distinct keys, and not with the calls.
"""

from __future__ import annotations

import os
import struct
import tempfile
import weakref
from collections import Counter
from collections.abc import Iterable, Iterator
from functools import lru_cache, partial
from hashlib import sha256
from itertools import groupby, islice
from math import inf
from pathlib import Path
from typing import Final

import numpy as np

from bench.workloads.traces.formats import TracedCall, TraceError, TraceReader
from replica.files.textfiles import TextFileError

RECORD: Final = struct.Struct("<dIIBB")
"""The time in seconds from the first call, the key, the value's size, and positions in `KINDS` and in the regions."""

KINDS: Final = ("read", "write", "delete", "add")

CHUNK_RECORDS: Final = 4096
KEYS_MAX: Final = 10_000_000
REGIONS_MAX: Final = 64


class RecordFile:
    """An append-only file of `RECORD`, which disappears with this object or its process."""

    def __init__(self) -> None:
        self._file = tempfile.TemporaryFile()  # noqa: SIM115 - closed by the finalizer
        weakref.finalize(self, self._file.close)
        self.size_bytes = 0

    def append(self, data: bytes) -> None:
        """Add encoded records."""
        self.size_bytes += self._file.write(data)

    def read(self, first: int, count: int) -> bytes:
        """Return up to ``count`` encoded records."""
        self._file.flush()
        return os.pread(self._file.fileno(), count * RECORD.size, first * RECORD.size)

    def chunks(self) -> Iterator[bytes]:
        """Yield all encoded records."""
        for first in range(0, self.size_bytes // RECORD.size, CHUNK_RECORDS):
            yield self.read(first, CHUNK_RECORDS)

    def __iter__(self) -> Iterator[tuple[float, int, int, int, int]]:
        for chunk in self.chunks():
            yield from RECORD.iter_unpack(chunk)


class TraceIndex:
    """The calls of a trace, and their totals. ``sizes`` are the sizes that a written value may have."""

    def __init__(self, reader: TraceReader, sizes: range) -> None:
        self.records = RecordFile()
        self.kinds: Counter[str] = Counter()
        self.regions: Counter[str] = Counter()
        self.written_bytes = self.padded = self.distinct_times = 0
        self.largest_bytes = sizes.start
        self.span_s = 0.0
        uses = self._store(_validated(reader, sizes), sizes.start, reader)
        self.keys = len(uses)
        self.hottest_key = max(range(len(uses)), key=uses.__getitem__)
        self.omissions, self.was_preloaded = reader.omissions, reader.was_preloaded
        digest = sha256(repr(list(self.regions)).encode())
        for chunk in self.records.chunks():
            digest.update(chunk)
        self.digest = digest.hexdigest()[:16]

    def _store(self, calls: Iterable[TracedCall], size_min: int, reader: TraceReader) -> list[int]:
        """Write the records, and return how often each key is used."""
        keys: dict[str, int] = {}
        regions: dict[str, int] = {}
        uses: list[int] = []
        first_s = inf
        for call in calls:
            key, region = keys.setdefault(call.key, len(keys)), regions.setdefault(call.region, len(regions))
            if key >= KEYS_MAX or region >= REGIONS_MAX:
                raise reader.error(call.line, f"a trace may have {KEYS_MAX:,} keys and {REGIONS_MAX} regions at most")
            first_s = min(first_s, call.time_s)
            self.distinct_times += not uses or call.time_s - first_s > self.span_s
            self.span_s = call.time_s - first_s
            if key == len(uses):
                uses.append(0)
            uses[key] += 1
            size_bytes = max(size_min, call.size_bytes) if call.kind == "write" else 0
            self.padded += size_bytes > call.size_bytes
            self.written_bytes += size_bytes
            self.largest_bytes = max(self.largest_bytes, size_bytes)
            self.kinds[call.kind] += 1
            self.regions[call.region] += 1
            self.records.append(RECORD.pack(self.span_s, key, size_bytes, KINDS.index(call.kind), region))
        if not uses:
            raise reader.error(1, "no call that can be replayed follows the header")
        return uses

    def times_s(self, tick_s: float) -> Iterator[float]:
        """Yield each call's time. Calls with the same time are spread over a tick, but never past the next time."""
        time_s, count = 0.0, 0
        for next_s, group in groupby(record[0] for record in self.records):
            for position in range(count):
                yield time_s + min(tick_s, next_s - time_s) * position / count
            time_s, count = next_s, sum(1 for _ in group)
        for position in range(count):
            yield time_s + tick_s * position / count


def _validated(reader: TraceReader, sizes: range) -> Iterator[TracedCall]:
    latest_s = -inf
    for call in reader.calls():
        if call.time_s < latest_s:
            raise reader.error(call.line, "its time is earlier than the previous call's: sort the file by time")
        if call.kind == "write" and call.size_bytes >= sizes.stop:
            raise reader.error(call.line, f"a value of {call.size_bytes:,} bytes exceeds the limit of {sizes[-1]:,}")
        latest_s = call.time_s
        yield call


def index_trace(path: str, sizes: range, *, skip_unsupported: bool) -> TraceIndex:
    """Return the index of a file. Every run of a suite asks, so it is cached until the file changes.

    Raises `TraceError`.
    """
    try:
        status = Path(path).stat()
        return _index(path, sizes, skip_unsupported, (status.st_ino, status.st_size, status.st_ctime_ns))
    except TextFileError as error:
        raise TraceError(str(error)) from None
    except OSError as error:
        raise TraceError(f"{path} cannot be loaded: {error.strerror}") from None


def _count_lines(path: str) -> int:
    with Path(path).open("rb") as file:
        return 1 + sum(block.count(b"\n") for block in iter(partial(file.read, 1 << 16), b""))


def _has_too_many(keys: Iterable[str]) -> bool:
    """Return True if the keys have more than `KEYS_MAX` distinct hashes. This takes far less than indexing them."""
    hashes, step = map(hash, keys), 1 + KEYS_MAX // 16
    seen, count = np.empty(KEYS_MAX + step, np.int64), 0
    while True:
        batch = np.fromiter(islice(hashes, step), np.int64)
        seen[count : count + len(batch)] = batch
        count += len(batch)
        if count > KEYS_MAX:
            filled = seen[:count]
            filled.sort()
            is_new = np.append(True, filled[1:] != filled[:-1])
            if (count := int(is_new.sum())) > KEYS_MAX:
                return True
            seen[:count] = filled[is_new]
        if len(batch) < step:
            return False


@lru_cache(maxsize=16)
def _index(path: str, sizes: range, skip_unsupported: bool, _version: tuple[int, ...]) -> TraceIndex:
    if _count_lines(path) > KEYS_MAX and _has_too_many(TraceReader(path, skip_unsupported=skip_unsupported).keys()):
        raise TraceError(f"{path} has more than {KEYS_MAX:,} distinct keys: sample it by key, or cut it")
    return TraceIndex(TraceReader(path, skip_unsupported=skip_unsupported), sizes)

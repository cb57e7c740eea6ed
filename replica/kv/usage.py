"""Measures the keys, live bytes and history of an interval by prefix, a page at a time (`MeasureUsage`).

It reads the ``history`` table itself, because no index has the old versions. Sizes are those of keys and values, as for
quotas, without the overhead of storage. What garbage collection has not removed yet counts as history, so two replicas
may differ in that figure.
"""

from __future__ import annotations

from typing import Final

from .history import History
from .layout import REVISION_BYTES, decode_records, escape, keys_of
from .operations import SYSTEM_PREFIX, MeasureUsage, UsageMeasured
from .steps import SCANNED_KEYS_PER_COST, Steps

PAGE_COST: Final = 4096
"""A page ends after about this much work (`replica.kv.steps`)."""

PAGE_BYTES_MAX: Final = 1 << 20
"""It also ends when its prefixes have this many bytes."""

SEPARATOR: Final = b"/"


def group_of(key: bytes, start: int, depth: int) -> bytes:
    """Return the longest prefix of ``key`` that ends with one of the first ``depth`` separators after ``start``."""
    for _ in range(depth):
        if (found := key.find(SEPARATOR, start)) < 0:
            break
        start = found + 1
    return key[:start]


def measure_usage(history: History, operation: MeasureUsage) -> Steps[UsageMeasured]:
    """Measure one page, as of the revision at its first step."""
    revision, meter = history.revision, history.meter
    low, high = max(escape(operation.first), operation.resume and operation.resume + b"\x00"), escape(operation.last)
    groups: dict[bytes, list[int]] = {}
    # The record prefix of the last key whose version at the revision has been seen. Its other records are older.
    resolved = operation.resume[:-REVISION_BYTES]
    cost = size = 0
    with history.pinned(revision):
        yield from history.flush_versions(operation.first, operation.last)
        while records := history.read_records(low, high):
            for (record_key, _), key, versions in zip(records, keys_of(records), decode_records(records), strict=True):
                sizes = [(count, len(key) + len(value)) for at, _, count, _, value in versions if at <= revision]
                meter.records += 1 + len(versions) // SCANNED_KEYS_PER_COST
                if sizes and not key.startswith(SYSTEM_PREFIX):
                    prefix = group_of(key, operation.start, operation.depth)
                    if (group := groups.get(prefix)) is None:
                        group = groups[prefix] = [0, 0, 0]
                        size += len(prefix)
                    if record_key[:-REVISION_BYTES] != resolved and sizes[-1][0]:
                        group[0] += 1
                        group[1] += sizes[-1][1]
                        group[2] -= sizes[-1][1]
                    group[2] += sum([each for _, each in sizes])
                resolved = record_key[:-REVISION_BYTES] if sizes else resolved
            meter.bytes += sum([len(record_key) + len(data) for record_key, data in records])
            cost += meter.cost
            yield meter.take()
            low = records[-1][0] + b"\x00"
            if (cost >= PAGE_COST or size >= PAGE_BYTES_MAX) and resolved == records[-1][0][:-REVISION_BYTES]:
                return _result(revision, groups, records[-1][0])
    return _result(revision, groups, b"")


def _result(revision: int, groups: dict[bytes, list[int]], resume: bytes) -> UsageMeasured:
    rows = tuple((prefix, keys, live, history) for prefix, (keys, live, history) in groups.items())
    return UsageMeasured(revision, rows, resume)

"""Applies the operations that set, remove, count and list quotas (`replica.kv.quotas`).

The data that a new quota finds is counted in pages, one per command, so that other commands are applied in between.
`SetQuota` counts the first page, and the leader proposes `CountQuota` for the others. A page ends at a number of keys
or bytes that is the same on every replica, so the quota comes into force at one position of the log.
"""

from __future__ import annotations

from typing import Final

from . import ranges
from .auth.records import KeyRanges
from .history import History
from .operations import (
    QUOTAS_MAX,
    SYSTEM_PREFIX,
    AnyResult,
    CountQuota,
    Failed,
    Failure,
    MeasureUsage,
    QuotaRead,
    QuotasListed,
    RemoveQuota,
    SetQuota,
    prefix_end,
)
from .quotas import QuotaRecord
from .steps import WAIT, Steps
from .usage import measure_usage

COUNTED_KEYS_MAX: Final = 1024
COUNTED_BYTES_MAX: Final = 4 << 20
"""With the limit on keys, ends a page after about 10 ms of CPU time."""


def read_quotas(history: History, operation: QuotaRead) -> Steps[AnyResult]:
    """Answer a read of quotas or usage."""
    if isinstance(operation, MeasureUsage):
        return (yield from measure_usage(history, operation))
    while history.writing:  # the usage would be that of half a write
        yield WAIT
    interval = KeyRanges.union([(operation.first, operation.last)])
    records = history.quotas.in_order()
    history.meter.records += len(records) // 4
    listed = [record.describe() for record in records if interval.covers(record.prefix, prefix_end(record.prefix))]
    return QuotasListed(history.revision, tuple(listed))


def change_quotas(history: History, operation: SetQuota | RemoveQuota | CountQuota) -> Steps[AnyResult]:
    """Apply a change. The result lists the quota that it concerned, if there was one."""
    quotas = history.quotas
    history.index_queued_puts()
    record: QuotaRecord | None
    match operation:
        case SetQuota(prefix, limit_bytes):
            if prefix.startswith(SYSTEM_PREFIX):
                return Failed(history.revision, Failure.INVALID, "system keys have no quota; nothing was changed")
            if prefix not in quotas.records and len(quotas.records) >= QUOTAS_MAX:
                return Failed(history.revision, Failure.INVALID, f"there are {QUOTAS_MAX} quotas; nothing was changed")
            record = quotas.records.get(prefix) or QuotaRecord(prefix, limit_bytes)
            if record.limit_bytes != limit_bytes:
                record.limit_bytes, record.lowest_bytes = limit_bytes, record.used_bytes
            yield from _count_page(history, record)
            quotas.records[prefix] = record
        case RemoveQuota(prefix):
            record = quotas.records.pop(prefix, None)
        case CountQuota():
            if (record := quotas.next_to_count) is not None:
                yield from _count_page(history, record)
    quotas.reindex()
    history.meter.records += len(quotas.records)
    return QuotasListed(history.revision, () if record is None else (record.describe(),))


def _count_page(history: History, record: QuotaRecord) -> Steps[None]:
    if record.cursor is None:
        return
    keys = size = 0
    for first, last in record.keys.intersection(KeyRanges((record.cursor,))).intervals:
        scan = ranges.Scan(history, first, last, history.revision)
        while items := (yield from scan.items()):
            for item in items:
                if keys >= COUNTED_KEYS_MAX or size >= COUNTED_BYTES_MAX:
                    record.used_bytes += size
                    record.cursor = item.key
                    return
                keys += 1
                size += len(item.key) + len(item.value)
    record.used_bytes += size
    record.lowest_bytes, record.cursor = record.used_bytes, None

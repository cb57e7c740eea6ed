"""Quotas: replicated limits on the bytes of the live keys and values under a prefix.

A quota covers the keys with its prefix and their protected counterparts, so that a team's quota bounds all that the
team can write. It never covers system keys. Quotas may overlap, and a write must fit each of them. What decides is an
operation's net growth within the quota, so one that adds nothing there always passes.

A new quota is *counted* first, one page per command (`replica.kv.quota_operations`). Until then it covers only the keys
before its cursor, and refuses nothing.

Deleting metadata has to write before it can free anything. A `ReclaimingTransaction` may therefore exceed a quota by
its `allowance_bytes`. Above a lowered quota, the allowance starts from the lowest usage since the quota was set.

`replica.kv.history` charges every change, and that of a plain put only when it indexes it. `Quotas.has_headroom` spares
most writes the exact check. It may answer differently on two replicas, and so must never decide a result.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Final, TypeAlias

import msgspec

from .auth.records import ALL_KEYS, PROTECTED_PREFIX, KeyRanges
from .layout import META, decode_record
from .operations import QUOTAS_MAX, SYSTEM_PREFIX, KeyValue, Quota, ReclaimingTransaction, prefix_end
from .store import Reader, Store

KEY: Final = b"quotas"
"""The record in ``meta``. A store without quotas has none."""

ALLOWANCE_BYTES_MIN: Final = 2 << 20

NEARLY_FULL_BYTES: Final = 256 << 10
"""Every write under a quota with less free space takes the exact check."""

HEADROOM_BYTES_MAX: Final = 16 << 20
"""The headroom is computed again after this many bytes at the latest, so that freed space is noticed."""

_CLIENT_KEYS: Final = KeyRanges((b"", SYSTEM_PREFIX, prefix_end(SYSTEM_PREFIX)))


class QuotaRecord(msgspec.Struct, array_like=True, eq=False):
    """The replicated state of one quota."""

    prefix: bytes
    limit_bytes: int
    used_bytes: int = 0
    lowest_bytes: int = 0
    """The lowest usage that a `ReclaimingTransaction` has met since the limit was set."""
    cursor: bytes | None = b""
    """The key at which counting continues; None once the quota is in force."""

    @property
    def keys(self) -> KeyRanges:
        """The keys that the quota limits."""
        return _keys_under(self.prefix)

    @property
    def counted_keys(self) -> KeyRanges:
        """The keys that ``used_bytes`` includes."""
        if self.cursor is None:
            return self.keys
        return self.keys.intersection(KeyRanges((b"", self.cursor))) if self.cursor else KeyRanges()

    def has_space_for(self, growth: int, reclaiming: ReclaimingTransaction | None = None) -> bool:
        """Return True if a write that adds data may leave the usage ``growth`` above its present value."""
        ceiling = self.limit_bytes
        if reclaiming is not None:
            allowance = allowance_bytes(self.limit_bytes)
            ceiling = max(ceiling, self.lowest_bytes) + (allowance if reclaiming.is_permanent else allowance // 2)
        return self.cursor is not None or self.used_bytes + growth <= ceiling

    def describe(self) -> Quota:
        """Return the quota as clients see it."""
        return Quota(self.prefix, self.limit_bytes, self.used_bytes, self.cursor is not None)

    def refusal(self, growth: int) -> str:
        """Return why a write does not fit. It omits the usage, which the writer may not see."""
        name = repr(self.prefix).removeprefix("b") if self.prefix else "the whole store"
        return f"the quota of {self.limit_bytes} bytes for {name} has no space for {growth} more bytes"


@lru_cache(maxsize=QUOTAS_MAX)
def _keys_under(prefix: bytes) -> KeyRanges:
    intervals = [(each, prefix_end(each)) for each in (prefix, PROTECTED_PREFIX + prefix)]
    return KeyRanges.union(intervals).intersection(_CLIENT_KEYS)


def allowance_bytes(limit_bytes: int) -> int:
    """Return by how much the deletion of metadata may exceed a quota."""
    return max(ALLOWANCE_BYTES_MIN, limit_bytes // 10)


Growth: TypeAlias = dict[QuotaRecord, int]
"""The bytes that a write adds under each quota."""

_decoder: Final = msgspec.msgpack.Decoder(list[QuotaRecord])


class Quotas:
    """The quotas of one history, and the index that finds those of a key."""

    def __init__(self, charge_deferred: Callable[[], None] = lambda: None) -> None:
        """``charge_deferred`` charges the writes that have been accepted but not charged yet."""
        self._charge_deferred = charge_deferred
        self.records: dict[bytes, QuotaRecord] = {}
        """By prefix. Call `reindex` after changing it, a limit or a cursor."""
        self._saved = b""
        self.reindex()

    def load(self, store: Reader) -> None:
        """Read the quotas from the store. Raises `CorruptState`."""
        self._saved = store.get(META, KEY) or b""
        records = decode_record(_decoder, META, KEY, self._saved) if self._saved else []
        self.records = {record.prefix: record for record in records}
        self.reindex()

    def save(self, store: Store) -> None:
        """Write the quotas to the store's open transaction."""
        if (data := self.canonical()) != self._saved:
            if data:
                store.put(META, KEY, data)
            else:
                store.delete(META, KEY)
            self._saved = data

    def canonical(self) -> bytes:
        """Return the state as bytes, for the store and the digest; empty if there is no quota."""
        return msgspec.msgpack.encode(self.in_order()) if self.records else b""

    def in_order(self) -> list[QuotaRecord]:
        """Return the quotas in the order of their prefixes, with every accepted write charged."""
        if self.records:
            self._charge_deferred()
        return [self.records[prefix] for prefix in sorted(self.records)]

    @property
    def next_to_count(self) -> QuotaRecord | None:
        """The first of the quotas that are not in force yet."""
        waiting = [record for record in self.records.values() if record.cursor is not None]
        return min(waiting, key=lambda record: record.prefix, default=None)

    def reindex(self) -> None:
        """Cut the key space into segments, in each of which all keys have the same quotas."""
        self._keys = {self.records[prefix]: self.records[prefix].counted_keys for prefix in sorted(self.records)}
        self._bounds = bounds = sorted({bound for keys in self._keys.values() for bound in keys.bounds})
        self._segments: list[list[QuotaRecord]] = [[] for _ in range(len(bounds) + 1)]
        for record, keys in self._keys.items():
            for first, last in keys.intervals:
                end = bisect_left(bounds, last) + 1 if last else None
                for segment in self._segments[bisect_right(bounds, first) : end]:
                    segment.append(record)
        self._headroom = -1
        """The bytes that may still be written to ``_roomy_keys`` without exceeding any quota."""
        self._roomy_keys = ALL_KEYS
        """The keys of no nearly full quota."""

    def covering(self, key: bytes) -> Sequence[QuotaRecord]:
        """Return the quotas that count a key, in the order of their prefixes."""
        return self._segments[bisect_right(self._bounds, key)]

    def charge(self, key: bytes, growth: int) -> None:
        """Count a change in the size of a key and its value."""
        for record in self._segments[bisect_right(self._bounds, key)]:
            record.used_bytes += growth

    def has_headroom(self, keys: Sequence[bytes], size: int) -> bool:
        """Return True if ``size`` more bytes under these keys surely fit. Every write that may grow must call it."""
        if size > self._headroom:
            self._measure_headroom()
        self._headroom -= size
        return self._headroom >= 0 and (self._roomy_keys is ALL_KEYS or self._roomy_keys.contains_all(keys))

    def has_headroom_for(self, draft: Mapping[bytes, KeyValue | None], operation: object) -> bool:
        """Like `has_headroom`, for an operation's write set."""
        size = 0
        for item in draft.values():
            if item is not None:
                size += len(item.key) + len(item.value)
        if not size:
            return True
        if type(operation) is ReclaimingTransaction:
            self._note_lowest_usage()
        if size <= self._headroom and self._roomy_keys is ALL_KEYS:  # the usual case needs no list of the keys
            self._headroom -= size
            return True
        return self.has_headroom([key for key, item in draft.items() if item is not None], size)

    def _measure_headroom(self) -> None:
        self._charge_deferred()
        self._headroom = HEADROOM_BYTES_MAX
        nearly_full: list[tuple[bytes, bytes]] = []
        for record, keys in self._keys.items():
            if (free := record.limit_bytes - record.used_bytes) < NEARLY_FULL_BYTES:
                nearly_full += keys.intervals
            elif free < self._headroom:
                self._headroom = free
        bounds = KeyRanges.union(nearly_full).bounds
        complement = bounds[1:] if bounds[:1] == (b"",) else (b"", *bounds)
        self._roomy_keys = KeyRanges(complement) if bounds else ALL_KEYS

    def add_growth(self, growth: Growth, changes: Iterable[tuple[bytes, int]]) -> Growth:
        """Add to ``growth`` the changes, each a key with the bytes that it gains. Returns ``growth``."""
        for key, size in changes:
            for record in self.covering(key):
                growth[record] = growth.get(record, 0) + size
        return growth

    def _note_lowest_usage(self) -> None:
        """Lower each quota's ``lowest_bytes``. Only a `ReclaimingTransaction` raises a usage that is above its limit,
        so a call before each of those sees every low point.
        """
        for record in self.records.values():
            record.lowest_bytes = min(record.lowest_bytes, record.used_bytes)


def find_exceeded(
    growth: Mapping[QuotaRecord, int], reclaiming: ReclaimingTransaction | None = None
) -> QuotaRecord | None:
    """Return a quota in force that refuses this growth: of several, that with the last prefix, so the innermost."""
    exceeded = [record for record, size in growth.items() if size > 0 and not record.has_space_for(size, reclaiming)]
    return max(exceeded, key=lambda record: record.prefix) if exceeded else None

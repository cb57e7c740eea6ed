"""The multi-version (MVCC) key store: keeps every write of every key until it is compacted.

A *version* is one write of a key: revision, create revision, version number, lease and value. A write appends a version
to the key's list in memory, and the key to the change log. A key's *pending* versions go to the store together as one
record, at the latest at commit, so a key overwritten a hundred times between commits costs one insertion. A large
backlog is written a few keys at a time, to keep iterations short.

Most writes are plain (unconditional) puts, whose result is just a revision. They are only queued. `run_deferred`
indexes them by key after the replies are sent, or a reader does so first. They are then pending, and become versions
only when needed, all of a key's at once.

The lists are also a cache, so a put to a recently used key does not touch the store. All versions after a list's first
are pending, and the key's plain puts follow them. Two invariants hold:

- A cached key's newest write is its last plain put, or else its last cached version (or was, for a tombstone that has
  been collected).
- *A key with anything pending is in the cache.*

So a reader finds every version in the key's list or in the store, and never has to flush. What is cached, and how
versions are grouped into records, is invisible to clients and may differ between replicas.

A write of many keys runs in steps (`replica.kv.steps`) and takes its revision in the last one. Until then readers see
the previous revision. Ranges are read through the range index (`replica.kv.ranges`), and `replica.kv.garbage` frees
compacted versions. Every change of a key's size is charged to its quotas (`replica.kv.quotas`).
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import chain, compress, filterfalse, islice, repeat
from typing import Any, Final, TypeAlias, cast

from .change_log import ChangeLog
from .chunks import take_chunk
from .features import BASE_LEVEL
from .garbage import GarbageCollector
from .history_origin import HistoryOrigin
from .history_records import as_records, encode_tombstone, newest_versions, record_at, up_to, version_at
from .layout import (
    HISTORY,
    NEWEST,
    REVISION_BYTES,
    CorruptState,
    Version,
    decode_records,
    prefix_of,
    record_keys,
)
from .leases import Leases
from .operations import SYSTEM_PREFIX, AnyOperation, KeyValue, Put, prefix_end
from .plain_puts import PlainPuts, PutsByKey
from .quotas import Growth, Quotas
from .range_index import RangeIndex
from .steps import COST_BYTES, STEP_RECORDS, CostMeter, Steps, finish
from .store import MeteredStore, Store

CACHED_KEYS_MAX: Final = 1 << 16
"""Keys in the cache; one batch may exceed it. When it is full, the oldest eighth is evicted."""

CACHED_VALUE_BYTES_MAX: Final = 1024
"""For larger values only the metadata is cached."""

QUEUED_PUTS_MAX: Final = 4096
"""Plain puts that may wait to be indexed by key."""

UNCACHED_PUTS_MAX: Final = 256
"""The same limit while puts miss the cache, since each miss costs a lookup."""

PREFETCHED_PUTS_MIN: Final = 16
"""While puts miss the cache, this many are looked up together, which skips the layers that hold none of them."""

SORTED_PUTS_MIN: Final = 2048
"""While puts hit the cache, `run_deferred` waits for this many. That halves their cost, and delays the first reader by
at most a millisecond or two.
"""

PENDING_KEYS_MAX: Final = 4096
"""Above this many pending keys, `run_deferred` flushes them all incrementally. Above twice as many, the next command
waits (backpressure).
"""

PENDING_BYTES_MAX: Final = 7 << 19
"""The same limit for the size of pending versions, estimated from their commands."""

FLUSH_STEP_KEYS_MAX: Final = 64
FLUSH_STEP_BYTES_MAX: Final = 64 << 10
"""With the key limit, bounds one `run_deferred` to about half a millisecond, which the next request may have to
wait.
"""


BATCH_KEYS_MAX: Final = 1024
"""When a batch of the change log has this many keys, the next command starts a new one."""

CachedVersion: TypeAlias = tuple[int, int, int, int, bytes | int]
"""A `Version` that has only the length of a value that is too large to cache."""

Draft: TypeAlias = Mapping[bytes, KeyValue | None]
"""Writes that are to share one revision, by key; None deletes."""

_CACHED_PUTS_PER_COST: Final = 32

_SYSTEM_END: Final = prefix_end(SYSTEM_PREFIX)

_ABSENT: Final[Version] = (0, 0, 0, 0, b"")
"""The version of a key that was never written."""


class History:
    """All versions of all keys between ``compacted`` and ``revision``.

    A plain put passes through four places, and other writes start at the third:

        _queued  ->  _plain  ->  the key's list in _cache  ->  the store
        by revision  by key      as a version                  as a record

    Invariant: of two writes of one key, the newer is never further along. So `_queued` is emptied before a key is
    looked up, and a key's plain puts become versions before another version is added to its list. Only keys that
    are not cached go straight to the store: system keys, and those of a large deletion.
    """

    def __init__(self, store: Store, leases: Leases) -> None:
        """``leases`` is updated as keys are attached to and detached from leases."""
        self._store = store
        self.leases = leases
        self.feature_level = BASE_LEVEL
        """The replicated feature level (`replica.kv.features`)."""
        self.quotas = Quotas(self.index_queued_puts)
        self.meter = CostMeter()
        if isinstance(store, MeteredStore):
            store.charge_to(self.meter)
        self.reset(0, 0, 0)

    def reset(self, revision: int, compacted: int, gc_floor: int, origin: HistoryOrigin | None = None) -> None:
        """Drop all in-memory state and continue from the store's contents."""
        self.revision = revision
        self.compacted = compacted
        self.garbage = GarbageCollector(self._store, self.meter, gc_floor)
        self._loaded_compacted = compacted
        """The store may be from the middle of a batch of garbage collection, which can reach this far."""
        self.index = RangeIndex(self._store, self.meter, revision)
        self.writing = False
        """A write of many keys is under way: leases do not match the keys until it has finished."""
        self.origin = origin
        """The start of the history, if the store was restored or recovered from quorum loss."""
        # Each list is in the order of revisions. Its first version needs no write, and all later ones do.
        # A key with nothing pending has a tuple instead, which Python's collector of cycles stops visiting.
        self._cache: dict[bytes, Sequence[CachedVersion]] = {}
        # Keys with pending versions or plain puts. Invariant: `_pending[key] is _cache[key]`, so none is evicted.
        self._pending: dict[bytes, list[CachedVersion]] = {}
        # Each of these keys is pending and has no lease.
        self._plain = PutsByKey(self._before_plain_puts)
        # The pending keys of the current incremental flush, descending, and the number to write per step.
        self._due: list[bytes] = []
        self._flush_step_keys = 0
        # The plain puts at the latest revisions, not yet indexed by key.
        self._queued = PlainPuts([], [])
        self._queue_threshold = 0
        """`run_deferred` indexes the queued puts when there are more than this."""
        self._failure: Exception | None = None
        """The error that keeps the queued puts from being indexed."""
        self._created: list[bytes] = []
        """The keys created by the puts being indexed."""
        self._bytes = 0
        self._changes = ChangeLog(self._store, self.meter, revision)

    # ------------------------------------------------------------------------------------------------------- writing

    def put_plain(self, operations: Sequence[AnyOperation], start: int) -> int:
        """Enqueue the leading plain puts of ``operations[start:]`` that fit. Returns the index after them."""
        done = start
        for operation in islice(operations, start, None) if start else operations:
            if type(operation) is not Put or operation.if_revision is not None or operation.previous or operation.lease:
                break
            key = operation.key
            if key < _SYSTEM_END and key.startswith(SYSTEM_PREFIX):
                break
            done += 1
        if done > start:
            puts = PlainPuts.of(cast("Sequence[Put]", operations[start:done]))
            if self.quotas.records:
                size = sum(map(len, puts.keys)) + sum(map(len, puts.values))
                if not self.quotas.has_headroom(puts.keys, size):
                    puts = self._fitting_puts(puts)
                    done = start + len(puts.keys)
            if done > start:
                self.enqueue_puts(puts)
        return done

    def _fitting_puts(self, puts: PlainPuts) -> PlainPuts:
        """Return the puts before the first one that a quota refuses."""
        self.index_queued_puts()
        growth: Growth = {}
        sizes: dict[bytes, int] = {}
        for index, (key, value) in enumerate(zip(puts.keys, puts.values, strict=True)):
            if covering := self.quotas.covering(key):
                before = sizes[key] if key in sizes else self.size_of(key)
                sizes[key] = size = len(key) + len(value)
                if size != before:
                    self.quotas.add_growth(growth, [(key, size - before)])
                if size > before and not all(record.has_space_for(growth[record]) for record in covering):
                    return PlainPuts(puts.keys[:index], puts.values[:index])
        return puts

    def enqueue_puts(self, puts: PlainPuts) -> None:
        """Assign each put the next revision, and defer the rest of the work. The puts must fit their quotas."""
        queued = self._queued
        queued.keys.extend(puts.keys)
        queued.values.extend(puts.values)
        self.revision += len(puts.keys)
        if self._queue_threshold and puts.keys[-1] not in self._cache:
            self._queue_threshold = 0
        if len(queued.keys) > (QUEUED_PUTS_MAX if self._queue_threshold else UNCACHED_PUTS_MAX):
            self.index_queued_puts()

    @property
    def deferred_done(self) -> bool:
        """Whether `run_deferred` has nothing to do."""
        return len(self._queued.keys) <= self._queue_threshold and not (self._due or self._backlog_exceeds(1))

    def run_deferred(self) -> None:
        """Do one step of deferred work: index the queued puts, or flush part of a large backlog."""
        if len(self._queued.keys) > self._queue_threshold:
            self.index_queued_puts()
        elif self._due or self._backlog_exceeds(1):
            self._flush_some()

    def _backlog_exceeds(self, times: int) -> bool:
        return self._bytes > times * PENDING_BYTES_MAX or len(self._pending) > times * PENDING_KEYS_MAX

    def index_queued_puts(self) -> None:
        """Index the queued puts by key. Required before keys or leases are read. Writes no versions to the store."""
        puts = self._queued
        if not puts.keys:
            return
        if self._failure is not None:
            raise self._failure
        self._queued = PlainPuts([], [])
        try:
            if len(self._cache) > CACHED_KEYS_MAX:
                self._evict()
            first, cached = self.revision - len(puts.keys) + 1, len(self._cache)
            if not self._queue_threshold and len(puts.keys) >= PREFETCHED_PUTS_MIN:
                self._load_many(puts.keys)
            if self.quotas.records:
                self._charge_puts(puts)
            self._plain.add(first, puts)
            for key in self._created:
                self.index.created(key, self._plain[key][0])
            self._created.clear()
        except Exception as error:
            # The caller may only pass the error to a client. Make it sticky, so that nothing is committed.
            self._queued, self._queue_threshold, self._failure = puts, 0, error
            raise
        self._queue_threshold = SORTED_PUTS_MIN if len(self._cache) == cached else 0
        self._changes.add(first, puts.keys)
        self.meter.records += len(puts.keys) // _CACHED_PUTS_PER_COST

    def _charge_puts(self, puts: PlainPuts) -> None:
        """Charge plain puts that are about to be indexed. Only the last one of each key matters."""
        plain, cache, charge = self._plain, self._cache, self.quotas.charge
        for key, value in dict(zip(puts.keys, puts.values, strict=True)).items():
            if earlier := plain[key]:
                growth = len(value) - len(earlier[-1])
            elif (version := cache[key][-1])[2] and type(old := version[4]) is bytes:
                growth = len(value) - len(old)
            else:
                growth = len(key) + len(value) - _size_of(key, version)
            if growth:
                charge(key, growth)

    def _before_plain_puts(self, key: bytes) -> None:
        """Prepare a key for its first pending plain put."""
        versions = self._pending.get(key)
        if versions is None:
            versions = self._pending[key] = self._cache[key] = [*(self._cache.get(key) or self._load(key))]
        _, _, version, leased, _ = versions[-1]
        if leased:
            self.leases.move(key, leased, 0)
            self.leases.end_vacated()
        elif not version:
            self._created.append(key)

    def _versions(self, key: bytes) -> Sequence[CachedVersion]:
        """Return the key's list, with its plain puts converted to versions."""
        versions = self._entry(key)
        if puts := self._plain.get(key):
            _make_versions(self._pending[key], puts)
            puts.clear()
        return versions

    def write(self, draft: Draft) -> Steps[None]:
        """Apply an operation's write set at the next revision, which its items already have."""
        self.index_queued_puts()
        revision, meter = self.revision + 1, self.meter
        uncached: list[bytes] = []
        for key, item in draft.items():
            if len(uncached) == STEP_RECORDS or meter.step_due:
                self.writing = True
                yield from self._delete_uncached(uncached, revision)
                yield meter.take()
                yield from self.backpressure()
            if item is None and self.writing and key not in self._cache:
                uncached.append(key)
                continue
            existed = self._append(key, item, revision)
            if item is None:
                self.index.deleted(key, revision, existed=existed)
            elif not existed:
                self.index.created(key, revision)
        if uncached:
            yield from self._delete_uncached(uncached, revision)
        if self.leases.vacated:
            self.leases.end_vacated()
        self.revision, self.writing = revision, False
        if len(draft) == 1:
            self._changes.add(revision, draft)
        else:
            self._changes.add_shared(revision, draft)

    def _delete_uncached(self, keys: list[bytes], revision: int) -> Steps[None]:
        """Write tombstones straight to the store, and empty ``keys``. A third of the CPU time of one key at a time."""
        leased: list[tuple[bytes, int]] = []
        freed: list[tuple[bytes, int]] = []
        quotas = self.quotas
        done = 0 if len(self.leases) or (quotas.records and any(map(quotas.covering, keys))) else len(keys)
        while done < len(keys):
            found = self.at_many(keys[done:], revision - 1)
            leased += [(item.key, item.lease) for item in found if item is not None and item.lease]
            if quotas.records:
                freed += [(item.key, len(item.key) + len(item.value)) for item in found if item is not None]
            done += len(found)
            yield self.meter.take()
        for key, lease in leased:
            self.leases.move(key, lease, 0)
        for key, size in freed:
            quotas.charge(key, -size)
        self._store.put_many(HISTORY, list(zip(record_keys(keys, revision), repeat(encode_tombstone(revision)))))
        for key in keys:
            self._cache.pop(key, None)  # a reader may have loaded it meanwhile
            self.index.deleted(key, revision, existed=False)
        self.meter.records += len(keys) + len(leased)
        self.meter.bytes += 4 * sum(map(len, keys))
        keys.clear()

    def load(self, items: Iterable[KeyValue]) -> Steps[None]:
        """Add keys with revisions of their own, at or below ``compacted``. The history holds no version of any of them.

        They count as always having been there: they take no revision, and no watch sees them. Their leases must exist.
        """
        self.index_queued_puts()
        for item in items:
            assert item.mod_revision <= self.compacted
            if self.meter.step_due:
                yield self.meter.take()
                yield from self.backpressure()
            self._append(item.key, item, item.mod_revision)
            self.index.live.add(item.key)

    def _append(self, key: bytes, item: KeyValue | None, revision: int) -> bool:
        """Add a pending version, or for None a tombstone. Returns whether the key existed before."""
        if self._queued.keys:
            self.index_queued_puts()
        versions = self._pending.get(key)
        if versions is None:
            versions = self._pending[key] = self._cache[key] = [*(self._cache.get(key) or self._entry(key))]
        elif puts := self._plain.pop(key, None):
            _make_versions(versions, puts)
        _, _, existed, leased, old = versions[-1]
        if self.quotas.records:
            if item is not None and existed and type(old) is bytes:  # the usual case needs no call of `_size_of`
                growth = len(item.value) - len(old)
            else:
                growth = (0 if item is None else len(key) + len(item.value)) - _size_of(key, versions[-1])
            if growth:
                self.quotas.charge(key, growth)
        if item is None:
            versions.append((revision, 0, 0, 0, b""))
        else:
            versions.append((revision, item.create_revision, item.version, item.lease, item.value))
        if versions[-1][3] != leased:
            self.leases.move(key, leased, versions[-1][3])
        self.meter.records += 1
        if key.startswith(SYSTEM_PREFIX):
            self._store_versions([key])  # keys of the system are not cached, so nothing of theirs may be pending
            del self._cache[key]
        return existed > 0

    def pace(self, command_bytes: int) -> bool:
        """Count a command before it is applied. Returns True if `backpressure` has to run first."""
        self._bytes += command_bytes
        if len(self._changes.keys) >= BATCH_KEYS_MAX:
            self._changes.close_batch()
        return self._backlog_exceeds(2)

    def backpressure(self) -> Steps[None]:
        """Flush pending versions while the backlog is over its hard limit."""
        while self._backlog_exceeds(2):
            self._flush_some()
            yield self.meter.take()

    def flush_steps(self) -> Steps[None]:
        """Write what is pending now to the store. Commands may be applied in between, and leave more."""
        yield from self.flush_versions()
        self._changes.flush()
        yield from self.index.flush_steps()

    def flush_versions(self, first: bytes = b"", last: bytes = b"") -> Steps[None]:
        """Like `flush_steps`, for only the versions of ``[first, last)``. An empty ``last`` is the end of all keys."""
        self.index_queued_puts()
        keys = sorted(self._pending)
        keys = keys[bisect_left(keys, first) : bisect_left(keys, last) if last else None][::-1]
        while keys:
            chunk: list[bytes] = []
            size = 0
            while keys and len(chunk) < FLUSH_STEP_KEYS_MAX and size < STEP_RECORDS * COST_BYTES:
                if (versions := self._pending.get(key := keys.pop())) is not None:
                    puts = self._plain.get(key)
                    size += len(puts[-1]) * len(puts) // 2 if puts else _size_of(b"", versions[-1]) * len(versions)
                    chunk.append(key)
            self._store_versions(chunk)
            yield self.meter.take()

    def flush(self) -> None:
        """Write everything pending to the store."""
        self.index_queued_puts()
        self._due.clear()
        if self._pending:
            self._store_versions(sorted(self._pending))
        self._changes.flush()
        self._bytes = 0

    def _flush_some(self) -> None:
        """Write the next few pending keys to the store, in key order.

        Flushing everything at once would stall all replicas at the same time, since they apply the same commands. The
        steps still follow each other closely, because they share store pages.
        """
        if not self._due:
            self.index_queued_puts()
            self._due = sorted(self._pending, reverse=True)
            # Assume that all keys have the same size.
            fitting = len(self._due) * FLUSH_STEP_BYTES_MAX // (self._bytes or 1)
            self._flush_step_keys = max(1, min(fitting, FLUSH_STEP_KEYS_MAX))
            self._bytes = 0
        keys = list(filter(self._pending.__contains__, self._due[: -self._flush_step_keys - 1 : -1]))
        del self._due[-self._flush_step_keys :]
        self._store_versions(keys)
        self._changes.store_closed()

    def _store_versions(self, keys: list[bytes]) -> None:
        """Write these keys' pending versions. The keys ascend, because neighbours share pages."""
        records: list[tuple[bytes, bytes]] = []
        for key in keys:
            versions = self._pending.pop(key)
            if puts := self._plain.pop(key, None):
                _make_versions(versions, puts)
            newest = versions[-1]
            # No value is a length: one is dropped only below, once it has been written. `cast` would be a call per key.
            records += as_records(prefix_of(key), versions[1:])  # type: ignore[arg-type]
            value = newest[4]
            if type(value) is bytes and len(value) > CACHED_VALUE_BYTES_MAX:
                newest = (*newest[:4], len(value))
            self._cache[key] = (newest,)
        self._store.put_many(HISTORY, records)
        self.meter.records += len(records)
        self.meter.bytes += sum([len(data) for _, data in records])

    # ------------------------------------------------------------------------------------------------------- reading

    def latest(self, key: bytes) -> KeyValue | None:
        """Return the key's current item, or None."""
        revision, create, version, lease, value = self._entry(key)[-1]
        if puts := self._plain.get(key):
            return KeyValue(key, puts[-1], create or puts[0], puts[-2], version + len(puts) // 2, 0)
        if revision > self.revision:
            return self.at(key, self.revision)  # the write in progress has already changed this key
        if version == 0:
            return None
        if type(value) is not bytes:
            stored = self._stored(key, revision)
            if stored[0] != revision:
                raise CorruptState(HISTORY, prefix_of(key), f"the version of revision {revision} is missing")
            value = stored[4]
        return KeyValue(key, value, create, revision, version, lease)

    def size_of(self, key: bytes) -> int:
        """Return the bytes of a key and its current value, or 0 if it is absent. No write may be under way."""
        version = self._entry(key)[-1]
        return len(key) + len(puts[-1]) if (puts := self._plain.get(key)) else _size_of(key, version)

    def at(self, key: bytes, revision: int) -> KeyValue | None:
        """Return the key's item at ``revision``, which must not be below ``gc_floor``."""
        if revision == self.revision and not self.writing:
            return self.latest(key)
        return self.at_many([key], revision)[0]

    def at_many(self, keys: list[bytes], revision: int) -> list[KeyValue | None]:
        """Like `at` for several keys, without adding them to the cache. The list ends early where values are large."""
        self.index_queued_puts()
        cache, pending = self._cache, self._pending
        # Of a key with a large value and nothing pending, the cache has nothing that would spare the lookup.
        useful = [key for key in filter(cache.__contains__, keys) if key in pending or type(cache[key][0][4]) is bytes]
        known = {key: version for key in useful if (version := self._cached(key, revision))}
        wanted = [key for key in keys if key not in known] if known else keys
        found = self._store.seek_many(HISTORY, record_keys(wanted, revision), REVISION_BYTES)
        if len(found) < len(wanted):
            keys = keys[: keys.index(wanted[len(found)])]
        records = list(filter(None, found))
        self.meter.records += len(keys)
        self.meter.bytes += sum(map(len, chain.from_iterable(records)))
        versions = [each[-1] if each[-1][0] <= revision else up_to(each, revision) for each in decode_records(records)]
        if len(versions) < len(keys):
            known.update(zip(compress(wanted, found), versions, strict=True))
            versions = [known.get(key, _ABSENT) for key in keys]
        return [
            KeyValue(key, value, create, number, count, lease) if count else None
            for key, (number, create, count, lease, value) in zip(keys, versions, strict=True)
        ]

    def _cached(self, key: bytes, revision: int) -> Version | None:
        """Return the version of a cached key at ``revision``; None if only the store has it, or its value."""
        versions = cast("list[Version]", self._versions(key))
        if versions[0][0] > revision:
            return None
        version = up_to(versions, revision)
        return None if isinstance(cast("CachedVersion", version)[4], int) else version

    def _stored(self, key: bytes, revision: int) -> Version:
        found = record_at(self._store, key, revision)
        self.meter.records += 1
        if found is None:
            return _ABSENT
        self.meter.bytes += len(found[0]) + len(found[1])
        return version_at(*found, revision)

    def read_records(self, low: bytes, high: bytes) -> list[tuple[bytes, bytes]]:
        """Return a step's worth of the stored records with keys in ``[low, high)``; empty only at the end."""
        if high and low >= high:
            return []
        return take_chunk(self._store.scan(HISTORY, low, high), self.meter.step_records)

    def stored_items(self) -> Iterator[KeyValue]:
        """Iterate over all live keys in order, system keys included, without the index. For digests, off the main
        loop.
        """
        self.flush()
        for found in newest_versions(self._store, b""):
            for key, (revision, create, version, lease, value) in found:
                if version:
                    yield KeyValue(key, value, create, revision, version, lease)

    def changes_page(
        self, after: int, skipped: int, until: int, limit: int
    ) -> tuple[list[tuple[int, bytes]], int, int]:
        """See `ChangeLog.page`. The keys of one revision are in the order of their first write."""
        self.index_queued_puts()
        return self._changes.page(after, skipped, until, limit)

    def changes(self, after: int) -> Iterator[tuple[int, bytes]]:
        """Iterate over (revision, key) of every write after ``after``. `has_changes_after` must hold."""
        skipped, until = 0, self.revision
        while after < until:
            writes, after, skipped = self.changes_page(after, skipped, until, BATCH_KEYS_MAX)
            yield from writes

    def has_changes_after(self, revision: int) -> bool:
        """Return True if every write after ``revision`` is still known."""
        floor = self.gc_floor
        return revision >= floor or (revision + 1 == floor and self._changes.holds(floor))

    def written(self, key: bytes, revision: int) -> KeyValue:
        """Return the item that a write listed by `changes` produced; its version is 0 for a deletion."""
        self.index_queued_puts()
        version = self._cached(key, revision) if key in self._cache else None
        number, create, count, lease, value = version or self._stored(key, revision)
        if number != revision and (number or revision > self.gc_floor):  # else its tombstone has been collected
            raise CorruptState(HISTORY, prefix_of(key), f"the version of revision {revision} is missing")
        return KeyValue(key, value, create, revision, count, lease)

    def _entry(self, key: bytes) -> Sequence[CachedVersion]:
        """Return the key's list, which may lack its plain puts."""
        if self._queued.keys:
            self.index_queued_puts()
        versions = self._cache.get(key)
        if versions is None:
            if len(self._cache) >= CACHED_KEYS_MAX:
                self._evict()
            versions = self._load(key)
        return versions

    def prefetch(self, keys: Sequence[bytes]) -> dict[bytes, CachedVersion]:
        """Cache keys in one lookup, which ends early at large values. Returns the cached ones' newest versions."""
        self.index_queued_puts()
        if len(self._cache) >= CACHED_KEYS_MAX:
            self._evict()
        self._load_many(keys)
        cache, plain = self._cache, self._plain
        return {key: (self._versions(key) if key in plain else cache[key])[-1] for key in keys if key in cache}

    def _load_many(self, keys: Sequence[bytes]) -> None:
        """Like `_load` for the keys that are not cached, in one lookup. It ends early at large values."""
        cache, meter = self._cache, self.meter
        wanted = sorted({key for key in keys if key not in cache and not key.startswith(SYSTEM_PREFIX)})
        found = self._store.seek_many(HISTORY, record_keys(wanted, NEWEST), REVISION_BYTES) if wanted else []
        meter.records += len(found)
        for key, record in zip(wanted, found, strict=False):
            if record is None:
                cache[key] = (_ABSENT,)
            else:
                meter.bytes += len(record[0]) + len(record[1])
                cache[key] = (_to_cached(version_at(*record, NEWEST)),)

    def _evict(self) -> None:
        """Evict an eighth of the cache: the oldest keys that have nothing pending."""
        excess = len(self._cache) - CACHED_KEYS_MAX * 7 // 8
        for old in list(islice(filterfalse(self._pending.__contains__, self._cache), excess)):
            del self._cache[old]
        self.meter.records += excess // _CACHED_PUTS_PER_COST

    def _load(self, key: bytes) -> Sequence[CachedVersion]:
        """Look the key up in the store and cache it. The key has no pending versions."""
        versions = (_to_cached(self._stored(key, NEWEST)),)
        if not key.startswith(SYSTEM_PREFIX):
            self._cache[key] = versions
        return versions

    # ---------------------------------------------------------------------------------------------------- compaction

    def compact(self, revision: int) -> None:
        """Make revisions below ``revision`` unreadable. It must be between ``compacted`` and the current revision."""
        assert self.compacted <= revision <= self.revision
        self.compacted = revision

    @property
    def gc_floor(self) -> int:
        """The oldest revision that garbage collection has left intact; at most ``compacted``."""
        return max(self.garbage.floor, self._loaded_compacted)

    @contextmanager
    def pinned(self, revision: int) -> Iterator[None]:
        """Keep ``revision``, which must not be below ``gc_floor``, intact while a read of it is under way."""
        pins = self.garbage.pins
        pins[revision] += 1
        try:
            yield
        finally:
            pins[revision] -= 1
            if pins[revision] <= 0:
                del pins[revision]

    def why_unreadable(self, revision: int) -> str:
        """Explain why ``revision``, which is below ``compacted``, cannot be read."""
        if self.origin is not None and revision < self.origin.revision:
            return "is from before this store was restored from a backup, or recovered without its majority"
        return "has been compacted away"

    def restart_at(self, origin: HistoryOrigin) -> None:
        """Jump to the origin's revision, and make all earlier ones unreadable."""
        assert origin.before == self.revision <= origin.revision
        self.flush()
        self.garbage.pins.clear()  # no client is served until the history has begun
        while self.origin is not None and self.garbage.collected < self.origin.revision:
            self.collect_garbage(BATCH_KEYS_MAX)  # the collector can skip only the latest origin's gap
        self.origin = origin
        self.revision = self.compacted = origin.revision
        self._changes = ChangeLog(self._store, self.meter, origin.revision)

    def skip_to(self, revision: int) -> Steps[None]:
        """Jump to a later revision, after compacting and collecting all earlier ones. Waits for pinned reads."""
        assert revision > self.revision
        self.compacted = self.revision
        while self.garbage.collected < self.compacted:
            yield from self.collect(BATCH_KEYS_MAX)
            yield STEP_RECORDS
        yield from self.flush_steps()
        self.flush()
        self._cache.clear()  # it may hold tombstones that are newer than the keys of a later `load`
        self.garbage.skip(self._changes, revision)
        self.revision = self.compacted = revision
        self._changes = ChangeLog(self._store, self.meter, revision)

    @property
    def has_garbage(self) -> bool:
        """Whether `collect` could remove something now."""
        target, gap = self.garbage.target(self.compacted), self.origin
        return self.garbage.collected < (min(target, gap.before) if gap and target < gap.revision else target)

    def collect_garbage(self, writes: int) -> bool:
        """Run `collect` to its end. Return True if garbage remains."""
        finish(self.collect(writes))
        return self.has_garbage

    def collect(self, writes: int) -> Steps[None]:
        """Remove about ``writes`` compacted writes."""
        garbage = self.garbage
        if garbage.floor == garbage.collected and self.has_garbage:
            target = garbage.target(self.compacted)
            yield from self.flush_steps()
            self._pass_gap()
            if self.origin is not None and garbage.collected < self.origin.revision:
                target = min(target, self.origin.before)
            yield from garbage.begin_batch(self._changes, target, writes)
        yield from garbage.finish_batch()
        self._pass_gap()
        yield from self.index.trim(garbage.collected)

    def _pass_gap(self) -> None:
        """Advance garbage collection over the revisions that were skipped before the origin."""
        garbage, gap = self.garbage, self.origin
        if gap is not None and gap.before <= garbage.collected < gap.revision <= garbage.target(self.compacted):
            garbage.skip(self._changes, gap.revision)


def _make_versions(versions: list[CachedVersion], puts: list[Any]) -> None:
    """Convert a key's plain puts (`PutsByKey`) to versions, and append them."""
    _, create, version, _, _ = versions[-1]
    # A deleted key, like an absent one, has create revision and version 0.
    if len(puts) == 2:
        versions.append((puts[0], create or puts[0], version + 1, 0, puts[1]))
    else:
        values = puts[1::2]
        numbers = range(version + 1, version + 1 + len(values))
        versions += zip(puts[::2], repeat(create or puts[0]), numbers, repeat(0), values, strict=False)


def _to_cached(version: Version) -> CachedVersion:
    return version if len(version[4]) <= CACHED_VALUE_BYTES_MAX else (*version[:4], len(version[4]))


def _size_of(key: bytes, version: CachedVersion) -> int:
    """Return the bytes of a key and the value of this version; 0 for a tombstone."""
    value = version[4]
    return version[2] and len(key) + (value if isinstance(value, int) else len(value))

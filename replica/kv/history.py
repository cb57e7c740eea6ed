"""The revisioned keys on top of a `Store`: every write kept until it is compacted away.

Theory of operation
-------------------
A *version* is one write of a key: revision, create revision, version number, lease, value. A write appends a version to
the list that is kept of its key, and the key to the pending changes. When somebody needs to read in the store, or when
the transaction is committed, each key's pending versions go to the store together, as one record: a key that is
overwritten a hundred times between two commits costs one insertion, not a hundred. Where much is pending before that,
it goes a few keys at a time, so that no turn takes long.

A plain put, which nearly every write is, can be answered before any of that: its answer is its revision. So it is only
taken on. `run_deferred` sorts such puts by key later, when the answers have left, or as soon as somebody looks.
They count as pending from then on, but become versions only when these are needed, all of a key at once.

The lists are a cache, too: the last version in a key's list is its newest, so that a put to a key seen lately touches
the store not at all. What stands behind the first one in a list is pending, and behind that come the key's plain puts.

Two invariants carry the cache: the newest write of every cached key is its last plain put, or else its cached version
(or was: a deletion that has been compacted away), and *a key with anything pending is in the cache*.
Hence a reader finds every version in the key's list or else in the store, and never has to flush. What is cached, when
pending versions are written, and so how they are spread over records, is invisible from outside and may differ between
replicas.

A write of many keys proceeds in steps (`replica.kv.steps`) and takes its revision only with the last one. Until then
readers see the revision before it.

Intervals are read through the range index (`replica.kv.ranges`); `replica.kv.garbage` frees what was compacted.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import chain, compress, filterfalse, islice, repeat
from typing import Any, Final, TypeAlias, cast

from .change_log import ChangeLog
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
from .range_index import RangeIndex
from .steps import COST_BYTES, STEP_RECORDS, CostMeter, Steps, finish
from .store import Store

CACHED_KEYS_MAX: Final = 1 << 16
"""Keys in the cache, but for those of one run; when it is full, the older half goes."""

CACHED_VALUE_BYTES_MAX: Final = 1024
"""Larger values are not kept in the cache, only what is known about them."""

TAKEN_ON_PUTS_MAX: Final = 4096
"""Puts that may wait to be sorted by key."""

UNCACHED_PUTS_MAX: Final = 256
"""The same while puts meet keys that are not cached, each of which costs a lookup."""

SORTED_PUTS_MIN: Final = 2048
"""While puts meet keys that are cached, `run_deferred` waits for so many: together they cost half as much, and still no
more than a millisecond or two to whoever looks first.
"""

PENDING_KEYS_MAX: Final = 4096
"""With more keys that have pending versions, `run_deferred` writes them all to the store, a piece at a time. Beyond
twice as many, the next command waits until they are fewer.
"""

PENDING_BYTES_MAX: Final = 7 << 19
"""The same for the size of all pending versions, judged by the commands they came from."""

RELIEVED_KEYS_MAX: Final = 64
RELIEVED_BYTES_MAX: Final = 64 << 10
"""What one call of `run_deferred` writes, about: half a millisecond of work, which the next request may have to wait
for.
"""

FETCHED_VALUE_BYTES_MAX: Final = 512
"""Of larger values the processor fetches the rest ahead by itself."""

BATCH_KEYS_MAX: Final = 1024
"""When a batch of changes has as many keys, the next command begins another."""

Cached: TypeAlias = tuple[int, int, int, int, bytes | None]
"""A `Version`, but without its value when that is too large to be kept."""

Draft: TypeAlias = Mapping[bytes, KeyValue | None]
"""Writes that are to share one revision, by key; None deletes."""

_CACHED_PUTS_PER_COST: Final = 32

_SYSTEM_END: Final = prefix_end(SYSTEM_PREFIX)

_ABSENT: Final[Version] = (0, 0, 0, 0, b"")
"""What stands for a key that was never written: revision 0, version 0."""


class History:
    """All versions of all keys between ``compacted`` and ``revision``."""

    def __init__(self, store: Store, leases: Leases) -> None:
        """``leases`` is told which keys come to live with a lease, and which no longer do."""
        self._store = store
        self.leases = leases
        self.feature_level = BASE_LEVEL
        """The replicated feature level (`replica.kv.features`)."""
        self.meter = CostMeter()
        self.reset(0, 0, 0)

    def reset(self, revision: int, compacted: int, gc_floor: int, origin: HistoryOrigin | None = None) -> None:
        """Forget everything held in memory and go on from what the store holds."""
        self.revision = revision
        self.compacted = compacted
        self.garbage = GarbageCollector(self._store, self.meter, gc_floor)
        self._loaded_compacted = compacted
        """The store may be from the middle of a batch of garbage collection, which can reach this far."""
        self.index = RangeIndex(self._store, self.meter, revision)
        self.writing = False
        """A write of many keys is under way: leases do not match the keys until it has finished."""
        self.origin = origin
        """Where the history begins, if it goes on from what was left of another."""
        self._cache: dict[bytes, list[Cached]] = {}
        # Keys with pending versions or plain puts, and their lists.
        self._pending: dict[bytes, list[Cached]] = {}
        # Each of these keys is pending, and lives with no lease.
        self._plain = PutsByKey(self._before_plain_puts)
        # Pending keys that are being written a piece at a time, descending, and how many make a piece.
        self._due: list[bytes] = []
        self._piece_keys = 0
        self._due_puts: object = None
        """Holds their plain puts until the last piece has been written (`PutsByKey.take_arrived`)."""
        # The last revisions: plain puts that have got no more than these.
        self._taken_on = PlainPuts([], [])
        self._patience = 0
        """So many of those may wait."""
        self._failure: Exception | None = None
        """Why they cannot be sorted."""
        self._created: list[bytes] = []
        """Keys that the puts being sorted bring into existence."""
        self._bytes = 0
        self._changes = ChangeLog(self._store, self.meter, revision)

    # ------------------------------------------------------------------------------------------------------- writing

    def put_plain(self, operations: Sequence[AnyOperation], start: int) -> int:
        """Take on the plain puts (`replica.kv.plain_puts`) at the front of ``operations[start:]``; returns where they
        end.
        """
        done = start
        for operation in islice(operations, start, None) if start else operations:
            if type(operation) is not Put or operation.if_revision is not None or operation.previous or operation.lease:
                break
            key = operation.key
            if key < _SYSTEM_END and key.startswith(SYSTEM_PREFIX):
                break
            done += 1
        if done > start:
            self.take_on(PlainPuts.of(cast("Sequence[Put]", operations[start:done])))
        return done

    def take_on(self, puts: PlainPuts) -> None:
        """Give each of the puts the next revision; `run_deferred` does the rest."""
        taken_on = self._taken_on
        taken_on.keys.extend(puts.keys)
        taken_on.values.extend(puts.values)
        self.revision += len(puts.keys)
        if self._patience and puts.keys[-1] not in self._cache:
            self._patience = 0
        if len(taken_on.keys) > (TAKEN_ON_PUTS_MAX if self._patience else UNCACHED_PUTS_MAX):
            self.sort_taken_on()

    @property
    def deferred_done(self) -> bool:
        """Is there nothing for `run_deferred` to do now?"""
        return len(self._taken_on.keys) <= self._patience and not (self._due or self._is_much(1))

    def run_deferred(self) -> None:
        """Do a piece of what was put off: sort puts by key, or write pending versions to the store if they are many."""
        if len(self._taken_on.keys) > self._patience:
            self.sort_taken_on()
        elif self._due or self._is_much(1):
            self._relieve()

    def _is_much(self, times: int) -> bool:
        return self._bytes > times * PENDING_BYTES_MAX or len(self._pending) > times * PENDING_KEYS_MAX

    def sort_taken_on(self) -> None:
        """The part of `run_deferred` that whoever looks at keys or leases needs: it costs the store nothing but
        lookups.
        """
        puts = self._taken_on
        if not puts.keys:
            return
        if self._failure is not None:
            raise self._failure
        self._taken_on = PlainPuts([], [])
        try:
            if len(self._cache) > CACHED_KEYS_MAX:
                self._make_room()
            first, cached = self.revision - len(puts.keys) + 1, len(self._cache)
            self._plain.add(first, puts)
            for key in self._created:
                self.index.created(key, self._plain[key][0])
            self._created.clear()
        except Exception as error:
            # Whoever looked may only pass it on to a client. From here on all meet it, and nothing is committed.
            self._taken_on, self._patience, self._failure = puts, 0, error
            raise
        self._patience = SORTED_PUTS_MIN if len(self._cache) == cached else 0
        self._changes.add(first, puts.keys)
        self.meter.records += len(puts.keys) // _CACHED_PUTS_PER_COST

    def _before_plain_puts(self, key: bytes) -> None:
        """The key is about to get a plain put, and has none that waits."""
        versions = self._pending[key] = self._cache.get(key) or self._load(key)
        _, _, version, leased, _ = versions[-1]
        if leased:
            self.leases.move(key, leased, 0)
        elif not version:
            self._created.append(key)

    def _versions(self, key: bytes) -> list[Cached]:
        """The list of the key, with all that was written to it."""
        versions = self._entry(key)
        if puts := self._plain.get(key):
            _make_versions(versions, puts)
            puts.clear()
        return versions

    def write(self, draft: Draft) -> Steps[None]:
        """Apply a draft at the next revision; keys in it carry that revision already."""
        self.sort_taken_on()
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
            if existed and item is None:
                self.index.deleted(key, revision)
            elif item is not None and not existed:
                self.index.created(key, revision)
            elif item is None:
                self.index.created_and_deleted(key, revision)
        if uncached:
            yield from self._delete_uncached(uncached, revision)
        self.revision, self.writing = revision, False
        if len(draft) == 1:
            self._changes.add(revision, draft)
        else:
            self._changes.add_shared(revision, draft)

    def _delete_uncached(self, keys: list[bytes], revision: int) -> Steps[None]:
        """Write tombstones straight to the store, and empty ``keys``. A third of the CPU time of one key at a time."""
        leased: list[tuple[bytes, int]] = []
        done = 0 if len(self.leases) else len(keys)
        while done < len(keys):
            found = self.at_many(keys[done:], revision - 1)
            leased += [(item.key, item.lease) for item in found if item is not None and item.lease]
            done += len(found)
            yield self.meter.take()
        for key, lease in leased:
            self.leases.move(key, lease, 0)
        self._store.put_many(HISTORY, list(zip(record_keys(keys, revision), repeat(encode_tombstone(revision)))))
        for key in keys:
            self._cache.pop(key, None)  # a reader may have loaded it meanwhile
            if self.index.live.discard(key):
                self.index.log.add(-revision, key)
            else:
                self.index.created_and_deleted(key, revision)
        self.meter.records += len(keys) + len(leased)
        self.meter.bytes += 4 * sum(map(len, keys))
        keys.clear()

    def load(self, items: Iterable[KeyValue]) -> Steps[None]:
        """Add keys with revisions of their own, at or below ``compacted``. The history holds no version of any of them.

        They count as always having been there: they take no revision, and no watch sees them. Their leases must exist.
        """
        self.sort_taken_on()
        for item in items:
            assert item.mod_revision <= self.compacted
            if self.meter.step_due:
                yield self.meter.take()
                yield from self.backpressure()
            self._append(item.key, item, item.mod_revision)
            self.index.live.add(item.key)

    def _append(self, key: bytes, item: KeyValue | None, revision: int) -> bool:
        """Add a pending version, or for None a tombstone. Returns whether the key existed before."""
        versions = self._pending[key] = self._versions(key)
        self._plain.pop(key, None)
        _, _, existed, leased, _ = versions[-1]
        if item is None:
            versions.append((revision, 0, 0, 0, b""))
        else:
            versions.append((revision, item.create_revision, item.version, item.lease, item.value))
        if versions[-1][3] != leased:
            self.leases.move(key, leased, versions[-1][3])
        self.meter.records += 1
        if key.startswith(SYSTEM_PREFIX):
            self._store_versions([key])  # keys of the system are not cached, so nothing of theirs may be pending
        return existed > 0

    def pace(self, command_bytes: int) -> bool:
        """Count a command before it is applied. Returns True if `backpressure` has to run first."""
        self._bytes += command_bytes
        if len(self._changes.keys) >= BATCH_KEYS_MAX:
            self._changes.close_batch()
        return self._is_much(2)

    def backpressure(self) -> Steps[None]:
        """Write pending versions to the store while they are far too many, because `run_deferred` has not kept up."""
        while self._is_much(2):
            self._relieve()
            yield self.meter.take()

    def flush_steps(self) -> Steps[None]:
        """Write what is pending now to the store. Commands may be applied in between, and leave more."""
        self.sort_taken_on()
        keys = sorted(self._pending, reverse=True)
        while keys:
            some: list[bytes] = []
            size = 0
            while keys and len(some) < RELIEVED_KEYS_MAX and size < STEP_RECORDS * COST_BYTES:
                if (versions := self._pending.get(key := keys.pop())) is not None:
                    puts = self._plain.get(key)
                    size += len(puts[-1]) * len(puts) // 2 if puts else len(versions[-1][4] or b"") * len(versions)
                    some.append(key)
            self._store_versions(some)
            yield self.meter.take()
        self._changes.flush()
        for _ in range(self.index.live.dirty_blocks):
            if self.meter.step_due:
                yield self.meter.take()
            if self.index.live.dirty_blocks:
                self.index.live.write_oldest()

    def flush(self) -> None:
        """Hand everything pending to the store."""
        self.sort_taken_on()
        self._due.clear()
        if self._pending:
            self._store_versions(sorted(self._pending))
        self._changes.flush()
        self._bytes = 0
        self._due_puts = None
        self._plain.take_arrived()

    def _relieve(self) -> None:
        """Hand a piece of what is pending to the store, going over all its keys in their order.

        Everything at once would hold up the replica for many turns, and all replicas at the same time, for they have
        applied the same. The pieces follow each other closely all the same: they share pages of the store, and their
        memory is free together.
        """
        if not self._due:
            self.sort_taken_on()
            self._due = sorted(self._pending, reverse=True)
            self._due_puts = self._plain.take_arrived()
            # Keys are taken to hold equally much.
            fitting = len(self._due) * RELIEVED_BYTES_MAX // (self._bytes or 1)
            self._piece_keys = max(1, min(fitting, RELIEVED_KEYS_MAX))
            self._bytes = 0
        keys = list(filter(self._pending.__contains__, self._due[: -self._piece_keys - 1 : -1]))
        del self._due[-self._piece_keys :]
        self._store_versions(keys)
        self._changes.store_closed()
        if not self._due:
            self._due_puts = None

    def _store_versions(self, keys: list[bytes]) -> None:
        """Write the pending versions of these keys, which count as pending no more. They ascend: neighbours share
        pages."""
        records: list[tuple[bytes, bytes]] = []
        for key in keys:
            versions = self._pending.pop(key)
            if puts := self._plain.pop(key, None):
                _make_versions(versions, puts)
            newest = versions[-1]
            # A value is dropped below, once it has been written.
            records += as_records(prefix_of(key), cast("list[Version]", versions[1:]))
            value = newest[4]
            if value is not None and len(value) > CACHED_VALUE_BYTES_MAX:
                newest = (*newest[:4], None)
            versions[:] = (newest,)
        self._store.put_many(HISTORY, records)
        self.meter.records += len(records)
        self.meter.bytes += sum([len(data) for _, data in records])

    # ------------------------------------------------------------------------------------------------------- reading

    def latest(self, key: bytes) -> KeyValue | None:
        """The key as it stands now."""
        revision, create, version, lease, value = self._entry(key)[-1]
        if puts := self._plain.get(key):
            return KeyValue(key, puts[-1], create or puts[0], puts[-2], version + len(puts) // 2, 0)
        if revision > self.revision:
            return self.at(key, self.revision)  # the write that is under way has come past it
        if version == 0:
            return None
        if value is None:
            stored = self._stored(key, revision)
            if stored[0] != revision:
                raise CorruptState(HISTORY, prefix_of(key), f"the version of revision {revision} is missing")
            value = stored[4]
        return KeyValue(key, value, create, revision, version, lease)

    def at(self, key: bytes, revision: int) -> KeyValue | None:
        """The key as it stood at ``revision``, which must not lie below ``gc_floor``."""
        if revision == self.revision and not self.writing:
            return self.latest(key)
        return self.at_many([key], revision)[0]

    def at_many(self, keys: list[bytes], revision: int) -> list[KeyValue | None]:
        """`at` for several keys, without adding them to the cache. The list ends early where values are large."""
        self.sort_taken_on()
        cache, pending = self._cache, self._pending
        # Of a key with a large value and nothing pending, the cache has nothing that would spare the lookup.
        useful = [key for key in keys if key in cache and (key in pending or cache[key][0][4] is not None)]
        known = {key: version for key in useful if (version := self._cached(key, revision))}
        wanted = [key for key in keys if key not in known] if known else keys
        found = self._store.seek_many(HISTORY, record_keys(wanted, revision), REVISION_BYTES)
        if len(found) < len(wanted):
            keys = keys[: keys.index(wanted[len(found)])]
        records = [record for record in found if record is not None]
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
        """The version of a cached key at ``revision``; None if only the store has it, or its value."""
        versions = cast("list[Version]", self._versions(key))
        if versions[0][0] > revision:
            return None
        version = up_to(versions, revision)
        return None if cast("Cached", version)[4] is None else version

    def _stored(self, key: bytes, revision: int) -> Version:
        found = record_at(self._store, key, revision)
        self.meter.records += 1
        if found is None:
            return _ABSENT
        self.meter.bytes += len(found[0]) + len(found[1])
        return version_at(*found, revision)

    def stored_items(self) -> Iterator[KeyValue]:
        """All live keys in order, system keys included, in one pass and without the index: for digests, beside the
        loop."""
        self.flush()
        for found in newest_versions(self._store, b""):
            for key, (revision, create, version, lease, value) in found:
                if version:
                    yield KeyValue(key, value, create, revision, version, lease)

    def changes_page(
        self, after: int, skipped: int, until: int, limit: int
    ) -> tuple[list[tuple[int, bytes]], int, int]:
        """See `ChangeLog.page`. Keys of one revision stand in the order of their first write."""
        self.sort_taken_on()
        return self._changes.page(after, skipped, until, limit)

    def changes(self, after: int) -> Iterator[tuple[int, bytes]]:
        """(revision, key) of every write after revision ``after``, for which `has_changes_after` holds, in order."""
        skipped, until = 0, self.revision
        while after < until:
            writes, after, skipped = self.changes_page(after, skipped, until, BATCH_KEYS_MAX)
            yield from writes

    def has_changes_after(self, revision: int) -> bool:
        """Whether every write after ``revision`` is still known."""
        floor = self.gc_floor
        return revision >= floor or (revision + 1 == floor and self._changes.holds(floor))

    def written(self, key: bytes, revision: int) -> KeyValue:
        """The key as the write at ``revision``, which is from `changes`, left it; version 0 for a deletion."""
        self.sort_taken_on()
        version = self._cached(key, revision) if key in self._cache else None
        number, create, count, lease, value = version or self._stored(key, revision)
        if number != revision and (number or revision > self.gc_floor):  # else its tombstone has been collected
            raise CorruptState(HISTORY, prefix_of(key), f"the version of revision {revision} is missing")
        return KeyValue(key, value, create, revision, count, lease)

    def _entry(self, key: bytes) -> list[Cached]:
        """The list of the key; its plain puts may have no versions yet."""
        if self._taken_on.keys:
            self.sort_taken_on()
        versions = self._cache.get(key)
        if versions is None:
            if len(self._cache) >= CACHED_KEYS_MAX:
                self._make_room()
            versions = self._load(key)
        return versions

    def _make_room(self) -> None:
        """Evict an eighth of the cache: the oldest keys that have nothing pending."""
        excess = len(self._cache) - CACHED_KEYS_MAX * 7 // 8
        for old in list(islice(filterfalse(self._pending.__contains__, self._cache), excess)):
            del self._cache[old]
        self.meter.records += excess // _CACHED_PUTS_PER_COST

    def _load(self, key: bytes) -> list[Cached]:
        """Look the key up in the store and cache it. The key has no pending versions."""
        stored = self._stored(key, NEWEST)
        versions: list[Cached] = [stored if len(stored[4]) <= CACHED_VALUE_BYTES_MAX else (*stored[:4], None)]
        if not key.startswith(SYSTEM_PREFIX):
            self._cache[key] = versions
        return versions

    # ---------------------------------------------------------------------------------------------------- compaction

    def compact(self, revision: int) -> None:
        """From now on nothing below ``revision`` can be read. ``revision`` lies in ``compacted .. self.revision``."""
        assert self.compacted <= revision <= self.revision
        self.compacted = revision

    @property
    def gc_floor(self) -> int:
        """The oldest revision that garbage collection has left intact; at most ``compacted``."""
        return max(self.garbage.floor, self._loaded_compacted)

    @contextmanager
    def pinned(self, revision: int) -> Iterator[None]:
        """Keep ``revision``, which must not lie below ``gc_floor``, intact while a read of it is under way."""
        pins = self.garbage.pins
        pins[revision] += 1
        try:
            yield
        finally:
            pins[revision] -= 1
            if pins[revision] <= 0:
                del pins[revision]

    def why_unreadable(self, revision: int) -> str:
        """Why ``revision``, which lies below the compacted one, cannot be read any more."""
        if self.origin is not None and revision < self.origin.revision:
            return "is from before this store was restored from a backup, or recovered without its majority"
        return "has been compacted away"

    def begin_anew(self, origin: HistoryOrigin) -> None:
        """Go on at a later revision; nothing before it can be read any more."""
        assert origin.before == self.revision <= origin.revision
        self.flush()
        self.garbage.pins.clear()  # no client is served until the history has begun
        while self.origin is not None and self.garbage.collected < self.origin.revision:
            self.collect_garbage(BATCH_KEYS_MAX)  # it can pass the gap of the latest beginning alone
        self.origin = origin
        self.revision = self.compacted = origin.revision
        self._changes = ChangeLog(self._store, self.meter, origin.revision)

    def skip_to(self, revision: int) -> Steps[None]:
        """Go on at a later revision, after compacting and collecting all earlier ones. Waits for pinned reads."""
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
        """`collect` without a pause; True when there is more to remove."""
        finish(self.collect(writes))
        return self.has_garbage

    def collect(self, writes: int) -> Steps[None]:
        """Remove about so many writes that compaction has made invisible."""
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
        while self.index.ready and self.index.log.trim(garbage.collected):
            yield self.meter.take()

    def _pass_gap(self) -> None:
        """Move garbage collection over the revisions that were left out before a new beginning."""
        garbage, gap = self.garbage, self.origin
        if gap is not None and gap.before <= garbage.collected < gap.revision <= garbage.target(self.compacted):
            garbage.skip(self._changes, gap.revision)


def _make_versions(versions: list[Cached], puts: list[Any]) -> None:
    """Append the versions that the plain puts of a key (`PutsByKey`) come to."""
    _, create, version, _, _ = versions[-1]
    # A deleted key, like an absent one, has create revision and version 0.
    if len(puts) == 2:
        versions.append((puts[0], create or puts[0], version + 1, 0, puts[1]))
    else:
        values = puts[1::2]
        if len(values[0]) <= FETCHED_VALUE_BYTES_MAX:
            b"".join(values)  # has the processor fetch them together: the encoder would wait for each in turn
        numbers = range(version + 1, version + 1 + len(values))
        versions += zip(puts[::2], repeat(create or puts[0]), numbers, repeat(0), values, strict=False)

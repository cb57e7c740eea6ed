"""Builder for the optimistic transaction that holds all changes of one API call.

The first attempt costs no consensus round before its commit. It is either blind, so that its assumptions (an object
exists, a name is free, a type is unchanged) become conditions, or it reads from the nearest replica. That replica may
lag, so the attempt is ``stale`` and its transaction compares its whole read set. If a condition fails, nothing has
changed. The next attempt reads a revision that was the newest during the call, and raises the specific error, or
proceeds if it only lost a race.

Every transaction also writes an audit record, under a key that is chosen before the first send and must be absent.
This makes retries idempotent: at most one attempt commits, even if responses are lost, and the record says which.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from replica.client import AsyncStore, Compare, Delete, Get, KeyValue, Put, Range, Unchanged
from replica.client.errors import NotCommitted
from replica.client.ranges import FEW_KEYS
from replica.kv.operations import (
    TRANSACTION_OPERATIONS_MAX,
    Add,
    Condition,
    DeleteRange,
    Ranged,
    Simple,
    Transaction,
    prefix_end,
)
from synod.metadata.model.errors import UnitTooLarge, missing_object
from synod.metadata.storage.keys import Keys
from synod.metadata.storage.known_reads import KnownReads
from synod.metadata.storage.pin_records import RegistryChange
from synod.metadata.storage.reads import ReadSet, read_keys, read_snapshot

OPERATIONS_MAX: Final = TRANSACTION_OPERATIONS_MAX
"""Maximum number of conditions and writes in one transaction."""

Write = Put | Delete | Add
Missing = Callable[[], NotCommitted]
Taken = Callable[[KeyValue | None], NotCommitted]


class AttemptOutdated(Exception):
    """Raised while a transaction is built, to have it built again from the newest revision."""


@dataclass(slots=True)
class Arrival:
    """When a call began to wait for long work; zeros if it has not. All its attempts share this object."""

    revision: int = 0
    """The first revision after its arrival. The waiting call writes, so every later call has a greater one."""
    time_ms: int = 0
    version: int = 0
    """The id of the version whose copy it waits for."""


class Reader(Protocol):
    """What a transaction needs of `Database`."""

    store: AsyncStore


class TransactionBuilder:
    """One attempt at a transaction. All its reads see one revision.

    Args:
        reading: requirements are also checked by reads as they are added.
        stale: read from the nearest replica, and compare everything that was read.
        revision: read at this revision instead of choosing one.
    """

    def __init__(self, reader: Reader, *, reading: bool, stale: bool = False, revision: int = 0) -> None:
        self._store = reader.store
        self.reading = reading
        self.stale = stale
        self.revision = revision
        """The revision of its reads; 0 before the first one."""
        self.read_set = ReadSet()
        self.touched: dict[int, None] = {}
        """The objects that it creates or changes, for the audit record."""
        self.promoted: dict[str, None] = {}
        """The aliases and stages that it moves, for the audit record."""
        self.is_run_inferred = False
        self.unchanged_tags: dict[str, str | None] = {}
        self.unchanged_aliases: dict[str, int | None] = {}
        """As in `StoredAuditRecord`. With `unchanged_tags`, that record is written even if nothing else is."""
        self.registry_changes: list[RegistryChange] = []
        """What it does to aliases, stages and versions, any of which may be protected."""
        self.arrival = Arrival()
        self.action = ""
        """The action in the audit record."""
        self.created: set[int] = set()
        """The objects that it creates."""
        self.erased: set[int] = set()
        """The artifacts whose replaced state is recorded without its content."""
        self.warnings: list[str] = []
        """Logged if it commits."""
        self.sum_listeners: dict[bytes, Callable[[int], None]] = {}
        """By counter, what to call with its new value when the response to the commit arrives."""
        self.on_commit: Callable[[Transaction, int], None] | None = None
        """Called with the transaction and its revision if the response says that it has committed."""
        self._conditions: dict[Condition, None] = {}
        self._writes: dict[bytes, Write] = {}
        self._deleted_ranges: list[DeleteRange] = []
        self._read_cache: dict[bytes, KeyValue | None] = {}
        self._prefix_cache: dict[bytes, Sequence[KeyValue]] = {}

    async def peek(self, key: bytes) -> KeyValue | None:
        """Read a key that may change once the call has begun. Only a stale attempt compares it."""
        item = await self._read(key)
        self.read_set.add_key(key, item)
        return item

    def start_from(self, known: KnownReads) -> None:
        """Take the revision and the reads of an earlier transaction. Only for a stale attempt that has read nothing."""
        assert self.stale
        self.revision, self._read_cache, self._prefix_cache = known.revision, dict(known.keys), dict(known.prefixes)

    def known_reads(self) -> KnownReads:
        """Return what this attempt has read and used."""
        return KnownReads(self.revision, self.read_set.items, self._prefix_cache)

    async def read_again(self, known: KnownReads) -> KnownReads:
        """Return the keys and prefixes of an earlier transaction as of this one's revision. It takes one message."""
        await asyncio.gather(self.prefetch(known.keys), self.prefetch_prefixes(list(known.prefixes)))
        return KnownReads(self.revision, self._read_cache, self._prefix_cache)

    def cached(self, key: bytes) -> KeyValue | None:
        """Return a key's item if this attempt has read it."""
        return self._read_cache.get(key)

    async def _read(self, key: bytes) -> KeyValue | None:
        if key not in self._read_cache:
            await self.prefetch((key,))
        return self._read_cache[key]

    async def prefetch(self, keys: Iterable[bytes]) -> None:
        """Read many keys concurrently, for later calls. A key that none of them uses is not compared."""
        missing = [key for key in dict.fromkeys(keys) if key not in self._read_cache]
        if not missing:
            return
        if not self.revision:
            items, revision = await read_snapshot(self._store, missing, nearby=self.stale)
            if self.revision in {0, revision}:  # unless a concurrent read has chosen another
                self.revision = revision
                self._read_cache.update(zip(missing, items, strict=True))
                return
        results = await read_keys(self._store.read, missing, self.revision)
        self._read_cache.update((key, got.item) for key, got in zip(missing, results, strict=True))

    async def prefetch_prefixes(self, prefixes: Sequence[bytes]) -> None:
        """Like `prefetch`, for those of the prefixes that have few keys. The attempt must have its revision."""
        assert self.revision
        prefixes = [each for each in prefixes if each not in self._prefix_cache]
        if not prefixes:
            return
        spans = [Range(each, prefix_end(each), FEW_KEYS, revision=self.revision) for each in prefixes]
        for prefix, page in zip(prefixes, await asyncio.gather(*map(self._store.read, spans)), strict=True):
            assert isinstance(page, Ranged)
            if not page.more:
                self._prefix_cache[prefix] = page.items

    def peek_cached(self, keys: Sequence[bytes]) -> list[KeyValue | None] | None:
        """Like `peek` for each key, or return None unless this attempt has read them all."""
        if not all(key in self._read_cache for key in keys):
            return None
        for key in keys:
            self.read_set.add_key(key, self._read_cache[key])
        return [self._read_cache[key] for key in keys]

    def peek_cached_prefixes(self, prefixes: Sequence[bytes]) -> list[list[KeyValue]] | None:
        """Like `peek_cached`, for the results of `prefetch_prefixes`."""
        if not all(prefix in self._prefix_cache for prefix in prefixes):
            return None
        for prefix in prefixes:
            self.read_set.add_prefix(prefix, self.revision)
        return [list(self._prefix_cache[prefix]) for prefix in prefixes]

    async def get(self, key: bytes) -> KeyValue | None:
        """Read a key, and require that it is unchanged at commit."""
        item = await self.peek(key)
        self.require_unchanged(key, item.mod_revision if item is not None else 0)
        return item

    async def get_prefix(self, prefix: bytes) -> list[KeyValue]:
        """Read all keys with a prefix, and require that none is changed, added or deleted before the commit."""
        if not self.revision:
            await self.prefetch((prefix,))  # chooses the revision
        cached = self._prefix_cache.get(prefix)
        items = await self._store.range(prefix, revision=self.revision).all() if cached is None else list(cached)
        self.require_prefix_unchanged(prefix)
        return items

    def require_prefix_unchanged(self, prefix: bytes, *, since: int = 0) -> None:
        """Require that no key with a prefix is written after a revision: by default this attempt's, once chosen."""
        self._conditions[Unchanged(prefix, prefix_end(prefix), since or self.revision)] = None

    def require_unchanged(self, key: bytes, revision: int) -> None:
        """Require that a key was last modified at ``revision``, or for 0 that it is absent."""
        # If a cache gives two revisions of a key during one attempt, both are compared, so the attempt fails.
        self._conditions[Compare(key, "mod", "=", revision)] = None

    def leaves_absent(self, key: bytes) -> bool:
        """Return True if a key cannot exist at the revision of the commit."""
        return key not in self._writes and Compare(key, "mod", "=", 0) in self._conditions

    async def require_present(self, key: bytes, missing: Missing) -> None:
        """Require that a key exists, with any value."""
        if isinstance(self._writes.get(key), Put):
            return
        if self._checks(key) and await self._read(key) is None:
            raise missing()
        self._conditions[Compare(key, "exists", "=", 1)] = None

    async def require_object(self, keys: Keys, identity: int) -> None:
        """Require that an object exists. Raises `NotFound`."""
        await self.require_present(keys.object(identity), lambda: missing_object(identity))

    async def require_absent(self, key: bytes, taken: Taken) -> None:
        """Require that a key does not exist."""
        if isinstance(self._writes.get(key), Put):
            raise taken(None)
        if self._checks(key) and (item := await self._read(key)) is not None:
            raise taken(item)
        self._conditions[Compare(key, "exists", "=", 0)] = None

    def _checks(self, key: bytes) -> bool:
        """Return True if a requirement is checked now. A stale attempt spends no request on what its commit checks."""
        return self.reading and (not self.stale or key in self._read_cache)

    def put(self, key: bytes, value: bytes = b"", *, lease: int = 0) -> None:
        self._writes[key] = Put(key, value, lease)

    def extend(self, writes: Iterable[Write]) -> None:
        self._writes.update((write.key, write) for write in writes)

    def add(self, key: bytes, delta: int, on_sum: Callable[[int], None] | None = None) -> None:
        self._writes[key] = Add(key, delta)
        if on_sum is not None:
            self.sum_listeners[key] = on_sum

    def delete(self, key: bytes) -> None:
        self._writes[key] = Delete(key)

    def delete_prefix(self, prefix: bytes) -> None:
        self.delete_range(prefix, prefix_end(prefix))

    def delete_range(self, first: bytes, last: bytes) -> None:
        self._deleted_ranges.append(DeleteRange(first, last))

    def writes_under(self, prefix: bytes) -> list[Put | Delete]:
        """Return the puts and deletions of the keys with a prefix."""
        writes = self._writes.values()
        return [write for write in writes if isinstance(write, Put | Delete) and write.key.startswith(prefix)]

    @property
    def puts(self) -> list[Put]:
        """The keys that this transaction sets."""
        return [each for each in self._writes.values() if isinstance(each, Put)]

    @property
    def empty(self) -> bool:
        """True if there is nothing to write."""
        return not (self._writes or self._deleted_ranges or self.unchanged_tags)

    def build(self, marker: bytes | None, record: bytes) -> Transaction:
        """Return the transaction, which reads ``marker`` if its conditions fail. Raises `UnitTooLarge`."""
        conditions = dict(self._conditions)
        if self.stale:
            conditions |= self.read_set.conditions
        for condition in list(conditions):
            if isinstance(condition, Compare) and condition.target == "mod":  # which implies whether the key exists
                conditions.pop(Compare(condition.key, "exists", "=", int(bool(condition.operand))), None)
        writes: list[Simple] = [*self._deleted_ranges, *self._writes.values()]
        otherwise: list[Simple] = []
        if marker is not None:
            conditions[Compare(marker, "exists", "=", 0)] = None
            writes.append(Put(marker, record))
            otherwise.append(Get(marker))
        operations = len(conditions) + len(writes) + len(otherwise)
        if operations > OPERATIONS_MAX:
            raise UnitTooLarge(f"the transaction has {operations} conditions and writes; the limit is {OPERATIONS_MAX}")
        return Transaction(tuple(conditions), tuple(writes), tuple(otherwise))

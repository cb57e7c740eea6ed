"""The revisioned keys on top of a `Store`: every write kept until it is compacted away.

Theory of operation
-------------------
A *version* is one write of a key: revision, create revision, version number, lease, value. A write appends a version to
the list that is kept of its key, and the key to the pending changes. When somebody needs to read in the store, or when
the transaction is committed, each key's pending versions go to the store together, as one record: a key that is
overwritten a hundred times between two commits costs one insertion, not a hundred. Where much is pending before that,
it goes a few keys at a time, so that no turn takes long.

A plain put, which nearly every write is, can be answered before any of that: its answer is its revision. So it is only
taken on. `settle` sorts such puts by key later, when the answers have left, or as soon as somebody looks.
They count as pending from then on, but become versions only when these are needed, all of a key at once.

The lists are a cache, too: the last version in a key's list is its newest, so that a put to a key seen lately touches
the store not at all. What stands behind the first one in a list is pending, and behind that come the key's plain puts.

Two invariants carry the cache: the newest write of every cached key is its last plain put, or else its cached version
(or was: a deletion that has been compacted away), and *a key with anything pending is in the cache*.
Hence looking up one key's newest version never needs what is pending to be written first, while reading an interval or
an older revision does. What is cached, when pending versions are written, and so how they are spread over records, is
invisible from outside and may differ between replicas.

Compaction is two things. `compact` moves the line below which revisions cannot be read any more: that is part of the
replicated state. `scavenge` removes what nobody can see since then, a bounded piece at a time, whenever there is
leisure: that is housekeeping, and its progress is each replica's own.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import chain, compress, islice, repeat, takewhile
from operator import ne
from typing import Any, Final, TypeAlias, cast

from .beginning import Beginning
from .changes import ChangeLog
from .features import BASE_LEVEL
from .layout import (
    CHANGES,
    HISTORY,
    NEWEST,
    REVISION_BYTES,
    CorruptState,
    Version,
    decode_changes,
    decode_records,
    decode_versions,
    escape,
    key_of,
    keys_of,
    pack_revision,
    prefix_of,
)
from .leases import Leases
from .operations import SYSTEM_PREFIX, AnyOperation, KeyValue, Put, prefix_end
from .pieces import piece
from .puts import PlainPuts, PutsByKey
from .records import as_records, records_backwards, records_forwards, remove_before, up_to, version_at
from .store import Store

CACHED_KEYS_MAX: Final = 1 << 16
"""Keys in the cache, but for those of one run; when it is full, the older half goes."""

CACHED_VALUE_BYTES_MAX: Final = 1024
"""Larger values are not kept in the cache, only what is known about them."""

TAKEN_ON_PUTS_MAX: Final = 4096
"""Puts that may wait to be sorted by key."""

SORTED_PUTS_MIN: Final = 2048
"""While puts meet keys that are cached, `settle` waits for so many: together they cost half as much, and still no more
than a millisecond or two to whoever looks first."""

PENDING_KEYS_MAX: Final = 4096
"""With more keys that have pending versions, `settle` writes them all to the store, a piece at a time. Beyond twice
as many, the next command waits until they are fewer."""

PENDING_BYTES_MAX: Final = 7 << 19
"""The same for the size of all pending versions, judged by the commands they came from."""

RELIEVED_KEYS_MAX: Final = 64
RELIEVED_BYTES_MAX: Final = 64 << 10
"""What one call of `settle` writes, about: half a millisecond of work, which the next request may have to wait for."""

FETCHED_VALUE_BYTES_MAX: Final = 512
"""Of larger values the processor fetches the rest ahead by itself."""

BATCH_KEYS_MAX: Final = 1024
"""When a batch of changes has as many keys, the next command begins another."""

RECORDS_AT_ONCE_MIN: Final = 4
"""Records that a scan decodes together at first; each time twice as many, for whoever asks on wants much."""

RECORDS_AT_ONCE_MAX: Final = 512
"""So many at most: together they cost less than half of what they do one by one."""

RECORDS_A_KEY_MAX: Final = 4
"""Where keys have more records on average, it is cheaper to seek than to read them all."""

RECENT_CHANGES_MAX: Final = 4096
"""Up to so many revisions back, "has anything changed in here" is answered from the changes, else from the interval."""

Cached: TypeAlias = tuple[int, int, int, int, bytes | None]
"""A `Version`, but without its value when that is too large to be kept."""

Draft: TypeAlias = Mapping[bytes, KeyValue | None]
"""Writes that are to share one revision, by key; None deletes."""

_SYSTEM_END: Final = prefix_end(SYSTEM_PREFIX)

_ABSENT: Final[Cached] = (0, 0, 0, 0, b"")
"""What stands for a key that was never written: revision 0, version 0."""


class History:
    """All versions of all keys between ``compacted`` and ``revision``."""

    def __init__(self, store: Store, leases: Leases) -> None:
        """``leases`` is told which keys come to live with a lease, and which no longer do."""
        self._store = store
        self.leases = leases
        self.feature_level = BASE_LEVEL
        """The replicated feature level (`replica.kv.features`)."""
        self.reset(0, 0, 0)

    def reset(self, revision: int, compacted: int, scavenged: int, beginning: Beginning | None = None) -> None:
        """Forget everything held in memory and go on from what the store holds."""
        self.revision = revision
        self.compacted = compacted
        self.scavenged = scavenged
        self.beginning = beginning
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
        self._bytes = 0
        self._changes = ChangeLog(self._store, revision)

    # ------------------------------------------------------------------------------------------------------- writing

    def put_plain(self, operations: Sequence[AnyOperation], start: int) -> int:
        """Take on the plain puts (`replica.kv.puts`) at the front of ``operations[start:]``; returns where they end."""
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
        """Give each of the puts the next revision; `settle` does the rest."""
        taken_on = self._taken_on
        taken_on.keys.extend(puts.keys)
        taken_on.values.extend(puts.values)
        self.revision += len(puts.keys)
        if len(taken_on.keys) > TAKEN_ON_PUTS_MAX:
            self.sort_taken_on()

    @property
    def settled(self) -> bool:
        """Is there nothing for `settle` to do now?"""
        return len(self._taken_on.keys) <= self._patience and not (self._due or self._is_much(1))

    def settle(self) -> None:
        """Do a piece of what was put off: sort puts by key, or write pending versions to the store if they are many."""
        if len(self._taken_on.keys) > self._patience:
            self.sort_taken_on()
        elif self._due or self._is_much(1):
            self._relieve()

    def _is_much(self, times: int) -> bool:
        return self._bytes > times * PENDING_BYTES_MAX or len(self._pending) > times * PENDING_KEYS_MAX

    def sort_taken_on(self) -> None:
        """The part of `settle` that whoever looks at keys or leases needs: it costs the store nothing but lookups."""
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
        except Exception as error:
            # Whoever looked may only pass it on to a client. From here on all meet it, and nothing is committed.
            self._taken_on, self._patience, self._failure = puts, 0, error
            raise
        self._patience = SORTED_PUTS_MIN if len(self._cache) == cached else 0
        self._changes.add(first, puts.keys)

    def _before_plain_puts(self, key: bytes) -> None:
        """The key is about to get a plain put, and has none that waits."""
        versions = self._pending[key] = self._cache.get(key) or self._load(key)
        if leased := versions[-1][3]:
            self.leases.move(key, leased, 0)

    def _versions(self, key: bytes) -> list[Cached]:
        """The list of the key, with all that was written to it."""
        versions = self._entry(key)
        if puts := self._plain.get(key):
            _make_versions(versions, puts)
            puts.clear()
        return versions

    def write(self, draft: Draft) -> None:
        """Carry out a draft that is not empty at the next revision; keys in it carry that revision already."""
        self.sort_taken_on()
        revision = self.revision + 1
        lists = [self._versions(key) for key in draft]  # first of all: looking a key up may flush what is pending
        system = False
        for (key, item), versions in zip(draft.items(), lists, strict=True):
            if key.startswith(SYSTEM_PREFIX):
                system = True
            else:
                self._cache[key] = versions  # loading the others may have pushed it out
            self._pending[key] = versions
            self._plain.pop(key, None)
            leased = versions[-1][3]
            if item is None:
                versions.append((revision, 0, 0, 0, b""))
            else:
                versions.append((revision, item.create_revision, item.version, item.lease, item.value))
            if versions[-1][3] != leased:
                self.leases.move(key, leased, versions[-1][3])
        self.revision = revision
        if len(draft) == 1:
            self._changes.add(revision, draft)
        else:
            self._changes.add_shared(revision, draft)
        if system:
            self.flush()  # keys of the system are not cached, so nothing of theirs may be pending

    def pace(self, command_bytes: int) -> None:
        """Called once a command with its size, before it: writes what is pending to the store when that has grown large
        and `settle`, which would do it at a better time, was not called."""
        self._bytes += command_bytes
        while self._is_much(2):
            self._relieve()
        if len(self._changes.keys) >= BATCH_KEYS_MAX:
            self._changes.close_batch()

    def flush(self) -> None:
        """Hand everything pending to the store."""
        self.sort_taken_on()
        if self._pending:
            self._due.clear()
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
        keys = self._due[: -self._piece_keys - 1 : -1]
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
            # In place: `write` holds on to the lists while it looks up a key.
            versions[:] = (newest,)
        self._store.put_many(HISTORY, records)

    # ------------------------------------------------------------------------------------------------------- reading

    def latest(self, key: bytes) -> KeyValue | None:
        """The key as it stands now."""
        revision, create, version, lease, value = self._entry(key)[-1]
        if puts := self._plain.get(key):
            return KeyValue(key, puts[-1], create or puts[0], puts[-2], version + len(puts) // 2, 0)
        if version == 0:
            return None
        if value is None:  # nothing is pending, or the value would be at hand
            prefix = prefix_of(key)
            found = self._store.seek(HISTORY, prefix)
            stored = _ABSENT if found is None or found[0][:-REVISION_BYTES] != prefix else decode_versions(*found)[-1]
            if stored[0] != revision:
                raise CorruptState(HISTORY, prefix, f"the version of revision {revision} is missing")
            value = stored[4]
            assert value is not None
        return KeyValue(key, value, create, revision, version, lease)

    def at(self, key: bytes, revision: int) -> KeyValue | None:
        """The key as it stood at ``revision``, which must not lie below ``compacted``."""
        if self._versions(key)[-1][0] <= revision:
            return self.latest(key)
        self.flush()
        prefix = prefix_of(key)
        found = self._store.seek(HISTORY, prefix + pack_revision(NEWEST - revision))
        if found is None or found[0][:-REVISION_BYTES] != prefix:
            return None
        return _key_value(key, version_at(*found, revision))

    def interval(
        self, first: bytes, last: bytes, revision: int, *, reverse: bool = False, system: bool = False
    ) -> Iterator[KeyValue]:
        """Keys of ``[first, last)`` as they stood at ``revision``, in order. Nothing may be written meanwhile.

        Keys of the system are passed over unless ``system``.
        """
        return chain.from_iterable(self.pieces(first, last, revision, reverse=reverse, system=system))

    def pieces(
        self,
        first: bytes,
        last: bytes,
        revision: int,
        *,
        reverse: bool = False,
        system: bool = False,
        expected: int = 0,
    ) -> Iterator[list[KeyValue]]:
        """`interval`, some items at a time, which costs less; ``expected`` is how many will do, if that is known."""
        size = min(max(expected, RECORDS_AT_ONCE_MIN), RECORDS_AT_ONCE_MAX)
        for records in self._gathered(first, last, revision, size, reverse=reverse, system=system):
            items: list[KeyValue] = []
            for key, versions in zip(keys_of(records), decode_records(records), strict=True):
                number, create, version, lease, value = versions[-1]
                if number > revision:
                    number, create, version, lease, value = up_to(versions, revision)
                if version:
                    items.append(KeyValue(key, value, create, number, version, lease))
            yield items

    def _gathered(
        self, first: bytes, last: bytes, revision: int, size: int, *, reverse: bool, system: bool
    ) -> Iterator[list[tuple[bytes, bytes]]]:
        """What `_records` yields, ``size`` records at first and then more at a time.

        Forwards, as of now, and where keys have few records, which is nearly everywhere, they are read as they come,
        and the first of each key is kept.
        """
        low, high = first, escape(last)
        while revision == self.revision and not reverse:
            if system or low >= _SYSTEM_END:
                self.flush()
                seen = b""
                scan = self._store.scan(HISTORY, escape(low), high)
                while records := piece(scan, size):
                    prefixes = [record_key[:-REVISION_BYTES] for record_key, _ in records]
                    newest = list(compress(records, map(ne, prefixes, [seen, *prefixes])))
                    if len(newest) * RECORDS_A_KEY_MAX < len(records):
                        break
                    seen = prefixes[-1]
                    yield newest
                    size = min(2 * size, RECORDS_AT_ONCE_MAX)
                else:
                    return
                if seen:
                    low = key_of(seen + bytes(REVISION_BYTES)) + b"\x00"
            # One by one for a while, and then again as before.
            records = piece(self._records(low, last, revision, reverse=False, system=system), size)
            if not records:
                return
            yield records
            size = min(2 * size, RECORDS_AT_ONCE_MAX)
            low = key_of(records[-1][0]) + b"\x00"
        rest = self._records(low, last, revision, reverse=reverse, system=system)
        while some := piece(rest, size):
            yield some
            size = min(2 * size, RECORDS_AT_ONCE_MAX)

    def count(self, first: bytes, last: bytes, revision: int, *, system: bool = False) -> int:
        """How many keys `interval` would yield."""
        return sum(1 for _, version in self._newest(first, last, revision, system=system) if version[2])

    def changed_since(self, first: bytes, last: bytes, revision: int) -> bool:
        """Was any key of ``[first, last)`` written or deleted after ``revision`` (not below ``compacted``)?"""
        if revision >= self.revision:
            return False
        if self.revision - revision <= RECENT_CHANGES_MAX:
            return any(
                first <= key and (not last or key < last) and not key.startswith(SYSTEM_PREFIX)
                for _, key in self.changes(revision)
            )
        return any(version[0] > revision for _, version in self._newest(first, last, self.revision))

    def changed(self, first: bytes, last: bytes, after: int, until: int) -> set[bytes] | None:
        """The keys of ``[first, last)`` that were written or deleted after one revision and up to another; None where
        these lie so far apart that the interval itself tells it sooner.
        """
        if until - after > RECENT_CHANGES_MAX:
            return None
        written = takewhile(lambda change: change[0] <= until, self.changes(after))
        return {key for _, key in written if first <= key and (not last or key < last)}

    def changes(self, after: int) -> Iterator[tuple[int, bytes]]:
        """(revision, key) of every write after revision ``after`` (not below ``compacted``), in order.

        Keys of one revision stand in the order of their first write. Nothing may be written meanwhile. Whoever asks for
        no more than what is pending, as those do that follow closely, costs the store nothing.
        """
        self.sort_taken_on()
        yield from self._changes.after(after)

    def written(self, key: bytes, revision: int) -> KeyValue:
        """The key as the write at ``revision`` left it; version 0 for a deletion. ``revision`` is from `changes`, and
        not below ``scavenged``.
        """
        self.sort_taken_on()
        for version in reversed(self._versions(key) if key in self._cache else ()):
            number, create, count, lease, value = version
            if number == revision and value is not None:
                return KeyValue(key, value, create, revision, count, lease)
        prefix = prefix_of(key)
        found = self._store.seek(HISTORY, prefix + pack_revision(NEWEST - revision))
        stored = _ABSENT if found is None or found[0][:-REVISION_BYTES] != prefix else version_at(*found, revision)
        number, create, count, lease, value = stored
        if number != revision or value is None:
            raise CorruptState(HISTORY, prefix, f"the version of revision {revision} is missing")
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
        """Have the older keys leave the cache, so that it is half full."""
        self.flush()  # a key with pending versions must be in the cache
        for old in list(islice(self._cache, len(self._cache) - CACHED_KEYS_MAX // 2)):
            del self._cache[old]

    def _load(self, key: bytes) -> list[Cached]:
        """Look the key up in the store and cache it. The key has no pending versions."""
        prefix = prefix_of(key)
        found = self._store.seek(HISTORY, prefix)
        newest = _ABSENT
        if found is not None and found[0][:-REVISION_BYTES] == prefix:
            stored = decode_versions(*found)[-1]
            newest = stored if len(stored[4]) <= CACHED_VALUE_BYTES_MAX else (*stored[:4], None)
        versions = [newest]
        if not key.startswith(SYSTEM_PREFIX):
            self._cache[key] = versions
        return versions

    def _newest(
        self, first: bytes, last: bytes, revision: int, *, reverse: bool = False, system: bool = False
    ) -> Iterator[tuple[bytes, Version]]:
        """Of each key in the interval the newest version at or before ``revision``, deletions included, behind the key
        of the record that holds it."""
        records = self._records(first, last, revision, reverse=reverse, system=system)
        return ((record_key, version_at(record_key, data, revision)) for record_key, data in records)

    def _records(
        self, first: bytes, last: bytes, revision: int, *, reverse: bool, system: bool
    ) -> Iterator[tuple[bytes, bytes]]:
        """Of each key in the interval the record that holds that version."""
        self.flush()
        low, high = escape(first), escape(last)
        inverted = pack_revision(NEWEST - revision)
        if reverse:
            return records_backwards(self._store, low, high, inverted, system)
        return records_forwards(self._store, low, high, inverted, system)

    # ---------------------------------------------------------------------------------------------------- compaction

    def compact(self, revision: int) -> None:
        """From now on nothing below ``revision`` can be read. ``revision`` lies in ``compacted .. self.revision``."""
        assert self.compacted <= revision <= self.revision
        self.compacted = revision

    def gone(self, revision: int) -> str:
        """Why ``revision``, which lies below the compacted one, cannot be read any more."""
        if self.beginning is not None and revision < self.beginning.revision:
            return "is from before this store was restored from a backup, or recovered without its majority"
        return "has been compacted away"

    def begin_anew(self, beginning: Beginning) -> None:
        """Go on at a later revision; nothing before it can be read any more."""
        assert beginning.before == self.revision <= beginning.revision
        self.flush()
        while self.beginning is not None and self.scavenged < self.beginning.revision:
            self.scavenge(BATCH_KEYS_MAX)  # it can pass the gap of the latest beginning alone
        self.beginning = beginning
        self.revision = self.compacted = beginning.revision
        self._changes = ChangeLog(self._store, beginning.revision)

    def scavenge(self, writes: int) -> bool:
        """Remove about so many writes that compaction has made invisible; True when there is more to remove.

        Goes through the changes in the order of revisions, batch by batch. Of each key that was written in them, at or
        below the line, everything before the last such write is invisible, and so is that write itself if it is a
        deletion.
        """
        if self.scavenged >= self.compacted:
            return False
        self.flush()
        last: dict[bytes, int] = {}
        emptied: list[bytes] = []
        seen = 0
        while seen < writes and self.scavenged < self.compacted:
            seen += self._gather(last, emptied)
        for key, revision in last.items():
            remove_before(self._store, key, revision)
        self._store.delete_many(CHANGES, emptied)
        return self.scavenged < self.compacted

    def _gather(self, last: dict[bytes, int], emptied: list[bytes]) -> int:
        """Move ``scavenged`` over a batch, noting the last write of each key up to the line; how many keys it has."""
        beginning = self.beginning
        if beginning is not None and beginning.before <= self.scavenged < beginning.revision:
            self.scavenged = beginning.revision  # nothing was written between them
            return 0
        start = pack_revision(self.scavenged + 1)
        found = self._store.seek_before(CHANGES, pack_revision(self.scavenged + 2))
        if found is None:
            raise CorruptState(CHANGES, start, "it is missing")
        first, batch = decode_changes(*found)
        end = first if batch.shared else first + len(batch.keys) - 1
        if end <= self.scavenged:
            raise CorruptState(CHANGES, start, "it is missing")
        for index, key in enumerate(batch.keys):
            revision = first if batch.shared else first + index
            if self.scavenged < revision <= self.compacted:
                last[key] = revision
        if end <= self.compacted:
            emptied.append(found[0])
        self.scavenged = min(end, self.compacted)
        return len(batch.keys)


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


def _key_value(key: bytes, version: Version) -> KeyValue | None:
    """A version as clients see it; None for a deletion."""
    revision, create, number, lease, value = version
    return KeyValue(key, value, create, revision, number, lease) if number else None

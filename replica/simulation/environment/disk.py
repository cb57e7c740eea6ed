"""Simulated disk of one replica: log tables, snapshots, disk identity, and which writes survive a crash.

A write group passes through these stages, which determine whether it survives:

- *waiting*: submitted, but its commit has not begun. Waiting groups are merged into one commit, in order (group
  commit).
- *in flight*: part of the current commit, which is a WAL flush or an LMDB transaction. A crash keeps all of it or none.
- *cached*: written but not known to be synced. A process that dies during a sync may leave its transaction in the page
  cache, where the next process can read it until a power cut removes it. A replica must therefore sync at startup,
  before it acts on what it reads.
- *durable*: survives everything except the loss of the disk.

An ``adversarial`` crash keeps a prefix of *groups* instead of transactions, as the protocol driver's contract allows:
any number of waiting groups may survive, but never one without its predecessors.

Records are stored encoded. Reading a corrupt record, which a checksum would reveal, raises `CorruptRecord`.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from typing import Final, TypeAlias

from sortedcontainers import SortedDict

from replica.consensus.codec import Codec, MalformedValue
from replica.consensus.interface import CorruptRecord, Put, Record, Write
from replica.driver.manifest import META_TABLE
from replica.simulation.controls import Controls
from replica.simulation.invariants.base import Ledger
from replica.storage.rollback import DiskHistory, Start, append_start

CORRUPT: Final = b"\xc1 corrupt"
"""Placeholder for a record whose checksum fails. No MessagePack value starts with 0xC1."""

EncodedWrite: TypeAlias = tuple[str, bytes, bytes | None, bytes]
"""Table, key, record to put (None to discard a range), and the end of the discarded range."""

Tables: TypeAlias = "dict[str, SortedDict]"


class Disk:
    """One replica's disk. It outlives the processes that use it."""

    def __init__(self, identity: str, ledger: Ledger, controls: Controls | None = None) -> None:
        """Every record that becomes durable is added to ``ledger``, which outlives the disk."""
        self._ledger = ledger
        self._controls = controls or Controls()
        self.identity = identity
        """Assigned when the disk is formatted, so a wiped disk has a different one."""
        self.incarnation = 0
        """Durable count of the replica's starts on this disk."""
        self.starts: tuple[Start, ...] = ()
        """The remembered starts, the current one last."""
        self.commits = 0
        """Number of groups that have become durable."""
        self.last_promise = 0
        """The value of `commits` after the last group that held a protocol record."""
        self.admitted = False
        self.snapshots: dict[str, object] = {}
        """Immutable snapshots by name, durable as soon as they are complete."""
        self._latest_snapshot = ""
        self.torn = 0
        """Number of multi-group transactions of which a crash kept only some groups."""
        self._view: Tables = {}
        self._durable: Tables = {}
        self._waiting: list[tuple[int, list[EncodedWrite]]] = []
        self._in_flight: list[tuple[int, list[EncodedWrite]]] = []
        self._cached: list[tuple[int, list[EncodedWrite]]] = []

    # ------------------------------------------------------------------------------------------------------- writing

    def submit(self, group: int, writes: list[EncodedWrite]) -> None:
        """Queue a write group. It is readable at once, and durable once `finish` has reported it."""
        _apply(self._view, writes)
        self._waiting.append((group, writes))

    @property
    def waiting(self) -> bool:
        """True if a group is waiting for its commit to begin."""
        return bool(self._waiting)

    @property
    def busy(self) -> bool:
        """True while a commit is in flight."""
        return bool(self._in_flight)

    def begin(self) -> int:
        """Start committing all waiting groups as one transaction, and return their number."""
        if self._in_flight:
            raise ValueError("a transaction is being committed")
        self._in_flight, self._waiting = self._waiting, []
        return len(self._in_flight)

    def finish(self) -> int:
        """Complete the commit and return the highest group number in it."""
        group = max(number for number, _ in self._in_flight)
        if self._controls.sync:
            # A sync also flushes all earlier cached writes.
            self.sync()
            self._persist(self._in_flight)
        else:
            self._cached.extend(self._in_flight)
        self._in_flight = []
        return group

    def sync(self) -> None:
        """Make all cached writes durable, including those of the previous process."""
        if self._controls.sync:
            self._persist(self._cached)
            self._cached = []

    def drop(self) -> int:
        """Fail the commit silently: its writes stay readable, but no later sync makes them durable."""
        group = max(number for number, _ in self._in_flight)
        self._in_flight = []
        return group

    @property
    def last_submitted(self) -> int:
        """The highest group number that is waiting or in flight."""
        return max((number for number, _ in (*self._in_flight, *self._waiting)), default=0)

    def begin_start(self, token: bytes) -> None:
        """Durably record a start of the replica."""
        self.incarnation += 1
        self.last_promise = self.commits
        self.starts = append_start(self.starts, Start(self.incarnation, token, self.commits))

    @property
    def past(self) -> DiskHistory:
        """The disk's history, as the replica reports it to its peers."""
        return DiskHistory(self.starts, self.last_promise)

    def copy(self) -> Disk:
        """Return a disk with the same durable contents and the same identity."""
        copied = Disk(self.identity, self._ledger, self._controls)
        copied.incarnation, copied.starts, copied.commits = self.incarnation, self.starts, self.commits
        copied.admitted = self.admitted
        copied.snapshots = dict(self.snapshots)
        copied._latest_snapshot = self._latest_snapshot
        copied._durable = {table: SortedDict(records) for table, records in self._durable.items()}
        copied._view = {table: SortedDict(records) for table, records in self._durable.items()}
        return copied

    def keep_snapshot(self, name: str, image: object) -> None:
        """Store a complete snapshot durably."""
        self.snapshots[name] = image
        self._latest_snapshot = name

    # ------------------------------------------------------------------------------------------------------- crashes

    def crash(self, draw: random.Random, *, power: bool, adversarial: bool) -> int:
        """Simulate a process crash, or a power cut if ``power``. Return the number of groups lost."""
        pending = self._cached + self._in_flight
        begun = len(pending)
        if adversarial:
            pending = pending + self._waiting
            keep = draw.randrange(len(pending) + 1)
        else:
            keep = draw.choice((0, len(self._cached), begun))
        if not power:
            keep = max(keep, len(self._cached))
        lost = len(self._cached) + len(self._in_flight) + len(self._waiting) - keep
        if len(self._cached) < keep < begun:
            self.torn += 1
        survivors = pending[:keep]
        if not self._controls.batches_atomic and keep < len(pending):
            group, writes = pending[keep]
            survivors.append((group, [write for write in writes if draw.random() < 0.5]))
        if power:
            self._persist(survivors)
            self._cached = []
        else:
            self._cached = survivors
        if power and not self._controls.snapshots_synced:
            self.snapshots.pop(self._latest_snapshot, None)
        self._in_flight = []
        self._waiting = []
        if not self._controls.persistence:
            self._durable = {META_TABLE: SortedDict(self._durable.get(META_TABLE, {}))}
            self._cached = []
        self._view = {table: SortedDict(records) for table, records in self._durable.items()}
        for _, writes in self._cached:
            _apply(self._view, writes)
        return lost

    def corrupt(self, draw: random.Random, *, last: bool = False) -> tuple[str, bytes] | None:
        """Permanently corrupt a protocol record. Return its table and key, or None if there is none.

        The record is a random one or, with ``last``, the last of a random table.
        """
        tables = [table for table in sorted(self._durable) if table != META_TABLE and self._durable[table]]
        if not tables:
            return None
        (table,) = draw.choices(tables, [len(self._durable[table]) for table in tables])
        keys = list(self._durable[table])
        # The end of a log is what the fewest peers have.
        key = keys[-1] if last else draw.choice((keys[-1], draw.choice(keys)))
        self._durable[table][key] = CORRUPT
        if key in self._view.get(table, ()):
            self._view[table][key] = CORRUPT
        return table, key

    def _persist(self, groups: list[tuple[int, list[EncodedWrite]]]) -> None:
        enter = self._ledger.enter
        for _, writes in groups:
            self.commits += 1
            if any(table != META_TABLE for table, *_ in writes):
                self.last_promise = self.commits
            _apply(self._durable, writes)
            for _, _, record, _ in writes:
                if record is not None:
                    enter(record)

    # ------------------------------------------------------------------------------------------------------- reading

    def read(self, table: str, key: bytes) -> bytes | None:
        """Return the record under ``key``, durable or not."""
        records = self._view.get(table)
        return None if records is None else records.get(key)

    def read_durable(self, table: str, key: bytes) -> bytes | None:
        """Return the record under ``key`` that would survive a power cut."""
        records = self._durable.get(table)
        return None if records is None else records.get(key)

    def keys(self, table: str, first: bytes, last: bytes) -> list[bytes]:
        """Return the keys in a half-open range, ascending."""
        records = self._view.get(table)
        return [] if records is None else list(records.irange(first, last, inclusive=(True, False)))

    @property
    def ignores_corruption(self) -> bool:
        """True if a corrupt record is treated as absent (a planted bug)."""
        return not self._controls.corrupt_is_unknown


class DiskReader:
    """Implements `Stable` on a `Disk`, using one protocol's codec."""

    def __init__(self, disk: Disk, codec: Codec) -> None:
        self._disk = disk
        self._codec = codec

    def get(self, table: str, key: bytes) -> Record | None:
        """Return the record, or None. Raises `CorruptRecord`."""
        data = self._disk.read(table, key)
        if data == CORRUPT and self._disk.ignores_corruption:
            return None
        return None if data is None else self._decode(table, key, data)

    def scan(self, table: str, first: bytes, last: bytes) -> Iterator[tuple[bytes, Record]]:
        """Yield the records in a half-open range, ascending. Raises `CorruptRecord` on reaching a bad one."""
        for key in self._disk.keys(table, first, last):
            data = self._disk.read(table, key)
            if data is not None and not (data == CORRUPT and self._disk.ignores_corruption):
                yield key, self._decode(table, key, data)

    def _decode(self, table: str, key: bytes, data: bytes) -> Record:
        try:
            return self._codec.decode_record(table, data)
        except MalformedValue as error:
            raise CorruptRecord(table, key, str(error)) from None


def encode_writes(writes: list[Write], encode: Callable[[Record], bytes], tables: frozenset[str]) -> list[EncodedWrite]:
    """Encode writes for `Disk.submit`. Raises `KeyError` for an undeclared table."""
    encoded: list[EncodedWrite] = []
    for write in writes:
        if write.table not in tables:
            raise KeyError(f"table {write.table!r} was not declared (there are: {', '.join(sorted(tables))})")
        if isinstance(write, Put):
            encoded.append((write.table, write.key, encode(write.record), b""))
        else:
            encoded.append((write.table, write.first, None, write.last))
    return encoded


def _apply(tables: Tables, writes: list[EncodedWrite]) -> None:
    for table, key, record, last in writes:
        records = tables.get(table)
        if records is None:
            records = tables[table] = SortedDict()
        if record is not None:
            records[key] = record
        else:
            for discarded in list(records.irange(key, last, inclusive=(True, False))):
                del records[discarded]

"""The log's memtable: an in-memory index of the commits that are in the WAL but not yet checkpointed into LMDB.

Only the net effect is kept: the last record of each key, and the discarded key ranges. Applying the discards and then
the records has the same effect as replaying the commits, and is idempotent. So readers may overlay a memtable on tables
that already contain it.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable, Sequence
from itertools import islice

from sortedcontainers import SortedList

from replica.consensus.interface import Put, Record, Write


class TableWrites:
    """The net writes to one table."""

    __slots__ = ("_ordered", "discards", "puts")

    def __init__(self) -> None:
        self.puts: dict[bytes, Record] = {}
        self.discards: list[tuple[bytes, bytes]] = []
        """Half-open key ranges in which older records are deleted."""
        self._ordered: SortedList[bytes] = SortedList()

    def keys(self) -> SortedList[bytes]:
        """Return the keys of the puts, ascending. Sorting is lazy, because few protocols scan."""
        # New keys are at the end of the dict, and discards remove keys from both collections.
        fresh = len(self.puts) - len(self._ordered)
        if fresh:
            self._ordered.update(islice(reversed(self.puts), fresh))
        return self._ordered

    def discard(self, first: bytes, last: bytes) -> None:
        """Remove the keys in ``[first, last)``."""
        if first >= last:
            return
        keys = self.keys()
        begin, end = keys.bisect_left(first), keys.bisect_left(last)
        for key in keys[begin:end]:
            del self.puts[key]
        del keys[begin:end]
        self.discards.append((first, last))

    def hides(self, key: bytes) -> bool:
        """Return True if a discard covers older records under ``key``."""
        return any(first <= key < last for first, last in self.discards)


class Memtable:
    """The net writes of consecutive commits in one epoch. One thread may add while others read."""

    def __init__(self) -> None:
        self.tables: dict[str, TableWrites] = {}
        self.bytes = 0
        """The encoded size of all writes added, including overwritten ones."""
        self.records = 0
        """The number of writes added."""
        self.frees = False
        """Whether it holds a discard, so that checkpointing it frees space."""
        self._lock = threading.Lock()

    def add(self, groups: Iterable[Sequence[Write]], size: int) -> None:
        """Add the writes of one commit, whose encoded size is ``size``."""
        tables = self.tables
        with self._lock:
            for writes in groups:
                self.records += len(writes)
                for write in writes:
                    table = tables.get(write.table)
                    if table is None:
                        table = tables[write.table] = TableWrites()
                    if isinstance(write, Put):
                        table.puts[write.key] = write.record
                    else:
                        table.discard(write.first, write.last)
                        self.frees = True
            self.bytes += size

    def keys(self, table: str) -> SortedList[bytes]:
        """Return the sorted keys of an existing table's puts. Thread-safe; the result is valid until the next `add`."""
        with self._lock:
            return self.tables[table].keys()

    def between(
        self, table: str, first: bytes, last: bytes
    ) -> tuple[list[tuple[bytes, Record]], list[tuple[bytes, bytes]]]:
        """Return the records in ``[first, last)``, ascending, and the discards that overlap that range."""
        found = self.tables.get(table)
        if found is None or first >= last:
            return [], []
        with self._lock:
            puts = found.puts
            records = [(key, puts[key]) for key in found.keys().irange(first, last, inclusive=(True, False))]
            return records, [(begin, end) for begin, end in found.discards if begin < last and first < end]

"""What the log has taken and its LMDB tables do not hold yet, in memory: for the readers, and to be written there.

Only the outcome is kept: the last record under each key, and the intervals that were discarded. Written to the tables,
the discards first and the records then, it has the same effect as all the commits that it came from, one after the
other; and doing so again changes nothing. So readers may lay it over tables that hold it already.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable, Sequence
from itertools import islice

from sortedcontainers import SortedList

from replica.consensus.interface import Put, Record, Write


class TableWrites:
    """The outcome for one table."""

    __slots__ = ("_ordered", "discards", "puts")

    def __init__(self) -> None:
        self.puts: dict[bytes, Record] = {}
        self.discards: list[tuple[bytes, bytes]] = []
        """Half-open intervals in which the table's own records are void."""
        self._ordered: SortedList[bytes] = SortedList()

    def keys(self) -> SortedList[bytes]:
        """The keys of the puts, ascending. They are put in order when somebody asks, which few protocols do."""
        # New keys stand at the dictionary's end, and what is discarded leaves both.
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
        """Is the table's own record under ``key`` void, if there is one?"""
        return any(first <= key < last for first, last in self.discards)


class Memtable:
    """The outcome of commits that followed one another within one epoch. One thread may add while others read."""

    def __init__(self) -> None:
        self.tables: dict[str, TableWrites] = {}
        self.bytes = 0
        """Of the records as they were encoded, those included that others have replaced since."""
        self.records = 0
        """How many there were."""
        self.frees = False
        """Something was discarded: the tables will have more room."""
        self._lock = threading.Lock()

    def add(self, groups: Iterable[Sequence[Write]], size: int) -> None:
        """The writes of a commit, ``size`` bytes of them."""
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
        """The keys of the puts of a table that is there, ascending: not to be used once something more is added.

        Threads that read the same pending table may ask at once, and the first one puts the keys in order.
        """
        with self._lock:
            return self.tables[table].keys()

    def between(
        self, table: str, first: bytes, last: bytes
    ) -> tuple[list[tuple[bytes, Record]], list[tuple[bytes, bytes]]]:
        """The records with keys in ``[first, last)``, ascending, and the discards that touch this interval."""
        found = self.tables.get(table)
        if found is None or first >= last:
            return [], []
        with self._lock:
            puts = found.puts
            records = [(key, puts[key]) for key in found.keys().irange(first, last, inclusive=(True, False))]
            return records, [(begin, end) for begin, end in found.discards if begin < last and first < end]

"""A bit of the state flips on the disk: the store that this can happen to.

A record that was struck is kept as the disk would have it, with the seal that the node writes behind each
(`replica.storage.state.checksums`), and is checked like there whenever it is read. The others need none to be known as
sound.
"""

from __future__ import annotations

import random
from collections.abc import Iterator

from replica.kv.layout import CorruptState
from replica.kv.memory import MemoryStore
from replica.storage.state.checksums import CHECKSUM_BYTES, add_checksum, is_intact

Item = tuple[bytes, bytes]


class CorruptibleStore(MemoryStore):
    """Named ordered tables in memory, of which bits may flip."""

    def __init__(self, *, checked: bool = True) -> None:
        """``checked`` False: what was changed is read as if it were true."""
        super().__init__()
        self._checked = checked
        self._corrupted: dict[tuple[str, bytes], bytes] = {}
        """Records as they lie on the disk since a bit of them flipped."""

    def flip(self, draw: random.Random) -> str:
        """Flip a bit of some record that is there; says which, or nothing when there is none."""
        places = [(table, key) for table, rows in self.contents().items() for key, record in rows.items() if record]
        if not places:
            return ""
        table, key = draw.choice(places)
        record = self._table(table)[key]
        stored = bytearray(add_checksum(key, record))
        stored[draw.randrange(len(record))] ^= 1 << draw.randrange(8)
        self._corrupted[table, key] = bytes(stored)
        # Behind the back of the open transaction: a crash does not mend it.
        self._table(table)[key] = changed = bytes(stored[:-CHECKSUM_BYTES])
        if (table, key) in self._undo and self._undo[table, key] == record:
            self._undo[table, key] = changed
        return f"{table} {key.hex()}"

    def verify(self) -> None:
        """Whoever copies the whole reads all of it. Raises `CorruptState`."""
        for table, key in list(self._corrupted):
            self.get(table, key)

    def _open(self, table: str, key: bytes, record: bytes) -> bytes:
        stored = self._corrupted.get((table, key))
        # It may have been written again since.
        if self._checked and stored is not None and stored[:-CHECKSUM_BYTES] == record and not is_intact(key, stored):
            raise CorruptState(table, key, "it is not what was written")
        return record

    def _open_item(self, table: str, item: Item | None) -> Item | None:
        return None if item is None else (item[0], self._open(table, *item))

    def get(self, table: str, key: bytes) -> bytes | None:
        """See the base. Raises `CorruptState`, as all that reads does."""
        record = super().get(table, key)
        return self._open(table, key, record) if self._corrupted and record is not None else record

    def seek(self, table: str, key: bytes) -> Item | None:
        """See the base."""
        found = super().seek(table, key)
        return self._open_item(table, found) if self._corrupted else found

    def seek_before(self, table: str, key: bytes) -> Item | None:
        """See the base."""
        found = super().seek_before(table, key)
        return self._open_item(table, found) if self._corrupted else found

    def scan(self, table: str, first: bytes, last: bytes, *, reverse: bool = False) -> Iterator[Item]:
        """See the base."""
        found = super().scan(table, first, last, reverse=reverse)
        return ((key, self._open(table, key, record)) for key, record in found) if self._corrupted else found

    def copy(self) -> CorruptibleStore:
        """See the base. What was struck stays so, unless it has been written again."""
        twin = CorruptibleStore(checked=self._checked)
        twin._tables = {table: rows.copy() for table, rows in self._tables.items()}
        twin._corrupted = {
            (table, key): stored
            for (table, key), stored in self._corrupted.items()
            if self._table(table).get(key) == stored[:-CHECKSUM_BYTES]
        }
        return twin


__all__ = ["CorruptibleStore"]

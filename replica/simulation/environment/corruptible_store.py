"""In-memory state store that supports bit-flip injection and detects the flips by checksum.

A corrupted record is kept with the checksum that the real state store appends, and is verified on every read in the
same way. Untouched records are known to be intact, so they need no checksum.
"""

from __future__ import annotations

import random
from collections.abc import Iterator

from replica.kv.layout import CorruptState
from replica.kv.memory import MemoryStore
from replica.storage.state.checksums import CHECKSUM_BYTES, add_checksum, is_intact

Item = tuple[bytes, bytes]


class CorruptibleStore(MemoryStore):
    """A `MemoryStore` whose records can have bits flipped. Every read may raise `CorruptState`."""

    def __init__(self, *, checked: bool = True) -> None:
        """With ``checked=False``, corrupted records are returned as if they were intact."""
        super().__init__()
        self._checked = checked
        self._corrupted: dict[tuple[str, bytes], bytes] = {}
        """The on-disk bytes of each corrupted record, including its checksum."""

    def flip(self, draw: random.Random) -> str:
        """Flip a bit in a random record. Return its location, or an empty string if the store is empty."""
        places = [(table, key) for table, rows in self.contents().items() for key, record in rows.items() if record]
        if not places:
            return ""
        table, key = draw.choice(places)
        record = self._table(table)[key]
        stored = bytearray(add_checksum(key, record))
        stored[draw.randrange(len(record))] ^= 1 << draw.randrange(8)
        self._corrupted[table, key] = bytes(stored)
        # Bypass the open transaction, so that a crash does not undo the flip.
        self._table(table)[key] = changed = bytes(stored[:-CHECKSUM_BYTES])
        if (table, key) in self._undo and self._undo[table, key] == record:
            self._undo[table, key] = changed
        return f"{table} {key.hex()}"

    def verify(self) -> None:
        """Check every record, as a full copy would. Raises `CorruptState`."""
        for table, key in list(self._corrupted):
            self.get(table, key)

    def _verified(self, table: str, key: bytes, record: bytes) -> bytes:
        stored = self._corrupted.get((table, key))
        # The record may have been overwritten since the flip.
        if self._checked and stored is not None and stored[:-CHECKSUM_BYTES] == record and not is_intact(key, stored):
            raise CorruptState(table, key, "checksum mismatch")
        return record

    def _verified_item(self, table: str, item: Item | None) -> Item | None:
        return None if item is None else (item[0], self._verified(table, *item))

    def get(self, table: str, key: bytes) -> bytes | None:
        record = super().get(table, key)
        return self._verified(table, key, record) if self._corrupted and record is not None else record

    def seek(self, table: str, key: bytes) -> Item | None:
        found = super().seek(table, key)
        return self._verified_item(table, found) if self._corrupted else found

    def seek_before(self, table: str, key: bytes) -> Item | None:
        found = super().seek_before(table, key)
        return self._verified_item(table, found) if self._corrupted else found

    def scan(self, table: str, first: bytes, last: bytes, *, reverse: bool = False) -> Iterator[Item]:
        found = super().scan(table, first, last, reverse=reverse)
        return ((key, self._verified(table, key, record)) for key, record in found) if self._corrupted else found

    def copy(self) -> CorruptibleStore:
        """Return a copy in which corrupted records stay corrupted, unless they were overwritten."""
        twin = CorruptibleStore(checked=self._checked)
        twin._tables = {table: rows.copy() for table, rows in self._tables.items()}
        twin._corrupted = {
            (table, key): stored
            for (table, key), stored in self._corrupted.items()
            if self._table(table).get(key) == stored[:-CHECKSUM_BYTES]
        }
        return twin

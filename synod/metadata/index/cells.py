"""The statements that find outdated cells, and read and write cells."""

from __future__ import annotations

import hashlib
import sqlite3
import time
from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgspec

from synod.metadata.index.changes import ChangeSet
from synod.metadata.index.definitions import Aspect, Cell, Entry, Projection
from synod.metadata.index.ranks import rank_of
from synod.metadata.index.sql import IndexLost, Parameters, insert_rows, scalar, to_json

PROJECTIONS_MAX: Final = 256
"""Of one partition. Beyond that, the least recently used are deleted, except those of the current search."""

_AMONG: Final = "id IN (SELECT value FROM json_each(?))"

_entries: Final = msgspec.json.Decoder(list[Entry])


def id_of(projection: Projection) -> int:
    """Return the number under which a projection's cells are stored."""
    return int.from_bytes(hashlib.sha256(projection.name.encode("utf-8", "surrogatepass")).digest()[:8]) >> 1


def listed(numbers: Iterable[int]) -> str:
    """Return a list of numbers for SQL's ``IN``."""
    return f"({','.join(f'{number:d}' for number in numbers)})"


def select_entries(connection: sqlite3.Connection, source: str, parameters: Parameters = ()) -> list[Entry]:
    """Return the rows of ``entries`` that the text after ``FROM`` selects."""
    query = f"SELECT json_group_array(json_array(entries.id, entries.key)) FROM {source}"
    return _entries.decode(scalar(connection, query, parameters))


class CellTable:
    """The cells of one projection in some partitions. Each method is a part of a transaction.

    ``in_use`` has the ids of the projections that must not be evicted.
    """

    def __init__(self, projection: Projection, partitions: Iterable[int], revision: int, in_use: Iterable[int]) -> None:
        self._projection, self._revision, self._in_use = projection, revision, in_use
        self._id, self._partitions = id_of(projection), listed(partitions)
        self._aspects = listed([Aspect.ANY, *projection.aspects])
        self._cell_revision = (
            f"coalesce((SELECT revision FROM cells WHERE entry = entries.id AND projection = {self._id}), -1)"
        )
        self._is_outdated = f"{self._cell_revision} < min({self._last_change('entries.id')}, {revision})"

    def register(self, connection: sqlite3.Connection) -> None:
        """Note that the projection is in use, and make space for it if it is new."""
        own, now = f"projection = {self._id} AND partition IN {self._partitions}", time.time()
        connection.execute(f"UPDATE projections SET used = ? WHERE {own}", [now])
        for statement in self._projection.schema:
            connection.execute(statement)
        added = f"SELECT id, {self._id}, 0, ? FROM partitions WHERE id IN {self._partitions}"
        if connection.execute(f"INSERT OR IGNORE INTO projections {added}", [now]).rowcount:
            oldest = connection.execute(
                "SELECT partition, projection FROM ("
                " SELECT partition, projection, row_number() OVER (PARTITION BY partition ORDER BY used DESC) AS age"
                f" FROM projections WHERE partition IN {self._partitions}"
                f") WHERE age > {PROJECTIONS_MAX} AND projection NOT IN {listed(self._in_use)}"
            )
            for partition, projection in oldest.fetchall():
                for table in ("cells", "projections"):
                    connection.execute(
                        f"DELETE FROM {table} WHERE partition = ? AND projection = ?", [partition, projection]
                    )

    def outdated(self, connection: sqlite3.Connection) -> list[Entry]:
        """Return all members that lack a current cell."""
        self.register(connection)
        own = f"own.projection = {self._id} AND own.partition IN {self._partitions}"
        found = select_entries(
            connection,
            "entries WHERE id IN ("
            f" SELECT id FROM projections AS own CROSS JOIN entries USING (partition) WHERE {own} AND own.revision = 0"
            " UNION ALL SELECT entry FROM projections AS own CROSS JOIN changes USING (partition)"
            f" WHERE {own} AND own.revision > 0 AND aspect IN {self._aspects} AND changes.revision > own.revision"
            f") AND member AND {self._is_outdated}",
        )
        if not found:
            self.mark_complete(connection)
        return found

    def outdated_among(self, entries: Sequence[Entry], connection: sqlite3.Connection) -> list[Entry]:
        """Return those of some entries that lack a current cell."""
        source = f"entries WHERE {_AMONG} AND {self._is_outdated}"
        return select_entries(connection, source, [to_json(each.id for each in entries)])

    def mark_complete(self, connection: sqlite3.Connection) -> None:
        """Record that every member has a current cell."""
        connection.execute(
            f"UPDATE projections SET revision = ? WHERE projection = {self._id} AND partition IN {self._partitions}",
            [self._revision],
        )

    def write(
        self, entries: Sequence[Entry], loaded: Sequence[Any], backlog: list[ChangeSet], connection: sqlite3.Connection
    ) -> list[bytes]:
        """Store what `Projection.load` has returned, and return it encoded.

        It skips an entry that a later search has removed or given a newer cell.
        """
        cells = [each if isinstance(each, Cell) else Cell(each) for each in loaded]
        write = self._projection.write
        encoded = [msgspec.msgpack.encode(None if write else cell.value) for cell in cells]
        query = (
            "SELECT json_group_array(json_array(id, partition)) FROM entries CROSS JOIN projections USING (partition)"
            f" WHERE {_AMONG} AND projection = {self._id} AND {self._cell_revision} <= {self._revision}"
        )
        partitions = dict(msgspec.json.decode(scalar(connection, query, [to_json(each.id for each in entries)])))
        rows, pairs = [], []
        for entry, cell, content in zip(entries, cells, encoded, strict=True):
            if entry.id in partitions:
                rank = rank_of(cell.value if cell.sort_by is ... else cell.sort_by)
                rows.append((entry.id, self._id, partitions[entry.id], self._revision, rank, content))
                pairs.append((entry, cell))
        insert_rows(connection, "REPLACE INTO cells", rows)
        if write is not None:
            write(connection, [entry for entry, _ in pairs], [cell.value for _, cell in pairs])
        if dependencies := [(key, int(aspect), entry.id) for entry, cell in pairs for key, aspect in cell.depends]:
            insert_rows(connection, "INSERT OR IGNORE INTO dependencies", dependencies)
            for changes in list(backlog):
                changes.record(connection)
        return encoded

    def read(self, entries: Sequence[Entry], connection: sqlite3.Connection, *, are_current: bool) -> dict[int, Any]:
        """Return the values that are known to be those at the revision, by the ids of their entries."""
        query = (
            "SELECT json_group_array(entry), group_concat(hex(cells.value), '') FROM json_each(?) AS wanted"
            f" CROSS JOIN cells ON entry = wanted.value AND projection = {self._id}"
        )
        if not are_current:
            self.register(connection)
            changed = self._last_change("cells.entry")
            query += f" WHERE revision BETWEEN min({changed}, {self._revision}) AND {self._revision}"
        found, content = connection.execute(query, [to_json(each.id for each in entries)]).fetchall()[0]
        return self.decode(msgspec.json.decode(found), bytes.fromhex(content or ""))

    def decode(self, ids: Sequence[int], content: bytes) -> dict[int, Any]:
        """Decode the concatenated values of entries."""
        array = b"\xdd" + len(ids).to_bytes(4) + content
        try:
            values = msgspec.msgpack.decode(array, type=list[self._projection.type])  # type: ignore[name-defined]
        except msgspec.MsgspecError as error:
            raise IndexLost(f"a value is damaged ({error})") from None
        return dict(zip(ids, values, strict=True))

    def _last_change(self, entry: str) -> str:
        return f"(SELECT coalesce(max(revision), 0) FROM changes WHERE entry = {entry} AND aspect IN {self._aspects})"

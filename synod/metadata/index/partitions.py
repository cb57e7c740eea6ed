"""Keeps the members of partitions current."""

from __future__ import annotations

import sqlite3
import time
from collections.abc import Collection, Sequence
from functools import partial
from typing import Final

import msgspec

from synod.metadata.index.changes import ChangeSet
from synod.metadata.index.definitions import Aspect, Key, Partition
from synod.metadata.index.sql import SqlFile, insert_rows, scalar, to_json
from synod.metadata.storage.batching import batched, map_concurrently

SCRATCH: Final = "~"
"""Begins the name of a partition that serves a single search."""

CHECKED_KEYS: Final = 1000
"""Candidates whose membership is read at once."""

LISTINGS_AT_ONCE: Final = 16

_NAMED: Final = "name IN (SELECT value FROM json_each(?))"


class _StoredPartition(msgspec.Struct, frozen=True, array_like=True):
    name: str
    id: int
    listed: int
    pending: list[Key]


async def update_members(
    file: SqlFile, partitions: Sequence[Partition], revision: int, backlog: list[ChangeSet]
) -> dict[str, int]:
    """Make the members of partitions those at a revision, and return the id of each by its name."""
    by_name = {each.name: each for each in partitions}
    stored = await file.run(partial(_register, by_name))

    async def update(each: _StoredPartition) -> None:
        partition = by_name[each.name]
        if not each.listed:
            keys = set(await partition.list(revision))
            # The backlog is read on the index's thread, so it has at least what was recorded before this.
            await file.run(partial(_fill, each.id, partition.topics, keys, revision, backlog=backlog))
        for candidates in batched(each.pending, CHECKED_KEYS):
            members = set(await partition.select(candidates, revision))
            await file.run(partial(_resolve, each.id, candidates, members, revision))

    await map_concurrently(update, [each for each in stored if each.pending or not each.listed], LISTINGS_AT_ONCE)
    return {each.name: each.id for each in stored}


def sizes_of(names: Collection[str], connection: sqlite3.Connection) -> list[int]:
    """Return the number of members of those partitions that have been listed."""
    query = f"SELECT json_group_array(size) FROM partitions WHERE listed AND {_NAMED}"
    return msgspec.json.decode(scalar(connection, query, [to_json(names)]), type=list[int])


def drop(names: Collection[str], connection: sqlite3.Connection) -> None:
    """Delete partitions with all their rows."""
    connection.execute(f"DELETE FROM partitions WHERE {_NAMED}", [to_json(names)])


def drop_scratch(connection: sqlite3.Connection) -> None:
    """Delete the scratch partitions that a process has left behind."""
    connection.execute("DELETE FROM partitions WHERE name GLOB ?", [f"{SCRATCH}*"])


def _register(names: Collection[str], connection: sqlite3.Connection) -> list[_StoredPartition]:
    connection.execute(
        "INSERT INTO partitions (name, used) SELECT value, ? FROM json_each(?) WHERE true"
        " ON CONFLICT (name) DO UPDATE SET used = excluded.used",
        [time.time(), to_json(names)],
    )
    pending = "SELECT json_group_array(key) FROM entries WHERE partition = partitions.id AND pending > 0"
    query = f"SELECT json_group_array(json_array(name, id, listed, json(({pending})))) FROM partitions WHERE {_NAMED}"
    return msgspec.json.decode(scalar(connection, query, [to_json(names)]), type=list[_StoredPartition])


def _fill(
    partition: int,
    topics: Sequence[str],
    keys: Collection[Key],
    revision: int,
    connection: sqlite3.Connection,
    *,
    backlog: list[ChangeSet],
) -> None:
    insert_rows(connection, "INSERT OR IGNORE INTO topics", [(topic, partition) for topic in topics])
    connection.execute(
        "INSERT INTO entries (partition, key, member, pending) SELECT ?, value, 1, 0 FROM json_each(?)",
        [partition, to_json(sorted(keys))],
    )
    connection.execute("UPDATE partitions SET listed = ?, size = ? WHERE id = ?", [revision, len(keys), partition])
    for changes in list(backlog):
        changes.record(connection)


def _resolve(
    partition: int, candidates: Sequence[Key], members: set[Key], revision: int, connection: sqlite3.Connection
) -> None:
    """Record which candidates are members. One with a write after ``revision`` stays a candidate."""
    among = "partition = :partition AND key IN (SELECT value FROM json_each(:keys))"
    entries = "entries INDEXED BY sqlite_autoindex_entries_1"
    inside = {"partition": partition, "revision": revision, "keys": to_json(members)}
    outside = inside | {"keys": to_json(key for key in candidates if key not in members)}
    joined = connection.execute(
        f"REPLACE INTO changes SELECT id, {Aspect.ANY:d}, partition, min(pending, :revision)"
        f" FROM {entries} WHERE {among} AND NOT member",
        inside,
    ).rowcount
    connection.execute(
        f"UPDATE {entries} SET member = 1, pending = CASE WHEN pending > :revision THEN pending ELSE 0 END"
        f" WHERE {among}",
        inside,
    )
    left = scalar(connection, f"SELECT total(member) FROM {entries} WHERE {among}", outside)
    later = scalar(
        connection,
        f"SELECT json_group_array(json_array(key, pending)) FROM {entries} WHERE {among} AND pending > :revision",
        outside,
    )
    connection.execute(f"DELETE FROM {entries} WHERE {among}", outside)
    insert_rows(
        connection,
        "INSERT INTO entries (partition, key, member, pending)",
        [(partition, key, 0, pending) for key, pending in msgspec.json.decode(later)],
    )
    connection.execute("UPDATE partitions SET size = size + ? WHERE id = ?", [joined - int(left), partition])

"""Reduces the store's writes to the keys and aspects that they change, and records those in the index."""

from __future__ import annotations

import sqlite3

import msgspec

from replica.kv.operations import WatchBatch, prefix_end
from synod.metadata.index import topics
from synod.metadata.index.definitions import Aspect, Key
from synod.metadata.index.sql import insert_rows, scalar
from synod.metadata.storage.keys import EdgeCode, Keys, leading_id, trailing_id, type_number
from synod.metadata.storage.trace_keys import TraceKeys

_KEEP_LATEST = "ON CONFLICT (entry, aspect) DO UPDATE SET revision = max(revision, excluded.revision)"


class ChangeSet(msgspec.Struct, frozen=True):
    """The last revision at which each key changed in an aspect, or appeared under a topic, and of each topic's last
    deletion.
    """

    aspects: dict[tuple[Key, int], int] = {}
    candidates: dict[tuple[Key, str], int] = {}
    deletions: dict[str, int] = {}

    def __len__(self) -> int:
        return len(self.aspects) + len(self.candidates)

    def record(self, connection: sqlite3.Connection) -> list[str]:
        """Record the changes, which is idempotent. Returns the names of the partitions that they concern."""
        names: list[str] = []
        if self.candidates:
            insert_rows(connection, "INSERT INTO incoming", [(*key, at) for key, at in self.candidates.items()])
            connection.execute(
                "INSERT INTO entries (partition, key, member, pending)"
                " SELECT partition, key, 0, revision FROM incoming CROSS JOIN topics ON topic = label WHERE true"
                " ON CONFLICT (key, partition) DO UPDATE SET pending = max(pending, excluded.pending)"
            )
            names += _finish(connection)
        if self.deletions:
            connection.executemany(
                "UPDATE partitions SET removed = max(removed, ?)"
                " WHERE id IN (SELECT partition FROM topics WHERE topic = ?)",
                [(at, topic) for topic, at in self.deletions.items()],
            )
        if self.aspects:
            insert_rows(connection, "INSERT INTO incoming", [(*key, at) for key, at in self.aspects.items()])
            connection.execute(
                "INSERT INTO changes SELECT id, label, partition, revision"
                f" FROM incoming CROSS JOIN entries USING (key) WHERE true {_KEEP_LATEST}"
            )
            connection.execute(
                f"INSERT INTO changes SELECT id, {Aspect.ANY:d}, partition, revision FROM incoming"
                " CROSS JOIN dependencies ON dependencies.key = incoming.key AND aspect = label"
                f" CROSS JOIN entries ON id = entry WHERE true {_KEEP_LATEST}"
            )
            names += _finish(connection)
        return names


def _finish(connection: sqlite3.Connection) -> list[str]:
    names = scalar(
        connection,
        "SELECT json_group_array(name) FROM partitions"
        " WHERE id IN (SELECT partition FROM incoming CROSS JOIN entries USING (key))",
    )
    connection.execute("DELETE FROM incoming")
    return msgspec.json.decode(names, type=list[str])


class ChangeParser:
    """Knows which families of keys hold which aspects."""

    def __init__(self, keys: Keys) -> None:
        self._keys, self._trace_keys = keys, TraceKeys(keys)
        self._aspects = {
            keys.objects: Aspect.OBJECT.value,
            keys.assets: Aspect.OBJECT.value,
            keys.liveness: Aspect.LIVENESS.value,
            keys.params: Aspect.PARAMS.value,
            keys.tags: Aspect.TAGS.value,
            keys.edges: Aspect.EDGES.value,
            # Every row changes its tail's counter, and a truncation ends with a write of the fence.
            **dict.fromkeys((keys.tails, keys.summaries, keys.metrics, keys.fences), Aspect.METRICS.value),
        }
        self.span = min(*self._aspects, keys.traces, keys.names, keys.versions), prefix_end(keys.prefix)
        """The range that has all those families. The locks of files lie before it, which saves 3 % of an upload."""

    def add(self, changes: ChangeSet, batch: WatchBatch) -> None:
        """Add the writes of one revision."""
        keys, revision = self._keys, batch.revision
        for event in batch.events:
            key = event.item.key
            try:
                if (aspect := self._aspects.get(family := keys.family(key))) is not None:
                    owner: Key = _checked(leading_id(family, key))
                elif key.startswith(keys.traces):
                    family, aspect, owner = keys.traces, Aspect.OBJECT.value, self._trace_keys.record_pointer(key).hex()
                elif family == keys.names:
                    aspect, owner = Aspect.OBJECT.value, key.hex()
                elif family == keys.versions and event.item.value:
                    changes.candidates[_checked(int(event.item.value)), topics.of_versions(leading_id(family, key))] = (
                        revision
                    )
                    continue
                else:
                    continue
                changes.aspects[owner, aspect] = revision
                for topic in self._topics(family, key, owner, created_or_deleted=event.item.version <= 1):
                    changes.candidates[owner, topic] = revision
                    if event.deleted:
                        changes.deletions[topic] = revision
            except ValueError:  # not a key of this store, but of one whose prefix begins with this one's
                continue

    def _topics(self, family: bytes, key: bytes, owner: Key, *, created_or_deleted: bool) -> tuple[str, ...]:
        keys = self._keys
        if family == keys.assets:
            return (topics.ASSETS,)
        if not created_or_deleted:
            return ()
        if family == keys.objects:
            return topics.OBJECTS, topics.of_type(type_number(owner))
        if family == keys.edges and keys.edge_code(key) == EdgeCode.CONTEXTS:
            return topics.MEMBERSHIPS, topics.of_context(trailing_id(key))
        return (topics.of_traces(leading_id(family, key)),) if family == keys.traces else ()


def _checked(identity: int) -> int:
    if not 0 <= identity < 1 << 63:
        raise ValueError("it is not an id")
    return identity

"""Permanent deletion of objects, with their metric points, tags and names.

One transaction removes the object and its names, and writes a deletion marker. Its points may take more transactions;
if the process dies, `AsyncMetadata.reap` finds the marker and finishes. `maintenance.space` decides what may go.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from replica.client import Delete
from replica.kv.operations import Simple, Transaction
from synod.metadata.metrics.guard import OPERATIONS_MAX
from synod.metadata.metrics.space import PointSpace
from synod.metadata.model import PURGED, RUNNING, AnyObject, Artifact, Execution
from synod.metadata.objects.tags import TagStore
from synod.metadata.objects.types import TypeCatalog
from synod.metadata.objects.writer import ObjectWriter
from synod.metadata.storage import past_states
from synod.metadata.storage.codec import index_entries
from synod.metadata.storage.database import Database
from synod.metadata.storage.transaction import TransactionBuilder


class ObjectDeleter:
    """Deletes objects and their related data."""

    def __init__(
        self, db: Database, types: TypeCatalog, writer: ObjectWriter, tags: TagStore, points: PointSpace
    ) -> None:
        self._db, self._keys = db, db.keys
        self._types = types
        self._writer = writer
        self._tags = tags
        self._points = points
        self._long_histories: set[int] = set()
        """The objects whose past states may outlast the transaction that deletes them."""

    async def write_deletion(self, txn: TransactionBuilder, before: AnyObject) -> None:
        """Add the deletion of an object to a transaction that has read it and removes its edges. Then call `finish`."""
        keys, identity = self._keys, before.id
        typedef = await self._types.type_in(txn, before.kind, before.type)
        for entry in index_entries(keys, before, typedef.index + typedef.building):
            txn.delete(entry)
        if before.name is not None:
            txn.delete(keys.name_entry(typedef, before.name, identity))
        if before.external_id is not None:
            txn.delete(keys.external(before.external_id))
        if isinstance(before, Execution) and before.state == RUNNING:
            for marker in keys.run_markers(identity):
                txn.delete(marker)
        if isinstance(before, Artifact) and before.state == PURGED:
            txn.delete(keys.tombstone(identity))
        if (item := txn.cached(keys.object(identity))) is None or item.version > past_states.DELETED_STATES_MAX:
            self._long_histories.add(identity)
        txn.delete(keys.object(identity))
        self._writer.files.track(txn, before, None)
        txn.put(keys.deletion(identity))
        txn.touched[identity] = None

    async def finish(self, ids: Sequence[int]) -> None:
        """Remove the related data of objects that this client has just deleted."""
        await asyncio.gather(*(self._remove_related(identity, self._db.newest_revision) for identity in ids))

    async def finish_deletions(self) -> None:
        """Finish the deletions that dead processes left incomplete."""
        for identity in await self._db.read_ids(self._keys.deletions, await self._db.revision()):
            await self.remove_related(identity)

    async def remove_related(self, identity: int) -> None:
        """Remove the points, summaries, tags, parameters, cursors and remaining past states of a deleted object."""
        self._long_histories.add(identity)
        await self._remove_related(identity, await self._db.revision())

    async def _remove_related(self, identity: int, revision: int) -> None:
        keys = self._keys
        prefixes = [keys.tags_of(identity), keys.params_of(identity), keys.cursors_of(identity)]
        prefixes.append(keys.attempts_of(identity))
        if identity in self._long_histories:
            self._long_histories.remove(identity)
            prefixes.append(keys.past_states_of(identity))
        tags, points, related = await asyncio.gather(
            self._tags.tags_at([identity], revision),
            self._points.deletions(identity, revision),
            asyncio.gather(*(self._db.read_prefix(prefix, revision, keys_only=True) for prefix in prefixes)),
        )
        deletes: list[Simple] = [
            Delete(keys.value_entry(f"tag:{name}", text, identity)) for name, text in tags[identity].items()
        ]
        deletes += points
        deletes += [Delete(item.key) for items in related for item in items]
        deletes += [Delete(self._keys.fence(identity)), Delete(self._keys.deletion(identity))]
        for at in range(0, len(deletes), OPERATIONS_MAX):
            await self._db.execute(Transaction((), tuple(deletes[at : at + OPERATIONS_MAX]), ()))

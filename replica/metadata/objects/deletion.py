"""Permanent deletion of objects, with their metric points, tags and names.

An object that others refer to cannot be deleted. One transaction removes the object, its names and its edges, and
writes a deletion marker. Its points may take more transactions; if the process dies, `AsyncMetadata.reap` finds the
marker and finishes.
"""

from __future__ import annotations

from replica.client import Delete
from replica.kv.operations import Simple, Transaction
from replica.metadata.arguments import id_of
from replica.metadata.errors import WrongState, referenced
from replica.metadata.metrics.points import WRITES_MAX
from replica.metadata.metrics.summaries import SummaryStore
from replica.metadata.model import RUNNING, AnyObject, Artifact, Execution, Ref
from replica.metadata.objects.reader import decode_edge
from replica.metadata.objects.staging import roll_back_dead
from replica.metadata.objects.tags import TagStore
from replica.metadata.objects.types import TypeCatalog
from replica.metadata.objects.writer import ObjectWriter
from replica.metadata.storage.codec import index_entries
from replica.metadata.storage.database import Database
from replica.metadata.storage.keys import ALIAS, trailing_id
from replica.metadata.storage.transaction import TransactionBuilder


class ObjectDeleter:
    """Deletes objects and their related data."""

    def __init__(
        self, db: Database, types: TypeCatalog, writer: ObjectWriter, tags: TagStore, summaries: SummaryStore
    ) -> None:
        self._db, self._keys = db, db.keys
        self._types = types
        self._writer = writer
        self._tags = tags
        self._summaries = summaries

    async def delete(self, ref: Ref) -> None:
        """Delete an execution, a context, or an artifact that is not a version. Earlier revisions still show it.

        Raises:
            NotFound: there is no such object.
            WrongState: it is running, or is a version; archive and purge versions instead.
            Referenced: it has outputs, consumers, dependants or members, or an alias points at it.
        """
        identity = id_of(ref)
        await roll_back_dead(self._db)  # the edges that a dead run has staged would count as references

        async def build(txn: TransactionBuilder) -> None:
            before = await self._writer.read_for_update(txn, identity)
            await self._expect_deletable(txn, before)
            by: list[str] = []
            for item in await txn.get_prefix(self._keys.edges_of(identity)):
                code = item.key[len(self._keys.edges_of(identity)) :][:2]
                if code == ALIAS:
                    by.append(f"the alias {item.value.decode()!r}")
                    continue
                edge = decode_edge(identity, code, trailing_id(item.key), item.value)
                assert edge is not None, f"{item.key!r} is not an edge"
                if edge.source == identity and edge.kind in {"input", "output", "dependency"}:
                    by.append(f"{edge.target}, {'which it produced' if edge.kind == 'output' else 'which used it'}")
                elif edge.target == identity and edge.kind in {"member", "parent", "part"}:
                    by.append(f"{edge.source}, which belongs to it")
                for key in self._keys.edge(edge.kind, edge.source, edge.target):
                    txn.delete(key)
            if by:
                raise referenced(before.label, by)
            typedef = await self._types.type_in(txn, before.kind, before.type)
            for entry in index_entries(self._keys, before, typedef.index + typedef.building):
                txn.delete(entry)
            if before.name is not None:
                txn.delete(self._keys.name_entry(typedef, before.name, identity))
            if before.external_id is not None:
                txn.delete(self._keys.external(before.external_id))
            txn.delete(self._keys.object(identity))
            txn.put(self._keys.deletion(identity))
            txn.touched[identity] = None

        await self._db.transact("delete", build, reading=True)
        await self.remove_related(identity)

    async def _expect_deletable(self, txn: TransactionBuilder, before: AnyObject) -> None:
        if isinstance(before, Artifact) and before.asset:
            raise WrongState(f"{before.label} is a version: archive and purge it instead, which preserves lineage")
        if isinstance(before, Execution) and before.state == RUNNING:
            running, liveness = self._keys.run_markers(before.id)
            if await txn.get(liveness) is not None:
                raise WrongState(f"{before.label} is {RUNNING}")
            txn.delete(running)

    async def finish_deletions(self) -> None:
        """Finish the deletions that dead processes left incomplete."""
        for identity in await self._db.read_ids(self._keys.deletions, await self._db.revision()):
            await self.remove_related(identity)

    async def remove_related(self, identity: int) -> None:
        """Remove the points, summaries, tags, parameters and cursors of a deleted object."""
        revision = await self._db.revision()
        deletes: list[Simple] = []
        for name, text in (await self._tags.tags_at([identity], revision))[identity].items():
            deletes.append(Delete(self._keys.value_entry(f"tag:{name}", text, identity)))
        for item in await self._db.read_prefix(self._keys.summaries_of(identity), revision):
            deletes += [Delete(key) for key in self._summaries.stored_entries(identity, item)]
        keys = self._keys
        for prefix_of in (keys.tags_of, keys.summaries_of, keys.metrics_of, keys.params_of, keys.cursors_of):
            prefix = prefix_of(identity)
            async for page in self._db.scan_prefix(prefix, revision, keys_only=True):
                deletes += [Delete(item.key) for item in page]
        deletes += [Delete(self._keys.fence(identity)), Delete(self._keys.deletion(identity))]
        for at in range(0, len(deletes), WRITES_MAX):
            await self._db.execute(Transaction((), tuple(deletes[at : at + WRITES_MAX]), ()))

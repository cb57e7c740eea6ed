"""Deleting things: for good, with their points and tags, and so that their names are free again.

What others refer to is not deleted. The object, its names and its edges go in one transaction. Points may take more:
a mark says that they are to go, and `reap` finishes what a program that died has begun.
"""

from __future__ import annotations

from typing import Final

from replica.metadata.cutting import Cutting
from replica.metadata.errors import Referenced, WrongState
from replica.metadata.model import RUNNING, AnyObject, Artifact, Execution
from replica.metadata.objects.reader import decode_edge
from replica.metadata.objects.staging import roll_back_dead
from replica.metadata.objects.writer import ObjectWriter
from replica.metadata.storage.database import Ref, id_of
from replica.metadata.storage.keys import ALIAS, trailing_id
from replica.metadata.storage.transaction import TransactionBuilder

REFERENCES_SHOWN: Final = 5


class ObjectDeleter(ObjectWriter, Cutting):
    """The deletion of objects."""

    async def delete(self, ref: Ref) -> None:
        """Delete an execution, an artifact that is no version, or a context. Earlier revisions still show it.

        Raises:
            NotFound: there is no such object.
            WrongState: it is running, or a version: versions are archived and purged.
            Referenced: something came of it, lies within it, or an alias points at it.
        """
        identity = id_of(ref)
        await roll_back_dead(self)  # the edges that a dead run has staged would count as references

        async def build(unit: TransactionBuilder) -> None:
            before = await self._object_in(unit, identity)
            await self._expect_deletable(unit, before)
            by: list[str] = []
            for item in await unit.range(self.keys.edges_of(identity)):
                letters = item.key[len(self.keys.edges_of(identity)) :][:2]
                if letters == ALIAS:
                    by.append(f"the alias {item.value.decode()!r}")
                    continue
                edge = decode_edge(identity, letters, trailing_id(item.key), item.value)
                assert edge is not None, f"{item.key!r} is no edge"
                if edge.source == identity and edge.kind in {"input", "output", "dependency"}:
                    by.append(f"{edge.target}, {'which it made' if edge.kind == 'output' else 'which used it'}")
                elif edge.target == identity and edge.kind in {"member", "parent", "part"}:
                    by.append(f"{edge.source}, which lies within it")
                for key in self.keys.edge(edge.kind, edge.source, edge.target):
                    unit.delete(key)
            if by:
                shown = ", ".join(by[:REFERENCES_SHOWN]) + (", …" if len(by) > REFERENCES_SHOWN else "")
                raise Referenced(f"{before.label} is referenced by {shown}", tuple(by))
            of = await self.type_in(unit, before.kind, before.type)
            for entry in self._entries(before, of.index + of.building):
                unit.delete(entry)
            if before.name is not None:
                unit.delete(self.keys.name_entry(of, before.name, identity))
            if before.external_id is not None:
                unit.delete(self.keys.external(before.external_id))
            unit.delete(self.keys.object(identity))
            unit.put(self.keys.deletion(identity))
            unit.touched[identity] = None

        await self.carry_out("delete", build, reading=True)
        await self.remove_beside(identity)

    async def _expect_deletable(self, unit: TransactionBuilder, before: AnyObject) -> None:
        if isinstance(before, Artifact) and before.asset:
            raise WrongState(f"{before.label} is a version: archive and purge it, so that what used it keeps its past")
        if isinstance(before, Execution) and before.state == RUNNING:
            running, living = self.keys.run(before.id)
            if await unit.get(living) is not None:
                raise WrongState(f"{before.label} is {RUNNING}")
            unit.delete(running)

    async def finish_deletions(self) -> None:
        """Take away what programs that died have left of what they deleted."""
        async for page in self.scan_prefix(self.keys.deletions, await self.revision(), keys_only=True):
            for item in page:
                await self.remove_beside(trailing_id(item.key))

"""Reads of objects by id, name or external id, and of their edges. Each call reads one revision."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable, Sequence
from typing import TypeVar

import msgspec

from synod.metadata.model import (
    LEASE_ENDED,
    REPEATED_NAMES,
    AnyObject,
    Artifact,
    Context,
    Edge,
    Execution,
    Kind,
    Ref,
    TypeDef,
)
from synod.metadata.model.arguments import id_of
from synod.metadata.model.errors import NotFound
from synod.metadata.objects.staging import staged_ids
from synod.metadata.objects.types import TypeCatalog
from synod.metadata.storage.database import Database
from synod.metadata.storage.id_scan import read_groups, read_many
from synod.metadata.storage.keys import ALIAS, KIND_AT_SOURCE, KIND_AT_TARGET, EdgeCode, trailing_id
from synod.metadata.storage.reused_objects import reused_objects

T = TypeVar("T", Artifact, Execution, Context)


class ObjectReader:
    """Reads objects by id or name, and their edges."""

    def __init__(self, db: Database, types: TypeCatalog) -> None:
        self._db, self._keys = db, db.keys
        self._types = types

    async def get(self, ref: Ref, *, at: int | None = None) -> AnyObject:
        """Return an object, now or at a revision. Raises `NotFound`."""
        identity = id_of(ref)
        items, revision = await self._db.pins.snapshot([self._keys.object(identity)], at)
        if pinned := await self._db.pins.version(identity, revision):
            return pinned
        stored = reused_objects(self._db, revision).decode([identity], items, revision)
        (found,) = await self.apply_liveness(stored, revision)
        if found is None:
            raise NotFound(f"there is no object {identity} at revision {revision}")
        return found

    async def objects_at(self, ids: Iterable[int], revision: int) -> list[AnyObject | None]:
        """Return objects by id at a revision, with None for missing ones. Runs whose lease expired are ``FAILED``."""
        return await self.apply_liveness(await self.read_stored(ids, revision), revision)

    async def apply_liveness(self, found: Sequence[AnyObject | None], revision: int) -> list[AnyObject | None]:
        """Report executions as ``FAILED`` if they are stored as running but their lease has expired."""
        running = [each for each in found if isinstance(each, Execution) and each.state == "RUNNING"]
        if not running:
            return list(found)
        liveness = await self._db.fetch_all([self._keys.run_markers(each.id)[1] for each in running], revision)
        dead = {each.id for each, item in zip(running, liveness, strict=True) if item is None}
        return [
            msgspec.structs.replace(each, state="FAILED", error=LEASE_ENDED)
            if isinstance(each, Execution) and each.id in dead
            else each
            for each in found
        ]

    async def by_name(self, type: str, name: str, *, kind: Kind | None = None, at: int | None = None) -> AnyObject:
        """Return the object of a type with a name; of several, the newest. Raises `NotFound`, `UnknownType`."""
        if at is None:
            typedef, revision = await self._types.type_now(type, kind)
        else:
            revision = await self._db.at(at)
            typedef = await self._types.type_at(revision, type, kind)
        named = await self.objects_at(await self.ids_by_name([typedef], [name], revision), revision)
        if found := [each for each in named if each is not None and each.name == name]:
            return max(found, key=lambda each: (each.create_time_ms, each.created))
        raise NotFound(f"no {type} is called {name!r} at revision {revision}")

    async def by_external_id(self, external_id: str, *, at: int | None = None) -> AnyObject:
        """Return the object with an external id. Raises `NotFound`."""
        (item,), revision = await self._db.snapshot([self._keys.external(external_id)], at)
        for found in await self.objects_at([] if item is None else [int(item.value)], revision):
            if found is not None:
                return found
        raise NotFound(f"nothing has the external id {external_id!r} at revision {revision}")

    async def edges(self, ref: Ref, *, at: int | None = None) -> list[Edge]:
        """Return all edges of an object, in both directions."""
        identity, revision = id_of(ref), await self._db.at(at)
        found, staged = await asyncio.gather(self.read_edges(identity, b"", revision), staged_ids(self._db, revision))
        return [edge for edge in found if edge.source not in staged and edge.target not in staged]

    async def contexts_of(self, ref: Ref, *, at: int | None = None) -> list[Context]:
        """Return the contexts that an artifact or execution belongs to."""
        return await self.neighbours(ref, EdgeCode.CONTEXTS, at, Context)

    async def parents_of(self, context: Ref, *, at: int | None = None) -> list[Context]:
        """Return the direct parents of a context."""
        return await self.neighbours(context, EdgeCode.PARENT_CONTEXTS, at, Context)

    async def children_of(self, context: Ref, *, at: int | None = None) -> list[Context]:
        """Return the direct children of a context."""
        return await self.neighbours(context, EdgeCode.CHILD_CONTEXTS, at, Context)

    async def members_of(self, context: Ref, *, at: int | None = None) -> AsyncIterator[AnyObject]:
        """Yield the artifacts and executions of a context."""
        revision = await self._db.at(at)
        prefix = self._keys.edges_of(id_of(context), EdgeCode.MEMBERS)
        async for page in self._db.scan_prefix(prefix, revision, keys_only=True):
            for found in await self.objects_at([trailing_id(item.key) for item in page], revision):
                if found is not None:
                    yield found

    async def neighbours(self, ref: Ref, code: bytes, at: int | None, kind: type[T]) -> list[T]:
        """Return the objects of one kind at the other end of the edges with a code."""
        revision = await self._db.at(at)
        ids = await self._db.read_ids(self._keys.edges_of(id_of(ref), code), revision)
        return [each for each in await self.objects_at(ids, revision) if isinstance(each, kind)]

    async def neighbour_ids(self, ids: Sequence[int], code: bytes, revision: int) -> dict[int, list[int]]:
        """Return for each object the other ends of its edges with a code, in id order."""
        edges = await read_groups(self._db, [self._keys.edges_of(each, code) for each in ids], revision)
        return {each: [trailing_id(item.key) for item in items] for each, items in zip(ids, edges, strict=True)}

    async def read_edges(self, identity: int, code: bytes, revision: int) -> list[Edge]:
        items = await self._db.read_prefix(self._keys.edges_of(identity, code), revision)
        edges = (
            decode_edge(identity, found, trailing_id(item.key), item.value)
            for item in items
            if (found := self._keys.edge_code(item.key)) != ALIAS
        )
        return [edge for edge in edges if edge is not None]

    async def read_stored(self, ids: Iterable[int], revision: int) -> list[AnyObject | None]:
        """Like `objects_at`, but without checking leases."""
        wanted, reused = list(ids), reused_objects(self._db, revision)
        known = reused.at(revision)
        missing = [each for each in wanted if each not in known]
        items = await read_many(self._db, list(map(self._keys.object, missing)), revision) if missing else []
        decoded = reused.decode(missing, items, revision)
        if len(missing) == len(wanted):
            return decoded
        found = dict(zip(missing, decoded, strict=True))
        return [found[each] if each in found else known[each] for each in wanted]

    async def ids_by_name(self, types: Sequence[TypeDef], names: Sequence[str], revision: int) -> set[int]:
        """Return the ids of the objects of these types that have one of the names."""
        pairs = [(typedef, name) for typedef in types for name in names]
        unique = [self._keys.name(each.number, name) for each, name in pairs if each.name not in REPEATED_NAMES]
        shared = [self._keys.shared_name(each.number, name) for each, name in pairs if each.name in REPEATED_NAMES]
        found = await self.ids_at(unique, revision)
        return found | {int(item.value) for items in await self._db.fetch_prefixes(shared, revision) for item in items}

    async def ids_at(self, keys: Sequence[bytes], revision: int) -> set[int]:
        return {int(item.value) for item in await self._db.fetch_all(keys, revision) if item is not None}


def decode_edge(identity: int, code: bytes, other: int, role: bytes) -> Edge | None:
    """Decode an edge key at a node, or return None if its code is not that of an edge."""
    if (kind := KIND_AT_SOURCE.get(code)) is not None:
        return Edge(source=identity, target=other, kind=kind, role=role.decode())
    if (kind := KIND_AT_TARGET.get(code)) is not None:
        return Edge(source=other, target=identity, kind=kind, role=role.decode())
    return None

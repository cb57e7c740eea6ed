"""What is joined to what: objects by their names, and the edges of one object. Every answer shows one revision."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence

from replica.metadata.errors import NotFound
from replica.metadata.model import (
    REPEATED_NAMES,
    AnyObject,
    Context,
    Edge,
    EdgeKind,
    Kind,
    TypeDef,
)
from replica.metadata.objects.staging import staged_ids
from replica.metadata.storage.database import Core, Ref, decode_object, id_of
from replica.metadata.storage.keys import ALIAS, KIND_AT_SOURCE, KIND_AT_TARGET, trailing_id


class ObjectReader(Core):
    """Objects by name, and what they are joined to."""

    async def by_name(self, type: str, name: str, *, kind: Kind | None = None, at: int | None = None) -> AnyObject:  # noqa: A002
        """The object of a type that has a name; of several, the newest. Raises `NotFound`, `UnknownType`."""
        if at is None:
            of, revision = await self.type_now(type, kind)
        else:
            revision = await self.at(at)
            of = await self.type_at(revision, type, kind)
        named = await self.objects_at(await self._with_names([of], [name], revision), revision)
        if found := [each for each in named if each is not None and each.name == name]:
            return max(found, key=lambda each: (each.create_time_ms, each.created))
        raise NotFound(f"no {type} is called {name!r} at revision {revision}")

    async def by_external_id(self, external_id: str, *, at: int | None = None) -> AnyObject:
        """The object with an external id. Raises `NotFound`."""
        revision = await self.at(at)
        ids = await self._named([self.keys.external(external_id)], revision)
        for found in await self.objects_at(ids, revision):
            if found is not None:
                return found
        raise NotFound(f"nothing has the external id {external_id!r} at revision {revision}")

    async def edges(self, ref: Ref, *, at: int | None = None) -> list[Edge]:
        """All edges of an object, in both directions."""
        identity, revision = id_of(ref), await self.at(at)
        found, hidden = await asyncio.gather(self._edges(identity, b"", revision), staged_ids(self, revision))
        return [edge for edge in found if edge.source not in hidden and edge.target not in hidden]

    async def contexts_of(self, ref: Ref, *, at: int | None = None) -> list[Context]:
        """The contexts that an artifact or execution belongs to."""
        return await self._neighbours(ref, b"mc", at, Context)

    async def parents_of(self, context: Ref, *, at: int | None = None) -> list[Context]:
        """The contexts that a context lies within, one step up."""
        return await self._neighbours(context, b"pp", at, Context)

    async def children_of(self, context: Ref, *, at: int | None = None) -> list[Context]:
        """The contexts that lie within a context, one step down."""
        return await self._neighbours(context, b"pc", at, Context)

    async def members_of(self, context: Ref, *, at: int | None = None) -> AsyncIterator[AnyObject]:
        """The artifacts and executions of a context, one by one."""
        revision = await self.at(at)
        prefix = self.keys.edges_of(id_of(context), b"mm")
        async for page in self.scan_prefix(prefix, revision, keys_only=True):
            for found in await self.objects_at([trailing_id(item.key) for item in page], revision):
                if found is not None:
                    yield found

    async def _neighbours(self, ref: Ref, letters: bytes, at: int | None, kind: type[Context]) -> list[Context]:
        revision = await self.at(at)
        prefix = self.keys.edges_of(id_of(ref), letters)
        ids = [
            trailing_id(item.key) async for page in self.scan_prefix(prefix, revision, keys_only=True) for item in page
        ]
        return [each for each in await self.objects_at(ids, revision) if isinstance(each, kind)]

    async def _edges(self, identity: int, letters: bytes, revision: int) -> list[Edge]:
        prefix = self.keys.edges_of(identity, letters)
        begin = len(self.keys.edges_of(identity))
        found = []
        async for page in self.scan_prefix(prefix, revision):
            for item in page:
                here = item.key[begin : begin + 2]
                if (
                    here != ALIAS
                    and (edge := decode_edge(identity, here, trailing_id(item.key), item.value)) is not None
                ):
                    found.append(edge)
        return found

    async def _read(self, ids: Sequence[int], revision: int) -> list[AnyObject | None]:
        """Objects as they are written."""
        items = await self.fetch_all([self.keys.object(each) for each in ids], revision)
        return [None if item is None else decode_object(item) for item in items]

    async def _with_names(self, types: Sequence[TypeDef], names: Sequence[str], revision: int) -> set[int]:
        """The ids of the objects of these types that have one of the names."""
        unique = [self.keys.name(of.number, name) for of in types if of.name not in REPEATED_NAMES for name in names]
        shared = [self.keys.namesakes(of.number, name) for of in types if of.name in REPEATED_NAMES for name in names]
        found = await self._named(unique, revision)
        return found | {int(item.value) for items in await self.fetch_behind(shared, revision) for item in items}

    async def _named(self, keys: Sequence[bytes], revision: int) -> set[int]:
        return {int(item.value) for item in await self.fetch_all(keys, revision) if item is not None}


def decode_edge(identity: int, letters: bytes, other: int, role: bytes) -> Edge | None:
    """The edge that stands at a node; None for letters that stand for none."""
    kind: EdgeKind | None
    if (kind := KIND_AT_SOURCE.get(letters)) is not None:
        return Edge(source=identity, target=other, kind=kind, role=role.decode())
    if (kind := KIND_AT_TARGET.get(letters)) is not None:
        return Edge(source=other, target=identity, kind=kind, role=role.decode())
    return None

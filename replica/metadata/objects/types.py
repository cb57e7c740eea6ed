"""The type catalog: defines, looks up and caches types, and backfills the indexes that are added to them."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, Final

import msgspec

from replica.client import Get, KeyValue
from replica.metadata.arguments import as_dict, as_text, as_tuple, one_of
from replica.metadata.errors import InvalidValue, TypeConflict, UnknownType, missing_object
from replica.metadata.model import BESTS, KINDS, NAME_BYTES_MAX, RESERVED, TYPES_MAX, Best, Kind, TypeDef
from replica.metadata.properties import validate_declarations, validate_index, validate_name
from replica.metadata.storage.codec import decode_object, decode_type, encode, index_entries
from replica.metadata.storage.database import Database
from replica.metadata.storage.keys import type_number, validate_text
from replica.metadata.storage.transaction import TransactionBuilder

BACKFILL_OPERATIONS: Final = 200
"""Conditions and entries in one unit when an index is added to a type."""

NO_METRICS: Final[Mapping[str, Best]] = MappingProxyType({})


class TypeCatalog:
    """The types of one store, with a client-side cache."""

    def __init__(self, db: Database) -> None:
        self._db, self._keys = db, db.keys
        self._cache: dict[tuple[str, str], TypeDef] = {}
        self._all_cached = False

    async def define_type(
        self,
        name: str,
        *,
        properties: Mapping[str, Any] | None = None,
        index: Iterable[str] = (),
        kind: Kind = "artifact",
        description: str = "",
        metrics: Mapping[str, Best] | None = None,
    ) -> TypeDef:
        """Define a type, or add to one: properties and indexes, never otherwise. Saying the same again changes nothing.

        Args:
            properties: names to ``int``, ``float``, ``str``, ``bool`` or ``"json"``.
            index: properties (and for artifacts ``uri``, ``digest``) by which `find` shall be quick. An index added to
                a type that has objects already is filled before this returns.
            metrics: which value of a metric is its best: ``{"loss": "min", "acc": "max"}``. That can be changed.

        Raises:
            TypeConflict: a property has another type already.
        """
        if validate_name("a type's name", name).startswith(RESERVED):
            raise InvalidValue(f"names of types that begin with {RESERVED!r} are reserved")
        best = as_dict(metrics, "metrics")
        for metric, each in best.items():
            validate_text("the name of a metric", metric, NAME_BYTES_MAX)
            one_of(each, f"the best value of {metric!r}", BESTS)
        return await self.define(
            name,
            validate_declarations(properties),
            as_tuple(index, "indexes"),
            kind,
            as_text("a description", description),
            metrics=best,
        )

    async def define(
        self,
        name: str,
        properties: dict[str, Any],
        index: tuple[str, ...],
        kind: Kind,
        description: str,
        *,
        metrics: Mapping[str, Best] = NO_METRICS,
    ) -> TypeDef:
        one_of(kind, "the kind of a type", KINDS)
        key = self._keys.type(kind, name)

        async def build(txn: TransactionBuilder) -> TypeDef:
            item = await txn.get(key)
            if item is None:
                counter = await txn.get(self._keys.type_numbers)
                number = int(counter.value) + 1 if counter is not None else 1
                if number > TYPES_MAX:
                    raise InvalidValue(f"a store has at most {TYPES_MAX} types")
                before = None
                after = TypeDef(
                    name=name,
                    kind=kind,
                    number=number,
                    properties=properties,
                    description=description,
                    metrics=dict(metrics),
                )
                txn.put(self._keys.type_numbers, b"%d" % number)
                after = msgspec.structs.replace(after, index=validate_index(after, index))
            else:
                before = decode_type(item)
                for each, given in properties.items():
                    if before.properties.get(each, given) != given:
                        raise TypeConflict(
                            f"property {each!r} of {name!r} is {before.properties[each]} and cannot become {given}"
                        )
                after = msgspec.structs.replace(
                    before,
                    properties={**before.properties, **properties},
                    description=description or before.description,
                    metrics={**before.metrics, **metrics},
                )
                wanted = validate_index(after, index)
                missing = tuple(each for each in wanted if each not in before.index and each not in before.building)
                after = msgspec.structs.replace(after, building=before.building + missing)
            if before is None or msgspec.structs.replace(after, revision=before.revision) != before:
                txn.put(key, encode(msgspec.structs.replace(after, revision=0)))
            return after

        found = await self._db.transact("define type", build, reading=True)
        if found.building:
            await self._backfill(key, found)
        return self._remember(await self.type_at(await self._db.revision(), name, kind))

    async def _backfill(self, key: bytes, found: TypeDef) -> None:
        """Write the entries of new indexes. Whoever writes an object meanwhile writes its entries, too."""
        first, last = self._keys.objects_of(found.number)
        size = max(1, BACKFILL_OPERATIONS // (1 + len(found.building)))
        async for page in self._db.scan(first, last, await self._db.revision(), keys_only=True, page=size):
            keys = [item.key for item in page]

            async def fill(txn: TransactionBuilder, keys: list[bytes] = keys) -> None:
                await txn.prefetch(keys)
                for each in keys:
                    item = await txn.get(each)
                    assert item is not None
                    for entry in index_entries(self._keys, decode_object(item), found.building):
                        txn.put(entry)

            await self._db.transact("fill index", fill, reading=True)

        async def finish(txn: TransactionBuilder) -> None:
            item = await txn.get(key)
            assert item is not None
            now = decode_type(item)
            done = tuple(each for each in found.building if each in now.building)
            if done:
                rest = tuple(each for each in now.building if each not in done)
                after = msgspec.structs.replace(now, index=now.index + done, building=rest, revision=0)
                txn.put(key, encode(after))

        await self._db.transact("finish index", finish, reading=True)

    async def types(self, *, kind: Kind | None = None, at: int | None = None) -> list[TypeDef]:
        """All types, by kind and name."""
        found = await self.types_at(await self._db.at(at), kind)
        return sorted(found, key=lambda each: (KINDS.index(each.kind), each.name))

    async def type(self, name: str, *, kind: Kind | None = None, at: int | None = None) -> TypeDef:
        """A type. Raises `UnknownType`."""
        return await self.type_at(await self._db.at(at), name, kind)

    async def type_in(self, txn: TransactionBuilder, kind: Kind, name: str) -> TypeDef:
        """A type, for a unit that takes effect only while the type is as it is now. Raises `UnknownType`."""
        key = self._keys.type(kind, name)
        known = self._cache.get((kind, name))
        if known is None or txn.reading:
            item = await txn.peek(key)
            if item is None:
                raise UnknownType(f"no {kind} type is called {name!r}")
            known = self._remember(decode_type(item))
        txn.require_unchanged(key, known.revision)
        return known

    def known_type(self, kind: Kind, name: str) -> TypeDef | None:
        """A type as this object last saw it; None if it never has. Properties may have been added since."""
        return self._cache.get((kind, name))

    async def learn_type(self, kind: Kind, name: str) -> TypeDef:
        """A type as it is now. Raises `UnknownType`."""
        return self._remember(await self.type_at(await self._db.revision(), name, kind))

    async def learn_types(self) -> None:
        """See all types once, so that what is given later can be checked without asking."""
        if not self._all_cached:
            for each in await self.types_at(await self._db.revision()):
                self._remember(each)
            self._all_cached = True

    def _remember(self, found: TypeDef) -> TypeDef:
        self._cache[found.kind, found.name] = found
        return found

    async def types_at(self, revision: int, kind: Kind | None = None) -> list[TypeDef]:
        """All types at a revision."""
        prefix = self._keys.types + (one_of(kind, "a kind", KINDS)[:1].encode() if kind is not None else b"")
        return [decode_type(item) for item in await self._db.read_prefix(prefix, revision)]

    async def type_at(self, revision: int, name: str, kind: Kind | None = None) -> TypeDef:
        """A type by its name. Raises `UnknownType`.

        Types of different kinds may share a name. Without ``kind`` it is the one that was defined first, so that nobody
        changes what another's calls mean by defining a type.
        """
        kinds: tuple[Kind, ...] = (kind,) if kind is not None else KINDS
        items = await self._db.fetch_all([self._keys.type(each, name) for each in kinds], revision)
        return await self._only_type(items, revision, name, kind)

    async def type_now(self, name: str, kind: Kind | None = None) -> tuple[TypeDef, int]:
        """A type by its name and a revision as new as this call, in one round trip. Raises as `type_at`."""
        await self._db.open()
        kinds: tuple[Kind, ...] = (kind,) if kind is not None else KINDS
        found = await asyncio.gather(*(self._db.fetch(Get(self._keys.type(each, name))) for each in kinds))
        revision = min(each.revision for each in found)
        items = [each.item for each in found]
        if any(item is not None and item.mod_revision > revision for item in items):
            return await self.type_at(revision, name, kind), revision
        return await self._only_type(items, revision, name, kind), revision

    async def _only_type(
        self, items: Sequence[KeyValue | None], revision: int, name: str, kind: Kind | None
    ) -> TypeDef:
        found = [decode_type(item) for item in items if item is not None]
        if not found:
            names = ", ".join(sorted(each.name for each in await self.types_at(revision, kind)))
            raise UnknownType(f"no {kind or 'such'} type is called {name!r} (there are: {names or 'none'})")
        return min(found, key=lambda each: each.number)

    async def type_named(self, number: int, revision: int) -> TypeDef:
        """Return the type with the given number. Raises `UnknownType`."""
        typedef = self._cached_number(number) or await self._read_number(number, revision)
        if typedef is None:
            raise UnknownType(f"there is no type {number}")
        return typedef

    async def expect_kind(self, identity: int, kind: Kind) -> None:
        """Raise `NotFound` or `InvalidValue` unless the id belongs to a type of the given kind."""
        number = type_number(identity)
        typedef = self._cached_number(number) or await self._read_number(number, await self._db.revision())
        if typedef is None:
            raise missing_object(identity)
        if typedef.kind != kind:
            raise InvalidValue(f"object {identity} is of the {typedef.kind} type {typedef.name!r}, not {kind}")

    def _cached_number(self, number: int) -> TypeDef | None:
        return next((each for each in self._cache.values() if each.number == number), None)

    async def _read_number(self, number: int, revision: int) -> TypeDef | None:
        for each in await self.types_at(revision):
            self._remember(each)
        return self._cached_number(number)

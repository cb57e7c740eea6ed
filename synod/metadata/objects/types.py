"""The type catalog: defines, looks up and caches types, and backfills the indexes that are added to them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, Final

import msgspec

from replica.client import KeyValue
from synod.metadata.model import (
    ASSET_KINDS,
    BESTS,
    DATASET_REFERENCE_TYPE,
    EXPERIMENT,
    FILE_TYPE,
    KINDS,
    LOGGED_MODEL_TYPE,
    NAME_BYTES_MAX,
    REGISTERED_MODEL_TYPE,
    RESERVED,
    RUN_TYPE,
    TYPES_MAX,
    Best,
    Kind,
    TypeDef,
)
from synod.metadata.model.arguments import as_dict, as_text, as_tuple, one_of
from synod.metadata.model.errors import InvalidValue, TypeConflict, UnknownType, missing_object
from synod.metadata.model.redaction import redact_urls
from synod.metadata.objects.properties import validate_declarations, validate_index, validate_name
from synod.metadata.storage.codec import decode_object, decode_type, encode, index_entries
from synod.metadata.storage.database import Database
from synod.metadata.storage.keys import type_number, validate_text
from synod.metadata.storage.transaction import TransactionBuilder

BACKFILL_OPERATIONS: Final = 200
"""Conditions and index entries in one backfill transaction."""

NO_METRICS: Final[Mapping[str, Best]] = MappingProxyType({})


RUN_PROPERTIES: Final = {
    "command": str,
    "git_commit": str,
    "git_dirty": bool,
    "host": str,
    "user": str,
    "duration_s": float,
}

_BUILT_IN: Final[dict[str, tuple[Kind, dict[str, type], str]]] = {
    EXPERIMENT: ("context", {}, "an experiment, as runs name it"),
    RUN_TYPE: ("execution", RUN_PROPERTIES, "a run that start_run created"),
    FILE_TYPE: ("artifact", {}, "a file or directory that a run logged"),
    DATASET_REFERENCE_TYPE: ("artifact", {}, "a data set that a run logged as an input through MLflow's API"),
    LOGGED_MODEL_TYPE: ("artifact", {}, "a model that was logged through MLflow's API"),
    REGISTERED_MODEL_TYPE: ("context", {}, "the description and tags of a registered model"),
    **{RESERVED + kind: ("artifact", {}, f"versions of a {kind}") for kind in ASSET_KINDS},
}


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
        """Define a type, or add properties and indexes to it. Repeating a definition changes nothing.

        Args:
            properties: maps names to ``int``, ``float``, ``str``, ``bool`` or ``"json"``.
            index: the properties to index for `find`; for artifacts also ``uri`` and ``digest``. A new index on an
                existing type is backfilled before this returns.
            metrics: the best direction of each metric, such as ``{"loss": "min", "acc": "max"}``. It may be changed.
                Of the built-in type ``synod.run``, only this can be declared.

        Raises:
            TypeConflict: a property already has another type.
        """
        if (name, kind) == (RUN_TYPE, "execution") and metrics and not (properties or index or description):
            _, properties, description = _BUILT_IN[name]
        elif validate_name("a type's name", name).startswith(RESERVED):
            raise InvalidValue(f"names of types that begin with {RESERVED!r} are reserved")
        best = as_dict(metrics, "metrics")
        for metric, each in best.items():
            validate_text("the name of a metric", metric, NAME_BYTES_MAX)
            one_of(each, f"the best value of {metric!r}", BESTS)
        declared, index = validate_declarations(properties), as_tuple(index, "indexes")
        return await self.define(
            name, declared, index, kind, redact_urls(as_text("a description", description)), metrics=best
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
                txn.put(self._keys.type_numbers, b"%d" % number)
                before = TypeDef(name=name, kind=kind, number=number)
            else:
                before = decode_type(item)
            for each, given in properties.items():
                if (known := before.properties.get(each, given)) != given:
                    raise TypeConflict(f"property {each!r} of {name!r} is {known} and cannot become {given}")
            after = msgspec.structs.replace(
                before,
                properties={**before.properties, **properties},
                description=description or before.description,
                metrics={**before.metrics, **metrics},
            )
            new = tuple(each for each in validate_index(after, index) if each not in before.index + before.building)
            if item is None:  # no objects to backfill
                after = msgspec.structs.replace(after, index=new)
            else:
                after = msgspec.structs.replace(after, building=before.building + new)
            if item is None or after != before:
                txn.put(key, encode(msgspec.structs.replace(after, revision=0)))
            return after

        found = await self._db.transact("define type", build, prefetch=(key, self._keys.type_numbers))
        if found.building:
            await self._backfill(key, found)
        return self._remember(await self.type_at(self._db.newest_revision, name, kind))

    async def define_built_in(self, name: str) -> None:
        """Define one of the package's own types on first use. Any other name is ignored."""
        if name in _BUILT_IN:
            kind, properties, description = _BUILT_IN[name]
            await self.ensure_defined(name, validate_declarations(properties), kind, description)

    async def find_type(self, kind: Kind, name: str, revision: int) -> TypeDef | None:
        """Return a type from the cache or at a revision, or None. Only its name and number are sure to be current."""
        if (cached := self.known_type(kind, name)) is not None:
            return cached
        item = await self._db.get_key(self._keys.type(kind, name), revision)
        return None if item is None else await self.type_named(decode_type(item).number, revision)

    async def ensure_defined(self, name: str, properties: dict[str, Any], kind: Kind, description: str) -> None:
        """Define a built-in type on first use. Types only grow, so even a stale replica can show that it exists."""
        if (kind, name) in self._cache:
            return
        await self._db.open_nearby()
        (item,) = await self._db.fetch_nearby([self._keys.type(kind, name)])
        if item is not None and properties.items() <= (typedef := decode_type(item)).properties.items():
            self._remember(typedef)
        else:
            await self.define(name, properties, (), kind, description)

    async def _backfill(self, key: bytes, found: TypeDef) -> None:
        """Write the entries of new indexes. Concurrent writers maintain the entries of their own objects."""
        first, last = self._keys.objects_of(found.number)
        size = max(1, BACKFILL_OPERATIONS // (1 + len(found.building)))
        async for page in self._db.scan(first, last, self._db.newest_revision, keys_only=True, page=size):
            keys = [item.key for item in page]

            async def fill(txn: TransactionBuilder, keys: list[bytes] = keys) -> None:
                for each in keys:
                    item = await txn.get(each)
                    if item is None:  # deleted since the scan
                        continue
                    for entry in index_entries(self._keys, decode_object(item), found.building):
                        txn.put(entry)

            await self._db.transact("fill index", fill, prefetch=keys)

        async def finish(txn: TransactionBuilder) -> None:
            item = await txn.get(key)
            assert item is not None
            now = decode_type(item)
            done = tuple(each for each in found.building if each in now.building)
            if done:
                rest = tuple(each for each in now.building if each not in done)
                after = msgspec.structs.replace(now, index=now.index + done, building=rest, revision=0)
                txn.put(key, encode(after))

        await self._db.transact("finish index", finish, prefetch=[key])

    async def types(self, *, kind: Kind | None = None, at: int | None = None) -> list[TypeDef]:
        """Return all types, sorted by kind and name."""
        found = await self.types_at(await self._db.at(at), kind)
        return sorted(found, key=lambda each: (KINDS.index(each.kind), each.name))

    async def type(self, name: str, *, kind: Kind | None = None, at: int | None = None) -> TypeDef:
        """Return a type by name. Raises `UnknownType`."""
        return await self.type_at(await self._db.at(at), name, kind)

    async def type_in(self, txn: TransactionBuilder, kind: Kind, name: str) -> TypeDef:
        """Return a type, and make the transaction conditional on its definition. Raises `UnknownType`."""
        key = self._keys.type(kind, name)
        known = self._cache.get((kind, name))
        if known is None or (txn.reading and not txn.stale):
            item = await txn.peek(key)
            if item is None:
                raise UnknownType(f"no {kind} type is called {name!r}")
            known = self._remember(decode_type(item))
        txn.require_unchanged(key, known.revision)
        return known

    def known_type(self, kind: Kind, name: str) -> TypeDef | None:
        """Return a type from the cache, or None. Properties may have been added since it was cached."""
        return self._cache.get((kind, name))

    async def learn_type(self, kind: Kind, name: str) -> TypeDef:
        """Read a type's current definition into the cache. Raises `UnknownType`."""
        return self._remember((await self.type_now(name, kind))[0])

    async def learn_types(self) -> None:
        """Read all types into the cache, once, so that later calls can validate without a round trip."""
        if not self._all_cached:
            for each in await self.types_at(await self._db.revision()):
                self._remember(each)
            self._all_cached = True

    def _remember(self, found: TypeDef) -> TypeDef:
        self._cache[found.kind, found.name] = found
        return found

    async def types_at(self, revision: int, kind: Kind | None = None) -> list[TypeDef]:
        """Return all types at a revision."""
        prefix = self._keys.types if kind is None else self._keys.types_of(kind)
        return [decode_type(item) for item in await self._db.read_prefix(prefix, revision)]

    async def type_at(self, revision: int, name: str, kind: Kind | None = None) -> TypeDef:
        """Return a type by name at a revision. Raises `UnknownType`.

        Types of different kinds may share a name. Without ``kind``, the one defined first is returned, so that defining
        a type never changes the meaning of another client's calls.
        """
        kinds: tuple[Kind, ...] = (kind,) if kind is not None else KINDS
        items = await self._db.fetch_all([self._keys.type(each, name) for each in kinds], revision)
        return await self._first_defined(items, revision, name, kind)

    async def select(self, revision: int, name: str | None, kind: Kind | None) -> list[TypeDef]:
        """Return the named type, or without a name all types of a kind."""
        return await self.types_at(revision, kind) if name is None else [await self.type_at(revision, name, kind)]

    async def type_now(self, name: str, kind: Kind | None = None) -> tuple[TypeDef, int]:
        """Return a type by name and a current revision, in one round trip. Raises `UnknownType`."""
        kinds: tuple[Kind, ...] = (kind,) if kind is not None else KINDS
        items, revision = await self._db.snapshot([self._keys.type(candidate, name) for candidate in kinds])
        return await self._first_defined(items, revision, name, kind), revision

    async def _first_defined(
        self, items: Sequence[KeyValue | None], revision: int, name: str, kind: Kind | None
    ) -> TypeDef:
        found = [decode_type(item) for item in items if item is not None]
        if not found:
            names = ", ".join(sorted(each.name for each in await self.types_at(revision, kind)))
            raise UnknownType(f"no {kind or 'such'} type is called {name!r} (available: {names or 'none'})")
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
        # A type's kind never changes, so only its absence needs the newest revision.
        typedef = (
            self._cached_number(number)
            or await self._read_number(number, await self._db.nearby_revision())
            or await self._read_number(number, await self._db.revision())
        )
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

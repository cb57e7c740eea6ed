"""Creation and update of artifacts, executions, contexts and edges.

Every object is written through `ObjectWriter.write`, which keeps its index entries in the same transaction. Every edge
is written through `ObjectWriter.link`, which writes both directions on condition that both nodes exist.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, TypeAlias, TypeVar

import msgspec

from replica.client import ConditionFailed, KeyValue
from replica.client.errors import NotCommitted
from synod.metadata.model import (
    DRAFT,
    LIVE,
    REPEATED_NAMES,
    RESERVED,
    SERIAL_BITS,
    AnyObject,
    Artifact,
    Context,
    EdgeKind,
    Execution,
    Kind,
    Ref,
    TypeDef,
    now_ms,
)
from synod.metadata.model.arguments import as_dict, as_int, as_text, as_uri, id_of, path_to_text
from synod.metadata.model.errors import AlreadyExists, CyclicParent, InvalidValue, WrongState, missing_object
from synod.metadata.objects.file_registry import FileRegistry
from synod.metadata.objects.properties import merge_properties, validate_custom, validate_name, validate_properties
from synod.metadata.objects.types import TypeCatalog
from synod.metadata.storage.addresses import own_root_uri, root_uri, split_address, to_address
from synod.metadata.storage.codec import decode_address, decode_object, encode_object, index_entries
from synod.metadata.storage.database import Database
from synod.metadata.storage.keys import EdgeCode, trailing_id
from synod.metadata.storage.transaction import TransactionBuilder

O = TypeVar("O", bound=Artifact | Execution | Context)  # noqa: E741 - an object


ANCESTORS_MAX: Final = 200
"""Maximum number of ancestors of a context: the cycle check reads them all in one transaction."""

LINEAGE: Final[Mapping[EdgeKind, tuple[bool, bool]]] = {
    "input": (True, False),
    "output": (False, True),
    "dependency": (True, True),
}
"""For each kind of lineage edge, which ends are artifacts and so can be purged."""


class _Unset:
    """The default of an argument that leaves a field unchanged."""


UNSET: Final = _Unset()
TextOrUnset: TypeAlias = str | _Unset


class ObjectWriter:
    """Creates and updates objects and edges."""

    def __init__(self, db: Database, types: TypeCatalog) -> None:
        self._db, self._keys = db, db.keys
        self._types = types
        self.files = FileRegistry(db)
        self._roots: dict[str, str] = {}

    def add_root(self, location: str) -> None:
        """Store addresses relative to this artifact root too, besides the process's own."""
        if location and location not in self._roots:
            is_uri = location.startswith("file:///") and location.endswith("/")  # which may be another machine's
            self._roots[location] = location if is_uri else root_uri(location)

    async def put_object(
        self, make: Callable[..., O], kind: Kind, type_name: str, links: Sequence[tuple[EdgeKind, int]], **fields: Any
    ) -> O:
        serial = await self._db.serial()

        async def build(txn: TransactionBuilder) -> O:
            typedef = await self._types.type_in(txn, kind, type_name)
            created = new_object(make, typedef, serial, **fields)
            await self.create(txn, typedef, created)
            for edge, context in links:
                if edge == "parent":
                    await self._types.expect_kind(context, "context")
                await self.link(txn, edge, created.id, context)
            return created

        return await self._db.transact(f"put {kind}", build)

    async def update(
        self,
        ref: Ref,
        *,
        properties: Mapping[str, Any] | None = None,
        custom: Mapping[str, Any] | None = None,
        uri: TextOrUnset = UNSET,
        digest: TextOrUnset = UNSET,
        name: TextOrUnset = UNSET,
        if_revision: int | None = None,
    ) -> AnyObject:
        """Update an object. None removes a property, and properties that are not given stay.

        Concurrent updates of different properties all take effect. With ``if_revision``, the update is applied only if
        the object was last changed at that revision.

        Raises:
            WrongState: it is published, archived or purged, and so immutable.
            replica.client.ConditionFailed: the object's revision is not ``if_revision``.
        """
        identity = id_of(ref)
        if_revision = None if if_revision is None else as_int(if_revision, "if_revision")

        async def build(txn: TransactionBuilder) -> AnyObject:
            before = await self.read_for_update(txn, identity)
            if if_revision is not None and before.revision != if_revision:
                raise ConditionFailed(f"{before.label} was changed at {before.revision}", before.revision)
            if isinstance(before, Artifact) and before.state not in {LIVE, DRAFT}:
                advice = ": a version is immutable, so draft a new one" if before.asset else ""
                raise WrongState(f"{before.label} is {before.state} and cannot be changed{advice}")
            typedef = await self._types.type_in(txn, before.kind, before.type)
            changes: dict[str, Any] = {}
            for field, value in (("uri", uri), ("digest", digest)):
                if not isinstance(value, _Unset):
                    if not isinstance(before, Artifact):
                        raise InvalidValue(f"{before.label} is not an artifact and has no {field}")
                    changes[field] = as_uri(value) if field == "uri" else as_text(field, path_to_text(value))
            await self.files.require_available(txn, changes.get("uri", ""))
            if not isinstance(name, _Unset):
                changes["name"] = validate_name("a name", name)
            after = updated_object(typedef, before, {"properties": properties, "custom": custom}, **changes)
            return await self.replace(txn, before, after)

        return await self._db.transact("update", build, prefetch=[self._keys.object(identity)])

    async def put_edge(self, kind: EdgeKind, source: int, target: int, role: str, kinds: tuple[Kind, Kind]) -> None:
        as_text("a role", role)

        async def build(txn: TransactionBuilder) -> None:
            await self._types.expect_kind(source, kinds[0])
            await self._types.expect_kind(target, kinds[1])
            await self.link(txn, kind, source, target, role)
            txn.touched |= {source: None, target: None}

        await self._db.transact(f"put {kind}", build)

    async def add_parent(self, context: Ref, parent: Ref) -> None:
        """Make ``parent`` a parent of a context. Raises `CyclicParent` if that would create a cycle."""
        child, parent_id = id_of(context), id_of(parent)

        async def build(txn: TransactionBuilder) -> None:
            await self._types.expect_kind(child, "context")
            await self._types.expect_kind(parent_id, "context")
            ancestors = await self.read_ancestors(txn, parent_id, EdgeCode.PARENT_CONTEXTS, ANCESTORS_MAX)
            if child in ancestors:
                raise CyclicParent(f"context {child} would become its own ancestor through {parent_id}")
            if len(ancestors) > ANCESTORS_MAX:
                raise InvalidValue(f"context {parent_id} has more than {ANCESTORS_MAX} ancestors")
            await self.link(txn, "parent", child, parent_id)
            txn.touched |= {child: None, parent_id: None}

        await self._db.transact("add parent", build, reading=True)

    async def read_ancestors(self, txn: TransactionBuilder, identity: int, code: bytes, most: int) -> set[int]:
        """Return an object and its ancestors, or more than ``most`` of them. Their edges must not change meanwhile."""
        pending, seen = [identity], {identity}
        while pending and len(seen) <= most:
            parents = {trailing_id(item.key) for item in await txn.get_prefix(self._keys.edges_of(pending.pop(), code))}
            pending += parents - seen
            seen |= parents
        return seen

    async def create(
        self, txn: TransactionBuilder, typedef: TypeDef, created: AnyObject, *, imported: bool = False
    ) -> None:
        """Write a new object with its names and index entries. An imported one may point at removed files."""
        if created.name is not None:
            await self.claim_name(txn, typedef, created.name, created.id)
        if created.external_id is not None:
            external = self._keys.external(created.external_id)
            await txn.require_absent(external, _already_exists(f"the external id {created.external_id!r} is taken"))
            txn.put(external, b"%d" % created.id)
        if isinstance(created, Artifact) and not imported:
            await self.files.require_available(txn, created.uri)
        self.write(txn, typedef, None, created)
        txn.created.add(created.id)

    async def add_artifact(self, txn: TransactionBuilder, type_name: str, serial: int, **fields: Any) -> Artifact:
        """Validate and write a new artifact."""
        typedef = await self._types.type_in(txn, "artifact", type_name)
        await self.create(txn, typedef, created := new_object(Artifact, typedef, serial, **fields))
        return created

    async def replace(self, txn: TransactionBuilder, before: O, after: O) -> O:
        """Write the new state of an object that the transaction has read. Raises `AlreadyExists` for a taken name."""
        typedef = await self._types.type_in(txn, before.kind, before.type)
        if after.name is not None and after.name != before.name:
            if before.name is not None:
                txn.delete(self._keys.name_entry(typedef, before.name, before.id))
            await self.claim_name(txn, typedef, validate_name("a name", after.name), before.id)
        after = msgspec.structs.replace(after, revision=0)
        self.write(txn, typedef, before, after)
        return after

    async def claim_name(self, txn: TransactionBuilder, typedef: TypeDef, name: str, identity: int) -> None:
        key = self._keys.name_entry(typedef, name, identity)
        if typedef.name not in REPEATED_NAMES:  # otherwise the key ends with the object's own id
            await txn.require_absent(key, _already_exists(f"the name {name!r} is taken in type {typedef.name!r}"))
        txn.put(key, b"%d" % identity)

    def write(self, txn: TransactionBuilder, typedef: TypeDef, before: AnyObject | None, after: AnyObject) -> None:
        """Write an object and update its index entries."""
        fields = typedef.index + typedef.building
        old = set() if before is None else set(index_entries(self._keys, before, fields))
        new = set(index_entries(self._keys, after, fields))
        for entry in old - new:
            txn.delete(entry)
        # During a backfill, the entry of an unchanged value may still be missing.
        for entry in new if typedef.building else new - old:
            txn.put(entry)
        txn.put(self._keys.object(after.id), encode_object(self._with_address(txn, before, after)))
        self.files.track(txn, before, after)
        txn.touched[after.id] = None

    def _with_address(self, txn: TransactionBuilder, before: AnyObject | None, after: AnyObject) -> AnyObject:
        """Return an object with its URI in the stored form."""
        if not (isinstance(after, Artifact) and after.uri and after.type.startswith(RESERVED)):
            return after
        if isinstance(before, Artifact) and before.uri == after.uri:
            # This client may have another root, or see the same one at another path.
            item = txn.cached(self._keys.object(after.id))
            if item is not None and split_address(address := decode_address(item))[0]:
                return msgspec.structs.replace(after, uri=address)
        roots = [own_root_uri(), *self._roots.values()]
        return msgspec.structs.replace(after, uri=to_address(after.uri, roots))

    async def read_for_update(self, txn: TransactionBuilder, identity: int) -> AnyObject:
        """Read an object, and require that it is unchanged at commit. Raises `NotFound`."""
        item = await txn.get(self._keys.object(identity))
        if item is None:
            raise missing_object(identity)
        return decode_object(item)

    async def link(self, txn: TransactionBuilder, kind: EdgeKind, source: int, target: int, role: str = "") -> None:
        """Write both directions of an edge, on condition that both nodes exist and are not purged."""
        for identity, purgeable in zip((source, target), LINEAGE.get(kind, (False, False)), strict=True):
            if identity in txn.created:
                continue
            await txn.require_object(self._keys, identity)
            if purgeable:
                await txn.require_absent(self._keys.tombstone(identity), _purged(identity))
        for key in self._keys.edge(kind, source, target):
            txn.put(key, role.encode())

    async def link_outputs(self, txn: TransactionBuilder, run: int, roles: Mapping[int, str]) -> None:
        """Link new artifacts to the run that produced them, and to the run's contexts."""
        await txn.prefetch([self._keys.object(run)])  # a blind attempt has no revision yet
        (edges,) = await self._db.fetch_prefixes([self._keys.edges_of(run, EdgeCode.CONTEXTS)], txn.revision)
        contexts = [trailing_id(edge.key) for edge in edges]
        for created, role in roles.items():
            await self.link(txn, "output", run, created, role)
            for context in contexts:
                await self.link(txn, "member", created, context)


def _already_exists(text: str) -> Callable[[KeyValue | None], NotCommitted]:
    def make(item: KeyValue | None) -> NotCommitted:
        if item is None:
            return AlreadyExists(f"{text}, by another object of the same call")
        return AlreadyExists(f"{text} by object {item.value.decode()}", int(item.value))

    return make


def _purged(identity: int) -> Callable[[KeyValue | None], NotCommitted]:
    return lambda _: WrongState(f"object {identity} was purged")


def new_object(
    make: Callable[..., O],
    typedef: TypeDef,
    serial: int,
    *,
    name: str | None = None,
    external_id: str | None = None,
    properties: Mapping[str, Any] | None = None,
    custom: Mapping[str, Any] | None = None,
    create_time_ms: int = 0,
    exact: bool = False,
    **more: Any,
) -> O:
    """Validate the fields of a new object and construct it. An ``exact`` copy keeps the secrets of its URLs."""
    time_ms = now_ms()
    for field in ("uri", "digest"):
        if field in more:
            more[field] = as_text(field, path_to_text(more[field]))
    return make(
        id=typedef.number << SERIAL_BITS | serial,
        type=typedef.name,
        name=None if name is None else validate_name("a name", name),
        external_id=None if external_id is None else validate_name("an external id", external_id),
        properties=merge_properties({}, validate_properties(typedef, properties, exact=exact)),
        custom=validate_custom(custom, exact=exact),
        create_time_ms=create_time_ms or time_ms,
        update_time_ms=time_ms,
        **more,
    )


def updated_object(typedef: TypeDef, before: O, changes: Mapping[str, Any], **more: Any) -> O:
    """Validate changes to an object's properties and return the changed object."""
    properties, custom = as_dict(changes.get("properties"), "properties"), validate_custom(changes.get("custom"))
    if isinstance(before, Artifact) and before.asset:
        properties = custom = merge_properties(before.custom, validate_custom(properties) | custom)
    else:
        properties = merge_properties(before.properties, validate_properties(typedef, properties))
        custom = merge_properties(before.custom, custom)
    return msgspec.structs.replace(
        before, properties=properties, custom=custom, update_time_ms=now_ms(), revision=0, **more
    )

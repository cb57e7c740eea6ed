"""Datasets, annotations, splits, packages and models: assets with versions, from draft to purge.

An *asset* is a name and a kind. Its *versions* are artifacts, so that executions take them and lineage goes through
them. A version begins as a draft, which can be changed as any artifact; publishing numbers it ``schema.revision.patch``
behind the version before, and from then on it cannot change. Archived ones are no longer offered; purged ones have lost
their content, and keep id, name, digest and edges, so that what was made of them still has a past.

Publishing compares the asset's record, so versions are numbered without gaps however many publish at once. Whatever
refers to a version writes its edge at the version, and purging compares those edges, so nothing can come to refer to
what is being purged. Models are numbered 1, 2, 3.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from types import EllipsisType
from typing import Any, Final

import msgspec

from replica.client import KeyValue
from replica.kv.operations import prefix_end
from replica.metadata.arguments import as_text, as_tuple, id_of, one_of, path_to_text
from replica.metadata.assets.references import find_reference
from replica.metadata.errors import (
    AliasMoved,
    InvalidValue,
    NotFound,
    WrongState,
    referenced,
)
from replica.metadata.model import (
    ARCHIVED,
    ASSET_KINDS,
    DRAFT,
    FIRST_VERSION,
    LIVE,
    NAME_BYTES_MAX,
    PUBLISHED,
    PURGED,
    RESERVED,
    RUNNING,
    SERIAL_BITS,
    AnyObject,
    Artifact,
    Asset,
    AssetKind,
    Bump,
    Execution,
    Ref,
    TypeDef,
    Version,
    now_ms,
)
from replica.metadata.objects.reader import ObjectReader
from replica.metadata.objects.types import TypeCatalog
from replica.metadata.objects.writer import ObjectWriter
from replica.metadata.properties import validate_custom, validate_declarations
from replica.metadata.storage.codec import decode_object, encode
from replica.metadata.storage.database import Database
from replica.metadata.storage.keys import ALIAS, trailing_id, validate_text
from replica.metadata.storage.transaction import TransactionBuilder

LATEST: Final = "latest"
VERSIONS_PER_READ: Final = 16
"""Versions that are looked at together for the latest."""

_assets = msgspec.msgpack.Decoder(Asset)


class AssetStore:
    """Manages assets, their versions and aliases."""

    def __init__(self, db: Database, types: TypeCatalog, reader: ObjectReader, writer: ObjectWriter) -> None:
        self._db, self._keys = db, db.keys
        self._types = types
        self._reader = reader
        self._writer = writer

    async def draft(
        self,
        kind: AssetKind,
        name: str,
        *,
        of: Iterable[Ref] = (),
        uri: str = "",
        digest: str = "",
        properties: Mapping[str, Any] | None = None,
    ) -> Artifact:
        """Begin a new version of an asset, which comes to be with its first draft.

        Args:
            of: what it is made of: versions (or other artifacts) that it depends on.
            properties: any JSON values; `find` takes them as ``properties.NAME`` without a declaration.

        Raises:
            InvalidValue: the asset is of another kind.
            NotFound, WrongState: something in ``of`` is not there, or was purged.
        """
        parts = [id_of(each) for each in as_tuple(of, "what it is made of")]
        validate_asset_name(kind, name)
        type_name = await self.version_type(kind)
        serials = await self._db.serial(), await self._db.serial()

        async def build(txn: TransactionBuilder) -> Artifact:
            asset = await self.ensure_asset(txn, kind, name, serials[0])
            return await self.write_draft(
                txn, type_name, asset, serials[1], parts, uri=uri, digest=digest, properties=properties
            )

        return await self._db.transact("draft", build, reading=True)

    async def publish(self, draft: Ref, *, bump: Bump = "revision") -> Artifact:
        """Number a draft and make it immutable. The first version of an asset is 1.0.0.

        Raises:
            WrongState: it is no draft (any more), or depends on something that is not published.
        """
        identity = id_of(draft)
        _validate_bump(bump)

        async def build(txn: TransactionBuilder) -> Artifact:
            before = await self._writer.read_for_update(txn, identity)
            if not isinstance(before, Artifact) or not before.asset:
                raise WrongState(f"{before.label} is no version of an asset: draft one")
            if before.state != DRAFT:
                raise WrongState(f"{before.label} is {before.state} already")
            item = await txn.get(self._keys.asset(before.asset))
            assert item is not None
            for edge in await txn.get_prefix(self._keys.edges_of(identity, b"ud")):
                await self._publishable(txn, trailing_id(edge.key))
            return await self.write_version(txn, before, _assets.decode(item.value), bump)

        return await self._db.transact("publish", build, reading=True)

    async def package(
        self,
        name: str,
        of: Iterable[Ref],
        *,
        bump: Bump = "revision",
        properties: Mapping[str, Any] | None = None,
    ) -> Artifact:
        """Publish a package: what a training pins, as one version. All of ``of`` must be published."""
        parts = [id_of(each) for each in as_tuple(of, "what it is made of")]
        validate_asset_name("package", name)
        _validate_bump(bump)
        type_name = await self.version_type("package")
        serials = await self._db.serial(), await self._db.serial()

        async def build(txn: TransactionBuilder) -> Artifact:
            for part in parts:
                await self._publishable(txn, part)
            asset = await self.ensure_asset(txn, "package", name, serials[0])
            created = await self.write_draft(txn, type_name, asset, serials[1], parts, properties=properties)
            return await self.write_version(txn, created, asset, bump)

        return await self._db.transact("publish package", build, reading=True)

    async def archive(self, ref: Ref) -> Artifact:
        """Offer an artifact no longer. A version must be published. What refers to it keeps doing so."""
        identity = id_of(ref)

        async def build(txn: TransactionBuilder) -> Artifact:
            before = await self._artifact_in(txn, identity)
            if before.state not in {LIVE, PUBLISHED}:
                raise WrongState(f"{before.label} is {before.state}; what is archived was {LIVE} or {PUBLISHED}")
            return await self._to_state(txn, before, ARCHIVED)

        return await self._db.transact("archive", build, reading=True)

    async def unarchive(self, ref: Ref) -> Artifact:
        """Offer an archived artifact again, as what it was."""
        identity = id_of(ref)

        async def build(txn: TransactionBuilder) -> Artifact:
            before = await self._artifact_in(txn, identity)
            if before.state != ARCHIVED:
                raise WrongState(f"{before.label} is {before.state}, not {ARCHIVED}")
            return await self._to_state(txn, before, PUBLISHED if before.asset else LIVE)

        return await self._db.transact("unarchive", build, reading=True)

    async def purge(self, ref: Ref) -> Artifact:
        """Take away what an archived artifact, or a draft, holds. Its id, name, digest and past edges remain.

        Raises:
            WrongState: it is neither archived nor a draft.
            Referenced: something that is not purged depends on it, an alias points at it, or a running execution
                uses it.
        """
        identity = id_of(ref)

        async def build(txn: TransactionBuilder) -> Artifact:
            before = await self._artifact_in(txn, identity)
            if before.state not in {ARCHIVED, DRAFT}:
                raise WrongState(f"{before.label} is {before.state}; archive it first")
            by = await self._references(txn, identity)
            if by:
                raise referenced(before.label, by)
            txn.put(self._keys.tombstone(identity))
            if before.state == DRAFT:
                txn.delete(self._keys.draft(before.asset, identity))
            emptied = msgspec.structs.replace(before, uri="", properties={}, custom={})
            return await self._to_state(txn, before, PURGED, emptied)

        return await self._db.transact("purge", build, reading=True)

    async def alias(self, alias: str, ref: Ref | None, *, if_current: Ref | EllipsisType | None = ...) -> None:
        """Point an alias at an artifact (None: take it away), at once for everybody.

        Args:
            if_current: only if it points there now (None: nowhere). Left out: wherever it points.

        Raises:
            AliasMoved: it does not point at ``if_current``.
            WrongState: the artifact was purged, or is a draft.
        """
        validate_alias(alias)
        key = self._keys.alias(alias)

        async def build(txn: TransactionBuilder) -> None:
            item = await txn.get(key)
            current = None if item is None else int(item.value)
            if if_current is not ...:
                expected = None if if_current is None else id_of(if_current)
                if current != expected:
                    raise AliasMoved(f"the alias {alias!r} points at {current}, not at {expected}", current)
            if ref is not None:
                target = await self._artifact_in(txn, id_of(ref))
                if target.type == RESERVED + "model" and alias.rpartition("@")[2].isdecimal() and "@" in alias:
                    raise InvalidValue(f"{alias!r} names a version and cannot be an alias")
                if target.state in {PURGED, DRAFT}:
                    raise WrongState(f"{target.label} is {target.state}")
            await self.write_alias(txn, alias, None if ref is None else id_of(ref))

        await self._db.transact("alias", build, reading=True)

    async def write_alias(self, txn: TransactionBuilder, alias: str, target: int | None) -> None:
        """Move or remove an alias, together with the back reference at its target."""
        key = self._keys.alias(alias)
        if (item := await txn.get(key)) is not None:
            txn.delete(self._keys.alias_at(int(item.value), alias))
            txn.touched[int(item.value)] = None
        if target is None:
            txn.delete(key)
        else:
            txn.put(key, b"%d" % target)
            txn.put(self._keys.alias_at(target, alias), alias.encode())
            txn.touched[target] = None

    async def resolve(self, text: str, *, at: int | None = None) -> Artifact:
        """The artifact that a text names: an alias, ``name@latest``, ``name@1.2.3``, ``name`` (its latest), or
        a reference as `lookup` takes it, such as ``Model:first``.

        The latest is the newest version that is published: archived and purged ones are there by their numbers alone.

        Raises:
            NotFound: nothing is called so, or none of its versions is published.
        """
        found = await self.lookup(text, at=at)
        if not isinstance(found, Artifact):
            raise NotFound(f"{text!r} names the {found.kind} {found.id}, not an artifact: lookup() returns any object")
        return found

    async def lookup(self, text: str, *, at: int | None = None) -> AnyObject:
        """The object that a text names: what `resolve` takes, ``Type:name``, ``Type:id``, an id, or ``#number``.

        Raises:
            NotFound: nothing is called so.
        """
        validate_text("a name", text, 2 * NAME_BYTES_MAX)
        revision = await self._db.at(at)
        (item,) = await self._db.fetch_all([self._keys.alias(text)], revision)
        identity = None if item is None else int(item.value)
        if identity is None:
            name, _, tail = text.rpartition("@")
            name, tail = (name, tail) if name else (text, LATEST)
            identity = await self._version_id(name, tail, revision)
        (found,) = await self._reader.objects_at([identity], revision) if identity else (None,)
        found = found or await find_reference(self._reader, await self._types.types_at(revision), text, revision)
        if found is None:
            raise NotFound(f"nothing is called {text!r} at revision {revision}{await self._hint(text, revision)}")
        return found

    async def _hint(self, text: str, revision: int) -> str:
        """What there is instead, where the part before ``@`` names an asset."""
        name, _, tail = text.rpartition("@")
        try:
            asset = await self.asset(name, at=revision) if name else None
        except NotFound:
            asset = None
        if asset is None or not asset.last:
            return ""
        newest = f"{name}@{asset.last}"
        command = "" if Version.parse_stored(tail) else f"; to set the alias: synod md alias {text} {newest}"
        return f"; the newest version is {newest}{command}"

    async def aliases(self, ref: Ref | None = None, *, at: int | None = None) -> dict[str, int]:
        """All aliases, or those that point at an artifact, with the ids that they point at."""
        revision = await self._db.at(at)
        if ref is not None:
            identity = id_of(ref)
            prefix = self._keys.edges_of(identity, ALIAS)
            return {item.value.decode(): identity for item in await self._db.read_prefix(prefix, revision)}
        targets = {int(item.value) for item in await self._db.read_prefix(self._keys.aliases, revision)}
        found: dict[str, int] = {}
        for target in sorted(targets):
            found |= await self.aliases(target, at=revision)
        return found

    async def assets(self, *, kind: AssetKind | None = None, at: int | None = None) -> list[Asset]:
        """All assets, by name."""
        revision, kind = await self._db.at(at), None if kind is None else one_of(kind, "an asset", ASSET_KINDS)
        found = [_decode_asset(item) for item in await self._db.read_prefix(self._keys.assets, revision)]
        return sorted((each for each in found if kind in {None, each.kind}), key=lambda each: each.name)

    async def asset(self, name: str, *, at: int | None = None) -> Asset:
        """An asset by its name. Raises `NotFound`."""
        revision = await self._db.at(at)
        (item,) = await self._db.fetch_all([self._keys.asset_name(name)], revision)
        if item is not None:
            (item,) = await self._db.fetch_all([self._keys.asset(int(item.value))], revision)
        if item is None:
            raise NotFound(f"no asset is called {name!r} at revision {revision}")
        return _decode_asset(item)

    async def versions(self, name: str, *, at: int | None = None) -> list[Artifact]:
        """The published versions of an asset, the oldest first; archived and purged ones are among them."""
        revision = await self._db.at(at)
        return await self._artifacts(self._keys.version_list((await self.asset(name, at=revision)).id), revision)

    async def drafts(self, name: str, *, at: int | None = None) -> list[Artifact]:
        """The drafts of an asset."""
        revision = await self._db.at(at)
        asset = await self.asset(name, at=revision)
        ids = await self._db.read_ids(self._keys.drafts_of(asset.id), revision)
        return [each for each in await self._reader.objects_at(ids, revision) if isinstance(each, Artifact)]

    async def _artifacts(self, prefix: bytes, revision: int) -> list[Artifact]:
        ids = [int(item.value) for item in await self._db.read_prefix(prefix, revision)]
        return [each for each in await self._reader.objects_at(ids, revision) if isinstance(each, Artifact)]

    async def _version_id(self, name: str, tail: str, revision: int) -> int | None:
        (item,) = await self._db.fetch_all([self._keys.asset_name(name)], revision)
        if item is None:
            return None
        asset = int(item.value)
        if tail == LATEST:
            return await self._latest(name, asset, revision)
        version = Version.parse_stored(tail)
        if version is None:
            return None
        (item,) = await self._db.fetch_all([self._keys.version(asset, version)], revision)
        return None if item is None else int(item.value)

    async def _latest(self, name: str, asset: int, revision: int) -> int:
        """The newest version that is offered. Raises `NotFound`."""
        prefix = self._keys.version_list(asset)
        async for page in self._db.scan(prefix, prefix_end(prefix), revision, reverse=True, page=VERSIONS_PER_READ):
            for found in await self._reader.objects_at([int(item.value) for item in page], revision):
                if isinstance(found, Artifact) and found.state == PUBLISHED:
                    return found.id
        raise NotFound(f"{name!r} has no published version at revision {revision}")

    async def version_type(self, kind: AssetKind) -> str:
        """The type of an asset's versions; defined with the first of them."""
        one_of(kind, "an asset", ASSET_KINDS)
        name = RESERVED + kind
        if self._types.known_type("artifact", name) is None:
            described = f"versions of a {kind}"
            await self._types.define(name, validate_declarations({}), (), "artifact", described)
        return name

    async def ensure_asset(self, txn: TransactionBuilder, kind: AssetKind, name: str, serial: int) -> Asset:
        """The asset, created if it is not there; unchanged until the unit takes effect."""
        item = await txn.get(self._keys.asset_name(name))
        if item is None:
            asset = Asset(id=serial, name=name, kind=kind)
            txn.put(self._keys.asset_name(name), b"%d" % serial)
            txn.put(self._keys.asset(serial), encode(asset))
            return asset
        identity = int(item.value)
        found = await txn.get(self._keys.asset(identity))
        assert found is not None
        asset = _decode_asset(found)
        if asset.kind != kind:
            raise InvalidValue(f"{name!r} is a {asset.kind}, not a {kind}")
        return asset

    async def write_draft(
        self,
        txn: TransactionBuilder,
        type_name: str,
        asset: Asset,
        serial: int,
        parts: list[int],
        *,
        uri: str = "",
        digest: str = "",
        properties: Mapping[str, Any] | None,
        external_id: str | None = None,
    ) -> Artifact:
        typedef: TypeDef = await self._types.type_in(txn, "artifact", type_name)
        time_ms = now_ms()
        own = validate_custom(properties)
        created = Artifact(
            id=typedef.number << SERIAL_BITS | serial,
            type=typedef.name,
            name=f"{asset.name}@draft-{serial}",
            external_id=external_id,
            properties=own,
            custom=own,
            create_time_ms=time_ms,
            update_time_ms=time_ms,
            uri=as_text("uri", path_to_text(uri)),
            digest=as_text("digest", digest),
            state=DRAFT,
            asset=asset.id,
        )
        await self._writer.create(txn, typedef, created)
        txn.put(self._keys.draft(asset.id, created.id))
        for part in parts:
            await self._types.expect_kind(part, "artifact")
            await self._writer.link(txn, "dependency", part, created.id)
        return created

    async def write_version(self, txn: TransactionBuilder, before: Artifact, asset: Asset, bump: Bump) -> Artifact:
        """Publish: number the version, and say so wherever it is told."""
        version = next_version(asset, bump)
        number = version.text(asset.kind)
        name = f"{asset.name}@{number}"
        typedef = await self._types.type_in(txn, "artifact", before.type)
        assert before.name is not None
        txn.delete(self._keys.name(typedef.number, before.name))
        await self._writer.claim_name(txn, typedef, name, before.id)
        after = msgspec.structs.replace(
            before, name=name, state=PUBLISHED, version=number, update_time_ms=now_ms(), revision=0
        )
        self._writer.write(txn, typedef, before, after)
        txn.delete(self._keys.draft(asset.id, before.id))
        txn.put(self._keys.version(asset.id, version), b"%d" % before.id)
        newer = msgspec.structs.replace(asset, last=number, last_id=before.id, count=asset.count + 1, revision=0)
        txn.put(self._keys.asset(asset.id), encode(newer))
        return after

    async def _publishable(self, txn: TransactionBuilder, identity: int) -> None:
        """Raises `WrongState` unless a published version may depend on the artifact."""
        part = await self._artifact_in(txn, identity)
        if part.state not in {LIVE, PUBLISHED}:
            raise WrongState(f"a published version cannot depend on {part.label}, which is {part.state}")

    async def _artifact_in(self, txn: TransactionBuilder, identity: int) -> Artifact:
        found = await self._writer.read_for_update(txn, identity)
        if not isinstance(found, Artifact):
            raise InvalidValue(f"{found.label} is no artifact")
        return found

    async def _to_state(
        self, txn: TransactionBuilder, before: Artifact, state: str, emptied: Artifact | None = None
    ) -> Artifact:
        typedef = await self._types.type_in(txn, "artifact", before.type)
        after = msgspec.structs.replace(emptied or before, state=state, update_time_ms=now_ms(), revision=0)
        self._writer.write(txn, typedef, before, after)
        return after

    async def _references(self, txn: TransactionBuilder, identity: int) -> list[str]:
        """What refers to an artifact; whatever is added meanwhile stops the unit."""
        aliases = await txn.get_prefix(self._keys.edges_of(identity, ALIAS))
        by = [f"alias {item.value.decode()!r}" for item in aliases]
        for item in await txn.get_prefix(self._keys.edges_of(identity, b"dd")):
            # Purged is for ever: such a dependant need not be held still.
            stored = await txn.peek(self._keys.object(trailing_id(item.key)))
            assert stored is not None
            other = decode_object(stored)
            if isinstance(other, Artifact) and other.state != PURGED:
                by.append(other.label)
        for item in await txn.get_prefix(self._keys.edges_of(identity, b"di")):
            found = await txn.peek(self._keys.object(trailing_id(item.key)))
            assert found is not None
            user = decode_object(found)
            living = await txn.peek(self._keys.run_markers(user.id)[1])
            if isinstance(user, Execution) and user.state == RUNNING and living is not None:
                by.append(user.label)
        return by


def next_version(asset: Asset, bump: Bump) -> Version:
    """The version that an asset's next publication gets."""
    last = Version.parse_stored(asset.last)
    return FIRST_VERSION if last is None else last.next("schema" if asset.kind == "model" else bump)


def _decode_asset(item: KeyValue) -> Asset:
    return msgspec.structs.replace(_assets.decode(item.value), revision=item.mod_revision)


def validate_asset_name(kind: str, name: str) -> None:
    one_of(kind, "an asset", ASSET_KINDS)
    validate_text(f"the name of a {kind}", name, NAME_BYTES_MAX - 64)
    if "@" in name:
        raise InvalidValue(f"the name of a {kind} has no @, which separates versions: {name!r}")


def validate_alias(alias: str) -> None:
    validate_text("an alias", alias, NAME_BYTES_MAX)
    name, _, tail = alias.rpartition("@")
    if name and (tail == LATEST or Version.parse(tail) is not None):
        raise InvalidValue(f"{alias!r} names a version and cannot be an alias")


def _validate_bump(bump: str) -> None:
    one_of(bump, "what a version bumps", ("schema", "revision", "patch"))

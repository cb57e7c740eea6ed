"""The life cycle of versioned assets (draft, publish, archive, purge) and their aliases.

An *asset* is a name and a kind: dataset, annotation, split, package or model. Its *versions* are artifacts, so they
take part in lineage. A version starts as a mutable draft. Publishing gives it the next number,
``schema.revision.patch`` or for models 1, 2, 3, and makes it immutable. ``latest`` skips archived versions. A purged
version loses its content but keeps its id, name, digest and edges, which preserves lineage.

Publishing is a compare-and-swap on the asset's record, so concurrent publishers get numbers without gaps. Every
reference to a version writes an edge at that version, and a purge commits only if those edges are unchanged.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from types import EllipsisType
from typing import Any, Final, get_args

import msgspec

from replica.client import KeyValue
from replica.kv.operations import prefix_end
from replica.metadata.arguments import as_tuple, id_of, one_of
from replica.metadata.assets.references import find_reference
from replica.metadata.errors import AliasMoved, InvalidValue, NotFound, WrongState, referenced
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
    AnyObject,
    Artifact,
    Asset,
    AssetKind,
    Bump,
    Execution,
    Ref,
    Version,
    now_ms,
)
from replica.metadata.objects.reader import ObjectReader
from replica.metadata.objects.types import TypeCatalog
from replica.metadata.objects.writer import ObjectWriter, new_object
from replica.metadata.storage.codec import decode_object, encode
from replica.metadata.storage.database import Database, reclaiming
from replica.metadata.storage.keys import ALIAS, EdgeCode, trailing_id, validate_text
from replica.metadata.storage.transaction import TransactionBuilder

LATEST: Final = "latest"
VERSIONS_PER_READ: Final = 16
"""Versions read at once while searching for the latest."""

_assets = msgspec.msgpack.Decoder(Asset)


class AssetStore:
    """Manages assets, their versions and aliases."""

    def __init__(self, db: Database, types: TypeCatalog, reader: ObjectReader, writer: ObjectWriter) -> None:
        self._db, self._keys = db, db.keys
        self._types = types
        self._reader = reader
        self._writer = writer

    async def create_draft(
        self, kind: AssetKind, name: str, of: Iterable[Ref], *, register: bool = False, **fields: Any
    ) -> Artifact:
        """Create a draft without writing files; ``register`` those written for it. See `ContentStore.draft`."""
        dependencies = [id_of(each) for each in as_tuple(of, "the dependencies in of=")]
        validate_asset_name(kind, name)
        type_name = await self.version_type(kind)
        serials = await self._db.serial(), await self._db.serial()

        async def build(txn: TransactionBuilder) -> Artifact:
            asset = await self.ensure_asset(txn, kind, name, serials[0])
            if register:
                await self._writer.files.register(txn, fields["uri"], fields["properties"])
            return await self.write_draft(txn, type_name, asset, serials[1], dependencies, **fields)

        return await self._db.transact("draft", build, prefetch=[self._keys.asset_name(name)])

    async def publish(self, draft: Ref, *, bump: Bump = "revision") -> Artifact:
        """Give a draft the next version number and make it immutable. An asset's first version is 1.0.0.

        Raises:
            WrongState: it is not a draft, or depends on an unpublished version.
        """
        identity = id_of(draft)
        one_of(bump, "bump", get_args(Bump))

        async def build(txn: TransactionBuilder) -> Artifact:
            before = await self._writer.read_for_update(txn, identity)
            if not isinstance(before, Artifact) or not before.asset:
                raise WrongState(f"{before.label} is not a version of an asset; create one with draft()")
            if before.state != DRAFT:
                raise WrongState(f"{before.label} is already {before.state}")
            item, edges = await asyncio.gather(
                txn.get(self._keys.asset(before.asset)),
                txn.get_prefix(self._keys.edges_of(identity, EdgeCode.DEPENDENCIES)),
            )
            assert item is not None
            dependencies = [trailing_id(edge.key) for edge in edges]
            await txn.prefetch(map(self._keys.object, dependencies))
            for dependency in dependencies:
                await self._require_publishable(txn, dependency)
            return await self.write_version(txn, before, _assets.decode(item.value), bump)

        return await self._db.transact("publish", build, prefetch=[self._keys.object(identity)])

    async def package(
        self, name: str, of: Iterable[Ref], *, bump: Bump = "revision", properties: Mapping[str, Any] | None = None
    ) -> Artifact:
        """Publish a package: one version that pins all inputs of a training. Everything in ``of`` must be published."""
        dependencies = [id_of(each) for each in as_tuple(of, "the dependencies in of=")]
        validate_asset_name("package", name)
        one_of(bump, "bump", get_args(Bump))
        type_name = await self.version_type("package")
        serials = await self._db.serial(), await self._db.serial()

        async def build(txn: TransactionBuilder) -> Artifact:
            for dependency in dependencies:
                await self._require_publishable(txn, dependency)
            asset = await self.ensure_asset(txn, "package", name, serials[0])
            created = await self.write_draft(txn, type_name, asset, serials[1], dependencies, properties=properties)
            return await self.write_version(txn, created, asset, bump)

        inputs = [self._keys.asset_name(name), *map(self._keys.object, dependencies)]
        return await self._db.transact("publish package", build, prefetch=inputs)

    async def archive(self, ref: Ref) -> Artifact:
        """Archive a live artifact or a published version. Existing references to it remain valid."""
        identity = id_of(ref)

        async def build(txn: TransactionBuilder) -> Artifact:
            before = await self._read_artifact(txn, identity)
            if before.state not in {LIVE, PUBLISHED}:
                raise WrongState(
                    f"{before.label} is {before.state}; only {LIVE} or {PUBLISHED} artifacts can be archived"
                )
            return await self._set_state(txn, before, ARCHIVED)

        with reclaiming():  # a version must be archived before it is purged
            return await self._db.transact("archive", build, prefetch=[self._keys.object(identity)])

    async def unarchive(self, ref: Ref) -> Artifact:
        """Return an archived artifact to its previous state."""
        identity = id_of(ref)

        async def build(txn: TransactionBuilder) -> Artifact:
            before = await self._read_artifact(txn, identity)
            if before.state != ARCHIVED:
                raise WrongState(f"{before.label} is {before.state}, not {ARCHIVED}")
            return await self._set_state(txn, before, PUBLISHED if before.asset else LIVE)

        return await self._db.transact("unarchive", build, prefetch=[self._keys.object(identity)])

    async def purge_record(self, ref: Ref) -> tuple[Artifact, Artifact]:
        """`AsyncMetadata.purge` without the removal of files. Returns the artifact before and after."""
        identity = id_of(ref)

        async def build(txn: TransactionBuilder) -> tuple[Artifact, Artifact]:
            before = await self._read_artifact(txn, identity)
            if before.state not in {ARCHIVED, DRAFT}:
                raise WrongState(f"{before.label} is {before.state}; archive it first")
            if by := await self.references(txn, identity):
                raise referenced(before.label, by)
            return before, await self.write_purge(txn, before)

        (before, after), revision = await self._db.commit("purge", build, prefetch=[self._keys.object(identity)])
        return before, msgspec.structs.replace(after, revision=revision)

    async def write_purge(self, txn: TransactionBuilder, before: Artifact) -> Artifact:
        """Add the purge of an artifact to a transaction that has read it and its references."""
        txn.put(self._keys.tombstone(before.id))
        if before.state == DRAFT:
            txn.delete(self._keys.draft(before.asset, before.id))
        emptied = msgspec.structs.replace(before, uri="", properties={}, custom={})
        return await self._set_state(txn, before, PURGED, emptied)

    async def alias(self, alias: str, ref: Ref | None, *, if_current: Ref | EllipsisType | None = ...) -> None:
        """Atomically point an alias at an artifact, or remove it if ``ref`` is None.

        Args:
            if_current: compare-and-swap: the expected current target, or None if the alias must be unset.

        Raises:
            AliasMoved: the alias does not point at ``if_current``.
            WrongState: the artifact is purged or a draft.
        """
        validate_alias(alias)
        key, target = self._keys.alias(alias), None if ref is None else id_of(ref)

        async def build(txn: TransactionBuilder) -> None:
            item = await txn.get(key)
            current = None if item is None else int(item.value)
            if if_current is not ...:
                expected = None if if_current is None else id_of(if_current)
                if current != expected:
                    raise AliasMoved(f"the alias {alias!r} points at {current}, not at {expected}", current)
            await self.move_alias(txn, alias, target)

        with reclaiming(when=target is None):
            await self._db.transact(
                "alias", build, prefetch=[key] if target is None else [key, self._keys.object(target)]
            )

    async def move_alias(self, txn: TransactionBuilder, alias: str, identity: int | None) -> None:
        """Like `write_alias`, but check that the artifact may have the alias."""
        if identity is not None:
            target = await self._read_artifact(txn, identity)
            if target.type == RESERVED + "model" and alias.rpartition("@")[2].isdecimal() and "@" in alias:
                raise InvalidValue(f"{alias!r} names a version and cannot be an alias")
            if target.state in {PURGED, DRAFT}:
                raise WrongState(f"{target.label} is {target.state}")
        await self.write_alias(txn, alias, identity)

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
        """Return the artifact for an alias, ``name@latest``, ``name@1.2.3``, ``name``, or a `lookup` reference.

        ``name`` alone means the latest, which is the newest version in state ``PUBLISHED``. Archived and purged
        versions are resolved only by number. Raises `NotFound` if nothing matches or no version is published.
        """
        found = await self.lookup(text, at=at)
        if not isinstance(found, Artifact):
            raise NotFound(f"{text!r} names the {found.kind} {found.id}, not an artifact: lookup() returns any object")
        return found

    async def lookup(self, text: str, *, at: int | None = None) -> AnyObject:
        """Like `resolve` for any object; also accepts ``Type:name``, ``Type:id``, an id and ``#number``.

        Raises `NotFound` if nothing matches.
        """
        validate_text("a name", text, 2 * NAME_BYTES_MAX)
        (alias,), revision = await self._db.snapshot([self._keys.alias(text)], at)
        identity = None if alias is None else int(alias.value)
        if identity is None:
            name, _, suffix = text.rpartition("@")
            name, suffix = (name, suffix) if name else (text, LATEST)
            identity = await self._version_id(name, suffix, revision)
        if identity is None and "@" in text:  # MLflow's clients may put @ in the name of a model
            identity = await self._version_id(text, LATEST, revision)
        (found,) = await self._reader.objects_at([identity], revision) if identity else (None,)
        found = found or await find_reference(self._reader, await self._types.types_at(revision), text, revision)
        if found is None:
            raise NotFound(f"nothing is called {text!r} at revision {revision}{await self._hint(text, revision)}")
        return found

    async def _hint(self, text: str, revision: int) -> str:
        """Suggest the newest version if the part before ``@`` names an asset."""
        name, _, suffix = text.rpartition("@")
        try:
            asset = await self.asset(name, at=revision) if name else None
        except NotFound:
            asset = None
        if asset is None or not asset.last:
            return ""
        newest = f"{name}@{asset.last}"
        command = "" if Version.parse_stored(suffix) else f"; to set the alias: synod md alias {text} {newest}"
        return f"; the newest version is {newest}{command}"

    async def aliases(self, ref: Ref | None = None, *, at: int | None = None) -> dict[str, int]:
        """Return all aliases, or those of one artifact, with the ids of their targets."""
        revision = await self._db.at(at)
        if ref is not None:
            targets = [id_of(ref)]
        else:
            targets = sorted({int(item.value) for item in await self._db.read_prefix(self._keys.aliases, revision)})
        pointing = await self._db.fetch_prefixes([self._keys.edges_of(target, ALIAS) for target in targets], revision)
        return {item.value.decode(): target for target, items in zip(targets, pointing, strict=True) for item in items}

    async def aliases_of(self, asset: int, name: str, revision: int) -> dict[str, int]:
        """Return the aliases ``name@WORD`` that point at versions of an asset, by their word."""
        prefixes = self._keys.aliases_starting(f"{name}@")
        targets = {int(item.value) for items in await self._db.fetch_prefixes(prefixes, revision) for item in items}
        stored = await self._reader.read_stored(sorted(targets), revision)
        ours = [each.id for each in stored if isinstance(each, Artifact) and each.asset == asset]
        pointing = await self._db.fetch_prefixes([self._keys.edges_of(each, ALIAS) for each in ours], revision)
        found = {}
        for target, items in zip(ours, pointing, strict=True):
            for item in items:
                owner, _, word = item.value.decode().rpartition("@")
                if owner == name:
                    found[word] = target
        return dict(sorted(found.items()))

    async def assets(self, *, kind: AssetKind | None = None, at: int | None = None) -> list[Asset]:
        """Return all assets, sorted by name."""
        revision, kind = (
            await self._db.at(at),
            None if kind is None else one_of(kind, "the kind of an asset", ASSET_KINDS),
        )
        found = [_decode_asset(item) for item in await self._db.read_prefix(self._keys.assets, revision)]
        return sorted((each for each in found if kind in {None, each.kind}), key=lambda each: each.name)

    async def asset(self, name: str, *, at: int | None = None) -> Asset:
        """Return an asset by name. Raises `NotFound`."""
        identity, revision = await self._asset_id(name, at)
        item = await self._db.get_key(self._keys.asset(identity), revision)
        assert item is not None
        return _decode_asset(item)

    async def _asset_id(self, name: str, at: int | None) -> tuple[int, int]:
        """Return the id of an asset and the revision of the read. Raises `NotFound`."""
        (item,), revision = await self._db.snapshot([self._keys.asset_name(name)], at)
        if item is None:
            raise NotFound(f"no asset is called {name!r} at revision {revision}")
        return int(item.value), revision

    async def versions(self, name: str, *, at: int | None = None) -> list[Artifact]:
        """Return the numbered versions of an asset, oldest first, including archived and purged ones."""
        asset, revision = await self._asset_id(name, at)
        prefix = self._keys.version_list(asset)
        ids = [int(item.value) for item in await self._db.read_prefix(prefix, revision)]
        return [each for each in await self._reader.objects_at(ids, revision) if isinstance(each, Artifact)]

    async def drafts(self, name: str, *, at: int | None = None) -> list[Artifact]:
        """Return the drafts of an asset."""
        asset, revision = await self._asset_id(name, at)
        ids = await self._db.read_ids(self._keys.drafts_of(asset), revision)
        return [each for each in await self._reader.objects_at(ids, revision) if isinstance(each, Artifact)]

    async def _id_at(self, key: bytes, revision: int) -> int | None:
        item = await self._db.get_key(key, revision)
        return None if item is None else int(item.value)

    async def _version_id(self, name: str, suffix: str, revision: int) -> int | None:
        asset = await self._id_at(self._keys.asset_name(name), revision)
        if asset is None:
            return None
        if suffix == LATEST:
            return await self._latest(name, asset, revision)
        version = Version.parse_stored(suffix)
        return None if version is None else await self._id_at(self._keys.version(asset, version), revision)

    async def _latest(self, name: str, asset: int, revision: int) -> int:
        """Return the id of the newest published version. Raises `NotFound`."""
        prefix = self._keys.version_list(asset)
        async for page in self._db.scan(prefix, prefix_end(prefix), revision, reverse=True, page=VERSIONS_PER_READ):
            for found in await self._reader.objects_at([int(item.value) for item in page], revision):
                if isinstance(found, Artifact) and found.state == PUBLISHED:
                    return found.id
        raise NotFound(f"{name!r} has no published version at revision {revision}")

    async def version_type(self, kind: AssetKind) -> str:
        """Return the name of the type of an asset's versions, and define it on first use."""
        one_of(kind, "the kind of an asset", ASSET_KINDS)
        name = RESERVED + kind
        await self._types.ensure_defined(name, {}, "artifact", f"versions of a {kind}")
        return name

    async def ensure_asset(self, txn: TransactionBuilder, kind: AssetKind, name: str, serial: int) -> Asset:
        """Read or create an asset, and require that it is unchanged at commit."""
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
        dependencies: list[int],
        *,
        uri: str = "",
        digest: str = "",
        properties: Mapping[str, Any] | None,
        external_id: str | None = None,
    ) -> Artifact:
        typedef = await self._types.type_in(txn, "artifact", type_name)
        created = new_object(
            Artifact, typedef, serial, custom=properties, uri=uri, digest=digest, state=DRAFT, asset=asset.id
        )
        name = f"{asset.name}@draft-{serial}"
        created = msgspec.structs.replace(created, name=name, external_id=external_id, properties=created.custom)
        await self._writer.create(txn, typedef, created)
        txn.put(self._keys.draft(asset.id, created.id))
        for dependency in dependencies:
            await self._types.expect_kind(dependency, "artifact")
            await self._writer.link(txn, "dependency", dependency, created.id)
        return created

    async def write_version(self, txn: TransactionBuilder, before: Artifact, asset: Asset, bump: Bump) -> Artifact:
        """Add the publication of a draft to a transaction: its number, name and the asset's record."""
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

    async def _require_publishable(self, txn: TransactionBuilder, identity: int) -> None:
        """Raise `WrongState` unless a published version may depend on the artifact."""
        dependency = await self._read_artifact(txn, identity)
        if dependency.state not in {LIVE, PUBLISHED}:
            raise WrongState(f"a published version cannot depend on {dependency.label}, which is {dependency.state}")

    async def _read_artifact(self, txn: TransactionBuilder, identity: int) -> Artifact:
        found = await self._writer.read_for_update(txn, identity)
        if not isinstance(found, Artifact):
            raise InvalidValue(f"{found.label} is not an artifact")
        return found

    async def _set_state(
        self, txn: TransactionBuilder, before: Artifact, state: str, emptied: Artifact | None = None
    ) -> Artifact:
        typedef = await self._types.type_in(txn, "artifact", before.type)
        after = msgspec.structs.replace(emptied or before, state=state, update_time_ms=now_ms(), revision=0)
        self._writer.write(txn, typedef, before, after)
        return after

    async def references(self, txn: TransactionBuilder, identity: int) -> list[str]:
        """Describe the references to an artifact. One that is added concurrently makes the transaction conflict."""
        aliases, dependants, consumers = await asyncio.gather(
            *(
                txn.get_prefix(self._keys.edges_of(identity, code))
                for code in (ALIAS, EdgeCode.DEPENDENTS, EdgeCode.CONSUMERS)
            )
        )
        objects = [self._keys.object(trailing_id(item.key)) for item in (*dependants, *consumers)]
        await txn.prefetch([*objects, *(self._keys.run_markers(trailing_id(item.key))[1] for item in consumers)])
        by = [f"alias {item.value.decode()!r}" for item in aliases]
        for item in dependants:
            # Purging is irreversible, so a purged dependant needs no condition.
            stored = await txn.peek(self._keys.object(trailing_id(item.key)))
            assert stored is not None
            other = decode_object(stored)
            if isinstance(other, Artifact) and other.state != PURGED:
                by.append(other.label)
        for item in consumers:
            found = await txn.peek(self._keys.object(trailing_id(item.key)))
            assert found is not None
            consumer = decode_object(found)
            liveness = await txn.peek(self._keys.run_markers(consumer.id)[1])
            if isinstance(consumer, Execution) and consumer.state == RUNNING and liveness is not None:
                by.append(consumer.label)
        return by


def next_version(asset: Asset, bump: Bump) -> Version:
    """Return the number of an asset's next version."""
    last = Version.parse_stored(asset.last)
    return FIRST_VERSION if last is None else last.next("schema" if asset.kind == "model" else bump)


def _decode_asset(item: KeyValue) -> Asset:
    return msgspec.structs.replace(_assets.decode(item.value), revision=item.mod_revision)


def validate_asset_name(kind: str, name: str) -> None:
    one_of(kind, "the kind of an asset", ASSET_KINDS)
    validate_text(f"the name of a {kind}", name, NAME_BYTES_MAX - 64)
    if "@" in name:
        raise InvalidValue(f"the name of a {kind} must not contain @, which separates versions: {name!r}")


def validate_alias(alias: str) -> None:
    validate_text("an alias", alias, NAME_BYTES_MAX)
    name, _, suffix = alias.rpartition("@")
    if name and (suffix == LATEST or Version.parse(suffix) is not None):
        raise InvalidValue(f"{alias!r} names a version and cannot be an alias")

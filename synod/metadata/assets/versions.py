"""The life cycle of versioned assets (draft, publish, archive, purge).

An *asset* is a name and a kind: dataset, annotation, split, package or model. Its *versions* are artifacts, so they
take part in lineage. A version starts as a mutable draft. Publishing gives it the next number,
``schema.revision.patch`` or for models 1, 2, 3, and makes it immutable. ``latest`` skips archived versions. A purged
version loses its content but keeps its id, name, digest and edges, which preserves lineage.

Publishing is a compare-and-swap on the asset's record, so concurrent publishers get numbers without gaps. Every
reference to a version writes an edge at that version, and a purge commits only if those edges are unchanged.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, Final, get_args

import msgspec

from replica.client import KeyValue
from replica.kv.operations import prefix_end
from synod.metadata.assets.promotion_log import PromotionLog, StageMove
from synod.metadata.assets.stages import stage_of
from synod.metadata.model import (
    ARCHIVED,
    ASSET_KINDS,
    AUTHOR_PROPERTY,
    DRAFT,
    FIRST_VERSION,
    LIVE,
    MODEL_STAGE_TAG,
    MODEL_TYPE,
    NAME_BYTES_MAX,
    PUBLISHED,
    PURGED,
    RESERVED,
    RUNNING,
    SCORING_PROPERTY,
    Artifact,
    Asset,
    AssetKind,
    Bump,
    Execution,
    Ref,
    Version,
    now_ms,
)
from synod.metadata.model.arguments import as_tuple, id_of, one_of
from synod.metadata.model.errors import InvalidValue, NotFound, WrongState
from synod.metadata.objects.reader import ObjectReader
from synod.metadata.objects.tags import decode_tag
from synod.metadata.objects.types import TypeCatalog
from synod.metadata.objects.writer import ObjectWriter, new_object
from synod.metadata.storage.batching import batched
from synod.metadata.storage.codec import NO_OUTPUT_FIELDS, decode_object, encode
from synod.metadata.storage.database import Database, reclaiming
from synod.metadata.storage.keys import ALIAS, EdgeCode, trailing_id, validate_text
from synod.metadata.storage.pin_records import VersionChange
from synod.metadata.storage.transaction import TransactionBuilder

ASSET_NAME_BYTES_MAX: Final = NAME_BYTES_MAX - 64  # the rest is for the suffix of a version

VERSIONS_PER_READ: Final = 16
"""Versions read at once while searching for the latest."""

PURGED_ALONE: Final = b"alone"
PURGED_WITH_RUN: Final = b"run"
PURGED_WITH_MODEL: Final = b"model"
"""The cause in a tombstone, which decides whether a restore revives its version. Earlier releases left it empty."""

_assets = msgspec.msgpack.Decoder(Asset)


class AssetStore:
    """Manages assets and their versions."""

    def __init__(
        self, db: Database, types: TypeCatalog, reader: ObjectReader, writer: ObjectWriter, log: PromotionLog
    ) -> None:
        self._db, self._keys = db, db.keys
        self._types = types
        self._reader = reader
        self._writer = writer
        self._log = log

    async def create_draft(
        self,
        kind: AssetKind,
        name: str,
        of: Iterable[Ref],
        *,
        register: bool = False,
        publish: Bump | None = None,
        extends: Asset | None = None,
        **fields: Any,
    ) -> Artifact:
        """Create a draft without writing files; ``register`` those written for it. See `ContentStore.draft`.

        With ``extends``, the asset must not have gained a version since it was read.
        """
        dependencies = [id_of(each) for each in as_tuple(of, "the dependencies in of=")]
        validate_asset_name(kind, name)
        if publish is not None:
            one_of(publish, "publish", get_args(Bump))
        await self._types.define_built_in(RESERVED + kind)
        serials = await self._db.serial(), await self._db.serial()

        async def build(txn: TransactionBuilder) -> Artifact:
            asset = await self.ensure_asset(txn, kind, name, serials[0])
            if extends is not None and asset.last_id != extends.last_id:
                error = WrongState(
                    f"{name}@{asset.last} was published meanwhile, and the new version would lack its files"
                )
                error.advice = "add the files again"
                raise error
            if register:
                await self._writer.files.register(txn, fields["uri"], fields["properties"])
            for dependency in () if publish is None else dependencies:
                await self._require_publishable(txn, dependency)
            draft = await self._new_draft(txn, asset, serials[1], **fields)
            if publish is not None:
                return await self._write_new(txn, self._assign_number(txn, draft, asset, publish), dependencies)
            txn.put(self._keys.draft(asset.id, draft.id))
            return await self._write_new(txn, draft, dependencies)

        return await self._db.transact(
            "draft" if publish is None else "publish", build, prefetch=[self._keys.asset_name(name)]
        )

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
            txn.delete(self._keys.draft(before.asset, identity))
            draft = before
            if before.type == MODEL_TYPE:
                draft = msgspec.structs.replace(before, custom=before.custom | {SCORING_PROPERTY: "open"})
            published = self._assign_number(txn, draft, _assets.decode(item.value), bump)
            return await self._writer.replace(txn, before, published)

        return await self._db.transact("publish", build, prefetch=[self._keys.object(identity)])

    async def package(
        self, name: str, of: Iterable[Ref], *, bump: Bump = "revision", properties: Mapping[str, Any] | None = None
    ) -> tuple[Artifact, list[Artifact]]:
        """Publish a package, and return it with its parts. See `ContentStore.package`."""
        dependencies = [id_of(each) for each in as_tuple(of, "the dependencies in of=")]
        validate_asset_name("package", name)
        one_of(bump, "bump", get_args(Bump))
        await self._types.define_built_in(RESERVED + "package")
        serial = await self._db.serial()
        parts: dict[int, Artifact] = {}

        async def build(txn: TransactionBuilder) -> Artifact:
            for dependency in dependencies:
                parts[dependency] = await self._require_publishable(txn, dependency)
            asset = await self.ensure_asset(txn, "package", name, serial)
            return await self.add_version(txn, asset, dependencies, bump, properties=properties)

        inputs = [self._keys.asset_name(name), *map(self._keys.object, dependencies)]
        return await self._db.transact("publish package", build, prefetch=inputs), list(parts.values())

    async def archive(self, ref: Ref) -> Artifact:
        """Archive a live artifact or a published version. Existing references to it remain valid."""
        with reclaiming():  # a version must be archived before it is purged
            return await self._change_state("archive", id_of(ref), (LIVE, PUBLISHED))

    async def unarchive(self, ref: Ref) -> Artifact:
        """Return an archived artifact to its previous state."""
        return await self._change_state("unarchive", id_of(ref), (ARCHIVED,))

    async def _change_state(self, action: str, identity: int, allowed: tuple[str, ...]) -> Artifact:
        async def build(txn: TransactionBuilder) -> Artifact:
            before = await self.read_artifact(txn, identity)
            if before.state not in allowed:
                raise WrongState(f"{before.label} is {before.state}, not {' or '.join(allowed)}")
            state = ARCHIVED if before.state != ARCHIVED else PUBLISHED if before.asset else LIVE
            after = await self.rewrite(txn, before, state=state)
            if before.type == MODEL_TYPE and before.version:
                tag = decode_tag(await txn.get(self._keys.tag(identity, MODEL_STAGE_TAG)))
                await self._log.record_stages(txn, [StageMove(before, stage_of(before, tag), stage_of(after, tag))])
            return after

        return await self._db.transact(action, build, prefetch=[self._keys.object(identity)])

    async def write_purge(
        self, txn: TransactionBuilder, before: Artifact, cause: bytes = PURGED_ALONE, **changes: Any
    ) -> Artifact:
        """Add the purge of an artifact to a transaction that has read it and its references."""
        txn.put(self._keys.tombstone(before.id), cause)
        if before.state == DRAFT:
            txn.delete(self._keys.draft(before.asset, before.id))
        return await self.rewrite(
            txn, before, state=PURGED, uri="", properties={}, custom={}, **NO_OUTPUT_FIELDS, **changes
        )

    async def assets(self, *, kind: AssetKind | None = None, at: int | None = None) -> list[Asset]:
        """Return all assets, sorted by name."""
        kinds = ASSET_KINDS if kind is None else [one_of(kind, "the kind of an asset", ASSET_KINDS)]
        revision = await self._db.at(at)
        found = [_decode_asset(item) for item in await self._db.read_prefix(self._keys.assets, revision)]
        return sorted((each for each in found if each.kind in kinds), key=lambda each: each.name)

    async def asset(self, name: str, *, at: int | None = None) -> Asset:
        """Return an asset by name. Raises `NotFound`."""
        identity, revision = await self._asset_id(name, at)
        item = await self._db.get_key(self._keys.asset(identity), revision)
        assert item is not None
        return _decode_asset(item)

    async def read_assets(self, ids: Iterable[int], revision: int) -> list[Asset]:
        """Return those of the assets that exist."""
        items = await self._db.fetch_all([self._keys.asset(each) for each in ids], revision)
        return [_decode_asset(item) for item in items if item is not None]

    async def _asset_id(self, name: str, at: int | None, *, with_policy: bool = False) -> tuple[int, int]:
        """Return the id of an asset and the revision of the read. Raises `NotFound`."""
        snapshot = self._db.pins.snapshot if with_policy else self._db.snapshot
        (item,), revision = await snapshot([self._keys.asset_name(name)], at)
        if item is None:
            raise NotFound(f"no asset is called {name!r} at revision {revision}")
        return int(item.value), revision

    async def versions(self, name: str, *, at: int | None = None) -> list[Artifact]:
        """Return the numbered versions of an asset, oldest first, including archived and purged ones."""
        asset, revision = await self._asset_id(name, at, with_policy=True)
        return await self._db.pins.with_copies(await self.versions_of(asset, revision), revision)

    async def versions_of(self, asset: int, revision: int) -> list[Artifact]:
        """Like `versions`, by the asset's id."""
        items = await self._db.read_prefix(self._keys.version_list(asset), revision)
        return await self.artifacts((int(item.value) for item in items), revision)

    async def drafts(self, name: str, *, at: int | None = None) -> list[Artifact]:
        """Return the drafts of an asset."""
        asset, revision = await self._asset_id(name, at)
        return await self.artifacts(await self._db.read_ids(self._keys.drafts_of(asset), revision), revision)

    async def artifacts(self, ids: Iterable[int], revision: int) -> list[Artifact]:
        """Return those of the objects that exist and are artifacts."""
        return [each for each in await self._reader.read_stored(ids, revision) if isinstance(each, Artifact)]

    async def numbered(self, asset: int, number: str, revision: int) -> Artifact | None:
        """Return the version of an asset with a number such as ``3`` or ``1.2.0``, in any state."""
        version = Version.parse_stored(number)
        ids = await self._reader.ids_at([self._keys.version(asset, version)] if version else [], revision)
        return next(iter(await self.artifacts(ids, revision)), None)

    async def newest(self, asset: int, states: Collection[str], revision: int) -> Artifact | None:
        """Return the newest version of an asset in one of the states."""
        prefix = self._keys.version_list(asset)
        async for page in self._db.scan(prefix, prefix_end(prefix), revision, reverse=True, page=VERSIONS_PER_READ):
            for found in await self.artifacts((int(item.value) for item in page), revision):
                if found.state in states:
                    return found
        return None

    async def latest_number(self, asset: Asset, revision: int) -> str:
        """Return the number that ``NAME@latest`` has; empty if none. `Asset.last` may be archived or purged."""
        latest = await self.newest(asset.id, {PUBLISHED}, revision) if asset.last_id else None
        return "" if latest is None else latest.version

    async def with_latest(self, revision: int) -> list[tuple[Asset, Artifact | None]]:
        """Return all assets, each with the version that ``NAME@latest`` names."""
        assets = await self.assets(at=revision)
        last = await self.artifacts((each.last_id for each in assets if each.last_id), revision)
        published = {each.id: each for each in last if each.state == PUBLISHED}
        return [
            (each, published.get(each.last_id) or await self.newest(each.id, {PUBLISHED}, revision)) for each in assets
        ]

    async def ensure_asset(self, txn: TransactionBuilder, kind: AssetKind, name: str, serial: int) -> Asset:
        """Read or create an asset, and require that it is unchanged at commit."""
        item = await txn.get(self._keys.asset_name(name))
        if item is None:
            asset = Asset(id=serial, name=name, kind=kind)
            txn.put(self._keys.asset_name(name), b"%d" % serial)
            txn.put(self._keys.asset(serial), encode(asset))
            return asset
        found = await txn.get(self._keys.asset(int(item.value)))
        assert found is not None
        asset = _decode_asset(found)
        if asset.kind != kind:
            raise InvalidValue(f"{name!r} is a {asset.kind}, not a {kind}")
        return asset

    async def add_version(
        self,
        txn: TransactionBuilder,
        asset: Asset,
        dependencies: Iterable[int] = (),
        bump: Bump = "schema",
        **fields: Any,
    ) -> Artifact:
        """Add the next version of an asset to a transaction that has read the asset. Its type must be defined."""
        draft = await self._new_draft(txn, asset, await self._db.serial(), **fields)
        return await self._write_new(txn, self._assign_number(txn, draft, asset, bump), dependencies)

    async def _new_draft(self, txn: TransactionBuilder, asset: Asset, serial: int, **fields: Any) -> Artifact:
        typedef = await self._types.type_in(txn, "artifact", RESERVED + asset.kind)
        custom = fields.pop("properties", None)
        created = new_object(Artifact, typedef, serial, custom=custom, state=DRAFT, asset=asset.id, **fields)
        return msgspec.structs.replace(created, name=f"{asset.name}@draft-{serial}", properties=created.custom)

    async def _write_new(self, txn: TransactionBuilder, created: Artifact, dependencies: Iterable[int]) -> Artifact:
        await self._writer.create(txn, await self._types.type_in(txn, "artifact", created.type), created)
        for dependency in dependencies:
            await self._types.expect_kind(dependency, "artifact")
            await self._writer.link(txn, "dependency", dependency, created.id)
        return created

    def _assign_number(self, txn: TransactionBuilder, draft: Artifact, asset: Asset, bump: Bump) -> Artifact:
        """Record a draft as its asset's next version, and return the published artifact for the caller to write."""
        version = next_version(asset, bump)
        number = version.text(asset.kind)
        name = f"{asset.name}@{number}"
        custom = draft.custom
        if asset.kind == "model" and self._db.user:
            custom = {**custom, AUTHOR_PROPERTY: self._db.user}
        txn.put(self._keys.version(asset.id, version), b"%d" % draft.id)
        newer = msgspec.structs.replace(asset, last=number, last_id=draft.id, count=asset.count + 1, revision=0)
        txn.put(self._keys.asset(asset.id), encode(newer))
        return msgspec.structs.replace(
            draft, name=name, state=PUBLISHED, version=number, custom=custom, properties=custom, update_time_ms=now_ms()
        )

    async def _require_publishable(self, txn: TransactionBuilder, identity: int) -> Artifact:
        """Read an artifact. Raises `WrongState` unless a published version may depend on it."""
        dependency = await self.read_artifact(txn, identity)
        if dependency.state not in {LIVE, PUBLISHED}:
            raise WrongState(f"a published version cannot depend on {dependency.label}, which is {dependency.state}")
        return dependency

    async def read_artifact(self, txn: TransactionBuilder, identity: int) -> Artifact:
        """Read an artifact, and require that it is unchanged at commit."""
        found = await self._writer.read_for_update(txn, identity)
        if not isinstance(found, Artifact):
            raise InvalidValue(f"{found.label} is not an artifact")
        return found

    async def rewrite(self, txn: TransactionBuilder, before: Artifact, **changes: Any) -> Artifact:
        """Add changes of an artifact's fields to a transaction that has read it. Only a version may get a new name."""
        after = msgspec.structs.replace(before, **{"update_time_ms": now_ms(), **changes})
        if before.version and after.state != before.state:
            txn.registry_changes.append(VersionChange(before.id, after.state))
        return await self._writer.replace(txn, before, after)

    async def references(self, txn: TransactionBuilder, identity: int) -> list[str]:
        """Describe the references to an artifact. One that is added concurrently makes the transaction conflict."""
        return (await self.references_of_all(txn, [identity]))[identity]

    async def references_of_all(self, txn: TransactionBuilder, ids: Sequence[int]) -> dict[int, list[str]]:
        """Like `references`, for each of a few artifacts. The transaction must have its revision."""
        assert txn.revision
        codes = ALIAS, EdgeCode.DEPENDENTS, EdgeCode.CONSUMERS
        prefixes = [self._keys.edges_of(identity, code) for identity in ids for code in codes]
        edges = batched(await self._db.fetch_prefixes(prefixes, txn.revision), len(codes))
        for prefix in prefixes:
            txn.require_prefix_unchanged(prefix)
        return {identity: await self._describe_references(txn, *own) for identity, own in zip(ids, edges, strict=True)}

    async def _describe_references(
        self, txn: TransactionBuilder, aliases: list[KeyValue], dependants: list[KeyValue], consumers: list[KeyValue]
    ) -> list[str]:
        objects = [self._keys.object(trailing_id(item.key)) for item in (*dependants, *consumers)]
        await txn.prefetch([*objects, *(self._keys.run_markers(trailing_id(item.key))[1] for item in consumers)])
        by = [f"alias {item.value.decode()!r}" for item in aliases]
        for item in (*dependants, *consumers):
            # Purging is irreversible, so a purged dependant needs no condition.
            stored = await txn.peek(self._keys.object(trailing_id(item.key)))
            assert stored is not None
            other = decode_object(stored)
            running = isinstance(other, Execution) and other.state == RUNNING
            live = running and await txn.peek(self._keys.run_markers(other.id)[1]) is not None
            if live or (isinstance(other, Artifact) and other.state != PURGED):
                by.append(other.label)
        return by


def next_version(asset: Asset, bump: Bump) -> Version:
    """Return the number of an asset's next version."""
    last = Version.parse_stored(asset.last)
    return FIRST_VERSION if last is None else last.next("schema" if asset.kind == "model" else bump)


def _decode_asset(item: KeyValue) -> Asset:
    return msgspec.structs.replace(_assets.decode(item.value), revision=item.mod_revision)


def validate_asset_name(kind: str, name: str) -> None:
    one_of(kind, "the kind of an asset", ASSET_KINDS)
    validate_text(f"the name of a {kind}", name, ASSET_NAME_BYTES_MAX)
    if "@" in name:
        raise InvalidValue(f"the name of a {kind} must not contain @, which separates versions: {name!r}")

"""The rules of the model registry, for every entry point.

A *model* is an asset of the kind ``model``. Its description, tags and times are those of a context of type
``synod.registered_model`` with the same name, which a model lacks until one of them is set. A deleted version is
purged, so its number stays taken.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple, TypeAlias, TypeVar

import msgspec

from synod.metadata.assets.aliases import AliasStore
from synod.metadata.assets.ordering import Stamp
from synod.metadata.assets.promotion_log import PromotionLog, StageMove
from synod.metadata.assets.renaming import RETIRED, AssetRenamer
from synod.metadata.assets.stages import (
    ACTIVE_STAGES,
    ARCHIVED_STAGE,
    NO_STAGE,
    STAGES,
    StageListing,
    VersionStage,
    stage_of,
)
from synod.metadata.assets.versions import AssetStore
from synod.metadata.model import (
    ARCHIVED,
    FILE_TYPE,
    MODEL_STAGE_TAG,
    MODEL_TYPE,
    PROMPT_TAG,
    PUBLISHED,
    PURGED,
    REGISTERED_MODEL_TYPE,
    SCORING_PROPERTY,
    Artifact,
    Asset,
    Context,
    Ref,
    asset_name_of,
    has_stated_scores,
    now_ms,
)
from synod.metadata.model.arguments import id_of, one_of
from synod.metadata.model.clocks import ClockReading
from synod.metadata.model.errors import InvalidValue, NotFound, WrongState, referenced
from synod.metadata.objects.file_registry import MANIFEST
from synod.metadata.objects.reader import ObjectReader
from synod.metadata.objects.tags import TagStore, decode_tag
from synod.metadata.objects.types import TypeCatalog
from synod.metadata.objects.writer import ObjectWriter, new_object
from synod.metadata.storage.database import Database, reclaiming
from synod.metadata.storage.file_paths import parse_path
from synod.metadata.storage.keys import ALIAS
from synod.metadata.storage.listing_cache import ListingCache
from synod.metadata.storage.transaction import TransactionBuilder

R = TypeVar("R")

ReadVersion: TypeAlias = Callable[[TransactionBuilder], Awaitable[tuple[Asset, Artifact]]]
"""Reads a version for update, with its model, or raises its API's error."""

DELETED_STAGE: Final = "Deleted"
"""Where the history says that a deleted version went."""

ARCHIVED_PER_TRANSACTION: Final = 24
ALIASES_PER_TRANSACTION: Final = 32

SOURCE_ROLE: Final = "model from /"
"""With a path in a run's tree, the role of the edge to a version that is registered from it and stored elsewhere."""

MIRROR_ROLE: Final = "model moved from /"
"""Like `SOURCE_ROLE`, for a version that has moved out of the run's directories, and still follows deletions there."""


class VersionFiles(NamedTuple):
    """The files of a new version."""

    uri: str
    digest: str = ""
    manifest: Mapping[str, Any] | None = None
    storage_location: str = ""
    """What MLflow's client downloads, if that is not the source."""
    role: str = "model"
    upload_id: str | None = None
    """Set if the files were copied to a new upload for this version."""
    original: Artifact | None = None
    """The version that this one is a copy of."""


class ModelHead(NamedTuple):
    """A model without its versions."""

    asset: Asset
    context: Context | None
    updated_ms: int
    tags: dict[str, str]


class ModelStore:
    """Reads and changes models. A ``write_*`` method adds to a transaction that has read its arguments."""

    def __init__(
        self,
        db: Database,
        types: TypeCatalog,
        reader: ObjectReader,
        writer: ObjectWriter,
        tags: TagStore,
        *,
        assets: AssetStore,
        aliases: AliasStore,
        renamer: AssetRenamer,
        log: PromotionLog,
    ) -> None:
        self._db, self._keys = db, db.keys
        self._types, self._reader, self._writer, self._tags = types, reader, writer, tags
        self._assets, self._aliases, self._renamer, self._log = assets, aliases, renamer, log

    async def find(self, name: str, revision: int) -> Asset | None:
        """Return the model with a name, unless it is deleted."""
        with suppress(NotFound):
            if is_registered(asset := await self._assets.asset(name, at=revision)) and asset.name == name:
                return asset
        return None

    async def heads(self, assets: Sequence[Asset], revision: int) -> list[ModelHead]:
        """Read the contexts and tags of models."""
        reader = self._reader
        typedef = await self._types.find_type("context", REGISTERED_MODEL_TYPE, revision)
        ids = await reader.ids_by_name([typedef] if typedef else [], [asset.name for asset in assets], revision)
        stored, tags, last_versions = await asyncio.gather(
            reader.read_stored(ids, revision),
            self._tags.tags_at(list(ids), revision),
            reader.read_stored([asset.last_id for asset in assets], revision),
        )
        contexts = {context.name: context for context in stored if isinstance(context, Context)}
        found = []
        for asset, last in zip(assets, last_versions, strict=True):
            context = contexts.get(asset.name)
            updated_ms = max(last.create_time_ms if last else 0, context.update_time_ms if context else 0)
            found.append(ModelHead(asset, context, updated_ms, tags[context.id] if context else {}))
        return found

    async def created_ms(self, asset: Asset, revision: int) -> int:
        """Return the creation time of a model's first version, or 0."""
        return first.create_time_ms if (first := await self._assets.numbered(asset.id, "1", revision)) else 0

    async def stages(self, asset: Asset, revision: int) -> Mapping[int, VersionStage]:
        """Return the number and the stage of a model's versions, by id."""
        cache = self._db.cache("stages", ListingCache[VersionStage])
        stages = await cache.read(StageListing(self._db, self._reader, asset), revision) if asset.last_id else {}
        for stage, members in (await self._db.pins.stage_members(asset.name, revision)).items():
            left = {key: entry._replace(stage=NO_STAGE) for key, entry in stages.items() if entry.stage == stage}
            stages = {**stages, **left, **{key: VersionStage(number, stage) for key, number in members.items()}}
        return stages

    async def find_version(self, asset: Asset, number: str, revision: int) -> Artifact | None:
        """Return a version, as it was pinned if it is, unless it is deleted."""
        found = await self._db.pins.numbered(asset.name, number, revision)
        found = found or await self._assets.numbered(asset.id, number, revision)
        if found is None or found.state == PURGED:
            return None
        if found.name != f"{asset.name}@{number}" and await self._db.pins.policy(revision):
            return None  # a maintainer who promoted it would move the stage of another model
        return found

    async def newest(self, asset: Asset, revision: int) -> Artifact | None:
        """Return the newest version that is not deleted. Unlike ``NAME@latest``, it may be archived."""
        last = await self.live_versions([asset.last_id], revision)
        return last[0] if last else await self._assets.newest(asset.id, {PUBLISHED, ARCHIVED}, revision)

    async def newest_in_stages(
        self, asset: Asset, stages: Mapping[int, VersionStage], wanted: Collection[str], revision: int
    ) -> list[Artifact]:
        """Read the newest version in each of the wanted stages."""
        newest = {stages[identity].stage: identity for identity in sorted(stages, key=stages.__getitem__)}
        protected = await self._db.pins.stage_members(asset.name, revision)
        ids = {identity: stage in protected for stage, identity in newest.items() if stage in wanted}
        pinned = [await self._db.pins.version(identity, revision) for identity in ids if ids[identity]]
        others = await self.live_versions([identity for identity in ids if not ids[identity]], revision)
        return [*others, *filter(None, pinned)]

    async def live_versions(self, ids: Collection[int], revision: int) -> list[Artifact]:
        """Return those of the versions that are not deleted."""
        found = await self._assets.artifacts(ids, revision)
        # A record that claims the id of another version would be given that one's protected stage.
        return [each for each in found if each.state != PURGED and each.id in ids]

    async def read_for_update(self, txn: TransactionBuilder, asset: Asset, version: Artifact) -> Artifact:
        """Return the record to change for a result of `find_version`, and require that it is unchanged at commit."""
        await txn.get(self._keys.asset_name(asset.name))  # a rename conflicts
        txn.require_unchanged(self._keys.object(version.id), version.revision)
        if not await self._db.pins.records([version.id], txn.revision):
            return version
        original = await self._assets.read_artifact(txn, version.id)
        return msgspec.structs.replace(original, id=version.id, name=version.name, version=version.version)

    async def set_stage(self, ref: Ref, stage: str, *, archive_others: bool = False) -> Artifact:
        """Move a version of a model to the stage ``"None"``, ``"Staging"``, ``"Production"`` or ``"Archived"``.

        Args:
            archive_others: archive the model's other versions in that stage, which is ``Staging`` or ``Production``.

        Raises:
            InvalidValue: it is not a published or archived version of a model.
        """
        identity = id_of(ref)
        one_of(stage, "a stage", ACTIVE_STAGES if archive_others else STAGES)

        async def read(txn: TransactionBuilder) -> tuple[Asset, Artifact]:
            version = await self._assets.read_artifact(txn, identity)
            asset = await self.find(asset_name_of(version), txn.revision)
            if asset is None or asset.id != version.asset or version.state not in {PUBLISHED, ARCHIVED}:
                raise InvalidValue(f"{version.label} is not a published or archived version of a model")
            return asset, version

        await self.transition(read, stage, archive_others=archive_others)
        return (await self._assets.artifacts([identity], self._db.newest_revision))[0]

    async def define_types(self) -> None:
        """Define the types of models and their versions on first use."""
        await self._types.define_built_in(REGISTERED_MODEL_TYPE)
        await self._types.define_built_in(MODEL_TYPE)

    async def transact(self, action: str, build: Callable[[TransactionBuilder], Awaitable[R]]) -> R:
        """Commit a change of the registry. A pending rename is finished first, because its old names are in the way."""
        await self.define_types()

        async def build_unless_renaming(txn: TransactionBuilder) -> tuple[R] | None:
            return None if await txn.get_prefix(self._keys.renamings) else (await build(txn),)

        if (result := await self._db.transact(action, build_unless_renaming)) is not None:
            return result[0]
        await self._renamer.finish()
        return await self._db.transact(action, build, reading=True)

    async def rename(
        self, action: str, plan: Callable[[TransactionBuilder], Awaitable[tuple[Asset, str]]], time_ms: int
    ) -> Context:
        """Rename a model with its versions and aliases. ``plan`` reads it for update, and chooses the name."""

        async def build(txn: TransactionBuilder) -> Context:
            asset, name = await plan(txn)
            if name != asset.name:
                await self._renamer.rename(txn, asset, name)
            return await self.touch(txn, asset, time_ms, name)

        context = await self.transact(action, build)
        if await self._db.read_prefix(self._keys.renamings, self._db.newest_revision):
            await self._renamer.finish()
        return context

    async def touch(
        self, txn: TransactionBuilder, asset: Asset, time_ms: int | None, name: str | None = None
    ) -> Context:
        """Write a model's context, which is created if need be, with a new update time or name."""
        writer = self._writer
        typedef = await self._types.type_in(txn, "context", REGISTERED_MODEL_TYPE)
        if (item := await txn.get(self._keys.name(typedef.number, asset.name))) is None:
            created_ms = await self.created_ms(asset, txn.revision) or time_ms or now_ms()
            context = new_object(Context, typedef, await self._db.serial(), name=name or asset.name)
            context = msgspec.structs.replace(context, create_time_ms=created_ms, update_time_ms=time_ms or created_ms)
            await writer.create(txn, typedef, context)
            return context
        before = await writer.read_for_update(txn, int(item.value))
        assert isinstance(before, Context)
        if time_ms is None:
            return before
        after = msgspec.structs.replace(before, name=name or asset.name, update_time_ms=time_ms)
        return await writer.replace(txn, before, after)

    async def transition(self, read: ReadVersion, stage: str, *, archive_others: bool) -> None:
        """Move a version to a stage, and optionally archive the others there, in as many transactions as that takes."""

        async def build(txn: TransactionBuilder) -> bool:
            asset, version = await read(txn)
            time_ms, stages = now_ms(), await self.stages(asset, txn.revision) if archive_others else {}
            others = [other for other, entry in stages.items() if entry.stage == stage and other != version.id]
            archived = dict.fromkeys(others[:ARCHIVED_PER_TRANSACTION], ARCHIVED_STAGE)
            await self.write_stages(txn, archived | {version.id: stage}, time_ms)
            # Every transition writes the model's context, so two of them conflict.
            await self.touch(txn, asset, time_ms)
            return len(others) > ARCHIVED_PER_TRANSACTION

        while await self.transact("transition model version", build):
            pass

    async def write_stages(
        self, txn: TransactionBuilder, stages: Mapping[int, str], time_ms: int, *, rolled_back: str = ""
    ) -> None:
        """Read versions of one model by their ids, and set their stages."""
        await txn.prefetch(
            key for each in stages for key in (self._keys.object(each), self._keys.tag(each, MODEL_STAGE_TAG))
        )
        moves = []
        for identity, stage in stages.items():
            version = await self._assets.read_artifact(txn, identity)
            before = decode_tag(await txn.get(self._keys.tag(identity, MODEL_STAGE_TAG)))
            if version.state == PURGED:
                raise WrongState(f"{version.label} is {PURGED}")
            if before != (after := stage if stage in ACTIVE_STAGES else None):
                self._tags.write_tag(txn, identity, MODEL_STAGE_TAG, before, after)
            state = ARCHIVED if stage == ARCHIVED_STAGE else PUBLISHED
            await self._assets.rewrite(txn, version, state=state, update_time_ms=time_ms)
            moves.append(StageMove(version, stage_of(version, before), stage))
        await self._log.record_stages(txn, moves, rolled_back)

    async def delete_version(self, read: ReadVersion) -> None:
        """Remove a version's aliases, in as many transactions as that takes, and purge it. Raises `Referenced`."""

        async def build(txn: TransactionBuilder) -> bool:
            asset, version = await read(txn)
            aliases = await txn.get_prefix(self._keys.edges_of(version.id, ALIAS))
            if users := (await self._assets.references(txn, version.id))[len(aliases) :]:
                raise referenced(version.label, users)
            for item in aliases[:ALIASES_PER_TRANSACTION]:
                await self._aliases.write_alias(txn, item.value.decode(), None)
            if len(aliases) <= ALIASES_PER_TRANSACTION:
                stage = stage_of(version, decode_tag(await txn.get(self._keys.tag(version.id, MODEL_STAGE_TAG))))
                await self._log.record_stages(txn, [StageMove(version, stage, DELETED_STAGE)])
                await self._assets.write_purge(txn, version)
                await self.touch(txn, asset, now_ms())
            return len(aliases) > ALIASES_PER_TRANSACTION

        with reclaiming():
            while await self.transact("delete model version", build):
                pass

    def share_files(self, txn: TransactionBuilder, original: Artifact, role: str) -> VersionFiles:
        """Return the files of a version for its copy, which shares them."""
        txn.require_unchanged(self._keys.object(original.id), original.revision)
        manifest = original.custom.get(MANIFEST)
        files = VersionFiles(original.uri, original.digest if manifest else "", manifest, original=original)
        return files if source_in_role(role) is None else files._replace(role=role)

    async def write_version(
        self, txn: TransactionBuilder, asset: Asset, files: VersionFiles, *, logged: list[int], custom: dict[str, Any]
    ) -> Artifact:
        """Add a model's next version, which depends on the ``logged`` models. A copy keeps the step and metrics."""
        properties = custom | ({MANIFEST: files.manifest} if files.manifest else {})
        fields: dict[str, Any] = {"uri": files.uri, "digest": files.digest, "external_id": files.upload_id}
        if files.original is None or has_stated_scores(files.original):
            properties[SCORING_PROPERTY] = "open"
        if files.original is not None:
            fields |= {
                name: getattr(files.original, name) for name in ("step", "metrics", "metric_origins", "metric_datasets")
            }
        created = await self._assets.add_version(txn, asset, logged, properties=properties, **fields)
        if files.upload_id:
            await self._writer.files.register(txn, files.uri, properties)
        return await self._assets.rewrite(txn, created, update_time_ms=created.create_time_ms)

    async def write_output(
        self,
        txn: TransactionBuilder,
        run: int,
        name: str,
        aliases: Sequence[str] | None,
        *,
        stamp: Stamp | None = None,
        requested_at: int | None = None,
        clock: ClockReading | None = None,
        **fields: Any,
    ) -> Artifact:
        """Register a run's upload: with ``aliases`` as a model's next version, else as a file. Its type is defined."""
        serial, properties = await self._db.serial(), fields.pop("properties", {})
        if aliases is None:
            created = await self._writer.add_artifact(txn, FILE_TYPE, serial, name=name, custom=properties, **fields)
        else:
            asset = await self._assets.ensure_asset(txn, "model", name, serial)
            created = await self._assets.add_version(txn, asset, properties=properties, **fields)
            for alias in aliases:
                await self._aliases.write_alias(
                    txn, alias, created.id, asset=asset.id, stamp=stamp, requested_at=requested_at, clock=clock
                )
        if (path := parse_path(created.uri)) is not None and path.kind == "upload":
            await self._writer.files.register(txn, created.uri, properties)
        await self._writer.link_outputs(txn, run, {created.id: "file" if aliases is None else "model"})
        return created


def source_in_role(role: str) -> str | None:
    """Return the path in the run's tree that the role of an edge to a version names, if it names one."""
    return role.partition("/")[2] if role.startswith((SOURCE_ROLE, MIRROR_ROLE)) else None


def is_registered(asset: Asset) -> bool:
    """Return True if an asset is a model that has not been deleted."""
    return asset.kind == "model" and RETIRED.search(asset.name) is None


def is_prompt(tags: Mapping[str, str]) -> bool:
    """Return True if the tags are those of a prompt or of one of its versions."""
    return tags.get(PROMPT_TAG, "").lower() == "true"

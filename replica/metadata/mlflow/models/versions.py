"""Changes of model versions."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

import msgspec

from replica.metadata.backend import Backend
from replica.metadata.mlflow.entities import Pair
from replica.metadata.mlflow.errors import MlflowError, invalid
from replica.metadata.mlflow.models import mapping
from replica.metadata.mlflow.models.entities import ModelVersion
from replica.metadata.mlflow.models.logged import LoggedModelStore
from replica.metadata.mlflow.models.reader import RegistryReader
from replica.metadata.mlflow.models.registered import RegisteredModelStore
from replica.metadata.mlflow.models.sources import SourceResolver, prompt_source
from replica.metadata.mlflow.models.tags import write_first_tags, write_other_tags
from replica.metadata.mlflow.runs import RunStore
from replica.metadata.model import ARCHIVED, PUBLISHED, PURGED, Artifact, Asset, now_ms
from replica.metadata.objects.tags import TAG_BYTES_MAX, decode_tag
from replica.metadata.storage.database import reclaiming
from replica.metadata.storage.keys import ALIAS
from replica.metadata.storage.transaction import TransactionBuilder

ARCHIVED_PER_TRANSACTION: Final = 24
ALIASES_PER_TRANSACTION: Final = 48


class ModelVersionStore:
    """Creates, changes and deletes versions. Every method raises `MlflowError` for an invalid request."""

    def __init__(
        self,
        backend: Backend,
        reader: RegistryReader,
        models: RegisteredModelStore,
        *,
        sources: SourceResolver,
        runs: RunStore,
        logged: LoggedModelStore,
    ) -> None:
        self._backend, self._db, self._keys = backend, backend.db, backend.keys
        self._reader = reader
        self._models = models
        self._sources = sources
        self._runs = runs
        self._logged = logged
        self._numbering = asyncio.Lock()
        """Concurrent creates compare the same asset record, so a process sends one at a time."""

    async def create(
        self,
        name: str,
        source: str,
        *,
        run_id: str | None = None,
        model_id: str = "",
        tags: Sequence[Pair] = (),
        run_link: str = "",
        description: str = "",
    ) -> ModelVersion:
        """Create the next version of a model, as an output of its run and a dependant of its logged model."""
        native_tags = mapping.validate_model_tags(tags, description)
        assets = self._backend.assets

        async def build(txn: TransactionBuilder) -> tuple[Artifact, mapping.VersionDetails]:
            if mapping.is_prompt(native_tags):
                found = prompt_source(source, run_id)
            else:
                found = await self._sources.resolve(source, run_id, model_id, txn.revision)
            details = mapping.VersionDetails(
                source=found.uri,
                storage_location="" if found.storage_location == found.uri else found.storage_location,
                run_id=found.run_id,
                run_link=run_link,
            )
            run = None
            with suppress(MlflowError):  # the run may be on another tracking server
                run = await self._runs.resolve(found.run_id or "", txn.revision)
            logged = [(await self._logged.resolve(found.model_id, at=txn.revision)).id] if found.model_id else []
            asset = await self._models.read_for_update(txn, name)
            draft = await assets.write_draft(
                txn,
                await assets.version_type("model"),
                asset,
                await self._db.serial(),
                logged,
                uri=found.files,
                properties=mapping.details_property(details),
            )
            created = await assets.write_version(txn, draft, asset, "schema")
            created = await self._write(txn, created, created.create_time_ms)
            await write_first_tags(self._backend, txn, created.id, native_tags)
            if run is not None:
                await self._backend.writer.link(txn, "output", run.id, created.id, "model")
            for identity in logged:
                await self._list_version(txn, identity, name, int(created.version))
            return created, details

        async with self._numbering:
            created, details = await self._models.transact("create model version", build)
        await write_other_tags(self._backend, created.id, native_tags)
        return mapping.to_version(name, created, details, native_tags)

    async def update(self, name: str, number: str, description: str | None) -> ModelVersion:
        """Set or remove the description."""
        mapping.validate_model_tags((), description)
        await self._tag(name, number, {mapping.DESCRIPTION_TAG: description}, now_ms())
        return await self._reader.version(name, number, self._db.newest_revision)

    async def set_tag(self, name: str, number: str, key: str, value: str) -> None:
        """Set a tag."""
        await self._tag(name, number, mapping.validate_model_tags([Pair(key, value)]), None)

    async def delete_tag(self, name: str, number: str, key: str) -> None:
        """Remove a tag, if the version has it."""
        await self._tag(name, number, dict.fromkeys(mapping.validate_model_tags([Pair(key)])), None)

    async def transition(self, name: str, number: str, stage: str, *, archive_others: bool = False) -> ModelVersion:
        """Move a version to a stage, and optionally archive the other versions in that stage."""
        stage = mapping.parse_stage(stage)
        if archive_others and stage not in mapping.ACTIVE_STAGES:
            raise invalid(
                f"Existing versions can be archived only in the stages {' and '.join(mapping.ACTIVE_STAGES)}."
            )

        async def build(txn: TransactionBuilder) -> bool:
            asset, version = await self._read_for_update(txn, name, number)
            time_ms, others = now_ms(), []
            if archive_others:
                stages = await self._reader.version_stages(asset, txn.revision)
                others = [other for other, entry in stages.items() if entry.stage == stage and other != version.id]
            for other in await self._backend.reader.read_stored(others[:ARCHIVED_PER_TRANSACTION], txn.revision):
                assert isinstance(other, Artifact)
                txn.require_unchanged(self._keys.object(other.id), other.revision)
                await self.write_stage(txn, other, mapping.ARCHIVED_STAGE, time_ms)
            await self.write_stage(txn, version, stage, time_ms)
            # Every transition writes the model's context, so two of them conflict.
            await self._models.touch(txn, asset, time_ms)
            return len(others) > ARCHIVED_PER_TRANSACTION

        while await self._models.transact("transition model version", build):
            pass
        return await self._reader.version(name, number, self._db.newest_revision)

    async def delete(self, name: str, number: str) -> None:
        """Remove a version's aliases and purge it. Its number is never used again."""
        assets = self._backend.assets

        async def build(txn: TransactionBuilder) -> bool:
            asset, version = await self._read_for_update(txn, name, number)
            aliases = await txn.get_prefix(self._keys.edges_of(version.id, ALIAS))
            if users := (await assets.references(txn, version.id))[len(aliases) :]:
                raise invalid(f"{version.name} cannot be deleted, because it is used by {', '.join(users[:5])}.")
            for item in aliases[:ALIASES_PER_TRANSACTION]:
                await assets.write_alias(txn, item.value.decode(), None)
            if len(aliases) > ALIASES_PER_TRANSACTION:
                return True
            txn.put(self._keys.tombstone(version.id))
            await self._write(txn, version, now_ms(), state=PURGED, uri="", properties={}, custom={})
            await self._models.touch(txn, asset, now_ms())
            return False

        with reclaiming():
            while await self._models.transact("delete model version", build):
                pass

    async def _tag(self, name: str, number: str, tags: Mapping[str, str | None], time_ms: int | None) -> None:
        async def build(txn: TransactionBuilder) -> None:
            _, version = await self._read_for_update(txn, name, number)
            await write_first_tags(self._backend, txn, version.id, tags)
            if time_ms is not None:
                await self._write(txn, version, time_ms)

        await self._db.transact("tag", build, reading=True)

    async def _read_for_update(self, txn: TransactionBuilder, name: str, number: str) -> tuple[Asset, Artifact]:
        asset, version = await self._reader.find_version(name, number, txn.revision)
        await txn.get(self._keys.asset_name(name))  # a rename conflicts
        txn.require_unchanged(self._keys.object(version.id), version.revision)
        return asset, version

    async def write_stage(self, txn: TransactionBuilder, version: Artifact, stage: str, time_ms: int) -> None:
        """Add a version's new stage to a transaction that has read the version."""
        tag = stage if stage in mapping.ACTIVE_STAGES else None
        await write_first_tags(self._backend, txn, version.id, {mapping.STAGE_TAG: tag})
        await self._write(txn, version, time_ms, state=ARCHIVED if stage == mapping.ARCHIVED_STAGE else PUBLISHED)

    async def _write(self, txn: TransactionBuilder, before: Artifact, time_ms: int, **changes: object) -> Artifact:
        after = msgspec.structs.replace(before, update_time_ms=time_ms, revision=0, **changes)
        self._backend.writer.write(txn, await self._backend.types.type_in(txn, "artifact", before.type), before, after)
        return after

    async def _list_version(self, txn: TransactionBuilder, logged: int, name: str, number: int) -> None:
        """Append a version to the tag of its logged model, unless that is full or not a list."""
        before = decode_tag(await txn.get(self._keys.tag(logged, mapping.VERSIONS_TAG)))
        with suppress(ValueError, TypeError, RecursionError):
            after = json.dumps(json.loads(before or "[]") + [{"name": name, "version": number}])  # noqa: RUF005 - checks the type
            if len(after) <= TAG_BYTES_MAX:
                self._backend.tags.write_tag(txn, logged, mapping.VERSIONS_TAG, before, after)

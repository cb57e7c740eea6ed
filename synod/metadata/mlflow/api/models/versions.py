"""Changes of model versions."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TypeAlias

from synod.metadata.assets.models import VersionFiles, is_prompt
from synod.metadata.assets.stages import ACTIVE_STAGES
from synod.metadata.backend import Backend
from synod.metadata.mlflow.api.entities import Pair
from synod.metadata.mlflow.api.errors import MlflowError, invalid
from synod.metadata.mlflow.api.models import mapping
from synod.metadata.mlflow.api.models.entities import ModelVersion
from synod.metadata.mlflow.api.models.logged import LoggedModelStore
from synod.metadata.mlflow.api.models.reader import RegistryReader
from synod.metadata.mlflow.api.models.registered import RegisteredModelStore
from synod.metadata.mlflow.api.models.sources import Source, SourceResolver, prompt_source
from synod.metadata.mlflow.api.runs import RunStore
from synod.metadata.mlflow.api.validation import refuse_url_secret
from synod.metadata.model import DESCRIPTION_TAG, DETAILS_PROPERTY, Artifact, Asset, now_ms
from synod.metadata.model.errors import Referenced
from synod.metadata.model.redaction import redact_urls
from synod.metadata.objects.tags import TAG_BYTES_MAX, decode_tag
from synod.metadata.runs.lifecycle.belongings import read_copied_dependencies
from synod.metadata.runs.scores.version_metrics import VersionMetrics
from synod.metadata.storage.keys import EdgeCode
from synod.metadata.storage.transaction import TransactionBuilder

FindFiles: TypeAlias = Callable[[TransactionBuilder, Source], Awaitable[VersionFiles]]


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
        self._registered, self._models = models, backend.models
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
        find_files: FindFiles | None = None,
    ) -> ModelVersion:
        """Create the next version of a model, as an output of its run and a dependant of its logged model.

        ``find_files`` gives it a manifest. It is called for a valid source that is not another version.
        """
        native_tags = mapping.validate_model_tags(tags, description)
        refuse_url_secret("The source", source)

        async def build(txn: TransactionBuilder) -> tuple[Artifact, mapping.VersionDetails]:
            if is_prompt(native_tags):
                found = prompt_source(source, run_id)
            else:
                found = await self._sources.resolve(source, run_id, model_id, txn.revision)
            txn.is_run_inferred = bool(found.model_id and found.run_id and not run_id)
            run = None
            with suppress(MlflowError):  # the run may be on another tracking server
                run = await self._runs.resolve(found.run_id or "", txn.revision)
            logged = [(await self._logged.resolve(found.model_id, at=txn.revision)).id] if found.model_id else []
            asset = await self._registered.read_for_update(txn, name)
            if found.original is not None:
                edge = await txn.peek(self._keys.edge_at(run.id, EdgeCode.OUTPUTS, found.original.id)) if run else None
                run = run if edge else None  # otherwise it only has the id of the original's run
                original = found.original
                if original.metrics or DETAILS_PROPERTY not in original.custom:  # or both read one logged model
                    (original,) = await VersionMetrics(self._backend).with_metrics([original], txn.revision)
                files = self._models.share_files(txn, original, edge.value.decode() if edge else "")
            else:
                files = await find_files(txn, found) if find_files else VersionFiles(found.files)
            storage = files.storage_location or found.storage_location
            details = mapping.VersionDetails(
                source=found.uri,
                storage_location="" if storage == found.uri else storage,
                run_id=found.run_id,
                run_link=redact_urls(run_link),
            )
            custom = mapping.details_property(details)
            shared = (
                await read_copied_dependencies(self._backend, found.original, txn.revision) if found.original else []
            )
            created = await self._models.write_version(txn, asset, files, logged=logged + shared, custom=custom)
            await self._backend.tags.write_first(txn, created.id, native_tags)
            if run is not None:
                await self._backend.writer.link(txn, "output", run.id, created.id, files.role)
            for identity in logged:
                await self._list_version(txn, identity, name, int(created.version))
            return created, details

        async with self._numbering:
            created, details = await self._models.transact("create model version", build)
        await self._backend.tags.write_others(created.id, native_tags)
        return mapping.to_version(name, created, details, native_tags)

    async def update(self, name: str, number: str, description: str | None) -> ModelVersion:
        """Set or remove the description."""
        tags = mapping.validate_model_tags((), description)
        await self._tag(name, number, {DESCRIPTION_TAG: tags.get(DESCRIPTION_TAG)}, now_ms())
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
        if archive_others and stage not in ACTIVE_STAGES:
            raise invalid(f"Existing versions can be archived only in the stages {' and '.join(ACTIVE_STAGES)}.")
        read = partial(self._read_for_update, name=name, number=number)
        await self._models.transition(read, stage, archive_others=archive_others)
        return await self._reader.version(name, number, self._db.newest_revision)

    async def delete(self, name: str, number: str) -> None:
        """Remove a version's aliases and purge it. Its number is never used again."""
        try:
            await self._models.delete_version(partial(self._read_for_update, name=name, number=number))
        except Referenced as error:
            users = ", ".join(error.by[:5])
            raise invalid(f"{name}@{number} cannot be deleted, because it is used by {users}.") from None

    async def _tag(self, name: str, number: str, tags: Mapping[str, str | None], time_ms: int | None) -> None:
        async def build(txn: TransactionBuilder) -> None:
            _, version = await self._read_for_update(txn, name, number)
            await self._registered.write_tags(txn, version.id, tags)
            if time_ms is not None:
                await self._backend.assets.rewrite(txn, version, update_time_ms=time_ms)

        await self._db.transact("tag", build, reading=True)

    async def _read_for_update(self, txn: TransactionBuilder, name: str, number: str) -> tuple[Asset, Artifact]:
        asset, version = await self._reader.find_version(name, number, txn.revision)
        return asset, await self._models.read_for_update(txn, asset, version)

    async def _list_version(self, txn: TransactionBuilder, logged: int, name: str, number: int) -> None:
        """Append a version to the tag of its logged model, unless that is full or not a list."""
        before = decode_tag(await txn.get(self._keys.tag(logged, mapping.VERSIONS_TAG)))
        with suppress(ValueError, TypeError, RecursionError):
            after = json.dumps(json.loads(before or "[]") + [{"name": name, "version": number}])  # noqa: RUF005 - checks the type
            if len(after) <= TAG_BYTES_MAX:
                self._backend.tags.write_tag(txn, logged, mapping.VERSIONS_TAG, before, after)

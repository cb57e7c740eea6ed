"""Import of registered models and prompts, without their versions.

A model whose name is taken is renamed, so its versions keep their numbers. MLflow identifies a model only by its name,
so one that it has renamed is recognized by its creation time.
"""

from __future__ import annotations

import itertools
import json
from contextlib import suppress
from typing import Any, Final

from synod.metadata.assets.renaming import RETIRED
from synod.metadata.assets.stages import stage_of
from synod.metadata.assets.versions import ASSET_NAME_BYTES_MAX
from synod.metadata.mlflow.api import MlflowError
from synod.metadata.mlflow.importer.baselines import Baselines, Merge, prefixed
from synod.metadata.mlflow.importer.copies.models import ModelCopyImporter
from synod.metadata.mlflow.importer.copies.recognition import OwnCopies
from synod.metadata.mlflow.importer.job import ImportJob, fingerprint, shorten
from synod.metadata.mlflow.importer.source import Row
from synod.metadata.model import (
    DESCRIPTION_TAG,
    MODEL_STAGE_TAG,
    PURGED,
    REGISTERED_MODEL_TYPE,
    AnyObject,
    Artifact,
    Asset,
    Context,
)
from synod.metadata.model.errors import Referenced
from synod.metadata.objects.tags import TAG_BYTES_MAX
from synod.metadata.storage.transaction import TransactionBuilder

LINKED_PROMPTS_TAG: Final = "mlflow.linkedPrompts"


class RegistryImporter:
    """Imports the model registry, and maps the names of models."""

    def __init__(self, job: ImportJob, baselines: Baselines, copies: OwnCopies, copied: ModelCopyImporter) -> None:
        self._copies, self._copied = copies, copied
        self.original_names: dict[str, str] = {}
        """The name here of each model that this store has exported, by its name in the source."""
        self._job, self._backend, self._keys = job, job.backend, job.keys
        self._baselines, self._registry = baselines, job.store.registry
        self._models: dict[str, AnyObject] = {}
        """The context of each model here, by its name in the source."""

    def context(self, name: str) -> AnyObject | None:
        """Return the context of a model of the source, or None if it is not imported."""
        return self._models.get(name)

    def name_here(self, name: str) -> str:
        """Return the name that a model of the source has here."""
        return self.original_names.get(name, name) if (here := self.context(name)) is None else here.name or ""

    def with_names(self, tags: dict[str, str], key: str = LINKED_PROMPTS_TAG) -> dict[str, str]:
        """Use the names that models have here in a tag that lists versions, by default those of prompts."""
        with suppress(KeyError, ValueError, TypeError, RecursionError):
            listed = json.loads(tags[key])
            if (renamed := [each | {"name": self.name_here(each["name"])} for each in listed]) != listed:
                return tags | {key: json.dumps(renamed)}
        return tags

    async def import_models(self) -> None:
        """Import the models. Deletions and renames come first, because they free names."""
        job = self._job
        known: dict[int, Row] = {}
        new: dict[int | None, list[Row]] = {}
        for row in job.source.scan("registered_models"):
            if (value := await job.read(self._origin(row))) is not None:
                known[int(value)] = row
            else:
                new.setdefault(row["creation_time"], []).append(row)
        rows = itertools.chain(known.values(), *new.values())
        if any(self._copies.original("registered_models", row["name"]) is None for row in rows):
            await self._backend.models.define_types()
        if known or new:
            await self._backend.renamer.finish()
        async for merge in self._baselines.imported("registered_models"):
            if not isinstance(here := await job.stored(int(merge.identity)), Context):
                continue
            if here.id not in known and len(new.get(here.create_time_ms, ())) == 1:
                (known[here.id],) = new.pop(here.create_time_ms)
                await job.record(self._origin(known[here.id]), b"%d" % here.id)
            if here.id not in known:
                await self._remove(here, merge)
            elif merge.is_outdated("name", here.name, known[here.id]["name"]):
                name = await self._free_name(known[here.id])  # temporary, if two have swapped theirs
                await merge.log({"name": name})
                await self._rename(here, name)
                job.count("names", updated=1)
        await job.each(itertools.chain(known.values(), *new.values()), self._import_model, width=1)

    def _origin(self, row: Row) -> bytes:
        return self._job.origin_key("model", str(row["name"]), row["creation_time"])

    async def _import_model(self, row: Row) -> None:
        job, given, origin = self._job, str(row["name"]), self._origin(row)
        if self._copies.original("registered_models", given) is not None:
            if (name := await self._copied.import_registered(row)) is not None:
                self.original_names[given] = name
            return
        here = await job.object_at(origin)
        if here is None and await job.read(origin) is not None:
            job.leave("registered_models", "models that were imported before and then deleted here")
            return
        if here is None and (here := await self._same_model(row)) is not None:
            await job.record(origin, b"%d" % here.id)
        job.count("models", added=here is None, there=here is not None)
        here = here or await self._create_model(row, origin)
        pairs = job.source.pairs("registered_model_tags", name=given)
        tags, record = self._copies.split_tags("registered_model_tags", pairs)
        tags |= description_tag(job, row)
        merge, ours = await self._baselines.load("registered_models", here.id), await self._fields(here)
        await merge.adopt(job.origin_key("tags", here.id), fingerprint(tags), prefixed("tags", tags))
        merge.rebase(record)
        if here.name != given and (merge.is_first or await self._free_name(row) != given):
            ours["name"] = given
        changes = await merge.begin(f"the model {here.name!r}", ours, {"name": given} | prefixed("tags", tags))
        if "name" in changes:
            here = await self._rename(here, given)
        await merge.write_tags(here.id, ours, changes)
        await merge.commit()
        if here.name != given:
            job.report.renamed.append(f"the model {given!r} is {here.name!r} here")
        self._models[given] = here
        job.imported("registered_models")

    async def _fields(self, here: AnyObject) -> dict[str, Any]:
        return {"name": here.name} | prefixed("tags", await self._job.metadata.tags(here))

    async def _rename(self, here: AnyObject, name: str) -> Context:
        """Rename a model without touching its update time."""

        async def plan(txn: TransactionBuilder) -> tuple[Asset, str]:
            txn.require_unchanged(self._keys.asset_name(name), 0)
            return await self._registry.models.read_for_update(txn, here.name or ""), name

        return await self._backend.models.rename("import", plan, here.update_time_ms)

    async def _remove(self, here: Context, merge: Merge) -> None:
        """Delete a model that MLflow has deleted, unless it got a tag, version, stage or alias here."""
        job, name = self._job, here.name or ""
        if RETIRED.search(name):  # an interrupted deletion
            await self._backend.renamer.finish()
            await job.metadata.delete(here)
            return
        asset = await self._backend.assets.asset(name)
        parts = {merge: await self._fields(here)}
        parts[await self._baselines.load("registered_model_aliases", here.id)] = await alias_fields(job, asset)
        for identity in await self._backend.models.stages(asset, await job.metadata.revision()):
            if isinstance(version := await job.stored(identity), Artifact) and version.state != PURGED:
                parts[await self._baselines.load("model_versions", identity)] = await version_fields(job, version)
        if merge.may_remove(f"the model {name!r}", changed=any(each.is_changed(ours) for each, ours in parts.items())):
            try:
                await self._registry.models.delete(name)
            except (MlflowError, Referenced) as error:
                job.conflict(f"the model {name!r} is not in the source, and stays: {error}")
                return
            await job.forget(job.origin_key("model", name, here.create_time_ms))
            for each in parts:
                await each.forget()
            job.count("models", removed=1)

    async def _same_model(self, row: Row) -> AnyObject | None:
        """Return the model if it came here another way, such as through an export."""
        typedef = await self._backend.types.learn_type("context", REGISTERED_MODEL_TYPE)
        named = await self._job.object_at(self._keys.name(typedef.number, str(row["name"])))
        return named if named is not None and named.create_time_ms == row["creation_time"] else None

    async def _free_name(self, row: Row) -> str:
        origin = self._origin(row)
        name = shorten(str(row["name"]), ASSET_NAME_BYTES_MAX)
        while not name.strip() or RETIRED.search(name) or await self._job.read(self._keys.asset_name(name)) is not None:
            name = f"{shorten(name, ASSET_NAME_BYTES_MAX - 8)}~{fingerprint(origin, name)[:6].decode()}"
        return name

    async def _create_model(self, row: Row, origin: bytes) -> Context:
        name, created_ms = await self._free_name(row), row["creation_time"] or 0
        fields = {"name": name, "create_time_ms": created_ms, "update_time_ms": row["last_updated_time"] or created_ms}

        async def create_asset(txn: TransactionBuilder) -> None:
            txn.require_unchanged(self._keys.asset_name(name), 0)
            await self._backend.assets.ensure_asset(txn, "model", name, await self._backend.db.serial())

        return await self._job.create(Context, REGISTERED_MODEL_TYPE, fields, origin, also=create_asset)


def description_tag(job: ImportJob, row: Row) -> dict[str, str]:
    """Return the tag that holds the description of a model or a version, if it has one."""
    if row["description"] is None:
        return {}
    text = str(row["description"])
    if len(text.encode()) > TAG_BYTES_MAX:
        job.conflict(f"a description of the model {row['name']!r} is too long, and was cut")
    return {DESCRIPTION_TAG: text.encode()[:TAG_BYTES_MAX].decode(errors="ignore")}


async def alias_fields(job: ImportJob, asset: Asset) -> dict[str, Any]:
    """Return the native id that each alias of a model names here."""
    aliases = await job.backend.aliases.aliases_of(asset.id, asset.name, await job.metadata.revision())
    return prefixed("aliases", aliases)


async def version_fields(job: ImportJob, version: Artifact) -> dict[str, Any]:
    """Return the stage and the tags that a version has here."""
    tags = await job.metadata.tags(version)
    return {"current_stage": stage_of(version, tags.pop(MODEL_STAGE_TAG, None))} | prefixed("tags", tags)

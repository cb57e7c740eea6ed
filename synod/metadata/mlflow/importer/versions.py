"""Import of the versions and aliases of models and prompts. A deleted version is purged, so its number stays taken."""

from __future__ import annotations

import re
from typing import Any, Final

from replica.text.asset_names import split_name
from synod.metadata.assets.stages import ACTIVE_STAGES, ARCHIVED_STAGE, NO_STAGE, STAGES
from synod.metadata.assets.versions import next_version
from synod.metadata.mlflow.api import MlflowError
from synod.metadata.mlflow.api.models import mapping
from synod.metadata.mlflow.importer.artifacts import ArtifactCopier
from synod.metadata.mlflow.importer.baselines import Baselines, Merge, prefixed, select
from synod.metadata.mlflow.importer.copies.fields import CopyMerges
from synod.metadata.mlflow.importer.copies.recognition import OwnCopies
from synod.metadata.mlflow.importer.copies.versions import VersionCopyImporter
from synod.metadata.mlflow.importer.job import ImportJob, fingerprint
from synod.metadata.mlflow.importer.moves import has_moved
from synod.metadata.mlflow.importer.registry import RegistryImporter, alias_fields, description_tag, version_fields
from synod.metadata.mlflow.importer.schema import DELETED_STAGE
from synod.metadata.mlflow.importer.source import Row, run_id_here
from synod.metadata.model import (
    ARCHIVED,
    MODEL_STAGE_TAG,
    PUBLISHED,
    PURGED,
    SCORING_PROPERTY,
    AnyObject,
    Artifact,
    Asset,
    Context,
    Version,
    asset_name_of,
)
from synod.metadata.model.errors import AlreadyExists
from synod.metadata.model.identifiers import MODEL_PREFIX, PROXY
from synod.metadata.model.redaction import redact_urls
from synod.metadata.objects.file_registry import MANIFEST
from synod.metadata.storage.pin_records import PointerName
from synod.metadata.storage.transaction import TransactionBuilder

GAP_MAX: Final = 1000
"""Missing version numbers that are filled with purged versions. After a larger gap, versions are renumbered."""

COPIES_MAX: Final = 16
"""The longest chain of copied versions that is followed to its files."""

_MODEL_ID: Final = re.compile(r"(?:^models:|/models)/(m-[0-9a-f]{32})(?:/|$)")
_VERSION_URI: Final = re.compile(r"models:/+([^/]+)/([0-9]{1,9})")


class VersionImporter:
    """Imports versions with their stages and tags, and aliases."""

    def __init__(
        self,
        job: ImportJob,
        baselines: Baselines,
        models: RegistryImporter,
        copier: ArtifactCopier,
        *,
        copies: OwnCopies,
        merges: CopyMerges,
    ) -> None:
        self._copies, self._merges = copies, merges
        self._copied = VersionCopyImporter(job, copies, merges, copier)
        self._job, self._backend, self._keys = job, job.backend, job.keys
        self._baselines, self._models, self._moves = baselines, models, copier.moves
        self._copier = copier
        self._registry = job.store.registry

    async def import_versions(self) -> None:
        """Import the versions and aliases of all models."""
        await self._job.each(self._job.source.scan("registered_models"), self._import_versions)

    async def _import_versions(self, model: Row) -> None:
        job, owner = self._job, {"name": model["name"]}
        given = str(model["name"])
        context, name = self._models.context(given), self._models.name_here(given)
        if context is None and given not in self._models.original_names:
            return
        formers: list[tuple[AnyObject, int]] = []
        tags = job.source.version_tags(given)
        rows = sorted(job.source.rows("model_versions", **owner), key=lambda each: each["version"])
        versions, rows, outliving = await self._copied.import_versions(name, rows, tags)
        for row in rows:
            here = versions[str(row["version"])] = await self._import_version(name, row, tags.get(row["version"], {}))
            former = await job.by_external_id(f"mlflow:model:{row['name']}/{row['version']}")
            if former is not None and former.create_time_ms == row["creation_time"]:
                formers.append((former, here.id))
        for former, _ in formers:
            for alias in await job.metadata.aliases(former):
                if split_name(alias).asset == model["name"]:
                    await job.metadata.alias(alias, None)
        await self._import_aliases(model, versions, outliving)
        for row in rows:
            if row["current_stage"] == DELETED_STAGE and versions[str(row["version"])].state != PURGED:
                await self._remove(name, versions[str(row["version"])], row)
        for former, current in formers:
            await job.replace_former(former, current)
        if context is not None:
            await self._touch(context, model)

    async def _touch(self, context: AnyObject, model: Row) -> None:
        job, time_ms = self._job, max(context.update_time_ms, model["last_updated_time"] or 0)
        if isinstance(stored := await job.stored(context.id), Context) and stored.update_time_ms != time_ms:
            await job.rewrite(stored, update_time_ms=time_ms)

    async def _import_version(self, name: str, row: Row, tags: dict[str, str]) -> Artifact:
        job = self._job
        asset = await self._backend.assets.asset(name)
        origin = job.origin_key("version", asset.id, row["version"], row["creation_time"])
        here = await job.object_at(origin) or await self._same_version(asset, row)
        details, files = await self._details(row)
        fresh = here is None
        job.count("artifacts", added=fresh, there=not fresh)
        if here is None:
            if row["version"] - next_version(asset, "schema").schema <= GAP_MAX:
                for _ in range(next_version(asset, "schema").schema, row["version"]):
                    await self._create_version(name, {"state": PURGED, "create_time_ms": 0}, None)
            here = await self._create_version(name, _artifact_fields(row, details, files), origin)
        assert isinstance(here, Artifact)
        if here.version != str(row["version"]):
            job.report.renamed.append(f"version {row['version']} of the model {row['name']!r} is {here.name} here")
        job.imported("model_versions")
        if here.state == PURGED or row["current_stage"] == DELETED_STAGE:
            job.leave("model_version_tags", "tags of deleted model versions", len(tags))
            if row["current_stage"] != DELETED_STAGE:
                job.conflict(f"the model version {here.name} keeps its own values of: current_stage")
            return here
        stored = mapping.details_of(here, mapping.VersionDetails) or details
        before, after = (each.storage_location or each.source for each in (stored, details))
        # A version that has moved to a directory of its own here may have got uploads, and has that as its location.
        follows_run = before.startswith("runs:") and after.startswith("runs:") and files not in {"", here.uri}
        if follows_run or has_moved(before, after, row["storage_location"] or row["source"]):
            custom = {name: value for name, value in here.custom.items() if name != MANIFEST}
            here = await job.rewrite(here, uri=files, digest="", custom=custom | mapping.details_property(details))
        await self._update(here, row, tags, fresh=fresh)
        if original := self._copies.original("runs", row["run_id"]):
            await job.link("output", original, here.id, "model")
        elif row["run_id"] and (run := await job.read(self._keys.external(run_id_here(row["run_id"])))) is not None:
            await job.link("output", int(run), here.id, "model")
        match = _MODEL_ID.search(str(row["source"]))
        if match and (logged := await job.read(self._keys.external(MODEL_PREFIX + match[1]))) is not None:
            await job.link("dependency", int(logged), here.id, "")
        await self._copier.record_manifest(here)
        return here

    async def _update(self, here: Artifact, row: Row, tags: dict[str, str], *, fresh: bool) -> None:
        """Apply the stage, tags and update time of a version."""
        job, stage = self._job, row["current_stage"] if row["current_stage"] in STAGES else NO_STAGE
        merge, ours = await self._baselines.load("model_versions", here.id), await version_fields(job, here)
        # No export has written to a version before its first import: MLflow has copied that record from another one.
        is_inherited = merge.is_first and self._copies.record(tags).exists
        tags, record = self._copies.split_tags("model_version_tags", tags)
        tags |= description_tag(job, row)
        theirs = {"current_stage": stage} | prefixed("tags", tags)
        await merge.adopt(job.origin_key("tags", here.id), fingerprint(tags | _stage(row)), theirs)
        merge.rebase(record)
        if is_inherited:
            merge.reset()
        if merge.is_first and not merge.content and ours["current_stage"] == NO_STAGE:
            await merge.log({"current_stage": NO_STAGE})  # a version is created without its stage
        stages = [PointerName.parse(asset_name_of(here), each) for each in (stage, ours["current_stage"])]
        if stage != ours["current_stage"] and await job.keeps_protected(stages, here):
            theirs["current_stage"] = ours["current_stage"]
        changes = await merge.begin(f"the model version {here.name}", ours, theirs)
        time_ms = row["last_updated_time"] or here.create_time_ms
        if merge.is_changed(ours | changes):
            time_ms = max(time_ms, here.update_time_ms)

        async def build(txn: TransactionBuilder) -> None:
            await self._backend.models.write_stages(txn, {here.id: stage}, time_ms)

        if "current_stage" in changes:
            await self._backend.db.transact("import", build, reading=True)
            job.count("stages", updated=not fresh)
        elif time_ms != here.update_time_ms:
            await job.rewrite(here, update_time_ms=time_ms)
        await merge.write_tags(here.id, ours, changes)
        await merge.commit()

    async def _remove(self, name: str, here: Artifact, row: Row) -> None:
        """Delete a version that MLflow has deleted, unless it was changed or is in use here."""
        job, merge = self._job, await self._baselines.load("model_versions", here.id)
        if merge.is_changed(await version_fields(job, here)) or await job.metadata.aliases(here):
            job.conflict(f"the model version {here.name} is deleted in the source, and stays because it differs here")
            return
        if await job.keeps_protected([], here):
            return
        try:
            await self._registry.versions.delete(name, here.version)
        except MlflowError as error:
            job.conflict(error.message)
            return
        if isinstance(purged := await job.stored(here.id), Artifact):
            await job.rewrite(purged, update_time_ms=row["last_updated_time"] or here.update_time_ms)
        await merge.forget()
        job.count("artifacts", removed=1)

    async def _same_version(self, asset: Asset, row: Row) -> AnyObject | None:
        found = await self._job.object_at(self._keys.version(asset.id, Version(row["version"], 0, 0)))
        return found if found is not None and found.create_time_ms == row["creation_time"] else None

    async def _create_version(self, name: str, fields: dict[str, Any], origin: bytes | None) -> Artifact:
        assets = self._backend.assets

        async def build(txn: TransactionBuilder) -> Artifact:
            published = await assets.add_version(txn, await self._registry.models.read_for_update(txn, name))
            custom = fields.get("custom", {})  # the importer is not the author
            if custom:  # a purged version has none
                custom = custom | {SCORING_PROPERTY: "open"}
            created = await assets.rewrite(txn, published, **{**fields, "custom": custom, "properties": custom})
            if created.state == PURGED:
                txn.put(self._keys.tombstone(created.id))
            if origin is not None:
                taken = AlreadyExists("another import of the same source is in progress")
                await txn.require_absent(origin, lambda _: taken)
                txn.put(origin, b"%d" % created.id)
            return created

        return await self._backend.db.transact("import", build, reading=True)

    async def _details(self, row: Row) -> tuple[mapping.VersionDetails, str]:
        """Return the details of a version, and the real location of its files."""
        source = str(row["source"] or "")
        storage = str(row["storage_location"] or source)
        for _ in range(COPIES_MAX):  # older schemas have no storage location
            match = _VERSION_URI.fullmatch(storage)
            original = match and self._job.source.first("model_versions", name=match[1], version=int(match[2]))
            if not original:
                break
            storage = str(original["storage_location"] or original["source"])
        if match := _VERSION_URI.fullmatch(source):
            source = f"models:/{self._models.name_here(match[1])}/{match[2]}"
        storage, files = await self._locate(self._moves.locate(storage), row["run_id"])
        source, storage, files = map(redact_urls, (source, storage, files))
        details = mapping.VersionDetails(
            source=source,
            storage_location="" if storage == source else storage,
            run_id=self._job.source.reference_to_run(row["run_id"]),
            run_link=row["run_link"],
            user_id=row["user_id"],
            status=row["status"] or "READY",
            status_message=row["status_message"],
        )
        return details, self._job.store.locations.to_native(files)

    async def _locate(self, uri: str, run_id: str | None) -> tuple[str, str]:
        """Return what MLflow's client downloads, and a URI of the files. Both follow files that have been copied."""
        source, store = self._job.source, self._job.store
        inner = None
        if uri.startswith("runs:/"):
            run_id, _, inner = uri.removeprefix("runs:").lstrip("/").partition("/")
        match = _MODEL_ID.search(uri)
        if located := await self._copied.locate_files(uri, match[1] if match else None, run_id, inner):
            return located, located
        try:
            if match and (row := source.first("logged_models", model_id=match[1])):
                old, inner = row["artifact_location"], "" if uri.startswith("models:") else None
                new = mapping.to_logged_info(await store.logged_models.resolve(match[1]), {}).artifact_uri
            elif run_id and (row := source.first("runs", run_uuid=run_id)):
                old, new = row["artifact_uri"], (await store.runs.info(run_id_here(run_id))).artifact_uri
                if inner and (
                    model := await store.logged_models.output_uri(await store.runs.resolve(run_id_here(run_id)), inner)
                ):
                    return uri, model
            else:
                return uri, uri
        except MlflowError:  # its owner was not imported
            return uri, uri
        if inner is not None:
            files = f"{new}/{inner}".rstrip("/")
            return uri if uri.startswith("runs:") else files, files
        plain, old = uri.removeprefix("file://"), self._moves.locate(old).removeprefix("file://")
        moved = new + plain.removeprefix(old) if new.startswith(PROXY) and f"{plain}/".startswith(f"{old}/") else uri
        return moved, moved

    async def _load_aliases(self, model: Row) -> Merge:
        """Return the merge of a model's aliases."""
        tags = self._job.source.pairs("registered_model_tags", name=model["name"])
        if (context := self._models.context(str(model["name"]))) is None:
            return (await self._merges.open(model["name"], tags, "aliases", model["creation_time"])).baseline
        merge = await self._baselines.load("registered_model_aliases", context.id)
        merge.rebase(self._copies.record(tags))
        return merge

    async def _import_aliases(self, model: Row, versions: dict[str, Artifact], outliving: set[int]) -> None:
        """Import aliases. MLflow deletes a version's with it, but the versions ``outliving`` their copies keep them."""
        job, table, name = self._job, "registered_model_aliases", self._models.name_here(str(model["name"]))
        if table not in job.source.tables:
            return
        ours = await alias_fields(job, await self._backend.assets.asset(name))
        theirs: dict[str, int | None] = {field: target for field, target in ours.items() if target in outliving}
        targets = {}
        for row in job.source.rows(table, name=model["name"]):
            field, target = f"aliases.{row['alias']}", versions.get(str(row["version"]))
            if target is None or target.state == PURGED:
                job.leave(table, "aliases of deleted model versions")
                theirs[field] = ours.get(field)
                continue
            try:
                mapping.validate_alias(name, str(row["alias"]), new=True)
                theirs[field] = targets[field] = target.id
            except MlflowError as error:
                job.leave(table, "aliases whose names cannot be used here")
                theirs[field] = ours.get(field)
                job.conflict(f"an alias of the model {name!r} is left out: {error.message}")
        for field in sorted({*ours, *theirs}):
            pointer = PointerName(name, field.removeprefix("aliases."))
            if theirs.get(field) != ours.get(field) and await job.keeps_protected([pointer]):
                theirs[field] = ours.get(field)
        merge = await self._load_aliases(model)
        skipped = {field for field, target in theirs.items() if target not in {None, targets.get(field)}}
        changes = await merge.begin(f"the model {name!r}", ours, theirs, skipped)
        for alias, identity in select("aliases", changes).items():
            current = ours.get(f"aliases.{alias}")
            await job.metadata.alias(f"{name}@{alias}", identity, if_current=current)
            job.count_change("aliases", current, identity)
        await merge.commit()
        imported = len(targets.items() & (ours | changes).items())
        job.count("aliases", there=len(targets.items() & ours.items()))
        job.imported(table, imported)
        job.leave(table, "aliases that point at something else here", len(targets) - imported)


def _artifact_fields(row: Row, details: mapping.VersionDetails, files: str) -> dict[str, Any]:
    created_ms = row["creation_time"] or 0
    times = {"create_time_ms": created_ms, "update_time_ms": row["last_updated_time"] or created_ms}
    if row["current_stage"] == DELETED_STAGE:
        return {**times, "state": PURGED}
    state = ARCHIVED if row["current_stage"] == ARCHIVED_STAGE else PUBLISHED
    return {**times, "state": state, "uri": files, "custom": mapping.details_property(details)}


def _stage(row: Row) -> dict[str, str]:
    return {MODEL_STAGE_TAG: row["current_stage"]} if row["current_stage"] in ACTIVE_STAGES else {}

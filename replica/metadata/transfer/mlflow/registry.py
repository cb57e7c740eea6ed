"""Import of registered models, with their versions and aliases.

A model whose name is taken is renamed, so its versions keep their numbers. A deleted version is imported as purged,
which keeps its number taken.
"""

from __future__ import annotations

import re
from typing import Any, Final

from msgspec.structs import replace

from replica.metadata.assets.renaming import RETIRED
from replica.metadata.assets.versions import next_version
from replica.metadata.mlflow import MlflowError
from replica.metadata.mlflow.mapping import MODEL_PREFIX, PROXY
from replica.metadata.mlflow.models import mapping
from replica.metadata.model import (
    ARCHIVED,
    PUBLISHED,
    PURGED,
    REGISTERED_MODEL_TYPE,
    AnyObject,
    Artifact,
    Asset,
    Context,
    Version,
)
from replica.metadata.objects.tags import TAG_BYTES_MAX
from replica.metadata.storage.transaction import TransactionBuilder
from replica.metadata.transfer.mlflow.job import ImportJob, concurrent_import, fingerprint, shorten
from replica.metadata.transfer.mlflow.source import Row, run_id_here

DELETED_STAGE: Final = "Deleted_Internal"

GAP_MAX: Final = 1000
"""Missing version numbers that are filled with purged versions. After a larger gap, versions are renumbered."""

COPIES_MAX: Final = 16
"""The longest chain of copied versions that is followed to its files."""

_MODEL_ID: Final = re.compile(r"(?:^models:|/models)/(m-[0-9a-f]{32})(?:/|$)")
_VERSION_URI: Final = re.compile(r"models:/+([^/]+)/([0-9]{1,9})")


class RegistryImporter:
    """Imports the model registry, and maps the names of models."""

    def __init__(self, job: ImportJob) -> None:
        self._job, self._backend, self._keys = job, job.backend, job.keys
        self._registry = job.store.registry
        self._names: dict[tuple[str | None, str], str] = {}
        """The name of each model here, by its workspace and name in the source."""

    def name_here(self, name: str, workspace: str | None = "default") -> str:
        """Return the name that a model of the source has here."""
        return self._names.get((workspace, name)) or self._names.get((None, name), name)

    async def import_models(self) -> None:
        """Import the models, without versions."""
        await self._job.each(self._job.source.scan("registered_models"), self._import_model, width=1)

    async def import_versions(self) -> None:
        """Import the versions and aliases of all models."""
        await self._job.each(self._job.source.scan("registered_models"), self._import_versions)

    async def _import_model(self, row: Row) -> None:
        job, given = self._job, str(row["name"])
        pairs = job.source.pairs("registered_model_tags", name=given, workspace=row["workspace"])
        if pairs.get(mapping.PROMPT_TAG, "").lower() == "true":
            job.leave("registered_models", "prompts")
            return
        await self._registry.models.prepare()
        origin = job.origin_key("model", given, row["creation_time"])
        here = await job.object_at(origin)
        if here is None and await job.read(origin) is not None:
            job.leave("registered_models", "models that were imported before and then deleted here")
            return
        here = here or await self._same_model(row)
        job.count("models", added=here is None, there=here is not None)
        here = here or await self._create_model(row, origin)
        tags = job.storable("registered_model_tags", pairs) | self._description(row)
        job.keep(f"the model {here.name!r}", await self._add_tags(here.id, tags))
        if here.name != given:
            job.report.renamed.append(f"the model {given!r} is {here.name!r} here")
        self._names[row["workspace"], given] = here.name or ""
        job.imported("registered_models")

    async def _same_model(self, row: Row) -> AnyObject | None:
        """Return the model if it came here another way, such as through an export."""
        typedef = await self._backend.types.learn_type("context", REGISTERED_MODEL_TYPE)
        named = await self._job.object_at(self._keys.name(typedef.number, str(row["name"])))
        return named if named is not None and named.create_time_ms == row["creation_time"] else None

    async def _create_model(self, row: Row, origin: bytes) -> Context:
        name = shorten(str(row["name"]), mapping.MODEL_NAME_BYTES_MAX)
        while not name.strip() or RETIRED.search(name) or await self._job.read(self._keys.asset_name(name)) is not None:
            name = f"{shorten(name, mapping.MODEL_NAME_BYTES_MAX - 8)}~{fingerprint(origin, name)[:6].decode()}"
        created_ms = row["creation_time"] or 0
        fields = {"name": name, "create_time_ms": created_ms, "update_time_ms": row["last_updated_time"] or created_ms}

        async def create_asset(txn: TransactionBuilder) -> None:
            txn.require_unchanged(self._keys.asset_name(name), 0)
            await self._backend.assets.ensure_asset(txn, "model", name, await self._backend.db.serial())

        return await self._job.create(Context, REGISTERED_MODEL_TYPE, fields, origin, also=create_asset)

    async def _add_tags(self, identity: int, tags: dict[str, str]) -> list[str]:
        """Like `ImportJob.add_tags`, but only once, so that a repeated import restores none that was removed here."""
        key, content = self._job.origin_key("tags", identity), fingerprint(tags)
        if not tags or await self._job.read(key) == content:
            return []
        differing = await self._job.add_tags(identity, tags)
        await self._job.record(key, content)
        return differing

    def _description(self, row: Row) -> dict[str, str]:
        if row["description"] is None:
            return {}
        text = str(row["description"])
        if len(text.encode()) > TAG_BYTES_MAX:
            self._job.conflict(f"a description of the model {row['name']!r} is too long, and was cut")
        return {mapping.DESCRIPTION_TAG: text.encode()[:TAG_BYTES_MAX].decode(errors="ignore")}

    async def _import_versions(self, model: Row) -> None:
        job, owner = self._job, {"name": model["name"], "workspace": model["workspace"]}
        name = self._names.get((model["workspace"], str(model["name"])))
        if name is None:
            return
        versions: dict[str, Artifact] = {}
        formers: list[tuple[AnyObject, int]] = []
        tags: dict[int, dict[str, str]] = {}
        for row in job.source.rows("model_version_tags", **owner):  # the table has no index by version
            tags.setdefault(row["version"], {})[str(row["key"])] = str(row["value"] or "")
        for row in sorted(job.source.rows("model_versions", **owner), key=lambda each: each["version"]):
            here = versions[str(row["version"])] = await self._import_version(name, row, tags.get(row["version"], {}))
            former = await job.by_external_id(f"mlflow:model:{row['name']}/{row['version']}")
            if former is not None and former.create_time_ms == row["creation_time"]:
                formers.append((former, here.id))
        for former, _ in formers:
            for alias in await job.metadata.aliases(former):
                if alias.rpartition("@")[0] == model["name"]:
                    await job.metadata.alias(alias, None)
        for row in job.source.rows("registered_model_aliases", **owner):
            await self._import_alias(name, row, versions.get(str(row["version"])))
        for former, current in formers:
            await job.replace_former(former, current)

    async def _import_version(self, name: str, row: Row, tags: dict[str, str]) -> Artifact:
        job = self._job
        asset = await self._backend.assets.asset(name)
        origin = job.origin_key("version", asset.id, row["version"], row["creation_time"])
        here = await job.object_at(origin) or await self._same_version(asset, row)
        details, files = await self._details(row)
        job.count("artifacts", added=here is None, there=here is not None)
        if here is None:
            if row["version"] - next_version(asset, "schema").schema <= GAP_MAX:
                for _ in range(next_version(asset, "schema").schema, row["version"]):
                    await self._create_version(name, {"state": PURGED, "create_time_ms": 0}, None)
            here = await self._create_version(name, _version_fields(row, details, files), origin)
        assert isinstance(here, Artifact)
        if here.version != str(row["version"]):
            job.report.renamed.append(f"version {row['version']} of the model {row['name']!r} is {here.name} here")
        job.imported("model_versions")
        if here.state == PURGED:
            job.leave("model_version_tags", "tags of deleted model versions", len(tags))
            job.keep(f"the model version {here.name}", current_stage=row["current_stage"] != DELETED_STAGE)
            return here
        if mapping.details_of(here, mapping.VersionDetails) != details and details.storage_location.startswith(PROXY):
            custom = here.custom | mapping.details_property(details)  # its files have been copied since
            here = await job.rewrite(here, uri=files, custom=custom)
        tags = job.storable("model_version_tags", tags) | self._description(row) | _stage(row)
        differing = [key for key in await self._add_tags(here.id, tags) if key != mapping.STAGE_TAG]
        (stage,) = await self._registry.reader.stages([here], await job.metadata.revision())
        staged = stage != (row["current_stage"] or mapping.NO_STAGE)
        job.keep(f"the model version {here.name}", differing, current_stage=staged)
        if row["run_id"] and (run := await job.read(self._keys.external(run_id_here(row["run_id"])))) is not None:
            await job.link("output", int(run), here.id, "model")
        match = _MODEL_ID.search(str(row["source"]))
        if match and (logged := await job.read(self._keys.external(MODEL_PREFIX + match[1]))) is not None:
            await job.link("dependency", int(logged), here.id, "")
        return here

    async def _same_version(self, asset: Asset, row: Row) -> AnyObject | None:
        found = await self._job.object_at(self._keys.version(asset.id, Version(row["version"], 0, 0)))
        return found if found is not None and found.create_time_ms == row["creation_time"] else None

    async def _create_version(self, name: str, fields: dict[str, Any], origin: bytes | None) -> Artifact:
        assets, writer = self._backend.assets, self._backend.writer
        type_name = await assets.version_type("model")

        async def build(txn: TransactionBuilder) -> Artifact:
            asset = await self._registry.models.read_for_update(txn, name)
            draft = await assets.write_draft(txn, type_name, asset, await self._backend.db.serial(), [], properties={})
            published = await assets.write_version(txn, draft, asset, "schema")
            created = replace(published, **fields, properties=fields.get("custom", {}))
            writer.write(txn, await self._backend.types.type_in(txn, "artifact", type_name), published, created)
            if created.state == PURGED:
                txn.put(self._keys.tombstone(created.id))
            if origin is not None:
                await txn.require_absent(origin, concurrent_import)
                txn.put(origin, b"%d" % created.id)
            return created

        return await self._backend.db.transact("import", build, reading=True)

    async def _details(self, row: Row) -> tuple[mapping.VersionDetails, str]:
        """Return the details of a version, and the real location of its files."""
        source = str(row["source"] or "")
        storage = str(row["storage_location"] or source)
        for _ in range(COPIES_MAX):  # older schemas have no storage location
            match = _VERSION_URI.fullmatch(storage)
            original = match and self._job.source.first(
                "model_versions", name=match[1], version=int(match[2]), workspace=row["workspace"]
            )
            if not original:
                break
            storage = str(original["storage_location"] or original["source"])
        if match := _VERSION_URI.fullmatch(source):
            source = f"models:/{self.name_here(match[1], row['workspace'])}/{match[2]}"
        storage, files = await self._locate(storage, row["run_id"])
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
        plain, old = uri.removeprefix("file://"), str(old).removeprefix("file://")
        moved = new + plain.removeprefix(old) if new.startswith(PROXY) and f"{plain}/".startswith(f"{old}/") else uri
        return moved, moved

    async def _import_alias(self, name: str, row: Row, target: Artifact | None) -> None:
        job, table = self._job, "registered_model_aliases"
        if target is None or target.state == PURGED:
            job.leave(table, "aliases of deleted model versions")
            return
        try:
            alias = mapping.validate_alias(name, str(row["alias"]), new=True)
        except MlflowError as error:
            job.leave(table, "aliases whose names cannot be used here")
            job.conflict(f"an alias of the model {name!r} is left out: {error.message}")
            return
        current = await job.read(self._keys.alias(alias))
        if current is not None and int(current) != target.id:
            job.leave(table, "aliases that point at something else here")
            job.conflict(f"the alias {alias!r} points elsewhere here, and stays")
            return
        if current is None:
            await job.metadata.alias(alias, target, if_current=None)
        job.count("aliases", added=current is None, there=current is not None)
        job.imported(table)


def _version_fields(row: Row, details: mapping.VersionDetails, files: str) -> dict[str, Any]:
    created_ms = row["creation_time"] or 0
    times = {"create_time_ms": created_ms, "update_time_ms": row["last_updated_time"] or created_ms}
    if row["current_stage"] == DELETED_STAGE:
        return {**times, "state": PURGED}
    state = ARCHIVED if row["current_stage"] == mapping.ARCHIVED_STAGE else PUBLISHED
    return {**times, "state": state, "uri": files, "custom": mapping.details_property(details)}


def _stage(row: Row) -> dict[str, str]:
    return {mapping.STAGE_TAG: row["current_stage"]} if row["current_stage"] in mapping.ACTIVE_STAGES else {}

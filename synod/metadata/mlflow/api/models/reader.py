"""Reads of registered models, versions and aliases. Each call reads one revision."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from msgspec.structs import replace

from synod.metadata.assets.models import ModelHead
from synod.metadata.assets.references import LATEST
from synod.metadata.assets.stages import ACTIVE_STAGES, STAGES
from synod.metadata.backend import Backend
from synod.metadata.mlflow.api.entities import Metric, json_number
from synod.metadata.mlflow.api.errors import invalid, not_found
from synod.metadata.mlflow.api.models import mapping
from synod.metadata.mlflow.api.models.entities import Alias, ModelVersion, RegisteredModel
from synod.metadata.mlflow.api.models.mapping import VersionDetails
from synod.metadata.mlflow.api.models.run_models import RunModel, find_run_model, has_files_at
from synod.metadata.model import (
    ARCHIVED,
    DESCRIPTION_TAG,
    MODEL_TYPE,
    PUBLISHED,
    Artifact,
    Asset,
    Execution,
    is_deleted,
)
from synod.metadata.model.homes import choose_home
from synod.metadata.model.identifiers import MODEL_PREFIX
from synod.metadata.runs.lifecycle.experiments import read_experiments_of_all
from synod.metadata.runs.scores.version_metrics import VersionMetrics
from synod.metadata.storage.file_paths import PINNED, is_pinned, parse_path
from synod.metadata.storage.keys import EdgeCode
from synod.metadata.storage.pin_records import PointerName
from synod.metadata.uploads.locations import Locations


class RegistryReader:
    """Reads the model registry."""

    def __init__(self, backend: Backend, locations: Locations) -> None:
        self._backend, self._db, self._keys = backend, backend.db, backend.keys
        self.locations = locations
        self._models, self._assets = backend.models, backend.assets
        self._pins, self._scores = backend.db.pins, VersionMetrics(backend)

    async def model(self, name: str, at: int | None = None) -> RegisteredModel:
        """Return a registered model. Raises `MlflowError`."""
        revision = await self._db.at(at)
        (head,) = await self._models.heads([await self.asset(name, revision)], revision)
        return await self.describe_model(head, revision)

    async def latest_versions(self, name: str, stages: Sequence[str] = (), at: int | None = None) -> list[ModelVersion]:
        """Return the newest version in each of the stages, by default all. Raises `MlflowError`."""
        revision = await self._db.at(at)
        asset = await self.asset(name, revision)
        wanted = {mapping.parse_stage(each) for each in stages or STAGES}
        current = await self._models.stages(asset, revision)
        latest = await self._models.newest_in_stages(asset, current, wanted, revision)
        return await self._with_aliases(asset, latest, revision)

    async def version(self, name: str, number: str, at: int | None = None) -> ModelVersion:
        """Return a version. Raises `MlflowError`."""
        revision = await self._db.at(at)
        asset, version = await self.find_version(name, number, revision)
        return (await self._with_aliases(asset, [version], revision))[0]

    async def scored_version(self, name: str, number: str) -> ModelVersion:
        """Like `version`, with its metrics."""
        revision = await self._db.revision()
        asset, version = await self.find_version(name, number, revision)
        (found,), (scored,) = await asyncio.gather(
            self._with_aliases(asset, [version], revision), self._scores.with_metrics([version], revision)
        )
        metrics = [
            Metric(key, json_number(value), scored.create_time_ms, scored.step) for key, value in scored.metrics.items()
        ]
        return replace(found, model_metrics=metrics)

    async def version_by_alias(self, name: str, alias: str, at: int | None = None) -> ModelVersion:
        """Return the version that an alias, or ``latest``, points at. Raises `MlflowError`."""
        mapping.validate_alias(name, alias)
        revision = await self._db.at(at)
        if pin := await self._pins.pin(PointerName(name, alias), revision):
            if pin.target is None:
                raise invalid(f"Registered model alias {alias} not found.")
            return await self.version(name, pin.members[-1].version, revision)
        asset, ids = await asyncio.gather(
            self.asset(name, revision), self._backend.reader.ids_at([self._keys.alias(f"{name}@{alias}")], revision)
        )
        found = [each for each in await self._models.live_versions(ids, revision) if each.asset == asset.id]
        if not found and alias.lower() == LATEST:  # the native API can set an alias such as "Latest"
            newest = await self._models.newest(asset, revision)
            if newest is None:
                raise not_found(f"Latest version not found for model {name}.")
            found = [newest]
        if not found:
            raise invalid(f"Registered model alias {alias} not found.")
        return (await self._with_aliases(asset, found, revision))[0]

    async def download_uri(self, name: str, number: str) -> str:
        """Return the URI of a version's files. Raises `MlflowError`."""
        revision = await self._db.revision()
        return await self.location((await self.find_version(name, number, revision))[1], revision)

    async def location(self, version: Artifact, revision: int) -> str:
        """Return the URI that a version records for MLflow's clients."""
        details = await self.details(version, revision)
        uri = details.storage_location or details.source
        if uri.startswith("runs:/") and (path := parse_path(version.uri)):
            # The client would ask the run for its directory. It may have been deleted, and another may have its id.
            run = await self._db.get_key(self._keys.external(uri.split("/")[1]), revision)
            if run is None or not await self.is_output(version, int(run.value), revision):
                return self.locations.to_mlflow(version.uri)
            is_logged_model = path.kind == "mlflow" and not path.is_in_run_directory
            if is_logged_model and not await self._is_beside_run(path.name, int(run.value), revision):
                return self.locations.to_mlflow(version.uri)
        return uri

    async def _is_beside_run(self, model_id: str, run: int, revision: int) -> bool:
        """Return True if a search of a run's experiment finds a logged model, which is how the client looks for it."""
        reader = self._backend.reader
        ids = await reader.ids_at([self._keys.external(MODEL_PREFIX + model_id)], revision)
        for model in filter(None, await reader.read_stored(ids, revision)):
            experiments = await read_experiments_of_all(self._backend, [run, model.id], revision)
            home = choose_home(experiments[run])
            return home is not None and home in experiments[model.id] and not (is_deleted(home) or is_deleted(model))
        return False

    async def output_at(self, run: Execution, uri: str, revision: int) -> Artifact | None:
        """Return a version of a run whose files MLflow's clients download from a URI."""
        outputs = await self._backend.reader.neighbours(run, EdgeCode.OUTPUTS, revision, Artifact)
        for each in await self._pins.with_copies(outputs, revision) if is_pinned(uri) else outputs:
            is_version = each.type == MODEL_TYPE and each.state in {PUBLISHED, ARCHIVED}
            if is_version and self.locations.to_mlflow(each.uri) == uri:
                return each
        return None

    async def native_output(self, run: Execution, path: str, revision: int) -> RunModel | None:
        """Return the version from the native `log_model` that holds ``runs:/RUN/PATH``, unless files have its name."""
        found = await find_run_model(self._backend, run.id, path, revision)
        if found is None or not found.artifact.asset or await has_files_at(self._backend, run.id, found.name, revision):
            return None
        return found

    async def is_output(self, version: Artifact, run: int, revision: int) -> bool:
        """Return True if a version was registered from a run."""
        return await self._db.get_key(self._keys.edge_at(run, EdgeCode.OUTPUTS, version.id), revision) is not None

    async def asset(self, name: str, revision: int) -> Asset:
        """Return the asset of a registered model. Raises `MlflowError`."""
        if (asset := await self._models.find(mapping.validate_model_name(name), revision)) is None:
            mapping.validate_new_model_name(name)  # a native name may be one that MLflow rejects
            raise not_found(f"Registered Model with name={name} not found")
        return asset

    async def find_version(self, name: str, number: str, revision: int) -> tuple[Asset, Artifact]:
        """Return a version that is not deleted, as it was pinned if it is, with its asset. Raises `MlflowError`."""
        asset = await self._models.find(mapping.validate_model_name(name), revision)
        if asset is None:
            mapping.validate_new_model_name(name)
        parsed = str(mapping.parse_version(number))
        if asset is not None and (version := await self._models.find_version(asset, parsed, revision)):
            return asset, version
        raise not_found(f"Model Version (name={name}, version={number}) not found")

    async def describe_model(self, head: ModelHead, revision: int) -> RegisteredModel:
        """Return MLflow's view of a model."""
        asset = head.asset
        stages, aliases = await asyncio.gather(
            self._models.stages(asset, revision), self._backend.aliases.aliases_of(asset.id, asset.name, revision)
        )
        numbers = {
            target: str(entry.number) for target in aliases.values() if (entry := stages.get(target)) and entry.stage
        }
        for pin in await self._pins.pins(revision, asset.name):
            numbers |= {member.id: member.version for member in pin.members}
        latest = await self._models.newest_in_stages(asset, stages, STAGES, revision)
        return RegisteredModel(
            name=asset.name,
            creation_timestamp=head.context.create_time_ms
            if head.context
            else await self._models.created_ms(asset, revision),
            last_updated_timestamp=head.updated_ms,
            description=head.tags.get(DESCRIPTION_TAG) or None,
            latest_versions=await self.describe_versions([(asset.name, each) for each in latest], revision),
            tags=mapping.visible_tags(head.tags),
            aliases=[Alias(alias, numbers[target]) for alias, target in aliases.items() if target in numbers],
        )

    async def describe_versions(self, versions: Sequence[tuple[str, Artifact]], revision: int) -> list[ModelVersion]:
        """Return MLflow's view of versions, given with their models' names. As in its lists, aliases are omitted."""
        artifacts = await self._pins.with_copies([each for _, each in versions], revision)
        tags = await self._backend.tags.tags_at([each.id for each in artifacts], revision)
        as_listed = [replace(each, name=f"{name}@{each.version}") for name, each in versions]
        await self._pins.correct_tags(as_listed, tags, revision)
        details = await self.details_of_all(artifacts, revision)
        return [
            mapping.to_version(name, each, own, tags[each.id])
            for (name, _), each, own in zip(versions, artifacts, details, strict=True)
        ]

    async def refresh_pinned(self, cached: dict[int, ModelVersion], revision: int) -> list[ModelVersion]:
        """Describe again the versions that depend on pins, whose changes the derived index does not follow."""
        if await self._pins.policy(revision) is None:
            return list(cached.values())
        pinned = await self._pins.version_ids(revision)
        ids = [
            identity
            for identity, version in cached.items()
            if identity in pinned or PINNED in version.source or version.current_stage in ACTIVE_STAGES
        ]
        versions = [each for each in await self._assets.artifacts(ids, revision) if each.id in cached]
        described = await self.describe_versions([(cached[each.id].name, each) for each in versions], revision)
        refreshed = {version.id: entity for version, entity in zip(versions, described, strict=True)}
        return list((cached | refreshed).values())

    async def details(self, version: Artifact, revision: int) -> VersionDetails:
        """Return the source and the run of a version. Those of a native one follow from its URI and its lineage."""
        return (await self.details_of_all([version], revision))[0]

    async def details_of_all(self, versions: Sequence[Artifact], revision: int) -> list[VersionDetails]:
        """Like `details`, for many versions."""
        reader, stored = self._backend.reader, [mapping.details_of(each, VersionDetails) for each in versions]
        native = [each.id for each, own in zip(versions, stored, strict=True) if own is None]
        producers = await reader.neighbour_ids(native, EdgeCode.PRODUCERS, revision)
        runs = await reader.read_stored({run for own in producers.values() for run in own}, revision)
        run_ids = {each.id: each.mlflow_id for each in runs if isinstance(each, Execution)}

        def complete(version: Artifact, own: VersionDetails | None) -> VersionDetails:
            if own is None:
                run_id = next((run_ids[run] for run in producers[version.id] if run in run_ids), None)
                return VersionDetails(source=self.locations.to_mlflow(version.uri), run_id=run_id)
            if is_pinned(version.uri):  # deployment tools download from the source
                return replace(own, source=self.locations.to_mlflow(version.uri), storage_location="")
            return own

        return list(map(complete, versions, stored))

    async def _with_aliases(self, asset: Asset, versions: Sequence[Artifact], revision: int) -> list[ModelVersion]:
        described, aliases = await asyncio.gather(
            self.describe_versions([(asset.name, version) for version in versions], revision),
            self._backend.aliases.words_at(asset.name, [version.id for version in versions], revision),
        )
        for entity, version in zip(described, versions, strict=True):
            entity.aliases.extend(word for word, target in aliases.items() if target == version.id)
        return described

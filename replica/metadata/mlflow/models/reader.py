"""Reads of registered models, versions and aliases. Each call reads one revision."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping, Sequence

import msgspec

from replica.kv.operations import prefix_end
from replica.metadata.assets.renaming import RETIRED
from replica.metadata.assets.versions import LATEST, VERSIONS_PER_READ
from replica.metadata.backend import Backend
from replica.metadata.errors import NotFound
from replica.metadata.identifiers import mlflow_run_id
from replica.metadata.mlflow.errors import MlflowError, invalid, not_found
from replica.metadata.mlflow.listing_cache import ListingCache
from replica.metadata.mlflow.models import mapping
from replica.metadata.mlflow.models.entities import Alias, ModelVersion, RegisteredModel
from replica.metadata.mlflow.models.locations import Locations
from replica.metadata.mlflow.models.mapping import VersionDetails
from replica.metadata.mlflow.models.stages import StageListing, VersionStage
from replica.metadata.model import PURGED, REGISTERED_MODEL_TYPE, Artifact, Asset, Context, Execution, Version
from replica.metadata.objects.tags import decode_tag
from replica.metadata.storage.file_paths import parse_path
from replica.metadata.storage.keys import ALIAS, EdgeCode


class ModelHead(msgspec.Struct, frozen=True):
    """What filters and sorts a registered model."""

    asset: Asset
    context: Context | None
    updated_ms: int
    tags: dict[str, str]


class RegistryReader:
    """Reads the model registry."""

    def __init__(self, backend: Backend, locations: Locations) -> None:
        self._backend, self._db, self._keys = backend, backend.db, backend.keys
        self._locations = locations
        self._stages = ListingCache[VersionStage]()

    async def model(self, name: str, at: int | None = None) -> RegisteredModel:
        """Return a registered model. Raises `MlflowError`."""
        revision = await self._db.at(at)
        (head,) = await self.heads([await self.asset(name, revision)], revision)
        return await self.describe_model(head, revision)

    async def latest_versions(self, name: str, stages: Sequence[str] = (), at: int | None = None) -> list[ModelVersion]:
        """Return the newest version in each of the stages, by default all. Raises `MlflowError`."""
        revision = await self._db.at(at)
        asset = await self.asset(name, revision)
        wanted = {mapping.parse_stage(each) for each in stages or mapping.STAGES}
        latest = await self._latest(await self.version_stages(asset, revision), wanted, revision)
        return await self._with_aliases(asset, latest, revision)

    async def version(self, name: str, number: str, at: int | None = None) -> ModelVersion:
        """Return a version. Raises `MlflowError`."""
        revision = await self._db.at(at)
        asset, version = await self.find_version(name, number, revision)
        return (await self._with_aliases(asset, [version], revision))[0]

    async def version_by_alias(self, name: str, alias: str, at: int | None = None) -> ModelVersion:
        """Return the version that an alias, or ``latest``, points at. Raises `MlflowError`."""
        mapping.validate_alias(name, alias)
        revision = await self._db.at(at)
        asset, ids = await asyncio.gather(
            self.asset(name, revision), self._backend.reader.ids_at([self._keys.alias(f"{name}@{alias}")], revision)
        )
        if alias.lower() == LATEST:
            if not (found := await self._newest(asset, revision)):
                raise not_found(f"Latest version not found for model {name}.")
        elif not (found := [each for each in await self._artifacts(list(ids), revision) if each.asset == asset.id]):
            raise invalid(f"Registered model alias {alias} not found.")
        return (await self._with_aliases(asset, found, revision))[0]

    async def download_uri(self, name: str, number: str) -> str:
        """Return the URI of a version's files. Raises `MlflowError`."""
        revision = await self._db.revision()
        _, version = await self.find_version(name, number, revision)
        details = await self.details(version, revision)
        uri = details.storage_location or details.source
        if uri.startswith("runs:/") and version.uri:
            # The client would ask the run for its directory, and the run may have been deleted for good.
            run = await self._db.get_key(self._db.keys.external(uri.split("/")[1]), revision)
            if run is None and parse_path(version.uri):
                return self._locations.to_mlflow(version.uri)
        return uri

    async def asset(self, name: str, revision: int) -> Asset:
        """Return the asset of a registered model. Raises `MlflowError`."""
        if (asset := await self.find_asset(mapping.validate_model_name(name), revision)) is None:
            mapping.validate_new_model_name(name)  # a native name may be one that MLflow rejects
            raise not_found(f"Registered Model with name={name} not found")
        return asset

    async def find_asset(self, name: str, revision: int) -> Asset | None:
        """Return the asset of a registered model, or None."""
        try:
            asset = await self._backend.assets.asset(name, at=revision)
        except NotFound:
            return None
        return asset if is_registered(asset) else None

    async def find_version(self, name: str, number: str, revision: int) -> tuple[Asset, Artifact]:
        """Return a version that is not deleted, with its asset. Raises `MlflowError`."""
        asset = await self.find_asset(mapping.validate_model_name(name), revision)
        if asset is None:
            mapping.validate_new_model_name(name)
        parsed = mapping.parse_version(number)
        if asset is not None and 0 < parsed <= mapping.VERSION_MAX:
            ids = await self._backend.reader.ids_at([self._keys.version(asset.id, Version(parsed, 0, 0))], revision)
            for found in await self._artifacts(list(ids), revision):
                return asset, found
        raise missing_version(name, number)

    async def versions(self, asset: Asset, revision: int) -> list[Artifact]:
        """Return the versions that are not deleted, oldest first."""
        items = await self._db.read_prefix(self._keys.version_list(asset.id), revision)
        return await self._artifacts([int(item.value) for item in items], revision)

    async def heads(self, assets: Sequence[Asset], revision: int) -> list[ModelHead]:
        """Read the contexts and tags of models."""
        reader = self._backend.reader
        typedef = await self._backend.types.find_type("context", REGISTERED_MODEL_TYPE, revision)
        ids = await reader.ids_by_name([typedef] if typedef else [], [asset.name for asset in assets], revision)
        stored, tags, last_versions = await asyncio.gather(
            reader.read_stored(ids, revision),
            self._backend.tags.tags_at(list(ids), revision),
            reader.read_stored([asset.last_id for asset in assets], revision),
        )
        contexts = {context.name: context for context in stored if isinstance(context, Context)}
        found = []
        for asset, last in zip(assets, last_versions, strict=True):
            context = contexts.get(asset.name)
            updated_ms = max(last.create_time_ms if last else 0, context.update_time_ms if context else 0)
            found.append(ModelHead(asset, context, updated_ms, tags[context.id] if context else {}))
        return found

    async def describe_model(self, head: ModelHead, revision: int) -> RegisteredModel:
        """Return MLflow's view of a model."""
        asset = head.asset
        stages, aliases = await asyncio.gather(
            self.version_stages(asset, revision), self._backend.assets.aliases_of(asset.id, asset.name, revision)
        )
        numbers = {
            target: str(entry.number) for target in aliases.values() if (entry := stages.get(target)) and entry.stage
        }
        latest = await self._latest(stages, mapping.STAGES, revision)
        return RegisteredModel(
            name=asset.name,
            creation_timestamp=head.context.create_time_ms if head.context else await self.created_ms(asset, revision),
            last_updated_timestamp=head.updated_ms,
            description=head.tags.get(mapping.DESCRIPTION_TAG) or None,
            latest_versions=await self.describe_versions([(asset.name, each) for each in latest], revision),
            tags=mapping.visible_tags(head.tags),
            aliases=[Alias(alias, numbers[target]) for alias, target in aliases.items() if target in numbers],
        )

    async def created_ms(self, asset: Asset, revision: int) -> int:
        """Return the creation time of a model's first version, or 0."""
        ids = await self._backend.reader.ids_at([self._keys.version(asset.id, Version(1, 0, 0))], revision)
        return next((each.create_time_ms for each in await self._backend.reader.read_stored(ids, revision) if each), 0)

    async def describe_versions(self, versions: Sequence[tuple[str, Artifact]], revision: int) -> list[ModelVersion]:
        """Return MLflow's view of versions, given with their models' names. As in its lists, aliases are omitted."""
        tags = await self._backend.tags.tags_at([each.id for _, each in versions], revision)
        return [
            mapping.to_version(name, each, await self.details(each, revision), tags[each.id]) for name, each in versions
        ]

    async def details(self, version: Artifact, revision: int) -> VersionDetails:
        """Return the source and the run of a version. Those of a native one follow from its URI and its lineage."""
        if (stored := mapping.details_of(version, VersionDetails)) is not None:
            return stored
        runs = await self._backend.reader.neighbours(version, EdgeCode.PRODUCERS, revision, Execution)
        return VersionDetails(
            source=self._locations.to_mlflow(version.uri), run_id=mlflow_run_id(runs[0]) if runs else None
        )

    async def stages(self, versions: Sequence[Artifact], revision: int) -> list[str]:
        """Return the stage of each version."""
        items = await self._db.fetch_all([self._keys.tag(each.id, mapping.STAGE_TAG) for each in versions], revision)
        return [mapping.stage_of(each, decode_tag(item)) for each, item in zip(versions, items, strict=True)]

    async def version_stages(self, asset: Asset, revision: int) -> Mapping[int, VersionStage]:
        """Return the number and the stage of a model's versions, by id."""
        return await self._stages.read(StageListing(self._backend, asset), revision) if asset.last_id else {}

    async def _latest(
        self, stages: Mapping[int, VersionStage], wanted: Collection[str], revision: int
    ) -> list[Artifact]:
        """Read the newest version in each of the wanted stages."""
        newest = {stages[identity].stage: identity for identity in sorted(stages, key=stages.__getitem__)}
        return await self._artifacts([identity for stage, identity in newest.items() if stage in wanted], revision)

    async def _newest(self, asset: Asset, revision: int) -> list[Artifact]:
        """Read the newest version that is not deleted, if there is one."""
        if last := await self._artifacts([asset.last_id], revision):
            return last
        prefix = self._keys.version_list(asset.id)
        async for page in self._db.scan(prefix, prefix_end(prefix), revision, reverse=True, page=VERSIONS_PER_READ):
            if versions := await self._artifacts([int(item.value) for item in page], revision):
                return versions[:1]
        return []

    async def _with_aliases(self, asset: Asset, versions: Sequence[Artifact], revision: int) -> list[ModelVersion]:
        described, references = await asyncio.gather(
            self.describe_versions([(asset.name, version) for version in versions], revision),
            self._db.fetch_prefixes([self._keys.edges_of(version.id, ALIAS) for version in versions], revision),
        )
        for version, items in zip(described, references, strict=True):
            aliases = (item.value.decode().rpartition("@") for item in items)
            version.aliases.extend(sorted(word for owner, _, word in aliases if owner == asset.name))
        return described

    async def _artifacts(self, ids: Sequence[int], revision: int) -> list[Artifact]:
        found = await self._backend.reader.read_stored(ids, revision)
        return [each for each in found if isinstance(each, Artifact) and each.state != PURGED]


def is_registered(asset: Asset) -> bool:
    """Return True if an asset is a model that has not been deleted."""
    return asset.kind == "model" and RETIRED.search(asset.name) is None


def missing_version(name: str, number: str) -> MlflowError:
    """Return the error for a version that does not exist or was deleted."""
    return not_found(f"Model Version (name={name}, version={number}) not found")

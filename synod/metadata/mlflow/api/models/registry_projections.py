"""What the derived index holds of the model registry for MLflow's API: the fields of a search."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from operator import attrgetter
from typing import Final

from synod.metadata.assets.models import ModelHead, is_registered
from synod.metadata.assets.renaming import RETIRED
from synod.metadata.backend import Backend
from synod.metadata.index.definitions import Aspect, Cell, Projection
from synod.metadata.mlflow.api.models.entities import ModelVersion
from synod.metadata.mlflow.api.models.mapping import VersionDetails, details_of
from synod.metadata.mlflow.api.models.reader import RegistryReader
from synod.metadata.model import PROMPT_TAG, REGISTERED_MODEL_TYPE, Artifact, asset_name_of
from synod.metadata.query.indexed_models import IndexedModels
from synod.metadata.query.syntax import Field
from synod.metadata.storage.keys import EdgeCode, trailing_id

KIND: Final = Field("", "kind")
"""`PROMPT` or ``model``; None for what MLflow does not list, such as a draft or what has been deleted."""

PROMPT: Final = "prompt"

_VERSION_TIMES: Final = {"creation_timestamp": "create_time_ms", "last_updated_timestamp": "update_time_ms"}


class RegistryProjections:
    """Defines the projections, and reads their values from the store.

    The name of a version contains that of its model, so no value depends on the asset, which each new version rewrites.
    """

    def __init__(self, backend: Backend, reader: RegistryReader, indexed: IndexedModels) -> None:
        self._backend, self._db, self._keys = backend, backend.db, backend.keys
        self._reader, self._indexed = reader, indexed

    async def of_model(self, field: Field, revision: int) -> Projection:
        """Return the projection of `KIND`, an attribute or a tag, for a view at this revision."""
        if field == Field("attribute", "name"):
            return self._indexed.name
        typedef = await self._backend.types.find_type("context", REGISTERED_MODEL_TYPE, revision)
        number = typedef.number if typedef else 0
        return Projection(f"model {number} {field}", (Aspect.OBJECT,), partial(self._load_heads, field, number))

    async def read_renamed(self, revision: int) -> dict[int, str]:
        """Return the new name of each asset whose versions may still have the old one."""
        markers = await self._db.read_prefix(self._keys.renamings, revision, keys_only=True)
        assets = await self._backend.assets.read_assets([trailing_id(item.key) for item in markers], revision)
        return {each.id: each.name for each in assets}

    def of_version(self, field: Field, renamed: Mapping[int, str]) -> Projection:
        """Return the projection of `KIND`, an attribute or a tag. ``renamed`` is from the view's revision."""
        name = f"version {field}"
        if field == KIND:
            return Projection(f"{name} {renamed}", (Aspect.OBJECT, Aspect.TAGS), partial(self._load_kinds, renamed))
        if field.entity == "tag":
            return Projection(name, (Aspect.TAGS,), partial(self._backend.tags.read_tag, field.key))
        if field.key == "name":
            return Projection(f"{name} {renamed}", (Aspect.OBJECT,), partial(self._load_names, renamed))
        if field.key == "version_number":
            return self._indexed.version_number
        if field.key in _VERSION_TIMES:
            return self._indexed.version_attribute(field.key, attrgetter(_VERSION_TIMES[field.key]))
        load = partial(self._load_details, field.key)
        return Projection(f"{name} {self._reader.locations.root}", (Aspect.OBJECT, Aspect.EDGES), load)

    def version(self, renamed: Mapping[int, str]) -> Projection:
        """Return the projection of whole versions, for those of a page."""
        name, aspects = f"version {renamed} {self._reader.locations.root}", (Aspect.OBJECT, Aspect.TAGS, Aspect.EDGES)
        return Projection(name, aspects, partial(self._load_versions, renamed), ModelVersion)

    async def _load_versions(self, renamed: Mapping[int, str], ids: Sequence[int], revision: int) -> list[Cell]:
        versions = await self._backend.assets.artifacts(ids, revision)
        named = [(renamed.get(each.asset, asset_name_of(each)), each) for each in versions]
        described = await self._reader.describe_versions(named, revision)
        depends = await self._read_producers(versions, revision)
        return [Cell(own, depends=depends.get(each.id, ())) for each, own in zip(versions, described, strict=True)]

    async def _read_producers(self, versions: Sequence[Artifact], revision: int) -> dict[int, list[tuple[int, Aspect]]]:
        """Return the objects from which the run of each native version follows."""
        native = [each.id for each in versions if details_of(each, VersionDetails) is None]
        producers = await self._backend.reader.neighbour_ids(native, EdgeCode.PRODUCERS, revision)
        return {identity: [(run, Aspect.OBJECT) for run in runs] for identity, runs in producers.items()}

    async def _load_heads(self, field: Field, number: int, ids: Sequence[int], revision: int) -> list[Cell | None]:
        def to_cell(head: ModelHead) -> Cell:
            # A model may get its context late, and is joined to it only by name.
            depends: list[tuple[int | str, Aspect]] = [(self._keys.name(number, head.asset.name).hex(), Aspect.OBJECT)]
            if head.context is not None:
                depends += [(head.context.id, Aspect.OBJECT), (head.context.id, Aspect.TAGS)]
            if field == KIND:
                return Cell(_kind(head.tags.get(PROMPT_TAG)), depends=depends)
            return Cell(head.tags.get(field.key) if field.entity == "tag" else head.updated_ms, depends=depends)

        assets = list(filter(is_registered, await self._backend.assets.read_assets(ids, revision)))
        heads = await self._backend.models.heads(assets, revision)
        return list(map({head.asset.id: to_cell(head) for head in heads}.get, ids))

    async def _load_names(self, renamed: Mapping[int, str], ids: Sequence[int], revision: int) -> list[str | None]:
        versions = await self._indexed.read_versions(ids, revision)
        names = [renamed.get(each.asset, asset_name_of(each)) if each else "" for each in versions]
        return [name if name and not RETIRED.search(name) else None for name in names]

    async def _load_kinds(self, renamed: Mapping[int, str], ids: Sequence[int], revision: int) -> list[str | None]:
        names = await self._load_names(renamed, ids, revision)
        flags = await self._backend.tags.read_tag(PROMPT_TAG, ids, revision)
        return [name and _kind(flag) for name, flag in zip(names, flags, strict=True)]

    async def _load_details(self, name: str, ids: Sequence[int], revision: int) -> list[Cell | None]:
        versions = list(filter(None, await self._indexed.read_versions(ids, revision)))
        depends = await self._read_producers(versions, revision) if name == "run_id" else {}
        cells = {
            each.id: Cell(own.run_id if name == "run_id" else own.source, depends=depends.get(each.id, ()))
            for each, own in zip(versions, await self._reader.details_of_all(versions, revision), strict=True)
        }
        return list(map(cells.get, ids))


def _kind(prompt_tag: str | None) -> str:
    return PROMPT if prompt_tag == "true" else "model"

"""The partitions of the derived index that hold models and their versions, with their common projections."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from synod.metadata.assets.models import is_registered
from synod.metadata.assets.stages import ACTIVE_STAGES
from synod.metadata.backend import Backend
from synod.metadata.index import topics
from synod.metadata.index.definitions import Aspect, Partition, Projection
from synod.metadata.model import MODEL_STAGE_TAG, PURGED, Artifact, Asset
from synod.metadata.storage.id_scan import list_ids, read_groups
from synod.metadata.storage.keys import ALIAS


class IndexedModels:
    """Models by the ids of their assets, and versions by their own."""

    def __init__(self, backend: Backend) -> None:
        self._backend, self._db, self._keys = backend, backend.db, backend.keys
        self.all = Partition("models", [topics.ASSETS], self._list, self._select)
        self.name = Projection("model name", (Aspect.OBJECT,), self._load_names)
        self.asset = Projection("model asset", (Aspect.OBJECT,), self._load_assets, Asset | None)
        """Both are None for a model that is deleted."""
        self.version_number = self.version_attribute("number", lambda version: int(version.version))
        self.promoted = Projection("version promoted", (Aspect.TAGS, Aspect.EDGES), self._load_promoted)
        """Whether a version has an alias, or the tag of an active stage."""

    def only(self, asset: int) -> Partition:
        """Return a partition of one model, which need not wait for the others."""
        return Partition(f"model:{asset}", [], partial(self._select, [asset]), self._select)

    def all_versions(self, number: int) -> Partition:
        """Return the versions and drafts of all models, given the number of their type."""
        members = partial(list_ids, self._db, self._keys.objects, [number])
        return Partition("versions", [topics.of_type(number)], members, self._select_versions)

    def versions_of(self, asset: int) -> Partition:
        """Return the numbered versions of one model."""

        async def members(revision: int) -> list[int]:
            return [int(item.value) for item in await self._db.read_prefix(self._keys.version_list(asset), revision)]

        return Partition(f"versions:{asset}", [topics.of_versions(asset)], members, self._select_versions)

    def version_attribute(self, name: str, read: Callable[[Artifact], Any]) -> Projection:
        """Return the projection of a function of a version. It is None for a draft or a deleted version."""

        async def load(ids: Sequence[int], revision: int) -> list[Any]:
            return [each and read(each) for each in await self.read_versions(ids, revision)]

        return Projection(f"version {name}", (Aspect.OBJECT,), load)

    async def read_versions(self, ids: Sequence[int], revision: int) -> list[Artifact | None]:
        """Return each version, or None for a draft or a deleted one."""
        return [
            each if isinstance(each, Artifact) and each.asset and each.version and each.state != PURGED else None
            for each in await self._backend.reader.read_stored(ids, revision)
        ]

    async def _list(self, revision: int) -> list[int]:
        return [each.id for each in await self._backend.assets.assets(at=revision) if is_registered(each)]

    async def _select(self, ids: Sequence[int], revision: int) -> list[int]:
        return [each.id for each in await self._backend.assets.read_assets(ids, revision) if is_registered(each)]

    async def _select_versions(self, ids: Sequence[int], revision: int) -> list[int]:
        return [each.id for each in await self._backend.assets.artifacts(ids, revision)]

    async def _load_assets(self, ids: Sequence[int], revision: int) -> list[Asset | None]:
        assets = await self._backend.assets.read_assets(ids, revision)
        return list(map({each.id: each for each in assets if is_registered(each)}.get, ids))

    async def _load_names(self, ids: Sequence[int], revision: int) -> list[str | None]:
        return [asset.name if asset else None for asset in await self._load_assets(ids, revision)]

    async def _load_promoted(self, ids: Sequence[int], revision: int) -> list[bool]:
        aliases = await read_groups(self._db, [self._keys.edges_of(each, ALIAS) for each in ids], revision)
        stages = await self._backend.tags.read_tag(MODEL_STAGE_TAG, ids, revision)
        return [bool(own) or stage in ACTIVE_STAGES for own, stage in zip(aliases, stages, strict=True)]

"""The model versions that were registered from a run's paths, and where each keeps its own file of such a path."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from synod.console.artifacts.root import ArtifactRoot, join
from synod.console.artifacts.scope import ArtifactScope
from synod.metadata import Artifact
from synod.metadata.assets.file_tree import is_within, overlap, relative_name
from synod.metadata.assets.models import MIRROR_ROLE, source_in_role
from synod.metadata.backend import Backend
from synod.metadata.model import DETAILS_PROPERTY
from synod.metadata.objects.file_registry import MANIFEST, path_of
from synod.metadata.storage.file_paths import FilePath
from synod.metadata.storage.keys import trailing_id
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.uploads.manifests import find_references, versions_prefix


class VersionPath(NamedTuple):
    """A version's place for a path of its run."""

    version: Artifact
    role: str
    """Of the edge from the run, once the version lies outside the run's directories."""
    top: str
    """The version's path in the root."""
    inner: str
    """Empty for all of the version."""

    @property
    def path(self) -> str:
        """The place in the root."""
        return join(self.top, self.inner)


class SourceVersions:
    """The versions of one run that the caller may change, as a transaction sees them."""

    def __init__(self, root: ArtifactRoot, backend: Backend, txn: TransactionBuilder, scope: ArtifactScope) -> None:
        self._root, self._backend, self._txn, self._scope = root, backend, txn, scope
        self._roles: dict[int, str] = {}

    async def read(self, run: int) -> SourceVersions:
        """Read the edges to the run's versions, which every other method needs."""
        prefix = await versions_prefix(self._backend, self._txn, run)
        edges = await self._txn.get_prefix(prefix) if prefix else []
        self._roles = {trailing_id(edge.key): edge.value.decode() for edge in edges}
        return self

    def mirrored_sources(self, name: str) -> dict[int, str]:
        """Return the sources that overlap a path, by the ids of the versions that have moved out of them."""
        return {
            identity: source
            for identity, role in self._roles.items()
            if role.startswith(MIRROR_ROLE) and overlap(name, source := role.removeprefix(MIRROR_ROLE))
        }

    async def find_for_upload(self, name: str, bypassed: FilePath | None) -> list[VersionPath]:
        """Return the places of a file in the versions that do not lie at their source.

        ``bypassed`` is its path in the run's directory if it is stored elsewhere. The versions there need it too.
        """
        sources = {
            identity: source
            for identity, role in self._roles.items()
            if (source := source_in_role(role)) is not None and is_within(name, source)
        }
        if bypassed is not None:
            ids = self._roles.keys() & await find_references(self._backend, self._txn, bypassed)
            for version in await self._backend.assets.artifacts(ids - sources.keys(), self._txn.revision):
                if (own := path_of(version)) and own.directory == bypassed.directory and is_within(name, own.inner):
                    sources[version.id] = own.inner
        places = await self._locate(name, sources)
        return [place for place in places if bool(place.inner) == place.version.uri.endswith("/")]

    async def find_for_deletion(self, name: str) -> list[str]:
        """Return the places of a path in the versions that have moved out of the run's directories."""
        places = await self._locate(name, self.mirrored_sources(name))
        return sorted({place.path for place in places if place.version.uri.endswith("/") or not place.inner})

    async def _locate(self, name: str, sources: Mapping[int, str]) -> list[VersionPath]:
        places = []
        # Not read for update: a transaction has too few conditions for all versions of a long training.
        for version in await self._backend.assets.artifacts(sources, self._txn.revision) if sources else ():
            top, own, source = self._root.path_of(version.uri), path_of(version), sources[version.id]
            # A version without a manifest has whatever its run has at the source.
            if top is None or own is None or not version.custom.keys() >= {MANIFEST, DETAILS_PROPERTY}:
                continue
            if await self._scope.allows(top, write=True):
                role = MIRROR_ROLE + source if own.kind == "mlflow" else self._roles[version.id]
                places.append(VersionPath(version, role, top, relative_name(name, source)))
        return places

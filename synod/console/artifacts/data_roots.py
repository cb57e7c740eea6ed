"""The locations in which the console reads the data of versions.

A version's URI is text that any writer can set, so data are read only inside the artifact root and the data locations
that the operator named, and there only what `ArtifactScope` allows the visitor.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence

from replica.client.errors import PermissionDenied
from synod.console.artifacts.root import ArtifactRoot
from synod.console.artifacts.scope import ArtifactScope
from synod.datasets.content import ContentError, Data
from synod.datasets.content.manifest import MANIFEST, Manifest
from synod.datasets.content.reading.fileset import manifest_directory
from synod.datasets.interfaces import ANNOTATION, is_report
from synod.filestore.sources import local_path, names_directory
from synod.metadata.backend import Backend


class OutOfReach(ContentError):
    """The data are outside the locations that the visitor may read."""


class DataRoots:
    """The artifact root, and further read-only locations."""

    def __init__(self, artifacts: ArtifactRoot, locations: Sequence[str]) -> None:
        self._roots = [artifacts, *(ArtifactRoot(each, shared=artifacts.shared) for each in locations)]

    async def require(self, data: Data, backend: Backend, revision: int) -> None:
        """Raise `OutOfReach` unless the visitor may read all files of a version, or of a package's parts."""
        for part in (data, *data.parts.values()):
            if part is not data and part.artifact.type == ANNOTATION and is_report(part.artifact):
                continue  # a package never reads the findings that it pins
            for uri in _locations(part):
                root, path = await self._locate(uri, backend, revision)
                if uri == part.artifact.uri and names_directory(uri) and local_path(uri) is not None:
                    await asyncio.to_thread(_check_links, root, path, part)

    async def _locate(self, uri: str, backend: Backend, revision: int) -> tuple[ArtifactRoot, str]:
        for root in self._roots:
            # Only a URI that a reader can open as it is: `path_of` also translates MLflow's scheme.
            if (path := root.path_of(uri)) is not None and (local_path(uri) is not None or uri.startswith(root.uri)):
                try:
                    await ArtifactScope(root, backend, revision).require(path)
                except PermissionDenied:
                    continue
                return root, path
        raise OutOfReach(f"{uri} is outside the locations that this console reads (--artifacts, --data), or your part")


def _locations(data: Data) -> Iterator[str]:
    """Yield the directory of an external manifest, which is read first, and the location of the data."""
    artifact = data.artifact
    if artifact.uri and (stored := artifact.custom.get(MANIFEST)) is not None:
        stub = Manifest.of_property(stored, artifact.label)
        if stub.external is not None:
            yield manifest_directory(artifact.uri, stub)
    if artifact.uri:
        yield artifact.uri


def _check_links(root: ArtifactRoot, path: str, data: Data) -> None:
    """Raise `UnsafeName` if a file is reached through a symbolic link that leaves the root."""
    for file in data.files:
        root.stat(f"{path}/{file.name}".lstrip("/"))

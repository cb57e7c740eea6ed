"""Verifies one file of the artifact root against the digest that the store has recorded for it."""

from __future__ import annotations

import asyncio
from typing import Final

from cachetools import LRUCache

from synod.console.artifacts.digests import run_verification
from synod.console.artifacts.root import ArtifactRoot
from synod.metadata import Artifact
from synod.metadata.assets.file_tree import is_within, relative_name
from synod.metadata.backend import Backend
from synod.metadata.model.identifiers import external_id_of, padded_native_id
from synod.metadata.objects.file_registry import path_of
from synod.metadata.storage.file_paths import FilePath, parse_path
from synod.metadata.storage.keys import trailing_id
from synod.metadata.uploads.files import upload_id
from synod.metadata.uploads.manifests import read_files, read_registrations

MANIFESTS_MAX: Final = 4
"""Manifests that stay decoded, so that the download of a directory does not read its manifest for every file."""


class RecordedDigests:
    """The digests of uploads by MLflow's clients, and of the files that trainings have logged."""

    def __init__(self, root: ArtifactRoot) -> None:
        self._root = root
        self._manifests = LRUCache[tuple[str, str], dict[str, str]](MANIFESTS_MAX)

    async def is_damaged(self, backend: Backend, path: str, revision: int) -> bool:
        """Return True if a file differs from its recorded digest. Raises as `ArtifactRoot`."""
        recorded = await self._read(backend, path, revision)
        if not recorded.startswith("sha256:") or await run_verification(self._root.has_digest, path, recorded):
            return False
        # An upload clears the digest before it replaces the file.
        return await self._read(backend, path, await backend.db.revision()) == recorded

    async def _read(self, backend: Backend, path: str, revision: int) -> str:
        """Return the digest of a file, or "" if none is known."""
        file = parse_path(uri := self._root.uri_of(path))
        if file is None:
            return ""
        if file.kind == "mlflow":
            return await _read_uploaded(backend, uri, file, revision)
        references = await backend.db.read_prefix(backend.keys.references_of(file.group), revision)
        ids = [trailing_id(each.key) for each in references if is_within(file.inner, each.value.decode())]
        for artifact in await backend.assets.artifacts(ids[:1], revision):  # the oldest is the one that brought it
            own = path_of(artifact)
            if own and own.directory == file.directory and artifact.digest:
                if not artifact.uri.endswith("/"):
                    return artifact.digest if own.inner == file.inner else ""
                digests = await self._read_manifest(artifact, own._replace(root=file.root))
                return digests.get(relative_name(file.inner, own.inner), "")
        return ""

    async def _read_manifest(self, artifact: Artifact, path: FilePath) -> dict[str, str]:
        key = artifact.uri, artifact.digest
        if (digests := self._manifests.get(key)) is None:
            files = await asyncio.to_thread(read_files, artifact, path)
            digests = self._manifests[key] = {each.name: each.digest for each in files}
        return digests


async def _read_uploaded(backend: Backend, uri: str, file: FilePath, revision: int) -> str:
    item = await backend.db.get_key(backend.keys.registration(file), revision)
    registration = read_registrations([item] if item else [], file.directory).get(file.inner)
    if registration is not None and registration.content is not None:
        return registration.content.digest
    # A very large or a restored file has its digest only in the run's artifact.
    if not file.is_in_run_directory:
        return ""
    run = padded_native_id(file.name) or await _read_id(backend, external_id_of(file.name), revision)
    identity = await _read_id(backend, upload_id(run, file.inner, uri), revision)
    for artifact in await backend.assets.artifacts([identity] if identity else [], revision):
        if (own := path_of(artifact)) and (own.directory, own.inner) == (file.directory, file.inner):
            return artifact.digest
    return ""


async def _read_id(backend: Backend, external_id: str, revision: int) -> int:
    item = await backend.db.get_key(backend.keys.external(external_id), revision)
    return 0 if item is None else int(item.value)

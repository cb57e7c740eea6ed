"""The artifact proxy: MLflow's clients upload, list, download and delete files of the artifact root through it."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator
from typing import Any, Final, NamedTuple

from starlette.responses import Response

from replica.console.artifacts.responses import file_response
from replica.console.artifacts.root import Entry, check_path, join
from replica.console.artifacts.scope import ArtifactScope
from replica.console.artifacts.tree import FileTree, RunTrees
from replica.datasets.content.sources import STREAM_BYTES
from replica.metadata.mlflow.errors import MlflowError, invalid, not_found
from replica.metadata.mlflow.files import begin_upload, forget_files, read_deleted, record_upload, require_write_access
from replica.metadata.mlflow.store import MlflowStore

_RUN_DIRECTORY: Final = re.compile(
    r"(?P<directory>(?:.*?/)?(?P<run>[0-9a-f]{32})/artifacts)(?:/(?P<name>.*))?", re.DOTALL
)


class _Owner(NamedTuple):
    """The run whose artifact directory holds a path."""

    run: int
    artifact_uri: str
    name: str
    """The path within that directory."""


class ArtifactProxy:
    """File operations on behalf of a client. Each stays within the client's `ArtifactScope`."""

    def __init__(self, trees: RunTrees) -> None:
        self._root, self._trees = trees.root, trees

    async def upload(self, store: MlflowStore, path: str, body: AsyncIterator[bytes]) -> None:
        """Write a file atomically, with at most `STREAM_BYTES` of it in memory."""
        path = check_path(path)
        uri = self._root.uri_of(path)
        registered, revision = await begin_upload(store.metadata, uri)
        await ArtifactScope(self._root, store, revision).require(path, write=True)
        owner = await self._owner(store, path, revision)
        file = await asyncio.to_thread(self._root.create, path)
        try:
            buffer = bytearray()
            async for chunk in body:
                buffer += chunk
                if len(buffer) >= STREAM_BYTES:
                    await asyncio.to_thread(file.write, buffer)
                    buffer.clear()
            await asyncio.to_thread(file.write, buffer)
            digest = await asyncio.to_thread(file.commit)
        finally:
            file.discard()
        if owner is not None and owner.name:
            await record_upload(store.metadata, owner.run, owner.name, uri, digest, registered=registered)

    async def download(self, store: MlflowStore, path: str, byte_range: str, at: int | None = None) -> Response:
        """Stream a file."""
        path = check_path(path)
        revision = at or await store.metadata.revision()
        located: str | None = path
        if await asyncio.to_thread(self._root.stat, path) is None and (
            owner := await self._owner(store, path, revision)
        ):
            located = await asyncio.to_thread((await self._tree(store, owner, revision)).locate, owner.name)
        await ArtifactScope(self._root, store, revision).require(located or path)
        if located == path and (await read_deleted(store.metadata, self._root.uri_of(path), revision))(""):
            raise not_found(f"The artifact {path!r} was deleted.")
        return await file_response(self._root, located or path, name=path, byte_range=byte_range)

    async def entries(self, store: MlflowStore, path: str, at: int | None = None) -> list[Entry]:
        """List a directory."""
        path = check_path(path)
        revision = at or await store.metadata.revision()
        scope = ArtifactScope(self._root, store, revision)
        if (owner := await self._owner(store, path, revision)) is None:
            await scope.require(path)
            entries = await asyncio.to_thread(self._root.entries, path)
        else:
            tree = await scope.confine(await self._tree(store, owner, revision))
            entries = await asyncio.to_thread(tree.entries, owner.name)
        is_deleted = await read_deleted(store.metadata, self._root.uri_of(path), revision)
        return [entry for entry in entries if not is_deleted(entry.name)]

    async def delete(self, store: MlflowStore, path: str) -> None:
        """Delete a file or a directory."""
        path = check_path(path)
        revision = await require_write_access(store.metadata)
        await ArtifactScope(self._root, store, revision).require(path, write=True)
        if (owner := await self._owner(store, path, revision)) is not None:
            await forget_files(store.metadata, owner.run, owner.name, revision)
        await asyncio.to_thread(self._root.delete, path)

    def path_below(self, uri: str, path: str) -> str:
        """Return the path in the root of ``path`` below an artifact URI. Raises `MlflowError`."""
        if not uri:
            raise not_found("There is no artifact location.")
        if (directory := self._root.path_of(uri)) is None:
            raise invalid(f"{uri} is outside this server's artifact root. Read it directly from its storage.")
        return join(directory, check_path(path))

    async def listing(self, store: MlflowStore, uri: str, path: str, revision: int) -> dict[str, Any]:
        """Return the response that lists ``path`` below the artifact URI of a run or a logged model."""
        entries = await self.entries(store, self.path_below(uri, path), revision)
        return {"root_uri": uri, **to_file_infos(entries, check_path(path))}

    async def _owner(self, store: MlflowStore, path: str, revision: int) -> _Owner | None:
        if (match := _RUN_DIRECTORY.fullmatch(path)) is None:
            return None
        try:
            run = await store.runs.resolve(match["run"], revision)
        except MlflowError:
            return None
        uri = (await store.runs.describe(run, revision)).artifact_uri
        return _Owner(run.id, uri, match["name"] or "") if self._root.path_of(uri) == match["directory"] else None

    async def _tree(self, store: MlflowStore, owner: _Owner, revision: int) -> FileTree:
        return await self._trees.read(store.metadata.backend, owner.run, owner.artifact_uri, revision)


def to_file_infos(entries: list[Entry], directory: str = "") -> dict[str, Any]:
    """Return the ``files`` field of a listing, which is absent if there are none."""
    files = [{"path": join(directory, name), "is_dir": size is None, "file_size": size} for name, size in entries]
    return {"files": files} if files else {}

"""The artifact proxy: MLflow's clients upload, list, download and delete files of the artifact root through it."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, Final, NamedTuple

from starlette.responses import Response

from replica.client.errors import PermissionDenied
from replica.console.artifacts.responses import file_response
from replica.console.artifacts.root import Entry, check_path, join
from replica.console.artifacts.scope import ArtifactScope
from replica.console.artifacts.tree import FileTree, RunTrees
from replica.console.mlflow.file_names import decode_name, listed_names
from replica.datasets.content.sources import STREAM_BYTES
from replica.metadata.mlflow.errors import MlflowError, invalid, not_found
from replica.metadata.mlflow.files import begin_upload, forget_files, read_deleted, record_upload, require_write_access
from replica.metadata.mlflow.store import MlflowStore

DECODED_DIRECTORIES_MAX: Final = 32
"""Directories whose decoded names are cached, so that downloading one does not list it for every file."""

DECODED_DEPTH_MAX: Final = 32
"""Bounds the directories that are listed in search of a missing path."""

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
        self._stored_paths: dict[tuple[bytes, str], dict[str, str]] = {}

    async def upload(self, store: MlflowStore, path: str, body: AsyncIterator[bytes], size: int | None = None) -> None:
        """Write a file atomically as it arrives."""
        record = await self.authorize_upload(store, path)
        file = await asyncio.to_thread(self._root.create, path, size)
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
            await asyncio.shield(asyncio.to_thread(file.discard))
        await record(digest)

    async def authorize_upload(self, store: MlflowStore, path: str) -> Callable[[str], Awaitable[None]]:
        """Check that the caller may write a file. Returns the function that records its digest once it is written."""
        path = check_path(path)
        uri = self._root.uri_of(path)
        registered, revision = await begin_upload(store.metadata, uri)
        await ArtifactScope(self._root, store.metadata.backend, revision).require(path, write=True)
        owner = await self._owner(store, path, revision)

        async def record(digest: str) -> None:
            if owner is not None and owner.name:
                await record_upload(store.metadata, owner.run, owner.name, uri, digest, registered=registered)

        return record

    async def download(self, store: MlflowStore, path: str, byte_range: str, at: int | None = None) -> Response:
        """Stream a file."""
        return await file_response(self._root, await self.locate(store, path, at), name=path, byte_range=byte_range)

    async def locate(self, store: MlflowStore, path: str, at: int | None = None) -> str:
        """Return where in the root a file is stored, if the caller may read it."""
        path = check_path(path)
        revision = at or await store.metadata.revision()
        located = await self._locate(store, path, revision)
        if located is None and (stored := await self._stored_path(store, path, revision)) != path:
            located = await self._locate(store, stored, revision)
        return located or path

    async def _locate(self, store: MlflowStore, path: str, revision: int) -> str | None:
        located = path if await asyncio.to_thread(self._root.stat, path) else None
        if located is None and (owner := await self._owner(store, path, revision)):
            located = await asyncio.to_thread((await self._tree(store, owner, revision)).locate, owner.name)
        await ArtifactScope(self._root, store.metadata.backend, revision).require(located or path)
        if located == path and (await read_deleted(store.metadata, self._root.uri_of(path), revision))(""):
            raise not_found(f"The artifact {path!r} was deleted.")
        return located

    async def _stored_path(self, store: MlflowStore, path: str, revision: int) -> str:
        """Undo the client's decoding of listed names (see `file_names`). The result is not yet authorized."""
        if not path:
            return path
        parent, _, name = path.rpartition("/")
        key, decoded = (store.metadata.keys.prefix, parent), decode_name(name)
        if stored := self._stored_paths.get(key, {}).get(decoded):
            return stored
        try:
            parent, entries = await self._find_directory(store, parent, revision)
        except PermissionDenied:
            return path
        names = await asyncio.to_thread(listed_names, [entry.name for entry in entries])
        paths = {
            alias: join(parent, each)
            for each, listed in names.items()
            if join(key[1], alias := decode_name(listed)) != join(parent, each)
        }
        if paths:
            self._stored_paths[key] = paths
            if len(self._stored_paths) > DECODED_DIRECTORIES_MAX:
                del self._stored_paths[next(iter(self._stored_paths))]
        return paths.get(decoded, path)

    async def entries(self, store: MlflowStore, path: str, at: int | None = None) -> list[Entry]:
        """List a directory."""
        path = check_path(path)
        revision = at or await store.metadata.revision()
        self._stored_paths.pop((store.metadata.keys.prefix, path), None)
        return (await self._find_directory(store, path, revision))[1]

    async def _find_directory(self, store: MlflowStore, path: str, revision: int) -> tuple[str, list[Entry]]:
        """Return the stored path of a directory, and its entries."""
        entries = await self._entries(store, path, revision)
        if entries or path.endswith("/artifacts") or path.count("/") > DECODED_DEPTH_MAX:
            return path, entries
        stored = await self._stored_path(store, path, revision)
        return stored, [] if stored == path else await self._entries(store, stored, revision)

    async def _entries(self, store: MlflowStore, path: str, revision: int) -> list[Entry]:
        scope = ArtifactScope(self._root, store.metadata.backend, revision)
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
        await ArtifactScope(self._root, store.metadata.backend, revision).require(path, write=True)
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

"""The artifact proxy: MLflow's clients upload, list, download and delete files of the artifact root through it."""

from __future__ import annotations

import asyncio
import re
from functools import partial
from typing import Any, Final

from cachetools import LRUCache
from starlette.responses import Response

from replica.client.errors import PermissionDenied
from synod.console.artifacts.digests import run_verification
from synod.console.artifacts.pinned import check_pinned_listing
from synod.console.artifacts.recorded_digests import RecordedDigests
from synod.console.artifacts.responses import file_response
from synod.console.artifacts.root import Entry, check_path, join
from synod.console.artifacts.tree import FileTree, RunTrees
from synod.console.mlflow.endpoint import Endpoint
from synod.console.mlflow.file_names import decode_name, listed_names
from synod.console.mlflow.hashing import DigestTasks
from synod.console.mlflow.registry import CreateVersion, VersionRequest
from synod.console.mlflow.run_paths import VERSION_DIRECTORY, ProxyPaths, RunPath
from synod.console.mlflow.thumbnails import original_of, with_thumbnails
from synod.console.mlflow.uploads import ArtifactUploads
from synod.console.mlflow.version_downloads import check_listing, download_uri, own_directory, require_complete
from synod.console.mlflow.version_files import create_version
from synod.metadata import Artifact
from synod.metadata.maintenance.space.released import read_deleted
from synod.metadata.mlflow.api.errors import invalid, not_found
from synod.metadata.mlflow.api.models.run_models import RunModel, find_run_model
from synod.metadata.mlflow.api.store import MlflowStore
from synod.metadata.model.identifiers import PROXY
from synod.metadata.storage.file_paths import pinned_copy

DECODED_DIRECTORIES_MAX: Final = 32
"""Directories whose decoded names are cached, so that downloading one does not list it for every file."""

DECODED_DEPTH_MAX: Final = 32
"""Bounds the directories that are listed in search of a missing path."""


class ArtifactProxy:
    """File operations on behalf of a client. Each stays within the client's `ArtifactScope`."""

    def __init__(self, trees: RunTrees) -> None:
        self._root, self._trees = trees.root, trees
        self._stored_paths = LRUCache[tuple[bytes, str], dict[str, str]](DECODED_DIRECTORIES_MAX)
        self._digests, self._recorded = DigestTasks(), RecordedDigests(self._root)
        self.uploads = ArtifactUploads(trees, self._digests)
        self.upload, self.delete, self.close = self.uploads.upload, self.uploads.delete, self._digests.close

    def endpoints(self) -> tuple[Endpoint, ...]:
        """Return the routes of the registry that read a version's files."""
        return (
            Endpoint(
                "POST", "model-versions/create", CreateVersion, partial(create_version, self._trees, self._digests)
            ),
            Endpoint("GET", "model-versions/get-download-uri", VersionRequest, partial(download_uri, self._trees)),
        )

    async def download(self, store: MlflowStore, path: str, byte_range: str, at: int | None = None) -> Response:
        """Stream a file."""
        return await file_response(self._root, await self.locate(store, path, at), name=path, byte_range=byte_range)

    async def locate(self, store: MlflowStore, path: str, at: int | None = None) -> str:
        """Return where in the root a file is stored, if the caller may read it and it is not damaged."""
        path = _check_path(path)
        revision = at or await store.metadata.revision()
        located = await self._locate(store, path, revision)
        if located is None and (stored := await self._stored_path(store, path, revision)) != path:
            located = await self._locate(store, stored, revision)
        if located is None:
            raise not_found(f"There is no artifact file {path!r}.")
        if await self._recorded.is_damaged(store.metadata.backend, located, revision):
            raise not_found(f"The artifact file {path!r} is damaged. Restore it from a backup, or upload it again.")
        return located

    async def _locate(self, store: MlflowStore, path: str, revision: int) -> str | None:
        paths = ProxyPaths(self._root, store, revision)
        if found := await paths.version_of(path):
            return await asyncio.to_thread((await self._version_tree(paths, found[0])).locate, found[1])
        path = (await paths.resolve(path)).path
        owner = await paths.run_of(path)
        if owner is None or await self._is_plain(store, paths, owner, revision):
            located = path if await asyncio.to_thread(self._root.stat, path) else None
        else:
            tree = await self._tree(store, owner, revision)
            located = await asyncio.to_thread(tree.locate, owner.name)
            if located is None and (original := original_of(owner.name)):
                located = await asyncio.to_thread(tree.locate, original)
            if located is None and (model := await _find_model(store, owner, tree, revision)):
                return await asyncio.to_thread((await self._version_tree(paths, model.artifact)).locate, model.inner)
        if located or owner is None:
            await paths.scope.require(located or path)
        if located == path and (await read_deleted(store.metadata, self._root.uri_of(path), revision))(""):
            raise not_found(f"The artifact {path!r} was deleted.")
        return located

    async def _is_plain(self, store: MlflowStore, paths: ProxyPaths, owner: RunPath, revision: int) -> bool:
        """Return True if a run's file is known to be the one in its directory, without reading the run's tree."""
        is_plain = await self._trees.has_no_native_files(store.metadata.backend, owner.run, revision)
        return is_plain and await paths.is_only_upload(
            owner, join(self._root.path_of(owner.directory.uri) or "", owner.name)
        )

    async def _stored_path(self, store: MlflowStore, path: str, revision: int) -> str:
        """Undo the client's decoding of listed names (see `file_names`). The result is not yet authorized."""
        if not path or (path.startswith(VERSION_DIRECTORY) and "/" not in path):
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
        return paths.get(decoded, path)

    async def entries(self, store: MlflowStore, path: str, at: int | None = None) -> list[Entry]:
        """List a directory."""
        path = _check_path(path)
        revision = at or await store.metadata.revision()
        self._stored_paths.pop((store.metadata.keys.prefix, path), None)
        return (await self._find_directory(store, path, revision))[1]

    async def entries_to_download(self, store: MlflowStore, path: str) -> list[Entry]:
        """Like `entries`, and raise `MlflowError` if the directory is a version's and lacks some of its files."""
        revision = await store.metadata.revision()
        entries = await self.entries(store, path, revision)
        paths = ProxyPaths(self._root, store, revision)
        if found := await paths.version_of(path):
            if not found[1]:
                await run_verification(require_complete, self._root, found[0])
        elif pinned_copy(f"/{check_path(path)}"):
            stored, _ = await self._find_directory(store, check_path(path), revision)
            await check_pinned_listing(self._root, store.metadata.backend, stored, entries, revision)
        else:
            current = await paths.resolve(check_path(path))
            await check_listing(self._root, store, current.path, revision, is_empty=not entries)
        return entries

    async def version_uri(self, store: MlflowStore, version: Artifact, revision: int) -> str:
        """Return the URI below which the proxy serves a version's files."""
        return await own_directory(self._trees, store, version, revision) or store.locations.to_mlflow(version.uri)

    async def _find_directory(self, store: MlflowStore, path: str, revision: int) -> tuple[str, list[Entry]]:
        """Return the stored path of a directory, and its entries."""
        entries = await self._entries(store, path, revision)
        if entries or path.endswith("/artifacts") or path.count("/") > DECODED_DEPTH_MAX:
            return path, entries
        stored = await self._stored_path(store, path, revision)
        return stored, [] if stored == path else await self._entries(store, stored, revision)

    async def _entries(self, store: MlflowStore, path: str, revision: int) -> list[Entry]:
        paths = ProxyPaths(self._root, store, revision)
        if found := await paths.version_of(path):
            return await asyncio.to_thread((await self._version_tree(paths, found[0])).entries, found[1])
        path = (await paths.resolve(path)).path
        is_deleted = await read_deleted(store.metadata, self._root.uri_of(path), revision)
        if (owner := await paths.run_of(path)) is None:
            await paths.scope.require(path)
            return [entry for entry in await asyncio.to_thread(self._root.entries, path) if not is_deleted(entry.name)]
        whole = await self._tree(store, owner, revision)
        tree = await paths.scope.confine(whole)
        entries = await asyncio.to_thread(tree.entries, owner.name, is_deleted)
        if not entries and tree is not whole:
            hidden = await asyncio.to_thread(whole.entries, owner.name, is_deleted)
            if hidden:  # the client would take an empty listing for success
                await paths.scope.require(path)
        if not entries and (model := await _find_model(store, owner, whole, revision)):
            files = await self._version_tree(paths, model.artifact)
            if model.artifact.asset and not model.inner:
                await run_verification(require_complete, self._root, model.artifact)
            return await asyncio.to_thread(files.entries, model.inner)
        return await asyncio.to_thread(with_thumbnails, owner.name, entries)

    def path_below(self, uri: str, path: str) -> str:
        """Return the path in the root of ``path`` below an artifact URI. Raises `MlflowError`."""
        if not uri:
            raise not_found("There is no artifact location.")
        if uri.startswith(PROXY + VERSION_DIRECTORY):
            return join(uri.removeprefix(PROXY), check_path(path))
        if (directory := self._root.path_of(uri)) is None:
            raise invalid(f"{uri} is outside this server's artifact root. Read it directly from its storage.")
        return join(directory, check_path(path))

    async def listing(self, store: MlflowStore, uri: str, path: str, revision: int) -> dict[str, Any]:
        """Return the response that lists ``path`` below the artifact URI of a run or a logged model."""
        entries = await self.entries(store, self.path_below(uri, path), revision)
        return {"root_uri": uri, **to_file_infos(entries, check_path(path))}

    async def _tree(self, store: MlflowStore, owner: RunPath, revision: int) -> FileTree:
        return await self._trees.read(store.metadata.backend, owner.run, owner.directory, revision)

    async def _version_tree(self, paths: ProxyPaths, version: Artifact) -> FileTree:
        if (path := self._root.path_of(version.uri)) is None:
            raise invalid(f"The files of {version.name} are at {version.uri}, outside this server's artifact root.")
        await paths.scope.require(path)
        return await asyncio.to_thread(FileTree.of_artifact, self._root, version)


async def _find_model(store: MlflowStore, owner: RunPath, tree: FileTree, revision: int) -> RunModel | None:
    """Return the model to serve at a run's path. The run's own files hide a model of their name, so they never mix."""

    def exists(name: str) -> bool:
        return bool(tree.locate(name) or tree.entries(name))

    if not owner.name or await asyncio.to_thread(exists, owner.name):
        return None
    model = await find_run_model(store.metadata.backend, owner.run, owner.name, revision)
    return None if model is None or await asyncio.to_thread(exists, model.name) else model


def _check_path(path: str) -> str:
    """Like `check_path`, for a path that may begin with a `VERSION_DIRECTORY`."""
    top, _, name = path.partition("/")
    return (
        join(top, check_path(name))
        if re.fullmatch(rf"{re.escape(VERSION_DIRECTORY)}[0-9]{{1,18}}", top)
        else check_path(path)
    )


def to_file_infos(entries: list[Entry], directory: str = "") -> dict[str, Any]:
    """Return the ``files`` field of a listing, which is absent if there are none."""
    files = [{"path": join(directory, name), "is_dir": size is None, "file_size": size} for name, size in entries]
    return {"files": files} if files else {}

"""The artifact proxy: MLflow's clients upload, list, download and delete files of the artifact root through it."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import AsyncIterator
from typing import Any, Final

from starlette.responses import Response

from replica.console.artifacts.responses import file_response
from replica.console.artifacts.root import ArtifactRoot, Entry, check_path, join
from replica.console.artifacts.tree import FileTree, run_tree
from replica.datasets.content.sources import STREAM_BYTES
from replica.metadata import Execution
from replica.metadata.mlflow.errors import MlflowError, invalid, not_found
from replica.metadata.mlflow.files import forget_files, record_upload, require_write_access
from replica.metadata.mlflow.store import MlflowStore

TREE_REUSE_S: Final = 2.0
"""Downloads reuse a run's list of logged files for this long; otherwise n files would cost n lists of n."""

_RUN_DIRECTORY: Final = re.compile(
    r"(?P<directory>(?:.*?/)?(?P<run>[0-9a-f]{32})/artifacts)(?:/(?P<name>.*))?", re.DOTALL
)


class ArtifactProxy:
    """File operations on behalf of a client. The store authorizes each one with the client's token."""

    def __init__(self, root: ArtifactRoot) -> None:
        self._root = root
        self._recent: tuple[int, float, FileTree] | None = None

    async def upload(self, store: MlflowStore, path: str, body: AsyncIterator[bytes]) -> None:
        """Write a file atomically, with at most `STREAM_BYTES` of it in memory."""
        path = check_path(path)
        await require_write_access(store.metadata)
        owner = await self._owner(store, path)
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
        if owner is not None and owner[1]:
            await record_upload(store.metadata, owner[0].id, owner[1], self._root.uri_of(path), digest)

    async def download(self, store: MlflowStore, path: str, byte_range: str) -> Response:
        """Stream a file."""
        path = check_path(path)
        await store.metadata.revision()
        located: str | None = path
        if await asyncio.to_thread(self._root.stat, path) is None and (owner := await self._owner(store, path)):
            located = await self._locate(store, *owner)
        return await file_response(self._root, located or path, name=path, byte_range=byte_range)

    async def entries(self, store: MlflowStore, path: str) -> list[Entry]:
        """List a directory."""
        path = check_path(path)
        await store.metadata.revision()
        if (owner := await self._owner(store, path)) is None:
            return await asyncio.to_thread(self._root.entries, path)
        return await asyncio.to_thread((await self._tree(store, owner[0])).entries, owner[1])

    async def delete(self, store: MlflowStore, path: str) -> None:
        """Delete a file or a directory."""
        path = check_path(path)
        await require_write_access(store.metadata)
        if (owner := await self._owner(store, path)) is not None:
            await forget_files(store.metadata, owner[0].id, owner[1])
            self._recent = None
        await asyncio.to_thread(self._root.delete, path)

    def path_below(self, uri: str, path: str) -> str:
        """Return the path in the root of ``path`` below an artifact URI. Raises `MlflowError`."""
        if not uri:
            raise not_found("There is no artifact location.")
        if (directory := self._root.path_of(uri)) is None:
            raise invalid(f"{uri} is outside this server's artifact root. Read it directly from its storage.")
        return join(directory, check_path(path))

    async def listing(self, store: MlflowStore, uri: str, path: str) -> dict[str, Any]:
        """Return the response that lists ``path`` below the artifact URI of a run or a logged model."""
        entries = await self.entries(store, self.path_below(uri, path))
        return {"root_uri": uri, **to_file_infos(entries, check_path(path))}

    async def _owner(self, store: MlflowStore, path: str) -> tuple[Execution, str] | None:
        """Return the run whose artifact directory holds a path, and the path within that directory."""
        if (match := _RUN_DIRECTORY.fullmatch(path)) is None:
            return None
        try:
            run, info = await asyncio.gather(store.runs.resolve(match["run"]), store.runs.info(match["run"]))
        except MlflowError:
            return None
        return (run, match["name"] or "") if self._root.path_of(info.artifact_uri or "") == match["directory"] else None

    async def _tree(self, store: MlflowStore, run: Execution) -> FileTree:
        tree = await run_tree(self._root, store, run)
        self._recent = run.id, time.monotonic(), tree
        return tree

    async def _locate(self, store: MlflowStore, run: Execution, name: str) -> str | None:
        recent = self._recent
        fresh = recent is not None and recent[0] == run.id and time.monotonic() - recent[1] < TREE_REUSE_S
        if recent and fresh and (path := await asyncio.to_thread(recent[2].locate, name)):
            return path
        return await asyncio.to_thread((await self._tree(store, run)).locate, name)


def to_file_infos(entries: list[Entry], directory: str = "") -> dict[str, Any]:
    """Return the ``files`` field of a listing, which is absent if there are none."""
    files = [{"path": join(directory, name), "is_dir": size is None, "file_size": size} for name, size in entries]
    return {"files": files} if files else {}

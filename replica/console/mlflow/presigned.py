"""Presigned transfers: the console authorizes and records a file, and the client exchanges its bytes with S3.

The console keeps nothing between the calls of an upload, so each may reach another console. Each is authorized for its
path, and S3 accepts an upload's id only with the key that it was created for.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import ntpath
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

import msgspec

from replica.console.artifacts.responses import content_disposition
from replica.console.artifacts.root import BLOCK_BYTES, ArtifactRoot, check_path, join
from replica.console.artifacts.scope import ArtifactScope
from replica.console.mlflow.endpoint import Endpoint
from replica.console.mlflow.proxy import ArtifactProxy
from replica.metadata.mlflow.errors import invalid, not_found
from replica.metadata.mlflow.files import require_write_access
from replica.metadata.mlflow.store import MlflowStore
from replica.metadata.mlflow.validation import require

if TYPE_CHECKING:
    from replica.console.artifacts.s3 import S3Transfers

UNSUPPORTED: Final = "Multipart upload is not supported for the current artifact repository: presigned URLs need S3."
"""MLflow 2's client falls back to a plain upload only if the message starts with the words before the colon."""

DIGEST_WAIT_S: Final = 5.0
"""How long completing an upload waits for the digest. A longer read continues in the background."""

_LOG: Final = logging.getLogger(__name__)


class _Part(msgspec.Struct, frozen=True):
    part_number: int
    etag: str


class _Upload(msgspec.Struct, frozen=True):
    path: str
    """The file's name or, from older clients, its whole path on their disk."""
    directory: str = ""
    num_parts: int = 1
    upload_id: str = ""
    parts: list[_Part] = []

    @property
    def target(self) -> str:
        is_posix = "/" in self.path and not ntpath.splitdrive(self.path)[0]
        name = self.path.rpartition("/")[2] if is_posix else self.path.replace("\\", "/").rpartition("/")[2]
        return check_path(join(self.directory, require("path", check_path(name))))


class _Download(msgspec.Struct, frozen=True):
    path: str


class PresignedTransfers:
    """The handlers for an artifact root on S3."""

    def __init__(self, proxy: ArtifactProxy, root: ArtifactRoot, s3: S3Transfers) -> None:
        self._proxy, self._root, self._s3 = proxy, root, s3
        self._hashing: set[asyncio.Task[None]] = set()

    async def close(self) -> None:
        """Stop computing digests."""
        for task in self._hashing:
            task.cancel()
        await asyncio.gather(*self._hashing, return_exceptions=True)

    def endpoints(self) -> tuple[Endpoint, ...]:
        """Return the routes below ``mlflow-artifacts/``."""
        return (
            Endpoint("POST", "mpu/create/{directory:path}", _Upload, self._create),
            Endpoint("POST", "mpu/complete/{directory:path}", _Upload, self._complete),
            Endpoint("POST", "mpu/abort/{directory:path}", _Upload, self._abort),
            Endpoint("GET", "presigned/{path:path}", _Download, self._download),
        )

    async def _create(self, store: MlflowStore, request: _Upload) -> object:
        path = await self._authorize(store, request)
        await asyncio.to_thread(self._root.check_new_file, path)
        upload, urls = await asyncio.to_thread(self._s3.begin_presigned, path, request.num_parts)
        credentials = [{"url": url, "part_number": number, "headers": {}} for number, url in enumerate(urls, 1)]
        return {"upload_id": upload, "credentials": credentials}

    async def _complete(self, store: MlflowStore, request: _Upload) -> None:
        upload, parts = (
            require("upload_id", request.upload_id),
            sorted(request.parts, key=lambda part: part.part_number),
        )
        if not parts or any(part.part_number != number for number, part in enumerate(parts, 1)):
            raise invalid("The parts must be numbered from 1, without gaps. The file was not stored.")
        record = await self._proxy.authorize_upload(store, request.target)
        await asyncio.to_thread(self._root.check_new_file, request.target)
        await asyncio.to_thread(self._s3.complete, request.target, upload, [part.etag for part in parts])
        await record("")
        task = asyncio.create_task(self._record_digest(request.target, record))
        self._hashing.add(task)
        task.add_done_callback(self._hashing.discard)
        await asyncio.wait([task], timeout=DIGEST_WAIT_S)

    async def _record_digest(self, path: str, record: Callable[[str], Awaitable[None]]) -> None:
        """Read a file back for the digest that native downloads check, unless it is replaced meanwhile."""
        try:
            etag, size = await asyncio.to_thread(self._s3.version, path)
            digest = hashlib.sha256()
            for start in range(0, size, BLOCK_BYTES):
                block = await asyncio.to_thread(self._s3.read, path, start, min(size, start + BLOCK_BYTES))
                await asyncio.to_thread(digest.update, block)
            if await asyncio.to_thread(self._s3.version, path) == (etag, size):
                await record(f"sha256:{digest.hexdigest()}")
        except Exception:  # noqa: BLE001 - no request is left to report it to
            _LOG.exception("%r is stored, but its digest was not recorded", path)

    async def _abort(self, store: MlflowStore, request: _Upload) -> None:
        path = await self._authorize(store, request)
        await asyncio.to_thread(self._s3.abort, path, require("upload_id", request.upload_id))

    async def _download(self, store: MlflowStore, request: _Download) -> object:
        path = await self._proxy.locate(store, request.path)
        entry = await asyncio.to_thread(self._root.stat, path)
        if entry is None or entry.is_directory:
            raise not_found(f"There is no artifact file {request.path!r}.")
        url = await asyncio.to_thread(self._s3.download_url, path, content_disposition(request.path))
        return {"url": url, "headers": {}, "file_size": entry.size}

    async def _authorize(self, store: MlflowStore, request: _Upload) -> str:
        revision = await require_write_access(store.metadata)
        await ArtifactScope(self._root, store.metadata.backend, revision).require(request.target, write=True)
        return request.target

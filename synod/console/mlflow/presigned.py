"""Presigned transfers: the console authorizes and records a file, and the client exchanges its bytes with S3.

The console keeps nothing between the calls of an upload, so each may reach another console. Each is authorized for its
path, and S3 accepts an upload's id only with the key that it was created for.

A logged model may move during the transfer. S3 completes an upload only at that key, which must then not be written.
So its files go to a staging path, and S3 copies them to where the model is at the end. The upload's id then begins with
a nonce. The staging path is a hash of that and the authorized path, so a client cannot choose it.
"""

from __future__ import annotations

import asyncio
import ntpath
import secrets
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from synod.console.artifacts.responses import content_disposition
from synod.console.artifacts.root import ArtifactRoot, check_path, join
from synod.console.mlflow.endpoint import Endpoint
from synod.console.mlflow.proxy import ArtifactProxy
from synod.console.mlflow.uploads import DIGEST_WAIT_S
from synod.metadata.mlflow.api.errors import invalid, not_found
from synod.metadata.mlflow.api.store import MlflowStore
from synod.metadata.mlflow.api.validation import require

if TYPE_CHECKING:
    from synod.console.artifacts.s3 import S3Transfers

UNSUPPORTED: Final = "Multipart upload is not supported for the current artifact repository: presigned URLs need S3."
"""MLflow 2's client falls back to a plain upload only if the message starts with the words before the colon."""

_NONCE_END: Final = ":staged:"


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
        return join(self.directory, require("path", check_path(name)))


class _Download(msgspec.Struct, frozen=True):
    path: str


class PresignedTransfers:
    """The handlers for an artifact root on S3."""

    def __init__(self, proxy: ArtifactProxy, root: ArtifactRoot, s3: S3Transfers) -> None:
        self._proxy, self._root, self._s3 = proxy, root, s3

    def endpoints(self) -> tuple[Endpoint, ...]:
        """Return the routes below ``mlflow-artifacts/``."""
        return (
            Endpoint("POST", "mpu/create/{directory:path}", _Upload, self._create),
            Endpoint("POST", "mpu/complete/{directory:path}", _Upload, self._complete),
            Endpoint("POST", "mpu/abort/{directory:path}", _Upload, self._abort),
            Endpoint("GET", "presigned/{path:path}", _Download, self._download),
        )

    async def _create(self, store: MlflowStore, request: _Upload) -> object:
        pending = self._proxy.uploads.begin(store, request.target)
        path, start = await pending.check(), ""
        if pending.may_move:
            nonce = secrets.token_hex(16)
            path, start = self._staging_path(store, request, nonce), nonce + _NONCE_END
        upload, urls = await asyncio.to_thread(self._s3.begin_presigned, path, request.num_parts)
        credentials = [{"url": url, "part_number": number, "headers": {}} for number, url in enumerate(urls, 1)]
        return {"upload_id": start + upload, "credentials": credentials}

    async def _complete(self, store: MlflowStore, request: _Upload) -> None:
        staged, upload = self._parse_id(store, request)
        parts = sorted(request.parts, key=lambda part: part.part_number)
        if not parts or any(part.part_number != number for number, part in enumerate(parts, 1)):
            raise invalid("The parts must be numbered from 1, without gaps. The file was not stored.")
        etags = [part.etag for part in parts]
        pending = self._proxy.uploads.begin(store, request.target)
        if staged:
            await pending.replace(partial(self._s3.complete_staged, staged, upload, etags), DIGEST_WAIT_S)
            await asyncio.to_thread(self._s3.remove_staged, staged)  # after an error, the client's retry needs it
        else:
            await pending.replace(lambda stored: self._s3.complete(stored, upload, etags), DIGEST_WAIT_S)

    async def _abort(self, store: MlflowStore, request: _Upload) -> None:
        path = await self._proxy.uploads.begin(store, request.target).check()
        staged, upload = self._parse_id(store, request)
        await asyncio.to_thread(self._s3.abort, staged or path, upload)
        if staged:
            await asyncio.to_thread(self._s3.remove_staged, staged)

    async def _download(self, store: MlflowStore, request: _Download) -> object:
        path = await self._proxy.locate(store, request.path)
        entry = await asyncio.to_thread(self._root.stat, path)
        if entry is None or entry.is_directory:
            raise not_found(f"There is no artifact file {request.path!r}.")
        url = await asyncio.to_thread(self._s3.download_url, path, content_disposition(request.path))
        return {"url": url, "headers": {}, "file_size": entry.size}

    def _parse_id(self, store: MlflowStore, request: _Upload) -> tuple[str, str]:
        """Return an upload's staging path, or an empty string if it has none, and its id in S3."""
        nonce, _, upload = request.upload_id.rpartition(_NONCE_END)
        return nonce and self._staging_path(store, request, nonce), require("upload_id", upload)

    def _staging_path(self, store: MlflowStore, request: _Upload, nonce: str) -> str:
        return self._s3.staging_path(repr((store.metadata.keys.prefix, request.target, nonce)))

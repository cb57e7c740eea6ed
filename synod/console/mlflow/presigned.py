"""Presigned transfers: the console authorizes and records a file, and the client exchanges its bytes with S3.

The console keeps nothing between the calls of an upload, so each may reach another console. Each is authorized for its
path, and S3 accepts an upload's id only with the key that it was created for.

The id that a client gets has three fields: a nonce, the upload's origin (see `presigned_files`), and its id in S3. The
upload's mark is a hash of the nonce and the authorized path, so a client cannot choose it.
"""

from __future__ import annotations

import asyncio
import ntpath
import re
import secrets
from typing import TYPE_CHECKING, Final
from urllib.parse import quote, unquote

import msgspec

from synod.console.artifacts.responses import content_disposition
from synod.console.artifacts.root import ArtifactRoot, check_path, join
from synod.console.mlflow.endpoint import Endpoint
from synod.console.mlflow.presigned_files import PresignedFile
from synod.console.mlflow.proxy import ArtifactProxy
from synod.console.mlflow.run_paths import VERSION_DIRECTORY
from synod.metadata.mlflow.api.errors import invalid, not_found
from synod.metadata.mlflow.api.store import MlflowStore
from synod.metadata.mlflow.api.validation import require
from synod.metadata.storage.file_paths import hash_path

if TYPE_CHECKING:
    from synod.console.artifacts.s3 import S3Transfers

UNSUPPORTED: Final = "Multipart upload is not supported for the current artifact repository: presigned URLs need S3."
"""MLflow 2's client falls back to a plain upload only if the message starts with the words before the colon."""

_UPLOAD_ID: Final = re.compile(r"([0-9a-f]{32}):([^:]*):(.+)", re.DOTALL)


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
        path, nonce = await self._proxy.uploads.begin(store, request.target).check(), secrets.token_hex(16)
        # A version's earlier places are not recorded, so its origin could not be verified.
        is_staged = (
            request.target.startswith(VERSION_DIRECTORY) or await asyncio.to_thread(self._s3.head, path) is not None
        )
        origin, mark = "" if is_staged else path, _mark_of(store, request, nonce)
        upload, urls = await asyncio.to_thread(
            self._s3.begin_presigned, origin or self._s3.staging_path(mark), request.num_parts, mark
        )
        credentials = [{"url": url, "part_number": number, "headers": {}} for number, url in enumerate(urls, 1)]
        return {"upload_id": f"{nonce}:{quote(origin)}:{upload}", "credentials": credentials}

    async def _complete(self, store: MlflowStore, request: _Upload) -> None:
        parts = sorted(request.parts, key=lambda part: part.part_number)
        if not parts or any(part.part_number != number for number, part in enumerate(parts, 1)):
            raise invalid("The parts must be numbered from 1, without gaps. The file was not stored.")
        pending = self._proxy.uploads.begin(store, request.target)
        await self._find_file(store, request).complete(pending, [part.etag for part in parts])

    async def _abort(self, store: MlflowStore, request: _Upload) -> None:
        path = await self._proxy.uploads.begin(store, request.target).check()
        await self._find_file(store, request).abort(path)

    async def _download(self, store: MlflowStore, request: _Download) -> object:
        path = await self._proxy.locate(store, request.path)
        entry = await asyncio.to_thread(self._root.stat, path)
        if entry is None or entry.is_directory:
            raise not_found(f"There is no artifact file {request.path!r}.")
        url = await asyncio.to_thread(self._s3.download_url, path, content_disposition(request.path))
        return {"url": url, "headers": {}, "file_size": entry.size}

    def _find_file(self, store: MlflowStore, request: _Upload) -> PresignedFile:
        if (match := _UPLOAD_ID.fullmatch(require("upload_id", request.upload_id))) is None:
            raise invalid(
                "The upload's id was not issued by this release of Synod. Nothing was stored: upload the file again."
            )
        mark, origin = _mark_of(store, request, match[1]), check_path(unquote(match[2]))
        return PresignedFile(self._root, store, mark=mark, origin=origin, upload=match[3])


def _mark_of(store: MlflowStore, request: _Upload, nonce: str) -> str:
    return hash_path(repr((store.metadata.keys.prefix, request.target, nonce))).decode()

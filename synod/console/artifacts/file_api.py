"""The API through which Synod's own clients reach the artifact root.

Its client is `synod.datasets.content.storage.console_files`.

It serves stored paths, not the trees of runs, within the caller's `ArtifactScope`. It never changes a file: a client
may add files to an upload until that is registered, remove those that the collector has condemned, and add and remove
those of traces. A maintainer may also fill a new pinned copy, remove one that has no record, and drop a claim.
The console keeps nothing between requests, so each may reach another one.
"""

from __future__ import annotations

import asyncio
import os
import re
import secrets
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import msgspec
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from replica.client.errors import PermissionDenied
from replica.files.atomic_files import write_atomically
from synod.console.artifacts.pinned import read_copy_for_change
from synod.console.artifacts.responses import content_disposition, file_response
from synod.console.artifacts.root import ArtifactRoot, PendingFile, check_path
from synod.console.artifacts.scope import ArtifactScope
from synod.console.artifacts.team_files import measure_team, remove_team_files
from synod.datasets.content.storage.console_client import API, API_HEADER
from synod.filestore.errors import NoData
from synod.filestore.files import File
from synod.filestore.reuse import reuse_file
from synod.filestore.sources import Source
from synod.metadata.assets.stored_files import SHA256, hash_file, stat
from synod.metadata.backend import Backend
from synod.metadata.model.errors import AlreadyExists, InvalidValue
from synod.metadata.storage.artifact_root import PROBE_FILE, cluster_name
from synod.metadata.storage.claims import is_claim
from synod.metadata.storage.file_paths import hash_path, is_pinned, parse_path, to_location
from synod.metadata.storage.file_storage import StoredDirectory

if TYPE_CHECKING:
    from synod.console.artifacts.s3 import S3Transfers

PROBE_LIFETIME_S: Final = 10.0
"""An older probe is replaced before it is reported, so that no copy of the root has the current one."""

WRITE_BYTES: Final = 4 << 20
WRITE_CHUNKS_MAX: Final = 1024
"""One batch of this size is written while the next arrives."""

ETAGS_BYTES_MAX: Final = 2 << 20

_TRACE_FILE: Final = re.compile(r"stores/[^/]+/traces/")

Handler: TypeAlias = Callable[[Backend, Request], Awaitable[Response]]
_Call: TypeAlias = Callable[[Backend, Request, str], Awaitable[object]]


class FileApi:
    """The handlers. They raise `SynodError`, `ContentError` and `OSError`."""

    def __init__(self, root: ArtifactRoot) -> None:
        self._root = ArtifactRoot(root.uri, shared=root.shared, reserved=True)
        self._probe_lock = threading.Lock()

    def handlers(self) -> Iterator[tuple[str, str, Handler]]:
        """Yield the method, path and handler of every route."""
        calls: list[tuple[str, str, _Call]] = [
            ("GET", "root", self._describe),
            ("GET", "status", self._status),
            ("GET", "listing", self._list),
            ("GET", "content", self._read),
            ("PUT", "content", self._write),
            ("PUT", "copy", self._copy),
            ("DELETE", "content", self._remove),
        ]
        if self._root.s3 is not None:
            calls += [
                ("GET", "link", self._link),
                ("POST", "parts", self._begin_parts),
                ("PUT", "parts", self._complete_parts),
                ("DELETE", "parts", self._abort_parts),
            ]
        for method, name, call in calls:
            yield method, API + name, partial(self._respond, call)
        yield from self._team_handlers()

    def _team_handlers(self) -> Iterator[tuple[str, str, Handler]]:
        for method, call in (("GET", measure_team), ("DELETE", remove_team_files)):
            yield method, API + "team", partial(self._respond, partial(call, self._root.uri), needs_store=False)

    async def _respond(self, call: _Call, backend: Backend, request: Request, *, needs_store: bool = True) -> Response:
        params = request.query_params
        if needs_store:
            await backend.db.open_nearby()
        else:  # confirms the caller, also an anonymous one, and the cluster's identity
            await backend.db.store.auth.whoami()
        served = {
            "cluster": cluster_name(backend.db.store),
            "prefix": backend.keys.prefix.decode(),
            "root": self._root.uri,
        }
        for name, own in served.items():
            if (meant := params.get(name) or own) != own:
                message = f"it serves the {name} {own!r}, not {meant!r}"
                if name == "root":
                    message += "; if the root has moved, record it for each store: `synod md root` says how"
                return JSONResponse({"message": message}, status_code=421)
        result = await call(backend, request, check_path(params.get("path", ""), reserved=True))
        if not isinstance(result, Response):
            result = Response(msgspec.json.encode(result or {}), media_type="application/json")
        result.headers[API_HEADER] = "1"
        return result

    # ------------------------------------------------------------------------------------------------------- reading

    async def _describe(self, backend: Backend, _request: Request, _path: str) -> object:
        await backend.db.revision()  # the replicas refuse an anonymous caller
        return {"root": self._root.uri, "probe": await asyncio.to_thread(self._probe)}

    def _probe(self) -> str:
        """Return the current content of the root's probe file; empty if it has none."""
        if (directory := Source(self._root.uri).path) is None:
            return ""
        path = os.path.join(directory, PROBE_FILE)
        with self._probe_lock, suppress(OSError, ValueError):
            with suppress(OSError), open(path, encoding="ascii") as file:
                status = os.fstat(file.fileno())
                is_own = not hasattr(os, "geteuid") or status.st_uid == os.geteuid()
                if is_own and abs(time.time() - status.st_mtime) < PROBE_LIFETIME_S:
                    return file.read(64)
            os.makedirs(directory, exist_ok=True)
            with suppress(FileNotFoundError):
                os.unlink(path)  # a replaced file would keep its owner
            write_atomically(path, (probe := secrets.token_hex(16)).encode(), durable=False)
            return probe
        return ""

    async def _status(self, backend: Backend, _request: Request, path: str) -> object:
        await self._require_readable(backend, path)
        return await asyncio.to_thread(self._stat, path)

    def _stat(self, path: str) -> dict[str, Any]:
        if (entry := self._root.stat(path)) is None:
            raise NoData(f"there is no file at {self._root.uri}{path}")
        if entry.is_directory:
            return {"type": "directory", "size": 0}
        info = stat(self._source(path))
        times = [info.get(field) for field in ("ETag", "etag", "mtime", "LastModified", "last_modified")]
        return {"type": "file", "size": entry.size, "etag": hash_path(repr(times)).decode() if any(times) else ""}

    async def _list(self, backend: Backend, _request: Request, path: str) -> object:
        await self._require_readable(backend, path)
        if not path:
            raise InvalidValue("the whole artifact root is not listed: name a directory in it")
        await asyncio.to_thread(self._root.stat, path)  # refuses a link that leaves the root
        return await asyncio.to_thread(self._stored(path).files, confirm=True)

    async def _read(self, backend: Backend, request: Request, path: str) -> object:
        await self._require_readable(backend, path)
        return await file_response(self._root, path, byte_range=request.headers.get("range", ""))

    async def _link(self, backend: Backend, _request: Request, path: str) -> object:
        await self._require_readable(backend, path)
        await asyncio.to_thread(self._stat, path)
        return {"url": await asyncio.to_thread(self._s3.download_url, path, content_disposition(path))}

    async def _require_readable(self, backend: Backend, path: str) -> None:
        await ArtifactScope(self._root, backend, await backend.db.revision()).require(path)

    # ------------------------------------------------------------------------------------------------------- writing

    async def _write(self, backend: Backend, request: Request, path: str) -> None:
        digest, size = request.query_params.get("digest", ""), _number(request.headers.get("content-length"), "length")
        if not SHA256.match(digest):
            raise InvalidValue("an upload names its digest, as sha256: and 64 hexadecimal digits. Nothing was stored")
        if await self._is_stored(backend, path):
            async for _ in request.stream():  # the client reads the response only after it has sent the file
                pass
            if await asyncio.to_thread(hash_file, self._source(path)) != digest:
                raise AlreadyExists(f"another file is at {path!r}, and was not changed")
            return
        file = await asyncio.to_thread(self._root.create, path, size)
        writing = asyncio.ensure_future(asyncio.sleep(0))
        try:
            chunks, pending = list[bytes](), 0
            async for chunk in request.stream():
                chunks.append(chunk)
                if (pending := pending + len(chunk)) >= WRITE_BYTES or len(chunks) >= WRITE_CHUNKS_MAX:
                    await writing
                    writing, chunks, pending = asyncio.ensure_future(asyncio.to_thread(_write_all, file, chunks)), [], 0
            await writing
            await asyncio.to_thread(_write_all, file, chunks)
            if file.digest != digest:
                raise InvalidValue(f"{path!r} changed while it was sent, and was not stored: finish writing it first")
            await asyncio.to_thread(file.commit)
        finally:
            await asyncio.shield(asyncio.gather(writing, asyncio.to_thread(file.discard), return_exceptions=True))

    async def _copy(self, backend: Backend, request: Request, path: str) -> None:
        """Add a file of another upload to an upload, so that the client need not send it again."""
        source, digest = check_path(request.query_params.get("source", "")), request.query_params.get("digest", "")
        revision = await backend.db.revision()
        await ArtifactScope(self._root, backend, revision).require(source)
        if not (_is_in_upload(source) and _is_in_upload(path) and SHA256.match(digest)):
            raise InvalidValue("a copy names the digest of a file, and its paths in two uploads. Nothing was stored")
        if await self._is_stored(backend, path, revision):
            raise AlreadyExists(f"a file is at {path!r}, and was not changed")
        await asyncio.to_thread(self._reuse, source, path, digest)

    def _reuse(self, source: str, path: str, digest: str) -> None:
        size, stored = self._stat(source)["size"], self._source(source)
        self._root.check_new_file(path)
        if not reuse_file(stored, self._source(path), File(source, size, digest)):
            raise InvalidValue(f"{source!r} has other content, or cannot be copied here. Nothing was stored: send it")

    async def _begin_parts(self, backend: Backend, request: Request, path: str) -> object:
        if await self._is_stored(backend, path):
            raise AlreadyExists(f"a file is at {path!r}, and was not changed")
        await asyncio.to_thread(self._root.check_new_file, path)
        count = _number(request.query_params.get("count"), "count")
        upload, urls = await asyncio.to_thread(self._s3.begin_presigned, path, count)
        return {"upload": upload, "urls": urls}

    async def _complete_parts(self, backend: Backend, request: Request, path: str) -> None:
        upload, size = request.query_params.get("upload", ""), _number(request.query_params.get("size"), "size")
        if _number(request.headers.get("content-length"), "length") > ETAGS_BYTES_MAX:
            raise InvalidValue("the list of parts is too long. Nothing was stored")
        try:
            etags = msgspec.json.decode(await request.body(), type=list[str])
        except msgspec.MsgspecError as error:
            raise InvalidValue(f"the body is not a list of ETags ({error}). Nothing was stored") from None
        if not await self._is_stored(backend, path):  # if it is, the response to an earlier attempt was lost
            await asyncio.to_thread(self._s3.complete, path, upload, etags)
        if (await asyncio.to_thread(self._stat, path))["size"] != size:
            raise AlreadyExists(f"the file at {path!r} does not have {size} bytes")

    async def _abort_parts(self, backend: Backend, request: Request, path: str) -> None:
        revision = await backend.db.revision()
        if is_pinned(f"/{path}"):
            await read_copy_for_change(backend, path, revision)
        else:
            await ArtifactScope(self._root, backend, revision).require(path, write=True)
        await asyncio.to_thread(self._s3.abort, path, request.query_params.get("upload", ""))

    async def _is_stored(self, backend: Backend, path: str, revision: int = 0) -> bool:
        """Return True if a file exists. If not, check that the caller may add it."""
        revision, group = revision or await backend.db.revision(), parse_path(f"/{path}")
        if is_pinned(f"/{path}"):
            copy = await read_copy_for_change(backend, path, revision)
            if copy is None or copy.state != "copying":
                raise PermissionDenied(f"{path!r} is not in a copy that is being pinned. Nothing was stored")
            return await asyncio.to_thread(self._root.stat, path) is not None
        await ArtifactScope(self._root, backend, revision).require(path, write=True)
        if not (_is_in_upload(path) or (group is None and _TRACE_FILE.match(path))):
            raise PermissionDenied(f"{path!r} is not in the directory of an upload. Nothing was stored")
        if (entry := await asyncio.to_thread(self._root.stat, path)) is not None and not entry.is_directory:
            return True
        if group and any(await backend.db.fetch_prefixes(backend.keys.file_records_of(group.group), revision)):
            raise AlreadyExists(f"{group.directory!r} belongs to an artifact already, and takes no further file")
        return False

    async def _remove(self, backend: Backend, _request: Request, path: str) -> None:
        revision = await backend.db.revision()
        if not await self._is_released(backend, path, revision):
            raise PermissionDenied(f"{path!r} may still be needed, and was not removed: delete its artifact instead")
        await asyncio.to_thread(self._unlink, path)

    async def _is_released(self, backend: Backend, path: str, revision: int) -> bool:
        """Return True if nothing needs a file. Raises `PermissionDenied` unless the caller may write there."""
        if is_pinned(f"/{path}"):
            return await read_copy_for_change(backend, path, revision) is None
        await ArtifactScope(self._root, backend, revision).require(path, write=True)
        if is_claim(path):
            return await backend.db.pins.is_maintainer()
        if (group := parse_path(f"/{path}")) is None:
            return _TRACE_FILE.match(path) is not None
        return await backend.db.get_key(backend.keys.condemnation(group.group), revision) is not None

    def _unlink(self, path: str) -> None:
        if (entry := self._root.stat(path)) is not None and not entry.is_directory:
            self._stored(path).remove([""])
            self._stored(path).remove_empty_directories()

    @property
    def _s3(self) -> S3Transfers:
        assert self._root.s3 is not None
        return self._root.s3

    def _source(self, path: str) -> Source:
        return Source(self._root.uri).child(path)

    def _stored(self, path: str) -> StoredDirectory:
        return StoredDirectory(to_location(self._root.uri), path, None)


def _is_in_upload(path: str) -> bool:
    group = parse_path(f"/{path}")
    return group is not None and (group.kind, group.root) == ("upload", "/") and bool(group.inner)


def _write_all(file: PendingFile, chunks: list[bytes]) -> None:
    for chunk in chunks:
        file.write(chunk)


def _number(text: str | None, what: str) -> int:
    if text is None or not (text.isascii() and text.isdecimal() and len(text) < 20):
        raise InvalidValue(f"the request needs its {what} as a number. Nothing was changed")
    return int(text)

"""The storage driver for an artifact root that this machine reaches through a console.

It travels in ``storage_options``, under `sources.CONSOLE_OPTION`. A `Source` whose URI lies in the root then uses it in
place of the local disk or of fsspec, so it has some methods of an fsspec file system. Its paths begin with a slash,
which is the root. `console_upload` writes large files.
"""

from __future__ import annotations

import hashlib
import io
import os
import time
from contextlib import suppress
from http import HTTPStatus
from multiprocessing.reduction import ForkingPickler
from typing import Any, Final
from urllib.parse import unquote, urlsplit

import msgspec

from replica.access.passwords import environment_token
from synod.datasets.content.storage.console_client import ConsoleClient, ConsoleRoute
from synod.filestore.drivers import is_managed
from synod.filestore.errors import NoData
from synod.filestore.http_connections import RequestFailed

LIST_TIMEOUT_S: Final = 1800.0
"""A listing may cover all files of a store."""

PRESIGNED_READ_BYTES_MIN: Final = 1 << 20
"""A smaller file is not worth the request for its URL."""

LINK_REUSE_S: Final = 300.0
LINKS_MAX: Final = 64

PRESIGNED_PAUSE_S: Final = 300.0
"""How long all bytes go through the console after a presigned request has failed, as to a private bucket."""


class ConsoleFiles:
    """The files of one root. Methods block, and raise as `ConsoleClient.call`."""

    def __init__(self, route: ConsoleRoute) -> None:
        self.client = ConsoleClient(route)
        self.connections = self.client.connections
        self._root = _decoded(route.root)
        self._links: dict[str, tuple[float, str]] = {}
        self._presign_from = 0.0

    def __reduce__(self) -> tuple[Any, ...]:
        """Leave out the credential, since a pickle may end up in a checkpoint. `multiprocessing` passes it on."""
        route = self.client.route
        return _rebuild if route.token else ConsoleFiles, (msgspec.structs.replace(route, token=""),)

    def __deepcopy__(self, _memo: object) -> ConsoleFiles:
        return self

    def path_of(self, uri: str) -> str | None:
        """Return the path of a URI or a plain path, or None if it is not in the root."""
        location = _decoded(uri).removesuffix("/") + "/"
        if not location.startswith(self._root):
            return None
        path = "/" + location.removeprefix(self._root).removesuffix("/")
        # This machine may have a directory of the same name, with files that were published in place.
        is_in_place = location.startswith("/") and not is_managed(path) and os.path.exists(location.removesuffix("/"))
        return None if is_in_place and path != "/" else path

    @property
    def presigns(self) -> bool:
        """True if bytes should be exchanged with the bucket itself."""
        return self._root.startswith(("s3://", "s3a://")) and time.monotonic() >= self._presign_from

    def pause_presigning(self) -> None:
        """Note that the bucket does not answer this machine."""
        self._presign_from = time.monotonic() + PRESIGNED_PAUSE_S

    def call(self, method: str, name: str, path: str, params: dict[str, Any] | None = None, **options: Any) -> Any:
        """Return the JSON result of a request about a path."""
        return msgspec.json.decode(self.client.call(method, name, {"path": path[1:], **(params or {})}, **options))

    def info(self, path: str) -> dict[str, Any]:
        """Return the ``type`` and ``size`` of a path, and an ``etag`` that changes with its content."""
        return {"name": path, **self.call("GET", "status", path)}

    def find(self, path: str, **_options: object) -> dict[str, dict[str, Any]]:
        """Return the details of all files at or below a path."""
        top, files = path.rstrip("/"), {}
        for name, (size, time_ms) in self.call("GET", "listing", path, timeout_s=LIST_TIMEOUT_S).items():
            found = f"{top}/{name}".removesuffix("/")
            files[found] = {"name": found, "type": "file", "size": size, "mtime": time_ms / 1000}
        return files

    def cat_file(self, path: str, start: int, end: int) -> bytes:
        """Return a range of a file, or what the file has of it."""
        if start >= end:
            self.info(path)
            return b""
        headers = {"Range": f"bytes={start}-{end - 1}"}
        if self.presigns and end >= PRESIGNED_READ_BYTES_MIN:
            url = self._link(path)
            with suppress(RequestFailed):
                if (reply := self.connections.request("GET", url, headers)).status == HTTPStatus.PARTIAL_CONTENT:
                    return reply.body
            self.pause_presigning()
        return self.client.call("GET", "content", {"path": path[1:]}, headers=headers)

    def open(self, path: str, _mode: str, *, block_size: int) -> io.BufferedReader:
        """Open a file for sequential reading."""
        if (info := self.info(path))["type"] != "file":
            raise NoData(f"{path[1:]!r} in {self.client.route.root} is a directory")
        return io.BufferedReader(_RangeReader(self, path, info["size"]), max(1, min(block_size, info["size"])))

    def pipe_file(self, path: str, content: bytes) -> None:
        """Write a small file, unless the same one is there."""
        digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
        self.call("PUT", "content", path, {"digest": digest}, body=lambda: content)

    def rm_file(self, path: str) -> None:
        """Remove a file that the store has released, if it exists."""
        self.call("DELETE", "content", path)

    def _link(self, path: str) -> str:
        expires_at, url = self._links.get(path, (0.0, ""))
        if time.monotonic() >= expires_at:
            if len(self._links) >= LINKS_MAX:
                self._links = {}
            url = self.call("GET", "link", path)["url"]
            self._links[path] = time.monotonic() + LINK_REUSE_S, url
        return url


ForkingPickler.register(ConsoleFiles, lambda files: (ConsoleFiles, (files.client.route,)))


def _rebuild(route: ConsoleRoute) -> ConsoleFiles:
    return ConsoleFiles(msgspec.structs.replace(route, token=environment_token()))


class _RangeReader(io.RawIOBase):
    def __init__(self, files: ConsoleFiles, path: str, size: int) -> None:
        self._files, self._path, self._size, self._position = files, path, size, 0

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any, /) -> int:
        end = min(self._size, self._position + len(buffer))
        content = self._files.cat_file(self._path, self._position, end) if self._position < end else b""
        buffer[: len(content)] = content
        self._position += len(content)
        return len(content)


def _decoded(uri: str) -> str:
    """Return a ``file:`` URI of this host as a path, and anything else as it is."""
    if uri.startswith("file:") and (parts := urlsplit(uri)).netloc in {"", "localhost"}:
        return unquote(parts.path)
    return uri

"""The upload of one file to a root behind a console: presigned in parts if possible, and else through the console."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from http import HTTPStatus
from typing import Final

import msgspec

from synod.filestore.console_driver import ConsoleDriver
from synod.filestore.digests import ProgressMeter, for_each, matches
from synod.filestore.errors import Changed, ContentError, NoData, Unavailable
from synod.filestore.files import File
from synod.filestore.http_connections import ANSWER_TIMEOUT_S, RequestFailed
from synod.filestore.sources import STREAM_BYTES, Source

PART_BYTES: Final = 16 << 20
"""The smallest part. A file that has only one goes through the console, which takes fewer requests."""

PARTS_MAX: Final = 2000
PART_ATTEMPTS: Final = 3

FLUSH_BYTES_PER_S: Final = 20 << 20
"""The console answers once the file is durable, which may take this slow a disk."""


def answer_timeout_s(file_bytes: int) -> float:
    """Return how long a console may take to store a file."""
    return ANSWER_TIMEOUT_S + min(file_bytes / FLUSH_BYTES_PER_S, 10 * ANSWER_TIMEOUT_S)


class ConsoleUpload:
    """One file. Its bytes are read from the disk for each attempt, so that little is in memory."""

    def __init__(self, files: ConsoleDriver, path: str, origin: Source, file: File, meter: ProgressMeter) -> None:
        self._files, self._path, self._origin, self._file, self._meter = files, path, origin, file, meter
        self._reported: dict[int, int] = {}
        self._total, self._lock = 0, threading.Lock()

    def run(self) -> None:
        """Store the file. Raises `ContentError`, and `Changed` if it does not match its digest."""
        file = self._file
        if file.size > PART_BYTES and self._files.presigns:
            with suppress(_BucketUnreachable):
                return self._put_presigned()
            self._files.pause_presigning()
            self._reported.clear()
        self._files.call(
            "PUT",
            "content",
            self._path,
            {"digest": file.digest},
            headers={"Content-Length": str(file.size)},
            body=lambda: self._read(0, file.size),
            timeout_s=answer_timeout_s(file.size),
        )
        return None

    def _put_presigned(self) -> None:
        files, size = self._files, self._file.size
        part_bytes = max(PART_BYTES, -(-size // PARTS_MAX))
        starts = range(0, size, part_bytes)
        begun = files.call("POST", "parts", self._path, {"count": len(starts)})
        params = {"upload": begun["upload"], "size": size}
        failed = threading.Event()

        def put_part(number: int) -> str:
            start, end = starts[number], min(size, starts[number] + part_bytes)
            etag = self._put_part(begun["urls"][number], start, end, failed.is_set)
            if not etag:
                failed.set()
                raise _BucketUnreachable
            return etag

        try:
            etags = for_each(put_part, range(len(starts)), remote=True, item_bytes=PART_BYTES)
            if not matches(self._origin, self._file):  # the console does not see these bytes
                raise self._modified_error()
            files.call("PUT", "parts", self._path, params, body=lambda: msgspec.json.encode(etags))
        except BaseException:
            with suppress(ContentError):  # the console also removes abandoned parts
                files.call("DELETE", "parts", self._path, params, rounds=1)
            raise

    def _put_part(self, url: str, start: int, end: int, is_abandoned: Callable[[], bool]) -> str:
        """Return the ETag of a part, or nothing if the bucket does not take it. The request has no credential."""
        headers = {"Content-Length": str(end - start)}
        for _ in range(PART_ATTEMPTS):
            if is_abandoned():
                break
            try:
                reply = self._files.connections.request("PUT", url, headers, self._read(start, end))
            except RequestFailed:
                continue
            if reply.status == HTTPStatus.OK:
                return reply.headers.get("etag", "")
        return ""

    def _read(self, start: int, end: int) -> Iterator[bytes]:
        for position in range(start, end, STREAM_BYTES):
            last = min(end, position + STREAM_BYTES)
            try:
                chunk = self._origin.read(position, last, self._file.size)
            except OSError as error:  # not to be taken for an error of the network
                raise NoData(f"{self._origin.uri} cannot be read: {error}") from error
            if len(chunk) < last - position:
                raise self._modified_error()
            yield chunk
            self._report(start, last - start)

    def _report(self, part: int, sent: int) -> None:
        """Count the bytes of a part, but none twice after a retry."""
        with self._lock:
            self._reported[part] = sent
            if (total := sum(self._reported.values())) > self._total:
                self._meter.add(total - self._total)
                self._total = total

    def _modified_error(self) -> Changed:
        return Changed(f"{self._origin.uri} changed while it was copied, and was not stored: finish writing it first")


class _BucketUnreachable(Unavailable):
    """A presigned request has failed repeatedly."""

"""The S3 driver: s3fs with literal keys, and transfers whose memory does not depend on the size of the file.

S3 accepts 10,000 parts, so the parts of a large file are large too. s3fs holds ten of them in memory for each file.
Here they are streamed from disk.

s3fs takes every 404 for a missing file. But S3 lists an empty prefix with 200, and names a missing key in its response.
Any other 404 is a missing bucket, or comes from a gateway without a route. Here it is an error, so that no caller
deletes or forgets something because of it.
"""

from __future__ import annotations

import asyncio
import io
import mimetypes
import os
import re
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import cached_property
from typing import Any, BinaryIO, Final

from fsspec.asyn import sync_wrapper
from fsspec.callbacks import NoOpCallback
from s3fs import S3FileSystem

from synod.filestore.errors import Changed, NoBucket, WriteFailed

SINGLE_PUT_BYTES_MAX: Final = 4 << 20
PART_BYTES_MIN: Final = 16 << 20
PART_BYTES_MAX: Final = 5 << 30
PARTS_MAX: Final = 10_000

RANGE_BYTES: Final = 8 << 20
"""A longer read is split into concurrent requests."""

REQUESTS_PER_TRANSFER: Final = 8
CHUNK_BYTES: Final = 1 << 20

STALL_TIMEOUTS: Final = 3
"""An upload is given up after this many read timeouts in which the server has taken none of its body."""

_ABSENCE_CODES: Final = frozenset({"NoSuchKey", "NoSuchUpload", "NoSuchVersion"})
_SIGNED_REGION: Final = re.compile(r"/\d{8}/([^/]+)/s3/aws4_request")


def part_size(file_bytes: int) -> int:
    """Return the size of the parts of a multipart upload. Raises `WriteFailed` if S3 cannot hold the file."""
    if file_bytes > PARTS_MAX * PART_BYTES_MAX:
        raise WriteFailed(f"a file on S3 has at most {PARTS_MAX * PART_BYTES_MAX:,} bytes: split it into shards")
    return max(PART_BYTES_MIN, -(-file_bytes // PARTS_MAX))


class StreamingS3FileSystem(S3FileSystem):  # type: ignore[misc]
    """fsspec derives the blocking ``put_file`` and ``cat_file`` from the coroutines that this class overrides."""

    retries = 1
    """botocore and `Source.retry` both retry. With five attempts here too, a silent server would cost half an hour."""

    doubtful_deletions = 0
    """How many deletions have failed or were resent. The server may still execute their first request."""

    def split_path(self, path: str) -> tuple[str, str, None]:
        """Return the bucket and the key. ``?versionId=`` is part of the key."""
        bucket, key, _ = super().split_path(path.replace("?", "\0"))
        return bucket, key.replace("\0", "?"), None

    def rmdir(self, path: str) -> None:
        """Remove an empty directory. Servers that are built on a file system, such as SeaweedFS, keep listing it."""
        bucket, key, _ = self.split_path(path.rstrip("/"))
        self.call_s3("delete_object", Bucket=bucket, Key=f"{key}/")

    async def find_region(self, bucket: str) -> str | None:
        """Return the region in which a bucket accepts signatures, to which botocore redirects an ordinary request."""
        await self.set_session()
        events, regions = (await self.get_s3(bucket)).meta.events, list[str]()

        def note_region(request: Any, **_event: object) -> None:
            if bucket in request.url:
                regions.extend(_SIGNED_REGION.findall(str(request.headers.get("Authorization"))))

        events.register("before-send.s3.HeadBucket", note_region)
        try:
            with suppress(PermissionError):  # a credential may be limited to a prefix; the redirect comes first
                await self._call_s3("head_bucket", Bucket=bucket)
        finally:
            events.unregister("before-send.s3.HeadBucket", note_region)
        return regions[-1] if regions else None

    async def _call_s3(self, method: str, *defaults: Any, **params: Any) -> Any:
        try:
            if "Body" in params:
                return await self._upload(method, defaults, params)
            if method == "delete_object":
                return await self._delete(defaults, params)
            return await super()._call_s3(method, *defaults, **params)
        except FileNotFoundError as error:
            if (response := getattr(error.__cause__, "response", None)) is None:  # a local file, such as a CA's
                raise
            code, is_from_s3 = response["Error"].get("Code"), bool(response["ResponseMetadata"].get("RequestId"))
            if code == "NoSuchBucket" or (method == "head_bucket" and is_from_s3):
                raise NoBucket(params["Bucket"]) from None
            if code in _ABSENCE_CODES and "Key" in params:
                raise
            # The response to HEAD has no body. After S3's own 404, s3fs lists the name, which finds a missing bucket.
            if method == "head_object" and (is_from_s3 or await self._is_absent(defaults, params)):
                raise
            raise ConnectionError(f"HTTP 404 for {method}, which names no missing key") from None

    call_s3 = sync_wrapper(_call_s3)

    async def _delete(self, defaults: tuple[Any, ...], params: dict[str, Any]) -> Any:
        try:
            response = await super()._call_s3("delete_object", *defaults, **params)
        except BaseException:
            self.doubtful_deletions += 1
            raise
        self.doubtful_deletions += response["ResponseMetadata"]["RetryAttempts"] > 0
        return response

    async def _is_absent(self, defaults: tuple[Any, ...], params: dict[str, Any]) -> bool:
        """Return True if the server says in the response to GET that a key does not exist."""
        try:
            (await self._call_s3("get_object", *defaults, **params))["Body"].close()
        except FileNotFoundError:
            return True
        return False

    @cached_property
    def _connections(self) -> asyncio.Semaphore:
        """Uploads wait here for a connection of botocore's pool, where the wait would count as a stall."""
        return asyncio.Semaphore(self.config_kwargs.get("max_pool_connections", 10))

    async def _upload(self, method: str, defaults: tuple[Any, ...], params: dict[str, Any]) -> Any:
        """Make a request with a body. Raises `TimeoutError` if it stalls: aiohttp's timeout starts after the body."""
        body = params["Body"]
        if isinstance(body, bytes | bytearray):
            body = _FilePart(io.BytesIO(body), 0, len(body))
        stall_s = STALL_TIMEOUTS * (self.config_kwargs.get("read_timeout") or self.read_timeout)
        async with self._connections:
            body.seek(0)
            request = asyncio.ensure_future(super()._call_s3(method, *defaults, **params | {"Body": body}))
            try:
                while (left_s := body.used_at + stall_s - time.monotonic()) > 0:
                    if (await asyncio.wait([request], timeout=left_s))[0]:
                        return request.result()
            finally:
                request.cancel()
        raise TimeoutError(f"the upload made no progress for {stall_s:g} s")

    async def _cat_file(
        self, path: str, version_id: str | None = None, start: int | None = None, end: int | None = None, **options: Any
    ) -> bytes:
        if version_id or start is None or end is None or not 0 <= start < end - CHUNK_BYTES:
            return bytes(await super()._cat_file(path, version_id, start, end, **options))
        bucket, key, _ = self.split_path(path)
        # One buffer, which `getvalue` does not copy. Joining the chunks would take twice the memory.
        content, length = io.BytesIO(bytes(end - start)), 0

        async def fetch(offset: int) -> None:
            nonlocal length
            span = f"bytes={offset}-{min(offset + RANGE_BYTES, end) - 1}"
            body = (await self._call_s3("get_object", Bucket=bucket, Key=key, Range=span, **self.req_kw))["Body"]
            try:
                while chunk := await body.read(CHUNK_BYTES):
                    content.seek(offset - start)
                    offset += content.write(chunk)
                    length = max(length, offset - start)
            finally:
                body.close()

        with content:
            await _for_each(fetch, range(start, end, RANGE_BYTES))
            content.truncate(length)
            return content.getvalue()

    async def _put_file(self, lpath: str, rpath: str, callback: Any = None, **_tuning: Any) -> None:
        callback, size = callback or NoOpCallback(), os.stat(lpath).st_size
        if size <= SINGLE_PUT_BYTES_MAX:
            await super()._put_file(lpath, rpath, callback=callback)
            return
        bucket, key, _ = self.split_path(rpath)
        part_bytes, etags = part_size(size), dict[int, str]()
        content_type = mimetypes.guess_type(lpath)[0]
        headers = {"ContentType": content_type} if content_type else {}
        created = await self._call_s3("create_multipart_upload", Bucket=bucket, Key=key, **headers)
        upload = {"Bucket": bucket, "Key": key, "UploadId": created["UploadId"]}

        async def send(offset: int) -> None:
            number, length = offset // part_bytes + 1, min(part_bytes, size - offset)
            with open(lpath, "rb") as file, _FilePart(file, offset, length) as body:  # noqa: ASYNC230 - as s3fs does
                etags[number] = (await self._call_s3("upload_part", PartNumber=number, Body=body, **upload))["ETag"]
            if body.truncated:
                raise Changed(f"{lpath} changed while it was copied, and was not stored: finish writing it first")
            callback.relative_update(length)

        try:
            callback.set_size(size)
            await _for_each(send, range(0, size, part_bytes))
            parts = [{"PartNumber": number, "ETag": etags[number]} for number in sorted(etags)]
            await self._call_s3("complete_multipart_upload", MultipartUpload={"Parts": parts}, **upload)
        except BaseException:
            with suppress(Exception):
                await self._call_s3("abort_multipart_upload", **upload)
            raise


class _FilePart(io.RawIOBase):
    """A range of an open file, as the body of a request."""

    def __init__(self, file: BinaryIO, start: int, length: int) -> None:
        self._file, self._start, self._length = file, start, length
        self._position = 0
        self.used_at = time.monotonic()
        """When the request last read or rewound it."""
        self.truncated = False
        """The file ended early, and zeros were sent instead: the server would wait for the rest of a short body."""

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        self._position = offset + {os.SEEK_SET: 0, os.SEEK_CUR: self._position, os.SEEK_END: self._length}[whence]
        self.used_at = time.monotonic()
        return self._position

    def read(self, size: int | None = -1, /) -> bytes:
        remaining = max(0, self._length - self._position)
        size = remaining if size is None or size < 0 else min(size, remaining)
        self._file.seek(self._start + self._position)
        chunk = self._file.read(size)
        self._position, self.used_at = self._position + size, time.monotonic()
        self.truncated |= len(chunk) < size
        return chunk.ljust(size, b"\0")


async def _for_each(request: Callable[[int], Awaitable[None]], offsets: range) -> None:
    """Make concurrent requests. After an error none starts, and it is raised once the others have ended."""
    pending, errors = iter(offsets), list[Exception]()

    async def work() -> None:
        while not errors and (offset := next(pending, None)) is not None:
            try:
                await request(offset)
            except Exception as error:  # noqa: BLE001 - raised below
                errors.append(error)

    await asyncio.gather(*(work() for _ in offsets[:REQUESTS_PER_TRANSFER]))
    if errors:
        raise errors[0]

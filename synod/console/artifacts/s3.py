"""Multipart uploads and presigned URLs for an artifact root on S3. All methods block, and take checked paths."""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import cached_property
from typing import Any, Final

from fsspec.asyn import sync

from synod.filestore.errors import ContentError, NoData
from synod.filestore.listing import RESERVED_PREFIX
from synod.filestore.s3 import PARTS_MAX, REQUESTS_PER_TRANSFER
from synod.filestore.sources import Source
from synod.metadata.model.errors import InvalidValue
from synod.metadata.storage.file_paths import hash_path

PART_BYTES: Final = 8 << 20
"""Small, because a client that has sent its last byte waits in silence for the parts in flight."""

PARTS_IN_FLIGHT: Final = 3

STREAMED_BYTES_MAX: Final = 1 << 40
"""Bounds the size of the parts, which are held in memory."""

PARTS_PER_DOUBLING: Final = 1500
"""The parts of a body of unknown length grow, so that any file fits S3's number of parts."""

UPLOAD_URL_LIFETIME_S: Final = 12 * 3600
DOWNLOAD_URL_LIFETIME_S: Final = 900
"""MLflow's client renews the URL of a download, but not those of an upload."""

STAGING_PREFIX: Final = f"{RESERVED_PREFIX}upload-"
"""Begins the name of a file at the top of the root that is yet to be copied to its path. No client can name it."""

COPY_PART_BYTES: Final = 64 << 20

_ORIGIN: Final = "synod-staged"
"""The user metadata by which a copy names its staged file."""

ABANDONED_AFTER_S: Final = 7 * 86400
SWEEP_INTERVAL_S: Final = 3600

_BAD_PARTS: Final = frozenset({"EntityTooSmall", "InvalidPart", "InvalidPartOrder"})

_LOG: Final = logging.getLogger(__name__)


class S3Transfers:
    """S3's calls for the files below one URL. Methods raise `ContentError` and `InvalidValue`."""

    def __init__(self, source: Source) -> None:
        self._source = source
        self._system, root = source.filesystem()
        self._bucket, self._prefix, _ = self._system.split_path(root.rstrip("/") + "/")
        self._prefix = self._prefix.lstrip("/")
        self._swept_at = -math.inf

    def stream(self, path: str, size: int | None) -> StreamedUpload:
        """Start to write a file, whose size may be unknown."""
        return StreamedUpload(self, path, size)

    def put(self, path: str, content: bytes) -> None:
        """Write a small file."""
        self._call("put_object", Key=self._prefix + path, Body=content)

    def begin(self, path: str) -> str:
        """Start a multipart upload, and return its id."""
        if time.monotonic() - self._swept_at >= SWEEP_INTERVAL_S:
            self._swept_at = time.monotonic()
            try:
                self._abort_abandoned()
                self._remove_abandoned()
            except ContentError as error:
                _LOG.warning("abandoned multipart uploads were not removed: %s", error)
        return str(self._call("create_multipart_upload", Key=self._prefix + path)["UploadId"])

    def put_part(self, path: str, upload: str, number: int, content: bytes) -> str:
        """Write a part, and return its ETag."""
        key = self._prefix + path
        return str(self._call("upload_part", Key=key, UploadId=upload, PartNumber=number, Body=content)["ETag"])

    def complete(self, path: str, upload: str, etags: Sequence[str]) -> None:
        """Make the file visible, given the ETag of every part in order."""
        parts = [{"PartNumber": number, "ETag": etag} for number, etag in enumerate(etags, 1)]
        self._call(
            "complete_multipart_upload", Key=self._prefix + path, UploadId=upload, MultipartUpload={"Parts": parts}
        )

    def abort(self, path: str, upload: str) -> None:
        """Remove the parts of an upload, if it is still in progress."""
        with suppress(NoData):
            self._call("abort_multipart_upload", Key=self._prefix + path, UploadId=upload)

    @staticmethod
    def staging_path(identity: str) -> str:
        """Return the path at which the upload that a string identifies is staged."""
        return STAGING_PREFIX + hash_path(identity).decode()

    def complete_staged(self, staged: str, upload: str, etags: Sequence[str], path: str) -> None:
        """Complete an upload to a staging path, and copy the file within S3. A repeated call does only what is left."""
        with suppress(NoData):
            if self._call("head_object", Key=self._prefix + path).get("Metadata", {}).get(_ORIGIN) == staged:
                return
        with suppress(NoData):
            self.complete(staged, upload, etags)
        self._copy(staged, path, self._call("head_object", Key=self._prefix + staged)["ContentLength"])

    def remove_staged(self, staged: str) -> None:
        """Remove a staged file, or leave it to a later sweep."""
        try:
            with suppress(NoData):
                self._call("delete_object", Key=self._prefix + staged)
        except ContentError as error:
            _LOG.warning("the staged file %r was not removed: %s", staged, error)

    def _copy(self, staged: str, path: str, size: int) -> None:
        key, metadata = self._prefix + path, {_ORIGIN: staged}
        source = {"Bucket": self._bucket, "Key": self._prefix + staged}
        if size <= (part_bytes := max(COPY_PART_BYTES, -(-size // PARTS_MAX))):
            self._call("copy_object", Key=key, CopySource=source, Metadata=metadata, MetadataDirective="REPLACE")
            return
        upload = self._call("create_multipart_upload", Key=key, Metadata=metadata)["UploadId"]

        def copy_part(start: int) -> str:
            span = f"bytes={start}-{min(start + part_bytes, size) - 1}"
            part = {"Key": key, "UploadId": upload, "PartNumber": start // part_bytes + 1}
            copied = self._call("upload_part_copy", CopySource=source, CopySourceRange=span, **part)
            return str(copied["CopyPartResult"]["ETag"])

        try:
            with ThreadPoolExecutor(REQUESTS_PER_TRANSFER) as copiers:
                self.complete(path, upload, list(copiers.map(copy_part, range(0, size, part_bytes))))
        except Exception:
            with suppress(ContentError):
                self.abort(path, upload)
            raise

    def begin_presigned(self, path: str, parts: int) -> tuple[str, list[str]]:
        """Start a multipart upload, and return its id and a URL for each part."""
        if not 1 <= parts <= PARTS_MAX:
            raise InvalidValue(
                f"An upload has 1 to {PARTS_MAX:,} parts, not {parts:,}. "
                "Nothing was changed: adjust MLFLOW_MULTIPART_UPLOAD_CHUNK_SIZE."
            )
        upload = self.begin(path)
        return upload, [
            self._presign("upload_part", path, UPLOAD_URL_LIFETIME_S, UploadId=upload, PartNumber=number)
            for number in range(1, parts + 1)
        ]

    def download_url(self, path: str, disposition: str) -> str:
        """Return a URL that reads one file."""
        return self._presign("get_object", path, DOWNLOAD_URL_LIFETIME_S, ResponseContentDisposition=disposition)

    def _abort_abandoned(self) -> None:
        """Abort uploads whose client or console was killed. Parts are billed, but no listing of files shows them."""
        for upload in self._call("list_multipart_uploads", Prefix=self._prefix).get("Uploads", ()):
            if "Initiated" in upload:
                times = [upload["Initiated"]]
            else:  # some servers omit it
                parts = self._call("list_parts", Key=upload["Key"], UploadId=upload["UploadId"]).get("Parts", ())
                times = [part["LastModified"] for part in parts]
            if times and time.time() - max(times).timestamp() > ABANDONED_AFTER_S:
                self.abort(upload["Key"].removeprefix(self._prefix), upload["UploadId"])

    def _remove_abandoned(self) -> None:
        """Remove the staged files whose console was killed before it had copied them."""
        for file in self._call("list_objects_v2", Prefix=self._prefix + STAGING_PREFIX).get("Contents", ()):
            if time.time() - file["LastModified"].timestamp() > ABANDONED_AFTER_S:
                self.remove_staged(file["Key"].removeprefix(self._prefix))

    @cached_property
    def _regional_system(self) -> Any:
        """The driver for the bucket's region. botocore presigns for the configured one, often a mere default."""
        region = self._source.retry(lambda: sync(self._system.loop, self._system.find_region, self._bucket))
        if region is None:
            return self._system
        options = self._system.storage_options
        client_options = {**(options.get("client_kwargs") or {}), "region_name": region}
        return type(self._system)(**options | {"client_kwargs": client_options})

    def _presign(self, method: str, path: str, lifetime_s: int, **params: object) -> str:
        system = self._regional_system

        async def sign() -> Any:
            await system.set_session()
            client = await system.get_s3(self._bucket)
            for event in ("choose-signer.s3.GetObject", "choose-signer.s3.UploadPart"):
                client.meta.events.register(event, _choose_version_4, unique_id=event)
            target = {"Bucket": self._bucket, "Key": self._prefix + path}
            return await client.generate_presigned_url(method, Params=target | params, ExpiresIn=lifetime_s)

        return str(sync(system.loop, sign))

    def _call(self, method: str, **params: object) -> Any:
        def attempt() -> Any:
            try:
                return self._system.call_s3(method, Bucket=self._bucket, **params)
            except OSError as error:
                response = getattr(error.__cause__, "response", None) or {}
                if response.get("Error", {}).get("Code") in _BAD_PARTS:
                    return error  # no retry can help
                raise

        if isinstance(result := self._source.retry(attempt), OSError):
            raise InvalidValue(f"S3 refused the parts, and the file was not stored: {result.strerror or result}")
        return result


def _choose_version_4(signature_version: object, **_event: object) -> str | None:
    """Override botocore, which presigns with signature version 2 in old regions. New buckets refuse that."""
    return "s3v4-query" if signature_version in {"s3-query", "v4-query", "s3v4-query"} else None


class StreamedUpload:
    """A file that is sent to S3 while it arrives. `write` blocks while `PARTS_IN_FLIGHT` parts are being sent."""

    def __init__(self, transfers: S3Transfers, path: str, size: int | None) -> None:
        if size is not None and size > STREAMED_BYTES_MAX:
            raise _too_large()
        self._transfers, self._path, self._size = transfers, path, size
        self._buffer, self._received = bytearray(), 0
        self._upload = ""
        self._etags: list[Future[str]] = []
        self._senders = ThreadPoolExecutor(PARTS_IN_FLIGHT)

    def write(self, chunk: bytes | bytearray) -> None:
        """Append to the file."""
        self._received += len(chunk)
        if self._received > STREAMED_BYTES_MAX:
            raise _too_large()
        self._buffer += chunk
        while len(self._buffer) > self._part_bytes():
            self._send_part()

    def commit(self) -> None:
        """Make the file visible."""
        if not self._upload:
            self._transfers.put(self._path, bytes(self._buffer))
            return
        self._send_part()
        self._transfers.complete(self._path, self._upload, [etag.result() for etag in self._etags])
        self._upload = ""

    def close(self) -> None:
        """Abort the upload unless it was committed."""
        self._senders.shutdown(cancel_futures=True)  # a part that arrived after the abort could be kept
        if self._upload:
            try:
                self._transfers.abort(self._path, self._upload)
            except ContentError as error:
                _LOG.warning("the parts of %r were not removed: %s", self._path, error)

    def _part_bytes(self) -> int:
        if self._size is None:
            return PART_BYTES << (len(self._etags) // PARTS_PER_DOUBLING)
        return max(PART_BYTES, -(-self._size // PARTS_MAX))

    def _send_part(self) -> None:
        self._upload = self._upload or self._transfers.begin(self._path)
        if len(self._etags) >= PARTS_IN_FLIGHT:
            self._etags[-PARTS_IN_FLIGHT].result()
        part, number = bytes(memoryview(self._buffer)[: self._part_bytes()]), len(self._etags) + 1
        del self._buffer[: len(part)]
        self._etags.append(self._senders.submit(self._transfers.put_part, self._path, self._upload, number, part))


def _too_large() -> InvalidValue:
    return InvalidValue(
        "A file that passes through the console has at most 1 TiB. It was not stored: upload it presigned."
    )

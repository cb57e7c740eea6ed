"""Multipart uploads and presigned URLs for an artifact root on S3. All methods block, and take checked paths."""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import cached_property
from typing import Any, Final, NamedTuple

from fsspec.asyn import sync

from synod.filestore.errors import Changed, ContentError, NoData
from synod.filestore.listing import RESERVED_PREFIX
from synod.filestore.s3 import PARTS_MAX, REQUESTS_PER_TRANSFER
from synod.filestore.sources import Source
from synod.metadata.model.errors import InvalidValue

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

COPY_PART_BYTES: Final = 16 << 20
"""Small, so that a busy server copies the parts in flight within the read timeout. A retry adds to its load."""

_MARK: Final = "synod-upload"
"""The user metadata that holds `StoredObject.mark`."""

ABANDONED_AFTER_S: Final = 7 * 86400
SWEEP_INTERVAL_S: Final = 3600

_BAD_PARTS: Final = frozenset({"EntityTooSmall", "InvalidPart", "InvalidPartOrder"})

_LOG: Final = logging.getLogger(__name__)


class _Unsupported(ContentError):
    """The server does not implement a request, or one of its headers."""


class StoredObject(NamedTuple):
    """A file in the bucket."""

    path: str
    size: int
    mark: str
    """Identifies the presigned upload that has written it; empty for any other file."""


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

    def begin(self, path: str, **params: object) -> str:
        """Start a multipart upload, and return its id."""
        if time.monotonic() - self._swept_at >= SWEEP_INTERVAL_S:
            self._swept_at = time.monotonic()
            try:
                self._abort_abandoned()
                self._remove_abandoned()
            except ContentError as error:
                _LOG.warning("abandoned multipart uploads were not removed: %s", error)
        return str(self._call("create_multipart_upload", Key=self._prefix + path, **params)["UploadId"])

    def put_part(self, path: str, upload: str, number: int, content: bytes) -> str:
        """Write a part, and return its ETag."""
        key = self._prefix + path
        return str(self._call("upload_part", Key=key, UploadId=upload, PartNumber=number, Body=content)["ETag"])

    def complete(self, path: str, upload: str, etags: Sequence[str], **conditions: str) -> None:
        """Make the file visible, given the ETag of every part in order."""
        parts = [{"PartNumber": number, "ETag": etag} for number, etag in enumerate(etags, 1)]
        self._call(
            "complete_multipart_upload",
            Key=self._prefix + path,
            UploadId=upload,
            MultipartUpload={"Parts": parts},
            **conditions,
        )

    def abort(self, path: str, upload: str) -> None:
        """Remove the parts of an upload, if it is still in progress."""
        with suppress(NoData):
            self._call("abort_multipart_upload", Key=self._prefix + path, UploadId=upload)

    def complete_new(self, path: str, upload: str, etags: Sequence[str]) -> None:
        """Like `complete`, and raise `Changed` if a file is at the path, where the server can check that."""
        try:
            self.complete(path, upload, etags, IfNoneMatch="*")
        except _Unsupported:
            self.complete(path, upload, etags)

    @staticmethod
    def staging_path(mark: str) -> str:
        """Return the path at which the upload with a `StoredObject.mark` is staged."""
        return STAGING_PREFIX + mark

    def head(self, path: str) -> StoredObject | None:
        """Return the file at a path, or None if there is none."""
        try:
            found = self._call("head_object", Key=self._prefix + path)
        except NoData:
            return None
        metadata = {name.lower(): value for name, value in found.get("Metadata", {}).items()}
        return StoredObject(path, found["ContentLength"], metadata.get(_MARK, ""))

    def remove(self, path: str) -> None:
        """Remove a file that is no longer needed. A failure does not fail the upload that it belongs to."""
        try:
            with suppress(NoData):
                self._call("delete_object", Key=self._prefix + path)
        except ContentError as error:
            _LOG.warning("the temporary file %r was not removed: %s", path, error)

    def copy(self, file: StoredObject, path: str) -> None:
        """Copy a file within S3, with its mark. Raises `Changed` if it is replaced, and `NoData` if it is removed.

        The source is checked between the parts and their completion, because SeaweedFS rejects the right ETag of a
        multipart file as a condition of its copy.
        """
        key, metadata, size = self._prefix + path, {_MARK: file.mark}, file.size
        if not size:
            self._call("put_object", Key=key, Body=b"", Metadata=metadata)
            return
        source = {"Bucket": self._bucket, "Key": self._prefix + file.path}
        part_bytes = max(COPY_PART_BYTES, -(-size // PARTS_MAX))
        upload = self._call("create_multipart_upload", Key=key, Metadata=metadata)["UploadId"]

        def copy_part(start: int) -> str:
            part = {"Key": key, "UploadId": upload, "PartNumber": start // part_bytes + 1}
            if size > part_bytes:  # AWS accepts a range only of a file of more than 5 MB
                part["CopySourceRange"] = f"bytes={start}-{min(start + part_bytes, size) - 1}"
            copied = self._call("upload_part_copy", CopySource=source, **part)
            return str(copied["CopyPartResult"]["ETag"])

        try:
            with ThreadPoolExecutor(REQUESTS_PER_TRANSFER) as copiers:
                etags = list(copiers.map(copy_part, range(0, size, part_bytes)))
            if (current := self.head(file.path)) != file:
                raise (Changed if current else NoData)(f"{file.path!r} was replaced or removed during its copy")
            self.complete(path, upload, etags)
        except Exception:
            with suppress(ContentError):
                self.abort(path, upload)
            raise

    def begin_presigned(self, path: str, parts: int, mark: str = "") -> tuple[str, list[str]]:
        """Start a multipart upload of a file with a `StoredObject.mark`, and return its id and a URL for each part."""
        if not 1 <= parts <= PARTS_MAX:
            raise InvalidValue(
                f"An upload has 1 to {PARTS_MAX:,} parts, not {parts:,}. "
                "Nothing was changed: adjust MLFLOW_MULTIPART_UPLOAD_CHUNK_SIZE."
            )
        upload = self.begin(path, Metadata={_MARK: mark} if mark else {})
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
                self.remove(file["Key"].removeprefix(self._prefix))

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
                if (code := response.get("Error", {}).get("Code")) in _BAD_PARTS:
                    return error  # no retry can help
                if code == "PreconditionFailed":
                    raise Changed(f"another file is at {params.get('Key')!r}") from None
                if code == "NotImplemented":
                    raise _Unsupported(f"the server of {self._source.uri} does not implement {method}") from None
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

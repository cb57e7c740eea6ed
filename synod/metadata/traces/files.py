"""The files of traces in artifact storage. Everything here blocks.

| Path under ``stores/STORE/traces/`` | Holds |
| --- | --- |
| ``spans/XX/NAME.json.gz`` | one batch of one trace's spans; written once |
| ``files/t-HASH/`` | what MLflow's client uploads for a trace: attached files, and spans not sent by OTLP |
"""

from __future__ import annotations

import hashlib
import os
import re
import secrets
import zlib
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

import msgspec

from replica.files.atomic_files import flush_directory
from synod.filestore.digests import for_each
from synod.filestore.errors import ContentError, NoData, UnsafeName
from synod.filestore.file_store import write_chunks
from synod.filestore.listing import RESERVED_PREFIX
from synod.filestore.remote import write_bytes
from synod.filestore.sources import Source
from synod.metadata.model.errors import InvalidValue
from synod.metadata.storage.addresses import root_uri
from synod.metadata.storage.claims import ClaimReader
from synod.metadata.storage.file_access import StoreAccess, require_same_store
from synod.metadata.storage.file_paths import STORES, hash_path, to_location
from synod.metadata.storage.file_storage import StoredDirectory
from synod.metadata.traces.model import Span, SpanBatch, TraceRecord

TRACE_BYTES_MAX: Final = 128 << 20
"""Of all spans of one trace, as JSON."""

UPLOADED_SPANS: Final = "traces.json"

_GZIP: Final = 16 + zlib.MAX_WBITS
_NAME: Final = re.compile(r"[0-9a-f]{32}")
_spans: Final = msgspec.json.Decoder(list[Span])


class _UploadedSpans(msgspec.Struct):
    spans: list[Span]


def digest_of(content: bytes) -> str:
    """Return the digest of a batch's JSON."""
    return hashlib.sha256(content).hexdigest()[:32]


def check_size(size: int) -> None:
    """Raise `InvalidValue` if a trace's spans are too large."""
    if size > TRACE_BYTES_MAX:
        raise InvalidValue(f"the spans of a trace have at most {TRACE_BYTES_MAX >> 20} MiB; log large values as files")


def merge_spans(spans: Iterable[Span]) -> list[Span]:
    """Return the last version of each span: the root first, and then by start time."""
    latest = {span.span_id: span for span in spans}
    return sorted(latest.values(), key=lambda span: (bool(span.parent_span_id), span.start_time_unix_nano))


class TraceFiles:
    """The trace files of the stores with one key prefix. Whatever a record says, no path leads to another's.

    Args:
        roots: files are written to the first, and looked for in all.
    """

    def __init__(self, roots: Iterable[str], prefix: str, storage_options: Mapping[str, Any] | None = None) -> None:
        self.roots = list(dict.fromkeys(map(root_uri, roots)))
        self._sources = [Source(root, storage_options) for root in self.roots]
        self.is_local = all(source.path is not None for source in self._sources)
        self._access, self.options = StoreAccess(prefix), storage_options

    def directory(self, store: str) -> str:
        """Return the path of all trace files of a store. Raises `UnsafeName`."""
        if not self._access.owns_store(store):
            raise UnsafeName(f"a trace names the directory of another store, {store[:80]!r}")
        return f"{STORES}/{store}/traces"

    def batch_path(self, batch: SpanBatch) -> str:
        """Return the path of a batch. Raises `UnsafeName`."""
        if not _NAME.fullmatch(batch.name):
            raise UnsafeName(f"{batch.name[:80]!r} is not the name of a span file")
        return f"{self.directory(batch.store)}/spans/{batch.name[:2]}/{batch.name}.json.gz"

    def upload_directory(self, record: TraceRecord) -> str:
        """Return the path under which clients upload a trace's files."""
        return f"{self.directory(record.store)}/files/t-{hash_path(record.info.trace_id).decode()}"

    def stored(self, path: str) -> list[StoredDirectory]:
        """Return a path in each root."""
        return [StoredDirectory(to_location(root), path, self.options) for root in self.roots]

    def write_batch(self, store: str, spans: Sequence[Span]) -> SpanBatch:
        """Write spans durably to a new file."""
        content = msgspec.json.encode(spans)
        check_size(len(content))
        compressed = zlib.compress(content, 3, _GZIP)
        batch = SpanBatch(store, secrets.token_hex(16), digest_of(content), len(content), len(compressed))
        self._write(self.batch_path(batch), compressed)
        return batch

    def read_batches(self, batches: Sequence[SpanBatch]) -> list[Span]:
        """Return the merged spans of batches. Raises `NoData` for a missing file, `ContentError` for a damaged one."""
        check_size(sum(abs(batch.size) for batch in batches))
        spans: dict[SpanBatch, list[Span]] = {}

        def read(batch: SpanBatch) -> None:
            path, content = self.batch_path(batch), b""
            with suppress(zlib.error):
                content = zlib.decompressobj(_GZIP).decompress(self.read(path), abs(batch.size) + 1)
            if digest_of(content) != batch.digest:
                raise ContentError(f"the span file {path} is damaged")
            spans[batch] = _spans.decode(content)

        if not self.is_local:
            for_each(read, batches, remote=True)
        else:
            for batch in batches:
                read(batch)
        return merge_spans(span for batch in batches for span in spans[batch])

    def remove_batches(self, batches: Iterable[SpanBatch], claims: ClaimReader | None = None) -> None:
        """Remove the files of batches, if they exist. For committed ones, pass the ``claims`` that may keep them."""
        for batch in batches:
            for file in self.stored(self.batch_path(batch)):
                require_same_store(file.location)
                if claims and claims.read(file.root):
                    listed = file.files().items()
                    file.remove(name for name, each in listed if not claims.covering(file.root, each.time_ms))
                else:
                    file.remove([""])

    def read_uploaded_spans(self, record: TraceRecord) -> list[Span] | None:
        """Return the spans that a client has uploaded as a file, or None if there is no such file."""
        return self.read_spans_at(f"{self.upload_directory(record)}/{UPLOADED_SPANS}")

    def has_other_spans(self, record: TraceRecord, content: bytes) -> bool:
        """Return True if a trace's ``traces.json`` exists with another content."""
        try:
            return self.read(self.upload_path(record, UPLOADED_SPANS)) != content
        except NoData:
            return False
        except InvalidValue:  # it is too large to read
            return True

    def read_spans_at(self, path: str) -> list[Span] | None:
        """Like `read_uploaded_spans`, given the file's path."""
        try:
            content = self.read(path)
            return msgspec.json.decode(content, type=_UploadedSpans).spans
        except NoData:
            return None
        except (ValueError, RecursionError):  # MLflow 2 has another format, which its client reads
            return []

    def list_uploads(self, record: TraceRecord) -> list[str]:
        """Return the names of the files that clients have uploaded for a trace."""
        names = {name for stored in self.stored(self.upload_directory(record)) for name in stored.files()}
        return sorted(name for name in names if name and RESERVED_PREFIX not in name)

    def upload_path(self, record: TraceRecord, name: str) -> str:
        """Return the path of an upload. Raises `UnsafeName` if it could leave its directory on any platform."""
        if "\0" in name or not {"", ".", ".."}.isdisjoint(re.split(r"[/\\:]", name)):
            raise UnsafeName(f"{name[:80]!r} is not a relative path inside the directory of a trace")
        return f"{self.upload_directory(record)}/{name}"

    def write_uploads(self, record: TraceRecord, files: Mapping[str, bytes]) -> None:
        """Write files as if a client had uploaded them. Raises `UnsafeName`."""
        for name, content in files.items():
            self._write(self.upload_path(record, name), content)

    def read(self, path: str) -> bytes:
        """Return a file's content. Raises `NoData`, and `InvalidValue` beyond `TRACE_BYTES_MAX`."""
        for root in self._sources:
            with suppress(NoData):
                content = bytearray()
                for chunk in root.child(path).stream():
                    content += chunk
                    check_size(len(content))
                return bytes(content)
        raise NoData(f"the trace file {path} is not in {' or '.join(self.roots)}")

    def _write(self, path: str, content: bytes) -> None:
        root = self._sources[0]
        if root.path is None:
            write_bytes(root.child(path), content)
            return
        *parents, name = path.split("/")
        existed = os.path.isdir(os.path.join(root.path, *parents))
        write_chunks(os.path.join(root.path, *parents, name), [content], fsync=True)
        for depth in range(0 if existed else len(parents)):
            flush_directory(os.path.join(root.path, *parents[:depth]))

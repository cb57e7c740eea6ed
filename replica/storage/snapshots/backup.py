"""The backup file format: all keys of a store at one revision, independent of protocol and storage layout.

A snapshot belongs to a replica and includes sessions, history and a log position. A backup holds the keys as a client
reads them, with their revisions, versions and leases, and the replicated settings. It is a framed file
(`replica.storage.snapshots.frames`) with the magic ``SYNODBAK``:

    kind 1    the header, first: `BackupHeader` as MessagePack
    kind 2    keys, ascending: MessagePack array of `KeyValue`
    kind 3    the footer, last: `BackupFooter`

The *digest* is the SHA-256 of the MessagePack-encoded keys in order, so equal data at equal revisions has the same
digest in any cluster. A file without a footer is truncated. A backup is written under a temporary name, synced and
renamed, so a file with the final name is complete.
"""

from __future__ import annotations

import hashlib
import os
import re
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import BinaryIO, Final

import msgspec

from replica.files.file_locks import lock
from replica.kv.arrays import array_header
from replica.kv.operations import KeyValue
from replica.storage.disk.files import FILE_MODE, sync_directory
from replica.storage.errors import StorageError
from replica.system.platforms import O_NOFOLLOW, flush

from .frames import FrameReader, frame, open_private

BACKUP_VERSION: Final = 6
"""Format 2 adds `BackupHeader.records` and `BackupHeader.per_key`. A backup without them has format 1, which earlier
releases restore. Format 3 marks records of feature level 5: a release that ignored them would widen tokens' rights.
Format 4 marks those of level 6: such a release would admit people who are blocked or suspended.
Format 5 marks those of level 7: such a release would not delete them with their user, and so diverge from this one.
Format 6 marks quotas: such a release would neither enforce them nor keep their counts.
"""

FRAME_BYTES: Final = 256 << 10
"""The target size of a frame."""

FRAME_KEYS_MAX: Final = 1024
"""Keys that are encoded at once."""

MAGIC: Final = b"SYNODBAK"
_BOLT_MAGIC: Final = bytes.fromhex("edda0ced")
"""At byte 16 of etcd's database files."""
_HEADER_KIND: Final = 1
_KEYS_KIND: Final = 2
_FOOTER_KIND: Final = 3

_HASHED_KEY: Final = re.compile(rb"[0-9a-f]{64}#{187}")
"""What `bounded_key` returns for a long key."""


class BackupError(StorageError):
    """A backup cannot be written or read."""


class BackupHeader(msgspec.Struct, frozen=True, array_like=True):
    """The source of a backup. Fields may only be appended."""

    version: int
    cluster: str
    revision: int
    protocol: str = ""
    release: str = ""
    created: str = ""
    """In ISO 8601, UTC."""
    leases: tuple[tuple[int, int], ...] = ()
    """The ID and TTL in milliseconds of every lease."""
    records: tuple[tuple[str, bytes, bytes], ...] = ()
    """The users, roles, tokens and quotas, as records of the state (`replica.kv.settings`)."""
    behind: str = ""
    """Why acknowledged writes may be missing; empty if none is."""
    keys_only: str = ""
    """Why ``records`` and ``system_keys`` could not be read; empty if they were."""
    per_key: bool = False
    """The source had no total order: ``revision`` is 0, and each key has revisions of its own."""
    hashed_keys: bool = False
    """The source stored only the digests of long keys (`replica.consensus.interface.bounded_key`)."""
    system_keys: tuple[KeyValue, ...] = ()
    """The artifact roots and the retention policy, in key order."""
    key_bound_leases: tuple[int, ...] = ()
    """Those of ``leases`` that end with their last key."""

    def is_hashed(self, key: bytes) -> bool:
        """Return True if a key of this backup is the digest of a long key."""
        return self.hashed_keys and _HASHED_KEY.fullmatch(key) is not None


class BackupFooter(msgspec.Struct, frozen=True, array_like=True):
    """Counts and a digest that verify the preceding frames."""

    frames: int
    keys: int
    digest: str


_encode = msgspec.msgpack.Encoder().encode
_decode_header = msgspec.msgpack.Decoder(BackupHeader).decode
_decode_keys = msgspec.msgpack.Decoder(list[KeyValue]).decode
_decode_footer = msgspec.msgpack.Decoder(BackupFooter).decode


class BackupWriter:
    """Writes one backup. The file appears under its name only when `finish` succeeds."""

    def __init__(self, path: Path | BinaryIO, header: BackupHeader) -> None:
        """``path`` may be a stream, which stays open. Raises `BackupError`, also if the file exists."""
        self.path = path if isinstance(path, Path) else Path("-")
        self._staged = path.with_name(f".{path.name}.partial") if isinstance(path, Path) else None
        if isinstance(path, Path) and path.exists():
            advice = "choose another name, or rotate backups with `synod backup DIRECTORY --keep N`"
            raise BackupError(f"{path}: exists already, so nothing was written; {advice}")
        self._digest = hashlib.sha256()
        self._frames = 0
        self._keys = 0
        self._chunk: list[memoryview] = []
        self._chunk_bytes = self._chunk_keys = 0
        try:
            # A file is closed by `finish` or `abandon`.
            self._file = open(str(self._staged), "wb", opener=_open_locked) if isinstance(path, Path) else path  # noqa: SIM115
        except BlockingIOError:
            raise BackupError(f"{path}: another backup is being written to it; nothing was written") from None
        except OSError as error:
            raise BackupError(f"{path}: cannot be written: {error.strerror or error}") from None
        self._put(MAGIC)
        self._frame(_HEADER_KIND, _encode(header))

    def add(self, items: Sequence[KeyValue]) -> None:
        """Append keys, which must ascend. Raises `BackupError`."""
        for start in range(0, len(items), FRAME_KEYS_MAX):
            chunk = items[start : start + FRAME_KEYS_MAX]
            # Strip the array header, which depends only on the length.
            encoded = memoryview(_encode(chunk))[len(array_header(len(chunk))) :]
            self._digest.update(encoded)
            self._chunk.append(encoded)
            self._chunk_bytes += len(encoded)
            self._chunk_keys += len(chunk)
            self._keys += len(chunk)
            if self._chunk_bytes >= FRAME_BYTES:
                self._end_chunk()

    @property
    def digest(self) -> str:
        """The digest of the keys so far."""
        return self._digest.hexdigest()

    def finish(self) -> BackupFooter:
        """Write the footer, sync the file and rename it. Raises `BackupError`."""
        if self._chunk:
            self._end_chunk()
        footer = BackupFooter(self._frames, self._keys, self.digest)
        self._frame(_FOOTER_KIND, _encode(footer))
        try:
            self._file.flush()
            if self._staged is None:
                return footer
            flush(self._file.fileno())
            self._close_on_windows()
            self._staged.replace(self.path)
            self._staged = None
            self._file.close()  # releases the lock
            if sys.platform != "win32":
                sync_directory(self.path.absolute().parent)
        except OSError as error:
            raise BackupError(f"{self.path}: cannot be written: {error.strerror or error}") from None
        return footer

    def abandon(self) -> None:
        """Remove the partial file. Does nothing after `finish`."""
        if self._staged is not None:
            self._close_on_windows()
            self._staged.unlink(missing_ok=True)
            with suppress(OSError):  # on a full disk, closing fails like the write before it
                self._file.close()

    def _close_on_windows(self) -> None:
        """Close the file early where an open one cannot be renamed or removed."""
        if sys.platform == "win32":
            with suppress(OSError):
                self._file.close()

    def _end_chunk(self) -> None:
        self._frame(_KEYS_KIND, b"".join((array_header(self._chunk_keys), *self._chunk)))
        self._frames += 1
        self._chunk, self._chunk_bytes, self._chunk_keys = [], 0, 0

    def _frame(self, kind: int, payload: bytes) -> None:
        self._put(frame(kind, payload)[0])

    def _put(self, data: bytes) -> None:
        try:
            self._file.write(data)
        except OSError as error:
            raise BackupError(f"{self.path}: cannot be written: {error.strerror or error}") from None


def _open_locked(path: str, flags: int) -> int:
    """Like `open_private`, also for a file that a killed writer left. Raises `BlockingIOError` if it is in use."""
    descriptor = open_private(path, flags & ~os.O_TRUNC | O_NOFOLLOW)
    try:
        try:
            lock(descriptor)
            os.fchmod(descriptor, FILE_MODE)
        except BlockingIOError:
            raise
        except OSError:
            pass  # a file system without locks or modes
        if not os.path.samestat(os.fstat(descriptor), os.stat(path)):
            raise BlockingIOError  # its writer has finished and renamed it meanwhile
        os.ftruncate(descriptor, 0)
    except BaseException:
        os.close(descriptor)
        raise
    return descriptor


class BackupReader(FrameReader):
    """Reads a backup."""

    error = BackupError
    remedy = "use another backup"

    def __init__(self, path: Path) -> None:
        """Open the file and read its header. Raises `BackupError`."""
        try:
            super().__init__(path, MAGIC, "backup")
        except BackupError:
            if _is_etcd_snapshot(path):
                raise BackupError(
                    f"{path}: is an etcd snapshot, not a Synod backup: start an empty cluster, and load it with "
                    "`synod migrate etcd FILE`"
                ) from None
            raise
        try:
            kind, payload, _ = self.frame()
            if kind != _HEADER_KIND:
                raise self.damage("its header is missing")
            self.header = self.decode(_decode_header, payload)
            if self.header.version > BACKUP_VERSION:
                raise BackupError(
                    f"{path}: has format {self.header.version}, this release reads up to {BACKUP_VERSION}; use a later "
                    "release"
                )
        except BaseException:
            self.close()
            raise

    def items(self) -> Iterator[KeyValue]:
        """Iterate over all keys, then verify and set `footer`. Raises `BackupError`."""
        for page in self.pages():
            yield from page

    def pages(self) -> Iterator[list[KeyValue]]:
        """Like `items`, with the keys of one frame at a time."""
        digest = hashlib.sha256()
        frames = keys = 0
        before = b""
        while True:
            kind, payload, _ = self.frame()
            if kind == _FOOTER_KIND:
                self.footer = self.decode(_decode_footer, payload)
                if self.footer != BackupFooter(frames, keys, digest.hexdigest()):
                    raise self.damage("its keys are not those that were written")
                self.end()
                return
            if kind != _KEYS_KIND:
                raise self.damage(f"a frame of unknown kind {kind}")
            frames += 1
            page = self.decode(_decode_keys, payload)
            for item in page:
                if item.key <= before:
                    raise self.damage("its keys do not ascend")
                before = item.key
            keys += len(page)
            digest.update(memoryview(payload)[len(array_header(len(page))) :])
            yield page

    def verify(self) -> BackupFooter:
        """Read and verify the whole file. Raises `BackupError`."""
        for _ in self.pages():
            pass
        return self.footer


def _is_etcd_snapshot(path: Path) -> bool:
    with suppress(OSError):
        if path.is_file():
            with path.open("rb") as file:
                return file.read(20)[16:] == _BOLT_MAGIC
    return False


def write_backup(path: Path, header: BackupHeader, items: Iterable[KeyValue]) -> BackupFooter:
    """Write a whole backup. Raises `BackupError` or what ``items`` raises, and then leaves no file."""
    left = iter(items)
    return write_pages(path, header, iter(lambda: tuple(islice(left, FRAME_KEYS_MAX)), ()))


def write_pages(path: Path | BinaryIO, header: BackupHeader, pages: Iterable[Sequence[KeyValue]]) -> BackupFooter:
    """Like `write_backup`, but faster for keys that arrive in pages."""
    writer = BackupWriter(path, header)
    try:
        for page in pages:
            writer.add(page)
        return writer.finish()
    finally:
        writer.abandon()

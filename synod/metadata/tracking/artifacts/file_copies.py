"""The local copies of files that wait in a spool log. All methods block.

LOG/copies/ID/NAME         the copy of the file or directory; complete before its record is appended
LOG/copies/ID.done         it needs no upload any more, even if the log's cursor is still before its record
LOG/copies/ID.overtaken    a later checkpoint of its series was registered first
"""

from __future__ import annotations

import errno
import hashlib
import os
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final, Literal, TypeAlias

from msgspec.structs import replace

from replica.system.platforms import flush
from synod.metadata.tracking.artifacts.files import UnusableSource, UploadFailed
from synod.metadata.tracking.settings import logger
from synod.metadata.tracking.spooling.records import LoggedFile
from synod.metadata.tracking.spooling.spool import make_log_directory

RESERVE_BYTES_MAX: Final = 1 << 30
"""A copy leaves its own size free, up to this much, because the training needs the disk too."""

MEDIA_RESERVE_BYTES: Final = 16 << 20
"""Media leave this much free, for the run's points and its result."""

Marker: TypeAlias = Literal["done", "overtaken"]


class FileCopies:
    """The copies of one log."""

    def __init__(self, log_directory: Path) -> None:
        self._log_directory = log_directory

    def add(self, record: LoggedFile, source: Path) -> tuple[LoggedFile, int]:
        """Copy a file or directory. Return the record that points at the copy, and its size. Raises `UploadFailed`."""
        from synod.filestore.errors import ContentError

        directory = self._directory(record)
        copy = directory / (source.name if source.is_file() else "files")
        try:
            try:
                make_log_directory(self._log_directory)
                directory.mkdir(parents=True)
                size = _copy_all(source, copy)
            except BaseException:
                shutil.rmtree(directory, ignore_errors=True)
                raise
        except ContentError as error:
            raise UnusableSource(f"{record.name} cannot be logged: {error}") from error
        except OSError as error:
            raise UploadFailed(f"{record.name} could not be copied to {self._log_directory}: {error}") from error
        return replace(record, copy=copy.relative_to(self._log_directory).as_posix()), size

    def add_content(self, record: LoggedFile, content: bytes) -> LoggedFile:
        """Like `add`, for the bytes of media. Like points, they survive the process without a wait for the disk."""
        copy = self._directory(record) / "content"
        try:
            make_log_directory(self._log_directory)
            usage = shutil.disk_usage(self._log_directory)
            if usage.total and usage.free < len(content) + MEDIA_RESERVE_BYTES:
                raise OSError(errno.ENOSPC, "too little free space; set SYNOD_SPOOL to a larger disk")
            copy.parent.mkdir(parents=True)
            copy.write_bytes(content)
        except OSError as error:
            shutil.rmtree(copy.parent, ignore_errors=True)
            raise UploadFailed(f"it could not be written to {self._log_directory}: {error}") from error
        digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
        return replace(record, copy=copy.relative_to(self._log_directory).as_posix(), digest=digest)

    def mark(self, record: LoggedFile, marker: Marker) -> None:
        """Set a marker, unless the spool is read-only or full. ``done`` also deletes the copy."""
        with suppress(OSError):
            self._directory(record).with_suffix(f".{marker}").touch()
            if marker == "done":
                shutil.rmtree(self._directory(record))

    def is_marked(self, record: LoggedFile, marker: Marker) -> bool:
        """Return True if a marker is set."""
        return self._directory(record).with_suffix(f".{marker}").exists()

    def _directory(self, record: LoggedFile) -> Path:
        return self._log_directory / "copies" / ("".join(filter(str.isalnum, record.external_id)) or "unnamed")


def _copy_all(source: Path, copy: Path) -> int:
    """Copy a file or directory durably, and return its size. Digests are left to the upload."""
    from synod.filestore.errors import Changed
    from synod.filestore.file_store import FSYNC_FILES_MAX, set_executable
    from synod.filestore.listing import Listing, check_name, list_files
    from synod.filestore.sources import Source

    if source.is_dir():
        listing = list_files(Source(str(source), path=str(source)), hidden=True)
    else:
        check_name(source.name)
        listing = Listing([""], source.stat().st_size)
    for message in listing.warnings:
        logger.warning("%s: %s", source, message)
    usage = shutil.disk_usage(copy.parent)
    if usage.total and usage.free < listing.size + min(listing.size, RESERVE_BYTES_MAX):
        raise OSError(errno.ENOSPC, "too little free space; set SYNOD_SPOOL to a larger disk")
    flush_each = len(listing.names) <= FSYNC_FILES_MAX or not hasattr(os, "sync")
    for name in listing.names:
        origin, target = source / name, copy / name
        target.parent.mkdir(parents=True, exist_ok=True)
        before = origin.stat()
        shutil.copyfile(origin, target)
        after = origin.stat()
        if (before.st_size, before.st_mtime_ns) != (after.st_size, after.st_mtime_ns):
            raise Changed(f"{origin} changed while it was copied: finish writing it first")
        set_executable(target, executable=bool(after.st_mode & 0o100))
        if flush_each:
            with target.open("r+b") as file:
                flush(file.fileno())
    if not flush_each:
        os.sync()
    return listing.size

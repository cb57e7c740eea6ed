"""Whether a spool log is still being written, also on a file system whose locks other hosts do not see.

The writer creates ``writer.json``, a `ProcessRecord`, before the log's header. When it closes the log, it renames the
record to ``closed-SEGMENT-BYTES.json``, which needs no free space. The name gives the end of the log, because another
host may see the rename before the last records. Logs of release 0.3 have neither file.
"""

from __future__ import annotations

import os
import re
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from replica.files.file_locks import LocksUnsupported, lock, lock_if_supported
from replica.ownership import mounts
from replica.ownership.process import Liveness, ProcessRecord
from replica.system.platforms import O_BINARY
from synod.metadata.model.clocks import ClockReading, name_clock

WRITER_FILE: Final = "writer.json"
NEW_WRITER_FILE: Final = "writer"

_CLOSED_FILE: Final = re.compile(r"closed-([0-9]+)-([0-9]+)\.json")


class WriterMark:
    """This process's record in a log that it writes. The constructor raises `OSError`."""

    def __init__(self, directory: Path) -> None:
        self._path, self._pid = directory / WRITER_FILE, os.getpid()
        # The record gets its name once it is whole. If another process deletes it as a remnant, the rename fails.
        unfinished = directory / NEW_WRITER_FILE
        with open(os.open(unfinished, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | O_BINARY, 0o600), "wb") as file:
            file.write(ProcessRecord.create(directory, locked=lock_if_supported(file.fileno())).encode())
        unfinished.replace(self._path)
        # On Windows, the open file stands in for the lock.
        self._descriptor = os.open(self._path, os.O_WRONLY) if sys.platform == "win32" else -1

    def close(self, last_segment: Path) -> None:
        """Mark the log as complete, except in a forked child."""
        self._close_file()
        if self._pid == os.getpid():
            with suppress(OSError):
                self._path.rename(self._path.with_name(f"closed-{last_segment.stem}-{_size(last_segment)}.json"))

    def _close_file(self) -> None:
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)


def writer_liveness(header: Path) -> Liveness:
    """Decide whether the log with this header file can still grow."""
    try:
        return _liveness(header)
    except BlockingIOError:
        return Liveness.ALIVE
    except OSError:
        return Liveness.UNKNOWN


def _liveness(header: Path) -> Liveness:
    directory, lock_is_free = header.parent, False
    with suppress(LocksUnsupported), header.open("rb") as file:
        lock(file.fileno(), shared=True)
        # The writer may have replaced the header, and unlocked the one that was opened here.
        lock_is_free = os.path.samestat(os.fstat(file.fileno()), header.stat())
    path = directory / WRITER_FILE
    for closed in filter(None, map(_CLOSED_FILE.fullmatch, os.listdir(directory))):
        complete = _size(directory / f"{closed[1]}.log") >= int(closed[2])
        return Liveness.DEAD if complete or mounts.is_local(directory) else Liveness.UNKNOWN
    writer = ProcessRecord.read(path) or ProcessRecord()
    is_copy = writer.inode not in {0, directory.stat().st_ino}  # whose lock says nothing about the original
    if sys.platform == "win32" and not writer.locked and not writer.kernel.boot_id and not is_copy:
        return _liveness_on_windows(path)
    return writer.liveness(directory, lock_is_free=lock_is_free and not is_copy)


def _liveness_on_windows(record: Path) -> Liveness:
    try:
        record.rename(record)  # refused while a process has it open
    except PermissionError:
        return Liveness.ALIVE
    return Liveness.DEAD


def recorded_writer(directory: Path) -> ProcessRecord | None:
    """Return the writer of a log; None if an earlier release wrote it."""
    try:
        paths = [directory / WRITER_FILE, *directory.glob("closed-*.json")]
        return next(filter(None, map(ProcessRecord.read, paths)), None)
    except OSError:
        return ProcessRecord()


def writer_clock(directory: Path, time_ms: int) -> ClockReading | None:
    """Return a time in a log as a reading of its writer's wall clock. Up to 0.11.0, records have no reading."""
    writer = recorded_writer(directory)
    return ClockReading(name_clock(writer.kernel, writer.host), time_ms) if writer and writer.pid else None


def _size(path: Path) -> int:
    try:
        with path.open("rb") as file:  # opening makes NFS revalidate its cache
            return os.fstat(file.fileno()).st_size
    except FileNotFoundError:
        return 0

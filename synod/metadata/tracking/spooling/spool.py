"""The spool: append-only logs on local disk that hold what a run has logged until the store has committed it.

    SPOOL/RUN-KEY/KIND-WRITER/header.json      identifies the run; the writer holds an exclusive flock on it while it
                                               lives
                             /writer.json      identifies the writer (`synod.metadata.tracking.spooling.log_liveness`)
                             /00000000.log     segments of frames: length, its complement, CRC-32 (4 bytes each), record

Each log has one writing process. A frame is one ``write`` call, so it survives ``kill -9``; an incomplete frame at the
end of a segment is ignored. Segments are deleted once they are committed. If the disk fails, the log continues in
memory.
"""

from __future__ import annotations

import os
import secrets
import struct
import threading
import time
import zlib
from contextlib import suppress
from pathlib import Path
from typing import Final, Literal, NamedTuple, TypeAlias

import msgspec

from replica.client.forking import GUARD
from replica.files.atomic_files import AtomicFile, flush_directory, flush_path, write_locked
from replica.ownership.process import Liveness
from replica.system.platforms import O_BINARY
from synod.metadata.model.errors import WrongLayout
from synod.metadata.runs.lifecycle.records import FORMATS, Header
from synod.metadata.tracking.settings import logger
from synod.metadata.tracking.spooling.log_liveness import WriterMark, writer_liveness
from synod.metadata.tracking.spooling.records import Cursor, Points, Record
from synod.metadata.tracking.spooling.removal import HEADER_FILE, NEW_HEADER_FILE, remove_log

SEGMENT_BYTES: Final = 4 << 20

DISK_BYTES_MAX: Final = 1 << 30
MEMORY_BYTES_MAX: Final = 64 << 20
"""Uncommitted bytes of one log. Beyond that, points are dropped and counted; other records are always kept."""

READ_BYTES: Final = 256 << 10
"""Records that are uploaded as one batch, unless a single one is larger."""

LogKind: TypeAlias = Literal["owner", "worker", "files"]
"""``files`` holds artifacts that await upload, so that unreachable storage delays neither points nor the result."""

_FRAME: Final = struct.Struct("<III")
_ONES: Final = 0xFFFF_FFFF
_encode: Final = msgspec.msgpack.Encoder().encode
_records: Final[msgspec.msgpack.Decoder[Record]] = msgspec.msgpack.Decoder(Record)


class Batch(NamedTuple):
    """Consecutive `Points` records, or one record of another kind, and their position in the log."""

    records: list[Record]
    segment: int
    offset: int
    end: int


class Log:
    """Reads one log, which any process may have written."""

    def __init__(self, path: Path, memory: dict[int, bytearray] | None = None) -> None:
        """``memory`` holds the segments that a writer in this process could not put on disk."""
        self.path = path
        self.kind, _, writer = path.name.partition("-")
        self.writer = int(writer, 16)
        self.damage: set[str] = set()
        """Descriptions of the corrupt parts that were skipped."""
        self._memory = {} if memory is None else memory

    def header(self) -> Header:
        """Read the header. Raises `OSError`, `msgspec.DecodeError`, or `WrongLayout` for a later format."""
        fields = msgspec.json.decode((self.path / HEADER_FILE).read_bytes(), type=dict)
        if fields.get("format") not in FORMATS:
            raise WrongLayout(
                f"{self.path} has spool format {fields.get('format')!r}; this release reads up to {FORMATS[-1]}"
            )
        return msgspec.convert(fields, Header)

    def liveness(self) -> Liveness:
        """Return whether the writing process still has the log open."""
        return writer_liveness(self.path / HEADER_FILE)

    def is_live(self) -> bool:
        """Return True if the log may still grow, and so must not be deleted."""
        return self.liveness() is not Liveness.DEAD

    def read(self, cursor: Cursor) -> Batch | None:
        """Return the next batch after a cursor, or None if there is none yet."""
        # Listed before reading: a segment that has a successor is complete.
        for segment in [each for each in self.segments() if each >= cursor.segment]:
            here = segment == cursor.segment
            batch = self._read_segment(segment, cursor.offset if here else 0, cursor.end if here else 0)
            if batch.records:
                return batch
        return None

    def trim(self, cursor: Cursor) -> None:
        """Delete the segments before a committed cursor."""
        for segment in self.segments():
            if segment < cursor.segment and self._memory.pop(segment, None) is None and not self.damage:
                with suppress(OSError):
                    self.segment_path(segment).unlink()

    def remove(self) -> None:
        """Delete the log, and the run's directory if it was the last."""
        remove_log(self.path)

    def segments(self) -> list[int]:
        names: list[str] = []
        with suppress(FileNotFoundError, NotADirectoryError):
            names = os.listdir(self.path)
        on_disk = (int(name[:-4]) for name in names if name.endswith(".log") and name[:-4].isdecimal())
        return sorted({*on_disk, *self._memory.copy()})

    def segment_path(self, segment: int) -> Path:
        return self.path / f"{segment:08d}.log"

    def _bytes(self, segment: int, offset: int, size: int) -> bytes:
        if (held := self._memory.get(segment)) is not None:
            return bytes(held[offset : offset + size])
        try:
            with self.segment_path(segment).open("rb") as file:
                file.seek(offset)
                return file.read(max(0, min(size, os.fstat(file.fileno()).st_size - offset)))
        except FileNotFoundError:
            return b""  # another uploader has committed and trimmed it

    def _read_segment(self, segment: int, offset: int, end: int) -> Batch:
        data = self._bytes(segment, offset, end - offset if end else READ_BYTES)
        records: list[Record] = []
        at = 0
        while at + _FRAME.size <= len(data):
            size, complement, checksum = _FRAME.unpack_from(data, at)
            record, frame_end = None, at + _FRAME.size + size
            if size ^ complement == _ONES:
                if not at and frame_end > len(data):
                    data = self._bytes(segment, offset, frame_end)
                if frame_end > len(data):
                    break
                record = _decode(data[at + _FRAME.size : frame_end], checksum)
            if records and not isinstance(record, Points):
                break
            if record is None:
                self.damage.add(f"{self.segment_path(segment)} is partly corrupt; its readable records were used")
                at += 1  # search for the next frame
                continue
            records.append(record)
            at = frame_end
            if not isinstance(record, Points):
                break
        if at and not records:
            return self._read_segment(segment, offset + at, end)
        return Batch(records, segment, offset, offset + at)


def _decode(body: bytes, checksum: int) -> Record | None:
    try:
        return _records.decode(body) if zlib.crc32(body) == checksum else None
    except (msgspec.DecodeError, UnicodeDecodeError):
        return None


def make_log_directory(path: Path) -> None:
    """Create a log's directory, in a private one of its run. A log that began on a full disk may have neither."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    path.mkdir(exist_ok=True)


class LogWriter:
    """The log that this process appends to. `append` is thread-safe and may be called from a signal handler."""

    def __init__(self, run_directory: Path, kind: LogKind, header: Header, *, discards: bool = False) -> None:
        """With ``discards``, as for a disabled run, the log stays empty and gets no directory."""
        self._discards = discards
        # The top bit set here keeps writer numbers apart from serial numbers, which name other writers of summaries.
        self.path = run_directory / f"{kind}-{1 << 62 | secrets.randbits(62):016x}"
        self._memory: dict[int, bytearray] = {}
        self.reader = Log(self.path, self._memory)
        self.dropped = 0
        """Points that were dropped because the log was full."""
        self.on_disk = True
        self._header = header
        self._lock = threading.RLock()
        self._lock_file = self._file = -1
        self._mark: WriterMark | None = None
        self._has_header = False
        self._segment = -1
        self._size = SEGMENT_BYTES
        self._full_until = 0.0
        GUARD.register(self._reset_after_fork)
        try:
            if not discards:
                self._create()
        except OSError as error:
            self._fall_back_to_memory(error)

    def append(self, record: Record) -> None:
        """Add a record. Never waits for the network, and raises no I/O error."""
        if self._discards:
            return
        body = _encode(record)
        frame = _FRAME.pack(len(body), len(body) ^ _ONES, zlib.crc32(body)) + body
        with self._lock:
            if self._size >= SEGMENT_BYTES:
                if isinstance(record, Points) and self._is_full():
                    self._drop(len(record.values))
                    return
                self._roll()
            if self.on_disk:
                try:
                    written = os.write(self._file, frame)
                    while written < len(frame):
                        written += os.write(self._file, frame[written:])
                except OSError as error:
                    self._fall_back_to_memory(error)
                    self._roll()
            if not self.on_disk:
                self._memory[self._segment] += frame
            self._size += len(frame)

    def identify(self, header: Header) -> None:
        """Record the run's id once it is known, so that a run that is deleted later is not created again."""
        with self._lock, suppress(OSError):
            self._header = msgspec.structs.replace(header, format=max(header.format, self._header.format))
            if self._has_header:
                self._write_header()

    def require_format(self, number: int) -> None:
        """Make readers of earlier formats refuse the log. Call it before appending a record that they would misread."""
        with self._lock:
            if self._header.format < number:
                self.identify(msgspec.structs.replace(self._header, format=number))

    def persist(self) -> bool:
        """Write the log to disk and flush it. Returns False if part of it exists in memory only."""
        if self._discards:
            return True
        with self._lock:
            try:
                if not self._has_header:
                    self._create()
                for segment, content in self._memory.copy().items():
                    self.reader.segment_path(segment).write_bytes(content)
            except OSError:
                return False
        return self.sync()

    def sync(self) -> bool:
        """Flush the files that exist. Takes no lock, which a thread in a signal handler may hold."""
        try:
            for path in self.path.glob("*.*"):
                flush_path(path)
            flush_directory(self.path)
            flush_directory(self.path.parent)
        except OSError:
            return False
        return True

    def close(self) -> None:
        """Release the log; from here on ``synod md sync`` may upload and delete it."""
        with self._lock:
            descriptors, self._file, self._lock_file = (self._file, self._lock_file), -1, -1
            mark, self._mark, self._has_header = self._mark, None, False
        for each in descriptors:
            if each >= 0:
                with suppress(OSError):
                    os.close(each)
        if mark is not None:
            mark.close(self.reader.segment_path(max(self._segment, 0)))

    def _reset_after_fork(self) -> None:
        """After a fork, in the child: close the inherited descriptors, so that the lock ends with the parent."""
        self._lock = threading.RLock()
        self.close()

    def _create(self) -> None:
        for attempt in range(3):
            try:
                make_log_directory(self.path)
                self._mark = self._mark or WriterMark(self.path)
                self._write_header()
                break
            except FileNotFoundError:  # another process took one of the directories for a remnant, and removed it
                self._mark = None
                if attempt == 2:
                    raise
        self._has_header = True

    def _write_header(self) -> None:
        """Lock the header before renaming it into place, so that no process sees a live log unlocked."""
        target = AtomicFile(self.path / HEADER_FILE, mode=0o600, durable=False, temporary_name=NEW_HEADER_FILE)
        descriptor = write_locked(target, msgspec.json.encode(self._header))
        previous, self._lock_file = self._lock_file, descriptor
        if previous >= 0:
            os.close(previous)

    def _roll(self) -> None:
        segment = self._segment + 1
        if self.on_disk:
            try:
                if self._file >= 0:
                    os.close(os.dup(self._file))  # NFS flushes at a close: no host may see the successor first
                flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | O_BINARY
                opened = os.open(self.reader.segment_path(segment), flags, 0o600)
            except OSError as error:
                self._fall_back_to_memory(error)
            else:
                previous, self._file = self._file, opened
                if previous >= 0:
                    os.close(previous)
        if not self.on_disk:
            self._memory[segment] = bytearray()
        self._segment, self._size = segment, 0

    def _fall_back_to_memory(self, error: OSError) -> None:
        self.on_disk = False
        logger.warning(
            "cannot write the spool in %s (%s). The run continues and buffers in memory, so a crash loses what is not "
            "uploaded yet. Free some space or set SYNOD_SPOOL to another directory.",
            self.path.parent.parent,
            error.strerror or error,
        )

    def _limit(self) -> int:
        return DISK_BYTES_MAX if self.on_disk else MEMORY_BYTES_MAX

    def _is_full(self) -> bool:
        if time.monotonic() >= self._full_until:
            if len(self.reader.segments() if self.on_disk else self._memory) * SEGMENT_BYTES < self._limit():
                return False
            self._full_until = time.monotonic() + 1
        return True

    def _drop(self, points: int) -> None:
        if not self.dropped:
            logger.warning(
                "the spool holds %d MiB that the store has not committed. Metric points are dropped until it does; "
                "the run's tag synod.dropped_points will count them.",
                self._limit() >> 20,
            )
        self.dropped += points


def logs_in(run_directory: Path) -> list[Log]:
    """Return the logs of a run in upload order: workers first, so that their points precede the end of the run."""
    found: list[Log] = []
    for header in run_directory.glob(f"*-*/{HEADER_FILE}"):
        with suppress(ValueError):
            found.append(Log(header.parent))
    return sorted(found, key=lambda each: ({"worker": 0, "owner": 1}.get(each.kind, 2), each.writer))

"""The tail of the log: a preallocated file that makes a commit durable with one flush, in front of LMDB.

A commit of LMDB is two flushes: its pages, then the page that names them. A commit of the log is appended here instead,
by one write and one flush. At leisure, many commits together are written into LMDB, which is called *taking the tail
over*, and their place is used again. So at any time the log is what LMDB holds, followed by the flushes that it doesn't
hold yet, in one order over everything: protocols' records, anchors, incarnations, admissions. LMDB has always the
first part of that order, whole commits of it. This is why an anchor never stands in LMDB without what it presupposes,
nor anything without the anchor that it presupposes.

A *flush* begins on a fresh block and fills whole ones, so that writing it touches no block of another. Integers are big
endian:

    offset  bytes  field
    0       8      salt: random, drawn each time the log is opened
    8       8      number of the commit, counted from the first of the log; those that go into LMDB at once count too
    16      4      length of the records
    20      4      CRC-32 of the records
    24      4      CRC-32 of the 24 bytes before
    28      ...    the records: the writes of the commit's groups as MessagePack; zeros to the end of the block

A put is ``[1, table, key, record]``, a discard of an interval ``[2, table, first, last]``.

A flush lies behind the one before it, or at the start of the file if there is no room for it before the end. LMDB keeps
a *mark* (`replica.storage.log.records.WalCheckpoint`), written in the same transaction as what it speaks of: the salt,
the number of the last flush that is in LMDB, and where that one ended. What lies before the mark may be overwritten.

**What recovery does.** It reads from the mark on, flush by flush, as long as salt, number and checksums are right. At
the first that isn't: if there is anywhere in the file the head of a flush with this salt and a *later* number, the log
is damaged, and refused. Otherwise that is the end. What was read is committed to LMDB, with a mark of a new salt, in
one synced transaction, and only then does the replica speak or write again.

**Why that is right.** There is at most one flush under way: the next is written only after the one before has been
flushed, and the first one after a failure is never written (a failed flush is fatal).

- *Any sectors of the last flush may have arrived, in any order.* If its head or a record is missing, a checksum says so
  (the records of flushes that lay there before have other checksums), and the flush is no part of the log. Nothing in
  it was acknowledged, because its flush had not returned. If all of it has arrived, it counts, which is allowed: a
  crash keeps a prefix of the commits that holds at least the acknowledged ones. No later flush can have left a single
  sector, so the end isn't taken for damage.
- *A flush that was acknowledged is all there*, or the disk has broken its word. If it can't be read and a later one has
  begun, the head of the later one proves it: promises may be lost, and the replica must not vote. Damage to the very
  last flush can't be told from one that never arrived; that is the price of syncing once, which every such log pays.
- *What was there before* in the file is never taken for a flush: it has an earlier number, or another salt. Nor is a
  value that somebody stores, for the salt is not to be guessed.
- *Two crashes running.* After the first, what was read is in LMDB before anything new is written here, and what is new
  has another salt. The second finds the new mark and reads nothing of the time before it.
- *A crash during recovery.* Recovery writes nothing but one transaction of LMDB. Before its commit the old mark holds,
  and recovery is done over; after a power cut it may find less than the first time (what had been only in the page
  cache), but nobody has been told anything since. After its commit the new mark holds.
- *A take-over that is interrupted* is one transaction of LMDB as well. It has happened, with its mark, or it hasn't,
  and the flushes are all still here: their place is given away only once the commit has returned.
- *A flush that failed* may be read in the page cache and not be on the disk. Recovery copies what it reads into LMDB
  and syncs that, and relies on nothing here from then on.
"""

from __future__ import annotations

import errno
import os
import struct
from pathlib import Path
from typing import Final, cast
from zlib import crc32

import msgspec

from replica.consensus.interface import Discard, Put, Record, Write
from replica.platforms import flush_data, forget_cached
from replica.storage.disk.files import FILE_MODE, preallocate, sync_directory
from replica.storage.errors import CorruptStorage

from .records import WalCheckpoint

WAL_BYTES: Final = 24 << 20
"""Length of a new file. Earlier releases made it 32 MiB long; such a file stays as it is."""

BLOCK_BYTES: Final = 4096
"""What a flush begins on a multiple of: no smaller than the sectors of a disk and the pages of its cache."""

SALT_BYTES: Final = 8

_HEAD: Final = struct.Struct(">8sQII")
_CHECKSUM: Final = struct.Struct(">I")
HEAD_BYTES: Final = _HEAD.size + _CHECKSUM.size

_ZEROS: Final = memoryview(bytes(BLOCK_BYTES))


def wal_path(log: Path) -> Path:
    """Where the tail of the log in the directory ``log`` lies."""
    return log / "tail"


class WalFile:
    """The file, open for appending. One thread at a time appends; another may say what has been taken over."""

    def __init__(self, path: Path, mark: WalCheckpoint, *, sync: bool) -> None:
        """``mark`` is durable in LMDB, its salt is new, and nothing here is needed any more. Raises `OSError`."""
        self._descriptor = os.open(path, os.O_RDWR | os.O_CLOEXEC)
        forget_cached(self._descriptor)
        self.capacity = os.fstat(self._descriptor).st_size // BLOCK_BYTES * BLOCK_BYTES
        self._sync = sync
        self._salt = mark.salt
        self._number = mark.number
        self._end = mark.end
        self._taken = mark

    @property
    def mark(self) -> WalCheckpoint:
        """The mark for LMDB once it holds everything that has been appended so far."""
        return WalCheckpoint(self._salt, self._number, self._end)

    def append(self, records: bytes) -> int:
        """Write the records of a commit; they are durable on return. How many bytes of the file that took: 0, and
        nothing is written, when there is no room.

        Raises `OSError`: fatal, whether the flush is on disk is unknown.
        """
        size = HEAD_BYTES + len(records)
        padding = -size % BLOCK_BYTES
        size += padding
        place = self._place(size)
        if place < 0:
            return 0
        head = _HEAD.pack(self._salt, self._number + 1, len(records), crc32(records))
        written = os.pwritev(self._descriptor, (head, _CHECKSUM.pack(crc32(head)), records, _ZEROS[:padding]), place)
        if written != size:
            raise OSError(errno.EIO, os.strerror(errno.EIO))  # what LMDB makes of a write that was cut short, too
        if self._sync:
            flush_data(self._descriptor)
        self._number += 1
        self._end = place + size
        return size

    def skip(self) -> WalCheckpoint:
        """Count a commit that goes into LMDB at once, with everything here, and return the mark to be written with it.

        Its number is then that of no flush. To be followed by `taken`, or by nothing.
        """
        self._number += 1
        return self.mark

    def taken(self, mark: WalCheckpoint) -> None:
        """``mark`` is durable in LMDB: what lies before it may be overwritten."""
        self._taken = mark

    def sync(self) -> None:
        """Flush what was appended without. Raises `OSError`; fatal."""
        flush_data(self._descriptor)

    def close(self) -> None:
        """Close the file."""
        os.close(self._descriptor)

    def _place(self, size: int) -> int:
        """Where a flush of so many bytes goes; -1 if it would overwrite what is needed."""
        end, taken = self._end, self._taken
        if taken.number == self._number:  # nothing here is needed
            if end + size <= self.capacity:
                return end
            return 0 if size <= self.capacity else -1
        if end > taken.end:
            if end + size <= self.capacity:
                return end
            return 0 if size <= taken.end else -1
        return end if end + size <= taken.end else -1


def create_wal(log: Path, size: int) -> bool:
    """Have the file be there, durably, with ``size`` bytes or more. False where the disk has no ample room for it."""
    path = wal_path(log)
    if size < BLOCK_BYTES:
        return False
    if not path.exists():
        os.close(os.open(path, os.O_WRONLY | os.O_CREAT, FILE_MODE))
    preallocate(path, size)
    sync_directory(log)
    return path.stat().st_size >= size


def read_wal(log: Path, mark: WalCheckpoint) -> list[bytes]:
    """The records of each flush behind ``mark``, in order. Changes nothing.

    Raises `CorruptStorage` when a flush that was acknowledged can't be read.
    """
    path = wal_path(log)
    try:
        content = path.read_bytes()
    except OSError as error:
        raise CorruptStorage(
            f"{path}: can't be read ({error.strerror or error}), and what this replica promised last is in "
            "there; restore it, or replace the replica"
        ) from error
    found: list[bytes] = []
    number, place = mark.number + 1, mark.end
    while True:
        head = _head_at(content, place, mark.salt)
        if head is None or head[0] != number:
            place = 0
            head = _head_at(content, place, mark.salt)
        if head is None or head[0] != number:
            break
        begin = place + HEAD_BYTES
        records = content[begin : begin + head[1]]
        if len(records) != head[1] or crc32(records) != head[2]:
            break
        found.append(records)
        number += 1
        place = -(-(begin + head[1]) // BLOCK_BYTES) * BLOCK_BYTES
    later = _latest(content, mark.salt)
    if later > number:
        raise CorruptStorage(
            f"{path}: flush {number} is damaged (flush {later} was written after it); what this replica promised is "
            "unknown, so it must not take part again: replace it with a new member on an empty folder"
        )
    return found


def _head_at(content: bytes, place: int, salt: bytes) -> tuple[int, int, int] | None:
    """Number, length and checksum of the records, where a flush with this salt has its head at ``place``."""
    end = place + _HEAD.size
    if content[place : place + SALT_BYTES] != salt or len(content) < end + _CHECKSUM.size:
        return None
    if crc32(content[place:end]) != _CHECKSUM.unpack_from(content, end)[0]:
        return None
    _, number, length, checksum = _HEAD.unpack_from(content, place)
    return number, length, checksum


def _latest(content: bytes, salt: bytes) -> int:
    """The highest number of a flush with this salt, of which no more than the head need be there."""
    latest = 0
    place = content.find(salt)
    while place >= 0:
        if place % BLOCK_BYTES == 0 and (head := _head_at(content, place, salt)) is not None:
            latest = max(latest, head[0])
        place = content.find(salt, place + 1)
    return latest


encode_groups: Final = msgspec.msgpack.Encoder().encode
"""The records of a flush, for the groups of writes of one commit."""


class _StoredPut(msgspec.Struct, frozen=True, array_like=True, tag=1):
    table: str
    key: bytes
    record: msgspec.Raw


_decode: Final = msgspec.msgpack.Decoder(list[list[_StoredPut | Discard]]).decode


def decode_groups(records: bytes) -> list[list[Write]]:
    """The groups of writes of a flush. What they put are `msgspec.Raw`, encoded already. Raises
    `msgspec.DecodeError`."""
    return [
        [
            Put(write.table, write.key, cast("Record", write.record)) if isinstance(write, _StoredPut) else write
            for write in writes
        ]
        for writes in _decode(records)
    ]

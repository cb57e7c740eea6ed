"""The log environment: what a protocol has promised and accepted, and the storage's own few records.

Each table of the protocol is a named database of one LMDB environment; the table ``meta`` is the storage's. In front of
them lies the tail (`replica.storage.log.wal`): a commit is one append to it, with one flush, and a thread takes what
has gathered there into the tables, many commits in one transaction. Readers see no difference. With durability ``sync``
a commit is on disk when it returns; with ``none`` only the operating system holds it, and a log that was not closed
before the machine stopped is refused.

**When the tail is taken over.** As soon as `TAKEN_SHARE` of it has filled, while commits go on behind that. A group of
this size (2 MiB) spreads LMDB's two flushes over dozens or hundreds of commits, and of a record that each of them
replaces only the last is written. It is small enough to be in the tables before the rest of the tail is full, to be
read again in a moment after a crash, and to keep the disk busy for a few milliseconds only. The work is done on a
thread of its own, in both modes of `replica.storage.log.writer`: while the loop waits for a flush the interpreter is
free, and that is when the thread gets on. Nothing is taken over because the loop is idle: it would save nobody
anything, and the next commit would have to wait for the disk. Only what was discarded is taken over earlier, when
somebody asks how full the log is.

**What goes into the tables at once**, with all that is pending and in one transaction: a commit that begins an epoch,
so that what is pending is always of one epoch; one too large for the tail; one that might not fit into LMDB's map, so
that it fails whole, before it is acknowledged; and every commit where the disk had no room for a tail.

Every record carries a checksum and its epoch (`replica.storage.log.envelope`). A record that can't be read is reported
as `UnreadableRecord`, never as absent. A commit that failed is fatal: nothing in it was acknowledged, whether it is on
disk is unknown, and every later commit is refused with the same error. So is a take-over that failed; what was
acknowledged is safe in the tail then.

Commits may run on a writer thread while the protocol reads on its own: `expect` shows the readers what has been handed
over, `settle` what has been committed since. One thread reads and calls those two, one at a time commits.
"""

from __future__ import annotations

import os
import threading
import time
from collections import deque
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, Final, Literal, TypeAlias

import lmdb
import msgspec

from replica.consensus.codec import Codec, MalformedValue
from replica.consensus.interface import ProtocolSpec, Put, Record, Write
from replica.driver.manifest import MANIFEST_KEY, META_TABLE, SnapshotManifest
from replica.storage.data_directory import Identity
from replica.storage.disk.boot import boot_id
from replica.storage.disk.environment import KEY_BYTES_MAX, PAGE_BYTES, explain, measure, open_environment, open_tables
from replica.storage.disk.files import sync_directory, write_file
from replica.storage.disk.space import Usage
from replica.storage.errors import CorruptStorage, StorageError, WrongReplica
from replica.storage.rollback import TOKEN_BYTES, Start, append_start

from .checkpoint import CheckpointWriter
from .defrag import COPIED_BYTES_MAX, SPARE_BYTES_MIN, SPARE_SHARE_MIN, Copy, clean, copy_tables
from .envelope import Envelope
from .memtable import Memtable
from .reader import Decode, LogReader
from .records import (
    CHECKPOINT_KEY,
    IDENTITY_KEY,
    INCARNATION_KEY,
    Incarnation,
    StorageRecord,
    StoredIdentity,
    WalCheckpoint,
)
from .replica_records import ReplicaRecords
from .wal import SALT_BYTES, WAL_BYTES, WalFile, create_wal, decode_groups, encode_groups, read_wal, wal_path

Durability: TypeAlias = Literal["sync", "none"]
"""``sync``: a commit is on disk when it returns. ``none``: it survives the process, not the machine (experiments)."""

LOG_MAP_BYTES: Final = 16 << 30
"""Address space reserved for the log. The file is sparse and grows with its use."""

TAKEN_SHARE: Final = 1 / 12
"""Of the tail: with so much of it filled since the last time, it is taken over."""

_EVERYTHING: Final = b"\xff" * KEY_BYTES_MAX
"""Sorts behind every key."""

_decode_meta: Final = msgspec.msgpack.Decoder(StorageRecord).decode

_NEW: Final = WalCheckpoint(b"", 0, 0)
"""Of a log that was never opened."""

_SAFE: Final = "what was acknowledged is safe in its tail"


class TakeOvers(msgspec.Struct):
    """What has been taken from the tail so far."""

    count: int = 0
    records: int = 0
    bytes: int = 0
    seconds: float = 0.0
    slowest_s: float = 0.0


class LogEnvironment(ReplicaRecords):
    """The log of one replica, open. Commits are atomic and in order."""

    def __init__(
        self,
        path: Path,
        identity: Identity,
        *,
        durability: Durability = "sync",
        map_bytes: int = LOG_MAP_BYTES,
        wal_bytes: int = WAL_BYTES,
    ) -> None:
        """Open the log in ``path`` and check that it is that of ``identity``.

        A new tail has ``wal_bytes``. Without one (0, or too little room on the disk) every commit goes into the tables
        at once.

        Raises `CorruptStorage`, `WrongReplica`, `StorageError`.
        """
        super().__init__()
        self.path = path
        self.durability: Durability = durability
        self.failure: StorageError | None = None
        """Why commits are refused, once one has failed."""
        if not (path / "data.mdb").is_file():
            raise CorruptStorage(f"{path}: holds no log; restore it, or replace the replica")
        _refuse_lost_writes(path)
        clean(path)
        self._map_bytes = map_bytes
        self._tail: WalFile | None = None
        self.environment = open_environment(path, map_bytes=map_bytes, sync=durability == "sync")
        try:
            self._prepare(identity, wal_bytes)
        except BaseException:
            self._close_files()
            raise

    def _prepare(self, identity: Identity, wal_bytes: int) -> None:
        self.tables: dict[str, Any] = open_tables(self.environment)
        self.pending: tuple[Memtable, ...] = (Memtable(),)
        """What the tables may lack, the newest first: what gathers, and what is being taken over. Replaced as a
        whole."""
        self.expected: deque[tuple[int, Sequence[Write]]] = deque()
        """Groups handed over to be committed, oldest first; the readers see them before they are."""
        self.checkpoints = TakeOvers()
        self._taking: threading.Thread | None = None
        self._changing = threading.Lock()  # held by who changes what is pending
        self._gathered_bytes = 0
        self._tail_share_bytes = 0
        self._free_bytes = 0
        self.commits = 0
        """How many commits there have been since the log was made, all of them durable."""
        self.last_promise = 0
        """The last of them that held anything of a protocol's; after a start any of those before may be it."""
        mark = self._read_own(identity)
        marker = self.path / "UNSYNCED"
        if self.durability == "none":
            write_file(marker, boot_id().encode())
        self._begin_pass(mark, wal_bytes)
        self._read_own(identity)  # the tail may have held later ones, even another identity
        if self.durability == "sync" and marker.exists():
            # The last run was without syncs, on this boot: what it wrote is in the page cache and goes to disk now.
            self.sync()
            marker.unlink()
            sync_directory(self.path)

    def _read_own(self, identity: Identity) -> WalCheckpoint:
        """Take note of the storage's own records in the tables, and return what of the tail these hold.

        Raises `CorruptStorage`, `WrongReplica` when it is not the log of ``identity``.
        """
        stored, mark = None, _NEW
        for key, record in self.reader(_meta_decoder, check_epoch=False).scan(META_TABLE, b"", _EVERYTHING):
            if isinstance(record, StoredIdentity):
                stored = record
            elif isinstance(record, WalCheckpoint):
                mark = record
            else:
                self.note(key, record)
        if stored is None:
            raise CorruptStorage(f"{self.path}: the log doesn't say whose it is; restore it, or replace the replica")
        if (stored.cluster, stored.replica, stored.disk) != (identity.cluster, identity.replica, identity.disk):
            raise WrongReplica(
                f"{self.path}: is the log of replica {stored.replica} of {stored.cluster!r} on disk {stored.disk}, the "
                f"folder belongs to replica {identity.replica} of {identity.cluster!r} on disk {identity.disk}; "
                "put the right log back, or replace the replica"
            )
        return mark

    def _begin_pass(self, mark: WalCheckpoint, wal_bytes: int) -> None:
        """Take what an earlier run has left in the tail, and begin to write it anew, with another salt."""
        left = Memtable()
        self.commits = mark.number
        if mark.salt:
            for records in read_wal(self.path, mark):
                left.add(_decoded(self.path, records), len(records))
                self.commits += 1
        self.last_promise = self.commits
        try:
            has_tail = create_wal(self.path, wal_bytes)
            begun = WalCheckpoint(os.urandom(SALT_BYTES) if has_tail else b"", self.commits, 0)
            if begun != mark:
                self._merge([(self.epoch, left)], begun)
            if has_tail:
                self._tail = WalFile(wal_path(self.path), begun, sync=self.durability == "sync")
                self._tail_share_bytes = int(self._tail.capacity * TAKEN_SHARE)
                self._forget_taken(begun, self.pending)
        except (lmdb.Error, OSError) as error:
            raise explain(self.path, error, "open the log", _SAFE) from error

    @classmethod
    def create(cls, path: Path, identity: Identity, manifest: SnapshotManifest | None) -> None:
        """Make an empty log in the directory ``path``. Without an ``manifest`` the replica waits to be given one.

        For `replica.storage.data_directory.format_directory` alone. Raises `StorageError`.
        """
        environment = open_environment(path, map_bytes=LOG_MAP_BYTES, sync=True)
        try:
            envelope = Envelope(META_TABLE)
            encode = msgspec.msgpack.Encoder().encode
            records: list[tuple[bytes, Record]] = [
                (IDENTITY_KEY, StoredIdentity(identity.cluster, identity.replica, identity.disk))
            ]
            if manifest is not None:
                records.append((MANIFEST_KEY, manifest))
            with environment.begin(write=True) as transaction:
                table = environment.open_db(META_TABLE.encode(), transaction)
                for key, record in records:
                    transaction.put(key, envelope.enclose(0, key, encode(record)), db=table)
        except lmdb.Error as error:
            raise explain(path, error, "create the log") from error
        finally:
            environment.close()
        sync_directory(path)

    # ---------------------------------------------------------------------------------------------------- reading

    def reader(self, decode: ProtocolSpec | Decode, *, check_epoch: bool = True) -> LogReader:
        """A reader over the tables of a protocol, which sees what was committed or is expected to be."""
        inherited = False
        if isinstance(decode, ProtocolSpec):
            inherited = decode.inherits
            decode = Codec(decode).decode_record
        return LogReader(self, decode, check_epoch=check_epoch, inherited=inherited)

    def expect(self, number: int, writes: Sequence[Write]) -> None:
        """Group ``number`` has been handed over to be committed: readers see it from now on."""
        self.expected.append((number, writes))

    def settle(self, number: int) -> None:
        """The expected groups up to ``number`` have been committed."""
        while self.expected and self.expected[0][0] <= number:
            self.expected.popleft()

    def usage(self) -> Usage:
        """How full the log is, with what is still on its way into the tables.

        What was discarded frees nothing before it is taken over. Asking has that done, for the next time: those who
        refuse commands until there is room would wait for it in vain.
        """
        # While a commit holds the lock there are commits, and they see to it that the tail is taken over.
        if self.pending[0].frees and self._changing.acquire(blocking=False):
            try:
                if self._taking is None and self._tail is not None and self.failure is None:
                    self._begin_taking()
            finally:
                self._changing.release()
        usage = measure("the log", self.environment, self.tables)
        return msgspec.structs.replace(usage, used_bytes=usage.used_bytes + self.pending_bytes)

    @property
    def pending_bytes(self) -> int:
        """Of the records that are in the tail alone."""
        return sum(pending.bytes for pending in self.pending)

    # ---------------------------------------------------------------------------------------------------- writing

    def commit(self, groups: Iterable[Sequence[Write]]) -> int:
        """Commit the writes of all ``groups``, in order and atomically; return how many bytes of records it held.

        When it returns the writes are durable, as far as the log's durability goes. Raises `StorageFull`, `SyncFailed`,
        `CorruptStorage`: fatal, and so is every commit from then on.
        """
        if self.failure is not None:
            raise self.failure
        try:
            with self._changing:
                return self._commit(groups if isinstance(groups, tuple | list) else tuple(groups))
        except StorageError:
            raise  # a take-over that failed before, and is noted
        except (lmdb.Error, OSError) as error:
            self.failure = explain(self.path, error, "commit to the log")
            raise self.failure from error
        except BaseException as error:
            self.failure = StorageError(
                f"{self.path}: can't commit to the log ({error!r}); nothing of it was acknowledged"
            )
            raise

    def _commit(self, groups: Sequence[Sequence[Write]]) -> int:
        noted: list[Put] = []
        for writes in groups:
            for write in writes:
                if isinstance(write, Put):
                    # LMDB would refuse it: then, what the tail holds already could never be taken over.
                    if not 0 < len(write.key) <= KEY_BYTES_MAX:
                        raise ValueError(f"a key of {len(write.key)} bytes in table {write.table!r}")
                    if write.table == META_TABLE:
                        noted.append(write)
        records = encode_groups(groups)
        size = len(records)
        filled = 0
        if self._tail is not None and self._fits(groups, size) and not (noted and self._begins_epoch(noted)):
            filled = self._tail.append(records)
            if not filled and self._taking is not None:
                self._finish_taking()  # it has fallen behind
                filled = self._tail.append(records)
        if filled:
            self.pending[0].add(groups, size)
            self._gathered_bytes += filled
            if self._gathered_bytes >= self._tail_share_bytes and self._taking is None:
                self._begin_taking()
        else:
            self._commit_to_tables(groups, size)
        self.commits += 1
        if not noted or any(write.table != META_TABLE for writes in groups for write in writes):
            self.last_promise = self.commits
        for write in noted:
            self.note(write.key, write.record)
        return size

    def _fits(self, groups: Sequence[Sequence[Write]], size: int) -> bool:
        """Is there room in LMDB's map for this and all that is pending, however little of each page it fills?"""
        records = sum(map(len, groups))
        for pending in self.pending:
            records += pending.records
            size += pending.bytes
        # At worst each record has a page of its own, and large ones lie in pages half empty.
        return records * PAGE_BYTES + 2 * size <= self._free_bytes

    def _begins_epoch(self, noted: Iterable[Put]) -> bool:
        return any(_epoch_after(write, self.epoch) != self.epoch for write in noted)

    def _commit_to_tables(self, groups: Sequence[Sequence[Write]], size: int) -> None:
        """Commit to the tables at once, with all that is pending before."""
        self._finish_taking()
        parts = [(self.epoch, self.pending[0])]
        epoch = self.epoch
        part = Memtable()
        for writes in groups:
            begun = 0
            for at, write in enumerate(writes):
                if (after := _epoch_after(write, epoch)) != epoch:
                    part.add((writes[begun:at],), 0)
                    parts.append((epoch, part))
                    epoch, part, begun = after, Memtable(), at
            part.add((writes[begun:] if begun else writes,), 0)
        parts.append((epoch, part))
        mark = WalCheckpoint(b"", self.commits + 1, 0) if self._tail is None else self._tail.skip()
        self._merge(parts, mark)
        self._gathered_bytes = 0
        self._forget_taken(mark, (Memtable(),))

    def _begin_taking(self) -> None:
        """Have a thread take over what has gathered, while more gathers."""
        assert self._tail is not None
        gathered = self.pending[0]
        self.pending = (Memtable(), gathered)
        self._gathered_bytes = 0
        # A daemon: an owner that dies is not kept alive by it, and the tail still has everything.
        self._taking = threading.Thread(
            target=self._take, args=(gathered, self.epoch, self._tail.mark), name="synod-log-tail", daemon=True
        )
        self._taking.start()

    def _take(self, gathered: Memtable, epoch: int, mark: WalCheckpoint) -> None:
        """On the thread. Nothing else writes to the tables until it has ended, nor begins an epoch."""
        began = time.perf_counter()
        try:
            self._merge([(epoch, gathered)], mark)
            self._forget_taken(mark, self.pending[:1])
        except (lmdb.Error, OSError) as error:
            self.failure = explain(self.path, error, "take over the log's tail", _SAFE)
        except BaseException as error:  # noqa: BLE001 - the next commit raises it: fatal, whatever it is
            self.failure = StorageError(f"{self.path}: can't take over the log's tail ({error!r}); {_SAFE}")
        else:
            seconds = time.perf_counter() - began
            taken = self.checkpoints
            taken.count += 1
            taken.records += gathered.records
            taken.bytes += gathered.bytes
            taken.seconds += seconds
            taken.slowest_s = max(taken.slowest_s, seconds)
        finally:
            self._taking = None

    def _await_taking(self) -> None:
        """Wait for the thread, if there is one."""
        thread = self._taking
        if thread is not None:
            thread.join()

    def _finish_taking(self) -> None:
        """Wait for the thread, if there is one. Raises what it has failed with."""
        self._await_taking()
        if self.failure is not None:
            raise self.failure

    def _merge(self, parts: Sequence[tuple[int, Memtable]], mark: WalCheckpoint | None) -> None:
        """Write what is pending, each as of its epoch, and ``mark``, in one transaction. Raises `lmdb.Error`."""
        own = Memtable()
        if mark is not None:
            own.add(([Put(META_TABLE, CHECKPOINT_KEY, mark)],), 0)
        transaction = self.environment.begin(write=True)
        try:
            merge = CheckpointWriter(self.environment, transaction, self.tables)
            for epoch, pending in (*parts, (0, own)):
                merge.add(pending, epoch)
        except BaseException:
            transaction.abort()
            raise
        transaction.commit()
        self.tables = {**self.tables, **merge.created}

    def _forget_taken(self, mark: WalCheckpoint | None, still: tuple[Memtable, ...]) -> None:
        """The tables hold everything up to ``mark``: only ``still`` is pending."""
        if self._tail is not None and mark is not None:
            self._tail.taken(mark)
            self._free_bytes = self._map_bytes - measure("the log", self.environment, self.tables).used_bytes
        self.pending = still

    def is_wasteful(self, free_bytes: int) -> bool:
        """Do free pages take much of the room that the file system, which has ``free_bytes`` left, could have?"""
        usage = measure("the log", self.environment, self.tables)
        spare = usage.file_bytes - usage.used_bytes
        return spare >= max(SPARE_BYTES_MIN, SPARE_SHARE_MIN * free_bytes) and usage.used_bytes <= min(
            COPIED_BYTES_MAX, free_bytes * SPARE_SHARE_MIN
        )

    def copy(self) -> Copy | None:
        """Copy the tables without their free pages; None when it is too much, or there is nothing to gain.

        On any thread, while nobody commits. Give the copy to `adopt`. Raises `StorageError`: nothing has changed.
        """
        with self._changing:
            self._finish_taking()
            if self._tail is not None and self.pending[0].frees:
                self._begin_taking()  # what was discarded is still in the tables
                self._finish_taking()
            usage = measure("the log", self.environment, self.tables)
            if usage.used_bytes > COPIED_BYTES_MAX or usage.file_bytes - usage.used_bytes < SPARE_BYTES_MIN:
                return None
            try:
                return copy_tables(self.path, self.environment)
            except (lmdb.Error, OSError) as error:
                clean(self.path)
                raise explain(self.path, error, "copy the log", "the log is as it was") from error

    def adopt(self, copy: Copy) -> bool:
        """Go on with the copy in place of the file; False if something was committed since, and nothing has changed.

        On the thread that reads. Raises `StorageError`; fatal, and what was acknowledged is safe.
        """
        with self._changing:
            self._finish_taking()
            if self.environment.info()["last_txnid"] != copy.transaction:
                clean(self.path)
                return False
            self.environment.close()
            try:
                copy.file.replace(self.path / "data.mdb")
                sync_directory(self.path)  # before anything is committed to it
                self.environment = open_environment(
                    self.path, map_bytes=self._map_bytes, sync=self.durability == "sync"
                )
                self.tables = open_tables(self.environment)
                clean(self.path)
            except (lmdb.Error, OSError) as error:
                self.failure = explain(
                    self.path, error, "go on with a copy of the log", "what was acknowledged is safe"
                )
                raise self.failure from error
            return True

    def sync(self) -> None:
        """Put on disk what was committed without a sync. Raises `SyncFailed`; fatal."""
        try:
            if self._tail is not None:
                self._tail.sync()
            self.environment.sync(True)
        except (lmdb.Error, OSError) as error:
            self.failure = explain(self.path, error, "sync the log")
            raise self.failure from error

    def begin_incarnation(self) -> int:
        """Count this start of the replica, durably whatever the durability, and return its number."""
        number = self.incarnation + 1
        record = Incarnation(number, append_start(self.starts, Start(number, os.urandom(TOKEN_BYTES), self.commits)))
        self.commit([[Put(META_TABLE, INCARNATION_KEY, record)]])
        if self.durability == "none":
            self.sync()
        return record.number

    def close(self) -> None:
        """Close the log: the tables then hold all of it. A log without syncs is synced first.

        Raises `StorageError`; what was acknowledged is as safe as before then.
        """
        try:
            self._await_taking()
            if self.failure is None:
                self._empty_tail()
                if self.durability == "none":
                    self.sync()
                    (self.path / "UNSYNCED").unlink(missing_ok=True)
                    sync_directory(self.path)
        finally:
            self._close_files()

    def _close_files(self) -> None:
        if self._tail is not None:
            self._tail.close()
            self._tail = None
        self.environment.close()

    def _empty_tail(self) -> None:
        if self._tail is None:
            return
        try:
            self._merge([(self.epoch, self.pending[0])], WalCheckpoint(b"", self.commits, 0))
        except (lmdb.Error, OSError) as error:
            self.failure = explain(self.path, error, "close the log", _SAFE)
            raise self.failure from error


def _epoch_after(write: Write, epoch: int) -> int:
    """The epoch in which a log is behind ``write``."""
    if isinstance(write, Put) and isinstance(write.record, SnapshotManifest):
        return write.record.configuration.epoch
    return epoch


def _decoded(path: Path, records: bytes) -> list[list[Write]]:
    try:
        return decode_groups(records)
    except msgspec.DecodeError as error:
        raise CorruptStorage(
            f"{wal_path(path)}: a commit has its checksum and can't be read ({error}); replace the replica"
        ) from error


def _meta_decoder(table: str, body: bytes) -> Record:
    if table != META_TABLE:
        raise KeyError(table)
    try:
        record: Record = _decode_meta(body)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise MalformedValue(str(error)) from None
    return record


def _refuse_lost_writes(path: Path) -> None:
    """A log that was written without syncs and not closed before the machine stopped may lack votes, or be torn."""
    marker = path / "UNSYNCED"
    try:
        written_on = marker.read_bytes().decode("ascii", "replace")
    except FileNotFoundError:
        return
    if not written_on or written_on != boot_id():
        raise CorruptStorage(
            f"{path}: was written with durability none and the machine stopped before it was closed, so votes may be "
            "lost; replace the replica with a new member on an empty folder"
        )


__all__ = ["Durability", "LOG_MAP_BYTES", "LogEnvironment", "LogReader"]

"""The consensus log: LMDB tables behind a write-ahead log (WAL), with background checkpoints.

Each protocol table is a named database in one LMDB environment, and ``meta`` holds the replica's own records. A commit
is one append to the WAL (`replica.storage.log.wal`) with one flush. A checkpoint later moves many commits into LMDB in
one transaction; readers see no difference. With durability ``sync`` a commit is on disk when it returns. With ``none``
it is only in the page cache, and a log that was not closed before the machine stopped is rejected.

**Checkpoints** start when `CHECKPOINT_SHARE` of the WAL has filled, while commits continue. That amount (2 MiB) spreads
LMDB's two flushes over dozens or hundreds of commits, and a record that each of them overwrites is written once. It is
small enough to finish before the WAL is full, to replay quickly after a crash, and to occupy the disk for only a few
milliseconds. Checkpoints run on their own thread in both modes of `replica.storage.log.writer`, and progress while the
main loop has released the GIL for a flush. An idle loop triggers none: it would save nothing, and could delay the next
commit. Only `usage` starts one early, to apply pending discards.

**A commit bypasses the WAL**, and goes to LMDB in one transaction with the memtable, if:

- it begins an epoch, so that a memtable never spans epochs;
- it is too large for the WAL;
- it might not fit LMDB's map, so that it fails before it is acknowledged;
- the disk had no space for a WAL.

Every record has a checksum and an epoch (`replica.storage.log.envelope`). An unreadable record raises
`UnreadableRecord`; it is never treated as absent. A failed commit is fatal: none of it was acknowledged, it may or may
not be on disk, and every later commit raises the same error. A failed checkpoint is fatal too, but acknowledged commits
are safe in the WAL.

Commits may run on a writer thread while the protocol reads on another: `expect` makes submitted writes visible to
readers, and `confirm` drops them once they are committed. One thread reads and calls those two; one thread at a time
commits.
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
from replica.storage.disk.environment import (
    KEY_BYTES_MAX,
    PAGE_BYTES,
    UsageCache,
    explain,
    measure,
    open_environment,
    open_tables,
)
from replica.storage.disk.files import sync_directory, write_file
from replica.storage.disk.space import Usage
from replica.storage.errors import CorruptStorage, StorageError, WrongReplica
from replica.storage.rollback import TOKEN_BYTES, Start, append_start

from .checkpoint import CheckpointWriter
from .defrag import (
    COPIED_BYTES_MAX,
    RECLAIMABLE_BYTES_MIN,
    RECLAIMABLE_SHARE_MIN,
    CompactedCopy,
    copy_tables,
    remove_copy,
)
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

CHECKPOINT_SHARE: Final = 1 / 12
"""A checkpoint starts when this share of the WAL has filled since the last one."""

_LAST_KEY: Final = b"\xff" * KEY_BYTES_MAX

_decode_meta: Final = msgspec.msgpack.Decoder(StorageRecord).decode

_NO_CHECKPOINT: Final = WalCheckpoint(b"", 0, 0)
"""The checkpoint of a log that was never opened."""

_SAFE: Final = "what was acknowledged is safe in the WAL"


class CheckpointStatistics(msgspec.Struct):
    """Totals over the background checkpoints so far."""

    count: int = 0
    records: int = 0
    bytes: int = 0
    seconds: float = 0.0
    slowest_s: float = 0.0


class LogEnvironment(ReplicaRecords):
    """The open log of one replica. Commits are atomic and ordered."""

    def __init__(
        self,
        path: Path,
        identity: Identity,
        *,
        durability: Durability = "sync",
        map_bytes: int = LOG_MAP_BYTES,
        wal_bytes: int = WAL_BYTES,
    ) -> None:
        """Open the log in ``path`` and check that it belongs to ``identity``.

        ``wal_bytes`` is the size of a new WAL. Without a WAL (0, or too little disk space) every commit goes directly
        to LMDB. Raises `CorruptStorage`, `WrongReplica`, `StorageError`.
        """
        super().__init__()
        self.path = path
        self.durability: Durability = durability
        self.failure: StorageError | None = None
        """The error that all further commits raise, once one has failed."""
        if not (path / "data.mdb").is_file():
            raise CorruptStorage(f"{path}: holds no log; restore it, or replace the replica")
        _refuse_lost_writes(path)
        remove_copy(path)
        self._map_bytes = map_bytes
        self._wal: WalFile | None = None
        self._usage = UsageCache("the log")
        self.environment = open_environment(path, map_bytes=map_bytes, sync=durability == "sync")
        try:
            self._prepare(identity, wal_bytes)
        except BaseException:
            self._close_files()
            raise

    def _prepare(self, identity: Identity, wal_bytes: int) -> None:
        self.tables: dict[str, Any] = open_tables(self.environment)
        self.memtables: tuple[Memtable, ...] = (Memtable(),)
        """Commits that LMDB may lack: the active memtable, then the one being checkpointed. Replaced atomically."""
        self.expected: deque[tuple[int, Sequence[Write]]] = deque()
        """Groups submitted but not yet committed, oldest first. Readers already see them."""
        self.checkpoints = CheckpointStatistics()
        self._checkpointer: threading.Thread | None = None
        self._lock = threading.Lock()  # guards changes to the memtables
        self._wal_used_bytes = 0
        self._checkpoint_threshold_bytes = 0
        self._free_bytes = 0
        self.commits = 0
        """The number of commits since the log was created, all durable."""
        self.last_promise = 0
        """The last commit that held a protocol record. After a start, every earlier commit is assumed to."""
        checkpoint = self._load_replica_records(identity)
        marker = self.path / "UNSYNCED"
        if self.durability == "none":
            write_file(marker, boot_id().encode())
        self._recover_wal(checkpoint, wal_bytes)
        self._load_replica_records(identity)  # the WAL may have held newer ones, even another identity
        if self.durability == "sync" and marker.exists():
            # The last process ran without syncs, in this boot: flush its writes from the page cache now.
            self.sync()
            marker.unlink()
            sync_directory(self.path)

    def _load_replica_records(self, identity: Identity) -> WalCheckpoint:
        """Load the ``meta`` table and return the last checkpoint.

        Raises `CorruptStorage`, or `WrongReplica` if the log does not belong to ``identity``.
        """
        stored, checkpoint = None, _NO_CHECKPOINT
        for key, record in self.reader(_meta_decoder, check_epoch=False).scan(META_TABLE, b"", _LAST_KEY):
            if isinstance(record, StoredIdentity):
                stored = record
            elif isinstance(record, WalCheckpoint):
                checkpoint = record
            else:
                self.apply(key, record)
        if stored is None:
            raise CorruptStorage(f"{self.path}: the log has no identity record; restore it, or replace the replica")
        if stored.cluster != identity.cluster and (stored.replica, stored.disk) == (identity.replica, identity.disk):
            raise WrongReplica(
                f"{self.path}: is the log of {stored.cluster!r}, the directory belongs to {identity.cluster!r}; "
                "if `synod recover` was interrupted, run it again with the same options"
            )
        if (stored.cluster, stored.replica, stored.disk) != (identity.cluster, identity.replica, identity.disk):
            raise WrongReplica(
                f"{self.path}: is the log of replica {stored.replica} of {stored.cluster!r} on disk {stored.disk}, the "
                f"directory belongs to replica {identity.replica} of {identity.cluster!r} on disk {identity.disk}; "
                "put the right log back, or replace the replica"
            )
        return checkpoint

    def _recover_wal(self, checkpoint: WalCheckpoint, wal_bytes: int) -> None:
        """Replay the WAL into LMDB, and start a new WAL with a new salt."""
        replayed = Memtable()
        self.commits = checkpoint.number
        if checkpoint.salt:
            for records in read_wal(self.path, checkpoint):
                replayed.add(_decode_commit(self.path, records), len(records))
                self.commits += 1
        self.last_promise = self.commits
        try:
            has_wal = create_wal(self.path, wal_bytes)
            begun = WalCheckpoint(os.urandom(SALT_BYTES) if has_wal else b"", self.commits, 0)
            if begun != checkpoint:
                self._write_tables([(self.epoch, replayed)], begun)
            if has_wal:
                self._wal = WalFile(wal_path(self.path), begun, sync=self.durability == "sync")
                self._checkpoint_threshold_bytes = int(self._wal.capacity * CHECKPOINT_SHARE)
                self._release_checkpointed(begun, self.memtables)
        except (lmdb.Error, OSError) as error:
            raise explain(self.path, error, "open the log", _SAFE) from error

    @classmethod
    def create(cls, path: Path, identity: Identity, manifest: SnapshotManifest | None) -> None:
        """Create an empty log in ``path``. Without a ``manifest``, the replica waits to receive one.

        Only for `replica.storage.data_directory.format_directory`. Raises `StorageError`.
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
        """Return a reader for a protocol's tables. It sees committed and submitted writes."""
        inherited = False
        if isinstance(decode, ProtocolSpec):
            inherited = decode.inherits
            decode = Codec(decode).decode_record
        return LogReader(self, decode, check_epoch=check_epoch, inherited=inherited)

    def expect(self, number: int, writes: Sequence[Write]) -> None:
        """Make the submitted group ``number`` visible to readers before it is committed."""
        self.expected.append((number, writes))

    def confirm(self, number: int) -> None:
        """Drop the expected groups up to ``number``, which have been committed."""
        while self.expected and self.expected[0][0] <= number:
            self.expected.popleft()

    def usage(self) -> Usage:
        """Return the log's space usage, including the memtables.

        Discards free nothing until they are checkpointed, so this starts a checkpoint if there are any. Otherwise a
        replica that rejects commands for lack of space would never regain it.
        """
        # If a commit holds the lock, commits are flowing and will trigger a checkpoint themselves.
        if self.memtables[0].frees and self._lock.acquire(blocking=False):
            try:
                if self._checkpointer is None and self._wal is not None:
                    self._start_checkpoint()
            finally:
                self._lock.release()
        usage = self._usage.get(self.environment, self.tables)
        return msgspec.structs.replace(usage, used_bytes=usage.used_bytes + self.pending_bytes)

    @property
    def pending_bytes(self) -> int:
        """The size of the records that are only in the WAL."""
        return sum(memtable.bytes for memtable in self.memtables)

    # ---------------------------------------------------------------------------------------------------- writing

    def commit(self, groups: Iterable[Sequence[Write]]) -> int:
        """Commit the writes of all ``groups`` atomically and in order, and return their encoded size.

        On return they are as durable as the log's ``durability`` provides. Raises `StorageFull`, `SyncFailed` or
        `CorruptStorage`; these are fatal, and every later commit raises too.
        """
        if self.failure is not None:
            raise self.failure
        try:
            with self._lock:
                return self._commit(groups if isinstance(groups, tuple | list) else tuple(groups))
        except StorageError:
            raise  # an earlier checkpoint failed, and has set `failure`
        except (lmdb.Error, OSError) as error:
            self.failure = explain(self.path, error, "commit to the log")
            raise self.failure from error
        except BaseException as error:
            self.failure = StorageError(
                f"{self.path}: can't commit to the log ({error!r}); nothing of it was acknowledged"
            )
            raise

    def _commit(self, groups: Sequence[Sequence[Write]]) -> int:
        meta_puts: list[Put] = []
        for writes in groups:
            for write in writes:
                if isinstance(write, Put):
                    # LMDB would reject the key, so a WAL that held it could never be checkpointed.
                    if not 0 < len(write.key) <= KEY_BYTES_MAX:
                        raise ValueError(f"a key of {len(write.key)} bytes in table {write.table!r}")
                    if write.table == META_TABLE:
                        meta_puts.append(write)
        records = encode_groups(groups)
        size = len(records)
        filled = 0
        if self._wal is not None and self._fits(groups, size) and not (meta_puts and self._begins_epoch(meta_puts)):
            filled = self._wal.append(records)
            if not filled and self._checkpointer is not None:
                self._finish_checkpoint()  # the checkpoint has fallen behind
                filled = self._wal.append(records)
        if filled:
            self.memtables[0].add(groups, size)
            self._wal_used_bytes += filled
            if self._wal_used_bytes >= self._checkpoint_threshold_bytes and self._checkpointer is None:
                self._start_checkpoint()
        else:
            self._commit_to_tables(groups, size)
        self.commits += 1
        if not meta_puts or any(write.table != META_TABLE for writes in groups for write in writes):
            self.last_promise = self.commits
        for write in meta_puts:
            self.apply(write.key, write.record)
        return size

    def _fits(self, groups: Sequence[Sequence[Write]], size: int) -> bool:
        """Return True if this commit and the memtables fit LMDB's map even in the worst case."""
        records = sum(map(len, groups))
        for memtable in self.memtables:
            records += memtable.records
            size += memtable.bytes
        # At worst each record takes a whole page, and large records leave their pages half empty.
        return records * PAGE_BYTES + 2 * size <= self._free_bytes

    def _begins_epoch(self, meta_puts: Iterable[Put]) -> bool:
        return any(_epoch_after(write, self.epoch) != self.epoch for write in meta_puts)

    def _commit_to_tables(self, groups: Sequence[Sequence[Write]], size: int) -> None:
        """Commit directly to LMDB, together with the memtable."""
        self._finish_checkpoint()
        parts = [(self.epoch, self.memtables[0])]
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
        checkpoint = WalCheckpoint(b"", self.commits + 1, 0) if self._wal is None else self._wal.skip()
        self._write_tables(parts, checkpoint)
        self._wal_used_bytes = 0
        self._release_checkpointed(checkpoint, (Memtable(),))

    def _start_checkpoint(self) -> None:
        """Freeze the active memtable and checkpoint it on a background thread. No checkpoint may be running."""
        assert self._wal is not None
        if self.failure is not None:
            # The last checkpoint may have failed just now. Another would move the WAL's start past its records.
            return
        memtable = self.memtables[0]
        self.memtables = (Memtable(), memtable)
        self._wal_used_bytes = 0
        # A daemon thread, so that it cannot keep a failed process alive. The WAL still has everything.
        self._checkpointer = threading.Thread(
            target=self._run_checkpoint,
            args=(memtable, self.epoch, self._wal.checkpoint),
            name="synod-log-checkpoint",
            daemon=True,
        )
        self._checkpointer.start()

    def _run_checkpoint(self, memtable: Memtable, epoch: int, checkpoint: WalCheckpoint) -> None:
        """Run on the checkpoint thread. Meanwhile nothing else writes to LMDB or begins an epoch."""
        began = time.perf_counter()
        try:
            self._write_tables([(epoch, memtable)], checkpoint)
            self._release_checkpointed(checkpoint, self.memtables[:1])
        except (lmdb.Error, OSError) as error:
            self.failure = explain(self.path, error, "checkpoint the WAL", _SAFE)
        except BaseException as error:  # noqa: BLE001 - any error is fatal, and the next commit raises it
            self.failure = StorageError(f"{self.path}: can't checkpoint the WAL ({error!r}); {_SAFE}")
        else:
            seconds = time.perf_counter() - began
            statistics = self.checkpoints
            statistics.count += 1
            statistics.records += memtable.records
            statistics.bytes += memtable.bytes
            statistics.seconds += seconds
            statistics.slowest_s = max(statistics.slowest_s, seconds)
        finally:
            self._checkpointer = None

    def _join_checkpoint(self) -> None:
        thread = self._checkpointer
        if thread is not None:
            thread.join()

    def _finish_checkpoint(self) -> None:
        """Wait for a running checkpoint, and raise its error if it failed."""
        self._join_checkpoint()
        if self.failure is not None:
            raise self.failure

    def _write_tables(self, parts: Sequence[tuple[int, Memtable]], checkpoint: WalCheckpoint | None) -> None:
        """Write memtables, each with its epoch, and ``checkpoint`` in one transaction. Raises `lmdb.Error`."""
        own = Memtable()
        if checkpoint is not None:
            own.add(([Put(META_TABLE, CHECKPOINT_KEY, checkpoint)],), 0)
        transaction = self.environment.begin(write=True)
        try:
            writer = CheckpointWriter(self.environment, transaction, self.tables)
            for epoch, memtable in (*parts, (0, own)):
                writer.add(memtable, epoch)
        except BaseException:
            transaction.abort()
            raise
        transaction.commit()
        self.tables = {**self.tables, **writer.created}

    def _release_checkpointed(self, checkpoint: WalCheckpoint | None, remaining: tuple[Memtable, ...]) -> None:
        """Free the WAL up to ``checkpoint``, and keep only the ``remaining`` memtables."""
        if self._wal is not None and checkpoint is not None:
            self._wal.release(checkpoint)
            self._free_bytes = self._map_bytes - measure("the log", self.environment, self.tables).used_bytes
        self.memtables = remaining

    def needs_defrag(self, free_bytes: int) -> bool:
        """Return True if the log's free pages are worth reclaiming, given the file system's ``free_bytes``."""
        usage = measure("the log", self.environment, self.tables)
        reclaimable = usage.file_bytes - usage.used_bytes
        return reclaimable >= max(
            RECLAIMABLE_BYTES_MIN, RECLAIMABLE_SHARE_MIN * free_bytes
        ) and usage.used_bytes <= min(COPIED_BYTES_MAX, free_bytes * RECLAIMABLE_SHARE_MIN)

    def copy(self) -> CompactedCopy | None:
        """Copy the tables without their free pages, for `adopt`. Return None if they are too large or there is no gain.

        May run on any thread, but not during a commit. Raises `StorageError`, and then nothing has changed.
        """
        with self._lock:
            self._finish_checkpoint()
            if self._wal is not None and self.memtables[0].frees:
                self._start_checkpoint()  # discarded records are still in LMDB
                self._finish_checkpoint()
            usage = measure("the log", self.environment, self.tables)
            if usage.used_bytes > COPIED_BYTES_MAX or usage.file_bytes - usage.used_bytes < RECLAIMABLE_BYTES_MIN:
                return None
            try:
                return copy_tables(self.path, self.environment)
            except (lmdb.Error, OSError) as error:
                remove_copy(self.path)
                raise explain(self.path, error, "copy the log", "the log is as it was") from error

    def adopt(self, copy: CompactedCopy) -> bool:
        """Replace the LMDB file with the copy. Return False, and change nothing, if there was a commit since.

        Must run on the reading thread. Raises `StorageError`, which is fatal; acknowledged commits are safe.
        """
        with self._lock:
            self._finish_checkpoint()
            if self.environment.info()["last_txnid"] != copy.transaction:
                remove_copy(self.path)
                return False
            self.environment.close()
            try:
                copy.file.replace(self.path / "data.mdb")
                sync_directory(self.path)  # before anything is committed to it
                self.environment = open_environment(
                    self.path, map_bytes=self._map_bytes, sync=self.durability == "sync"
                )
                self.tables = open_tables(self.environment)
                remove_copy(self.path)
            except (lmdb.Error, OSError) as error:
                self.failure = explain(self.path, error, "switch to the compacted log", "what was acknowledged is safe")
                raise self.failure from error
            return True

    def sync(self) -> None:
        """Flush unsynced commits to disk. Raises `SyncFailed`, which is fatal."""
        try:
            if self._wal is not None:
                self._wal.sync()
            self.environment.sync(True)
        except (lmdb.Error, OSError) as error:
            self.failure = explain(self.path, error, "sync the log")
            raise self.failure from error

    def begin_incarnation(self) -> int:
        """Record this start of the replica and return its number. Syncs whatever the durability setting."""
        number = self.incarnation + 1
        record = Incarnation(number, append_start(self.starts, Start(number, os.urandom(TOKEN_BYTES), self.commits)))
        self.commit([[Put(META_TABLE, INCARNATION_KEY, record)]])
        if self.durability == "none":
            self.sync()
        return record.number

    def close(self) -> None:
        """Checkpoint the WAL, sync if the durability is ``none``, and close the log.

        Raises `StorageError`; acknowledged commits are then as safe as before.
        """
        try:
            self._join_checkpoint()
            if self.failure is None:
                self._final_checkpoint()
                if self.durability == "none":
                    self.sync()
                    (self.path / "UNSYNCED").unlink(missing_ok=True)
                    sync_directory(self.path)
        finally:
            self._close_files()

    def _close_files(self) -> None:
        if self._wal is not None:
            self._wal.close()
            self._wal = None
        self.environment.close()

    def _final_checkpoint(self) -> None:
        if self._wal is None:
            return
        try:
            self._write_tables([(self.epoch, self.memtables[0])], WalCheckpoint(b"", self.commits, 0))
        except (lmdb.Error, OSError) as error:
            self.failure = explain(self.path, error, "close the log", _SAFE)
            raise self.failure from error


def _epoch_after(write: Write, epoch: int) -> int:
    """Return the log's epoch after ``write``."""
    if isinstance(write, Put) and isinstance(write.record, SnapshotManifest):
        return write.record.configuration.epoch
    return epoch


def _decode_commit(path: Path, records: bytes) -> list[list[Write]]:
    try:
        return decode_groups(records)
    except msgspec.DecodeError as error:
        raise CorruptStorage(
            f"{wal_path(path)}: a commit has a valid checksum but can't be decoded ({error}); replace the replica"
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
    """Reject a log that was open without syncs when the machine stopped: it may lack votes or be torn."""
    marker = path / "UNSYNCED"
    try:
        written_on = marker.read_bytes().decode("ascii", "replace")
    except FileNotFoundError:
        return
    if not written_on or written_on != boot_id():
        raise CorruptStorage(
            f"{path}: was written with durability none and the machine stopped before it was closed, so votes may be "
            "lost; replace the replica with a new member on an empty data directory"
        )

"""Read-only inspection of a stopped replica's data directory, for ``synod inspect``.

Each part is checked separately, so that corruption in one does not hide the others: the log and the state by the
verification that runs at startup, and each snapshot by reading it to its footer. LMDB is opened read-only and without
its locks, under a shared lock on the directory. The encoded field names are the keys of the ``--json`` output.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, cast

import lmdb
import msgspec

from replica.consensus.interface import Frontier
from replica.driver.manifest import META_TABLE, SnapshotManifest
from replica.files.file_locks import LocksUnsupported, lock
from replica.kv.layout import CorruptState
from replica.kv.long_keys import LongKeyReader
from replica.kv.machine import StateMachine
from replica.kv.meta import has_meta
from replica.kv.store import Store
from replica.ownership.directory_lock import OWNER_FILE, DirectoryOwned, stale_record
from replica.storage.snapshots.format import SnapshotReader
from replica.storage.state.generations import StateMarker
from replica.storage.state.view import StoreView

from .data_directory import Identity, read_identity
from .disk.environment import TABLES_MAX, open_tables
from .errors import DirectoryInUse, StorageError
from .log.envelope import Envelope, RecordFault
from .log.memtable import Memtable
from .log.records import PEER_PREFIX, Admission, Incarnation, PeerDisk, StorageRecord, WalCheckpoint
from .log.wal import decode_groups, read_wal
from .markers import Marker
from .snapshots.store import SnapshotStore
from .state.stack import StackView
from .verification import verify_in_child

_decode_meta = msgspec.msgpack.Decoder(StorageRecord).decode


class LogFindings(msgspec.Struct, kw_only=True):
    """A summary of the log. ``problem`` is empty if all of it is readable."""

    problem: str = ""
    tables: dict[str, int] = {}
    """Records by table."""
    bytes: int = 0
    wal_commits: int = msgspec.field(default=0, name="tail_commits")
    """Commits that are only in the WAL, because the log was not closed cleanly."""
    wal_bytes: int = msgspec.field(default=0, name="tail_bytes")
    epoch: int = 0
    protocol: str = ""
    options: dict[str, Any] = {}
    members: tuple[int, ...] = ()
    retired: tuple[int, ...] = ()
    frontier: Frontier = 0
    """What the snapshot covers."""
    base: Frontier = 0
    """Where the epoch began."""
    snapshot: str = ""
    incarnation: int = 0
    """The number of times that the replica has started."""
    admitted: bool = False
    """Whether the peers have recorded this disk, so that the replica votes."""
    peer_disks: dict[int, str] = {}


class StateFindings(msgspec.Struct, kw_only=True):
    """A summary of the applied state, which can be rebuilt from the snapshot and the log."""

    problem: str = ""
    generation: int = 0
    clean: bool = False
    """It was closed cleanly."""
    tables: dict[str, int] = {}
    bytes: int = 0
    applied: int = 0
    revision: int = 0
    compacted: int = 0
    sessions: int = 0
    leases: int = 0


class SnapshotFindings(msgspec.Struct, kw_only=True):
    """A summary of one snapshot."""

    name: str
    problem: str = ""
    bytes: int = 0
    epoch: int = 0
    frontier: Frontier = 0
    items: int = 0
    current: bool = msgspec.field(default=False, name="anchored")
    """Whether the snapshot manifest names it."""


class Findings(msgspec.Struct, kw_only=True):
    """The result of inspecting a data directory."""

    identity: Identity
    log: LogFindings
    state: StateFindings
    snapshots: list[SnapshotFindings]
    rolled_back: str = msgspec.field(default="", name="went_back")
    """The reason in the rollback marker, if it is set."""

    @property
    def problems(self) -> list[str]:
        """One line for each problem found."""
        back = f"rolled back: {self.rolled_back}" if self.rolled_back else ""
        parts = [back, self.log.problem, self.state.problem, *(each.problem for each in self.snapshots)]
        return [problem for problem in parts if problem]


def inspect_directory(path: Path) -> Findings:
    """Inspect the data directory ``path``. Raises `StorageError` if it is not one, or is in use."""
    identity = read_identity(path)
    with shared_lock(path):
        log = _inspect_log(path / "log")
        state = _inspect_state(path / "state")
        if reason := Marker.DIVERGED.read(path):
            state.problem = f"state: {reason}"
        return Findings(
            identity=identity,
            log=log,
            state=state,
            snapshots=_inspect_snapshots(path / "snapshots", log.snapshot),
            rolled_back=Marker.ROLLED_BACK.read(path),
        )


@contextmanager
def shared_lock(path: Path) -> Iterator[None]:
    """Keep replicas from opening a data directory, without writing to it. Raises `StorageError`."""
    try:
        descriptor = os.open(path / "LOCK", os.O_RDONLY | os.O_CLOEXEC)
    except OSError as error:
        raise StorageError(f"{path / 'LOCK'}: cannot be read: {error.strerror or error}") from None
    try:
        try:
            lock_is_free = False
            with suppress(LocksUnsupported):
                lock(descriptor, shared=True)
                lock_is_free = True
            stale_record(path / OWNER_FILE, lock_is_free=lock_is_free)
        except DirectoryOwned as owned:
            raise DirectoryInUse(f"{path}: {owned.explain(f'file:{path}')}") from None
        except BlockingIOError:
            holder = os.read(descriptor, 32).decode("ascii", "replace").strip()
            raise DirectoryInUse(
                f"{path}: is in use by process {holder or 'unknown'}: stop the replica first, or ask it for its status"
            ) from None
        yield
    finally:
        os.close(descriptor)


@contextmanager
def _open_read_only(path: Path) -> Iterator[Any]:
    environment = lmdb.open(str(path), readonly=True, lock=False, max_dbs=TABLES_MAX, create=False)
    try:
        yield environment
    finally:
        environment.close()


def _inspect_log(path: Path) -> LogFindings:
    found = LogFindings()
    try:
        verified = verify_in_child(path, checksums=True)
        found.tables, found.bytes = verified.tables, verified.bytes
        with _open_read_only(path) as environment:
            checkpoint = None
            for key, record in _meta_records(environment):
                if isinstance(record, WalCheckpoint):
                    checkpoint = record
                _apply_record(found, key, record)
            if checkpoint is not None and checkpoint.salt:
                _inspect_wal(found, path, checkpoint, environment)
    except (StorageError, RecordFault, msgspec.DecodeError, lmdb.Error) as error:
        found.problem = f"log: {error}"
    return found


def _inspect_wal(found: LogFindings, path: Path, checkpoint: WalCheckpoint, environment: Any) -> None:
    """Add the records that the next start will replay from the WAL."""
    memtable = Memtable()
    for records in read_wal(path, checkpoint):
        memtable.add(decode_groups(records), len(records))
        found.wal_commits += 1
    found.wal_bytes = memtable.bytes
    found.bytes += memtable.bytes
    tables = open_tables(environment)
    with environment.begin() as transaction:
        for name, table in memtable.tables.items():
            kept = 0
            if name in tables:
                with transaction.cursor(tables[name]) as cursor:
                    keys = cursor.iternext(True, False)
                    kept = sum(1 for key in keys if key not in table.puts and not table.hides(key))
            found.tables[name] = kept + len(table.puts)
    if META_TABLE in memtable.tables:
        for key, record in memtable.tables[META_TABLE].puts.items():
            _apply_record(found, key, _decode_meta(cast("msgspec.Raw", record)))


def _meta_records(environment: Any) -> Iterator[tuple[bytes, Any]]:
    table = open_tables(environment).get(META_TABLE)
    if table is None:
        return
    envelope = Envelope(META_TABLE)
    with environment.begin() as transaction, transaction.cursor(table) as cursor:
        for key, stored in cursor.iternext(True, True):
            yield key, _decode_meta(envelope.open(key, stored)[1])


def _apply_record(found: LogFindings, key: bytes, record: Any) -> None:
    match record:
        case SnapshotManifest(configuration=configuration):
            found.epoch, found.protocol = configuration.epoch, configuration.protocol
            found.options = dict(configuration.options)
            found.members, found.retired = configuration.replicas, tuple(configuration.retired)
            found.frontier, found.base, found.snapshot = record.frontier, record.base, record.snapshot
        case Incarnation(number=number):
            found.incarnation = number
        case Admission():
            found.admitted = True
        case PeerDisk(disk=disk):
            found.peer_disks[int(key.removeprefix(PEER_PREFIX))] = disk
        case _:
            pass


def _inspect_state(path: Path) -> StateFindings:
    found = StateFindings()
    try:
        marker = msgspec.json.decode((path / "STATE").read_bytes(), type=StateMarker)
    except FileNotFoundError:
        return found
    except (OSError, msgspec.DecodeError) as error:
        found.problem = f"state: {path / 'STATE'} cannot be read: {error}"
        return found
    found.clean = marker.clean
    current = marker.parts
    if current is None:
        return found
    found.generation = current.generations[0]
    directories = [path / f"{generation:08d}" for generation in current.generations]
    layers = SnapshotStore(path.parent / "snapshots", "").layers
    try:
        found.bytes = sum(verify_in_child(directory, checksums=False).bytes for directory in directories)
        for layer in current.layers:
            layers.verify(layer)
            found.bytes += layer.bytes
        with ExitStack() as opened:
            parts = []
            for directory in directories:
                environment = opened.enter_context(_open_read_only(directory))
                parts.append(StoreView(environment, open_tables(environment)))
            view = StackView([*parts, *(layers.view(layer) for layer in current.layers)])
            opened.callback(view.close)
            _read_state(found, view)
    except (StorageError, CorruptState, lmdb.Error) as error:
        found.problem = f"state: {error}"
    return found


def _read_state(found: StateFindings, view: StackView) -> None:
    found.tables = {table: view.count(table) for table in view.tables()}
    if has_meta(view):  # a per-object state has no global position or revision
        machine = StateMachine(cast("Store", LongKeyReader(view)))  # loading writes nothing
        found.applied, found.revision, found.compacted = machine.applied, machine.revision, machine.compacted
        found.sessions, found.leases = len(machine.sessions), len(machine.leases)


def _inspect_snapshots(path: Path, current_name: str) -> list[SnapshotFindings]:
    found = []
    layers = SnapshotStore(path, "").layers
    names = sorted(entry.name for entry in path.iterdir() if entry.is_file()) if path.is_dir() else []
    for name in names:
        one = SnapshotFindings(name=name, bytes=(path / name).stat().st_size, current=name == current_name)
        try:
            with SnapshotReader(path / name) as reader:
                manifest = reader.header.manifest
                one.epoch, one.frontier = manifest.configuration.epoch, manifest.frontier
                reader.verify()
                one.items = reader.footer.items
                for layer in reader.header.layers:
                    layers.verify(layer)
                    one.items += layer.items
                    one.bytes += layer.bytes
        except StorageError as error:
            one.problem = f"snapshot: {error}"
        found.append(one)
    if current_name and current_name not in names:
        problem = f"snapshot: {path / current_name} is missing, and its log was truncated: replace the replica"
        found.append(SnapshotFindings(name=current_name, problem=problem, current=True))
    return found

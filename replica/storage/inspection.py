"""What a data folder holds, found out without changing a byte of it, while no replica runs on it.

Every part is looked at by itself, so that damage to one does not hide the others: the log by the walk that each start
makes, with every record's checksum, the state by the same without, each snapshot to its footer. LMDB is opened
read-only and without its locks; the folder's own lock is shared for as long as it takes.
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, cast

import lmdb
import msgspec

from replica.consensus.interface import Frontier
from replica.driver.manifest import META_TABLE, SnapshotManifest
from replica.kv.layout import CHANGES, CorruptState
from replica.kv.long_keys import LongKeyReader
from replica.kv.machine import StateMachine
from replica.kv.store import Store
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
    """What the log says. ``problem`` is empty when all of it can be read."""

    problem: str = ""
    tables: dict[str, int] = {}
    """Records by table."""
    bytes: int = 0
    tail_commits: int = 0
    """Of them the newest, which are in the log's tail alone because it was not closed."""
    tail_bytes: int = 0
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
    """How often the replica was started."""
    admitted: bool = False
    """Its peers have taken its disk on record: it votes."""
    peer_disks: dict[int, str] = {}


class StateFindings(msgspec.Struct, kw_only=True):
    """What the present state says; it can be built anew from snapshot and log."""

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
    """One snapshot."""

    name: str
    problem: str = ""
    bytes: int = 0
    epoch: int = 0
    frontier: Frontier = 0
    items: int = 0
    anchored: bool = False
    """It is the one that counts."""


class Findings(msgspec.Struct, kw_only=True):
    """What a data folder holds."""

    identity: Identity
    log: LogFindings
    state: StateFindings
    snapshots: list[SnapshotFindings]
    went_back: str = ""
    """Who has found that the folder is an older copy of what it was, and how."""

    @property
    def problems(self) -> list[str]:
        """What cannot be read, a line each."""
        back = f"went back: {self.went_back}" if self.went_back else ""
        parts = [back, self.log.problem, self.state.problem, *(each.problem for each in self.snapshots)]
        return [problem for problem in parts if problem]


def inspect_directory(path: Path) -> Findings:
    """Look at the data folder ``path``. Raises `StorageError` for what is none, or is in use."""
    identity = read_identity(path)
    with _held(path):
        log = _inspect_log(path / "log")
        state = _inspect_state(path / "state")
        if reason := Marker.DIVERGED.read(path):
            state.problem = f"state: {reason}"
        return Findings(
            identity=identity,
            log=log,
            state=state,
            snapshots=_inspect_snapshots(path / "snapshots", log.snapshot),
            went_back=Marker.ROLLED_BACK.read(path),
        )


@contextmanager
def _held(path: Path) -> Iterator[None]:
    try:
        descriptor = os.open(path / "LOCK", os.O_RDONLY | os.O_CLOEXEC)
    except OSError as error:
        raise StorageError(f"{path / 'LOCK'}: cannot be read: {error.strerror or error}") from None
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            holder = os.read(descriptor, 32).decode("ascii", "replace").strip()
            raise DirectoryInUse(
                f"{path}: is in use by process {holder or 'unknown'}: stop the replica first, or ask it for its status"
            ) from None
        yield
    finally:
        os.close(descriptor)


@contextmanager
def _opened(path: Path) -> Iterator[Any]:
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
        with _opened(path) as environment:
            mark = None
            for key, record in _meta_records(environment):
                if isinstance(record, WalCheckpoint):
                    mark = record
                _note(found, key, record)
            if mark is not None and mark.salt:
                _inspect_tail(found, path, mark, environment)
    except (StorageError, RecordFault, msgspec.DecodeError, lmdb.Error) as error:
        found.problem = f"log: {error}"
    return found


def _inspect_tail(found: LogFindings, path: Path, mark: WalCheckpoint, environment: Any) -> None:
    """What the next start will take from the tail into the tables."""
    pending = Memtable()
    for records in read_wal(path, mark):
        pending.add(decode_groups(records), len(records))
        found.tail_commits += 1
    found.tail_bytes = pending.bytes
    found.bytes += pending.bytes
    tables = open_tables(environment)
    with environment.begin() as transaction:
        for name, table in pending.tables.items():
            kept = 0
            if name in tables:
                with transaction.cursor(tables[name]) as cursor:
                    keys = cursor.iternext(True, False)
                    kept = sum(1 for key in keys if key not in table.puts and not table.hides(key))
            found.tables[name] = kept + len(table.puts)
    if META_TABLE in pending.tables:
        for key, record in pending.tables[META_TABLE].puts.items():
            _note(found, key, _decode_meta(cast("msgspec.Raw", record)))


def _meta_records(environment: Any) -> Iterator[tuple[bytes, Any]]:
    table = open_tables(environment).get(META_TABLE)
    if table is None:
        return
    envelope = Envelope(META_TABLE)
    with environment.begin() as transaction, transaction.cursor(table) as cursor:
        for key, stored in cursor.iternext(True, True):
            yield key, _decode_meta(envelope.open(key, stored)[1])


def _note(found: LogFindings, key: bytes, record: Any) -> None:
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
    standing = marker.standing
    if standing is None:
        return found
    found.generation = standing.generations[0]
    directories = [path / f"{generation:08d}" for generation in standing.generations]
    layers = SnapshotStore(path.parent / "snapshots", "").layers
    try:
        found.bytes = sum(verify_in_child(directory, checksums=False).bytes for directory in directories)
        for layer in standing.layers:
            layers.verify(layer)
            found.bytes += layer.bytes
        with ExitStack() as opened:
            parts = []
            for directory in directories:
                environment = opened.enter_context(_opened(directory))
                parts.append(StoreView(environment, open_tables(environment)))
            view = StackView([*parts, *(layers.view(layer) for layer in standing.layers)])
            opened.callback(view.close)
            _read_state(found, view)
    except (StorageError, CorruptState, lmdb.Error) as error:
        found.problem = f"state: {error}"
    return found


def _read_state(found: StateFindings, view: StackView) -> None:
    found.tables = {table: view.count(table) for table in view.tables()}
    if CHANGES in found.tables:  # one order over everything; a state by object has no number for all of it
        machine = StateMachine(cast("Store", LongKeyReader(view)))  # loading one writes nothing
        found.applied, found.revision, found.compacted = machine.applied, machine.revision, machine.compacted
        found.sessions, found.leases = len(machine.sessions), len(machine.leases)


def _inspect_snapshots(path: Path, anchored: str) -> list[SnapshotFindings]:
    found = []
    layers = SnapshotStore(path, "").layers
    names = sorted(entry.name for entry in path.iterdir() if entry.is_file()) if path.is_dir() else []
    for name in names:
        one = SnapshotFindings(name=name, bytes=(path / name).stat().st_size, anchored=name == anchored)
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
    if anchored and anchored not in names:
        problem = f"snapshot: {path / anchored} is missing, and the log behind it is gone: replace the replica"
        found.append(SnapshotFindings(name=anchored, problem=problem, anchored=True))
    return found

"""Crash recovery and the `Storage` facade: formats or opens a data directory with its log, state and snapshots.

Opening is safe against a crash at any point:

1. The identity is checked and the directory is locked, before anything is written.
2. The log's tables are verified in a child process, where corruption cannot crash the replica.
3. The format is upgraded, and the log is opened, which replays the WAL.
4. The start count (*incarnation*) is incremented durably, before the replica does anything else.
5. The state is reused if it can be trusted. Otherwise it is rebuilt on the layers of the manifest's snapshot, and the
   protocol redelivers the rest of the log. So a corrupt state loses no data.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from pathlib import Path
from typing import Final, Self

import msgspec

from replica.consensus.interface import Write
from replica.driver.manifest import SnapshotManifest
from replica.storage.state.generations import Layer, StateDirectory, StateParts
from replica.storage.state.store import STATE_MAP_BYTES, LmdbStore

from .data_directory import (
    COMPATIBLE_FORMAT,
    EMBEDDED_CLUSTER,
    EMBEDDED_FORMAT,
    FORMAT_VERSION,
    DataDirectory,
    Identity,
    base_name,
    format_directory,
    new_identity,
    open_directory,
    upgrade_format,
)
from .disk.environment import looks_whole
from .disk.files import make_directory, remove_tree
from .disk.space import FREE_BYTES_MIN, SpaceGuard, Usage
from .errors import CorruptSnapshot, CorruptStorage, DiskRolledBack, ResourcesExhausted, WrongProtocol
from .log.log import LOG_MAP_BYTES, Durability, LogEnvironment
from .log.wal import WAL_BYTES
from .markers import Marker
from .snapshots.store import SnapshotStore, SnapshotTask
from .state.layers import TOMBSTONE_SHARE_MAX, TOMBSTONES_MIN
from .state.scrub import Scrub
from .state.stack import StackedStore, StackView
from .verification import verify_in_child

INITIAL_RECORDS_PER_COMMIT: Final = 128

STATE_VERIFIED_BYTES_MAX: Final = 256 << 20
"""After a process crash, a state up to this size is verified before use, in about half a second. A larger one is
trusted, because the page cache kept it and verification would delay the restart.
"""


def format_storage(
    path: Path,
    *,
    cluster: str,
    replica: int,
    manifest: SnapshotManifest | None,
    fill: Callable[[LmdbStore], object] | None = None,
    records: Iterator[Write] | None = None,
    has_quotas: bool = False,
    is_founding: bool = False,
) -> Identity:
    """Format ``path`` for a new replica, and return its identity.

    ``manifest`` holds a new cluster's first configuration. It is None for a joining replica, which receives one with a
    snapshot. ``fill`` writes a new cluster's initial state, and must write the same on every replica; if it raises, the
    directory stays unformatted. ``records`` are the first of the log. ``is_founding`` sets `Marker.FOUNDING`.

    Raises `AlreadyFormatted`, `DirectoryInUse`, `StorageError`, `OSError`.
    """
    # A new cluster has no earlier release to return to. A joining replica follows its cluster, which may have.
    is_shared = base_name(cluster) == EMBEDDED_CLUSTER and not has_quotas  # the last release would ignore those
    newest = min(EMBEDDED_FORMAT, FORMAT_VERSION) if is_shared else FORMAT_VERSION
    identity = new_identity(cluster, replica, COMPATIBLE_FORMAT if manifest is None else newest)

    def prepare(directory: DataDirectory) -> None:
        if is_founding:
            Marker.FOUNDING.write(directory.path, "this founder has not created its bootstrap marker yet")
        initial = manifest
        if manifest is not None and fill is not None:
            initial = _write_initial_snapshot(directory, manifest, fill)
        LogEnvironment.create(directory.log, identity, initial)
        if records is not None:
            with contextlib.closing(LogEnvironment(directory.log, identity)) as log:
                while writes := list(islice(records, INITIAL_RECORDS_PER_COMMIT)):
                    log.commit([writes])

    format_directory(path, identity, prepare)
    return identity


def _write_initial_snapshot(
    directory: DataDirectory, manifest: SnapshotManifest, fill: Callable[[LmdbStore], object]
) -> SnapshotManifest:
    """Write a snapshot of what ``fill`` puts into an empty store, and return its manifest."""
    draft = directory.state / "draft"
    make_directory(draft)
    with contextlib.closing(LmdbStore(draft)) as store:
        fill(store)
        store.commit()
        items = sum(map(store.count, store.tables()))
        store.sync()
    snapshots = SnapshotStore(directory.snapshots, directory.identity.cluster)
    written = snapshots.adopt_environment(draft / "data.mdb", items, manifest)
    remove_tree(draft)
    return written


class Installation(msgspec.Struct, frozen=True):
    """A state prepared from a received snapshot. It becomes current when its manifest is committed."""

    manifest: SnapshotManifest
    generation: int
    layers: tuple[Layer, ...]


class Storage:
    """One replica's open log, state and snapshots. Owned by one thread."""

    def __init__(
        self,
        directory: DataDirectory,
        log: LogEnvironment,
        snapshots: SnapshotStore,
        states: StateDirectory,
        state: StackedStore,
        *,
        state_rebuilt: bool,
        state_damage: str,
        state_map_bytes: int,
        free_bytes_min: int,
    ) -> None:
        self.directory = directory
        self.log = log
        self.state = state
        self.state_rebuilt = state_rebuilt
        """Whether the state was rebuilt from the snapshot."""
        self.state_damage = state_damage
        """Why the state was not trusted at startup; empty if no problem was found."""
        self.states = states
        self.snapshots = snapshots
        self._state_map_bytes = state_map_bytes
        self._pending_snapshot = ""
        """The snapshot that will cover everything below the state's top generation."""
        self.space = SpaceGuard(directory.path, (log.usage, self._state_usage), free_bytes_min=free_bytes_min)

    def _state_usage(self) -> Usage:
        return self.state.usage()  # not bound once, because an installation replaces the store

    @property
    def identity(self) -> Identity:
        """The data directory's identity."""
        return self.directory.identity

    @property
    def manifest(self) -> SnapshotManifest | None:
        """The current snapshot manifest; None while the replica waits to join."""
        return self.log.manifest

    @property
    def incarnation(self) -> int:
        """The number of this start."""
        return self.log.incarnation

    # ---------------------------------------------------------------------------------------------------- snapshots

    def begin_snapshot(self, manifest: SnapshotManifest) -> SnapshotTask:
        """Begin a snapshot of the state, which must be at the frontier of ``manifest``.

        The top generation is frozen, and writes continue in a new one. Run the task's `write` on a worker thread,
        commit the task's manifest, then call `snapshot_taken`. Raises `StorageError` or `OSError`, leaving the state
        unchanged.
        """
        states = self.states
        parts = states.marker.parts
        assert parts is not None, "an open state has a generation"
        generation = states.reserve()
        top = LmdbStore(states.directory(generation), map_bytes=self._state_map_bytes)
        try:
            # Record the generation before writing to it, so that crash recovery finds it.
            states.use(generation, *parts.generations, layers=parts.layers)
        except BaseException:
            top.close()
            raise
        self.state.freeze(top)
        fresh = StackView([frozen.view() for frozen in self.state.frozen])
        task = self.snapshots.begin_layered(fresh, parts.layers, manifest)
        self._pending_snapshot = task.manifest.snapshot
        return task

    @property
    def needs_compaction(self) -> bool:
        """Whether the state has so many tombstones that a snapshot would free much space."""
        tombstones = self.state.tombstones + self.state.tombstones_below
        return tombstones >= TOMBSTONES_MIN and tombstones > TOMBSTONE_SHARE_MAX * sum(
            layer.items for layer in self.states.marker.layers
        )

    @property
    def log_needs_defrag(self) -> bool:
        """Whether the log file has many free pages while disk space is short."""
        status = os.statvfs(self.directory.path)
        return self.log.needs_defrag(status.f_bavail * status.f_frsize)

    def snapshot_taken(self, manifest: SnapshotManifest) -> None:
        """After ``manifest`` is durable, move the state onto its snapshot's layers and remove older snapshots."""
        parts = self.states.marker.parts
        if parts is not None and manifest.snapshot == self._pending_snapshot:
            layers = self.snapshots.layers_named(manifest.snapshot)
            with contextlib.suppress(OSError, ResourcesExhausted):
                # If disk space or file descriptors run out, the state keeps its current parts, which hold the same
                # data.
                views = [self.snapshots.layers.view(layer) for layer in layers]
                self.states.use(parts.generations[0], layers=layers)
                self.state.replace_layers(views)
        self._sweep(manifest.snapshot)

    def remove_snapshot(self, name: str) -> None:
        """Remove a snapshot that no manifest will name, and the layers that only it uses."""
        self.snapshots.remove(name)
        self._sweep_layers()

    def _sweep(self, snapshot: str) -> None:
        self.snapshots.keep_only(snapshot)
        self._sweep_layers()

    def _sweep_layers(self) -> None:
        marker = self.states.marker
        self.snapshots.sweep_layers((*marker.layers, *(marker.pending.layers if marker.pending else ())))

    def prepare_installation(self, manifest: SnapshotManifest) -> Installation:
        """Prepare a second state on the layers of the snapshot that ``manifest`` names.

        Run it on a worker thread, one at a time: converting a flat snapshot is slow. Then commit the manifest and call
        `adopt`, or call `discard`. A crash leaves the old manifest with the old state, or the new one with the new.
        Raises `CorruptSnapshot`, `StorageFull` or `StorageError`, and then nothing has changed.
        """
        layers = self.snapshots.layers_of(manifest.snapshot)
        generation = self.states.reserve()
        try:
            store = LmdbStore(self.states.directory(generation), map_bytes=self._state_map_bytes)
            try:
                store.sync()  # a clean shutdown would not sync it, and the next start may use it
            finally:
                store.close()
            self.states.set_pending(generation, manifest.snapshot, layers)
        except BaseException:
            self.states.sweep()
            raise
        return Installation(manifest, generation, layers)

    def adopt(self, installation: Installation) -> StackedStore:
        """Switch to an installation whose manifest is durable, and return its state. The old store is closed."""
        self.state.close()
        self.states.use(installation.generation, layers=installation.layers)
        parts = StateParts((installation.generation,), installation.layers)
        self.state = _open_state(self.states, self.snapshots, parts, map_bytes=self._state_map_bytes)
        self._sweep(installation.manifest.snapshot)
        return self.state

    def discard(self, installation: Installation) -> None:
        """Drop an installation whose manifest will not be committed."""
        self.states.clear_pending()
        self.remove_snapshot(installation.manifest.snapshot)

    def rebuild_state(self) -> StackedStore:
        """Replace a corrupt state with one built from the snapshot, and return it. Raises `StorageError`."""
        self.state.close()
        self.states.distrust()
        self.state, self.state_rebuilt = _recover_state(
            self.states, self.snapshots, self.manifest, map_bytes=self._state_map_bytes
        )
        return self.state

    # ------------------------------------------------------------------------------------------------------- damage

    def scrub(self) -> Scrub:
        """Return a scrub of the whole committed state. Raises `CorruptSnapshot`."""
        return Scrub(self.state.fresh(), self.snapshots.layers, self.states.marker.layers)

    def files(self) -> list[Path]:
        """Return the memory-mapped files other than layers. They only ever grow."""
        parts = self.states.marker.parts
        directories = [self.states.directory(generation) for generation in parts.generations] if parts else []
        return [directory / "data.mdb" for directory in (self.directory.log, *directories)]

    def layer_files(self) -> list[Path]:
        """Return the files of the state's layers."""
        return [self.snapshots.layers.path_of(layer.name) for layer in self.states.marker.layers]

    def distrust_state(self) -> None:
        """Abandon a corrupt state, so that the next start rebuilds it. Raises `OSError`."""
        self.state.abort()
        self.states.distrust()

    # ------------------------------------------------------------------------------------------------------ closing

    def close(self) -> None:
        """Close the storage. The state is committed, synced and marked clean, unless a log commit has failed.

        Raises `StorageError`.
        """
        try:
            if self.log.failure is None:
                self.states.finish(self.state)
            else:
                self.state.close()
        finally:
            try:
                self.log.close()
            finally:
                self.directory.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


def open_storage(
    path: Path,
    *,
    cluster: str | None = None,
    replica: int | None = None,
    protocol: str | None = None,
    durability: Durability = "sync",
    log_map_bytes: int = LOG_MAP_BYTES,
    state_map_bytes: int = STATE_MAP_BYTES,
    log_wal_bytes: int = WAL_BYTES,
    free_bytes_min: int = FREE_BYTES_MIN,
    verify: bool = True,
) -> Storage:
    """Open and recover the data directory ``path``. Raises `StorageError`.

    This may be slow, because the log is verified (unless ``verify`` is False) and the state may be rebuilt. It may run
    on another thread than the one that uses the storage. ``cluster``, ``replica`` and ``protocol``, if given, must
    match the directory.
    """
    directory = open_directory(path, cluster=cluster, replica=replica)
    try:
        if reason := Marker.DIVERGED.read(directory.path):
            raise CorruptStorage(f"{directory.path}: {reason}")
        if reason := Marker.ROLLED_BACK.read(directory.path):
            raise DiskRolledBack(f"{directory.path}: is an older copy of what this disk held, or replaces it: {reason}")
        snapshots = SnapshotStore(directory.snapshots, directory.identity.cluster)
        states = StateDirectory(directory.state)
        # Check the state and the log in parallel, to shorten a restart.
        with ThreadPoolExecutor(1) as executor:
            damage = executor.submit(_check_state, states, snapshots, states.marker.parts)
            if verify:
                verify_in_child(directory.log, checksums=True)
        upgrade_format(directory)
        log = LogEnvironment(
            directory.log,
            directory.identity,
            durability=durability,
            map_bytes=log_map_bytes,
            wal_bytes=log_wal_bytes,
        )
        try:
            check_protocol(directory, log.manifest, protocol)
            log.begin_incarnation()
            snapshots.clean_staging()
            snapshots.keep_only(log.manifest.snapshot if log.manifest is not None else "")
            if damage.result():
                states.distrust()
            state, rebuilt = _recover_state(states, snapshots, log.manifest, map_bytes=state_map_bytes)
            snapshots.sweep_layers(states.marker.layers)
        except BaseException:
            log.close()
            raise
    except BaseException:
        directory.close()
        raise
    return Storage(
        directory,
        log,
        snapshots,
        states,
        state,
        state_rebuilt=rebuilt,
        state_damage=damage.result(),
        state_map_bytes=state_map_bytes,
        free_bytes_min=free_bytes_min,
    )


def check_protocol(directory: DataDirectory, manifest: SnapshotManifest | None, protocol: str | None) -> None:
    """Raise `WrongProtocol` if the current epoch uses another protocol."""
    if protocol is None or manifest is None or manifest.configuration.protocol == protocol:
        return
    raise WrongProtocol(
        f"{directory.path}: is in epoch {manifest.configuration.epoch} of protocol "
        f"{manifest.configuration.protocol!r}, not {protocol!r}; it changes by a "
        "reconfiguration of the cluster, not in a file"
    )


def _recover_state(
    states: StateDirectory, snapshots: SnapshotStore, manifest: SnapshotManifest | None, *, map_bytes: int
) -> tuple[StackedStore, bool]:
    """Return the state that belongs to ``manifest``, and whether it had to be rebuilt."""
    name = manifest.snapshot if manifest is not None else ""
    parts = states.parts_for(name)
    if parts is not None:
        states.use(*parts.generations, layers=parts.layers)
        try:
            return _open_state(states, snapshots, parts, map_bytes=map_bytes), False
        except CorruptStorage:
            states.distrust()  # the snapshot may be intact
    layers: tuple[Layer, ...] = ()
    if name:
        try:
            layers = snapshots.layers_of(name)
            for layer in layers:
                snapshots.layers.verify(layer)
        except CorruptSnapshot as error:
            raise CorruptStorage(
                f"{snapshots.path_of(name)}: the state must be rebuilt from it and can't be ({error}); the log "
                "before it was truncated, so replace the replica"
            ) from error
    parts = StateParts((states.reserve(),), layers)
    states.use(*parts.generations, layers=layers)
    return _open_state(states, snapshots, parts, map_bytes=map_bytes), True


def _open_state(states: StateDirectory, snapshots: SnapshotStore, parts: StateParts, *, map_bytes: int) -> StackedStore:
    top, *frozen = [LmdbStore(states.directory(generation), map_bytes=map_bytes) for generation in parts.generations]
    return StackedStore(top, [snapshots.layers.view(layer) for layer in parts.layers], frozen=frozen)


def _check_state(states: StateDirectory, snapshots: SnapshotStore, parts: StateParts | None) -> str:
    """Return why the state is unusable, or an empty string. This prevents a crash loop on a corrupt state."""
    if parts is None:
        return ""
    if not states.trusted:
        return "the machine went down while it was in use"  # it may be torn, so it is not opened
    directories = [states.directory(generation) for generation in parts.generations]
    for file in [directory / "data.mdb" for directory in directories]:
        if not file.is_file():
            return f"{file}: is missing"
        if not file.stat().st_size:
            return f"{file}: is empty"  # LMDB would take it for a new environment
    if all(map(looks_whole, directories)):
        if states.marker.clean:
            return ""
        size = sum((directory / "data.mdb").stat().st_size for directory in directories)
        if size + sum(layer.bytes for layer in parts.layers) > STATE_VERIFIED_BYTES_MAX:
            return ""
    try:
        for directory in directories:
            verify_in_child(directory, checksums=False)
        for layer in parts.layers:
            snapshots.layers.verify(layer)
    except CorruptStorage as error:
        return str(error).partition("; ")[0]  # drop the advice, since the state is simply rebuilt
    return ""

"""From a folder to a running replica's storage, in an order that a crash at any point can't upset.

1. The identity is checked and the folder locked, before anything is written.
2. The log's tables are verified in a child process, where damage can't take this one down.
3. The folder is given the present format, and the log is opened: what its tail holds goes into the tables.
4. The start is counted, durably: the *incarnation* precedes everything that the replica does.
5. The state is used as it is where it can be trusted, and otherwise begun anew on the layers of the snapshot that the
   anchor names; what the log holds beyond it is for the protocol to deliver again. Damage to it is no misfortune.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final, Self

import msgspec

from replica.driver.manifest import SnapshotManifest
from replica.storage.state.generations import Layer, StateDirectory, StateParts
from replica.storage.state.store import STATE_MAP_BYTES, LmdbStore

from .data_directory import DataDirectory, Identity, format_directory, new_identity, open_directory, upgrade_format
from .disk.environment import looks_whole
from .disk.files import make_directory, remove_tree
from .disk.space import FREE_BYTES_MIN, SpaceGuard, Usage
from .errors import CorruptSnapshot, CorruptStorage, DiskRolledBack, ResourcesExhausted, WrongProtocol
from .log.log import LOG_MAP_BYTES, Durability, LogEnvironment
from .log.wal import WAL_BYTES
from .markers import Marker
from .snapshots.store import SnapshotStore, SnapshotTask
from .state.layers import HIDDEN_MIN, HIDDEN_SHARE_MAX
from .state.scrub import Scrub
from .state.stack import StackedStore, StackView
from .verification import verify_in_child

STATE_VERIFIED_BYTES_MAX: Final = 256 << 20
"""Up to this size a state that was not closed cleanly is walked before it is used; half a second or so. A larger one is
trusted unseen: it is the page cache's, and the replica is wanted."""


def format_storage(
    path: Path,
    *,
    cluster: str,
    replica: int,
    manifest: SnapshotManifest | None,
    fill: Callable[[LmdbStore], object] | None = None,
) -> Identity:
    """Make ``path`` the data folder of a replica that has never run, and return its identity with a new disk.

    ``manifest`` carries the first configuration of a new cluster; None is for a replica that joins one and will be
    given the anchor with a snapshot. ``fill`` makes the state that a new cluster begins with, where that is not an
    empty one; it must be the same on all of its replicas. What it raises leaves the folder unformatted.

    Raises `AlreadyFormatted`, `FolderInUse`, `StorageError`, `OSError`.
    """
    identity = new_identity(cluster, replica)

    def prepare(folder: DataDirectory) -> None:
        begins = manifest
        if manifest is not None and fill is not None:
            begins = _begin_with(folder, manifest, fill)
        LogEnvironment.create(folder.log, identity, begins)

    format_directory(path, identity, prepare)
    return identity


def _begin_with(
    folder: DataDirectory, manifest: SnapshotManifest, fill: Callable[[LmdbStore], object]
) -> SnapshotManifest:
    """Have the folder's first snapshot hold what ``fill`` puts into a store, and return the anchor that names it."""
    draft = folder.state / "draft"
    make_directory(draft)
    store = LmdbStore(draft)
    try:
        fill(store)
        store.commit()
        snapshots = SnapshotStore(folder.snapshots, folder.identity.cluster)
        task = snapshots.begin_layered(StackView([store.view()]), (), manifest)
        task.write()
    finally:
        store.close()
    remove_tree(draft)
    return task.manifest


class Installation(msgspec.Struct, frozen=True):
    """A state on a snapshot's layers, beside the present one, that becomes the present one with the anchor's commit."""

    manifest: SnapshotManifest
    generation: int
    layers: tuple[Layer, ...]


class Storage:
    """Everything durable of one replica, open. Owned by one thread."""

    def __init__(
        self,
        folder: DataDirectory,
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
        self.directory = folder
        self.log = log
        self.state = state
        self.state_rebuilt = state_rebuilt
        """The state wasn't trusted and was built from the snapshot."""
        self.state_damage = state_damage
        """Why, if it was found out by looking at it."""
        self.states = states
        self.snapshots = snapshots
        self._state_map_bytes = state_map_bytes
        self._covering = ""
        """The snapshot that will hold all that lies beneath the top of the state."""
        self.space = SpaceGuard(folder.path, (log.usage, self._state_usage), free_bytes_min=free_bytes_min)

    def _state_usage(self) -> Usage:
        return self.state.usage()  # of the present store: an installation replaces it

    @property
    def identity(self) -> Identity:
        """Whose storage this is."""
        return self.directory.identity

    @property
    def manifest(self) -> SnapshotManifest | None:
        """Where the replica stands; None while it waits to join."""
        return self.log.manifest

    @property
    def incarnation(self) -> int:
        """The number of this start."""
        return self.log.incarnation

    # ---------------------------------------------------------------------------------------------------- snapshots

    def begin_snapshot(self, manifest: SnapshotManifest) -> SnapshotTask:
        """A snapshot of the state as of now, which must stand at the frontier of ``manifest``.

        The state is frozen and goes on above it. Have the task's `write` run on a worker thread, then commit the task's
        anchor (which names the snapshot), and call `snapshot_taken`. Raises `StorageError`, `OSError`; then the state
        goes on as it is.
        """
        states = self.states
        standing = states.marker.standing
        assert standing is not None, "a state that is open has a place"
        generation = states.reserve()
        top = LmdbStore(states.directory(generation), map_bytes=self._state_map_bytes)
        try:
            # Before anything is written there: a crash must not overlook it.
            states.use(generation, *standing.generations, layers=standing.layers)
        except BaseException:
            top.close()
            raise
        self.state.freeze(top)
        fresh = StackView([frozen.view() for frozen in self.state.frozen])
        task = self.snapshots.begin_layered(fresh, standing.layers, manifest)
        self._covering = task.manifest.snapshot
        return task

    @property
    def needs_compaction(self) -> bool:
        """Would a snapshot give much of the room back that the state takes?"""
        hidden = self.state.hidden + self.state.hidden_beneath
        return hidden >= HIDDEN_MIN and hidden > HIDDEN_SHARE_MAX * sum(
            layer.items for layer in self.states.marker.layers
        )

    @property
    def log_needs_defrag(self) -> bool:
        """Is the log's file much longer than it need be, where there is little room?"""
        status = os.statvfs(self.directory.path)
        return self.log.is_wasteful(status.f_bavail * status.f_frsize)

    def snapshot_taken(self, manifest: SnapshotManifest) -> None:
        """``manifest`` is durable: the state goes on from the layers of the snapshot that it names, and the snapshots
        before that are of no use any more.
        """
        standing = self.states.marker.standing
        if standing is not None and manifest.snapshot == self._covering:
            layers = self.snapshots.layers_named(manifest.snapshot)
            with contextlib.suppress(OSError, ResourcesExhausted):
                # Where there is no room for the marker, or no more files may be opened, the state says the same without
                # these layers, and goes on so.
                views = [self.snapshots.layers.view(layer) for layer in layers]
                self.states.use(standing.generations[0], layers=layers)
                self.state.settle_on(views)
        self._sweep(manifest.snapshot)

    def remove_snapshot(self, name: str) -> None:
        """No anchor is going to name this snapshot: remove it, with what it alone holds."""
        self.snapshots.remove(name)
        self._sweep_layers()

    def _sweep(self, snapshot: str) -> None:
        self.snapshots.keep_only(snapshot)
        self._sweep_layers()

    def _sweep_layers(self) -> None:
        marker = self.states.marker
        self.snapshots.sweep_layers((*marker.layers, *(marker.pending.layers if marker.pending else ())))

    def prepare_installation(self, manifest: SnapshotManifest) -> Installation:
        """Have a state ready that stands on the layers of the snapshot that ``manifest`` names, beside the present one.

        May take long, for a snapshot that came without layers: for a worker thread, and one at a time. Commit the
        anchor next and call `adopt`, or call `discard`. A crash in between leaves the old anchor with the old state, or
        the new one with the new. Raises `CorruptSnapshot`, `StorageFull`, `StorageError`; then nothing has changed.
        """
        layers = self.snapshots.layers_of(manifest.snapshot)
        generation = self.states.reserve()
        try:
            store = LmdbStore(self.states.directory(generation), map_bytes=self._state_map_bytes)
            try:
                store.sync()  # a clean shutdown does not, and this may be the state that is found afterwards
            finally:
                store.close()
            self.states.announce(generation, manifest.snapshot, layers)
        except BaseException:
            self.states.sweep()
            raise
        return Installation(manifest, generation, layers)

    def adopt(self, installation: Installation) -> StackedStore:
        """The anchor of ``installation`` is durable: its state is the present one from now on, and is returned.

        What was written to the one before is gone; that store must not be used any more.
        """
        self.state.close()
        self.states.use(installation.generation, layers=installation.layers)
        standing = StateParts((installation.generation,), installation.layers)
        self.state = _open_state(self.states, self.snapshots, standing, map_bytes=self._state_map_bytes)
        self._sweep(installation.manifest.snapshot)
        return self.state

    def discard(self, installation: Installation) -> None:
        """The anchor of ``installation`` is not going to be committed."""
        self.states.retract()
        self.remove_snapshot(installation.manifest.snapshot)

    def rebuild_state(self) -> StackedStore:
        """The state turned out to be damaged: build it anew from the anchor's snapshot, and return it.

        Raises `StorageError`.
        """
        self.state.close()
        self.states.distrust()
        self.state, self.state_rebuilt = _recover_state(
            self.states, self.snapshots, self.manifest, map_bytes=self._state_map_bytes
        )
        return self.state

    # ------------------------------------------------------------------------------------------------------- damage

    def scrub(self) -> Scrub:
        """A look at the whole state for damage, as committed by now. Raises `CorruptSnapshot`."""
        return Scrub(self.state.fresh(), self.snapshots.layers, self.states.marker.layers)

    def files(self) -> list[Path]:
        """The files that are mapped, but for layers: they only ever grow."""
        standing = self.states.marker.standing
        directories = [self.states.directory(generation) for generation in standing.generations] if standing else []
        return [directory / "data.mdb" for directory in (self.directory.log, *directories)]

    def layer_files(self) -> list[Path]:
        """The files of the layers that the state stands on."""
        return [self.snapshots.layers.path_of(layer.name) for layer in self.states.marker.layers]

    def distrust_state(self) -> None:
        """The state is damaged: nothing more of it is read or kept, and the next start builds it anew from snapshot and
        log. Raises `OSError`."""
        self.state.abort()
        self.states.distrust()

    # ------------------------------------------------------------------------------------------------------ closing

    def close(self) -> None:
        """Close everything cleanly: what was applied is committed and synced, and trusted at the next start.

        After a failed commit only what can't do harm is done. Raises `StorageError`.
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
    """Open the data folder ``path`` for a start of its replica.

    May take a while: the log is verified, and the state may have to be rebuilt. May run on another thread than the one
    that goes on to use the storage.

    ``cluster``, ``replica`` and ``protocol``, where given, must be what the folder is pinned to. ``verify``
    False skips the verification of the log. Raises `StorageError`.
    """
    folder = open_directory(path, cluster=cluster, replica=replica)
    try:
        if reason := Marker.DIVERGED.read(folder.path):
            raise CorruptStorage(f"{folder.path}: {reason}")
        if reason := Marker.ROLLED_BACK.read(folder.path):
            raise DiskRolledBack(f"{folder.path}: is an older copy of what this disk held: {reason}")
        snapshots = SnapshotStore(folder.snapshots, folder.identity.cluster)
        states = StateDirectory(folder.state)
        # Beside the log: a replica that crashed is waited for.
        with ThreadPoolExecutor(1) as beside:
            damage = beside.submit(_damage_to, states, snapshots, states.marker.standing)
            if verify:
                verify_in_child(folder.log, checksums=True)
        upgrade_format(folder)
        log = LogEnvironment(
            folder.log,
            folder.identity,
            durability=durability,
            map_bytes=log_map_bytes,
            wal_bytes=log_wal_bytes,
        )
        try:
            check_protocol(folder, log.manifest, protocol)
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
        folder.close()
        raise
    return Storage(
        folder,
        log,
        snapshots,
        states,
        state,
        state_rebuilt=rebuilt,
        state_damage=damage.result(),
        state_map_bytes=state_map_bytes,
        free_bytes_min=free_bytes_min,
    )


def check_protocol(folder: DataDirectory, manifest: SnapshotManifest | None, protocol: str | None) -> None:
    """Raises `WrongProtocol` when the replica stands in an epoch of another protocol."""
    if protocol is None or manifest is None or manifest.configuration.protocol == protocol:
        return
    raise WrongProtocol(
        f"{folder.path}: stands in epoch {manifest.configuration.epoch} of protocol "
        f"{manifest.configuration.protocol!r}, not {protocol!r}; it changes by a "
        "reconfiguration of the cluster, not in a file"
    )


def _recover_state(
    states: StateDirectory, snapshots: SnapshotStore, manifest: SnapshotManifest | None, *, map_bytes: int
) -> tuple[StackedStore, bool]:
    """The state that belongs to ``manifest``, and whether it had to be rebuilt."""
    name = manifest.snapshot if manifest is not None else ""
    standing = states.present(name)
    if standing is not None:
        states.use(*standing.generations, layers=standing.layers)
        try:
            return _open_state(states, snapshots, standing, map_bytes=map_bytes), False
        except CorruptStorage:
            states.distrust()  # the snapshot may be sound
    layers: tuple[Layer, ...] = ()
    if name:
        try:
            layers = snapshots.layers_of(name)
            for layer in layers:
                snapshots.layers.verify(layer)
        except CorruptSnapshot as error:
            raise CorruptStorage(
                f"{snapshots.path_of(name)}: the state must be rebuilt from it and can't be ({error}); the log "
                "behind it is gone, so replace the replica"
            ) from error
    standing = StateParts((states.reserve(),), layers)
    states.use(*standing.generations, layers=layers)
    return _open_state(states, snapshots, standing, map_bytes=map_bytes), True


def _open_state(
    states: StateDirectory, snapshots: SnapshotStore, standing: StateParts, *, map_bytes: int
) -> StackedStore:
    top, *frozen = [LmdbStore(states.directory(generation), map_bytes=map_bytes) for generation in standing.generations]
    return StackedStore(top, [snapshots.layers.view(layer) for layer in standing.layers], frozen=frozen)


def _damage_to(states: StateDirectory, snapshots: SnapshotStore, standing: StateParts | None) -> str:
    """Why the state cannot be read; empty when it can. A replica that crashed may have crashed on it, and must not do
    so forever."""
    if standing is None:
        return ""
    if not states.trusted:
        return "the machine went down while it was in use"  # it may be anything, and is not looked at
    directories = [states.directory(generation) for generation in standing.generations]
    for file in [directory / "data.mdb" for directory in directories]:
        if not file.is_file():
            return f"{file}: is missing"
        if not file.stat().st_size:
            return f"{file}: is empty"  # LMDB would take it for a new environment
    if all(map(looks_whole, directories)):
        if states.marker.clean:
            return ""
        size = sum((directory / "data.mdb").stat().st_size for directory in directories)
        if size + sum(layer.bytes for layer in standing.layers) > STATE_VERIFIED_BYTES_MAX:
            return ""
    try:
        for directory in directories:
            verify_in_child(directory, checksums=False)
        for layer in standing.layers:
            snapshots.layers.verify(layer)
    except CorruptStorage as error:
        return str(error).partition("; ")[0]  # what to do is another matter here
    return ""

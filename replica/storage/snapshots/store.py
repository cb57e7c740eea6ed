"""The snapshot store: writes, publishes and garbage-collects a data directory's snapshots and layer files.

A snapshot holds the whole state at one applied position (`replica.storage.snapshots.format`). It is written to
``staging/``, synced and renamed. It becomes current only when a manifest that names it is committed to the log.
"""

from __future__ import annotations

import contextlib
import os
import time
import uuid
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from math import inf
from pathlib import Path
from threading import Lock
from typing import Final

import lmdb
import msgspec

from replica.driver.manifest import SnapshotManifest
from replica.storage.disk.environment import explain
from replica.storage.disk.files import DIRECTORY_MODE, sync_directory
from replica.storage.errors import CorruptSnapshot, StorageError
from replica.storage.state.generations import Layer
from replica.storage.state.layers import (
    READABLE,
    Layers,
    LayerTooLarge,
    checksum_of,
    count_tombstones,
    layers_to_merge,
    merge_parts,
    new_layer_name,
    write_layer,
)
from replica.storage.state.scan_process import ScanProcess, ScanProcessUnavailable
from replica.storage.state.stack import StackView
from replica.storage.state.store import STATE_MAP_BYTES
from replica.storage.state.view import StoreView
from replica.system.platforms import flush

from .format import LAYERED, SnapshotHeader, SnapshotReader, View, write_layered_snapshot, write_snapshot
from .frames import open_private

MERGED_SHARE_MAX: Final = 0.5
"""Merged layers may take this share of the free disk space, and of a layer's map. The log needs space meanwhile, and a
commit that finds none is fatal.
"""

CHILD_MERGE_BYTES_MIN: Final = 256 << 20
"""Layers of this total size are merged by a child process."""

PAUSE_S: Final = 0.0001
"""The writer sleeps this long after each frame. If it only released the GIL, it would reacquire it before the main loop
woke up, and the loop would repeatedly wait for the switch interval (5 ms).
"""

_STAGING: Final = "staging"

_LAYERS: Final = "layers"


class SnapshotCancelled(Exception):
    """The snapshot was cancelled, and its files were removed."""


class SnapshotWritten(msgspec.Struct, frozen=True):
    """A complete, durable and published snapshot."""

    path: Path
    bytes: int
    items: int


class SnapshotTask:
    """Writes one flat snapshot. `write` is slow, and may run on any thread while the replica continues."""

    def __init__(self, snapshots: SnapshotStore, view: View, manifest: SnapshotManifest) -> None:
        self._snapshots = snapshots
        self._view = view
        self._cancelled = False
        self.manifest = manifest
        """The manifest to commit once the snapshot is written."""
        self.full_compaction = False
        """Set to merge all layers and drop all obsolete records, whatever the cost."""
        self.merged_bytes_max = inf
        """Set to postpone larger merges to the next snapshot. Lowering it, on any thread, also ends a running one."""
        self.space_limited = False
        """Whether free space limited the merge, so that another snapshot may free more."""

    def cancel(self) -> None:
        """Make `write` stop soon. Thread-safe."""
        self._cancelled = True

    def _between_frames(self) -> None:
        if self._cancelled:
            raise SnapshotCancelled
        time.sleep(PAUSE_S)

    def write(self) -> SnapshotWritten:
        """Write, sync and publish the snapshot. Call it once.

        Raises `SnapshotCancelled`, `StorageFull` or `StorageError`; the replica then keeps its previous snapshot.
        """
        staged = self._snapshots.staging / self.manifest.snapshot
        try:
            try:
                size, items = self._write(staged)
            finally:
                self._view.close()
            path = self._snapshots.publish(staged, self.manifest.snapshot)
        except (OSError, lmdb.Error) as error:
            staged.unlink(missing_ok=True)
            raise explain(staged, error, "write the snapshot") from error
        except BaseException:
            staged.unlink(missing_ok=True)
            raise
        return SnapshotWritten(path, size, items)

    def _write(self, staged: Path) -> tuple[int, int]:
        """Write and sync the file. Return the snapshot's size and number of items."""
        with open(staged, "xb", buffering=0, opener=open_private) as file:
            items = write_snapshot(
                file, self._view, cluster=self._snapshots.cluster, manifest=self.manifest, between=self._between_frames
            )
            flush(file.fileno())
            return file.tell(), items


class LayeredTask(SnapshotTask):
    """Writes a layered snapshot: the changes since the last snapshot become a new layer."""

    def __init__(
        self, snapshots: SnapshotStore, fresh: StackView, below: Sequence[Layer], manifest: SnapshotManifest
    ) -> None:
        """``fresh`` holds the changes on top of the state's layers ``below``."""
        super().__init__(snapshots, fresh, manifest)
        self._fresh = fresh
        self._below = tuple(below)

    def _write(self, staged: Path) -> tuple[int, int]:
        layer, merged_count = self._write_layer()
        stack = (layer, *self._below[merged_count:])
        try:
            write_layered_snapshot(staged, self._snapshots.cluster, self.manifest, stack)
        except BaseException:
            self._snapshots.discard_layer(layer)
            raise
        return sum(each.bytes for each in stack), sum(each.items for each in stack)

    def _write_layer(self) -> tuple[Layer, int]:
        """Write the new layer. Return it, and the number of existing layers merged into it.

        The old layers are kept until the new one is complete, so fewer are merged if disk or map space is short.
        """
        below = self._below
        views = [self._snapshots.layers.view(layer) for layer in below]
        try:
            layer_tombstones = [count_tombstones(view) for view in views]
            wanted = layers_to_merge(self._fresh.parts, below, layer_tombstones)
            if self.full_compaction and (len(below) > 1 or any(map(count_tombstones, self._fresh.parts))):
                wanted = len(below)
            status = os.statvfs(self._snapshots.staging)
            bytes_max = min(status.f_bavail * status.f_frsize, STATE_MAP_BYTES) * MERGED_SHARE_MAX
            for merged_count in range(wanted, 0, -1):
                bytes_max = min(bytes_max, self.merged_bytes_max)
                # Deleted records are not rewritten. This is an estimate; `limit_size` enforces the limit.
                merged_tombstones = sum(layer_tombstones[:merged_count])
                records = sum(layer.items for layer in below[:merged_count]) - merged_tombstones
                tombstones = sum(map(count_tombstones, self._fresh.parts)) + merged_tombstones
                live_share = max(0.0, 1 - tombstones / max(1, records))
                # The estimate counts records, so it is far too high if a few large values were deleted.
                is_tried_anyway = self.full_compaction and merged_count == wanted
                if live_share * sum(layer.bytes for layer in below[:merged_count]) > bytes_max and not is_tried_anyway:
                    continue
                with contextlib.suppress(LayerTooLarge):
                    layer = self._merge((*self._fresh.parts, *views[:merged_count]), merged_count, bytes_max)
                    self.space_limited = merged_count < wanted
                    return layer, merged_count
            self.space_limited = wanted > 0
            return self._merge(self._fresh.parts, 0, inf), 0
        finally:
            for view in views:
                view.close()

    def _merge(self, parts: Sequence[StoreView], merged_count: int, bytes_max: float) -> Layer:
        """Merge ``parts``, the last ``merged_count`` of which are layers, into one. Raises `LayerTooLarge`."""
        snapshots, view, merged = self._snapshots, StackView(parts), self._below[:merged_count]

        def pause() -> None:
            self._between_frames()
            if merged and self.merged_bytes_max < bytes_max:
                raise LayerTooLarge

        def write(staged: Path) -> Layer:
            job = partial(merge_parts, staged=staged, lowest=merged == self._below, bytes_max=bytes_max)
            if sum(layer.bytes for layer in merged) >= CHILD_MERGE_BYTES_MIN:
                files = [snapshots.layers.path_of(layer.name) for layer in merged]
                with contextlib.suppress(ScanProcessUnavailable):
                    return ScanProcess(view, files, snapshots.staging, pause).run(job)
            return job(view, pause)

        return snapshots.add_layer(write)


class SnapshotStore:
    """The snapshots and layers of one data directory."""

    def __init__(self, path: Path, cluster: str) -> None:
        self.path = path
        self.cluster = cluster
        self.staging = path / _STAGING
        self.layers = Layers(path / _LAYERS)
        # Complete layers that no snapshot lists yet.
        self._unreferenced: set[str] = set()
        # Held during a sweep: a received layer may have the name of one that is being removed.
        self._sweep_lock = Lock()
        self._layers_by_snapshot: dict[str, tuple[Layer, ...]] = {}
        """A cache, because headers may be large."""
        # Complete snapshots whose manifest is not committed yet. A received one may wait while another is taken.
        self._uncommitted: set[str] = set()

    def new_name(self, manifest: SnapshotManifest) -> str:
        """Return a unique snapshot name. Its epoch and frontier are informational; code reads the header."""
        where = f"{manifest.frontier:012d}" if isinstance(manifest.frontier, int) else "objects"
        return f"{manifest.configuration.epoch:06d}-{where}-{uuid.uuid4().hex[:12]}.snapshot"

    def path_of(self, name: str) -> Path:
        """Return a snapshot's path. Raises `ValueError` for an invalid name."""
        if not name or "/" in name or name.startswith(".") or name in {_STAGING, _LAYERS}:
            raise ValueError(f"{name!r} is not the name of a snapshot")
        return self.path / name

    def names(self) -> list[str]:
        """Return the names of all complete snapshots."""
        return sorted(entry.name for entry in self.path.iterdir() if entry.is_file())

    def begin(self, view: View, manifest: SnapshotManifest) -> SnapshotTask:
        """Return a task that writes ``view``, which is at the manifest's frontier, as a flat snapshot."""
        return SnapshotTask(self, view, msgspec.structs.replace(manifest, snapshot=self.new_name(manifest)))

    def begin_layered(self, fresh: StackView, below: Sequence[Layer], manifest: SnapshotManifest) -> SnapshotTask:
        """Return a task that writes ``fresh`` on top of the layers ``below`` as a layered snapshot."""
        return LayeredTask(self, fresh, below, msgspec.structs.replace(manifest, snapshot=self.new_name(manifest)))

    def adopt_environment(self, file: Path, items: int, manifest: SnapshotManifest) -> SnapshotManifest:
        """Move a closed and synced state with ``items`` records here, as a snapshot of one layer. Return its manifest.

        Only for a state whose keys were appended in order: its pages are full, so rewriting it would free nothing.
        Raises `OSError`.
        """
        manifest = msgspec.structs.replace(manifest, snapshot=self.new_name(manifest))
        layer = Layer(new_layer_name(), *checksum_of(file), items)
        self.publish_layer(file, layer)
        write_layered_snapshot(self.staging / manifest.snapshot, self.cluster, manifest, (layer,))
        self.publish(self.staging / manifest.snapshot, manifest.snapshot)
        return manifest

    def header(self, name: str) -> SnapshotHeader:
        """Read a snapshot's header. Raises `CorruptSnapshot`, `StorageError`."""
        with SnapshotReader(self.path_of(name)) as reader:
            if reader.header.version == LAYERED:  # the file is tiny
                reader.verify()
            return reader.header

    def layers_of(self, name: str) -> tuple[Layer, ...]:
        """Return a snapshot's layers, first converting a flat snapshot to a layered one.

        Raises `CorruptSnapshot`, `StorageFull`, `StorageError`.
        """
        header = self.header(name)
        if header.layers:
            return self.layers_named(name)
        with SnapshotReader(self.path_of(name)) as reader:
            layer = self.add_layer(lambda staged: write_layer(staged, reader.items()))
        staged = self.staging / name
        try:
            write_layered_snapshot(staged, self.cluster, header.manifest, (layer,))
        except OSError as error:
            staged.unlink(missing_ok=True)
            self.discard_layer(layer)
            raise explain(staged, error, "write the snapshot") from error
        self.publish(staged, name)
        return (layer,)

    def layers_named(self, name: str) -> tuple[Layer, ...]:
        """Return the layers that a snapshot lists; none if it is flat. Raises `CorruptSnapshot`, `StorageError`."""
        layers = self._layers_by_snapshot.get(name)
        if layers is None:
            header = self.header(name)
            if header.layers and header.layout not in READABLE:
                raise CorruptSnapshot(
                    f"{self.path_of(name)}: was written by another kind of machine; replace the replica"
                )
            layers = self._layers_by_snapshot[name] = header.layers
        return layers

    def add_layer(self, write: Callable[[Path], Layer]) -> Layer:
        """Publish the layer that ``write`` writes to the file that it is given."""
        staged = self.staging / new_layer_name()
        try:
            layer = write(staged)
            self.publish_layer(staged, layer)
        except BaseException:
            staged.unlink(missing_ok=True)
            raise
        return layer

    def publish_layer(self, staged: Path, layer: Layer) -> None:
        """Publish a synced, staged layer, and protect it from sweeps until a snapshot lists it."""
        with self._sweep_lock:
            self._unreferenced.add(layer.name)
        self.layers.publish(staged, layer.name)

    def discard_layer(self, layer: Layer) -> None:
        """Remove a newly written layer that no snapshot will list."""
        self.layers.remove(layer.name)
        self._unreferenced.discard(layer.name)

    def publish(self, staged: Path, name: str) -> Path:
        """Durably rename a synced, staged snapshot to its final name."""
        path = self.path_of(name)
        self._uncommitted.add(name)
        staged.rename(path)
        sync_directory(self.path)
        self._layers_by_snapshot.pop(name, None)
        self._unreferenced -= {layer.name for layer in self.layers_named(name)}
        return path

    def keep_only(self, name: str) -> None:
        """Remove the snapshots that ``name`` supersedes, once its manifest is durable. An empty name means none.

        Snapshots that this process completed and whose manifest is not committed yet are kept.
        """
        self._uncommitted.discard(name)
        for other in self.names():
            if other != name and other not in self._uncommitted:
                self._layers_by_snapshot.pop(other, None)
                self.path_of(other).unlink(missing_ok=True)

    def sweep_layers(self, used: Iterable[Layer]) -> None:
        """Remove the layers that are not ``used`` by the state, listed by a snapshot, or about to be listed."""
        with self._sweep_lock:
            # Read the unreferenced layers first: another thread may publish their snapshot meanwhile.
            keep = self._unreferenced | {layer.name for layer in used}
            try:
                keep.update(layer.name for name in self.names() for layer in self.layers_named(name))
            except StorageError:
                return  # an unreadable snapshot may list any layer
            for name in self.layers.names():
                if name not in keep:
                    self.layers.remove(name)

    def remove(self, name: str) -> None:
        """Remove a snapshot that no manifest will name. `sweep_layers` removes its layers."""
        self._uncommitted.discard(name)
        self.path_of(name).unlink(missing_ok=True)

    def clean_staging(self) -> None:
        """Remove the partial files of an earlier process."""
        self.staging.mkdir(DIRECTORY_MODE, exist_ok=True)
        for entry in self.staging.iterdir():
            entry.unlink()

"""Snapshots: immutable files that carry the whole state at one frontier, with the anchor that goes with it.

A snapshot is written to ``staging/``, synced, and renamed into its place; only the anchor's commit in the log makes it
the one that counts. What its file holds stands in `replica.storage.snapshots.format`.
"""

from __future__ import annotations

import contextlib
import os
import time
import uuid
from collections.abc import Callable, Iterable, Sequence
from math import inf
from pathlib import Path
from threading import Lock
from typing import Final

import lmdb
import msgspec

from replica.driver.manifest import SnapshotManifest
from replica.platforms import flush
from replica.storage.disk.environment import explain
from replica.storage.disk.files import DIRECTORY_MODE, sync_directory
from replica.storage.errors import CorruptSnapshot, StorageError
from replica.storage.state.generations import Layer
from replica.storage.state.layers import (
    READABLE,
    Layers,
    NoRoom,
    bounded,
    chosen,
    contents,
    hidden_in,
    mint_name,
    write_layer,
)
from replica.storage.state.stack import StackView
from replica.storage.state.store import STATE_MAP_BYTES
from replica.storage.state.view import StoreView

from .format import SnapshotHeader, SnapshotReader, View, write_layered_snapshot, write_snapshot
from .frames import private

MERGED_SHARE_MAX: Final = 0.5
"""Of the free space of the file system, and of a layer's map: what the layers may have that a new one takes in. The log
needs room meanwhile, and a commit that finds none is fatal."""

PAUSE_S: Final = 0.0001
"""After each frame the writer sleeps, however briefly: a thread that merely lets go of the interpreter has it back
before the loop's wakes up, and the loop then waits for the interpreter's switch interval (5 ms) again and again."""

_STAGING: Final = "staging"

_LAYERS: Final = "layers"


class SnapshotCancelled(Exception):
    """The snapshot was given up before it was complete; nothing is left of it."""


class SnapshotWritten(msgspec.Struct, frozen=True):
    """A snapshot that is complete, durable and in its place."""

    path: Path
    bytes: int
    items: int


class SnapshotTask:
    """A snapshot about to be written. `write` takes long and may run on any thread, while the replica goes on."""

    def __init__(self, snapshots: SnapshotStore, view: View, manifest: SnapshotManifest) -> None:
        self._snapshots = snapshots
        self._view = view
        self._cancelled = False
        self.manifest = manifest
        """The anchor to commit once the snapshot has been written: it names the snapshot."""
        self.full_compaction = False
        """Leave out all that nobody needs, however much has to be written anew for that."""
        self.space_limited = False
        """There was no room to leave out all that nobody needs: another snapshot may have it."""

    def cancel(self) -> None:
        """Have `write` give up soon. From any thread."""
        self._cancelled = True

    def _between_frames(self) -> None:
        if self._cancelled:
            raise SnapshotCancelled
        time.sleep(PAUSE_S)

    def write(self) -> SnapshotWritten:
        """Write the snapshot, durably, and put it in its place; to be called once.

        Raises `SnapshotCancelled`, `StorageFull`, `StorageError`; then nothing is left of it, and the replica goes on
        with the snapshot that it has.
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
        """Write and sync the file; returns the size of the snapshot and the number of its items."""
        with open(staged, "xb", buffering=0, opener=private) as file:
            items = write_snapshot(
                file, self._view, cluster=self._snapshots.cluster, manifest=self.manifest, between=self._between_frames
            )
            flush(file.fileno())
            return file.tell(), items


class LayeredTask(SnapshotTask):
    """A snapshot of what lies on layers: what is in none yet becomes one."""

    def __init__(
        self, snapshots: SnapshotStore, fresh: StackView, below: Sequence[Layer], manifest: SnapshotManifest
    ) -> None:
        """``fresh`` is what lies on the layers ``below``, which are the state's own."""
        super().__init__(snapshots, fresh, manifest)
        self._fresh = fresh
        self._below = tuple(below)

    def _write(self, staged: Path) -> tuple[int, int]:
        layer, taken_in = self._write_layer()
        stack = (layer, *self._below[taken_in:])
        try:
            write_layered_snapshot(staged, self._snapshots.cluster, self.manifest, stack)
        except BaseException:
            self._snapshots.give_up_layer(layer)
            raise
        return sum(each.bytes for each in stack), sum(each.items for each in stack)

    def _write_layer(self) -> tuple[Layer, int]:
        """The new layer, and how many of those beneath it has taken in.

        They keep their place until it is there. So it takes in fewer where the file system has little room, or a map;
        what is left to it is `cramped`.
        """
        below = self._below
        views = [self._snapshots.layers.view(layer) for layer in below]
        try:
            hiding = [hidden_in(view) for view in views]
            wanted = chosen(self._fresh.parts, below, hiding)
            if self.full_compaction and (len(below) > 1 or any(map(hidden_in, self._fresh.parts))):
                wanted = len(below)
            status = os.statvfs(self._snapshots.staging)
            room = min(status.f_bavail * status.f_frsize, STATE_MAP_BYTES) * MERGED_SHARE_MAX
            for taken_in in range(wanted, 0, -1):
                # What is hidden is not written again: how large the records are that are left shows on the way.
                marks = sum(hiding[:taken_in])
                records = sum(layer.items for layer in below[:taken_in]) - marks
                hidden = sum(map(hidden_in, self._fresh.parts)) + marks
                left = max(0.0, 1 - hidden / max(1, records))
                if left * sum(layer.bytes for layer in below[:taken_in]) > room:
                    continue
                with contextlib.suppress(NoRoom):
                    layer = self._merge((*self._fresh.parts, *views[:taken_in]), taken_in, room)
                    self.space_limited = taken_in < wanted
                    return layer, taken_in
            self.space_limited = wanted > 0
            return self._merge(self._fresh.parts, 0, inf), 0
        finally:
            for view in views:
                view.close()

    def _merge(self, parts: Sequence[StoreView], taken_in: int, room: float) -> Layer:
        """One layer of all ``parts``, the last of which are so many layers. Raises `NoRoom`."""
        sealed = all(part.sealed for part in parts)
        content = contents(parts, lowest=taken_in == len(self._below), stored=sealed)
        return self._snapshots.add_layer(bounded(content, room), sealed=sealed, between=self._between_frames)


class SnapshotStore:
    """The snapshots of one data folder."""

    def __init__(self, path: Path, cluster: str) -> None:
        self.path = path
        self.cluster = cluster
        self.staging = path / _STAGING
        self.layers = Layers(path / _LAYERS)
        # Layers that are complete, and to be named by a snapshot yet.
        self._unnamed: set[str] = set()
        # Held while layers are swept. One that is received may have the name of one that is being removed.
        self._sweeping = Lock()
        self._named: dict[str, tuple[Layer, ...]] = {}
        """The layers of the snapshots that have been looked at: headers may be large."""
        # Complete, and to be named by an anchor yet: one that was fetched may wait while another is taken.
        self._waiting: set[str] = set()

    def mint_name(self, manifest: SnapshotManifest) -> str:
        """A name that no snapshot has had. It tells people where the snapshot stands; programs ask the header."""
        where = f"{manifest.frontier:012d}" if isinstance(manifest.frontier, int) else "objects"
        return f"{manifest.configuration.epoch:06d}-{where}-{uuid.uuid4().hex[:12]}.snapshot"

    def path_of(self, name: str) -> Path:
        """Where the snapshot of that name lies. Raises `ValueError` for what can't be a name."""
        if not name or "/" in name or name.startswith(".") or name in {_STAGING, _LAYERS}:
            raise ValueError(f"{name!r} is not the name of a snapshot")
        return self.path / name

    def names(self) -> list[str]:
        """The snapshots that are complete, whichever counts."""
        return sorted(entry.name for entry in self.path.iterdir() if entry.is_file())

    def begin(self, view: View, manifest: SnapshotManifest) -> SnapshotTask:
        """A snapshot, in format 1, of ``view``, which stands at the anchor's frontier; the task's anchor names it."""
        return SnapshotTask(self, view, msgspec.structs.replace(manifest, snapshot=self.mint_name(manifest)))

    def begin_layered(self, fresh: StackView, below: Sequence[Layer], manifest: SnapshotManifest) -> SnapshotTask:
        """A snapshot of what lies on the layers ``below``, at the anchor's frontier; the task's anchor names it."""
        return LayeredTask(self, fresh, below, msgspec.structs.replace(manifest, snapshot=self.mint_name(manifest)))

    def header(self, name: str) -> SnapshotHeader:
        """What the snapshot is of. Raises `CorruptSnapshot`, `StorageError`."""
        with SnapshotReader(self.path_of(name)) as reader:
            reader.verify_if_layered()
            return reader.header

    def layers_of(self, name: str) -> tuple[Layer, ...]:
        """The layers that hold what the snapshot says. One that came item by item is made a layer, and names it then.

        Raises `CorruptSnapshot`, `StorageFull`, `StorageError`.
        """
        header = self.header(name)
        if header.layers:
            return self.layers_named(name)
        with SnapshotReader(self.path_of(name)) as reader:
            layer = self.add_layer(reader.items())
        staged = self.staging / name
        try:
            write_layered_snapshot(staged, self.cluster, header.manifest, (layer,))
        except OSError as error:
            staged.unlink(missing_ok=True)
            self.give_up_layer(layer)
            raise explain(staged, error, "write the snapshot") from error
        self.publish(staged, name)
        return (layer,)

    def layers_named(self, name: str) -> tuple[Layer, ...]:
        """The layers that the snapshot names; none if it is of format 1. Raises `CorruptSnapshot`, `StorageError`."""
        layers = self._named.get(name)
        if layers is None:
            header = self.header(name)
            if header.layers and header.layout not in READABLE:
                raise CorruptSnapshot(
                    f"{self.path_of(name)}: was written by another kind of machine; replace the replica"
                )
            layers = self._named[name] = header.layers
        return layers

    def add_layer(
        self,
        content: Iterable[tuple[str, list[tuple[bytes, bytes]]]],
        *,
        sealed: bool = False,
        between: Callable[[], object] = lambda: None,
    ) -> Layer:
        """Write a layer (`replica.storage.state.layers.write_layer`) and put it in its place, for a snapshot to name
        it."""
        staged = self.staging / mint_name()
        try:
            layer = write_layer(staged, content, sealed=sealed, between=between)
            self.publish_layer(staged, layer)
        except BaseException:
            staged.unlink(missing_ok=True)
            raise
        return layer

    def publish_layer(self, staged: Path, layer: Layer) -> None:
        """Put a staged file that has been synced in its place, for a snapshot to name it."""
        with self._sweeping:
            self._unnamed.add(layer.name)
        self.layers.publish(staged, layer.name)

    def give_up_layer(self, layer: Layer) -> None:
        """Remove a layer that was written here and that no snapshot is going to name."""
        self.layers.remove(layer.name)
        self._unnamed.discard(layer.name)

    def publish(self, staged: Path, name: str) -> Path:
        """Put a staged file that has been synced in its place, durably."""
        path = self.path_of(name)
        self._waiting.add(name)
        staged.rename(path)
        sync_directory(self.path)
        self._named.pop(name, None)
        self._unnamed -= {layer.name for layer in self.layers_named(name)}
        return path

    def keep_only(self, name: str) -> None:
        """Remove what that one supersedes, once the anchor that names it is durable.

        Snapshots that were completed in this run and wait for their anchor stay. An empty name stands for no snapshot.
        """
        self._waiting.discard(name)
        for other in self.names():
            if other != name and other not in self._waiting:
                self._named.pop(other, None)
                self.path_of(other).unlink(missing_ok=True)

    def sweep_layers(self, used: Iterable[Layer]) -> None:
        """Remove the layers that neither the state uses nor any snapshot names or is about to."""
        with self._sweeping:
            # In this order: others may be named meanwhile, on another thread.
            keep = self._unnamed | {layer.name for layer in used}
            try:
                keep.update(layer.name for name in self.names() for layer in self.layers_named(name))
            except StorageError:
                return  # what cannot be read may name any of them
            for name in self.layers.names():
                if name not in keep:
                    self.layers.remove(name)

    def remove(self, name: str) -> None:
        """Remove a snapshot that no anchor is going to name; its layers are for `sweep_layers`."""
        self._waiting.discard(name)
        self.path_of(name).unlink(missing_ok=True)

    def clean_staging(self) -> None:
        """Remove what an earlier run began and didn't finish."""
        self.staging.mkdir(DIRECTORY_MODE, exist_ok=True)
        for entry in self.staging.iterdir():
            entry.unlink()

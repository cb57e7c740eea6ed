"""The environments of the state: which of them counts, and whether it may be trusted.

The state isn't synced, because it can be rebuilt from a snapshot and the log. So it survives a crash of the process
(the operating system holds what was written) and a clean shutdown (it is synced then), but **after a crash of the
machine it is not trusted at all**: LMDB without syncs can come back torn. ``state/STATE`` says under which boot it was
last used and whether it was closed, and names the *generation*, the directory that holds the present environment:

    state/STATE               JSON: generations, boot, clean, layers, and what is pending while a snapshot is installed
    state/<generation>/       an LMDB environment, one named database per table

Only the latest generation is written. It lies on top of those that were frozen for a snapshot which is not complete
yet, and of layers, which snapshots share with the state (`replica.storage.state.layers`).

A snapshot that replaces the state is prepared as a new generation on the snapshot's layers, so that the replica goes on
meanwhile. It is announced in ``STATE`` as pending before the anchor that names the snapshot is committed to the log;
whichever of the two a crash leaves, `StateFolder.present` finds the state that belongs to the anchor.
"""

from __future__ import annotations

from pathlib import Path
from typing import Protocol

import msgspec

from replica.storage.disk.boot import boot_id
from replica.storage.disk.files import DIRECTORY_MODE, remove_tree, write_file

__all__ = ["Layer", "StateParts", "StateDirectory", "StateMarker"]


class Layer(msgspec.Struct, frozen=True, array_like=True):
    """An immutable part of the state in a file (`replica.storage.state.layers`). Fields are only ever appended."""

    name: str
    bytes: int
    checksum: int
    """CRC-32 of the file."""
    items: int


class StateParts(msgspec.Struct, frozen=True):
    """What a state consists of, the uppermost first."""

    generations: tuple[int, ...]
    layers: tuple[Layer, ...] = ()


class Pending(msgspec.Struct, frozen=True):
    """A generation that becomes the present one when the anchor names ``snapshot``."""

    generation: int
    snapshot: str
    layers: tuple[Layer, ...] = ()


class StateMarker(msgspec.Struct, frozen=True, kw_only=True):
    """What ``state/STATE`` says."""

    generation: int | tuple[int, ...] = 0
    """The present generations, the uppermost first; none, or 0: build one. Releases that know of no layers wrote a
    single number. They do not understand several, and so distrust a state of which they would overlook a part."""
    boot: str = ""
    """The run of the kernel in which it was last used."""
    clean: bool = False
    """It was synced and closed, and has not been used since."""
    pending: Pending | None = None
    layers: tuple[Layer, ...] = ()
    """What lies beneath, the uppermost first."""

    @property
    def standing(self) -> StateParts | None:
        """The present state; None while there is none."""
        generations = self.generation if isinstance(self.generation, tuple) else (self.generation,)
        return StateParts(generations, self.layers) if any(generations) else None


class StateDirectory:
    """The generations of the state in one directory, and which of them counts."""

    def __init__(self, path: Path, *, boot: str | None = None) -> None:
        """``boot`` stands in for the boot id, for tests."""
        self.path = path
        self._boot = boot_id() if boot is None else boot
        self.marker = self._read()

    def _read(self) -> StateMarker:
        try:
            return msgspec.json.decode((self.path / "STATE").read_bytes(), type=StateMarker)
        except (FileNotFoundError, msgspec.DecodeError):
            # Without a marker nothing is trusted, which is always safe: the state can be rebuilt.
            return StateMarker()

    def _write(self, marker: StateMarker) -> None:
        # After a power cut nothing counts but whether the state was closed cleanly. What says so, or takes it back, is
        # synced. The rest is written on the replica's loop at each snapshot, and must not have it wait for the disk.
        write_file(self.path / "STATE", msgspec.json.encode(marker), sync=marker.clean or self.marker.clean)
        self.marker = marker

    def directory(self, generation: int) -> Path:
        """Where a generation lies."""
        return self.path / f"{generation:08d}"

    @property
    def trusted(self) -> bool:
        """Was the state closed cleanly, or has the machine been up since?"""
        return self.marker.clean or (self.marker.boot != "" and self.marker.boot == self._boot)

    def present(self, snapshot: str) -> StateParts | None:
        """The state to use for an anchor that names ``snapshot``; None when it must be rebuilt from that."""
        marker = self.marker
        standing = marker.standing
        if marker.pending is not None and marker.pending.snapshot == snapshot:
            standing = StateParts((marker.pending.generation,), marker.pending.layers)
        if not self.trusted or standing is None:
            return None
        if not all((self.directory(generation) / "data.mdb").is_file() for generation in standing.generations):
            return None
        return standing

    def reserve(self) -> int:
        """Make room for a new generation and return its number. Any thread may call it."""
        taken = {int(entry.name) for entry in self.path.iterdir() if entry.name.isdecimal()}
        generation = max(taken | self._kept()) + 1
        self.directory(generation).mkdir(DIRECTORY_MODE)
        return generation

    def _kept(self) -> set[int]:
        marker = self.marker
        kept = {0}
        if marker.standing is not None:
            kept.update(marker.standing.generations)
        if marker.pending is not None:
            kept.add(marker.pending.generation)
        return kept

    def announce(self, generation: int, snapshot: str, layers: tuple[Layer, ...] = ()) -> None:
        """``generation`` on ``layers`` holds what ``snapshot`` says; it counts as soon as the anchor names that."""
        self._write(
            msgspec.structs.replace(
                self.marker, boot=self._boot, clean=False, pending=Pending(generation, snapshot, layers)
            )
        )

    def use(self, *generations: int, layers: tuple[Layer, ...] = ()) -> None:
        """``generations`` on ``layers``, the uppermost first, are the present state, and the first is about to be
        written. The others are removed.
        """
        self._write(StateMarker(generation=generations, boot=self._boot, clean=False, layers=layers))
        self.sweep()

    def sweep(self) -> None:
        """Remove generations that do not count."""
        keep = self._kept()
        for entry in self.path.iterdir():
            if entry.name.isdecimal() and int(entry.name) not in keep:
                remove_tree(entry)

    def retract(self) -> None:
        """What was announced is not going to be installed."""
        self._write(msgspec.structs.replace(self.marker, boot=self._boot, clean=False, pending=None))
        self.sweep()

    def finish(self, store: Closable) -> None:
        """Commit, sync and close the present state, so that it is trusted across boots."""
        store.commit()
        store.sync()
        store.close()
        # What was announced stays so: the anchor may have been committed, and not been adopted any more.
        self._write(msgspec.structs.replace(self.marker, boot=self._boot, clean=True))

    def distrust(self) -> None:
        """Forget the present state: the next start rebuilds it."""
        self._write(StateMarker(boot=self._boot))


class Closable(Protocol):
    """A store, as far as `StateFolder.finish` needs it."""

    def commit(self) -> None: ...

    def sync(self) -> None: ...

    def close(self) -> None: ...

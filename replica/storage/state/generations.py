"""State generations: tracks which LMDB environments make up the state, and whether they can be trusted after a restart.

The state is not synced, because it can be rebuilt from a snapshot and the log. It survives a process crash (in the page
cache) and a clean shutdown (which syncs it), but **after a machine crash it is never trusted**: unsynced LMDB can be
torn. ``state/STATE`` records the boot in which it was last used, and whether it was closed cleanly.

    state/STATE               JSON: generations, boot, clean, layers, and a pending snapshot installation
    state/<generation>/       an LMDB environment, one named database per table

Only the newest generation is written. Below it are generations frozen for an unfinished snapshot, and then the layers
that the state shares with snapshots (`replica.storage.state.layers`).

A received snapshot is prepared as a new generation on its own layers while the replica continues. ``STATE`` records it
as pending before its manifest is committed, so after a crash `StateDirectory.parts_for` finds the state that matches
whichever manifest is durable.
"""

from __future__ import annotations

from pathlib import Path
from typing import Protocol

import msgspec

from replica.storage.disk.boot import boot_id
from replica.storage.disk.files import DIRECTORY_MODE, remove_tree, write_file


class Layer(msgspec.Struct, frozen=True, array_like=True):
    """Identifies an immutable layer file (`replica.storage.state.layers`). Fields may only be appended."""

    name: str
    bytes: int
    checksum: int
    """CRC-32 of the file."""
    items: int


class StateParts(msgspec.Struct, frozen=True):
    """The generations and layers that make up a state, newest first."""

    generations: tuple[int, ...]
    layers: tuple[Layer, ...] = ()


class PendingInstallation(msgspec.Struct, frozen=True):
    """A generation that becomes current when the manifest names ``snapshot``."""

    generation: int
    snapshot: str
    layers: tuple[Layer, ...] = ()


class StateMarker(msgspec.Struct, frozen=True, kw_only=True):
    """The contents of ``state/STATE``."""

    generation: int | tuple[int, ...] = 0
    """The current generations, newest first; empty or 0 if the state must be built. Releases without layers wrote one
    number. They cannot parse a list, and so distrust a state that they would read only in part.
    """
    boot: str = ""
    """The boot ID under which the state was last used."""
    clean: bool = False
    """Whether the state was synced and closed, and has not been used since."""
    pending: PendingInstallation | None = None
    layers: tuple[Layer, ...] = ()
    """The layers below the generations, newest first."""

    @property
    def parts(self) -> StateParts | None:
        """The current state's parts, or None if there is no state."""
        generations = self.generation if isinstance(self.generation, tuple) else (self.generation,)
        return StateParts(generations, self.layers) if any(generations) else None


class StateDirectory:
    """Manages the ``state`` directory: its generations and its marker file."""

    def __init__(self, path: Path, *, boot: str | None = None) -> None:
        """``boot`` overrides the boot ID, for tests."""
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
        # After a power cut only the clean flag matters, so only writes that set or clear it are synced. The others
        # happen on the main loop at each snapshot, and must not wait for the disk.
        write_file(self.path / "STATE", msgspec.json.encode(marker), sync=marker.clean or self.marker.clean)
        self.marker = marker

    def directory(self, generation: int) -> Path:
        """Return a generation's directory."""
        return self.path / f"{generation:08d}"

    @property
    def trusted(self) -> bool:
        """Whether the state was closed cleanly, or the machine has not rebooted since it was used."""
        return self.marker.clean or (self.marker.boot != "" and self.marker.boot == self._boot)

    def parts_for(self, snapshot: str) -> StateParts | None:
        """Return the state for a manifest that names ``snapshot``, or None if it must be rebuilt."""
        marker = self.marker
        parts = marker.parts
        if marker.pending is not None and marker.pending.snapshot == snapshot:
            parts = StateParts((marker.pending.generation,), marker.pending.layers)
        if not self.trusted or parts is None:
            return None
        if not all((self.directory(generation) / "data.mdb").is_file() for generation in parts.generations):
            return None
        return parts

    def reserve(self) -> int:
        """Create a new generation's directory and return its number. May be called from any thread."""
        taken = {int(entry.name) for entry in self.path.iterdir() if entry.name.isdecimal()}
        generation = max(taken | self._kept()) + 1
        self.directory(generation).mkdir(DIRECTORY_MODE)
        return generation

    def _kept(self) -> set[int]:
        marker = self.marker
        kept = {0}
        if marker.parts is not None:
            kept.update(marker.parts.generations)
        if marker.pending is not None:
            kept.add(marker.pending.generation)
        return kept

    def set_pending(self, generation: int, snapshot: str, layers: tuple[Layer, ...] = ()) -> None:
        """Record ``generation`` on ``layers`` as the pending installation of ``snapshot``."""
        self._write(
            msgspec.structs.replace(
                self.marker, boot=self._boot, clean=False, pending=PendingInstallation(generation, snapshot, layers)
            )
        )

    def use(self, *generations: int, layers: tuple[Layer, ...] = ()) -> None:
        """Make ``generations`` (newest first) on ``layers`` the current, writable state, and remove all others."""
        self._write(StateMarker(generation=generations, boot=self._boot, clean=False, layers=layers))
        self.sweep()

    def sweep(self) -> None:
        """Remove the generations that are neither current nor pending."""
        keep = self._kept()
        for entry in self.path.iterdir():
            if entry.name.isdecimal() and int(entry.name) not in keep:
                remove_tree(entry)

    def clear_pending(self) -> None:
        """Cancel the pending installation."""
        self._write(msgspec.structs.replace(self.marker, boot=self._boot, clean=False, pending=None))
        self.sweep()

    def finish(self, store: ClosableStore) -> None:
        """Commit, sync and close the current state, so that it is trusted across boots."""
        store.commit()
        store.sync()
        store.close()
        # Keep a pending installation: its manifest may have been committed without being adopted.
        self._write(msgspec.structs.replace(self.marker, boot=self._boot, clean=True))

    def distrust(self) -> None:
        """Forget the current state: the next start rebuilds it."""
        self._write(StateMarker(boot=self._boot))


class ClosableStore(Protocol):
    """The part of a store that `StateDirectory.finish` uses."""

    def commit(self) -> None: ...

    def sync(self) -> None: ...

    def close(self) -> None: ...

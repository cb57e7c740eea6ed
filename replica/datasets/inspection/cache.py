"""Where activations and labels lie between two looks at them: in memory, in temporary files, or in a cache.

A cache answers the next question over the same blocks. What is kept there is found by the versions of the data and of
the model or hypothesis, never by a time or a name alone. Files appear whole or not at all, and are mapped into memory,
so a matrix that does not fit there can be read again and again. When a cache grows past its bound, what was not read
for the longest time goes first.
"""

from __future__ import annotations

import hashlib
import os
import tempfile
from pathlib import Path
from typing import Final, Protocol

import numpy as np

from replica.datasets.inspection.records import Array
from replica.datasets.lru_directory import LruDirectory

CACHE_BYTES_MAX: Final = 16 << 30
"""What a cache keeps unless it is told otherwise."""


class ArrayStore(Protocol):
    """Arrays by name."""

    def put(self, name: str, array: Array) -> Array:
        """Keep an array; answers what `get` will."""

    def get(self, name: str) -> Array | None:
        """The array, or None if it is not there."""


class MemoryStore:
    """A shelf that is gone with the process."""

    def __init__(self) -> None:
        self._arrays: dict[str, Array] = {}

    def put(self, name: str, array: Array) -> Array:
        """See `ArrayStore`."""
        self._arrays[name] = array
        return array

    def get(self, name: str) -> Array | None:
        """See `ArrayStore`."""
        return self._arrays.get(name)


class TemporaryFileStore:
    """A shelf of files without a name: memory can leave them to the disk, and they are gone with the process."""

    def put(self, name: str, array: Array) -> Array:
        """See `ArrayStore`."""
        with tempfile.TemporaryFile() as file:
            mapped: Array = np.memmap(file, array.dtype, "w+", shape=array.shape)
        mapped[...] = array
        return mapped

    def get(self, name: str) -> Array | None:
        """See `ArrayStore`. There is nothing that another inspection could find."""
        return None


class Cache:
    """A shelf in a folder; several processes may share it."""

    def __init__(self, folder: str | os.PathLike[str], *, bytes_max: int = CACHE_BYTES_MAX) -> None:
        self.folder = Path(folder)
        self.bytes_max = bytes_max
        self._files = LruDirectory(self.folder, bytes_max=bytes_max)

    def put(self, name: str, array: Array) -> Array:
        """See `ArrayStore`. An array that does not fit within the bound is answered and not kept."""
        if not self._files.write(_place(name), array.nbytes, lambda file: np.save(file, array, allow_pickle=False)):
            return array
        found = self.get(name)
        return array if found is None else found

    def get(self, name: str) -> Array | None:
        """See `ArrayStore`. A file that is not whole is as good as none."""
        try:
            found: Array = np.load(self._files.find(_place(name)), mmap_mode="r", allow_pickle=False)
        except (FileNotFoundError, ValueError, EOFError):
            return None
        return found


def _place(name: str) -> str:
    # Names hold what users called things: only their digest becomes a path.
    coded = hashlib.sha256(name.encode("utf-8", "surrogatepass")).hexdigest()
    return f"{coded[:2]}/{coded[2:]}.npy"

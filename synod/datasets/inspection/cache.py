"""Storage for activations and labels between passes: in memory, in temporary files, or in a persistent cache.

Cache entries are keyed by the versions of the data and of the model or hypothesis, never by time or name alone. Files
are written atomically and memory-mapped, so a matrix larger than memory can be read repeatedly. When the cache exceeds
its size limit, the least recently used files are evicted.
"""

from __future__ import annotations

import hashlib
import os
import tempfile
from pathlib import Path
from typing import Final, Protocol

import numpy as np

from synod.datasets.inspection.records import Array
from synod.datasets.lru_directory import LruDirectory

CACHE_BYTES_MAX: Final = 16 << 30
"""Default size limit."""


class ArrayStore(Protocol):
    """Stores arrays by name."""

    def put(self, name: str, array: Array) -> Array:
        """Store an array and return the stored copy."""

    def get(self, name: str) -> Array | None:
        """Return the array, or None if it is absent."""


class MemoryStore:
    """Holds arrays in process memory."""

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
    """Holds arrays in anonymous memory-mapped files, which can be paged out and vanish with the process."""

    def put(self, name: str, array: Array) -> Array:
        """See `ArrayStore`."""
        with tempfile.TemporaryFile() as file:
            mapped: Array = np.memmap(file, array.dtype, "w+", shape=array.shape)
        mapped[...] = array
        return mapped

    def get(self, name: str) -> Array | None:
        """Return None: anonymous files cannot be looked up."""
        return None


class Cache:
    """A persistent cache of activations and labels in a directory. Several processes may share it."""

    def __init__(self, folder: str | os.PathLike[str], *, bytes_max: int = CACHE_BYTES_MAX) -> None:
        self.folder = Path(folder)
        self.bytes_max = bytes_max
        self._files = LruDirectory(self.folder, bytes_max=bytes_max)

    def put(self, name: str, array: Array) -> Array:
        """Store an array and return the stored copy. An array that exceeds the size limit is returned uncached."""
        if not self._files.write(
            _relative_path(name), array.nbytes, lambda file: np.save(file, array, allow_pickle=False)
        ):
            return array
        found = self.get(name)
        return array if found is None else found

    def get(self, name: str) -> Array | None:
        """Return the array, or None if it is absent or its file is truncated."""
        try:
            found: Array = np.load(self._files.find(_relative_path(name)), mmap_mode="r", allow_pickle=False)
        except (FileNotFoundError, ValueError, EOFError):
            return None
        return found


def _relative_path(name: str) -> str:
    # Names contain user input, so only their digest is used in a path.
    digest = hashlib.sha256(name.encode("utf-8", "surrogatepass")).hexdigest()
    return f"{digest[:2]}/{digest[2:]}.npy"

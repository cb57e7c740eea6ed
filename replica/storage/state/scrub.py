"""Looks for damage to the state while the replica goes on: what is not read by anybody is damaged without a sign.

`Scrub` reads all of it, on a worker thread, and compares it with its checksums: the layers file by file, what lies on
top of them record by record, with the order of the keys, their number, and that each is found by a lookup.
`TruncationDetector` merely looks at how long the files are, which costs next to nothing: LMDB has them mapped, and a
look behind the end of a file that was cut short is a signal (SIGBUS) that ends the process without a word.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import BinaryIO, Final
from zlib import crc32

from replica.storage.disk.environment import is_exhausted
from replica.storage.errors import CorruptSnapshot, CorruptStorage, ResourcesExhausted

from .generations import Layer
from .layers import Layers
from .view import StoreView

READ_BYTES: Final = 1 << 20

SHARE_MAX: Final = 0.1
"""Of the time, at most, that the thread reads and computes."""

PAUSE_MAX_S: Final = 10.0
"""A piece that took very long, for the disk hung or the process stood still, is not followed by as long a pause."""


class ScrubCancelled(Exception):
    """It was given up before the end."""


class Scrub:
    """One look at the whole state. Made on the thread that writes it; `run` may take long, on any other."""

    def __init__(self, views: Sequence[StoreView], layers: Layers, named: Iterable[Layer]) -> None:
        """``views`` are of what lies above the layers ``named``. Raises `CorruptSnapshot`, `ResourcesExhausted`."""
        self._views = list(views)
        self._cancelled = threading.Event()
        self._began = 0.0
        self._files: list[tuple[Layer, Path, BinaryIO]] = []
        """Open already: a snapshot that is taken meanwhile may supersede them."""
        self.bytes = 0
        """What has been read so far."""
        try:
            for layer in named:
                path = layers.path_of(layer.name)
                try:
                    self._files.append((layer, path, open(path, "rb", buffering=0)))  # noqa: SIM115 - closed by `_close`
                except OSError as error:
                    raise _unreadable(path, error) from error
        except BaseException:
            self._close()
            raise

    def cancel(self) -> None:
        """Have `run` give up soon. From any thread."""
        self._cancelled.set()

    def run(self) -> None:
        """Read everything; to be called once.

        Raises `CorruptState`, `CorruptSnapshot`, `ScrubCancelled`, `ResourcesExhausted`.
        """
        try:
            self._began = time.monotonic()
            while self._views:
                self.bytes += self._views[0].verify(between=self._between)
                # What it sees is not written again before it is closed, and the layers may take hours.
                self._views.pop(0).close()
            for layer, path, file in self._files:
                self._read(layer, path, file)
        finally:
            self._close()

    def _read(self, layer: Layer, path: Path, file: BinaryIO) -> None:
        size = checksum = 0
        while data := _piece(path, file):
            size += len(data)
            checksum = crc32(data, checksum)
            self._between()
        self.bytes += size
        if (size, checksum) != (layer.bytes, layer.checksum):
            raise CorruptSnapshot(f"{path}: is not what was written")

    def _between(self) -> None:
        """Leave the processor and the disk to others for most of the time."""
        # Whoever gives it up waits for the thread.
        if self._cancelled.wait(min((time.monotonic() - self._began) * (1 / SHARE_MAX - 1), PAUSE_MAX_S)):
            raise ScrubCancelled
        self._began = time.monotonic()

    def _close(self) -> None:
        for view in self._views:
            view.close()
        for _, _, file in self._files:
            file.close()
        self._views, self._files = [], []


def _piece(path: Path, file: BinaryIO) -> bytes:
    try:
        return file.read(READ_BYTES)
    except OSError as error:
        raise _unreadable(path, error) from error


def _unreadable(path: Path, error: OSError) -> CorruptSnapshot | ResourcesExhausted:
    if is_exhausted(error):
        return ResourcesExhausted(path, error)
    return CorruptSnapshot(f"{path}: the layer cannot be read ({error.strerror})")


class TruncationDetector:
    """How long files were that only ever grow. One that was replaced by another is another file."""

    def __init__(self) -> None:
        self._seen: dict[Path, tuple[int, int]] = {}

    def check(self, paths: Iterable[Path]) -> None:
        """Look at these files, and forget all others. Raises `CorruptStorage` for one that is shorter, or missing."""
        seen: dict[Path, tuple[int, int]] = {}
        for path in paths:
            try:
                status = os.stat(path)
            except FileNotFoundError as error:
                raise CorruptStorage(f"{path}: is missing ({error.strerror}), though it is in use") from None
            except OSError:
                # Nobody knows how long it is, and whoever reads it will tell. It is looked at again.
                if path in self._seen:
                    seen[path] = self._seen[path]
                continue
            file, before = self._seen.get(path, (status.st_ino, 0))
            if file == status.st_ino and status.st_size < before:
                raise CorruptStorage(
                    f"{path}: was cut short, from {before} to {status.st_size} bytes, while it was in use"
                )
            seen[path] = status.st_ino, status.st_size
        self._seen = seen


__all__ = ["TruncationDetector", "Scrub", "ScrubCancelled"]

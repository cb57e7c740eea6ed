"""A size-bounded directory with atomic writes and LRU eviction, shared by several processes.

A killed process leaves at most a partial file, which is never read and is deleted later.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from replica.files.atomic_files import TEMPORARY_SUFFIX, AtomicFile

PARTIAL_AGE_MAX_S: Final = 3600
"""An older partial file is assumed to belong to a killed process."""

RESCAN_FRACTION: Final = 1 / 32
"""Rescan after adding this fraction of the size limit, because other processes may have added files too."""


class LruDirectory:
    """Files addressed by a relative path of the form ``subdirectory/name``."""

    def __init__(self, path: str | os.PathLike[str], *, bytes_max: int) -> None:
        self.path = Path(path)
        self.path.mkdir(parents=True, exist_ok=True)
        self.bytes_max = bytes_max
        self._added = 0
        """Bytes added since the last scan."""
        self._used = 0
        """Bytes in use as far as this process knows, including its writes in progress."""
        self._writing = 0
        self._lock = threading.Lock()
        self._listed = False
        """Listing is deferred to the first write: a reader of a million cached files does not need it."""

    def __reduce__(self) -> tuple[Callable[..., LruDirectory], tuple[Path]]:
        return partial(LruDirectory, bytes_max=self.bytes_max), (self.path,)  # each process keeps its own counters

    def _scan_files(self) -> list[tuple[float, int, Path]]:
        """Return the last access time, size and path of each file, and delete stale partial files."""
        found, now = [], time.time()
        for path in self.path.glob("*/*"):
            with suppress(FileNotFoundError):  # evicted by another process
                stat = path.stat()
                if path.suffix != TEMPORARY_SUFFIX:
                    found.append((stat.st_mtime, stat.st_size, path))
                elif now - stat.st_mtime > PARTIAL_AGE_MAX_S:
                    path.unlink()
        self._used, self._added = sum(size for _, size, _ in found) + self._writing, 0
        self._listed = True
        return found

    def write(self, name: str, size: int, write: Callable[[Any], Any]) -> bool:
        """Write a file of about ``size`` bytes. Return False, without writing, if it does not fit."""
        if size > self.bytes_max:
            return False
        path = self.path / name
        path.parent.mkdir(exist_ok=True)
        with self._lock:
            if self._writing + size > self.bytes_max:
                return False  # writes in progress cannot be evicted
            if not self._listed or self._used + size > self.bytes_max or self._added > RESCAN_FRACTION * self.bytes_max:
                self._evict(size)
            # Reserve the space first, or concurrent writers would claim it too.
            self._used += size
            self._writing += size
            self._added += size
        try:
            self._replace(path, write)
        except BaseException:
            with self._lock:
                self._used -= size
            raise
        finally:
            with self._lock:
                self._writing -= size
        return True

    def write_unsized(self, name: str, write: Callable[[Any], Any]) -> None:
        """Write a file of unknown size, then evict others. It is kept even if it alone exceeds the bound."""
        path = self.path / name
        path.parent.mkdir(exist_ok=True)
        self._replace(path, write)
        with self._lock:
            self._evict(0, keep=path)

    def _replace(self, path: Path, write: Callable[[Any], Any]) -> None:
        with AtomicFile(path, mode=0o600, durable=False) as file:
            write(file)

    def find(self, name: str) -> Path:
        """Return a file's path and mark it as recently used. Raises `FileNotFoundError`."""
        path = self.path / name
        os.utime(path)
        return path

    def _evict(self, needed: int, keep: Path | None = None) -> None:
        files = self._scan_files()
        if self._used + needed <= self.bytes_max:
            return
        for _, size, path in sorted(files):
            # Evict down to 90 %, so that the next write does not need another scan.
            if self._used + needed <= 0.9 * self.bytes_max:
                break
            if path != keep:
                path.unlink(missing_ok=True)
                self._used -= size

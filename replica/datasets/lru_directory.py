"""A folder of files that several processes share: each file is there whole or not at all, and all together are bounded.

What was not read for the longest time goes first. Whoever is killed leaves at most a file that nobody reads, which is
taken away later.
"""

from __future__ import annotations

import os
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

PART: Final = ".part"
"""The ending of a file that is being written."""

PART_AGE_MAX_S: Final = 3600
"""An older one belongs to a process that was killed."""

LOOK_SHARE: Final = 1 / 32
"""The folder is listed again when this process has added so much of the bound: others may add, too."""


class LruDirectory:
    """Files by their relative path."""

    def __init__(self, path: str | os.PathLike[str], *, bytes_max: int) -> None:
        self.path = Path(path)
        self.path.mkdir(parents=True, exist_ok=True)
        self.bytes_max = bytes_max
        self._added = 0
        """Since the folder was listed."""
        self._held = 0
        """As far as this process knows, with what it is writing."""
        self._writing = 0
        self._counting = threading.Lock()
        self._listed = False
        """Listing is deferred to the first write: a reader of a million cached files does not need it."""

    def __reduce__(self) -> tuple[Callable[..., LruDirectory], tuple[Path]]:
        return partial(LruDirectory, bytes_max=self.bytes_max), (self.path,)  # another process counts for itself

    def _look(self) -> list[tuple[float, int, Path]]:
        """When each file was last read, its size, and where it is."""
        found, now = [], time.time()
        for path in self.path.glob("*/*"):
            with suppress(FileNotFoundError):  # another process made room
                stat = path.stat()
                if path.suffix != PART:
                    found.append((stat.st_mtime, stat.st_size, path))
                elif now - stat.st_mtime > PART_AGE_MAX_S:
                    path.unlink()
        self._held, self._added = sum(size for _, size, _ in found) + self._writing, 0
        self._listed = True
        return found

    def write(self, name: str, size: int, write: Callable[[Any], Any]) -> bool:
        """Write a file of about ``size`` bytes; False if it does not fit within the bound, and is not kept."""
        if size > self.bytes_max:
            return False
        path = self.path / name
        path.parent.mkdir(exist_ok=True)
        with self._counting:
            if self._writing + size > self.bytes_max:
                return False  # what is being written cannot go
            if not self._listed or self._held + size > self.bytes_max or self._added > LOOK_SHARE * self.bytes_max:
                self._make_room(size)
            # Counted before it is there, or others would take the same room.
            self._held += size
            self._writing += size
            self._added += size
        try:
            self._replace(path, write)
        except BaseException:
            with self._counting:
                self._held -= size
            raise
        finally:
            with self._counting:
                self._writing -= size
        return True

    def write_unsized(self, name: str, write: Callable[[Any], Any]) -> None:
        """Write a file of unknown size, then evict others. It is kept even if it alone exceeds the bound."""
        path = self.path / name
        path.parent.mkdir(exist_ok=True)
        self._replace(path, write)
        with self._counting:
            self._make_room(0, spared=path)

    def _replace(self, path: Path, write: Callable[[Any], Any]) -> None:
        descriptor, temporary = tempfile.mkstemp(dir=path.parent, suffix=PART)
        try:
            with os.fdopen(descriptor, "wb") as file:
                write(file)
            os.replace(temporary, path)
        except BaseException:
            os.unlink(temporary)
            raise

    def find(self, name: str) -> Path:
        """Where a file is; it counts as read now. Raises `FileNotFoundError`."""
        path = self.path / name
        os.utime(path)
        return path

    def _make_room(self, needed: int, spared: Path | None = None) -> None:
        files = self._look()
        if self._held + needed <= self.bytes_max:
            return
        for _, size, path in sorted(files):
            # A tenth more than needed, so that the folder is not listed for each file.
            if self._held + needed <= 0.9 * self.bytes_max:
                break
            if path != spared:
                path.unlink(missing_ok=True)
                self._held -= size

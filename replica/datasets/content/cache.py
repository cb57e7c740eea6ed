"""Blocks of data on this machine, by what they hold.

All versions and all processes share them: a block that two versions have in common is fetched and kept once, and of
processes that want one at the same time the first fetches it while the others wait. A block is compared with its digest
each time it is read, so neither a process that was killed nor a machine that lost its power leaves anything that could
be mistaken for data.

The folder has ``blocks/`` (by digest, and tables for random access), ``downloads/``,
``notes/`` (what was found out about files that have no manifest), and
``locks/``, which the operating system gives up for a process that ends.
"""

from __future__ import annotations

import errno
import fcntl
import hashlib
import logging
import os
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from replica.datasets.content.errors import ContentError
from replica.datasets.lru_directory import LruDirectory

FOLDER_VARIABLE: Final = "SYNOD_DATA_CACHE"
"""The environment's word for where the cache is."""

BYTES_MAX: Final = 16 << 30
"""What a cache keeps unless it is told otherwise."""

_FULL: Final = {errno.ENOSPC, errno.EDQUOT}

_log = logging.getLogger("synod.datasets")


def usual_folder() -> Path:
    """Where the cache is unless somebody says otherwise."""
    named = os.environ.get(FOLDER_VARIABLE)
    if named:
        return Path(named)
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "synod" / "data"


class Cache:
    """A cache in a folder.

    Args:
        folder: where; by default ``SYNOD_DATA_CACHE``, or ``~/.cache/synod/data``.
        bytes_max: so much is kept; what was not read for the longest time goes first.
    """

    def __init__(self, folder: str | os.PathLike[str] | None = None, *, bytes_max: int = BYTES_MAX) -> None:
        self.folder = Path(folder) if folder is not None else usual_folder()
        self.bytes_max = bytes_max
        self._notes = self.folder / "notes"
        self._locks = self.folder / "locks"
        try:
            self._blocks = LruDirectory(self.folder / "blocks", bytes_max=bytes_max)
            self._notes.mkdir(exist_ok=True)
            self._locks.mkdir(exist_ok=True)
        except OSError as error:
            raise ContentError(
                f"no cache can be kept in {self.folder} ({error.strerror}): name another folder with {FOLDER_VARIABLE}"
            ) from None

    def get(self, digest: str) -> bytes | None:
        """A block by its SHA-256; None if it is not here whole."""
        name = _place(digest)
        try:
            content = self._blocks.find(name).read_bytes()
        except FileNotFoundError:
            return None
        if hashlib.sha256(content).hexdigest() != digest:
            _log.warning("a damaged block was taken out of the cache %s", self.folder)
            (self._blocks.path / name).unlink(missing_ok=True)
            return None
        return content

    def put(self, digest: str, content: bytes) -> None:
        """Keep a block, if there is room for it."""
        self._written(self._blocks, _place(digest), content)

    def derived(self, about: str, write: Callable[[Any], None]) -> Path:
        """A file computed from verified data. One process writes it, and each later call checks its digest.

        It counts towards the bound like a block. Raises `ContentError` if it cannot be written.
        """
        name = f"derived/{_name(about)}"
        with self._locked(f"derived-{_name(about)[:2]}"):  # not `alone`: writing fetches blocks, which takes that
            with suppress(FileNotFoundError):
                if _file_digest(path := self._blocks.find(name)) == self.note(name):
                    return path
            try:
                self._blocks.write_unsized(name, write)
                self.keep_note(name, _file_digest(self._blocks.path / name))
            except OSError as error:
                if error.errno not in _FULL:
                    raise
                raise ContentError(f"the cache {self.folder} is full: name another with {FOLDER_VARIABLE}") from None
            return self._blocks.path / name

    def note(self, about: str) -> bytes | None:
        """What was noted about something."""
        with suppress(FileNotFoundError):
            return (self._notes / _name(about)).read_bytes()
        return None

    def keep_note(self, about: str, content: bytes) -> None:
        """Note something; a note is small, and is not counted."""
        path = self._notes / _name(about)
        temporary = path.with_suffix(f".{os.getpid()}")
        temporary.write_bytes(content)
        temporary.replace(path)

    def _written(self, folder: LruDirectory, name: str, content: bytes) -> None:
        try:
            folder.write(name, len(content), lambda file: file.write(content))
        except OSError as error:
            if error.errno not in _FULL:
                raise
            _log.warning("the cache %s keeps nothing more: %s", self.folder, error.strerror)

    def alone(self, what: str) -> AbstractContextManager[None]:
        """While this lasts no other thread or process is at the same thing. Within it, nothing else is asked for."""
        return self._locked(_name(what)[:2])

    @contextmanager
    def _locked(self, name: str) -> Iterator[None]:
        descriptor = os.open(self._locks / name, os.O_RDWR | os.O_CREAT, 0o600)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            yield
        finally:
            # Said aloud: a child that was forked meanwhile has the file open, too, and would keep the lock.
            fcntl.flock(descriptor, fcntl.LOCK_UN)
            os.close(descriptor)


def _file_digest(path: Path) -> bytes:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").digest()


def _place(digest: str) -> str:
    return f"{digest[:2]}/{digest[2:]}"


def _name(text: str) -> str:
    return hashlib.sha256(text.encode("utf-8", "surrogatepass")).hexdigest()

"""Local content-addressed block cache, shared by all versions and processes.

A block that two versions have in common is fetched and stored once. If several processes need it at the same time, one
fetches it while the others wait. Every read verifies the block's digest, so a crash or power loss cannot leave anything
that is mistaken for data.

The cache directory contains:

- ``blocks/``: blocks by digest, and tables materialised for random access;
- ``downloads/``: the default target of `download`;
- ``notes/``: small records, such as the block list of a file without a manifest;
- ``locks/``: lock files, which the operating system releases when a process exits. Where ``flock`` is missing or per
  host, a block may be fetched twice. That is safe, because every file is written under a unique name and then renamed.
"""

from __future__ import annotations

import errno
import hashlib
import logging
import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from replica.files.atomic_files import TEMPORARY_SUFFIX, write_atomically
from replica.files.file_locks import best_effort_lock
from synod.datasets.lru_directory import LruDirectory
from synod.filestore.errors import ContentError

CACHE_VARIABLE: Final = "SYNOD_DATA_CACHE"

TEAM_CACHES: Final = "teams"
"""The directory, in the default cache, of the caches that a console keeps for teams."""

BYTES_MAX: Final = 16 << 30

_DERIVED: Final = "derived"
_DISK_FULL: Final = {errno.ENOSPC, errno.EDQUOT}

_log = logging.getLogger("synod.datasets")


def default_cache_directory() -> Path:
    """Return ``SYNOD_DATA_CACHE`` if it is set, else the XDG default."""
    named = os.environ.get(CACHE_VARIABLE)
    if named:
        return Path(named)
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "synod" / "data"


class Cache:
    """A block cache in a local directory.

    Args:
        folder: the cache directory; by default ``SYNOD_DATA_CACHE``, or ``~/.cache/synod/data``.
        bytes_max: the size limit. The least recently used blocks are evicted first.
    """

    def __init__(self, folder: str | os.PathLike[str] | None = None, *, bytes_max: int = BYTES_MAX) -> None:
        self.folder = Path(folder) if folder is not None else default_cache_directory()
        self.bytes_max = bytes_max
        self._notes = self.folder / "notes"
        self._locks = self.folder / "locks"
        try:
            self._blocks = LruDirectory(self.folder / "blocks", bytes_max=bytes_max)
            self._notes.mkdir(exist_ok=True)
            self._locks.mkdir(exist_ok=True)
        except OSError as error:
            raise ContentError(
                f"cannot create a cache in {self.folder} ({error.strerror}): choose a directory with {CACHE_VARIABLE}"
            ) from None

    def get(self, digest: str) -> bytes | None:
        """Return the block with this SHA-256 digest, or None if it is missing or damaged."""
        name = _block_path(digest)
        try:
            content = self._blocks.find(name).read_bytes()
        except OSError:  # also ESTALE, if another host has replaced or evicted it
            return None
        if hashlib.sha256(content).hexdigest() != digest:
            _log.warning("removed a damaged block from the cache %s", self.folder)
            (self._blocks.path / name).unlink(missing_ok=True)
            return None
        return content

    def put(self, digest: str, content: bytes) -> None:
        """Store a block, unless it exceeds the size limit or the disk is full."""
        try:
            self._blocks.write(_block_path(digest), len(content), lambda file: file.write(content))
        except OSError as error:
            if error.errno not in _DISK_FULL:
                raise ContentError(
                    f"cannot write the cache {self.folder} ({error.strerror}): choose another with {CACHE_VARIABLE}"
                ) from error
            _log.warning("cannot add a block to the cache %s: %s", self.folder, error.strerror)

    def remove(self, digests: Iterable[str]) -> None:
        """Remove blocks, if they are here. Any writer can put other text than a digest into a manifest."""
        for digest in filter(str.isalnum, digests):
            with suppress(FileNotFoundError, IsADirectoryError):
                (self._blocks.path / _block_path(digest)).unlink()

    def remove_all_blocks(self) -> None:
        """Remove every block and derived file."""
        for path in _complete_files(self._blocks.path):
            path.unlink(missing_ok=True)

    def remove_computed(self, *, keep_note: Callable[[bytes], bool]) -> None:
        """Remove every derived file, and the notes except those that ``keep_note`` accepts."""
        for path in _complete_files(self._blocks.path / _DERIVED):
            path.unlink(missing_ok=True)
        for path in _complete_files(self._notes):
            with suppress(FileNotFoundError):
                if not keep_note(path.read_bytes()):
                    path.unlink()

    def derived(self, about: str, write: Callable[[Any], None]) -> Path:
        """Return the path of a file derived from verified data, calling ``write`` to create it if necessary.

        ``about`` is its cache key. One process writes the file, and each later call verifies its digest. It counts
        towards the size limit. Raises `ContentError` if the disk is full.
        """
        name = f"{_DERIVED}/{_hash_key(about)}"
        with self._locked(f"derived-{_hash_key(about)[:2]}"):  # not `alone`: writing fetches blocks, which locks that
            with suppress(FileNotFoundError):
                if _file_digest(path := self._blocks.find(name)) == self.note(name):
                    return path
            try:
                self._blocks.write_unsized(name, write)
                self.keep_note(name, _file_digest(self._blocks.path / name))
            except OSError as error:
                if error.errno not in _DISK_FULL:
                    raise
                raise ContentError(f"the cache {self.folder} is full: choose another with {CACHE_VARIABLE}") from None
            return self._blocks.path / name

    def note(self, about: str) -> bytes | None:
        """Return the small record stored under the key ``about``, or None."""
        with suppress(FileNotFoundError):
            return (self._notes / _hash_key(about)).read_bytes()
        return None

    def keep_note(self, about: str, content: bytes) -> None:
        """Store a small record under the key ``about``. It does not count towards the size limit."""
        write_atomically(self._notes / _hash_key(about), content, durable=False)

    def alone(self, what: str) -> AbstractContextManager[None]:
        """Lock the key ``what`` against other threads and processes. Do not nest: keys share lock files."""
        return self._locked(_hash_key(what)[:2])

    def downloading(self, target: Path) -> AbstractContextManager[None]:
        """Lock the directory that receives a download. `alone` may be called meanwhile."""
        return self._locked(f"download-{_hash_key(str(target))[:3]}")

    @contextmanager
    def _locked(self, name: str) -> Iterator[None]:
        with ExitStack() as stack:
            with suppress(OSError):  # a lock only avoids duplicate work
                stack.enter_context(best_effort_lock(self._locks / name))
            yield


def _complete_files(directory: Path) -> Iterator[Path]:
    """Yield the files below a directory, except those that another process may be writing."""
    for parent, _, names in os.walk(directory):
        yield from (Path(parent, name) for name in names if not name.endswith(TEMPORARY_SUFFIX))


def _file_digest(path: Path) -> bytes:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").digest()


def _block_path(digest: str) -> str:
    return f"{digest[:2]}/{digest[2:]}"


def _hash_key(text: str) -> str:
    return hashlib.sha256(text.encode("utf-8", "surrogatepass")).hexdigest()

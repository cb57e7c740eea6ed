"""Listing and removal of the files of one directory, local or in an object store. Everything here blocks."""

from __future__ import annotations

import errno
import os
import secrets
import stat
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from replica.files.atomic_files import TEMPORARY_PREFIX, TEMPORARY_SUFFIX, flush_directory
from replica.system.platforms import native_path
from synod.datasets.content.manifest import Manifest
from synod.filestore import remote
from synod.filestore.digests import for_each
from synod.filestore.errors import ContentError, Unavailable
from synod.filestore.sources import Source
from synod.metadata.storage.file_paths import STORES


class StoredFile(NamedTuple):
    """The size of a file, and when it was written."""

    size: int
    time_ms: int


class StoredDirectory:
    """A directory in a root. Symbolic links in it are neither followed nor listed, since Synod writes none."""

    def __init__(self, root: str, directory: str, storage_options: Mapping[str, Any] | None) -> None:
        self._root, self._directory = Source(root, storage_options), directory
        self.root, self.location = root, root + directory
        self._path = native_path(self.location)
        self.source = Source(self.location, storage_options, literal=True)
        # A store's own directory is never removed, so its absence shows that the root is another machine's.
        self._fixed_depth = 2 if directory.startswith(f"{STORES}/") else 0

    def is_mounted(self) -> bool:
        """Return False if the root is a directory that this machine does not have."""
        fixed = self._directory.split("/")[: self._fixed_depth]
        return self._root.path is None or os.path.isdir(os.path.join(self._root.path, *fixed))

    def files(self, *, confirm: bool = False) -> dict[str, StoredFile]:
        """Return all files by relative name, as `remote.find_files` does."""
        if self._root.path is not None:
            return dict(_walk(self._path))
        listing = remote.find_files(self._root.child(self._directory), confirm=confirm)
        return {
            name: StoredFile(int(info.get("size") or 0), remote.modified_ms(self._root, info))
            for name, info in listing.items()
            if info["type"] == "file"
        }

    def iter_files(self) -> Iterable[tuple[str, StoredFile]]:
        """Like `files`, without holding the listing of a local directory in memory."""
        return self.files().items() if self._root.path is None else _walk(self._path)

    def temporary_files(self) -> dict[str, StoredFile]:
        """Like `files`, for the unfinished writes in a local directory. It reads the status of no other file."""
        if self._root.path is None:
            return {}
        paths = (
            os.path.join(parent, name)
            for parent, _, names in os.walk(self._path)
            for name in names
            if name.startswith(TEMPORARY_PREFIX) and name.endswith(TEMPORARY_SUFFIX)
        )
        return {os.path.relpath(path, self._path): file for path in paths for _, file in _walk(path)}

    def subdirectories(self) -> list[str]:
        """Return the names of the directories in a local directory."""
        return [] if self._root.path is None else next(os.walk(self._path), ("", [], []))[1]

    def manifest_names(self, manifest: str) -> list[str]:
        """Return the names of the files in an external manifest."""
        content = b"".join(self._root.child(f"{self._directory}/{manifest}").stream())
        return [file.name for file in Manifest.of_compressed(content, self.location).files]

    def remove(self, names: Iterable[str], check: Callable[[], object] | None = None) -> None:
        """Remove files that `files` returned. ``check`` raises to stop, once the caller has lost its lock on them.

        A file that cannot be removed keeps no other: its error is raised at the end.
        """
        errors: list[Exception] = []

        def remove_file(name: str) -> None:
            try:
                if self._root.path is not None:
                    _unlink(f"{self._path}/{name}".removesuffix("/"), check)
                else:
                    remote.remove_file(self._root.child(f"{self._directory}/{name}".removesuffix("/")), check)
                    if check is not None:
                        check()  # an object cannot be put back, so a removal that outlasted the lock is an error
            except FileNotFoundError:
                pass
            except Unavailable:
                raise
            except (ContentError, OSError) as error:
                errors.append(error)

        for_each(remove_file, list(names), remote=self._root.path is None)
        if errors:
            raise errors[0]

    def remove_empty_directories(self) -> None:
        """Remove the local directories in and above this one that hold nothing."""
        if self._root.path is None or os.path.islink(self._path):
            return
        names = self._directory.split("/")
        inside = [parent for parent, _, _ in os.walk(self._path, topdown=False)]
        above = [os.path.join(self._root.path, *names[:depth]) for depth in range(len(names), self._fixed_depth, -1)]
        for directory in inside + above:
            with suppress(OSError):
                os.rmdir(directory)


def _unlink(path: str, check: Callable[[], object] | None) -> None:
    """Remove a file, unless ``check`` raises once it is moved aside: after a pause, it may be another writer's."""
    if check is None:
        os.unlink(path)
        return
    aside = os.path.join(os.path.dirname(path), f"{TEMPORARY_PREFIX}{secrets.token_hex(8)}{TEMPORARY_SUFFIX}")
    check()
    try:
        os.rename(path, aside)
    except OSError as error:
        if error.errno not in {errno.ENOSPC, errno.EDQUOT}:
            raise
        os.unlink(path)  # no upload can have added a file to so full a disk
        return
    try:
        check()
    except BaseException:
        _put_back(aside, path)
        raise
    os.unlink(aside)


def _put_back(aside: str, path: str) -> None:
    """Undo a rename, unless a newer file has taken the path."""
    try:
        os.link(aside, path)
    except OSError:
        if not os.path.lexists(path):  # the file system has no hard links
            os.rename(aside, path)
    with suppress(FileNotFoundError):
        os.unlink(aside)
    flush_directory(os.path.dirname(path))


def _walk(top: str) -> Iterator[tuple[str, StoredFile]]:
    pending = [top]
    while pending:
        path = pending.pop()
        with suppress(FileNotFoundError, NotADirectoryError):
            status = os.lstat(path)
            if stat.S_ISDIR(status.st_mode):
                pending += [f"{path}/{name}" for name in os.listdir(path)]
            elif stat.S_ISREG(status.st_mode):
                yield path[len(top) + 1 :], StoredFile(status.st_size, status.st_mtime_ns // 1_000_000)

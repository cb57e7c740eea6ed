"""Atomic, durable replacement of a file: write a temporary file, flush it, rename it, and flush the directory."""

from __future__ import annotations

import errno
import os
import stat
import sys
from contextlib import ExitStack, suppress
from typing import BinaryIO, Final

from replica.files.file_locks import lock_if_supported
from replica.system.platforms import O_BINARY, O_NOFOLLOW, flush

TEMPORARY_PREFIX: Final = ".synod-"
TEMPORARY_SUFFIX: Final = ".part"

_PERMISSIONS: Final = 0o777

_CANNOT_FLUSH: Final = frozenset({errno.EACCES, errno.EBADF, errno.EINVAL, errno.ENOTSUP})
"""The directory is not readable, or its file system flushes none, as with some network shares."""


class AtomicFile:
    """A file that replaces ``path`` at `commit`. Readers see the old content or the new, also after a crash.

    A replaced file keeps its owner, group and permissions. A symbolic link is replaced, not followed. As a context
    manager, it yields the open file and commits unless the block raises. The constructor and `commit` raise `OSError`.

    Args:
        path: The file to create or replace. Its directory must exist.
        mode: The permissions of a new file, before the umask.
        durable: If False, do not wait for the disk. A power cut may then leave the old content or an empty file.
        strict: If True, also fail where directories cannot be flushed at all; see `flush_directory`.
        temporary_name: A fixed name for the temporary file, if ``path`` has only one writer. That file outlasts a
            failure and is reused, so crashes do not pile up temporary files. By default the name is unique.
    """

    def __init__(
        self,
        path: str | os.PathLike[str],
        *,
        mode: int = 0o666,
        durable: bool = True,
        strict: bool = False,
        temporary_name: str = "",
    ) -> None:
        self.path = os.fspath(path)
        self._directory = os.path.dirname(self.path) or "."
        self._durable = durable
        self._flush_directory = flush_path if strict else flush_directory
        self._unlink_on_close = not temporary_name
        name = temporary_name or f"{TEMPORARY_PREFIX}{os.urandom(8).hex()}{TEMPORARY_SUFFIX}"
        self.temporary = os.path.join(self._directory, name)
        previous = _stat_regular_file(self.path)
        flags = os.O_WRONLY | os.O_CREAT | O_BINARY | (os.O_TRUNC | O_NOFOLLOW if temporary_name else os.O_EXCL)
        try:
            descriptor = os.open(self.temporary, flags, mode if previous is None else 0o600)
        except OSError as error:
            error.filename = self.path  # the temporary name means nothing to the user
            raise
        self.file: BinaryIO = os.fdopen(descriptor, "wb")
        try:
            if previous is not None and hasattr(os, "fchown"):
                _copy_access(descriptor, previous, self.path)
        except BaseException:
            self.close()
            raise

    def commit(self, *, exclusive: bool = False) -> None:
        """Close the file and put it in place. With ``exclusive``, which needs hard links, `FileExistsError` is raised
        if there is one.
        """
        if self._durable:
            self.file.flush()
            flush(self.file.fileno())
        self.file.close()
        if exclusive:
            os.link(self.temporary, self.path)
            os.unlink(self.temporary)
        else:
            os.replace(self.temporary, self.path)
        self._unlink_on_close = False
        if self._durable:
            self._flush_directory(self._directory)

    def close(self) -> None:
        """Discard the content, unless it was committed."""
        with suppress(OSError):
            self.file.close()
        if self._unlink_on_close:
            with suppress(OSError):
                os.unlink(self.temporary)

    def __enter__(self) -> BinaryIO:
        return self.file

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        try:
            if error_type is None:
                self.commit()
        finally:
            self.close()


def write_atomically(path: str | os.PathLike[str], content: bytes, *, mode: int = 0o666, durable: bool = True) -> None:
    """Create or replace a file through an `AtomicFile`. Raises `OSError`."""
    with AtomicFile(path, mode=mode, durable=durable) as file:
        file.write(content)


def write_locked(target: AtomicFile, content: bytes) -> int:
    """Write and commit a file that is locked before it gets its name.

    Return the descriptor that holds the lock, or -1 where there are no locks.
    """
    descriptor = -1
    with ExitStack() as on_failure:
        with target as file:
            if lock_if_supported(file.fileno()):
                descriptor = os.dup(file.fileno())
                on_failure.callback(os.close, descriptor)
            file.write(content)
        on_failure.pop_all()
    return descriptor


def flush_path(path: str | os.PathLike[str]) -> None:
    """Make a file's content or a directory's entries durable. Flushing a file does not flush its name."""
    descriptor = os.open(path, os.O_RDWR | O_BINARY if sys.platform == "win32" else os.O_RDONLY)
    try:
        flush(descriptor)
    finally:
        os.close(descriptor)


def flush_directory(path: str | os.PathLike[str]) -> None:
    """Make a directory's entries durable, unless that is impossible there. I/O errors are raised."""
    try:
        flush_path(path)
    except OSError as error:
        if error.errno not in _CANNOT_FLUSH:
            raise


def _stat_regular_file(path: str) -> os.stat_result | None:
    try:
        status = os.lstat(path)
    except FileNotFoundError:
        return None
    return status if stat.S_ISREG(status.st_mode) else None


def _copy_access(descriptor: int, previous: os.stat_result, path: str) -> None:
    """Give a new file the owner, group and permissions of the one that it replaces.

    Only root may give a file away. Other users, as in a team's shared directory, may replace a file as long as its
    readers can still read it.
    """
    current = os.fstat(descriptor)
    group_kept = current.st_gid == previous.st_gid or _try_chown(descriptor, -1, previous.st_gid)
    if (current.st_mode ^ previous.st_mode) & _PERMISSIONS:
        os.fchmod(descriptor, previous.st_mode & _PERMISSIONS)
    owner_kept = current.st_uid == previous.st_uid or _try_chown(descriptor, previous.st_uid, -1)
    if not (previous.st_mode & stat.S_IROTH or (group_kept if previous.st_mode & stat.S_IRGRP else owner_kept)):
        owner = f"{previous.st_uid}:{previous.st_gid}"
        raise PermissionError(
            errno.EPERM, f"not replaced: its owner {owner} cannot be kept; run as that user or root", path
        )


def _try_chown(descriptor: int, user: int, group: int) -> bool:
    try:
        os.fchown(descriptor, user, group)
    except OSError:
        return False
    return True

"""Advisory file locks, where the platform and the file system have them.

A lock that is held proves that its holder lives. A free one proves less: on Lustre with ``localflock``, NFS with
``nolock`` and most FUSE file systems, each host has its own locks, and Windows and some mounts have no ``flock``.
"""

from __future__ import annotations

import errno
import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final
from weakref import WeakValueDictionary

try:
    import fcntl
except ImportError:
    fcntl = None  # type: ignore[assignment]

_UNSUPPORTED: Final = frozenset({errno.ENOSYS, errno.ENOLCK, errno.ENOTSUP, errno.EOPNOTSUPP, errno.EINVAL, 524})
"""524 is Linux's internal ENOTSUPP, which Cray's DVS passes on to programs."""

_guards: Final[dict[int, threading.Lock]] = {}
_thread_locks: Final[WeakValueDictionary[tuple[int, str], threading.Lock]] = WeakValueDictionary()
"""Both are keyed by process id, so that a forked child inherits no held lock."""


class LocksUnsupported(OSError):
    """The platform or the file system has no ``flock``."""


def lock(descriptor: int, *, shared: bool = False, wait: bool = False) -> None:
    """Lock an open file until every copy of the descriptor is closed.

    Raises:
        BlockingIOError: The lock is held, and ``wait`` is False.
        LocksUnsupported: Nothing can be locked here.
    """
    if not hasattr(fcntl, "flock"):
        raise LocksUnsupported(errno.ENOSYS, "this platform has no file locks (flock)")
    try:
        fcntl.flock(descriptor, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | (0 if wait else fcntl.LOCK_NB))
    except OSError as error:
        if error.errno in _UNSUPPORTED:
            raise LocksUnsupported(error.errno, "the file system has no file locks (flock)") from error
        raise


def lock_if_supported(descriptor: int, *, wait: bool = False) -> bool:
    """Take an exclusive `lock`. Return False where there are no locks."""
    try:
        lock(descriptor, wait=wait)
    except LocksUnsupported:
        return False
    return True


@contextmanager
def best_effort_lock(path: str | os.PathLike[str]) -> Iterator[None]:
    """Wait for a lock file and hold it. Not reentrant.

    It excludes this process's other threads, and other processes as far as ``flock`` does. Use it to avoid duplicate
    work; the block must stay correct if another process runs it concurrently.
    """
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    try:
        if lock_if_supported(descriptor, wait=True):
            try:
                yield
            finally:
                # A child forked in the meantime shares the descriptor, so closing it would not unlock.
                fcntl.flock(descriptor, fcntl.LOCK_UN)
        else:
            with _thread_lock(os.path.realpath(path)):
                yield
    finally:
        os.close(descriptor)


def _thread_lock(path: str) -> threading.Lock:
    with _guards.setdefault(os.getpid(), threading.Lock()):
        return _thread_locks.setdefault((os.getpid(), path), threading.Lock())

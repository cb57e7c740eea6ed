"""Where systems differ, in one place: flushing a disk, telling the time, and keeping memory.

On macOS ``fsync`` leaves what was written in the drive's cache, which a power cut empties; ``F_FULLFSYNC`` does not.
(LMDB does that by itself, in the releases that are asked for there.) And the clock that Python calls monotonic stands
still there while the machine sleeps, as it does on Linux: a lease that went by it would be held for longer than anybody
has granted. Both systems have one that goes on.
"""

from __future__ import annotations

import errno
import fcntl
import os
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

__all__ = ["clock_of", "flush", "flush_data", "forget_cached", "keep_freed_memory", "now"]

_FULL_FLUSH: Final[int | None] = getattr(fcntl, "F_FULLFSYNC", None)

_NOT_OFFERED: Final = frozenset({errno.ENOTSUP, errno.ENOTTY, errno.EINVAL})
"""What file systems answer that have no such flush, those of a network for example: ``fsync`` is all they do."""

KEPT_BYTES: Final = 32 << 20

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3


def flush(descriptor: int) -> None:
    """Have everything that was written to the file, or directory, survive a power cut. Raises `OSError`."""
    if _FULL_FLUSH is not None:
        try:
            fcntl.fcntl(descriptor, _FULL_FLUSH)
        except OSError as error:
            if error.errno not in _NOT_OFFERED:
                raise
        else:
            return
    os.fsync(descriptor)


flush_data: Final[Callable[[int], None]] = os.fdatasync if _FULL_FLUSH is None else flush
"""The same for a file whose length stays as it is."""


def forget_cached(descriptor: int) -> None:
    """Have the system forget what it holds of a file in memory; what is not on disk yet stays.

    Linux keeps what was written, or read, in large pieces in large pages, and goes over all of a page for each block of
    it that is written and flushed. A file whose blocks will be written one by one is better off without them.
    """
    if hasattr(os, "posix_fadvise"):
        with suppress(OSError):
            os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)


def keep_freed_memory() -> None:
    """Have glibc keep `KEPT_BYTES` of freed memory in each of its heaps. Elsewhere nothing happens.

    By itself it gives such memory back at once. A replica fills and frees megabytes of pages all the time, and would
    pay a page fault for each of them. For a whole process to decide, not for a library.
    """
    with suppress(ImportError, OSError, AttributeError, ValueError):
        if os.confstr("CS_GNU_LIBC_VERSION"):
            import ctypes

            set_option = ctypes.CDLL(None).mallopt
            set_option(_M_TRIM_THRESHOLD, KEPT_BYTES)
            set_option(_M_MMAP_THRESHOLD, KEPT_BYTES // 2)


def release_freed_memory() -> None:
    """Have glibc return free pages from the middle of its heaps to the system. Elsewhere nothing happens."""
    with suppress(ImportError, OSError, AttributeError, ValueError):
        if os.confstr("CS_GNU_LIBC_VERSION"):
            import ctypes

            ctypes.CDLL(None).malloc_trim(0)


def clock_of(platform: str, clocks: object) -> Callable[[], float]:
    """The clock of a platform that never goes back and counts sleep; ``clocks`` is the module `time` there."""
    name = "CLOCK_MONOTONIC" if platform == "darwin" else "CLOCK_BOOTTIME"
    clock: int | None = getattr(clocks, name, None)
    if clock is None:
        monotonic: Callable[[], float] = clocks.monotonic  # type: ignore[attr-defined]
        return monotonic
    clock_gettime: Callable[[int], float] = clocks.clock_gettime  # type: ignore[attr-defined]
    return partial(clock_gettime, clock)


now: Final = clock_of(sys.platform, time)
"""Seconds that never go back, and go on while the machine sleeps."""

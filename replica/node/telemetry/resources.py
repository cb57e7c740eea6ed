"""What this process uses of its machine."""

from __future__ import annotations

import contextlib
import resource
import sys
from pathlib import Path

__all__ = ["raise_open_file_limit", "resident_bytes"]


def resident_bytes() -> int:
    """Memory that is resident now; on systems without ``/proc`` the most there ever was."""
    try:
        pages = int(Path("/proc/self/statm").read_text().split()[1])
    except (OSError, IndexError, ValueError):
        most = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        return most if sys.platform == "darwin" else most * 1024
    return pages * resource.getpagesize()


def raise_open_file_limit() -> None:
    """Let this process open as many files as it may: each client takes one, and so does each file of the data."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    with contextlib.suppress(ValueError, OSError):  # not every system takes what it says itself (macOS: no limit)
        resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))

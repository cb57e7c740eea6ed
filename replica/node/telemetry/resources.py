"""Process resources: resident memory and the limit on open files."""

from __future__ import annotations

import contextlib
import resource
import sys
from pathlib import Path

__all__ = ["raise_open_file_limit", "resident_bytes"]


def resident_bytes() -> int:
    """Return the resident set size, or its peak on systems without ``/proc``."""
    try:
        pages = int(Path("/proc/self/statm").read_text().split()[1])
    except (OSError, IndexError, ValueError):
        most = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        return most if sys.platform == "darwin" else most * 1024
    return pages * resource.getpagesize()


def raise_open_file_limit() -> None:
    """Raise the soft limit on open files to the hard limit. Each client and each data file needs one."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    with contextlib.suppress(ValueError, OSError):  # macOS rejects its own unlimited hard limit
        resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))

"""Cached lookup of entry points.

`importlib.metadata.entry_points` reads a file of every installed distribution on each call: 20 ms with 200 packages,
which opening a store would pay several times. The cache lasts until the module path or one of its directories changes,
so a plug-in that is installed while the process runs is found.
"""

from __future__ import annotations

import sys
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from importlib import metadata

PROTOCOL_GROUP: Final = "synod.protocols"
"""The entry-point group of consensus protocols."""


def entry_points(*, group: str) -> metadata.EntryPoints:
    """Return the installed entry points of ``group``."""
    return _scan(group, tuple(map(_directory_version, sys.path)))


@lru_cache(maxsize=16)
def _scan(group: str, _path_version: object) -> metadata.EntryPoints:
    from importlib import metadata  # slow to import, and most commands look nothing up

    return metadata.entry_points(group=group)


def _directory_version(directory: str) -> tuple[str, int, int] | None:
    try:
        status = Path(directory).stat()
    except OSError:
        return None
    return directory, status.st_ino, status.st_mtime_ns

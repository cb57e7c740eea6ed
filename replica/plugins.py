"""Cached lookup of entry points.

`importlib.metadata.entry_points` reads a file of every installed distribution on each call: 20 ms with 200 packages,
which opening a store would pay several times. The cache lasts until the module path or one of its directories changes,
so a plug-in that is installed while the process runs is found.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from importlib import metadata

PROTOCOL_GROUP: Final = "synod.protocols"
"""The entry-point group of consensus protocols."""


def entry_points(*, group: str) -> metadata.EntryPoints:
    """Return the installed entry points of ``group``."""
    return _select(group, tuple(map(_directory_version, sys.path)))


@lru_cache(maxsize=16)
def _select(group: str, path_version: object) -> metadata.EntryPoints:
    return _scan(path_version)(group=group)


@lru_cache(maxsize=1)
def _scan(_path_version: object) -> Callable[..., metadata.EntryPoints]:
    """Read the entry points of all groups, and return the function that selects among them."""
    from importlib import metadata  # slow to import, and most commands look nothing up

    return metadata.entry_points().select


def _directory_version(directory: str) -> tuple[str, int, int] | None:
    try:
        status = Path(directory).stat()
    except OSError:
        return None
    return directory, status.st_ino, status.st_mtime_ns

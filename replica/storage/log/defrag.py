"""Log defragmentation: copies the LMDB file without its free pages, to return them to the file system.

LMDB reuses the pages that truncation frees but never shrinks its file. When disk space is short, a compacted copy
replaces the file (`replica.storage.log.log`). The main loop is suspended meanwhile, so only a small log is copied, such
as one that was just truncated.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any, Final

import msgspec

from replica.storage.disk.environment import PAGE_BYTES
from replica.storage.disk.files import make_directory, remove_tree
from replica.system.platforms import flush

COPIED_BYTES_MAX: Final = 64 << 20
"""A larger log is not copied, because the replica would be unresponsive for too long."""

RECLAIMABLE_BYTES_MIN: Final = 4 << 20
"""Less free space in the file is not worth a copy."""

RECLAIMABLE_SHARE_MIN: Final = 0.25
"""Free pages trigger a copy when they exceed this share of the file system's free space."""

_DIRECTORY: Final = "rewritten"


class CompactedCopy(msgspec.Struct, frozen=True):
    """A synced copy of the tables as of one transaction."""

    file: Path
    transaction: int
    freed_bytes: int
    """How much smaller the copy is than the original."""


def copy_tables(path: Path, environment: Any) -> CompactedCopy:
    """Copy the environment of the directory ``path`` without its free pages. Raises `lmdb.Error`, `OSError`."""
    remove_copy(path)
    directory = path / _DIRECTORY
    make_directory(directory)
    transaction = environment.info()["last_txnid"]
    before = (environment.info()["last_pgno"] + 1) * PAGE_BYTES
    environment.copy(str(directory), compact=True)
    file = directory / "data.mdb"
    descriptor = os.open(file, os.O_RDONLY)
    try:
        flush(descriptor)
        size = os.fstat(descriptor).st_size
    finally:
        os.close(descriptor)
    return CompactedCopy(file, transaction, before - size)


def remove_copy(path: Path) -> None:
    """Remove an abandoned copy."""
    remove_tree(path / _DIRECTORY)

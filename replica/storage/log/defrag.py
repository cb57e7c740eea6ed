"""The log's tables in a new file: LMDB uses the pages again that a truncation frees, and never gives them back.

A log that was long once leaves a file as long as it was then. While the disk has room nobody minds. Where it has little
the tables are copied without their free pages, and the copy takes the file's place (`replica.storage.log.log`). That is
done while the replica's loop is at rest, so what is copied must be little: after a truncation it is.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any, Final

import msgspec

from replica.platforms import flush
from replica.storage.disk.environment import PAGE_BYTES
from replica.storage.disk.files import make_directory, remove_tree

COPIED_BYTES_MAX: Final = 64 << 20
"""Of more than this no copy is made: the others would miss the replica meanwhile."""

SPARE_BYTES_MIN: Final = 4 << 20
"""Fewer free pages are not worth it."""

SPARE_SHARE_MIN: Final = 0.25
"""Free pages are worth it by themselves where they are more than this share of what the file system has left."""

_FOLDER: Final = "rewritten"


class Copy(msgspec.Struct, frozen=True):
    """The tables as of one transaction, synced."""

    file: Path
    transaction: int
    freed_bytes: int
    """By how much the file is shorter than the one that it is a copy of."""


def copy_tables(path: Path, environment: Any) -> Copy:
    """Copy the environment of the directory ``path`` without its free pages. Raises `lmdb.Error`, `OSError`."""
    clean(path)
    folder = path / _FOLDER
    make_directory(folder)
    transaction = environment.info()["last_txnid"]
    before = (environment.info()["last_pgno"] + 1) * PAGE_BYTES
    environment.copy(str(folder), compact=True)
    file = folder / "data.mdb"
    descriptor = os.open(file, os.O_RDONLY)
    try:
        flush(descriptor)
        size = os.fstat(descriptor).st_size
    finally:
        os.close(descriptor)
    return Copy(file, transaction, before - size)


def clean(path: Path) -> None:
    """Remove what is left of a copy that was given up."""
    remove_tree(path / _FOLDER)

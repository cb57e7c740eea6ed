"""LMDB helpers shared by the log and the state: open and measure an environment, and translate its errors."""

from __future__ import annotations

import errno
import os
from pathlib import Path
from typing import Any, Final

import lmdb

from replica.storage.errors import CorruptStorage, StorageError, StorageFull, SyncFailed

from .files import FILE_MODE
from .space import Usage

TABLES_MAX: Final = 64
"""Named databases in one environment."""

KEY_BYTES_MAX: Final = 511
"""LMDB's limit in its default build. It also rejects empty keys."""

PAGE_BYTES: Final = 4096
"""LMDB's page size on most machines."""

NOT_ACKNOWLEDGED: Final = "nothing of it was acknowledged"

_FULL_CODES: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})

_FULL_TEXTS: Final = tuple(os.strerror(code) for code in sorted(_FULL_CODES))

_EXHAUSTED_CODES: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.EAGAIN, errno.EINTR})

_EXHAUSTED_TEXTS: Final = tuple(os.strerror(code) for code in sorted(_EXHAUSTED_CODES))

_SHORT_WRITE: Final = os.strerror(errno.EIO)
"""LMDB also reports a partial write this way, which happens when the file system fills up."""

_FULL_BYTES: Final = 1 << 20
"""With less free space than this, a short write is attributed to a full file system."""

DAMAGE: Final = (
    lmdb.CorruptedError,
    lmdb.InvalidError,
    lmdb.PageNotFoundError,
    lmdb.VersionMismatchError,
    lmdb.IncompatibleError,
    lmdb.PanicError,
    lmdb.CursorFullError,
)
"""The errors that LMDB raises for corrupt pages."""


def open_environment(path: Path, *, map_bytes: int, sync: bool) -> Any:
    """Open the LMDB environment in the existing directory ``path``.

    The map is read-only. With a writable map, a full disk raises SIGBUS instead of an error, and a stray pointer
    anywhere in the process can corrupt the data.
    """
    try:
        return lmdb.open(
            str(path),
            map_size=map_bytes,
            max_dbs=TABLES_MAX,
            mode=FILE_MODE,
            sync=sync,
            metasync=True,
            writemap=False,
            create=False,
        )
    except lmdb.Error as error:
        if isinstance(error, DAMAGE):
            raise CorruptStorage(f"{path}: LMDB can't open it ({error}); it is damaged, replace the replica") from error
        raise StorageError(
            f"{path}: LMDB can't open it ({error}); check permissions, and that {map_bytes >> 20} MiB of address space "
            "may be reserved (ulimit -v, or configure a smaller map)"
        ) from error


def looks_whole(path: Path) -> bool:
    """Return True if the environment's file is as long as LMDB's metadata says.

    A shorter file may still be intact, because trailing free pages may never have been written. It has to be verified.
    """
    file = path / "data.mdb"
    try:
        environment = lmdb.open(str(path), readonly=True, lock=False, create=False, max_dbs=TABLES_MAX)
    except (lmdb.Error, OSError):
        return False
    try:
        with environment.begin() as transaction:
            page_bytes: int = transaction.stat(environment.open_db(None, transaction))["psize"]
        return bool(file.stat().st_size >= (environment.info()["last_pgno"] + 1) * page_bytes)
    finally:
        environment.close()


def open_tables(environment: Any) -> dict[str, Any]:
    """Return handles of all existing named databases.

    They are opened up front, because opening one later needs a write transaction and would wait for the writer thread.
    """
    with environment.begin() as transaction:
        names = [key for key, _ in transaction.cursor()]
    return {name.decode(): environment.open_db(name, create=False) for name in names}


def measure(name: str, environment: Any, tables: dict[str, Any]) -> Usage:
    """Return the environment's space usage as of its last commit."""
    info = environment.info()
    with environment.begin() as transaction:
        pages = 0
        size = 4096
        with transaction.cursor() as cursor:
            committed = {key.decode() for key in cursor.iternext(True, False)}
        for table, handle in list(tables.items()):
            if table not in committed:
                continue  # created by the open write transaction, and not visible yet
            stat = transaction.stat(handle)
            size = stat["psize"]
            pages += stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"]
    return Usage(
        name=name,
        map_bytes=info["map_size"],
        used_bytes=(pages + 4) * size,  # two meta pages, the roots of the table directory and of the free list
        file_bytes=(info["last_pgno"] + 1) * size,
    )


class UsageCache:
    """Calls `measure` only after a commit. The space checks poll, and measuring was a tenth of an idle replica's
    bytecodes. Any thread may use it.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self._last: tuple[tuple[Any, int, int], Usage] | None = None

    def get(self, environment: Any, tables: dict[str, Any]) -> Usage:
        """Return the environment's space usage as of its last commit."""
        with environment.begin() as transaction:
            # The owner may replace the environment, and adds a new table's handle after the commit.
            version = environment, transaction.id(), len(tables)
        last = self._last
        if last is None or last[0] != version:
            last = self._last = version, measure(self._name, environment, tables)
        return last[1]


def explain(path: Path, error: lmdb.Error | OSError, doing: str, effect: str = NOT_ACKNOWLEDGED) -> StorageError:
    """Translate an LMDB or OS error that occurred while ``doing`` something ("commit to the log").

    ``effect`` states the consequence for the data being written.
    """
    if isinstance(error, lmdb.MapFullError):
        return StorageFull(f"{path}: can't {doing}: the reserved map is full; {effect}; start with a larger map")
    if is_full(error) or (_SHORT_WRITE in str(error) and _free_bytes(path) < _FULL_BYTES):
        return StorageFull(f"{path}: can't {doing}: no space left ({error}); {effect}; free space, then start again")
    if isinstance(error, DAMAGE):
        return CorruptStorage(f"{path}: can't {doing}: LMDB found damage ({error}); replace the replica")
    if effect == NOT_ACKNOWLEDGED:
        effect += ", what the disk holds of it is unknown"
    return SyncFailed(
        f"{path}: can't {doing} ({error}); {effect}; it is not tried again: "
        "check the disk (and quotas), then start the replica"
    )


def is_exhausted(error: lmdb.Error | OSError) -> bool:
    """Return True if the process ran out of file descriptors or memory, which says nothing about the data."""
    if isinstance(error, OSError):
        return error.errno in _EXHAUSTED_CODES
    return any(text in str(error) for text in _EXHAUSTED_TEXTS)


def is_full(error: lmdb.Error | OSError) -> bool:
    """Return True if the file system ran out of space."""
    if isinstance(error, OSError):
        return error.errno in _FULL_CODES
    # The binding preserves the OS error's text but not its code.
    return isinstance(error, lmdb.DiskError) or any(text in str(error) for text in _FULL_TEXTS)


def _free_bytes(path: Path) -> int:
    status = os.statvfs(path)
    return status.f_bavail * status.f_frsize

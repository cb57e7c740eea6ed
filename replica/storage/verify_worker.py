"""The child process that scans an LMDB environment for corruption, started by `replica.storage.verification`.

Usage: ``python -m replica.storage.verify_worker DIRECTORY log|state``. It prints a JSON report and exits with 0. On
corruption it exits with 3, and on any other error with 4, each with one line on standard error. It imports little,
because every replica start waits for it.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from typing import Any

import lmdb

from .log.envelope import Envelope, RecordFault
from .state.checksums import CHECKSUM_MARKER, is_intact


class CorruptionFound(Exception):
    """The environment is corrupt."""


def scan_environment(path: str, *, checksums: bool) -> dict[str, Any]:
    """Scan all tables of the environment in ``path``. Raises `CorruptionFound`, `lmdb.Error`.

    Pass ``checksums`` for a log. A state records whether it has checksums.
    """
    # No locks are needed: this process writes nothing, and its parent has locked the data directory.
    environment = lmdb.open(path, readonly=True, lock=False, max_dbs=64, create=False, readahead=True)
    tables: dict[str, int] = {}
    total = 0
    with environment.begin() as transaction:
        expected = transaction.stat(environment.open_db(None, transaction))["entries"]
        names: list[bytes] = []
        for name in transaction.cursor().iternext(True, False):
            if len(names) >= expected:
                raise CorruptionFound("the directory of tables has no end")
            names.append(name)
        if len(names) != expected:
            raise CorruptionFound(f"{len(names)} tables are found where {expected} are counted")
        checksummed = CHECKSUM_MARKER.encode() in names
        for name in names:
            try:
                table = environment.open_db(name, transaction, create=False)
            except lmdb.Error as error:
                raise CorruptionFound(f"table {name!r} can't be opened: {error}") from error
            table_name = name.decode("utf-8", "replace")
            check = Envelope(table_name).open if checksums else _check_checksum if checksummed else _skip_check
            count, size = _scan_table(transaction, table, table_name, check)
            if table_name != CHECKSUM_MARKER:
                tables[table_name] = count
            total += size
    return {"tables": tables, "bytes": total}


def _check_checksum(key: bytes, stored: bytes) -> None:
    if not is_intact(key, stored):
        raise RecordFault("it is not what was written")


def _skip_check(_key: bytes, _stored: bytes) -> None:
    """Accept a record that has no checksum."""


def _scan_table(transaction: Any, table: Any, name: str, check: Callable[[bytes, bytes], object]) -> tuple[int, int]:
    expected = transaction.stat(table)["entries"]
    count = size = 0
    before = b""
    with transaction.cursor(table) as cursor:
        for key, stored in cursor.iternext(True, True):
            if key <= before:
                raise CorruptionFound(f"keys of table {name!r} don't ascend at {key.hex()}")
            before = key
            count += 1
            if count > expected:
                # This also ends a scan that corruption has made cyclic.
                raise CorruptionFound(f"table {name!r} holds more than the {expected} records that are counted")
            size += len(key) + len(stored)
            try:
                check(key, stored)
            except RecordFault as fault:
                raise CorruptionFound(f"record {key.hex()} of table {name!r}: {fault}") from None
    if count != expected:
        raise CorruptionFound(f"table {name!r} holds {count} records where {expected} are counted")
    return count, size


def main(arguments: list[str]) -> int:
    """Scan the environment and return the exit status."""
    path, kind = arguments
    try:
        found = scan_environment(path, checksums=kind == "log")
    except (
        CorruptionFound,
        lmdb.CorruptedError,
        lmdb.InvalidError,
        lmdb.PageNotFoundError,
        lmdb.VersionMismatchError,
    ) as error:
        sys.stderr.write(f"{error}\n")
        return 3
    except (lmdb.Error, OSError) as error:
        sys.stderr.write(f"{error}\n")
        return 4
    json.dump(found, sys.stdout)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

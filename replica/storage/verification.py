"""Verifies an LMDB environment in a child process, where corruption cannot crash the replica.

LMDB trusts its pages. A corrupt one can cause SIGBUS, SIGSEGV, SIGABRT or an endless loop, which would silently kill
the replica at every start. So a child (`replica.storage.verify_worker`) opens the environment read-only and without
locks, scans every table, and checks key order, record counts and checksums. Its exit status becomes a one-line error.

A lookup cannot detect a record that page corruption has made *invisible*, but the record count does. That is why the
scan runs at every start.
"""

from __future__ import annotations

import signal
import subprocess
from pathlib import Path
from typing import Final

import msgspec

from replica.system.children import package_environment, python_command

from .errors import CorruptStorage, StorageError

TIMEOUT_BASE_S: Final = 120.0
"""The timeout for an empty environment on a very busy machine."""

TIMEOUT_BYTES_PER_S: Final = 10 << 20
"""A disk slower than this is considered hung."""

_DAMAGED: Final = 3


class VerificationReport(msgspec.Struct, frozen=True):
    """The contents of a verified environment."""

    tables: dict[str, int]
    """Records by table."""
    bytes: int
    """The total size of keys and records."""


def verify_in_child(path: Path, *, checksums: bool) -> VerificationReport:
    """Verify the environment in ``path``, which must have no writer. Pass ``checksums`` for a log.

    Raises `CorruptStorage` if it is corrupt, or `StorageError` if the child cannot run.
    """
    file = path / "data.mdb"
    try:
        size = file.stat().st_size
    except OSError as error:
        raise CorruptStorage(f"{file}: can't be read ({error.strerror}); restore it, or replace the replica") from error
    timeout_s = TIMEOUT_BASE_S + size / TIMEOUT_BYTES_PER_S
    command = python_command("-m", "replica.storage.verify_worker", str(path), "log" if checksums else "state")
    try:
        done = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=timeout_s,
            check=False,
            env=package_environment(),
        )
    except subprocess.TimeoutExpired:
        raise CorruptStorage(
            f"{file}: could not be verified within {timeout_s:.0f} s, so it is damaged or the disk hangs; check the "
            "disk, or replace the replica"
        ) from None
    if done.returncode == 0:
        return msgspec.json.decode(done.stdout, type=VerificationReport)
    lines = done.stderr.decode("utf-8", "replace").strip().splitlines()
    last = lines[-1] if lines else "no output"
    if done.returncode < 0:
        name = signal.Signals(-done.returncode).name
        if done.returncode in {-signal.SIGKILL, -signal.SIGTERM, -signal.SIGINT}:
            raise StorageError(f"{file}: its verification was stopped by {name}; start the replica again")
        raise CorruptStorage(f"{file}: reading it ends in {name}, so it is damaged; replace the replica")
    if done.returncode == _DAMAGED:
        raise CorruptStorage(f"{file}: is damaged ({last}); replace the replica")
    raise StorageError(f"{file}: can't be verified ({last}); check permissions and memory, then start again")

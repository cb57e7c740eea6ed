"""Exclusive use of a directory across hosts: a ``flock`` where there is one, and an owner record.

The record is created exclusively, which network file systems do on their server, and removed at a clean exit. It is
replaced only if its process is provably dead. Processes that race to replace it first claim a second record, named
after the stale one, in the same way.
"""

from __future__ import annotations

import errno
import hashlib
import os
import shlex
from contextlib import suppress
from pathlib import Path
from typing import Final

from replica.files.atomic_files import write_atomically
from replica.files.file_locks import lock_if_supported
from replica.ownership.process import Liveness, ProcessRecord
from replica.system.platforms import flush

OWNER_FILE: Final = "OWNER"
"""Temporary files, and the records of takeovers, have this prefix."""

CLAIM_ATTEMPTS: Final = 8


class DirectoryOwned(Exception):
    """The directory's owner record names a process that may be alive."""

    def __init__(self, owner: ProcessRecord, liveness: Liveness) -> None:
        super().__init__(owner, liveness)
        self.owner, self.liveness = owner, liveness

    def explain(self, url: str) -> str:
        """Return the rest of a sentence about the store at ``url``, and what to do."""
        return (
            f"{'is' if self.liveness is Liveness.ALIVE else 'may be'} in use by {self.owner}. To share a store between "
            "hosts, run `synod serve` on one and set SYNOD_ENDPOINTS. Once that process is dead, take the store over "
            f"with `synod md takeover {shlex.quote(url)}`"
        )


class DirectoryLock:
    """The lock of the directory that holds ``lock_file``. Raises `BlockingIOError` if it is held, or `OSError`."""

    def __init__(self, lock_file: Path) -> None:
        self._path = lock_file.with_name(OWNER_FILE)
        self._record: ProcessRecord | None = None
        self.descriptor = os.open(lock_file, os.O_RDWR | os.O_CREAT, 0o600)
        try:
            self.locked = lock_if_supported(self.descriptor)
        except BaseException:
            os.close(self.descriptor)
            raise

    def claim(self) -> None:
        """Create the owner record. Raises `DirectoryOwned`, `OSError`."""
        record = ProcessRecord.create(self._path.parent, locked=self.locked)
        try:
            _claim(self._path, record)
        except OSError as error:
            # A store on a full local disk must still open, so that its user can delete from it.
            if not (error.errno in {errno.ENOSPC, errno.EDQUOT} and record.local and record.locked):
                raise
        else:
            self._record = record

    def hand_over(self, pid: int) -> None:
        """Make a child that has inherited `descriptor` the owner. It must call `disown` when it exits."""
        if self._record is not None:
            record = ProcessRecord.create(self._path.parent, locked=self.locked, pid=pid)
            write_atomically(self._path, record.encode(), durable=not record.local)
            self._record = None

    def close(self) -> None:
        """Remove the owner record, unless it was taken over or this is a forked child, and unlock. Idempotent."""
        record, self._record = self._record, None
        if record is not None and record.pid == os.getpid():
            disown(self._path.parent, record)
        if self.descriptor >= 0:
            os.close(self.descriptor)
            self.descriptor = -1


def disown(directory: Path, record: ProcessRecord) -> None:
    """Remove a directory's owner record if it is still ``record``."""
    with suppress(OSError):
        if ProcessRecord.read(directory / OWNER_FILE) == record:
            (directory / OWNER_FILE).unlink()


def stale_record(path: Path, *, lock_is_free: bool) -> ProcessRecord | None:
    """Return the record of a dead owner, or None if there is no record. Raises `DirectoryOwned`, `OSError`."""
    owner = ProcessRecord.read(path)
    if owner is not None and (liveness := owner.liveness(path.parent, lock_is_free=lock_is_free)) is not Liveness.DEAD:
        raise DirectoryOwned(owner, liveness)
    return owner


def _claim(path: Path, record: ProcessRecord) -> None:
    for _ in range(CLAIM_ATTEMPTS):
        if (stale := stale_record(path, lock_is_free=record.locked)) is None:
            with suppress(FileExistsError):
                _create_exclusively(path, record)
                return
            continue
        digest = hashlib.sha256(path.name.encode() + stale.encode()).hexdigest()[:16]
        takeover = path.with_name(f"{OWNER_FILE}.after-{digest}")
        _claim(takeover, record)
        if ProcessRecord.read(path) == stale:
            takeover.replace(path)
            return
        takeover.unlink()
    raise DirectoryOwned(ProcessRecord(), Liveness.UNKNOWN)  # it exists, but this host has cached its absence


def _create_exclusively(path: Path, record: ProcessRecord) -> None:
    """Link a complete file into place, so that no reader sees it empty. Raises `FileExistsError`."""
    draft = path.with_name(f"{OWNER_FILE}.new-{record.nonce}")
    try:
        _write_new(draft, record)
        try:
            os.link(draft, path)
        except FileExistsError:
            if ProcessRecord.read(path) != record:  # NFS may fail the retransmission of a link that succeeded
                raise
        except OSError:  # no hard links
            _write_new(path, record)
    finally:
        draft.unlink(missing_ok=True)


def _write_new(path: Path, record: ProcessRecord) -> None:
    with path.open("xb") as file:
        file.write(record.encode())
        if not record.local:
            file.flush()
            flush(file.fileno())

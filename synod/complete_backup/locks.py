"""Mutual exclusion of backups and pruning at one location, with nothing but files.

A process writes ``locks/KIND-TOKEN`` and then lists the others, so of two that overlap, at least one sees the other.
Pruning gives up if it sees any; a backup waits while it sees pruning. The holder rewrites its file periodically, and
one that is `STALE_S` older than the observer's own is of a dead process. Both times come from the storage's clock.

The file needs no content, so pruning can write it on a full volume. Its token begins with the holder's kernel and
process id. A repeat on the same machine thus sees at once that the holder was killed, and need not wait.
"""

from __future__ import annotations

import hashlib
import os
import re
import secrets
import threading
from contextlib import suppress
from time import sleep
from typing import Final, Literal, Self

from replica.ownership.process import current_kernel
from replica.system.platforms import now
from synod.filestore.errors import ContentError
from synod.metadata.transfer.backup.repository import BackupError, Repository

REFRESH_S: Final = 30.0
STALE_S: Final = 600.0
POLL_S: Final = 1.0

_LOCK: Final = re.compile(r"(backup|prune)-[0-9a-f]{32}")


class RepositoryLock:
    """The lock of one backup or pruning, as a context manager. Methods raise `ContentError`."""

    def __init__(self, repository: Repository, kind: Literal["backup", "prune"]) -> None:
        self._repository, self._directory = repository, repository.directory("locks")
        self._name = f"{kind}-{_process_space() or secrets.token_hex(6)}{os.getpid():08x}{secrets.token_hex(6)}"
        self._written_at = 0.0
        self._released = threading.Event()
        self._refresher = threading.Thread(target=self._refresh, name="synod-backup-lock", daemon=True)

    def __enter__(self) -> Self:
        self._written_at = now()
        self._write()
        self._refresher.start()
        return self

    def __exit__(self, *_exc_info: object) -> None:
        self._released.set()
        self._refresher.join()
        with suppress(ContentError, OSError):  # it becomes stale
            self._directory.remove([self._name])

    def others(self) -> list[str]:
        """Return the kinds of the other live locks, and remove the stale ones."""
        files = {name: file for name, file in self._directory.files().items() if _LOCK.fullmatch(name)}
        if (own := files.pop(self._name, None)) is None:
            raise BackupError(f"the lock {self._name} has disappeared from {self._directory.location}; try again")
        stale = [name for name, file in files.items() if own.time_ms - file.time_ms > 1000 * STALE_S or _is_dead(name)]
        self._directory.remove(stale)
        return [name.partition("-")[0] for name in files if name not in stale]

    def wait_for_pruning(self) -> None:
        """Return when no pruning runs. None starts while this lock is held."""
        while "prune" in self.others():
            self.check()  # otherwise its time stands still, and the other lock never becomes stale
            sleep(POLL_S)

    def check(self) -> None:
        """Raise unless every other process has certainly respected this lock so far."""
        if not self._is_fresh():
            raise BackupError(f"the lock in {self._directory.location} could not be renewed in time; try again")

    def _is_fresh(self) -> bool:
        return now() - self._written_at < STALE_S / 2

    def _refresh(self) -> None:
        while not self._released.wait(REFRESH_S) and self._is_fresh():
            with suppress(ContentError, OSError):
                began = now()
                self._write()
                if self._is_fresh():  # a lock that has lapsed stays lost
                    self._written_at = began

    def _write(self) -> None:
        self._repository.touch(f"locks/{self._name}")


def _process_space() -> str:
    """Return 12 digits that are equal only where process ids mean the same; an empty string if that is unknown."""
    kernel = current_kernel()
    if not (kernel.boot_id and kernel.pid_namespace):
        return ""
    return hashlib.sha256(f"{kernel.boot_id} {kernel.pid_namespace}".encode()).hexdigest()[:12]


def _is_dead(name: str) -> bool:
    token = name.partition("-")[2]
    if token[:12] != _process_space():
        return False
    try:
        os.kill(int(token[12:20], 16), 0)
    except (PermissionError, OverflowError):
        return False
    except ProcessLookupError:
        return True
    return False

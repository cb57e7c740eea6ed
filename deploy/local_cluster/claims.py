"""Claims on temporary clusters, by which those of a process that died can be found and removed.

A claim is a file in ``$SYNOD_HOME/claims`` with the cluster's layout. Its owner holds a lock on it, which the kernel
releases however the owner ends. So a claim that can be locked is abandoned, and a cluster without a claim, such as one
from ``synod cluster up``, is never touched.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Final

import msgspec

from deploy.configuration.layout import ClusterLayout
from replica.files.atomic_files import (
    AtomicFile,
    write_locked,
)
from replica.files.file_locks import lock
from replica.system.platforms import home

ENGINE_VARIABLES: Final = ("DOCKER_HOST", "DOCKER_CONTEXT")


class ClaimRecord(msgspec.Struct, frozen=True, kw_only=True):
    """Contents of a claim. The layout is a copy, for the case that the cluster's directory is deleted."""

    directory: str
    layout: ClusterLayout
    engine: list[str]
    """The values of `ENGINE_VARIABLES`: the cluster's containers can be found only under the same ones."""


class Claim:
    """This process's claim on a cluster. Raises `OSError` if it cannot be written."""

    def __init__(self, directory: Path, layout: ClusterLayout) -> None:
        self._directory = directory.absolute()
        self._path = _claims() / f"{layout.cluster}.json"
        self._path.parent.mkdir(parents=True, exist_ok=True)
        self._descriptor = -1
        self.update(layout)

    def update(self, layout: ClusterLayout) -> None:
        """Record the current layout. The file is locked before it gets its name, so it never looks abandoned."""
        record = ClaimRecord(directory=str(self._directory), layout=layout, engine=_engine())
        descriptor = write_locked(AtomicFile(self._path), msgspec.json.encode(record))
        previous, self._descriptor = self._descriptor, descriptor
        if previous >= 0:
            os.close(previous)

    def release(self) -> None:
        """Delete the claim, once nothing of the cluster is left."""
        self._path.unlink(missing_ok=True)
        os.close(self._descriptor)


def abandoned_claims() -> Iterator[tuple[Path, ClaimRecord]]:
    """Yield the claims whose owner has died, each locked until the next. Delete the file when its cluster is gone."""
    for path in sorted(_claims().glob("*.json")):
        with _lock_if_abandoned(path) as file:
            try:
                record = None if file is None else msgspec.json.decode(file.read(), type=ClaimRecord)
            except msgspec.DecodeError:  # cut short by a power failure, or from another release
                continue
            if record is not None and (record.layout.driver != "docker" or record.engine == _engine()):
                yield path, record


def drop_abandoned_claim(cluster: str) -> None:
    """Delete the claim on a cluster if its owner has died: a user who starts the cluster again keeps it."""
    path = _claims() / f"{cluster}.json"
    with _lock_if_abandoned(path) as file, suppress(OSError):
        if file is not None:
            path.unlink()


@contextmanager
def _lock_if_abandoned(path: Path) -> Iterator[BinaryIO | None]:
    try:
        file = path.open("r+b")
    except OSError:
        yield None
        return
    with file:
        try:
            lock(file.fileno())
            abandoned = os.path.samestat(os.fstat(file.fileno()), path.stat())  # else the owner has just replaced it
        except OSError:
            abandoned = False
        yield file if abandoned else None


def _claims() -> Path:
    """Return this machine's claims directory; a home directory may be shared between machines."""
    return home() / "claims" / socket.gethostname()


def _engine() -> list[str]:
    return [os.environ.get(name, "") for name in ENGINE_VARIABLES]

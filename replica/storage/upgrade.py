"""Durable state of an upgrade: the operator's holds on the feature level, and the lockout of earlier releases.

A hold is an empty file ``HOLD-<level>-<id>`` in the data directory, which earlier releases ignore. So it can be placed
while one of them runs, and survives a downgrade. Releasing it leaves the tombstone ``RELEASED-<level>-<id>``. Replicas
merge these names by union (an observed-remove set), so a release never cancels a hold that it has not seen.

The lockout raises the directory's format. It excludes changes to the holds, also those of other processes: a hold
either prevents the lockout, or its caller learns that it came too late. All functions block, and raise `OSError` or
`StorageError`.
"""

from __future__ import annotations

import contextlib
import os
import re
import secrets
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Annotated, Final

import msgspec

from replica.files.file_locks import lock_if_supported

from .data_directory import COMPATIBLE_FORMAT, DataDirectory, Identity, read_identity, upgrade_format
from .disk.files import FILE_MODE, sync_directory

LEVEL_OF_FORMAT: Final[Mapping[int, int]] = {6: 2, 7: 3, 8: 4, 9: 5, 10: 6, 11: 7, 12: 8, 13: 9, 14: 10}
"""The feature level that every release which opens a format supports."""

_NAME: Final = re.compile(r"(HOLD|RELEASED)-([1-9][0-9]{0,2})-([0-9a-f]{16})")


class Hold(msgspec.Struct, frozen=True, array_like=True):
    """One request of the operator to keep the feature level from rising above ``level``."""

    level: Annotated[int, msgspec.Meta(ge=1, le=999)]
    id: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{16}\Z")]


class Holds(msgspec.Struct, frozen=True):
    """The holds that are in force, and those that were released."""

    active: frozenset[Hold] = frozenset()
    released: frozenset[Hold] = frozenset()

    @classmethod
    def at(cls, level: int) -> Holds:
        """Return one new hold."""
        return cls(frozenset({Hold(level, secrets.token_hex(8))}))

    @property
    def level(self) -> int:
        """The level at which the cluster is held, or 0 if it is not."""
        return min((hold.level for hold in self.active), default=0)

    def merge(self, other: Holds, cluster_level: int = 0) -> Holds:
        """Return the union, without the holds that ``cluster_level`` has passed."""
        released = frozenset(hold for hold in self.released | other.released if hold.level >= cluster_level)
        return Holds(frozenset(h for h in self.active | other.active if h.level >= cluster_level) - released, released)


def advertised_level(identity: Identity) -> int:
    """Return the feature level that a replica of this release advertises on a data directory."""
    return LEVEL_OF_FORMAT[max(identity.format, COMPATIBLE_FORMAT)]


def read_holds(path: Path) -> Holds:
    """Return the holds in the data directory ``path``."""
    holds: dict[str, set[Hold]] = {"HOLD": set(), "RELEASED": set()}
    for entry in path.iterdir():
        if match := _NAME.fullmatch(entry.name):
            holds[match[1]].add(Hold(int(match[2]), match[3]))
    return Holds(frozenset(holds["HOLD"] - holds["RELEASED"]), frozenset(holds["RELEASED"]))


def merge_holds(path: Path, holds: Holds, cluster_level: int = 0) -> Holds:
    """Durably merge ``holds`` into the data directory, whose replica may be running, and return the result."""
    read_identity(path)  # rejects any other directory
    with _exclusive(path):
        merged = read_holds(path).merge(holds, cluster_level)
        present = {entry.name for entry in path.iterdir() if _NAME.fullmatch(entry.name)}
        wanted = {f"HOLD-{hold.level}-{hold.id}" for hold in merged.active}
        wanted |= {f"RELEASED-{hold.level}-{hold.id}" for hold in merged.released}
        for name in wanted - present:
            (path / name).touch(FILE_MODE)
        if wanted - present or holds.active:  # an earlier attempt may have created the file, and failed to sync
            sync_directory(path)
        for name in present - wanted:
            (path / name).unlink()
        return merged


def lock_out_below(directory: DataDirectory, level: int, cluster_level: int) -> None:
    """Durably make the releases below ``level`` refuse the directory, unless a hold prevents that."""
    with _exclusive(directory.path):
        level = min(level, read_holds(directory.path).merge(Holds(), cluster_level).level or level)
        allowed = (version for version, implied in LEVEL_OF_FORMAT.items() if implied <= level)
        upgrade_format(directory, max(allowed, default=COMPATIBLE_FORMAT))


@contextlib.contextmanager
def _exclusive(path: Path) -> Iterator[None]:
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        lock_if_supported(descriptor, wait=True)
        yield
    finally:
        os.close(descriptor)

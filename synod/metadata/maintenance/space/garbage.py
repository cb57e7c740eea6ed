"""The rules that decide, from the records of one file group, which of its files are garbage. No I/O."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import msgspec

from replica.client import KeyValue
from synod.metadata.objects.file_registry import Registration, Release
from synod.metadata.storage.file_paths import UNASSIGNED, FilePath, enclosing_paths, parse_path


class Garbage(NamedTuple):
    """A file or directory that no artifact needs."""

    path: FilePath
    since_ms: int
    registration: Registration | None = None
    """Without one, it stands for everything at the path."""
    unregistered: bool = False
    """No artifact has ever had it."""

    @property
    def indexed(self) -> bool:
        """True if the reference keys alone prove that it is garbage."""
        return self.registration is not None and self.registration.indexed

    @property
    def store(self) -> str:
        """The id of the store that wrote it; empty if that is unknown."""
        if self.path.store and not self.path.store.endswith(UNASSIGNED):
            return self.path.store
        return self.registration.store if self.registration else ""

    def lies_below(self, directories: set[str]) -> bool:
        """Return True if one of these paths in the root holds its group."""
        return not directories.isdisjoint(enclosing_paths(self.path.directory))


class FileGroup:
    """The records of one file group at a revision, by path within the group."""

    def __init__(self, group: bytes, registrations: list[KeyValue], releases: list[KeyValue]) -> None:
        self.id = group
        self.references: set[str] = set()
        self._registrations: dict[str, tuple[FilePath, Registration]] = {}
        self._releases: dict[str, tuple[FilePath, int]] = {}
        for item in registrations:
            registration = msgspec.msgpack.decode(item.value, type=Registration)
            if (path := parse_path(registration.uri)) and path.group == group:
                self._registrations[path.inner] = path, registration
        for item in releases:
            self.add_release(msgspec.msgpack.decode(item.value, type=Release))

    def add_release(self, release: Release) -> None:
        """Add a stored release, or one that a dry run assumes."""
        if (path := parse_path(release.uri)) and path.group == self.id:
            self._releases[path.inner] = path, release.time_ms

    @property
    def is_unknown(self) -> bool:
        """True if the store has no record of the group."""
        return not (self.references or self._registrations or self._releases)

    def garbage(self) -> Iterator[Garbage]:
        """Yield what no artifact needs."""
        above_references = {above for inner in self.references for above in enclosing_paths(inner)}

        def is_needed(path: FilePath) -> bool:
            if path.kind != "mlflow":
                return bool(self.references)
            return path.inner in above_references or not self.references.isdisjoint(enclosing_paths(path.inner))

        for path, registration in self._registrations.values():
            if is_needed(path):
                continue
            if releases := [self._releases[above] for above in enclosing_paths(path.inner) if above in self._releases]:
                # Only the registration says where Synod wrote it: a release may name a user's copy.
                yield Garbage(path, releases[-1][1], registration)
            else:
                # MLflow's uploads are registered before they begin, and all others together with their artifact.
                yield Garbage(path, registration.time_ms, registration, unregistered=path.kind == "mlflow")
        registered = self._above_registrations(set())
        for path, time_ms in self._releases.values():
            if path.inner not in registered and not is_needed(path):
                yield Garbage(path, time_ms)

    def spent_releases(self, removed: set[str]) -> list[FilePath]:
        """Return the releases that have nothing left once these paths are removed."""
        spent = removed | (self._above_registrations(set()) - self._above_registrations(removed))
        return [path for inner, (path, _) in self._releases.items() if inner in spent]

    def _above_registrations(self, without: set[str]) -> set[str]:
        return {above for inner in self._registrations.keys() - without for above in enclosing_paths(inner)}

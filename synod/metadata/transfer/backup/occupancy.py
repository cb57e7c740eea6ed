"""What the artifacts of a store say about the directories into which a restore would put files.

Versions share directories with runs and with one another, and uploads change those. A backup and a store may therefore
disagree about a directory, and a file of one must not end up in an artifact of the other.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress

from synod.filestore.errors import ContentError
from synod.metadata.assets.file_tree import is_within
from synod.metadata.assets.stored_files import StorageOptions, list_stored_files
from synod.metadata.backend import Backend
from synod.metadata.model import FILE_TYPE, Artifact
from synod.metadata.objects.file_registry import lists_files
from synod.metadata.storage.file_access import path_in
from synod.metadata.storage.file_paths import enclosing_paths, parse_path
from synod.metadata.storage.keys import trailing_id


class Occupants:
    """The files that the artifacts in one file group have. Paths are those in the root."""

    def __init__(self, artifacts: Sequence[Artifact], root: str, options: StorageOptions) -> None:
        """Read the manifests. Blocks."""
        self._digests: dict[str, str] = {}
        self._directories: dict[str, str] = {}
        """The label of an artifact for each directory that a manifest describes completely."""
        for artifact in artifacts:
            if not (path := path_in(root, artifact.uri)):
                continue
            if lists_files(artifact):
                with suppress(ContentError, OSError):  # the restore may bring a lost manifest back
                    files = [file for file in list_stored_files(artifact, options) if not file.is_manifest]
                    self._digests |= {f"{path}/{file.name}".removesuffix("/"): file.digest for file in files}
                    self._directories[path] = artifact.label
            elif artifact.type == FILE_TYPE and artifact.digest:
                self._digests[path] = artifact.digest

    def __contains__(self, path: str) -> bool:
        """Return True if an artifact has a file at a path."""
        return path in self._digests

    def extended_by(self, path: str) -> str | None:
        """Return the label of an artifact whose directory would gain a file that its manifest lacks."""
        if path in self._digests:
            return None
        return next(filter(None, map(self._directories.get, enclosing_paths(path))), None)

    def agree_with(self, top: str, digests: Mapping[str, str]) -> bool:
        """Return True if a file or directory can have exactly these files, and no artifact changes by that."""
        if any(self._digests.get(path, digest) != digest or self.extended_by(path) for path, digest in digests.items()):
            return False
        return top in digests or all(path in digests for path in self._digests if is_within(path, top))


class Occupancy:
    """Reads the `Occupants` of each file group once."""

    def __init__(self, backend: Backend, root: str, options: StorageOptions) -> None:
        self._backend, self._root, self._options = backend, root, options
        self._nothing = Occupants((), root, options)
        self._groups: dict[bytes, Occupants] = {}
        self._locks: defaultdict[bytes, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def read(self, path: str) -> Occupants:
        """Return the occupants of the group that holds a path in the root."""
        if (found := parse_path(f"/{path}")) is None:
            return self._nothing
        db, group = self._backend.db, found.group
        async with self._locks[group]:
            if group not in self._groups:
                revision, occupants = db.newest_revision, self._nothing
                if references := await db.read_prefix(db.keys.references_of(group), revision, keys_only=True):
                    ids = [trailing_id(item.key) for item in references]
                    artifacts = await self._backend.assets.artifacts(ids, revision)
                    occupants = await asyncio.to_thread(Occupants, artifacts, self._root, self._options)
                self._groups[group] = occupants
        return self._groups[group]

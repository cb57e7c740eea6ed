"""Which paths of the artifact root a caller may use. Metadata stores under different key prefixes can share a root.

A caller with rights to all keys may use all of it. Any other is confined to its store's files:

- Under ``stores/``, the directories that are named after its key prefix. No metadata that it writes changes that.
- Elsewhere, the directory of one of its runs or logged models and, for reading, an upload of an earlier release. Their
  names cannot be guessed, and the directories above them cannot be listed. But only the caller's own metadata says
  whose they are, so in a root that is declared shared it gets none of them.

Its pinned copies are read-only here for every caller; see `synod.console.artifacts.pinned`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from replica.client.errors import PermissionDenied
from replica.kv.auth.records import ALL_KEYS, FULL_RIGHTS
from replica.kv.operations import prefix_end
from synod.console.artifacts.root import ArtifactRoot
from synod.console.artifacts.tree import FileTree
from synod.console.auth.rights import request_rights
from synod.filestore.sources import Source
from synod.metadata.backend import Backend
from synod.metadata.model import LOGGED_MODEL_TYPE, Artifact, Execution
from synod.metadata.model.errors import NotFound
from synod.metadata.model.identifiers import external_id_of, padded_native_id
from synod.metadata.runs.lifecycle.experiments import read_artifact_uri
from synod.metadata.storage.file_access import ForeignFileFinder, NamedFiles, StoreAccess
from synod.metadata.storage.file_paths import STORES, is_pinned, parse_path, pinned_directory, prefix_tag
from synod.metadata.storage.file_paths import confined_directory as confined_directory  # noqa: PLC0414
from synod.metadata.uploads.locations import served_uri, to_proxied


async def removable_locations(root: ArtifactRoot, prefix: str) -> Callable[[str], bool]:
    """Return a test of the locations in which the current request may remove the files of deleted objects."""
    start = "" if (await request_rights()).writable == ALL_KEYS else f"{STORES}/{prefix_tag(prefix)}"
    return lambda location: (path := root.path_of(location)) is not None and path.startswith(start)


class ArtifactScope:
    """The part of the root that the current request may use, as of a revision. Paths must be in normal form."""

    def __init__(self, root: ArtifactRoot, backend: Backend, revision: int) -> None:
        self._root, self._backend, self._revision = root, backend, revision
        self._prefix = backend.keys.prefix.decode()
        self._own = f"{STORES}/{prefix_tag(self._prefix)}"
        self._directories: dict[str, str | None] = {}

    async def require(self, path: str, *, write: bool = False) -> None:
        """Raise `PermissionDenied` unless the caller may read, or write, everything at and below a path."""
        if not await self.allows(path, write=write):
            verb, subject = "write" if write else "read", (await request_rights()).subject
            raise PermissionDenied(f"{path or '/'!r} is not among the artifacts that {subject} may {verb}")

    async def allows(self, path: str, *, write: bool = False) -> bool:
        """Return True if the caller may read, or write, everything at and below a path."""
        if write and is_pinned(f"/{path}"):
            return False
        rights, first = await request_rights(), self._prefix.encode()
        keys = rights.writable if write else rights.readable
        return keys == ALL_KEYS or (keys.covers(first, prefix_end(first)) and await self._owns(path, write=write))

    async def allows_sharing(self, path: str, known_revision: int = 0) -> bool:
        """Like `allows`, for files that all readers of the store will get. An administrator's rights add nothing."""
        if not await self.allows(path):
            return False
        rights = await request_rights()
        if rights.readable != ALL_KEYS or rights == FULL_RIGHTS:  # confined already; or there is no authentication
            return True
        root, access = self._root.uri, StoreAccess(self._prefix)
        file = Source(root).child(path)
        if not await asyncio.to_thread(access.may_read, file, root):
            return False
        finder = ForeignFileFinder(self._backend.db, access, known_revision=known_revision)
        return not await finder.find([NamedFiles(file.uri, root, [file])])

    def is_hidden_from_team(self, path: str) -> bool:
        """Return True if the root is shared, and only administrators can reach a path."""
        return self._root.shared and not path.startswith(self._own)

    async def confine(self, tree: FileTree) -> FileTree:
        """Return a tree without the locations that the caller may not read."""
        if (await request_rights()).readable == ALL_KEYS:
            return tree
        return tree.without({path for path in tree.locations() if not await self._owns(path, write=False)})

    async def _owns(self, path: str, *, write: bool) -> bool:
        if f"{path}/".startswith(pinned_directory(self._prefix)):
            return not write
        if self._root.shared or path.partition("/")[0].casefold() == STORES:  # some file systems ignore case
            return path.startswith(self._own)
        group = parse_path(f"/{path}")
        if group is None or group.kind == "upload":
            return False
        if group.kind == "legacy":
            return not write
        if padded_native_id(group.name) is not None:
            return False  # every store has the same native ids
        if group.name not in self._directories:
            self._directories[group.name] = await self._directory_of(group.name)
        return self._directories[group.name] == group.root[1:] + group.directory

    async def _directory_of(self, identity: str) -> str | None:
        """Return the directory of the store's run or logged model with this id, if there is one."""
        try:
            owner = await self._backend.reader.by_external_id(external_id_of(identity), at=self._revision)
        except NotFound:
            return None
        if isinstance(owner, Execution) and owner.external_id == identity:
            return self._root.path_of(to_proxied(await read_artifact_uri(self._backend, owner, self._revision)))
        return (
            self._root.path_of(served_uri(owner))
            if isinstance(owner, Artifact) and owner.type == LOGGED_MODEL_TYPE
            else None
        )

"""The files of a run or an artifact as one directory tree.

MLflow's client uploads into the run's artifact directory. `Run.log_artifact` stores each file or directory under its
digest instead, and the tree mounts it at its logged name. Only what lies inside the artifact root is part of a tree:
an artifact's URI is text that any writer can set.
"""

from __future__ import annotations

import asyncio
import copy
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from replica.client import KeyValue
from replica.console.artifacts.root import ArtifactRoot, Entry, check_path, join
from replica.metadata import Artifact
from replica.metadata.backend import Backend
from replica.metadata.model import FILE_TYPE
from replica.metadata.storage.keys import EdgeCode, trailing_id, type_range
from replica.metadata.storage.listing_cache import ListingCache, written_objects


class Mount(NamedTuple):
    """A logged file or directory. Of several with one name, the greatest hides the others."""

    name: str
    created: tuple[int, int]
    """The time and the revision."""
    uri: str
    path: str | None
    """In the artifact root; None if it lies outside."""


class FileTree:
    """A directory of the artifact root, with logged files mounted into it. `entries` and `locate` block.

    Args:
        root: the artifact root.
        directory_uri: the run's artifact URI; empty if there is none.
        files: the logged files and directories, by name.
    """

    def __init__(self, root: ArtifactRoot, directory_uri: str, files: Mapping[str, Mount]) -> None:
        self.root = root
        self._directory = root.path_of(directory_uri) if directory_uri else None
        self._mounts: dict[str, str] = {}
        self.outside: list[str] = [directory_uri] if directory_uri and self._directory is None else []
        """The URIs that the tree leaves out, because they are not inside the root."""
        for name, file in files.items():
            if (path := file.path) is None:
                self.outside.append(file.uri)
            elif self._directory is None or path != join(self._directory, name):
                self._mounts[name] = path

    @classmethod
    def of_artifact(cls, root: ArtifactRoot, artifact: Artifact) -> FileTree:
        """Return the tree of a model, a data set or a logged file. Blocks."""
        path = root.path_of(artifact.uri)
        entry = None if path is None else root.stat(path)
        if entry is None or entry.is_directory:
            return cls(root, artifact.uri, {})
        return cls(root, "", {entry.name: _to_mount(root, artifact)})

    def locations(self) -> list[str]:
        """Return the paths in the root that the tree consists of."""
        return [*self._mounts.values(), *(() if self._directory is None else [self._directory])]

    def without(self, locations: set[str]) -> FileTree:
        """Return a copy that treats some of its `locations` as outside the root."""
        tree = copy.copy(self)
        tree._leave_out(locations)
        return tree

    def _leave_out(self, locations: set[str]) -> None:
        self._mounts = {name: path for name, path in self._mounts.items() if path not in locations}
        self._directory = None if self._directory in locations else self._directory
        self.outside = [*self.outside, *map(self.root.uri_of, sorted(locations))]

    def entries(self, path: str = "") -> list[Entry]:
        """List a directory of the tree, by name; empty if it is a file or missing."""
        path = check_path(path)
        entries: dict[str, Entry] = {}
        prefix = f"{path}/" if path else ""
        for name, target in self._mounts.items():
            if name.startswith(prefix):
                child, nested, _ = name.removeprefix(prefix).partition("/")
                if (entry := Entry(child, None) if nested else self.root.stat(target)) is not None:
                    entries[child] = Entry(child, entry.size)
        for candidate in reversed(self._candidates(path)):
            entries.update((entry.name, entry) for entry in self.root.entries(candidate))
        return [entries[name] for name in sorted(entries)]

    def locate(self, path: str) -> str | None:
        """Return the path in the root of a file of the tree, or None if there is no such file."""
        for candidate in self._candidates(check_path(path)):
            if (entry := self.root.stat(candidate)) is not None and not entry.is_directory:
                return candidate
        return None

    def _candidates(self, path: str) -> list[str]:
        """Return the paths in the root that may hold a path of the tree; an earlier one hides a later one."""
        names = path.split("/")
        mounted = [
            join(target, *names[depth:])
            for depth in range(len(names), 0, -1)
            if (target := self._mounts.get("/".join(names[:depth]))) is not None
        ]
        return mounted if self._directory is None else [join(self._directory, path), *mounted]


class RunTrees:
    """Builds the trees of runs from a cache of their logged files, which all connections of a console share."""

    def __init__(self, root: ArtifactRoot) -> None:
        self.root = root
        self._files = ListingCache[Mount | None]()
        self._recent: tuple[Mapping[int, Mount | None], str, FileTree] | None = None
        """The last tree and its inputs. Without it, downloading n files would build n trees of n."""

    async def read(self, backend: Backend, run: int, directory_uri: str, revision: int) -> FileTree:
        """Return the files of a run with an artifact URI, whichever API logged them."""
        typedef = await backend.types.find_type("artifact", FILE_TYPE, revision)
        files = (
            await self._files.read(_FileListing(backend, self.root, run, typedef.number), revision) if typedef else {}
        )
        if (recent := self._recent) is not None and recent[0] is files and recent[1] == directory_uri:
            return recent[2]
        mounts = {file.name: file for file in sorted(filter(None, files.values()), key=lambda file: file[:2])}
        tree = await asyncio.to_thread(FileTree, self.root, directory_uri, mounts)
        self._recent = files, directory_uri, tree
        return tree


class _FileListing:
    """The `Listing` of one run's logged files. A staged output has no entry yet."""

    def __init__(self, backend: Backend, root: ArtifactRoot, run: int, file_type: int) -> None:
        self.db, self._reader, self._root = backend.db, backend.reader, root
        self.bounds = type_range(backend.keys.edges_of(run, EdgeCode.OUTPUTS), file_type)

    def id_of(self, item: KeyValue) -> int:
        return trailing_id(item.key)

    async def load(self, ids: Sequence[int], revision: int) -> list[Mount | None]:
        files = await self._reader.read_stored(ids, revision)
        return await asyncio.to_thread(
            lambda: [_to_mount(self._root, file) if isinstance(file, Artifact) else None for file in files]
        )

    async def outdated(self, entries: Mapping[int, Mount | None], since: int, revision: int) -> set[int]:
        return await written_objects(self.db, entries, since, revision)


def _to_mount(root: ArtifactRoot, file: Artifact) -> Mount:
    return Mount(file.name or "", (file.create_time_ms, file.created), file.uri, root.path_of(file.uri))

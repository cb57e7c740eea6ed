"""The files of a run or an artifact as one directory tree.

The run's artifact directory is the lowest layer, and each logged file or directory is mounted at its name, by the rule
of `synod.metadata.assets.file_tree`. Only what lies inside the artifact root is part of a tree: an artifact's URI is
text that any writer can set.
"""

from __future__ import annotations

import asyncio
import copy
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from cachetools import LRUCache

from replica.client import KeyValue
from replica.client.errors import Compacted
from replica.kv.operations import prefix_end
from synod.console.artifacts.root import ArtifactRoot, Entry, check_path, join
from synod.metadata import Artifact
from synod.metadata.assets.file_tree import (
    LOWEST,
    Layer,
    is_within,
    overlap,
    relative_name,
    stack_layers,
    to_layer,
    visible_layers,
)
from synod.metadata.backend import Backend
from synod.metadata.model import FILE_TYPE
from synod.metadata.runs.lifecycle.run_directories import RunDirectory
from synod.metadata.storage.file_paths import enclosing_paths
from synod.metadata.storage.keys import EdgeCode, trailing_id, type_range
from synod.metadata.storage.listing_cache import ListingCache, written_keys, written_objects

PLAIN_RUNS_MAX: Final = 1000
RECENT_TREES_MAX: Final = 16


class Mount(NamedTuple):
    """A logged file or directory."""

    layer: Layer
    path: str | None
    """In the artifact root; None if it lies outside."""


class FileTree:
    """A directory of the artifact root, with logged files mounted into it. The methods that read files block.

    Args:
        root: the artifact root.
        directory_uri: the lowest layer; empty if there is none.
        files: the logged files and directories.
    """

    def __init__(self, root: ArtifactRoot, directory_uri: str, files: Sequence[Mount] = ()) -> None:
        self.root = root
        self.directory = root.path_of(directory_uri) if directory_uri else None
        mounts = dict(files)
        paths = dict(zip(stack_layers(list(mounts)), mounts.values(), strict=True))
        self.logged = [Mount(layer, paths[layer]) for layer in visible_layers(paths)]
        """The visible ones, the latest first."""
        self.outside = [directory_uri] if directory_uri and self.directory is None else []
        """The URIs that the tree leaves out, because they are not inside the root."""
        self.outside += [layer.uri for layer, path in self.logged if path is None and layer.uri]
        self._elsewhere = {layer.name for layer, path in self.logged if path is None and layer.uri}
        # A file in the directory needs a mount only to lie on top of another one.
        moved = {layer.name for layer, path in self.logged if path is not None and not self.is_in_place(layer, path)}
        self._mounts: dict[str, dict[Layer, str]] = {}
        for layer, path in self.logged if moved else ():
            if path is not None and not moved.isdisjoint(enclosing_paths(layer.name)):
                self._mounts.setdefault(layer.name, {})[layer] = path

    @classmethod
    def of_artifact(cls, root: ArtifactRoot, artifact: Artifact) -> FileTree:
        """Return the tree of a model, a data set or a logged file. Blocks."""
        path = root.path_of(artifact.uri)
        entry = None if path is None else root.stat(path)
        if entry is None or entry.is_directory:
            return cls(root, artifact.uri)
        return cls(root, "", [Mount(Layer(entry.name, (0, 0), artifact.uri.removesuffix("/")), path)])

    @property
    def is_plain(self) -> bool:
        """True if the tree is just its directory."""
        return self.directory is not None and not (self._mounts or self._elsewhere)

    def is_in_place(self, layer: Layer, path: str | None) -> bool:
        """Return True if a logged file lies at its name in the directory."""
        return self.directory is not None and path == join(self.directory, layer.name)

    def logged_at(self, path: str) -> list[Mount]:
        """Return the logged files that are, hold or lie below a path."""
        return [mount for mount in self.logged if mount.layer.uri and overlap(mount.layer.name, path)]

    def locations(self) -> list[str]:
        """Return the paths in the root that the tree consists of."""
        mounted = (path for mounts in self._mounts.values() for path in mounts.values())
        return [*mounted, *(() if self.directory is None else [self.directory])]

    def without(self, locations: set[str]) -> FileTree:
        """Return a copy that treats some of its `locations` as outside the root."""
        tree = copy.copy(self)
        tree._leave_out(locations)
        return tree

    def _leave_out(self, locations: set[str]) -> None:
        self._mounts = {
            name: kept
            for name, mounts in self._mounts.items()
            if (kept := {layer: path for layer, path in mounts.items() if path not in locations})
        }
        self.directory = None if self.directory in locations else self.directory
        self.outside = [*self.outside, *map(self.root.uri_of, sorted(locations))]

    def entries(self, path: str = "", is_deleted: Callable[[str], bool] = lambda _: False) -> list[Entry]:
        """List a directory of the tree, by name; empty if it is a file or missing.

        ``is_deleted`` tests the names in the lowest layer.
        """
        path = check_path(path)
        entries: dict[str, Entry] = {}
        for order, entry in sorted(self._layered_entries(path), key=lambda pair: pair[0]):
            if order != LOWEST or not is_deleted(entry.name):
                entries[entry.name] = entry
        visible = (entries[name] for name in sorted(entries))
        return [entry for entry in visible if entry.is_directory or join(path, entry.name) not in self._elsewhere]

    def _layered_entries(self, path: str) -> Iterator[tuple[tuple[int, int], Entry]]:
        """Yield the entries that each layer has in a directory, with the layer's order."""
        for order, candidate in self._candidates(path):
            yield from ((order, entry) for entry in self.root.entries(candidate))
        siblings: dict[str, list[tuple[Layer, str]]] = {}
        for name, mounts in self._mounts.items():
            for layer, target in mounts.items() if name != path and is_within(name, path) else ():
                child, nested, _ = relative_name(name, path).partition("/")
                if nested:
                    yield layer.order, Entry(child, None)
                else:
                    parent, _, stored_name = target.rpartition("/")
                    siblings.setdefault(parent, []).append((layer, stored_name))
        for parent, files in siblings.items():  # one listing instead of a request for each file
            stored = self.root.entries(parent) if len(files) > 1 else [self.root.stat(join(parent, files[0][1]))]
            sizes = dict(entry for entry in stored if entry is not None)
            for layer, name in files:
                if name in sizes:
                    yield layer.order, Entry(layer.name.rpartition("/")[2], sizes[name])

    def locate(self, path: str) -> str | None:
        """Return the path in the root of a file of the tree, or None if there is no such file."""
        path = check_path(path)
        for _, candidate in [] if path in self._elsewhere else self._candidates(path):
            if (entry := self.root.stat(candidate)) is not None:
                return None if entry.is_directory else candidate
        return None

    def _candidates(self, path: str) -> list[tuple[tuple[int, int], str]]:
        """Return the paths in the root that may hold a path of the tree, with their orders, the latest first."""
        mounts = [mount for above in enclosing_paths(path)[1:] for mount in self._mounts.get(above, {}).items()]
        found = [(layer.order, join(target, relative_name(path, layer.name))) for layer, target in mounts]
        if self.directory is not None and all(layer.uri.endswith("/") for layer, _ in mounts):
            found.append((LOWEST, join(self.directory, path)))
        return sorted(found, reverse=True)


def list_sizes(root: ArtifactRoot, path: str) -> dict[str, int]:
    """Return the sizes of all files at or below a path of the root. A file at the path has an empty name. Blocks."""
    if (top := root.stat(path)) is None or top.size is not None:
        return {} if top is None or top.size is None else {"": top.size}
    sizes, pending = {}, [""]
    while pending:
        directory = pending.pop()
        for name, size in root.entries(join(path, directory)):
            if size is None:
                pending.append(join(directory, name))
            else:
                sizes[join(directory, name)] = size
    return sizes


class RunTrees:
    """Builds the trees of runs from a cache of their logged files, which all connections of a console share."""

    def __init__(self, root: ArtifactRoot) -> None:
        self.root = root
        self._files = ListingCache[Mount | None]()
        self._recent = LRUCache[int, tuple[Mapping[int, Mount | None], str, FileTree]](RECENT_TREES_MAX)
        """The last trees of runs and their inputs. Without it, downloading n files would build n trees of n."""
        self._plain = LRUCache[tuple[str, bytes], int](PLAIN_RUNS_MAX)
        """For the runs whose tree was just their directory, the revision at which it was."""

    async def read(self, backend: Backend, run: int, directory: RunDirectory, revision: int) -> FileTree:
        """Return the files of a run, whichever API logged them."""
        typedef = await backend.types.find_type("artifact", FILE_TYPE, revision)
        files = (
            await self._files.read(_FileListing(backend, self.root, run, typedef.number), revision) if typedef else {}
        )
        uri = directory.uri if directory.is_layer else ""
        if (recent := self._recent.get(run)) is not None and recent[0] is files and recent[1] == uri:
            tree = recent[2]
        else:
            tree = await asyncio.to_thread(FileTree, self.root, uri, list(filter(None, files.values())))
            self._recent[run] = files, uri, tree
        self._plain.pop(key := (backend.db.incarnation, backend.keys.object(run)), None)
        if tree.is_plain:
            self._plain[key] = revision
        return tree

    async def has_no_native_files(self, backend: Backend, run: int, revision: int) -> bool:
        """Return True if a run's tree was plain when it was last read, and no training has logged to it since.

        Unlike `read`, this takes no time in proportion to the run's files, so it can precede each download.
        """
        since = self._plain.get((backend.db.incarnation, backend.keys.object(run)), 0)
        cursors = backend.keys.cursors_of(run)
        if 0 < since <= revision:
            with suppress(Compacted):
                return not await written_keys(backend.db, (cursors, prefix_end(cursors)), since, revision)
        return False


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
    return Mount(to_layer(file), root.path_of(file.uri))

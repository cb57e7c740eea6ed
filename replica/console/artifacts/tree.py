"""The files of a run or an artifact as one directory tree.

MLflow's client uploads into the run's artifact directory. `Run.log_artifact` stores each file or directory under its
digest instead, and the tree mounts it at its logged name. Only what lies inside the artifact root is part of a tree:
an artifact's URI is text that any writer can set.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

from replica.console.artifacts.root import ArtifactRoot, Entry, check_path, join
from replica.metadata import Artifact, Execution
from replica.metadata.mlflow.mapping import run_id_of
from replica.metadata.mlflow.store import MlflowStore


class FileTree:
    """A directory of the artifact root, with logged files mounted into it. `entries` and `locate` block.

    Args:
        root: the artifact root.
        directory_uri: the run's artifact URI; empty if there is none.
        files: the logged files and directories, by name.
    """

    def __init__(self, root: ArtifactRoot, directory_uri: str, files: Mapping[str, Artifact]) -> None:
        self.root = root
        self._directory = root.path_of(directory_uri) if directory_uri else None
        self._mounts: dict[str, str] = {}
        self.outside: list[str] = [directory_uri] if directory_uri and self._directory is None else []
        """The URIs that the tree leaves out, because they are not inside the root."""
        for name, artifact in files.items():
            if (path := root.path_of(artifact.uri)) is None:
                self.outside.append(artifact.uri)
            elif self._directory is None or path != join(self._directory, name):
                self._mounts[name] = path

    @classmethod
    def of_artifact(cls, root: ArtifactRoot, artifact: Artifact) -> FileTree:
        """Return the tree of a model, a data set or a logged file. Blocks."""
        path = root.path_of(artifact.uri)
        entry = None if path is None else root.stat(path)
        if entry is None or entry.is_directory:
            return cls(root, artifact.uri, {})
        return cls(root, "", {entry.name: artifact})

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


async def run_tree(root: ArtifactRoot, store: MlflowStore, run: Execution) -> FileTree:
    """Return the files of a run, whichever API logged them."""
    info, files = await asyncio.gather(store.runs.info(run_id_of(run)), store.metadata.files(run))
    return await asyncio.to_thread(FileTree, root, info.artifact_uri or "", files)

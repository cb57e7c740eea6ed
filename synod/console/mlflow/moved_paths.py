"""Where the files of a logged model or a version lie now. MLflow's client keeps the first URI that it has got.

A logged model's id is in the name of its first directory. Any other directory has a *forwarding*: the retirement key of
its path with a final slash, which is no file's, with the id of the artifact as its value.
"""

from __future__ import annotations

from typing import NamedTuple

from synod.console.artifacts.root import ArtifactRoot, join
from synod.metadata import Artifact
from synod.metadata.assets.file_tree import relative_name
from synod.metadata.backend import Backend
from synod.metadata.model import LOGGED_MODEL_TYPE, MODEL_TYPE, PURGED
from synod.metadata.model.identifiers import external_id_of
from synod.metadata.storage.file_paths import FilePath, enclosing_paths, parse_path
from synod.metadata.storage.transaction import TransactionBuilder


class CurrentPath(NamedTuple):
    """The place in the root that a client's path stands for."""

    path: str
    model: Artifact | None = None
    """The logged model whose directory holds it."""


async def resolve_path(root: ArtifactRoot, backend: Backend, path: str, revision: int) -> CurrentPath:
    """Follow the moves of the artifact that has or had a path. The result is not yet authorized."""
    file = parse_path(f"/{path}")
    if file is None or file.kind == "legacy" or file.is_in_run_directory:
        return CurrentPath(path)
    directories = {_forwarding_key(backend, file, each): each for each in reversed(enclosing_paths(file.inner))}
    if file.kind == "mlflow":
        directories = {backend.keys.external(external_id_of(file.name)): ""} | directories
    for item in filter(None, await backend.db.fetch_all(list(directories), revision)):
        for owner in await backend.assets.artifacts([int(item.value)], revision):
            if top := _find_directory(root, owner):
                current = join(top, relative_name(file.inner, directories[item.key]))
                return CurrentPath(current, owner if owner.type == LOGGED_MODEL_TYPE else None)
    return CurrentPath(path)


def write_forwarding(backend: Backend, txn: TransactionBuilder, uri: str, owner: int) -> None:
    """Let the directory at a URI, or that of the file there, lead to an artifact. A run's paths lead to the run."""
    if (directory := parse_path(uri.rpartition("/")[0])) and not directory.is_in_run_directory:
        txn.put(_forwarding_key(backend, directory, directory.inner), b"%d" % owner)


def _forwarding_key(backend: Backend, group: FilePath, directory: str) -> bytes:
    return backend.keys.retirement(group._replace(inner=f"{directory}/"))


def _find_directory(root: ArtifactRoot, owner: Artifact) -> str | None:
    """Return the path of the directory that holds an artifact's files, if it is one that a move can lead to."""
    path = root.path_of(owner.uri)
    if not path or owner.state == PURGED or (group := parse_path(f"/{path}")) is None or group.is_in_run_directory:
        return None
    if owner.type == LOGGED_MODEL_TYPE:
        return path if group.kind == "mlflow" and not group.inner else None
    if owner.type == MODEL_TYPE and group.kind == "upload":
        return path if owner.uri.endswith("/") else path.rpartition("/")[0]
    return None

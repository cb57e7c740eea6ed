"""Where the files of a logged model or a version lie now. MLflow's client keeps the first URI that it has got.

A logged model's id is in the name of its first directory. Any other directory has a *forwarding*: the retirement key of
its path with a final slash, which is no file's, with the id of the artifact as its value. Until all versions have
followed a logged model, the id is followed by a space and the path of the directory that it has left.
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
    moving: Artifact | None = None
    """The logged model whose move must be finished before the place is changed."""


async def resolve_path(root: ArtifactRoot, backend: Backend, path: str, revision: int) -> CurrentPath:
    """Follow the moves of the artifact that has or had a path. The result is not yet authorized."""
    file = parse_path(f"/{path}")
    if file is None or file.kind == "legacy" or file.is_in_run_directory or parse_path(file.root):
        return CurrentPath(path)
    directories = {_forwarding_key(backend, file, each): each for each in reversed(enclosing_paths(file.inner))}
    if file.kind == "mlflow":
        directories = {backend.keys.external(external_id_of(file.name)): ""} | directories
    for item in filter(None, await backend.db.fetch_all(list(directories), revision)):
        for owner in await backend.assets.artifacts([int(item.value.split()[0])], revision):
            if top := _find_directory(root, owner):
                current = join(top, relative_name(file.inner, directories[item.key]))
                return CurrentPath(current, owner if owner.type == LOGGED_MODEL_TYPE else None)
    return CurrentPath(path)


def write_forwarding(backend: Backend, txn: TransactionBuilder, uri: str, owner: int, origin: str = "") -> None:
    """Let the directory at a URI, or that of the file there, lead to an artifact. A run's paths lead to the run."""
    if (directory := parse_path(uri.rpartition("/")[0])) and not directory.is_in_run_directory:
        txn.put(_forwarding_key(backend, directory, directory.inner), f"{owner} {origin}".removesuffix(" ").encode())


async def has_forwarding(backend: Backend, group: FilePath, revision: int) -> bool:
    """Return True if an artifact has moved out of any directory of a group."""
    return any(item.value for item in await backend.db.read_prefix(backend.keys.retirements_in(group), revision))


async def read_origin(backend: Backend, txn: TransactionBuilder, model: Artifact) -> str:
    """Return the directory that a logged model has left, if versions there have yet to follow it."""
    group = parse_path(model.uri)
    if group is None or external_id_of(group.name) == model.external_id:
        return ""
    item = await txn.get(_forwarding_key(backend, group, ""))
    return item.value.decode().partition(" ")[2] if item else ""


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

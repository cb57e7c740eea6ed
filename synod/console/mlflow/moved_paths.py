"""Where the files of a logged model lie now. MLflow's client keeps the first URI that it has got.

A logged model's id is in the name of its first directory. Any other directory has a *forwarding*: the retirement key of
its path with a final slash, which is no file's, with the model's id as its value. Until all versions have followed
the model, the id is followed by a space and the path of the directory that it has left.
"""

from __future__ import annotations

from typing import NamedTuple

from synod.console.artifacts.root import ArtifactRoot, join
from synod.metadata import Artifact
from synod.metadata.backend import Backend
from synod.metadata.model import LOGGED_MODEL_TYPE, PURGED
from synod.metadata.model.identifiers import external_id_of
from synod.metadata.storage.file_paths import FilePath, parse_path
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.uploads.locations import served_uri


class CurrentPath(NamedTuple):
    """The place in the root that a client's path stands for."""

    path: str
    model: Artifact | None = None
    """The logged model whose directory holds it."""
    moving: Artifact | None = None
    """The logged model whose move must be finished before the place is changed."""


async def resolve_path(root: ArtifactRoot, backend: Backend, path: str, revision: int) -> CurrentPath:
    """Follow the moves of the logged model that has or had a path. The result is not yet authorized."""
    file = parse_path(f"/{path}")
    if file is None or not _is_in_model(file) or parse_path(file.root):
        return CurrentPath(path)
    keys = [backend.keys.external(external_id_of(file.name)), _forwarding_key(backend, file)]
    for item in filter(None, await backend.db.fetch_all(keys, revision)):
        for model in await backend.assets.artifacts([int(item.value.split()[0])], revision):
            if top := find_directory(root, model):
                return CurrentPath(join(top, file.inner), model)
    return CurrentPath(path)


def write_forwarding(backend: Backend, txn: TransactionBuilder, uri: str, model: int, origin: str = "") -> None:
    """Let the directory at a URI lead to a logged model. A run's paths lead to the run."""
    if (directory := parse_path(uri)) and _is_in_model(directory):
        txn.put(_forwarding_key(backend, directory), f"{model} {origin}".removesuffix(" ").encode())


async def read_origin(backend: Backend, txn: TransactionBuilder, model: Artifact) -> str:
    """Return the directory that a logged model has left, if versions there have yet to follow it."""
    group = parse_path(model.uri)
    if group is None or external_id_of(group.name) == model.external_id:
        return ""
    item = await txn.get(_forwarding_key(backend, group))
    return item.value.decode().partition(" ")[2] if item else ""


def _forwarding_key(backend: Backend, group: FilePath) -> bytes:
    return backend.keys.retirement(group._replace(inner="/"))


def _is_in_model(path: FilePath) -> bool:
    return path.kind == "mlflow" and not path.is_in_run_directory


def find_directory(root: ArtifactRoot, model: Artifact) -> str | None:
    """Return the path of a logged model's directory, if it is one that a move can lead to."""
    if model.type != LOGGED_MODEL_TYPE or model.state == PURGED:
        return None
    if not (path := root.path_of(served_uri(model))):
        return None
    group = parse_path(f"/{path}")
    return path if group and _is_in_model(group) and not group.inner else None

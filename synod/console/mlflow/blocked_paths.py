"""Makes way for an upload to a path that must not be written, by moving the logged model that has the path."""

from __future__ import annotations

from synod.console.artifacts.root import ArtifactRoot
from synod.console.mlflow.model_moves import LoggedModelMove, finish_move
from synod.console.mlflow.moved_paths import CurrentPath
from synod.console.mlflow.version_copies import parse_group
from synod.metadata.mlflow.api.store import MlflowStore
from synod.metadata.model.errors import WrongState
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.uploads.manifests import find_references, require_mutable


class PathBlocked(WrongState):
    """The path is retired, another store may need it, or its logged model has not finished a move."""


async def move_owner(root: ArtifactRoot, store: MlflowStore, blocked: CurrentPath, revision: int) -> str | None:
    """Move the logged model that has a path at a revision.

    Returns the new directory; empty if the model has changed since, and None if nothing can move. Raises `WrongState`
    if a protected version has the path.

    A version alone moves only for an upload to its run, which is repeated until all versions have it. Versions may
    overlap, so their old paths cannot lead to one of them, and no logging call writes to those.
    """
    if blocked.moving is not None:
        await finish_move(root, store, blocked.moving)
        return ""
    if blocked.model is None:
        return None
    backend, file = store.metadata.backend, parse_group(root.uri_of(blocked.path))
    reading = TransactionBuilder(backend.db, reading=True, revision=revision)
    await require_mutable(backend, reading, file, await find_references(backend, reading, file))
    return await LoggedModelMove(root, store, blocked.model).run()

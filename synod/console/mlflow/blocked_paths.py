"""Makes way for an upload to a path that must not be written, by moving the artifact that has the path."""

from __future__ import annotations

from posixpath import dirname

from synod.console.artifacts.root import ArtifactRoot
from synod.console.artifacts.scope import ArtifactScope
from synod.console.mlflow.model_moves import LoggedModelMove, finish_move
from synod.console.mlflow.moved_paths import CurrentPath
from synod.console.mlflow.source_versions import SourceVersions
from synod.console.mlflow.version_copies import VersionMove, parse_group
from synod.metadata.mlflow.api.store import MlflowStore
from synod.metadata.model.errors import WrongState
from synod.metadata.objects.file_registry import MANIFEST
from synod.metadata.storage.keys import EdgeCode
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.uploads.manifests import find_references, require_mutable


class PathBlocked(WrongState):
    """The path is retired, another store may need it, or its logged model has not finished a move."""


async def move_owner(root: ArtifactRoot, store: MlflowStore, blocked: CurrentPath, revision: int) -> str | None:
    """Move the logged model or the versions that have a path at a revision.

    Returns the new directory; empty if they have changed since, and None if nothing can move. Raises `WrongState` if a
    protected version has the path.
    """
    if blocked.moving is not None:
        await finish_move(root, store, blocked.moving)
        return ""
    backend, file = store.metadata.backend, parse_group(root.uri_of(blocked.path))
    reading = TransactionBuilder(backend.db, reading=True, revision=revision)
    holders = await require_mutable(backend, reading, file, await find_references(backend, reading, file))
    if blocked.model is not None:
        return await LoggedModelMove(root, store, blocked.model).run()
    versions = [each.artifact for each in holders if each.artifact.asset and MANIFEST in each.artifact.custom]
    versions.sort(key=lambda each: len(each.uri))  # the outermost takes the others along
    scope = ArtifactScope(root, backend, revision)
    if not versions or not await scope.allows_sharing(root.path_of(versions[0].uri) or ""):
        return None
    runs = await backend.db.read_ids(backend.keys.edges_of(versions[0].id, EdgeCode.PRODUCERS), revision)
    sources = await SourceVersions(root, backend, reading, scope).read(run := next(iter(runs), 0))
    places = [sources.place_of(each) for each in versions]
    return dirname(await VersionMove(root, store, run, places).run() or "")

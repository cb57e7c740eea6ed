"""Where MLflow's client downloads a version, and the checks that keep it from getting only a part.

The client downloads whatever a directory lists, and takes an empty listing for success.
"""

from __future__ import annotations

import asyncio
import os

from synod.console.artifacts.digests import run_verification
from synod.console.artifacts.root import ArtifactRoot, join
from synod.console.artifacts.tree import RunTrees, list_sizes
from synod.console.mlflow.registry import VersionRequest
from synod.console.mlflow.run_paths import VERSION_DIRECTORY, ProxyPaths
from synod.filestore.listing import abbreviate
from synod.filestore.sources import local_path
from synod.metadata import Artifact
from synod.metadata.mlflow.api.errors import MlflowError, not_found
from synod.metadata.mlflow.api.store import MlflowStore
from synod.metadata.model import DETAILS_PROPERTY
from synod.metadata.model.identifiers import PROXY
from synod.metadata.objects.file_registry import lists_files
from synod.metadata.storage.file_paths import parse_path
from synod.metadata.storage.keys import trailing_id, type_prefix
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.uploads.locations import served_path
from synod.metadata.uploads.manifests import model_type_number, read_files


async def download_uri(trees: RunTrees, store: MlflowStore, request: VersionRequest) -> object:
    """Handle ``model-versions/get-download-uri``. Fails if the client could not get all files there."""
    root, revision = trees.root, await store.metadata.revision()
    _, version = await store.registry.reader.find_version(request.name, request.version, revision)
    uri, path = await store.registry.reader.location(version, revision), root.path_of(version.uri)
    is_served = uri.startswith("runs:/") or served_path(uri) is not None
    if path is None or not is_served:
        is_native = DETAILS_PROPERTY not in version.custom or lists_files(version)
        return {"artifact_uri": await asyncio.to_thread(_outside_uri, version, uri) if is_native else uri}
    if lists_files(version):
        await ProxyPaths(root, store, revision).scope.require(path)
        await run_verification(require_complete, root, version)
    elif owner := await ProxyPaths(root, store, revision).run_of(path):  # it has whatever its run has there
        tree = await trees.read(store.metadata.backend, owner.run, owner.directory, revision)
        if outside := [layer.uri for layer, stored in tree.logged_at(owner.name) if stored is None]:
            raise _out_of_reach(version.name, outside[0], "outside this server's artifact root")
    return {"artifact_uri": await own_directory(trees, store, version, revision) or uri}


async def own_directory(trees: RunTrees, store: MlflowStore, version: Artifact, revision: int) -> str | None:
    """Return the URI of a version's `VERSION_DIRECTORY` if the proxy serves something else at its path."""
    path, own = trees.root.path_of(version.uri), f"{PROXY}{VERSION_DIRECTORY}{version.id}"
    if path is None or (group := parse_path(f"/{path}")) is None or group.kind != "mlflow":
        return None
    if (await ProxyPaths(trees.root, store, revision).resolve(path)).path != path:
        return own
    if lists_files(version) and not version.uri.endswith("/"):
        return own  # the client would list the file as an empty directory
    if (owner := await ProxyPaths(trees.root, store, revision).run_of(path)) is None:
        return None
    if not owner.directory.is_layer:
        is_own_run = await store.registry.reader.is_output(version, owner.run, revision)
        return None if is_own_run and not lists_files(version) else own
    if not lists_files(version):
        return None
    tree = await trees.read(store.metadata.backend, owner.run, owner.directory, revision)
    return None if all(tree.is_in_place(*mount) for mount in tree.logged_at(owner.name)) else own


def _outside_uri(version: Artifact, uri: str) -> str:
    """Return the URI from which the client reads a native version directly. Blocks, and raises `MlflowError`."""
    if not version.uri or not lists_files(version):
        return uri
    is_file, local = not version.uri.endswith("/"), local_path(version.uri)
    if local is not None and not os.path.exists(local):
        raise _out_of_reach(
            version.name, version.uri, "which is neither in this server's artifact root nor on its machine"
        )
    if not is_file:
        return uri
    is_alone = getattr(parse_path(version.uri), "kind", "mlflow") != "mlflow"
    if not is_alone and (local is None or os.listdir(local.parent) != [local.name]):
        raise _out_of_reach(
            version.name, version.uri, "one file outside this server's artifact root, which this client cannot list"
        )
    return version.uri.rpartition("/")[0]


def _out_of_reach(name: str | None, uri: str, reason: str) -> MlflowError:
    return not_found(
        f"The files of {name} are at {uri}, {reason}. Download them with `synod md download` where "
        "they are, or copy them into the root and run `synod md relocate`."
    )


def require_complete(root: ArtifactRoot, version: Artifact) -> None:
    """Raise `MlflowError` unless the root has all files of a version, with their digests. Blocks."""
    path = root.path_of(version.uri) or ""
    sizes, group = list_sizes(root, path), parse_path(root.uri_of(path))
    if not sizes:
        raise not_found(f"The files of {version.name} are missing: there is nothing at {version.uri}.")
    is_directory, listed = version.uri.endswith("/"), read_files(version, group) if group else ()
    found = [(file, file.name if is_directory else "") for file in listed]
    if faulty := [file.name for file, name in found if name not in sizes or not root.is_intact(join(path, name), file)]:
        raise not_found(f"Files of {version.name} are missing from {version.uri}, or damaged: {abbreviate(faulty)}.")


async def check_listing(root: ArtifactRoot, store: MlflowStore, path: str, revision: int, *, is_empty: bool) -> None:
    """Raise `MlflowError` if a listed directory is that of a version, and lacks some of its files.

    A run may have logged other files over those in its directory, so there only an empty listing is checked.
    """
    backend, group = store.metadata.backend, parse_path(f"/{path}")
    if group is None or (group.kind == "mlflow" and not is_empty):
        return
    reading = TransactionBuilder(backend.db, reading=True, revision=revision)
    if (number := await model_type_number(backend, reading)) is None:
        return
    references = await reading.get_prefix(type_prefix(backend.keys.references_of(group.group), number))
    for version in await backend.assets.artifacts((trailing_id(item.key) for item in references), revision):
        if root.path_of(version.uri.rpartition("/")[0]) == path and (
            group.kind != "mlflow" or version.uri.endswith("/")
        ):
            await run_verification(require_complete, root, version)

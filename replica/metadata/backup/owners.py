"""Which objects have files to back up, and which of the files that they name belong to another store."""

from __future__ import annotations

import asyncio
import os
import posixpath
import re
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from replica.client.errors import PermissionDenied
from replica.datasets.content.sources import Source
from replica.metadata.assets.mounted_versions import with_optional_directory
from replica.metadata.assets.stored_files import StoredFile, find_root, path_in
from replica.metadata.batching import map_concurrently
from replica.metadata.mlflow.store import MlflowStore
from replica.metadata.model import ARTIFACT_URI, RUN_TYPE, Artifact, Execution
from replica.metadata.storage.codec import decode_object
from replica.metadata.storage.database import Database
from replica.metadata.storage.discovery import find_prefixes
from replica.metadata.storage.file_paths import STORES, FilePath, parse_path, prefix_tag, to_location
from replica.metadata.storage.keys import Keys
from replica.metadata.store import AsyncMetadata

_STORE_DIRECTORY: Final = re.compile(rf"/{STORES}/([0-9a-f]{{16}}-)[0-9a-z]{{1,16}}/", re.IGNORECASE)


class Owner(NamedTuple):
    """An artifact, or a run's MLflow directory in the form of one, and the root that holds its files."""

    artifact: Artifact
    root: str


async def read_owners(metadata: AsyncMetadata, roots: Sequence[str], revision: int) -> tuple[list[Owner], list[str]]:
    """Return the objects with files in the ``roots`` or in any root of Synod's, and the URIs that lie elsewhere."""
    db, mlflow = metadata.backend.db, MlflowStore(metadata, roots[0])
    owners, external = [], []
    async for page in db.scan_prefix(db.keys.objects, revision):
        objects = [decode_object(item) for item in page]
        artifacts = [obj for obj in objects if isinstance(obj, Artifact) and obj.uri]
        artifacts = [await with_optional_directory(db, artifact, revision) for artifact in artifacts]
        runs = [obj for obj in objects if isinstance(obj, Execution)]
        infos = await map_concurrently(lambda run: mlflow.runs.describe(run, revision), runs)
        for run, info in zip(runs, infos, strict=True):
            uri = mlflow.locations.to_native(info.artifact_uri) or info.artifact_uri
            custom = {ARTIFACT_URI: uri} if ARTIFACT_URI in run.custom else {}
            artifacts.append(Artifact(id=run.id, type=RUN_TYPE, name=run.name, uri=uri, custom=custom))
        for artifact in artifacts:
            if (root := find_root(artifact, roots)) and path_in(root, artifact.uri):
                owners.append(Owner(artifact, root))
            else:
                external.append(artifact.uri)
    return owners, external


async def find_foreign(
    metadata: AsyncMetadata, listings: Sequence[tuple[Owner, Sequence[StoredFile]]], included: Sequence[str]
) -> set[str]:
    """Return the URIs of the files that belong to stores with other key prefixes. Any writer can name such files.

    Under ``stores/``, a directory's name tells the prefix, so what a restored or copied store has inherited is its own.
    One of MLflow's other directories is foreign if this store has registered no file in it, and either another store
    has, or this one names only a directory above it. A location in ``included`` that names a foreign one overrides it.
    """
    tag = prefix_tag(metadata.keys.prefix.decode())
    allowed = tuple(to_location(root) for root in included if _STORE_DIRECTORY.search(root))
    foreign: set[str] = set()
    shared: defaultdict[bytes, list[str]] = defaultdict(list)
    unnamed: set[bytes] = set()

    def classify() -> None:
        for (_, root), files in listings:
            top = _resolve(Source(root)) + "/" if files else ""
            for uri, location in ((file.source.uri, _resolve(file.source)) for file in files):
                if directory := _STORE_DIRECTORY.search(location):
                    if directory[1].lower() != tag and not to_location(uri).startswith(allowed):
                        foreign.add(uri)
                elif root not in included and (path := _shared_directory(location)):
                    shared[path.group].append(uri)
                    if path.root == top:
                        unnamed.add(path.group)
        unnamed.difference_update(path.group for (each, _), _ in listings if (path := _shared_directory(each.uri)))

    await asyncio.to_thread(classify)
    if shared:
        db, revision = metadata.backend.db, await metadata.revision()
        unclaimed = shared.keys() - await _registered_groups(db, db.keys, revision)
        for other in await find_prefixes(db.store) if unclaimed - unnamed else ():
            with suppress(PermissionDenied):
                unnamed |= await _registered_groups(db, Keys(other), revision)
        foreign.update(uri for group in unclaimed & unnamed for uri in shared[group])
    return foreign


async def _registered_groups(db: Database, keys: Keys, revision: int) -> set[bytes]:
    pages = db.scan_prefix(keys.registrations, revision, keys_only=True)
    return {keys.file_group(item.key) async for page in pages for item in page}


def _shared_directory(uri: str) -> FilePath | None:
    """Return the MLflow directory that a URI points into, or whose run it names."""
    path = parse_path(uri) or parse_path(f"{uri.removesuffix('/')}/artifacts")
    return path if path and path.kind == "mlflow" else None


def _resolve(file: Source) -> str:
    if file.path is None:
        return posixpath.normpath(to_location(file.uri))
    return os.path.realpath(file.path).replace(os.sep, "/")

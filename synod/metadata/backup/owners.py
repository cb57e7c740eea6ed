"""Which objects have files to back up, and which of the files that they name belong to another store."""

from __future__ import annotations

import asyncio
import os
import posixpath
import re
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple, TypeAlias

from msgspec.structs import replace

from replica.client.errors import PermissionDenied
from synod.datasets.content.storage.sources import Source
from synod.metadata.assets.mounted_versions import with_optional_directory
from synod.metadata.assets.stored_files import StoredFile, find_root, path_in
from synod.metadata.attempts.media import read_hidden_files
from synod.metadata.batching import map_concurrently
from synod.metadata.lifecycle.experiments import read_artifact_uri
from synod.metadata.model import ARTIFACT_URI, RUN_TYPE, Artifact, Execution
from synod.metadata.storage.codec import decode_object
from synod.metadata.storage.discovery import find_prefixes
from synod.metadata.storage.file_paths import STORES, FilePath, parse_path, pinned_root, prefix_tag, to_location
from synod.metadata.storage.keys import Keys
from synod.metadata.store import AsyncMetadata
from synod.metadata.uploads.locations import Locations

BATCH_OWNERS_MAX: Final = 5000

PINNED_OWNER: Final = 0

_STORE_DIRECTORY: Final = re.compile(
    rf"/{STORES}/(?:protected-)?([0-9a-f]{{16}})(?:-[0-9a-z]{{1,16}})?/", re.IGNORECASE
)


class Owner(NamedTuple):
    """An artifact, or a run's MLflow directory in the form of one, and the root that holds its files."""

    artifact: Artifact
    root: str


Listing: TypeAlias = tuple[Owner, list[StoredFile]]


class Gap(NamedTuple):
    """A location from which nothing was saved for an object."""

    object: int | str
    """Its id, or for a trace a `trace_part`."""
    uri: str
    problem: str
    """Empty for a directory without files, which may never have had any."""


class OwnerBatch(NamedTuple):
    """Objects with files in the given roots or in any root of Synod's, and the URIs that lie elsewhere."""

    owners: list[Owner]
    external: list[str]


async def read_owners(metadata: AsyncMetadata, roots: Sequence[str], revision: int) -> AsyncIterator[OwnerBatch]:
    """Yield all owners of a store, up to `BATCH_OWNERS_MAX` at a time."""
    db, locations = metadata.backend.db, Locations(roots[0])
    metadata.backend.writer.add_root(roots[0])
    owners, external = [], []
    async for page in db.scan_prefix(db.keys.objects, revision):
        objects = [decode_object(item) for item in page]
        objects = await db.pins.for_export(objects, revision)
        artifacts = [obj for obj in objects if isinstance(obj, Artifact) and obj.uri]
        artifacts = [await with_optional_directory(db, artifact, revision) for artifact in artifacts]
        runs = [obj for obj in objects if isinstance(obj, Execution)]
        artifacts += await read_hidden_files(metadata.backend, [run.id for run in runs], revision)
        directories = await map_concurrently(lambda run: read_artifact_uri(metadata.backend, run, revision), runs)
        for run, directory in zip(runs, directories, strict=True):
            uri = locations.to_native(directory) or directory
            custom = {ARTIFACT_URI: uri} if ARTIFACT_URI in run.custom else {}
            artifacts.append(Artifact(id=run.id, type=RUN_TYPE, name=run.name, uri=uri, custom=custom))
        for artifact in artifacts:
            if (root := find_root(artifact, roots)) and path_in(root, artifact.uri):
                owners.append(Owner(artifact, root))
            else:
                external.append(artifact.uri)
            if len(owners) == BATCH_OWNERS_MAX:
                yield OwnerBatch(owners, external)
                owners, external = [], []
    yield OwnerBatch(owners, external)


async def read_pinned_owners(metadata: AsyncMetadata, revision: int) -> list[Owner]:
    """Return the copies of pinned versions. They have the id `PINNED_OWNER`, since their originals are listed too."""
    versions = [record.artifact for record in await metadata.backend.db.pins.all_records(revision) if record.copy]
    return [Owner(replace(version, id=PINNED_OWNER), pinned_root(version.uri)) for version in versions]


class ForeignFileFinder:
    """Finds the files that belong to stores with other key prefixes. Any writer can name such files.

    Under ``stores/``, a directory's name tells the prefix, so what a restored or copied store has inherited is its own.
    One of MLflow's other directories is foreign if this store has registered no file in it, and either another store
    has, or this one names only a directory above it. A location in ``included`` that names a foreign one overrides it.
    """

    def __init__(self, metadata: AsyncMetadata, included: Sequence[str]) -> None:
        self._db, self._included = metadata.backend.db, included
        self._registered: dict[bytes, set[bytes]] = {}
        """The groups of each store that was read, by its prefix."""
        self._prefixes: list[str] = []

    async def find(self, listings: Sequence[Listing], others: AsyncIterator[OwnerBatch] | None = None) -> set[str]:
        """Return the URIs of foreign files. ``others`` yields the store's owners, if the listings are only of some."""
        foreign, shared, unnamed = await asyncio.to_thread(self._classify, listings)
        if not shared:
            return foreign
        unclaimed = set(shared) - await self._registered_groups(self._db.keys)
        unnamed &= unclaimed
        if unnamed and others is not None:
            async for batch in others:
                unnamed -= _named_groups(batch.owners)
        if unclaimed - unnamed:
            self._prefixes = self._prefixes or await find_prefixes(self._db.store)
            for prefix in self._prefixes:
                with suppress(PermissionDenied):
                    unnamed |= unclaimed & await self._registered_groups(Keys(prefix))
        return foreign.union(uri for group in unnamed for uri in shared[group])

    def _classify(self, listings: Sequence[Listing]) -> tuple[set[str], dict[bytes, list[str]], set[bytes]]:
        """Return the foreign URIs in ``stores/``, the URIs in MLflow's groups, and the groups that no owner names."""
        tag = prefix_tag(self._db.keys.prefix.decode())
        allowed = tuple(to_location(root) for root in self._included if _STORE_DIRECTORY.search(root))
        foreign: set[str] = set()
        shared: defaultdict[bytes, list[str]] = defaultdict(list)
        in_root: set[bytes] = set()
        for (_, root), files in listings:
            top = _resolve(Source(root)) + "/" if files else ""
            for uri, location in ((file.source.uri, _resolve(file.source)) for file in files):
                if directory := _STORE_DIRECTORY.search(location):
                    if f"{directory[1].lower()}-" != tag and not to_location(uri).startswith(allowed):
                        foreign.add(uri)
                elif root not in self._included and (path := _shared_directory(location)):
                    shared[path.group].append(uri)
                    if path.root == top:
                        in_root.add(path.group)
        return foreign, shared, in_root - _named_groups(owner for owner, _ in listings)

    async def _registered_groups(self, keys: Keys) -> set[bytes]:
        if keys.prefix not in self._registered:
            pages = self._db.scan_prefix(keys.registrations, await self._db.revision(), keys_only=True)
            self._registered[keys.prefix] = {keys.file_group(item.key) async for page in pages for item in page}
        return self._registered[keys.prefix]


def _named_groups(owners: Iterable[Owner]) -> set[bytes]:
    return {path.group for artifact, _ in owners if (path := _shared_directory(artifact.uri))}


def _shared_directory(uri: str) -> FilePath | None:
    """Return the MLflow directory that a URI points into, or whose run it names."""
    path = parse_path(uri) or parse_path(f"{uri.removesuffix('/')}/artifacts")
    return path if path and path.kind == "mlflow" else None


def _resolve(file: Source) -> str:
    if file.path is None:
        return posixpath.normpath(to_location(file.uri))
    return os.path.realpath(file.path).replace(os.sep, "/")

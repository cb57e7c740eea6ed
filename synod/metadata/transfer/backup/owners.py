"""Which objects have files to back up."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from typing import Final, NamedTuple, TypeAlias

from msgspec.structs import replace

from synod.metadata.assets.stored_files import StoredFile
from synod.metadata.legacy.mounted_versions import with_optional_directory
from synod.metadata.model import ARTIFACT_URI, RUN_TYPE, Artifact, Execution
from synod.metadata.runs.attempts.media import read_hidden_files
from synod.metadata.runs.lifecycle.experiments import read_artifact_uri
from synod.metadata.storage.batching import map_concurrently
from synod.metadata.storage.codec import decode_object
from synod.metadata.storage.file_access import find_root, path_in
from synod.metadata.storage.file_paths import pinned_root
from synod.metadata.store import AsyncMetadata
from synod.metadata.uploads.locations import Locations

BATCH_OWNERS_MAX: Final = 5000

PINNED_OWNER: Final = 0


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

"""What a purge leaves outside the store's records: it clears this machine's cache, and names the rest."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from synod.metadata.maintenance.space.reports import Deletion
from synod.metadata.model import MODEL_TYPE, Artifact
from synod.metadata.model.redaction import redact_urls
from synod.metadata.objects.file_registry import MANIFEST, Release, lists_files, path_of
from synod.metadata.storage.database import Database
from synod.metadata.storage.file_paths import to_location

ALWAYS: Final = (
    "names, digests, tags and lineage",
    "old revisions, until the store is compacted; then free pages on the replicas' disks, until `synod defrag`",
    "the replicas' recent logs, until later writes replace them",
    "backups, exports, downloads into your directories, and old object versions in a bucket",
    "the files of publications that were interrupted, until `synod md gc --unregistered`",
    "the data caches of other machines and consoles, until you repeat the purge there and delete their `downloads`",
)


def erase_from_cache(purged: Sequence[Artifact], storage_options: Mapping[str, Any] | None, report: Deletion) -> None:
    """Remove the rows of purged versions, given as they were before, from the data cache. Blocks."""
    from synod.datasets.content.cache import default_cache_directory
    from synod.datasets.content.cache_erasure import erase_cached
    from synod.filestore.errors import ContentError
    from synod.metadata.assets.stored_files import file_set

    if not default_cache_directory().is_dir():
        return
    # A version that was purged before has a digest, but no list of its files.
    with_files = [each for each in purged if each.uri or each.digest]
    try:
        erase_cached([file_set(each, storage_options) if lists_files(each) else None for each in with_files])
    except (ContentError, OSError) as error:
        report.errors.append(f"this machine's data cache was not cleared, so repeat the purge: {error}")


async def find_unremoved(db: Database, purged: Sequence[Artifact]) -> list[Artifact]:
    """Return those purged versions of data whose files are still there, with the URI and a manifest that brought them.

    A purge clears the URI, and writes the release of its files in the same transaction. So their revisions are equal.
    """
    by_revision = {each.revision: each for each in purged if each.asset and each.type != MODEL_TYPE}
    if not by_revision:
        return []
    return [
        replace(artifact, uri=msgspec.msgpack.decode(item.value, type=Release).uri, custom={MANIFEST: {}})
        async for page in db.scan_prefix(db.keys.releases, await db.revision())
        for item in page
        if (artifact := by_revision.get(item.mod_revision)) is not None
    ]


async def describe_remains(db: Database, purged: Sequence[Artifact], *, are_files_kept: bool) -> list[str]:
    """Say where the content of purged artifacts, given as they were before, may still be."""
    remains = []
    for artifact in (each for each in purged if each.uri):
        location = redact_urls(to_location(artifact.uri))
        if (path := path_of(artifact)) is None:
            remains.append(f"{location}, which {artifact.name or artifact.label} only pointed at")
        elif users := await db.read_ids(db.keys.references_of(path.group), db.newest_revision):
            remains.append(f"{location}, as far as the artifact {users[0]} points at it")
        elif are_files_kept:
            remains.append(f"{location}, until `synod md gc`")
    return [*remains, *ALWAYS]


def describe_cached_downloads() -> list[str]:
    """Name the downloads in this machine's cache. A repeated purge has no manifest by which to find its own."""
    from synod.datasets.content.cache import default_cache_directory

    downloads = default_cache_directory() / "downloads"
    return [f"any download of it in {downloads}, until you delete it"] if any(downloads.glob("[!.]*")) else []

"""Which uploads of MLflow's clients were deleted, although their files are still there."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from replica.client import KeyValue
from replica.files.atomic_files import TEMPORARY_PREFIX
from synod.metadata.assets.file_tree import overlap
from synod.metadata.backend import BackendOwner
from synod.metadata.maintenance.space.garbage import FileGroup
from synod.metadata.objects.file_registry import Release
from synod.metadata.storage.file_paths import PARENTS, enclosing_paths, parse_path


async def read_deleted(metadata: BackendOwner, uri: str, revision: int) -> Callable[[str], bool]:
    """Return a test of whether a name below a URI was deleted, although its file may not have been removed yet."""
    db, keys, path = metadata.backend.db, metadata.backend.keys, parse_path(uri)
    if path is None:
        return lambda _: False
    registered, released, referenced = keys.file_records_of(path.group)
    releases = await db.read_prefix(released, revision)
    # The rest reads a record for each file of the group, which is too much for each file of a download.
    if not any(_may_hide(item, path.inner) for item in releases):
        return lambda _: False
    prefixes = [registered, referenced, keys.references_of(PARENTS)]
    registrations, references, parents = await db.fetch_prefixes(prefixes, revision)
    group = FileGroup(path.group, registrations, releases)
    group.references.update(item.value.decode() for item in references)
    directories = {item.value.decode() for item in parents}
    garbage = (entry for entry in group.garbage() if not entry.lies_below(directories))
    deleted = {entry.path.inner for entry in garbage if entry.indexed and not entry.unregistered}
    return lambda name: not deleted.isdisjoint(enclosing_paths(f"{path.inner}/{name}".strip("/")))


def _may_hide(release: KeyValue, inner: str) -> bool:
    """Return True if a release covers a path or something below it, other than a manifest, which is never listed."""
    path = parse_path(msgspec.msgpack.decode(release.value, type=Release).uri)
    return path is not None and overlap(path.inner, inner) and f"/{TEMPORARY_PREFIX}" not in f"/{path.inner}"

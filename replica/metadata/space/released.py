"""Which uploads of MLflow's clients were deleted, although their files are still there."""

from __future__ import annotations

from collections.abc import Callable

from replica.metadata.backend import BackendOwner
from replica.metadata.space.garbage import FileGroup
from replica.metadata.storage.file_paths import PARENTS, enclosing_paths, parse_path


async def read_deleted(metadata: BackendOwner, uri: str, revision: int) -> Callable[[str], bool]:
    """Return a test of whether a name below a URI was deleted, although its file may not have been removed yet."""
    db, keys, path = metadata.backend.db, metadata.backend.keys, parse_path(uri)
    if path is None:
        return lambda _: False
    registered, released, referenced = keys.file_records_of(path.group)
    if not (releases := await db.read_prefix(released, revision)):
        return lambda _: False
    prefixes = [registered, referenced, keys.references_of(PARENTS)]
    registrations, references, parents = await db.fetch_prefixes(prefixes, revision)
    group = FileGroup(path.group, registrations, releases)
    group.references.update(item.value.decode() for item in references)
    directories = {item.value.decode() for item in parents}
    garbage = (entry for entry in group.garbage() if not entry.lies_below(directories))
    deleted = {entry.path.inner for entry in garbage if entry.indexed and not entry.unregistered}
    return lambda name: not deleted.isdisjoint(enclosing_paths(f"{path.inner}/{name}".strip("/")))

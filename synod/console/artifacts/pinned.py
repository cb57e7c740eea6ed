"""The console's rules for the copies of pinned versions, which MLflow's clients download without verifying them."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from itertools import starmap

from replica.client.errors import PermissionDenied
from replica.kv.operations import prefix_end
from synod.console.artifacts.digests import run_verification
from synod.console.artifacts.root import ArtifactRoot, Entry, join
from synod.console.artifacts.scope import ArtifactScope
from synod.console.auth.rights import request_rights
from synod.filestore.errors import NoData, UnsafeName
from synod.filestore.listing import RESERVED_PREFIX
from synod.metadata.assets.file_tree import is_within, relative_name
from synod.metadata.assets.pinned_files import read_manifest
from synod.metadata.backend import Backend
from synod.metadata.storage.artifact_root import RootAccess
from synod.metadata.storage.file_paths import pinned_copy, pinned_directory
from synod.metadata.storage.pin_records import CopyRecord


async def locate_copy(root: ArtifactRoot, backend: Backend, uri: str) -> RootAccess:
    """The `VersionCopier.locate` of a console: it copies only what its caller may read in the root."""
    path = root.path_of(uri)
    if not path or not await ArtifactScope(root, backend, backend.db.newest_revision).allows(path):
        raise UnsafeName(f"{uri} is not among this store's files in the console's artifact root")
    return RootAccess(root.uri, None)


async def read_copy_for_change(backend: Backend, path: str, revision: int) -> CopyRecord | None:
    """Return the record of the copy that holds a path. Raises `PermissionDenied` unless the caller maintains it."""
    rights, pins = await request_rights(), backend.db.pins
    is_own = path.startswith(pinned_directory(backend.keys.prefix.decode()))
    if not (is_own and rights.writable.covers(pins.keys.prefix, prefix_end(pins.keys.prefix))):
        raise PermissionDenied(f"{path!r} is among the pinned files, which {rights.subject} may not change")
    return await pins.copy(pinned_copy(f"/{path}"), revision)


async def check_pinned_listing(
    root: ArtifactRoot, backend: Backend, path: str, entries: Sequence[Entry], revision: int
) -> None:
    """Raise `NoData` unless a directory of a copy has exactly the entries of its manifest, with their digests."""
    name, pins = pinned_copy(f"/{path}"), backend.db.pins
    copy = await pins.copy(name, revision)
    if copy is None or copy.state == "copying":
        raise NoData(f"the copy at {path!r} is no longer pinned: resolve the model's name again")
    record = (await pins.records([copy.version], revision)).get(copy.version)
    if record is None:
        return
    directory, expected = path.partition(name)[2].lstrip("/"), set()
    own_files = {}
    for file in (await asyncio.to_thread(read_manifest, record.artifact, None)).files:
        child, is_nested, _ = relative_name(file.name, directory).partition("/")
        if is_within(file.name, directory) and child and not child.startswith(RESERVED_PREFIX):
            expected.add(Entry(child, None if is_nested else file.size))
            if not is_nested:
                own_files[join(path, child)] = file
    if set(entries) != expected or not await run_verification(all, starmap(root.is_intact, own_files.items())):
        raise NoData(f"the pinned files of {record.artifact.name} at {path!r} are missing or damaged: restore them")

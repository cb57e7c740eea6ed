"""Copies of a version's files in a directory of its own: for a new version, or for one whose files must not change."""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from posixpath import basename
from typing import Final
from weakref import WeakValueDictionary

from msgspec.structs import replace

from replica.client.errors import SynodError
from synod.console.artifacts.root import ArtifactRoot, join
from synod.console.artifacts.scope import ArtifactScope
from synod.console.mlflow.file_writes import copy_file
from synod.console.mlflow.source_versions import VersionPath
from synod.filestore.errors import ContentError, NoData
from synod.filestore.files import File
from synod.metadata import Artifact
from synod.metadata.assets.stored_files import map_in_threads
from synod.metadata.mlflow.api.store import MlflowStore
from synod.metadata.model import DETAILS_PROPERTY
from synod.metadata.objects.file_registry import MANIFEST
from synod.metadata.storage.file_paths import FilePath, parse_path, upload_directory
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.uploads.manifests import CHANGE_ACTION, read_files, require_mutable, to_entry, write_manifest

_MOVE_LOCKS: Final = WeakValueDictionary[tuple[ArtifactRoot, str], asyncio.Lock]()


def find_move_lock(root: ArtifactRoot, path: str) -> asyncio.Lock:
    """Return a console's lock on a path's move. Uploads at once, and a client's retries, then copy it only once."""
    return _MOVE_LOCKS.setdefault((root, path), asyncio.Lock())


class VersionDirectory:
    """A new upload for the files of a version. Until a version has it, `gc` takes it for an unregistered one."""

    def __init__(self, root: ArtifactRoot, store: str, run: int) -> None:
        self._root = root
        self.upload_id = f"m-{uuid.uuid4().hex}"
        self.path = join(upload_directory(store, run, self.upload_id), "model")

    def copy(self, origin: str, file: File) -> File:
        """Copy a path of the root to an entry's name, and return the entry of the copy. Blocks."""
        return to_entry(
            file.name, copy_file(self._root, origin, join(self.path, file.name)), executable=file.executable
        )

    def uri(self, only_file: str = "") -> str:
        """Return the URI of a version that is the directory, or one file in it."""
        return self._root.uri_of(join(self.path, only_file)) + "/" * (not only_file)


class VersionMove:
    """Gives an upload to versions whose own place for it must not be written, by copy-on-write.

    The versions' files and the upload are copied to a new directory. One transaction then gives the first version its
    URI and its manifest, unless the version has changed meanwhile. The others follow it, and so still share its files.

    Args:
        places: with one path. Those whose versions have another URI or manifest than the first are left alone.
    """

    def __init__(self, root: ArtifactRoot, store: MlflowStore, run: int, places: Sequence[VersionPath]) -> None:
        self._root, self._store, self._backend, self._run = root, store, store.metadata.backend, run
        self._first, *others = places
        self._others = [each for each in others if _have_same_files(each, self._first)]

    async def run(self, upload: str) -> str | None:
        """Return the versions' place for the file at ``upload`` afterwards, or None if the first one has changed."""
        async with find_move_lock(self._root, self._first.top):
            version = self._first.version
            current = await self._backend.assets.artifacts([version.id], self._backend.db.newest_revision)
            return await self._move(upload) if [each.revision for each in current] == [version.revision] else None

    async def _move(self, upload: str) -> str | None:
        db, first = self._backend.db, self._first
        if not await ArtifactScope(self._root, self._backend, db.newest_revision).allows_sharing(first.top):
            return first.path  # they lie among another store's files, which this one's readers must not get
        directory = VersionDirectory(self._root, await self._backend.files.identity.ensure(), self._run)
        name = first.inner or basename(first.top)
        uri, is_moved = directory.uri("" if first.inner else name), False
        try:
            files = await self._copy_files(directory, name, upload)
            is_moved = await db.transact(CHANGE_ACTION, partial(self._move_first, uri, files), reading=True)
        finally:
            if not is_moved:
                await self._discard(parse_group(uri))
        for place in self._others if is_moved else ():
            await db.transact(CHANGE_ACTION, partial(self._follow_first, uri, place), reading=True)
        return join(directory.path, name) if is_moved else None

    async def _copy_files(self, directory: VersionDirectory, name: str, upload: str) -> list[File]:
        version, top = self._first.version, self._first.top
        entries = await asyncio.to_thread(read_files, version, parse_group(self._root.uri_of(top)))
        replaced = next((file for file in entries if file.name == name), to_entry(name, None))
        kept = [file for file in entries if file is not replaced] if self._first.inner else []

        def copy_entry(file: File) -> File:
            """An entry keeps its digest, so a file that was damaged or missing is still reported."""
            origin = join(top, file.name)
            try:
                copied = directory.copy(origin, file)
            except NoData:
                if self._root.list_files(origin):
                    raise
                return file
            return file if file.digest else copied

        return [*await map_in_threads(copy_entry, kept), await asyncio.to_thread(directory.copy, upload, replaced)]

    async def _move_first(self, uri: str, files: Sequence[File], txn: TransactionBuilder) -> bool:
        if (version := await self._read_unchanged(txn, self._first)) is None:
            return False
        await self._backend.files.require_available(txn, uri)
        digest, manifest = await write_manifest(self._backend, txn, uri, parse_group(uri), files)
        await self._backend.files.register(txn, uri, {MANIFEST: manifest})
        await self._switch(txn, self._first, replace(version, uri=uri, digest=digest, custom={MANIFEST: manifest}))
        return True

    async def _follow_first(self, uri: str, place: VersionPath, txn: TransactionBuilder) -> None:
        first = await self._backend.assets.read_artifact(txn, self._first.version.id)  # it may have got later uploads
        if first.uri == uri and await self._read_unchanged(txn, place):
            await self._switch(txn, place, first)

    async def _read_unchanged(self, txn: TransactionBuilder, place: VersionPath) -> Artifact | None:
        """Read a version for update, unless it has changed. Raises `WrongState` if it is protected."""
        version = await self._backend.assets.read_artifact(txn, place.version.id)
        if version.revision != place.version.revision:
            return None
        await require_mutable(self._backend, txn, parse_group(version.uri), [], [version])
        return version

    async def _switch(self, txn: TransactionBuilder, place: VersionPath, moved: Artifact) -> None:
        """Give a version the URI, the digest and the manifest of ``moved``."""
        before, custom = place.version, place.version.custom | {MANIFEST: moved.custom[MANIFEST]}
        await switch_version(
            self._store, txn, before, replace(before, uri=moved.uri, digest=moved.digest, custom=custom)
        )
        await self._backend.writer.link(txn, "output", self._run, before.id, place.role)

    async def _discard(self, group: FilePath) -> None:
        """Remove the new directory, unless a transaction whose response was lost has given it to the version."""
        with suppress(SynodError, ContentError, OSError):
            if await self._backend.files.abandon(group):
                await asyncio.to_thread(self._root.delete, group.directory)


def _have_same_files(one: VersionPath, other: VersionPath) -> bool:
    return one.top == other.top and one.version.custom[MANIFEST] == other.version.custom[MANIFEST]


async def switch_version(store: MlflowStore, txn: TransactionBuilder, before: Artifact, after: Artifact) -> None:
    """Write a version that has a new URI, from which MLflow's clients then download it."""
    if (details := after.custom.get(DETAILS_PROPERTY)) is not None:
        details = details | {"storage_location": store.locations.to_mlflow(after.uri)}
        after = replace(after, custom=after.custom | {DETAILS_PROPERTY: details})
    await store.metadata.backend.writer.replace(txn, before, after)


def parse_group(uri: str) -> FilePath:
    """Like `parse_path`, for a URI that is known to point into a file group."""
    path = parse_path(uri)
    assert path is not None
    return path

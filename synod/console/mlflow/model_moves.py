"""The move of a logged model whose directory must not be written, by copy-on-write."""

from __future__ import annotations

import asyncio
import uuid
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from replica.client.errors import Overloaded, SynodError
from synod.console.artifacts.root import ArtifactRoot, join
from synod.console.artifacts.scope import ArtifactScope
from synod.console.mlflow.file_writes import copy_file
from synod.console.mlflow.moved_paths import find_directory, read_origin, write_forwarding
from synod.console.mlflow.version_copies import find_move_lock, parse_group, switch_version
from synod.filestore.errors import ContentError, NoData
from synod.filestore.listing import RESERVED_PREFIX
from synod.metadata import Artifact
from synod.metadata.maintenance.space.released import read_deleted
from synod.metadata.mlflow.api.models.mapping import to_logged_info
from synod.metadata.mlflow.api.store import MlflowStore
from synod.metadata.model.errors import WrongState
from synod.metadata.objects.file_registry import MANIFEST, Content, Registration
from synod.metadata.storage.batching import map_concurrently
from synod.metadata.storage.file_paths import FilePath, upload_directory
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.uploads.file_locks import FileLock, UploadTarget
from synod.metadata.uploads.files import unregister_deleted
from synod.metadata.uploads.locations import served_path
from synod.metadata.uploads.manifests import (
    CHANGE_ACTION,
    find_references,
    read_batch,
    read_files,
    read_registrations,
    require_mutable,
    write_manifest,
)


class _Outdated(Exception):
    """The model or one of its files has changed since the copy began."""


class LoggedModelMove:
    """Copies a logged model's files to a new directory of this store, and switches its URI in one transaction.

    The new directory is of the same kind as the old one, with a registration for each file. The versions that lie in
    the old one move too, unless they are protected. The URI that MLflow's clients see stays; see `moved_paths`.
    """

    def __init__(self, root: ArtifactRoot, store: MlflowStore, model: Artifact) -> None:
        self._root, self._store, self._backend, self._model = root, store, store.metadata.backend, model
        self._top, self._target = find_directory(root, model) or "", ""
        self._old = parse_group(root.uri_of(self._top))
        self._before: dict[str, Registration] = {}
        """The old directory's registrations when the copy began."""
        self._copies: dict[str, Registration] = {}
        """The new directory's when it ended."""

    @property
    def _new(self) -> FilePath:
        return parse_group(self._uri)

    @property
    def _uri(self) -> str:
        return self._root.uri_of(self._target) + "/"

    async def run(self) -> str | None:
        """Return the new directory; empty if the model has changed meanwhile, and None if it cannot move."""
        async with find_move_lock(self._root, self._top):
            current = await self._backend.assets.artifacts([self._model.id], self._backend.db.newest_revision)
            return await self._move() if [each.uri for each in current] == [self._model.uri] else ""

    async def _move(self) -> str | None:
        db = self._backend.db
        if served_path(to_logged_info(self._model, {}).artifact_uri) is None:
            return None  # its clients read the storage themselves, and would stay with the old files
        scope = ArtifactScope(self._root, self._backend, db.newest_revision)
        self._before = await self._read_registrations(self._begin_reading(), self._old)
        is_empty = await needs_directory(self._root, scope, self._model)
        if not is_empty and not await scope.allows_sharing(self._top):
            return None  # it lies among another store's files, which this one's readers must not get
        await finish_move(self._root, self._store, self._model)
        name = f"models/m-{uuid.uuid4().hex}/artifacts"
        self._target = upload_directory(await self._backend.files.identity.ensure(), self._model.id, name)
        try:
            if not is_empty:
                await self._copy_files()
        except Exception:
            await self._discard()
            raise
        try:  # after any other error the transaction may have committed, so the copies are left to `gc`
            done = await db.transact(CHANGE_ACTION, self._switch_model, reading=True)
        except _Outdated:
            await self._discard()
            return ""
        if done is not None:
            await finish_move(self._root, self._store, replace(self._model, uri=self._uri))
        return self._target

    async def _copy_files(self) -> None:
        reading = self._begin_reading()
        self._before = await self._read_registrations(reading, self._old)
        copied = await map_concurrently(self._copy_file, await self._list_files(reading))
        self._copies = await self._read_registrations(self._begin_reading(), self._new)
        if not self._copies.keys() >= set(filter(None, copied)):
            raise Overloaded("the copy of a logged model was collected as garbage before the model could move to it")

    async def _list_files(self, txn: TransactionBuilder) -> list[str]:
        """List the old directory. Only a retirement shows that a file without a registration is being deleted."""
        keys = self._backend.keys
        retired = {item.key for item in await txn.get_prefix(keys.retirements_in(self._old))}
        is_deleted = await read_deleted(self._store.metadata, self._root.uri_of(self._top), txn.revision)
        return [
            name
            for name in await asyncio.to_thread(self._root.list_files, self._top)
            if f"/{RESERVED_PREFIX}" not in f"/{name}" and not is_deleted(name)
            if name in self._before or keys.retirement(self._old._replace(inner=name)) not in retired
        ]

    async def _copy_file(self, name: str) -> str | None:
        """Return the name unless the file has gone. It keeps its recorded digest, so damage is still reported."""
        origin, path = join(self._top, name), join(self._target, name)

        async def choose(_: TransactionBuilder) -> UploadTarget:
            return UploadTarget(self._root.uri_of(path), is_owned=True)

        lock = FileLock(self._backend, choose)
        await lock.acquire()
        try:
            async with lock.renewed():
                content = await asyncio.to_thread(copy_file, self._root, origin, path)
        except NoData:
            if await asyncio.to_thread(self._root.list_files, origin):
                raise
            await unregister_deleted(self._backend, self._new._replace(inner=name), self._backend.db.newest_revision)
            return None
        recorded: Content | None = self._before[name].content if name in self._before else None
        await lock.release(recorded or content, is_stored=True)
        return name

    async def _switch_model(self, txn: TransactionBuilder) -> set[int] | None:
        """Also switches the first versions. Returns as `read_batch` does."""
        model = await self._backend.assets.read_artifact(txn, self._model.id)
        before, copies = [await self._read_registrations(txn, group) for group in (self._old, self._new)]
        if (model.uri, before, copies) != (self._model.uri, self._before, self._copies):
            raise _Outdated
        if (unregistered := copies.keys() - before.keys()) and not unregistered <= set(await self._list_files(txn)):
            raise _Outdated
        await self._backend.files.require_available(txn, self._uri)
        await self._backend.writer.replace(txn, model, moved := replace(model, uri=self._uri))
        write_forwarding(self._backend, txn, self._root.uri_of(self._top), model.id)  # a restore writes none
        return await _switch_versions(self._root, self._store, txn, moved, self._top, done=set())

    def _begin_reading(self) -> TransactionBuilder:
        return TransactionBuilder(self._backend.db, reading=True, revision=self._backend.db.newest_revision)

    async def _read_registrations(self, txn: TransactionBuilder, group: FilePath) -> dict[str, Registration]:
        items = await txn.get_prefix(self._backend.keys.file_records_of(group.group)[0])
        return read_registrations(items, group.directory)

    async def _discard(self) -> None:
        with suppress(SynodError, ContentError, OSError):
            await asyncio.to_thread(self._root.delete, self._target.removesuffix("/artifacts"))
            await unregister_deleted(self._backend, self._new, self._backend.db.newest_revision)


async def needs_directory(root: ArtifactRoot, scope: ArtifactScope, model: Artifact) -> bool:
    """Return True if a logged model at a proxy's HTTP URL has no files yet, and its directory is closed to the store.

    Any other model gets a usable directory when it is created, but such a URL may be another server's.
    """
    if model.uri or not (top := find_directory(root, model)):
        return False
    is_closed = scope.is_hidden_from_team(top) or not await scope.allows(top, write=True)
    return is_closed and not await asyncio.to_thread(root.list_files, top)


async def finish_move(root: ArtifactRoot, store: MlflowStore, model: Artifact) -> None:
    """Let the remaining versions follow a logged model. Its files do not change until they have."""
    backend = store.metadata.backend

    async def build(done: set[int], txn: TransactionBuilder) -> set[int] | None:
        origin = await read_origin(backend, txn, model)
        if not origin or (await backend.assets.read_artifact(txn, model.id)).uri != model.uri:
            return None
        await ArtifactScope(root, backend, txn.revision).require(root.path_of(model.uri) or "", write=True)
        return await _switch_versions(root, store, txn, model, origin, done=done)

    done: set[int] | None = set()
    while done is not None:
        done = await backend.db.transact(CHANGE_ACTION, partial(build, done), reading=True)


async def _switch_versions(
    root: ArtifactRoot, store: MlflowStore, txn: TransactionBuilder, model: Artifact, origin: str, *, done: set[int]
) -> set[int] | None:
    """Give the next versions at ``origin`` their places in a model's directory. Returns as `read_batch` does."""
    backend, old, top = store.metadata.backend, parse_group(root.uri_of(origin)), root.path_of(model.uri) or ""
    holders, switched = await read_batch(backend, txn, old, await find_references(backend, txn, old), done)
    for holder in holders:
        try:
            await require_mutable(backend, txn, old, [], [version := holder.artifact])
        except WrongState:
            continue
        uri = root.uri_of(join(top, holder.path.inner)) + "/" * holder.is_directory
        moved = replace(version, uri=uri)
        if MANIFEST in version.custom:
            files = await asyncio.to_thread(read_files, *holder)
            digest, manifest = await write_manifest(backend, txn, uri, parse_group(uri), files)
            moved = replace(moved, digest=digest, custom=version.custom | {MANIFEST: manifest})
        await switch_version(store, txn, version, moved)
    write_forwarding(backend, txn, root.uri_of(top), model.id, "" if switched is None else origin)
    return switched

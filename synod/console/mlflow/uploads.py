"""The writing side of the artifact proxy: uploads and deletions, with the records and manifests that follow them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, MutableMapping
from contextlib import suppress
from functools import partial
from posixpath import dirname
from typing import Final, NamedTuple, TypeAlias
from weakref import WeakKeyDictionary

from cachetools import LRUCache

from replica.client.errors import Overloaded, SynodError
from synod.console.artifacts.root import ArtifactRoot, Entry, check_path, join
from synod.console.artifacts.scope import ArtifactScope
from synod.console.artifacts.tree import RunTrees
from synod.console.mlflow.blocked_paths import PathBlocked, move_owner
from synod.console.mlflow.file_writes import HashedFile, copy_file, create_file, write_file
from synod.console.mlflow.hashing import DigestTasks
from synod.console.mlflow.model_moves import finish_move, needs_directory
from synod.console.mlflow.moved_paths import CurrentPath
from synod.console.mlflow.run_paths import VERSION_DIRECTORY, ProxyPaths, RunPath
from synod.console.mlflow.source_versions import SourceVersions, VersionPath
from synod.console.mlflow.version_copies import VersionMove
from synod.filestore.digests import digest_file
from synod.filestore.errors import NoData
from synod.filestore.sources import STREAM_BYTES, Source
from synod.metadata import AsyncMetadata
from synod.metadata.assets.file_tree import is_within, relative_name
from synod.metadata.backend import Backend
from synod.metadata.maintenance.space.shared_files import SharedFiles
from synod.metadata.mlflow.api.store import MlflowStore
from synod.metadata.model.errors import NotFound, WrongState
from synod.metadata.objects.file_registry import Content
from synod.metadata.runs.lifecycle.records import KEY_TAG
from synod.metadata.storage.file_paths import FilePath, parse_path, to_location
from synod.metadata.storage.known_reads import KnownReads
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.traces.replacements import is_uploaded_spans, note_replacement
from synod.metadata.uploads.file_locks import FileLock, UploadTarget
from synod.metadata.uploads.files import require_write_access, unregister_deleted
from synod.metadata.uploads.manifests import check_deletion, follow_deletion, source_of
from synod.metadata.uploads.new_files import NewFileUpload
from synod.metadata.uploads.prefetching import file_keys, prefetch_edges, run_keys

DIGEST_WAIT_S: Final = 5.0
"""How long a request waits for stored files to be read for their digests. A longer read continues in the background."""

RECENT_RUNS_MAX: Final = 16

UPDATE_ATTEMPTS: Final = 8
"""After that many, an upload whose versions keep changing is told to try again."""

_Prepare: TypeAlias = Callable[[str], Awaitable[None]]


class _LastUpload(NamedTuple):
    """A run's latest upload, whose reads the next one starts from."""

    path: str
    reads: KnownReads
    was_new: bool
    """Whether it replaced no file. The next one then probably replaces none either, which saves it a read."""


class ArtifactUploads:
    """Changes files on behalf of a client, within its `ArtifactScope`."""

    def __init__(self, trees: RunTrees, digests: DigestTasks) -> None:
        self._root, self._trees, self._digests = trees.root, trees, digests
        self._recent = WeakKeyDictionary[MlflowStore, LRUCache[str, _LastUpload]]()
        """For each connection, by the id of the run."""

    async def upload(self, store: MlflowStore, path: str, body: AsyncIterator[bytes], size: int | None = None) -> None:
        """Write a file atomically as it arrives."""
        upload, buffer = self.begin(store, path), bytearray()
        async for chunk in body:
            buffer += chunk
            if len(buffer) >= STREAM_BYTES:
                break
        else:  # a small file needs no check before its transfer, which saves a round
            await upload.store(buffer)
            return
        file = HashedFile(await asyncio.to_thread(self._root.create, await upload.check(), size), size)
        try:
            async for chunk in body:
                if len(buffer) >= STREAM_BYTES:
                    await asyncio.to_thread(file.write, buffer)
                    buffer = bytearray()
                buffer += chunk
            await asyncio.to_thread(file.write, buffer)
            await upload.replace(lambda _: file.commit())
        finally:
            await asyncio.shield(asyncio.to_thread(file.discard))

    def begin(self, store: MlflowStore, path: str) -> Upload:
        """Return the upload to a path that a client has named."""
        if not path.startswith(VERSION_DIRECTORY):
            path = check_path(path)
        if store not in self._recent:
            self._recent[store] = LRUCache(RECENT_RUNS_MAX)
        return Upload(self._root, store, self._digests, path, recent=self._recent[store])

    async def delete(self, store: MlflowStore, path: str) -> None:
        """Delete a file or a directory. Files that a training has logged are left to garbage collection."""
        backend, revision = store.metadata.backend, await require_write_access(store.metadata)
        paths = ProxyPaths(self._root, store, revision)
        addressed, ((path, model, moving), _) = path, await paths.find_place(path)
        if moving is not None:
            await finish_move(self._root, store, moving)
            await self.delete(store, addressed)
            return
        reading = TransactionBuilder(backend.db, reading=True, revision=revision)
        if (owner := await paths.run_of(path)) is not None:
            stored = await self._stored_paths(paths, backend, owner, path, revision)
            run, name = owner.run, owner.name
        else:
            stored, (run, name) = [path], await paths.private_run_of(path)
            is_above_groups = parse_path(f"/{path}") is None and await self._is_directory(path)
            if is_above_groups and await _protects_files(backend, revision):
                raise WrongState(f"the store protects its versions, which {path!r} may hold. Nothing was deleted")
        if run:
            versions = await SourceVersions(self._root, backend, reading, paths.scope).read(run)
            stored += await versions.find_for_deletion(name)
        for each in stored:
            await paths.scope.require(each, write=True)
            if obstacle := await paths.find_sharer(reading, each):
                raise WrongState(f"{path!r} was not deleted: {obstacle}")
        groups = [group for each in stored if (group := parse_path(self._root.uri_of(each)))]
        held = [group for group in groups if await check_deletion(backend, reading, group)]
        if run:
            await _forget_files(store.metadata, run, name, revision)
        for group in held:
            await follow_deletion(backend, group)
        await self._remove(store, stored, groups, revision)
        if model is not None and await _has_moved(self._root, store, path):
            await self.delete(store, addressed)

    async def _remove(self, store: MlflowStore, stored: list[str], groups: list[FilePath], revision: int) -> None:
        """Remove paths of the root, without harm to the uploads that overlap the deletion or follow it."""
        backend, retired = store.metadata.backend, dict[FilePath, list[str]]()
        for each in () if self._root.is_local else stored:
            if (group := parse_path(self._root.uri_of(each))) and group.kind in {"upload", "mlflow"}:
                names = await asyncio.to_thread(self._root.list_files, each)
                retired[group] = [join(group.inner, name) for name in names]
                await backend.files.retire(group, retired[group])
        is_final = [await asyncio.to_thread(self._root.delete, each) for each in stored]
        for group in retired if all(is_final) else ():
            await backend.files.reinstate(group, retired[group])
        for group in groups:
            for file in await unregister_deleted(backend, group, revision):
                path = self._root.path_of(source_of(file).uri)
                if path and not await asyncio.to_thread(self._root.list_files, path):
                    await self.delete(store, path)

    async def _stored_paths(
        self, paths: ProxyPaths, backend: Backend, owner: RunPath, path: str, revision: int
    ) -> list[str]:
        """Return the paths in the root that hold a run's uploads at or below one of its paths."""
        tree = await self._trees.read(backend, owner.run, owner.directory, revision)
        for layer, _ in tree.logged_at(owner.name):
            if not is_within(layer.name, owner.name) and layer.uri.endswith("/"):
                top = self._root.path_of(layer.uri)
                if top and await self._stat(join(top, relative_name(owner.name, layer.name))):
                    raise WrongState(f"{owner.name!r} was logged as a part of {layer.name!r}: delete that directory")
        files = [each for _, each in tree.logged_at(owner.name) if each is not None]
        stored = [] if tree.is_plain else await paths.private_paths(owner, files)
        if not owner.directory.is_exclusive:  # another run's files may lie beside its own
            top = path.removesuffix(owner.name).removesuffix("/")
            logged = [mount for mount in tree.logged_at(owner.name) if is_within(mount.layer.name, owner.name)]
            return stored + [each for layer, each in logged if each is not None and each == join(top, layer.name)]
        is_needed = await paths.scope.allows(path, write=True) or await self._stat(path)
        return [*stored, path] if is_needed else stored

    async def _stat(self, path: str) -> Entry | None:
        return await asyncio.to_thread(self._root.stat, path)

    async def _is_directory(self, path: str) -> bool:
        return (entry := await self._stat(path)) is not None and entry.is_directory


class Upload:
    """One upload of a file."""

    def __init__(
        self,
        root: ArtifactRoot,
        store: MlflowStore,
        digests: DigestTasks,
        path: str,
        *,
        is_copy: bool = False,
        recent: MutableMapping[str, _LastUpload] | None = None,
    ) -> None:
        self._root, self._store, self._digests, self._path, self._is_copy = root, store, digests, path, is_copy
        self._backend = store.metadata.backend
        parsed = parse_path(f"/{path}")
        self._run_file = file = parsed if parsed and parsed.is_in_run_directory else None
        """The path, if it looks like that of a run's file."""
        self._recent = {} if recent is None else recent
        last = self._recent.pop(file.name, None) if file else None
        self._follows_sibling = False
        """Whether a new file has just been stored in the same directory."""
        known = last.reads if last and last.path != path else None  # they show their own file as locked
        self._new_file_reads: tuple[list[bytes], KnownReads] | None = None
        """The arguments of `NewFileUpload.run`, if the file is probably new and the root can create it exclusively."""
        prefetch = [self._backend.keys.external(file.name), *file_keys(self._backend, file)] if file else []
        if file and last and known and (run := known.keys.get(prefetch[0])):
            run_key, record_key = run_keys(self._backend, int(run.value), file.inner, f"/{path}")
            prefetch += run_key, record_key
            if last.was_new:
                self._follows_sibling = dirname(last.path) == dirname(path)
                own_keys = [self._backend.keys.registration(file), record_key]
                if root.is_local:
                    removals = self._backend.keys.condemnation(file.group), self._backend.keys.retirement(file)
                    self._new_file_reads = [*own_keys, *removals], known
                known = known.assuming_absent(own_keys)
        self._known_revision = known.revision if known else 0
        self._lock = FileLock(self._backend, self._choose, prefetch, known)
        self._stored = ""
        """Where in the root the file goes."""
        self._name = ""
        """As `UploadTarget.name`."""
        self._place, self._chosen_at = CurrentPath(""), 0
        """What the client's path stood for at the last attempt, and the revision of that."""
        self._moved_to = ""
        """The directory that this upload has created. No other store has it, whatever the time of a claim says."""
        self._bypassed: FilePath | None = None
        """Its path in the run's directory, if it goes elsewhere."""

    @property
    def stored(self) -> str:
        """After `check` or `replace`, where in the root the file goes."""
        return self._stored

    async def check(self) -> str:
        """Raise the errors that are known before the transfer, and return where in the root the file goes."""
        await self._unblock(self._lock.check)
        return self._stored

    async def _unblock(self, attempt: Callable[[], Awaitable[object]]) -> None:
        """Make an attempt on the lock. If the path must not be written, move its owner and repeat it."""
        for _ in range(UPDATE_ATTEMPTS):
            try:
                await attempt()
            except PathBlocked:
                if self._is_copy:
                    raise
                if (moved := await move_owner(self._root, self._store, self._place, self._chosen_at)) is None:
                    raise
                self._moved_to = moved
            else:
                return
        raise Overloaded(f"the files beside {self._path!r} keep changing, and it was not stored")

    async def store(self, content: bytearray) -> None:
        """Write and record a file that is in memory."""
        if self._new_file_reads is None:
            await self.replace(partial(write_file, self._root, content))
        else:
            # A cancelled request must not leave the file without its record.
            await asyncio.shield(self._store_new(content, *self._new_file_reads))

    async def _store_new(self, content: bytearray, keys: list[bytes], known: KnownReads) -> None:
        create = partial(create_file, self._root, content)
        choose = partial(self._choose, is_new=True)
        upload = NewFileUpload(self._backend, choose, lambda: asyncio.to_thread(create, self._stored))
        # A deletion changes no key of a file that has no record yet. A second upload may even have created it again.
        # The kernel has the file cached, so reading it does not block.
        if await upload.run(keys, known) and self._root.has_content(self._stored, content):
            self._remember(upload.known)
            return
        created = self._stored if upload.created else ""
        self._lock.created, self._lock.known = upload.created, None
        # The file that is there now is this upload's, or that of a later one, which a version may have got since.
        await self.replace(lambda path: create(path) if path == created else write_file(self._root, content, path))

    def _remember(self, known: KnownReads | None) -> None:
        if self._run_file and known:
            registration = known.keys.get(self._backend.keys.registration(self._run_file))
            was_new = registration is not None and registration.version == 1
            self._recent[self._run_file.name] = _LastUpload(self._path, known, was_new)

    async def replace(
        self,
        write: Callable[[str], Content | None],
        wait_s: float | None = DIGEST_WAIT_S,
        prepare: _Prepare | None = None,
    ) -> None:
        """Call ``write`` with the file's path in the root, and record the content that it returns, or else reads.

        ``prepare`` is awaited with the same path first, also under the file's lock.
        """
        await self._unblock(self._lock.acquire)
        # A lock that a cancelled request left behind would delay the client's next attempt.
        await asyncio.shield(self._replace(write, wait_s, prepare))

    async def _replace(
        self, write: Callable[[str], Content | None], wait_s: float | None, prepare: _Prepare | None
    ) -> None:
        try:
            old_spans = None
            if is_uploaded_spans(self._stored):
                old_spans = await asyncio.to_thread(self._root.stat, self._stored)
            if old_spans is not None:
                shared = SharedFiles(self._backend, to_location(self._root.uri))
                if obstacle := await shared.explain(self._stored):
                    raise WrongState(f"{self._stored!r} was not replaced: {obstacle}")
            async with self._lock.renewed():
                if prepare is not None:
                    await prepare(self._stored)
                content = await asyncio.to_thread(write, self._stored)
            is_unread = await self._lock.release(content, is_stored=True)
        except Exception:
            with suppress(SynodError):
                if await self._lock.release(None, is_stored=False):
                    await self._digests.run(self._record_digest(), self._stored, wait_s)
            raise
        self._remember(self._lock.known)
        if old_spans is not None:
            await note_replacement(self._store.traces, self._stored)
        if is_unread:
            await self._digests.run(self._record_digest(), self._stored, wait_s)
        if self._lock.target.name and (self._lock.target.copies or self._lock.has_lost_holder):
            await self._update_versions()
        elif self._lock.has_lost_holder and not self._is_copy:
            raise Overloaded(f"a version has left {self._stored!r} during the upload, and has not got it")
        elif self._place.model is not None and await _has_moved(self._root, self._store, self._stored):
            raise Overloaded(f"a logged model has left {self._stored!r} during the upload, and has not got it")

    async def _record_digest(self) -> None:
        with suppress(NoData):
            if await asyncio.to_thread(self._root.stat, self._stored):  # which follows no link out of the root
                source = Source(self._root.uri).child(self._stored)
                file = await asyncio.to_thread(digest_file, source, "", content_defined=False)
                await self._lock.record_digest(Content(file.size, file.digest, file.packed))

    async def _prefetch_run(self, txn: TransactionBuilder) -> None:
        """Read in one message what `_choose` and the lock need to know of the file's run."""
        backend, keys, file = self._backend, self._backend.keys, self._run_file
        if self._follows_sibling and txn.revision == self._known_revision:  # it has started from the sibling's reads
            return
        if file and (external := txn.cached(keys.external(file.name))):
            run = int(external.value)
            own = [keys.run_markers(run)[1], keys.tag(run, KEY_TAG)]
            await asyncio.gather(
                txn.prefetch(own + run_keys(backend, run, file.inner, f"/{self._path}")),
                prefetch_edges(backend, txn, run, file, with_versions=True),
            )

    async def _choose(self, txn: TransactionBuilder, *, is_new: bool = False) -> UploadTarget:
        await self._prefetch_run(txn)
        paths = ProxyPaths(self._root, self._store, txn.revision)
        self._place, found = (CurrentPath(self._path), False) if self._is_copy else await paths.find_place(self._path)
        (stored, model, moving), self._chosen_at = self._place, txn.revision
        if moving is not None or (model is not None and await needs_directory(self._root, paths.scope, model)):
            raise PathBlocked(f"{self._path!r} was not stored: its logged model is moving")
        if model is not None:
            txn.require_unchanged(self._backend.keys.object(model.id), model.revision)
        owner = await paths.run_of(stored)
        run, name = (owner.run, owner.name) if owner else await paths.private_run_of(stored)
        self._name, self._bypassed = "" if found or self._is_copy else name, None
        name, versions = self._name, SourceVersions(self._root, self._backend, txn, paths.scope)
        if name:
            await versions.read(run)
        if owner and name:
            addressed, mirrored = stored, set(versions.mirrored_sources(name).values())
            stored = await paths.upload_path(txn, owner, addressed, mirrored, is_new=is_new)
            if stored != addressed and owner.directory.is_exclusive:  # no version lies in any other directory
                self._bypassed = parse_path(self._root.uri_of(addressed))
        await paths.scope.require(stored, write=True)
        is_writable = (owner and name) or (self._moved_to and is_within(stored, self._moved_to))
        if not is_writable and (obstacle := await paths.find_obstacle(txn, stored)):
            raise PathBlocked(f"{stored!r} was not stored: {obstacle}")
        if self._follows_sibling and self._root.is_local:  # the kernel has the directory cached, so this does not block
            self._root.check_new_file(stored)
        else:
            await asyncio.to_thread(self._root.check_new_file, stored)
        uri = self._root.uri_of(stored)
        # A version that was registered after the file had been allowed has made its own copies, and may be protected.
        needs_copies = name and uri != self._lock.created
        self._stored, copies = stored, await self._find_copies(versions, [stored]) if needs_copies else {}
        others = tuple(place.version for places in copies.values() for place in places)
        return UploadTarget(uri, run, name, others, is_owned=model is not None)

    async def _find_copies(self, versions: SourceVersions, written: Collection[str]) -> dict[str, list[VersionPath]]:
        """Return the versions that still need a copy of the file, by its path."""
        copies: dict[str, list[VersionPath]] = {}
        for place in await versions.find_for_upload(self._name, self._bypassed):
            if place.path not in written:
                copies.setdefault(place.path, []).append(place)
        return copies

    async def _update_versions(self) -> None:
        """Give the stored file to the versions that keep theirs elsewhere. Another upload may move them meanwhile."""
        backend, run, written = self._backend, self._lock.target.run, {self._stored}
        for _ in range(UPDATE_ATTEMPTS):
            reading = TransactionBuilder(backend.db, reading=True, revision=backend.db.newest_revision)
            scope = ArtifactScope(self._root, backend, reading.revision)
            versions = await SourceVersions(self._root, backend, reading, scope).read(run)
            if not (copies := await self._find_copies(versions, written)):
                return
            for path, places in copies.items():
                try:
                    upload = Upload(self._root, self._store, self._digests, path, is_copy=True)
                    await upload.replace(partial(copy_file, self._root, self._stored))
                    written.add(path)
                except PathBlocked:
                    if moved := await VersionMove(self._root, self._store, run, places).run(self._stored):
                        written.add(moved)
        raise Overloaded(
            f"the versions that were registered from {self._name!r} keep changing, and not all have got it"
        )


async def _has_moved(root: ArtifactRoot, store: MlflowStore, path: str) -> bool:
    """Return True if the logged model that had a path has left it before this connection's last transaction."""
    return (await ProxyPaths(root, store, store.metadata.backend.db.newest_revision).resolve(path)).path != path


async def _protects_files(backend: Backend, revision: int) -> bool:
    return await backend.protection.is_enabled(revision) or bool(await backend.db.pins.pins(revision))


async def _forget_files(metadata: AsyncMetadata, run: int, path: str, revision: int) -> None:
    """Delete the artifacts of a run's files at or below a path. Raises `Referenced` if a run has used one."""
    prefix = f"{path}/" if path else ""
    # Repeated, because a file hides earlier ones of the same name.
    while files := [
        file for name, file in (await metadata.files(run, at=revision)).items() if f"{name}/".startswith(prefix)
    ]:
        for file in files:
            with suppress(NotFound):
                await metadata.delete(file, remove_files=False)
        revision = metadata.backend.db.newest_revision

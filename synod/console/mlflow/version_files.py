"""Gives a version that MLflow's client registers a manifest, and one directory that holds exactly its files.

That is the directory in which they already are, whichever API logged them. Only a source that mixes several uploads is
copied, to a new one.

The manifest is built from the uploads' registrations and from native manifests, on condition that no registration
changes. After three conflicts, the files are listed after the commit instead. With one directory as its URI, the
version's one reference protects its files from the `gc` of every release.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

import msgspec

from replica.client.errors import Overloaded
from synod.console.artifacts.root import check_path, join
from synod.console.artifacts.tree import Mount, RunTrees, list_sizes
from synod.console.mlflow.hashing import DigestTasks
from synod.console.mlflow.model_moves import LoggedModelMove
from synod.console.mlflow.registry import CreateVersion
from synod.console.mlflow.run_paths import ProxyPaths, RunPath
from synod.console.mlflow.uploads import DIGEST_WAIT_S, UPDATE_ATTEMPTS
from synod.console.mlflow.version_copies import VersionDirectory
from synod.datasets.content.manifest import MANIFEST
from synod.filestore.errors import UnsafeName
from synod.filestore.files import File
from synod.metadata import Artifact
from synod.metadata.assets.file_tree import LOWEST, Layer, PlacedFile, merge_layers
from synod.metadata.assets.models import SOURCE_ROLE, VersionFiles
from synod.metadata.assets.stored_files import map_in_threads
from synod.metadata.maintenance.space.released import read_deleted
from synod.metadata.mlflow.api.errors import invalid
from synod.metadata.mlflow.api.models.sources import Source
from synod.metadata.mlflow.api.store import MlflowStore
from synod.metadata.objects.file_registry import Registration, lists_files
from synod.metadata.storage.file_paths import confined_directory, parse_path
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.uploads.files import require_write_access
from synod.metadata.uploads.locations import served_uri
from synod.metadata.uploads.manifests import (
    complete_manifest,
    read_files,
    read_registrations,
    to_entry,
    write_manifest,
)

CONDITIONAL_ATTEMPTS: Final = 3
"""After that many, a registration no longer waits for a pause in the run's uploads, and reads its files afterwards."""


class _CopyNeeded(Exception):
    """No directory holds exactly the files of the source."""

    def __init__(self, run: int, role: str, files: dict[str, tuple[str, File]]) -> None:
        super().__init__()
        self.run, self.role, self.files = run, role, files


class _MoveNeeded(Exception):
    """The source lies in a logged model whose directory another store may write to."""

    def __init__(self, model: Artifact) -> None:
        super().__init__()
        self.model = model


async def create_version(trees: RunTrees, digests: DigestTasks, store: MlflowStore, request: CreateVersion) -> object:
    """Handle ``model-versions/create``."""
    finder, versions, fields = _SourceFiles(trees, store), store.registry.versions, msgspec.structs.asdict(request)
    for _ in range(UPDATE_ATTEMPTS):
        try:
            created = await versions.create(**fields, find_files=finder.find)
            break
        except _CopyNeeded as needed:
            await finder.copy(needed)  # between two transactions, so that other registrations do not wait for it
        except _MoveNeeded as needed:
            await LoggedModelMove(trees.root, store, needed.model).run()
    else:
        raise Overloaded("the files of the logged model keep changing, and no version was created")
    if finder.has_pending_files or not finder.attempts:  # a copy of a version may inherit pending files
        backend = store.metadata.backend
        _, version = await store.registry.reader.find_version(created.name, created.version, backend.db.newest_revision)
        path, paths = trees.root.path_of(version.uri), ProxyPaths(trees.root, store, backend.db.newest_revision)
        if lists_files(version) and not version.digest and path is not None and await paths.scope.allows_sharing(path):
            await digests.run(complete_manifest(backend, version.id, trees.root.uri), version.uri, DIGEST_WAIT_S)
    return {"model_version": created}


class _SourceFiles:
    """Finds the files of one new version."""

    def __init__(self, trees: RunTrees, store: MlflowStore) -> None:
        self._root, self._trees, self._store, self._backend = trees.root, trees, store, store.metadata.backend
        self.attempts = 0
        self._copied: tuple[VersionFiles, list[File]] | None = None
        self._registrations: dict[str, dict[str, Registration]] = {}
        """By the directory of their group, as of the current attempt."""
        self.has_pending_files = False

    async def find(self, txn: TransactionBuilder, source: Source) -> VersionFiles:
        """Return the files at a source. Raises `_CopyNeeded`, `_MoveNeeded` and `MlflowError`."""
        self.attempts, self._registrations, self.has_pending_files = self.attempts + 1, {}, False
        if self._copied is not None:
            return await self._with_manifest(txn, *self._copied)
        try:
            path = check_path(source.proxied_path or "")
        except UnsafeName:
            path = ""
        paths = ProxyPaths(self._root, self._store, txn.revision)
        if not await self._is_served(txn, paths, source, path):
            return VersionFiles(source.files)  # no upload could find the version, to keep its manifest current
        if not await paths.scope.allows(confined_directory(self._backend.keys.prefix.decode()), write=True):
            await require_write_access(self._store.metadata)  # a copy or a manifest is stored before the commit
        addressed, (path, model, _) = path, await paths.resolve(path)
        owner = await paths.run_of(path)
        if owner is None and not await paths.scope.allows_sharing(path, txn.revision):
            return VersionFiles(source.files)
        if model is not None:
            await self._require_own_model(txn, paths, model)
        tree = owner and await self._trees.read(self._backend, owner.run, owner.directory, txn.revision)
        mounts = tree.logged_at(owner.name) if owner and tree else []
        name, role = (owner.name, SOURCE_ROLE + owner.name) if owner else ("", "model")
        if inherited := await self._inherit(txn, mounts, name):
            return inherited._replace(role=role)
        has_directory = owner is None or (
            owner.directory.is_layer and await paths.scope.allows_sharing(path, txn.revision)
        )
        files = await self._list(txn, paths, path if has_directory else None, name, mounts)
        uri = await self._directory_of(files) if files else await self._empty_directory(paths, owner, path)
        if uri is None or (files and await paths.find_other_writer(txn, parse_path(uri))):
            raise _CopyNeeded(owner.run if owner else 0, role, files)
        self.has_pending_files = self.attempts > CONDITIONAL_ATTEMPTS or not all(f.digest for _, f in files.values())
        if self._root.path_of(uri) == path == addressed:
            is_patched_in_place = owner is None or await paths.stored_path(owner, join(path, "new")) == join(
                path, "new"
            )
            found = VersionFiles(uri, role="model" if is_patched_in_place else role)
        else:
            found = VersionFiles(uri, storage_location=self._store.locations.to_mlflow(uri), role=role)
        return await self._with_manifest(txn, found, [file for _, file in files.values()])

    async def _is_served(self, txn: TransactionBuilder, paths: ProxyPaths, source: Source, path: str) -> bool:
        """Return True if a source lies in a file group of this proxy. For an HTTP URL, only an upload shows that."""
        if parse_path(f"/{path}") is None:
            return False
        if source.files:
            return True
        path = (await paths.resolve(path)).path
        if owner := await paths.run_of(path):
            tree = await self._trees.read(self._backend, owner.run, owner.directory, txn.revision)
            if any((file := parse_path(layer.uri)) and file.is_in_run_directory for layer, _ in tree.logged):
                return True
        group = parse_path(f"/{path}")
        return group is not None and bool(await txn.get_prefix(self._backend.keys.file_records_of(group.group)[0]))

    async def _require_own_model(self, txn: TransactionBuilder, paths: ProxyPaths, model: Artifact) -> None:
        """Require that a logged model stays in a directory of this store, where its version gets its later uploads."""
        if await paths.find_other_writer(txn, parse_path(served_uri(model))):
            raise _MoveNeeded(model)
        txn.require_unchanged(self._backend.keys.object(model.id), model.revision)

    async def _with_manifest(self, txn: TransactionBuilder, found: VersionFiles, files: Sequence[File]) -> VersionFiles:
        group = parse_path(found.uri)
        assert group is not None
        digest, manifest = await write_manifest(self._backend, txn, found.uri, group, files)
        return found._replace(digest=digest, manifest=manifest)

    async def _inherit(self, txn: TransactionBuilder, mounts: Sequence[Mount], name: str) -> VersionFiles | None:
        """Return the files of what a training has logged outside the root, if that is the source."""
        if [(layer.name, path) for layer, path in mounts] != [(name, None)]:
            return None
        logged = await self._backend.assets.read_artifact(txn, mounts[0].layer.id)
        if not lists_files(logged):
            return None
        return VersionFiles(logged.uri, logged.digest, logged.custom[MANIFEST], storage_location=logged.uri)

    async def _list(
        self, txn: TransactionBuilder, paths: ProxyPaths, directory: str | None, name: str, mounts: Sequence[Mount]
    ) -> dict[str, tuple[str, File]]:
        """Return each file at a name of the tree, with its path in the root. ``directory`` is the lowest layer's."""
        contents: list[tuple[Layer, Sequence[File]]] = []
        stored: dict[Layer, str] = {}
        for layer, path in mounts:
            if path is None or not await paths.scope.allows_sharing(path, txn.revision):
                raise invalid(
                    f"The source includes {layer.name!r}, which is at {layer.uri}, where this server cannot read it "
                    "for this store. No version was created: log it into the server's artifact root."
                )
            contents.append((layer, await self._list_logged(txn, layer, path)))
            stored[layer] = path
        if directory is not None:
            await self._read_registrations(txn, directory)
            is_deleted = await read_deleted(self._store.metadata, self._root.uri_of(directory), txn.revision)
            recorded = set(stored.values())
            for inner in await asyncio.to_thread(list_sizes, self._root, directory):
                if (path := join(directory, inner)) not in recorded and not is_deleted(inner):
                    layer = Layer(join(name, inner), LOWEST, "a file")
                    contents.append((layer, [await self._entry(txn, path)]))
                    stored[layer] = path
        merged: dict[str, PlacedFile] = merge_layers(name, contents)
        return {each: (join(stored[layer], inner), file) for each, (file, layer, inner) in merged.items()}

    async def _list_logged(self, txn: TransactionBuilder, layer: Layer, path: str) -> Sequence[File]:
        group = parse_path(self._root.uri_of(path))
        if group is None or group.kind != "mlflow":
            logged = await self._backend.assets.read_artifact(txn, layer.id)
            if group is not None and lists_files(logged):
                return await asyncio.to_thread(read_files, logged, group)
        if not layer.uri.endswith("/"):
            return [await self._entry(txn, path)]
        return [to_entry(name, None) for name in await asyncio.to_thread(list_sizes, self._root, path)]

    async def _entry(self, txn: TransactionBuilder, path: str) -> File:
        """Return the entry of an upload, which is pending unless its registration has its content."""
        group = parse_path(self._root.uri_of(path))
        registration = (await self._read_registrations(txn, path)).get(group.inner) if group else None
        is_current = self.attempts <= CONDITIONAL_ATTEMPTS
        return to_entry(path.rpartition("/")[2], registration.content if registration and is_current else None)

    async def _read_registrations(self, txn: TransactionBuilder, path: str) -> dict[str, Registration]:
        if (group := parse_path(self._root.uri_of(path))) is None or self.attempts > CONDITIONAL_ATTEMPTS:
            return {}
        if group.directory not in self._registrations:
            items = await txn.get_prefix(self._backend.keys.file_records_of(group.group)[0])
            self._registrations[group.directory] = read_registrations(items, group.directory)
        return self._registrations[group.directory]

    async def _directory_of(self, files: dict[str, tuple[str, File]]) -> str | None:
        """Return the URI of the file, or of the directory that holds exactly these files, if there is one."""
        name, (path, _) = next(iter(files.items()))
        top = path.removesuffix(name).removesuffix("/")
        group = parse_path(f"/{top}")
        if group is None or group.kind == "legacy" or any(join(top, name) != path for name, (path, _) in files.items()):
            return None
        is_logged_file = "" in files and group.kind == "upload"
        if is_logged_file and len(await asyncio.to_thread(self._root.entries, top.rpartition("/")[0])) > 1:
            return None  # MLflow's client would download all of the directory that it was logged with
        sizes = await asyncio.to_thread(list_sizes, self._root, top)
        if missing := [path for name, (path, _) in files.items() if name not in sizes]:
            raise invalid(f"The file {self._root.uri_of(missing[0])} is missing. No version was created: log it again.")
        for name, (path, file) in files.items():
            if file.digest and file.size != sizes[name] and group.kind == "mlflow":  # written without the proxy
                files[name] = path, to_entry(file.name, None)
        return self._root.uri_of(top) + "/" * ("" not in files) if len(sizes) == len(files) else None

    async def _empty_directory(self, paths: ProxyPaths, owner: RunPath | None, path: str) -> str:
        """Return the URI at which later uploads to a source are stored."""
        return self._root.uri_of(await paths.stored_path(owner, path) if owner else path) + "/"

    async def copy(self, needed: _CopyNeeded) -> None:
        """Copy the files to a new upload, which `find` then returns."""
        directory = VersionDirectory(self._root, await self._backend.files.identity.ensure(), needed.run)

        def copy_entry(item: tuple[str, File]) -> File:
            origin, file = item
            copied = directory.copy(origin, file)
            is_replaceable = getattr(parse_path(f"/{origin}"), "kind", "") == "mlflow"
            if file.digest not in {"", copied.digest} and not is_replaceable:
                raise invalid(f"The file {self._root.uri_of(origin)} is damaged. No version was created: log it again.")
            return copied

        files = await map_in_threads(copy_entry, list(needed.files.values()))
        uri = directory.uri(files[0].name if "" in needed.files else "")
        location = self._store.locations.to_mlflow(uri)
        found = VersionFiles(uri, storage_location=location, role=needed.role, upload_id=directory.upload_id)
        self._copied = found, files

"""Which run or version a path of the artifact proxy belongs to, and where an upload to it is stored."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Collection, Iterable
from functools import cached_property
from typing import Final, NamedTuple

import msgspec

from replica.client import KeyValue
from synod.console.artifacts.root import ArtifactRoot, check_path, join
from synod.console.artifacts.scope import ArtifactScope
from synod.console.mlflow.moved_paths import CurrentPath, read_origin, resolve_path
from synod.filestore.listing import RESERVED_PREFIX
from synod.metadata import Artifact, Execution
from synod.metadata.assets.file_tree import overlap
from synod.metadata.maintenance.space.shared_files import SharedFiles
from synod.metadata.mlflow.api.errors import MlflowError, invalid, not_found
from synod.metadata.mlflow.api.store import MlflowStore
from synod.metadata.model import MODEL_TYPE
from synod.metadata.objects.file_registry import Registration
from synod.metadata.runs.lifecycle.run_directories import RunDirectory, private_directory, read_run_directory
from synod.metadata.storage.file_paths import STORE_ID, FilePath, is_pinned, parse_path, to_location
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.uploads.files import registration_keys, upload_id
from synod.metadata.uploads.locations import to_proxied
from synod.metadata.uploads.manifests import find_references, is_abandoned, read_registrations

VERSION_DIRECTORY: Final = f"{RESERVED_PREFIX}version-"
"""With a version's id, a directory that has exactly its files, whatever its run has logged since."""

_VERSION_PATH: Final = re.compile(rf"{re.escape(VERSION_DIRECTORY)}([0-9]{{1,18}})(?:/(.*))?", re.DOTALL)
_RUN_PATH: Final = re.compile(r"(?P<directory>(?:.*?/)?(?P<run>[0-9a-f]{32})/artifacts)(?:/(?P<name>.*))?", re.DOTALL)
_PRIVATE_PATH: Final = re.compile(r"stores/([^/]+)/([0-9]{1,18})/[0-9a-f]{32}/artifacts/(.+)", re.DOTALL)
_MOVED_MODEL: Final = re.compile(rf"stores/({STORE_ID.pattern})/[0-9]+/models/m-[0-9a-f]{{32}}/artifacts")


class RunPath(NamedTuple):
    """A path below a run's artifact URI."""

    run: int
    directory: RunDirectory
    name: str
    """The path in the run's tree."""


class ProxyPaths:
    """Interprets the paths of one request, as of a revision."""

    def __init__(self, root: ArtifactRoot, store: MlflowStore, revision: int) -> None:
        self._root, self._store, self._backend, self._revision = root, store, store.metadata.backend, revision
        self.scope = ArtifactScope(root, self._backend, revision)

    @cached_property
    def shared(self) -> SharedFiles:
        """The files that the store's original or its copies may need."""
        return SharedFiles(self._backend, to_location(self._root.uri))

    async def resolve(self, path: str) -> CurrentPath:
        """Return where a path in normal form leads, if the logged model that had it has moved."""
        return await resolve_path(self._root, self._backend, path, self._revision)

    async def find_place(self, path: str) -> tuple[CurrentPath, bool]:
        """Return the place that a client's path stands for, and whether that names a `VERSION_DIRECTORY`."""
        if (found := await self.version_of(path)) is None:
            place = current = await self.resolve(check_path(path))
        else:
            current = await self.resolve(stored := await self.version_path(*found))
            place = current if current.path == stored else CurrentPath(stored)  # it may have stayed behind
        if current.model is not None:
            reading = TransactionBuilder(self._backend.db, reading=True, revision=self._revision)
            if await read_origin(self._backend, reading, current.model):
                place = place._replace(moving=current.model)
        return place, found is not None

    async def run_of(self, path: str) -> RunPath | None:
        """Return the run whose artifact URI holds a path."""
        if (match := _RUN_PATH.fullmatch(path)) is None or is_pinned(f"/{path}"):
            return None
        try:
            run = await self._store.runs.resolve(match["run"], self._revision)
        except MlflowError:
            return None
        directory = await read_run_directory(self._backend, run, self._revision, to_proxied)
        is_own = self._root.path_of(directory.uri) == match["directory"]
        return RunPath(run.id, directory, match["name"] or "") if is_own else None

    async def private_run_of(self, path: str) -> tuple[int, str]:
        """Return the run whose private directory holds a path, and the name in it; otherwise 0 and an empty name."""
        if match := await self._match_private(path):
            (run,) = await self._backend.reader.read_stored([int(match[2])], self._revision)
            return (run.id, match[3]) if isinstance(run, Execution) else (0, "")
        return 0, ""

    async def is_same_file(self, earlier: str, stored: str) -> bool:
        """Return True if two paths of the root are places of the same file of one run or logged model."""

        async def identify(path: str) -> tuple[int, str]:
            owner = await self.run_of(path)
            return (owner.run, owner.name) if owner else await self.private_run_of(path)

        if (await self.resolve(earlier)).path == stored:
            return True
        return (file := await identify(stored))[0] != 0 and await identify(earlier) == file

    async def _match_private(self, path: str) -> re.Match[str] | None:
        match = _PRIVATE_PATH.fullmatch(path)
        return match if match and match[1] == await self._backend.files.identity.read() else None

    async def private_paths(self, owner: RunPath, files: Iterable[str]) -> list[str]:
        """Return the places of a path in the first private directory of its run, and in those that hold ``files``."""
        found = {await self.private_path(owner)}
        for file in files:
            if (match := await self._match_private(file)) and int(match[2]) == owner.run:
                found.add(join(file[: match.start(3) - 1], owner.name))
        return sorted(found)

    async def private_path(self, owner: RunPath, generation: int = 0) -> str:
        """Return the place of a path in its run's private directory, ``stores/STORE/RUN/HASH/artifacts``.

        Uploads go there if a key or a native id gives several runs one artifact URI, or if a team may not write to it.
        """
        return join(private_directory(await self._backend.files.identity.ensure(), owner.run, generation), owner.name)

    async def is_recorded(self, owner: RunPath, stored: str) -> bool:
        """Return True if the run has an artifact for its upload to a path of the root."""
        return await self._read_external(owner, stored) is not None

    async def is_only_upload(self, owner: RunPath, stored: str) -> bool:
        """Like `is_recorded`, and False if a later upload of that name may lie elsewhere; see `upload_path`."""
        return (item := await self._read_external(owner, stored)) is not None and item.version == 1

    async def _read_external(self, owner: RunPath, stored: str) -> KeyValue | None:
        key = self._backend.keys.external(upload_id(owner.run, owner.name, self._root.uri_of(stored)))
        return await self._backend.db.get_key(key, self._revision)

    async def stored_path(self, owner: RunPath, path: str) -> str:
        """Return where an upload to a run's path is stored. A file that was stored at that path stays there."""
        is_usable = owner.directory.is_exclusive and not self.scope.is_hidden_from_team(path)
        if (is_usable and await self.scope.allows(path, write=True)) or await self.is_recorded(owner, path):
            return path
        return await self.private_path(owner)

    async def upload_path(
        self, txn: TransactionBuilder, owner: RunPath, path: str, mirrored: Collection[str], *, is_new: bool
    ) -> str:
        """Like `stored_path`, or if that must not be written, the first place in a private directory that may be.

        ``mirrored`` are the sources that hold the path, and out of which versions have moved. In another store, those
        versions may still lie there, and would have new files beside their old ones.
        """

        async def is_blocked(stored: str) -> bool:
            directory = stored.removesuffix(owner.name).removesuffix("/")
            return bool(await self.find_obstacle(txn, stored, is_new=is_new)) or any(
                [await self.find_sharer(txn, join(directory, source)) for source in mirrored]
            )

        stored, generation = await self.stored_path(owner, path), 0
        while await is_blocked(stored):
            if passed := await self._read_external(owner, stored):
                txn.put(passed.key, passed.value)  # downloads read this key anyway, and see that it was written again
            generation = await self._skip_retired(owner, generation)
            stored, generation = await self.private_path(owner, generation), generation + 1
        return stored

    async def _skip_retired(self, owner: RunPath, first: int) -> int:
        """Return a generation from ``first`` on in which a path is not retired.

        A file that is deleted after each upload retires one after the other, so this is an exponential search.
        """

        async def is_retired(generation: int) -> bool:
            file = parse_path(self._root.uri_of(await self.private_path(owner, generation)))
            assert file is not None
            return await self._backend.files.was_retired(file, self._revision)

        low = high = first
        while await is_retired(high):
            low, high = high + 1, 2 * high + 1
        while low < high:
            middle = (low + high) // 2
            low, high = (middle + 1, high) if await is_retired(middle) else (low, middle)
        return high

    async def find_obstacle(self, txn: TransactionBuilder, stored: str, *, is_new: bool = False) -> str:
        """Return why a path of the root must not be written, or an empty string.

        ``is_new`` is for a `NewFileUpload`, which itself declines a path that a version has.
        """
        if (file := parse_path(self._root.uri_of(stored))) is None:
            return ""
        if await self._backend.files.is_retired(txn, file):
            return "it was deleted or removed as garbage, and a late request may remove it again. Use another name"
        if file.kind != "mlflow":
            if await is_abandoned(self._backend, txn, file):
                return "what lay in that directory has moved or was deleted. Ask for the version's download URI again"
            return await self.find_sharer(txn, stored.removesuffix(file.inner).removesuffix("/"))  # it has one manifest
        if obstacle := await self.find_other_writer(txn, file):
            return obstacle
        # The lock reads both keys anyway. Only an upload that changes a file or a version asks the root for claims.
        await txn.prefetch(registration_keys(self._backend, file))
        if (item := await txn.peek(self._backend.keys.registration(file))) is not None:
            recorded_ms = msgspec.msgpack.decode(item.value, type=Registration).time_ms
            if obstacle := await self.shared.explain(stored, recorded_ms):
                return obstacle
        return "" if is_new else await self._explain_versions(txn, file)

    async def find_other_writer(self, txn: TransactionBuilder, file: FilePath | None) -> str:
        """Return which other store may add and delete files in a path's directory, or an empty string."""
        return await self.shared.explain_inherited() if file and await self._is_inherited(txn, file) else ""

    async def find_sharer(self, txn: TransactionBuilder, stored: str) -> str:
        """Return which other store may need a file at or below a path of the root, or an empty string."""
        file = parse_path(self._root.uri_of(stored))
        if obstacle := await self.find_other_writer(txn, file):
            return obstacle if await asyncio.to_thread(self._root.list_files, stored) else ""
        if not await self.shared.read_claims():
            return ""
        if file is None:
            return await self.shared.explain(stored)
        items = await txn.get_prefix(self._backend.keys.file_records_of(file.group)[0])
        registrations = read_registrations(items, file.directory)
        times = (each.time_ms for inner, each in registrations.items() if overlap(inner, file.inner))
        return await self.shared.explain(stored, min(times, default=None))

    async def _is_inherited(self, txn: TransactionBuilder, file: FilePath) -> bool:
        """Return True if this store is a copy, and its original has the run or logged model of a directory too."""
        if (inheritance := self._backend.claimant.inheritance) is None or file.kind != "mlflow":
            return False
        owner = await txn.peek(registration_keys(self._backend, file)[0])
        if owner is None and (moved := _MOVED_MODEL.fullmatch(file.directory)):
            return moved[1] != await self._backend.files.identity.read()
        return owner is not None and owner.create_revision <= inheritance.revision

    async def _explain_versions(self, txn: TransactionBuilder, file: FilePath) -> str:
        """Return which store shares a version that holds a path. It would have new files beside its old ones."""
        ids = await find_references(self._backend, txn, file)
        if not ids or not await self.shared.read_claims():
            return ""
        versions = await self._backend.assets.artifacts(ids, txn.revision)
        for uri, time_ms in {version.uri: version.create_time_ms for version in reversed(versions)}.items():
            if not (top := self._root.path_of(uri)):
                continue
            is_moved = _MOVED_MODEL.fullmatch(file.directory)  # then the version is older than its files
            if obstacle := await (self.find_sharer(txn, top) if is_moved else self.shared.explain(top, time_ms)):
                return obstacle
        return ""

    async def version_of(self, path: str) -> tuple[Artifact, str] | None:
        """Return the version whose `VERSION_DIRECTORY` holds a path, and the name in it. Raises `MlflowError`."""
        if (match := _VERSION_PATH.fullmatch(path)) is None:
            return None
        (version,) = await self._backend.reader.read_stored([int(match[1])], self._revision)
        version = await self._backend.db.pins.version(int(match[1]), self._revision) or version
        if not isinstance(version, Artifact) or version.type != MODEL_TYPE or not version.uri:
            raise not_found(f"The model version {match[1]} was deleted.")
        return version, check_path(match[2] or "")

    async def version_path(self, version: Artifact, name: str) -> str:
        """Return the path in the root of a version's file. Raises `MlflowError`."""
        if (top := self._root.path_of(version.uri)) is None:
            raise invalid(f"The files of {version.name} are at {version.uri}, outside this server's artifact root.")
        await self.scope.require(top)
        if (entry := await asyncio.to_thread(self._root.stat, top)) is None or entry.is_directory:
            return join(top, name)
        if name != entry.name:
            raise invalid(f"{version.name} is the one file {entry.name!r}. Nothing was changed.")
        return top

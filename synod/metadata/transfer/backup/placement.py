"""Where a restore puts the files of each object, and the addresses that the object gets.

The files of new objects go below the target store's own directory, so the store shares none with the original, even in
the same artifact root. Their paths depend only on the backup and the store, so a repeated restore finds them. An
artifact whose directory has other files here gets one to itself.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Mapping
from typing import Any, NamedTuple

from msgspec.structs import replace

from synod.datasets.content.manifest import MANIFEST
from synod.filestore.errors import ContentError
from synod.filestore.listing import check_name
from synod.filestore.sources import Source, default_location
from synod.metadata.assets.stored_files import StorageOptions, hash_file, map_in_threads, uri_in
from synod.metadata.maintenance.relocation import map_custom_uris
from synod.metadata.model import (
    ARTIFACT_URI,
    DETAILS_PROPERTY,
    EXPERIMENT,
    FILE_TYPE,
    LOGGED_MODEL_TYPE,
    AnyObject,
    Artifact,
    Execution,
)
from synod.metadata.model.identifiers import PROXY, is_external_run_id, padded_native_id
from synod.metadata.runs.lifecycle.experiments import read_artifact_uri
from synod.metadata.runs.lifecycle.run_directories import private_directory
from synod.metadata.storage.file_access import find_root, path_in
from synod.metadata.storage.file_paths import (
    PINNED,
    STORES,
    FilePath,
    enclosing_paths,
    hash_path,
    parse_path,
    to_location,
    upload_directory,
)
from synod.metadata.store import AsyncMetadata
from synod.metadata.transfer.backup.occupancy import Occupancy
from synod.metadata.transfer.backup.repository import CatalogEntry, SavedFile, Snapshot
from synod.metadata.transfer.plan import is_mlflow_upload, label_of, mlflow_run_id
from synod.metadata.transfer.records import ObjectRecord
from synod.metadata.uploads.locations import Locations, proxied_path, proxied_uri


class Copy(NamedTuple):
    """A file that the artifact root or the data directory must have."""

    file: SavedFile
    label: str
    may_replace: bool
    """The store has this content's digest, so a different file at the path is damaged."""


class FilePlacement:
    """The paths of one restore's files in the root of the store with the id ``store``."""

    def __init__(
        self,
        metadata: AsyncMetadata,
        snapshot: Snapshot,
        catalog: Mapping[str, CatalogEntry],
        root: str,
        *,
        store: str,
        options: StorageOptions,
    ) -> None:
        self._occupancy = Occupancy(metadata.backend, root, options)
        self._backend, self._db, self._locations = metadata.backend, metadata.backend.db, Locations(root)
        self._backend.writer.add_root(root)
        self._snapshot, self._catalog, self._root, self._store = snapshot, catalog, root, store
        self._options = options
        self.copies: dict[str, Copy] = {}
        """By path in the root."""
        self.data_root = default_location()
        """This user's data directory. It holds the frames and copies of data sets if the store records no root."""
        self.data_copies: dict[str, Copy] = {}
        """The files that existing versions have in the data directory, by path there."""
        self.registrations: dict[str, Mapping[str, Any]] = {}
        """The properties of each new URI."""
        self.manifests: set[str] = set()
        """Those that are manifests in MLflow's directories, which only the references of versions keep."""
        self.conflicts: list[str] = []
        self.withheld: dict[str, str] = {}
        """The conflict for each path at which a file would change an artifact here, unless it is restored elsewhere."""
        self._run_directories: set[str] = set()
        """The paths here of the runs' directories."""
        self._paths: dict[str, str] = {}
        """The path in the root for each new object, by its id in the backup."""
        self._run_names: dict[str, str] = {}
        """The names of the directories of runs that lose their MLflow id, by that id."""
        self._private_names: dict[str, str] = {}
        """The names for the directories that a console has named after a run's id, by that id."""
        self._run_paths: dict[str, str] = {}
        """The directories of the runs that the store has, by their paths in the backup."""
        self._usable_directories: dict[str, str] = {}
        """The results of `_avoid_retired`."""

    def name_directories(self, run: ObjectRecord, uid: str, *, keeps_run_id: bool) -> None:
        """Name those directories of a run after its uid whose names another run may have here."""
        self._private_names[run.id] = hash_path(uid).decode()
        if not keeps_run_id:
            self._run_names[mlflow_run_id(run)] = self._private_names[run.id]

    async def place(self, record: ObjectRecord, uid: str, here: AnyObject | None) -> None:
        """Decide where an object's files go. Call it for the runs first, and for the versions last."""
        if (entry := self._catalog.get(record.id)) is None:
            return
        keeps_directory = ARTIFACT_URI in record.custom or is_external_run_id(record.external_id or "")
        if record.kind == "execution" and not keeps_directory:
            return  # its id names its directory, and changes; its uploads are restored as artifacts
        if here is None:
            path = self._paths[record.id] = await self._free_path(record, uid, entry)
        elif data_path := self._path_in_data_root(record, here):
            for target, file in _targets(data_path, entry):
                self.data_copies[target] = Copy(file, label_of(record), may_replace=True)
            return
        elif not (path := await self._existing_path(record, here, entry)):
            return
        elif record.kind == "execution":
            self._run_paths[entry.path] = path
        if record.kind == "execution":
            self._run_directories.add(path)
        occupants = None if record.digest else await self._occupancy.read(path)
        targets = []
        for target, file in _targets(path, entry):
            if occupants is not None and not file.is_manifest and (other := occupants.extended_by(target)):
                uri = uri_in(self._root, target)
                self.withheld[target] = f"{label_of(record)}: {uri} is not restored, since it would change {other}"
            else:
                targets.append((target, file))
        group = parse_path(f"/{path}")
        # MLflow's clients overwrite files, and users those that Synod did not write.
        is_immutable = group is not None and group.kind != "mlflow"
        self._plan_copies(record, targets, is_immutable or (here is not None and record.type == FILE_TYPE))
        if here is None:
            self._plan_registrations(record, path, targets, is_immutable)

    def _plan_copies(self, record: ObjectRecord, targets: list[tuple[str, SavedFile]], is_replaceable: bool) -> None:
        """Note the files to copy. Only one whose content the object records may replace an existing file."""
        for target, file in targets:
            may_replace = is_replaceable and (MANIFEST in record.custom or file.digest == record.digest)
            if may_replace or target not in self.copies:
                self.copies[target] = Copy(file, label_of(record), may_replace)

    def _plan_registrations(
        self, record: ObjectRecord, path: str, targets: list[tuple[str, SavedFile]], is_immutable: bool
    ) -> None:
        """Note the file registry's entries for an object that is new to this store."""
        has_manifest = MANIFEST in record.custom
        # In MLflow's directories, only the owner registers a file: one without an artifact would look like garbage.
        registers = is_immutable or record.type in {FILE_TYPE, LOGGED_MODEL_TYPE}
        for target, file in targets:
            if file.is_manifest and not is_immutable:
                self.registrations[uri_in(self._root, target)] = {}
                self.manifests.add(uri_in(self._root, target))
            if registers and not has_manifest:
                self.registrations.setdefault(uri_in(self._root, target), {})
        if registers and has_manifest:
            self.registrations[uri_in(self._root, path) + "/" * record.uri.endswith("/")] = record.custom

    async def _free_path(self, record: ObjectRecord, uid: str, entry: CatalogEntry) -> str:
        """Return the usual path of a new object, or one of its own if it cannot share the files there."""
        path = await self._new_path(record, uid, entry)
        group = parse_path(f"/{path}")
        if group is None or not entry.files or not (MANIFEST in record.custom or record.type == FILE_TYPE):
            return path
        digests = {target: file.digest for target, file in _targets(path, entry) if not file.is_manifest}
        occupants = await self._occupancy.read(path)
        # In MLflow's directories, garbage collection would never remove the files that only a version has brought.
        lacks_owner = group.kind == "mlflow" and any(not (each in self.copies or each in occupants) for each in digests)
        if occupants.agree_with(path, digests) and not (record.asset and lacks_owner):
            return path
        for target in digests if record.type == FILE_TYPE else ():
            self.withheld.pop(target, None)
        source = f"{uid} {sorted(digests.items())}"
        if is_mlflow_upload(record):
            directory = await self._avoid_retired(f"{STORES}/{self._store}/0/{hash_path(source).decode()}/artifacts")
            return f"{directory}/{group.inner}"
        return await self._upload_path(source, group.inner)

    async def _new_path(self, record: ObjectRecord, uid: str, entry: CatalogEntry) -> str:
        group = parse_path(f"/{entry.path}")
        if group is not None and group.kind == "mlflow":
            directory = await self._avoid_retired(self._mlflow_directory(record, uid, group))
            return f"{directory}/{group.inner}".rstrip("/")
        if group is None:
            source, inner = f"{entry.path} {[(file.name, file.digest) for file in entry.files]}", entry.path
            inner = inner.replace(PINNED, "")  # a pinned copy comes back as an ordinary upload
        elif group.kind == "upload":
            source, inner = group.directory, group.inner
        else:
            source, inner = group.directory, f"{group.directory.rpartition('/')[2]}/{group.inner}"
        return await self._upload_path(source, inner)

    async def _upload_path(self, source: str, inner: str) -> str:
        upload = self._snapshot.origin
        while True:  # the directory of an earlier restore may have been collected, and is never used again
            upload = "f-" + hash_path(f"{upload} {source}").decode()
            path = f"{upload_directory(self._store, 0, upload)}/{inner}".rstrip("/")
            target = parse_path(f"/{path}")
            assert target is not None
            if await self._db.get_key(self._db.keys.condemnation(target.group)) is None:
                return path

    async def _avoid_retired(self, directory: str) -> str:
        """Return one of MLflow's directories, or if a late request may still remove files there, one of its name."""
        if directory not in self._usable_directories:
            usable, numbers = directory, itertools.count()
            while (group := parse_path(uri_in(self._root, usable))) and await self._has_retired(group):
                owner = f"models/{group.name}" if group.name.startswith("m-") else group.name
                usable = f"{STORES}/{self._store}/{next(numbers)}/{owner}/artifacts"
            self._usable_directories[directory] = usable
        return self._usable_directories[directory]

    async def _has_retired(self, group: FilePath) -> bool:
        pages = self._db.scan_prefix(self._db.keys.retirements_in(group), self._db.newest_revision, keys_only=True)
        return bool(await anext(pages, None))

    def _mlflow_directory(self, record: ObjectRecord, uid: str, group: FilePath) -> str:
        if record.type == FILE_TYPE and (existing := self._run_paths.get(f"{group.root}{group.directory}".lstrip("/"))):
            return existing
        name = self._run_names.get(group.name, group.name)
        match = re.match(rf"{STORES}/([^/]+)/([0-9]{{1,20}})/", group.directory)
        if match and group.directory == private_directory(match[1], int(match[2])):
            name = self._private_names.get(match[2], name)
        if padded_native_id(name) is not None:  # the backup lacks the run, and every store has the same native ids
            name = hash_path(uid).decode()
        directory = re.sub(rf"^{STORES}/[^/]+/", "", group.directory).replace(group.name, name)
        experiment = "" if re.match(r"[0-9]{1,20}/", directory) else "0/"
        return f"{STORES}/{self._store}/{experiment}{directory}"

    def _path_in_data_root(self, record: ObjectRecord, here: AnyObject) -> str | None:
        """Return the path of a version that Synod has written to the data directory, and not to the root."""
        if not isinstance(here, Artifact) or here.digest != record.digest or MANIFEST not in record.custom:
            return None
        path = None if path_in(self._root, here.uri) else path_in(self.data_root, here.uri)
        group = parse_path(f"/{path}") if path else None
        # A file that was published in place is the user's, even in this directory.
        return path if group is not None and group.kind != "mlflow" else None

    async def _existing_path(self, record: ObjectRecord, here: AnyObject, entry: CatalogEntry) -> str:
        """Return where the files of an object that the store has belong, or an empty string to leave them alone."""
        uri = ""
        if isinstance(here, Execution):
            uri = self._locations.to_native(await read_artifact_uri(self._backend, here, self._db.newest_revision))
        elif isinstance(here, Artifact) and here.digest == record.digest:
            uri = here.uri
        path = path_in(self._root, uri)
        if uri and not path and not await self._is_intact(uri, entry):
            self.conflicts.append(f"{here.label} is here already, outside the artifact root; {uri} is not restored")
        return path or ""

    async def _is_intact(self, uri: str, entry: CatalogEntry) -> bool:
        """Return True if an object outside the root has all its saved files, so that there is nothing to restore."""
        # Any writer can set a URI. As in a backup, only a place to which Synod writes, or that was saved, is read.
        root = find_root(Artifact(id=0, type=FILE_TYPE, uri=uri), [entry.root])
        if root is None or not (path := path_in(root, uri)):
            return not entry.files

        def has_content(target: tuple[str, SavedFile]) -> bool:
            name, file = target
            try:
                return hash_file(Source(root, self._options).child(name)) == file.digest
            except (ContentError, OSError):
                return False

        return all(await map_in_threads(has_content, _targets(path, entry)))

    def relocate(self, record: ObjectRecord) -> ObjectRecord:
        """Return a new object's record with the addresses that its files have here."""
        location = str(record.custom.get(ARTIFACT_URI)) if record.type == EXPERIMENT else ""
        is_in_root = bool(location) and path_in(self._snapshot.root, location) is not None
        if is_in_root or location.startswith(f"{PROXY}{STORES}/"):
            # Its new runs must not write to the original's directory.
            return replace(record, custom={name: each for name, each in record.custom.items() if name != ARTIFACT_URI})
        if (path := self._paths.get(record.id)) is None:
            return record
        entry, parent = self._catalog[record.id], path.rpartition("/")[0]
        if record.kind == "execution":
            # The default URI has the experiment's id, which changes.
            return replace(record, custom=record.custom | {ARTIFACT_URI: proxied_uri(path)})
        moves = {entry.path.rpartition("/")[0]: parent, entry.path: path}

        def move(uri: str) -> str:
            old = proxied_path(uri) or path_in(entry.root, uri)
            return proxied_uri(moves[old]) if old and old in moves else uri

        custom, is_directory = map_custom_uris(record.custom, move), record.uri.endswith("/")
        if isinstance(manifest := custom.get(MANIFEST), dict) and manifest.get("external_uri"):
            custom[MANIFEST] = manifest | {"external_uri": "" if is_directory else uri_in(self._root, f"{parent}/")}
        uri = uri_in(self._root, path) + "/" * is_directory
        if record.asset and manifest and isinstance(details := custom.get(DETAILS_PROPERTY), dict):
            # MLflow's client would download what the run has at the source, which need not be this version's files.
            follows_run = str(details.get("storage_location") or details.get("source")).startswith("runs:/")
            if follows_run and self._run_directories.isdisjoint(enclosing_paths(path)):
                custom[DETAILS_PROPERTY] = details | {"storage_location": self._locations.to_mlflow(uri)}
        return replace(record, uri=to_location(uri) if record.uri.startswith("/") else uri, custom=custom)


def _targets(path: str, entry: CatalogEntry) -> list[tuple[str, SavedFile]]:
    """Return the path in the root of each file of an object that is put at ``path``."""
    directory = path if all(file.name for file in entry.files) else path.rpartition("/")[0]
    return [(check_name(f"{directory}/{file.name}".lstrip("/") if file.name else path), file) for file in entry.files]

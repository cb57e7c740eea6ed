"""Restoring a snapshot: its files are copied first, and then its records are imported with the new addresses.

The files of new objects go below the target store's own directory, so the store shares none with the original, even in
the same artifact root. Their paths depend only on the backup and the store, so a repeated restore finds them.
"""

from __future__ import annotations

import asyncio
import itertools
import re
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import IO, Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from replica.datasets.content.digests import Progress, ProgressMeter
from replica.datasets.content.errors import Changed, NoData
from replica.datasets.content.listing import check_name
from replica.datasets.content.manifest import MANIFEST
from replica.datasets.content.sources import Source
from replica.metadata.assets.stored_files import StorageOptions, map_in_threads, path_in, require_inside, uri_in
from replica.metadata.backup.repository import (
    BackupError,
    CatalogEntry,
    Repository,
    SavedFile,
    Snapshot,
    copy_file,
    has_content,
)
from replica.metadata.batching import batched
from replica.metadata.identifiers import PROXY, is_external_run_id, padded_native_id
from replica.metadata.mlflow.files import upload_id
from replica.metadata.mlflow.models.locations import proxied_path, proxied_uri
from replica.metadata.mlflow.store import MlflowStore
from replica.metadata.model import (
    ARTIFACT_URI,
    EXPERIMENT,
    FILE_TYPE,
    LOGGED_MODEL_TYPE,
    RUNNING,
    AnyObject,
    Artifact,
    Execution,
)
from replica.metadata.relocation import map_custom_uris
from replica.metadata.storage.file_paths import STORES, hash_path, parse_path, to_location, upload_directory
from replica.metadata.storage.transaction import TransactionBuilder
from replica.metadata.store import AsyncMetadata
from replica.metadata.traces.store import TraceStore
from replica.metadata.transfer import records
from replica.metadata.transfer.exporter import origin_of
from replica.metadata.transfer.importer import find_imported, import_records
from replica.metadata.transfer.records import End, Header, ObjectRecord, Record
from replica.metadata.transfer.report import ImportReport

BATCH_OBJECTS: Final = 256
BATCH_REGISTRATIONS: Final = 16

_records: Final[msgspec.json.Decoder[Record]] = msgspec.json.Decoder(Record)


class RestoreReport(msgspec.Struct, kw_only=True):
    """The result of `Metadata.restore`."""

    snapshot: str = ""
    files: int = 0
    copied_files: int = 0
    """The files that were not in the artifact root yet."""
    copied_bytes: int = 0
    imported: ImportReport = msgspec.field(default_factory=ImportReport)
    problems: list[str] = []
    """The files that the backup lacks or has damaged. Their objects are restored without them."""


class _Copy(NamedTuple):
    file: SavedFile
    label: str
    may_replace: bool
    """The store has this content's digest, so a different file at the path is damaged."""


class SnapshotRestorer:
    """One restore into a store and its artifact root."""

    def __init__(self, metadata: AsyncMetadata, repository: Repository, root: str, options: StorageOptions) -> None:
        self._metadata, self._db, self._registry = metadata, metadata.backend.db, metadata.backend.files
        self._repository, self._root, self._top = repository, root, Source(root, options)
        self._mlflow, self._options = MlflowStore(metadata, root), options
        self._report = RestoreReport()
        self._conflicts: list[str] = []
        self._catalog: dict[str, CatalogEntry] = {}
        self._paths: dict[str, str] = {}
        """The path in the root for each new object, by its id in the backup."""
        self._copies: dict[str, _Copy] = {}
        """By path in the root."""
        self._registrations: dict[str, Mapping[str, Any]] = {}
        """The properties of each new URI."""

    async def run(self, name: str | None, progress: Progress | None) -> RestoreReport:
        """Restore a snapshot, by default the newest."""
        report = self._report
        with tempfile.TemporaryFile() as exported:
            snapshot = await asyncio.to_thread(self._load, name, exported)
            async with self._registry.pin() as revision:
                same_store = snapshot.origin == await origin_of(self._metadata, revision)
                stream = (record for record in _read(exported) if isinstance(record, ObjectRecord))
                while batch := await asyncio.to_thread(lambda: list(itertools.islice(stream, BATCH_OBJECTS))):
                    ids = [record.id for record in batch]
                    existing = await find_imported(self._metadata, snapshot.origin, ids, same_store=same_store)
                    await asyncio.gather(*(self._plan(snapshot, record, existing.get(record.id)) for record in batch))
                await self._copy_files(progress)
                for uris in batched(self._registrations, BATCH_REGISTRATIONS):
                    await self._db.transact(None, partial(self._register, uris))
                moved = (self._with_new_addresses(snapshot, record) for record in _read(exported))
                traces = TraceStore(self._metadata.backend, [self._root], self._options)
                report.imported = await import_records(self._metadata, moved, traces=traces)
        report.imported.conflicts += sorted(self._conflicts)
        report.problems = [*(f"not backed up: {problem}" for problem in snapshot.problems), *sorted(report.problems)]
        return report

    def _load(self, name: str | None, exported: IO[bytes]) -> Snapshot:
        """Verify the catalog and the records before anything is written."""
        repository = self._repository
        name = self._report.snapshot = repository.choose(name)
        snapshot = repository.read_snapshot(name)
        for entry in repository.read_lines(snapshot.catalog, msgspec.json.Decoder(CatalogEntry)):
            for path in (entry.path, *(file.name for file in entry.files if file.name or file.is_manifest)):
                check_name(path)
            self._catalog.setdefault(entry.object, replace(entry, files=[])).files.extend(entry.files)
        is_whole = False
        for index, record in enumerate(repository.read_lines(snapshot.records, _records)):
            if not index and not (isinstance(record, Header) and record.origin == snapshot.origin):
                break
            if isinstance(record, Header) and record.version > records.VERSION:
                raise BackupError(f"{name} has records of format {record.version}, which need a later release")
            exported.write(msgspec.json.encode(record) + b"\n")
            is_whole = isinstance(record, End) and record.records == index
        if not is_whole:
            raise BackupError(f"the snapshot {name} is damaged: its records are incomplete")
        return snapshot

    async def _plan(self, snapshot: Snapshot, record: ObjectRecord, here: AnyObject | None) -> None:
        """Decide where an object's files go."""
        label = f"{record.type}:{record.name or record.id}"
        if isinstance(here, Artifact | Execution) and record.state not in {here.state, RUNNING}:
            self._conflicts.append(f"{here.label} stays {here.state}; it is {record.state} in the backup")
        if (entry := self._catalog.get(record.id)) is None:
            return
        keeps_directory = ARTIFACT_URI in record.custom or is_external_run_id(record.external_id or "")
        if record.kind == "execution" and not keeps_directory:
            return  # its id names its directory, and changes; its uploads are restored as artifacts
        if here is None:
            path = self._paths[record.id] = await self._new_path(snapshot, entry)
        elif not (path := await self._existing_path(record, here)):
            return
        directory = path if all(file.name for file in entry.files) else path.rpartition("/")[0]
        has_manifest, group = MANIFEST in record.custom, parse_path(f"/{path}")
        # MLflow's clients overwrite files, and users those that Synod did not write.
        is_immutable = group is not None and group.kind != "mlflow"
        # In MLflow's directories, only the owner registers a file: one without an artifact would look like garbage.
        registers = here is None and (is_immutable or record.type in {FILE_TYPE, LOGGED_MODEL_TYPE})
        for file in entry.files:
            target = check_name(f"{directory}/{file.name}".lstrip("/") if file.name else path)
            is_known = has_manifest or file.digest == record.digest
            may_replace = is_known and (is_immutable or (here is not None and record.type == FILE_TYPE))
            if may_replace or target not in self._copies:
                self._copies[target] = _Copy(file, label, may_replace)
            if registers and not has_manifest:
                self._registrations.setdefault(uri_in(self._root, target), {})
        if registers and has_manifest:
            self._registrations[uri_in(self._root, path) + "/" * record.uri.endswith("/")] = record.custom

    async def _new_path(self, snapshot: Snapshot, entry: CatalogEntry) -> str:
        store = await self._registry.identity.ensure()
        group = parse_path(f"/{entry.path}")
        if group is not None and group.kind == "mlflow":
            directory = re.sub(rf"^{STORES}/[^/]+/", "", group.directory)
            if padded_native_id(group.name) is not None:  # every store has the same native ids
                directory = directory.replace(group.name, hash_path(snapshot.origin + group.name).decode())
            experiment = "" if re.match(r"[0-9]{1,20}/", directory) else "0/"
            return f"{STORES}/{store}/{experiment}{directory}/{group.inner}".rstrip("/")
        if group is None:
            source, inner = f"{entry.path} {[(file.name, file.digest) for file in entry.files]}", entry.path
        elif group.kind == "upload":
            source, inner = group.directory, group.inner
        else:
            source, inner = group.directory, f"{group.directory.rpartition('/')[2]}/{group.inner}"
        upload = snapshot.origin
        while True:  # the directory of an earlier restore may have been collected, and is never used again
            upload = "f-" + hash_path(f"{upload} {source}").decode()
            path = f"{upload_directory(store, 0, upload)}/{inner}".rstrip("/")
            target = parse_path(f"/{path}")
            assert target is not None
            if await self._db.get_key(self._db.keys.condemnation(target.group)) is None:
                return path

    async def _existing_path(self, record: ObjectRecord, here: AnyObject) -> str:
        """Return where the files of an object that the store has belong, or an empty string to leave them alone."""
        uri = ""
        if isinstance(here, Execution):
            info = await self._mlflow.runs.describe(here, self._db.newest_revision)
            uri = self._mlflow.locations.to_native(info.artifact_uri)
        elif isinstance(here, Artifact) and here.digest != record.digest:
            self._conflicts.append(f"{here.label} has other content here, and keeps it")
        elif isinstance(here, Artifact):
            uri = here.uri
        path = path_in(self._root, uri)
        if uri and not path:
            self._conflicts.append(f"{here.label} is here already, outside the artifact root; {uri} is not restored")
        return path or ""

    async def _copy_files(self, progress: Progress | None) -> None:
        report, paths = self._report, list(self._copies)
        await asyncio.to_thread(lambda: [require_inside(self._root, self._top.child(path)) for path in paths])
        meter = ProgressMeter(progress, sum(copy.file.size for copy in self._copies.values()))

        def restore(path: str) -> int | None:
            (file, label, may_replace), target = self._copies[path], self._top.child(path)
            # In an object store, comparing the content would cost as much as the copy.
            is_intact = has_content(target, file.size, file.digest if target.path else "")
            copied = None
            if is_intact is False and not may_replace:
                self._conflicts.append(f"{label}: {target.uri} has other content here, and keeps it")
            elif not is_intact:
                try:
                    copy_file(self._repository.blob(file.digest), target, file.size, file.digest)
                    copied = file.size
                except (Changed, NoData) as error:
                    report.problems.append(f"{label}: the backup is damaged: {error}")
            meter.add(file.size)
            return copied

        sizes = [size for size in await map_in_threads(restore, paths) if size is not None]
        report.files, report.copied_files, report.copied_bytes = len(paths), len(sizes), sum(sizes)

    async def _register(self, uris: Sequence[str], txn: TransactionBuilder) -> None:
        for uri in uris:
            await self._registry.register(txn, uri, self._registrations[uri])

    def _with_new_addresses(self, snapshot: Snapshot, record: Record) -> Record:
        if not isinstance(record, ObjectRecord):
            return record
        location = str(record.custom.get(ARTIFACT_URI)) if record.type == EXPERIMENT else ""
        if location and (path_in(snapshot.root, location) is not None or location.startswith(f"{PROXY}{STORES}/")):
            del record.custom[ARTIFACT_URI]  # its new runs must not write to the original's directory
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
        if record.type == FILE_TYPE and (group := parse_path(uri)) and group.kind == "mlflow":
            record = replace(record, external_id=upload_id(0, group.inner, uri))
        return replace(record, uri=to_location(uri) if record.uri.startswith("/") else uri, custom=custom)


def _read(exported: IO[bytes]) -> Iterator[Record]:
    exported.seek(0)
    return map(_records.decode, exported)

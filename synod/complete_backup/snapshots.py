"""The format of complete backups, which `synod backup --all` writes. All functions block.

A `Repository` stores blobs under their digests, and a small document for each backup, its *snapshot*. The cluster's
keys are written as JSON lines and cut into blobs, the *parts*. So is the *catalog* of each metadata store, which lists
its files. A snapshot names those parts, and shares the unchanged ones with earlier snapshots.

`synod md backup` may write to the same location, and takes no lock, so pruning could delete a blob that it has just
written. Complete backups therefore have a repository of their own, in the subdirectory ``cluster``.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import islice
from pathlib import Path
from typing import BinaryIO, Final

import msgspec

from replica.backup.retention import point_to_newest
from replica.backup.summary import BackupBase
from replica.kv import artifact_roots
from replica.kv.operations import KeyValue
from replica.storage.data_directory import base_name
from replica.storage.snapshots.backup import FRAME_KEYS_MAX, BackupFooter, BackupHeader, BackupWriter
from synod.filestore.errors import NoData
from synod.metadata.assets.stored_files import StorageOptions, describe_empty_models
from synod.metadata.storage.file_paths import hash_path, to_location
from synod.metadata.transfer.backup.repository import BackupError, CatalogEntry, Digest, Repository

FORMAT: Final = "synod-complete-backup"
VERSION: Final = 1

DIRECTORY: Final = "cluster"

_keys: Final = msgspec.json.Decoder(KeyValue)
_entries: Final = msgspec.json.Decoder(CatalogEntry)


class StoreFiles(msgspec.Struct, frozen=True, kw_only=True):
    """The files of one metadata store: the catalog of those that were saved, and why others were not.

    Suppose that a run names a file on a laptop, which the backup cannot read. It is listed in `missing_external`, and
    also in `problems`, which fail the backup. With ``--allow-missing-external`` it is only in the former.
    """

    prefix: str
    root: str
    catalog: list[Digest]
    """The parts of the stream of `CatalogEntry`."""
    problems: list[str]
    """The files that could not be saved."""
    rewritten: list[str] = []
    """The files that a client of MLflow overwrote before they were copied. A pin cannot prevent that."""
    missing_external: list[str] = []
    """The files outside the artifact root that could not be saved."""
    incomplete: list[str] = []
    """The objects that lack a file in this snapshot. Pruning keeps the last copy of what they had."""
    empty_models: list[str] = []
    """The labels of the finished logged models without files."""
    record: artifact_roots.RootRecord = artifact_roots.RootRecord()
    """The record of its root. If only the replicas' configuration names the root, the saved keys do not have it."""

    @property
    def unsaved(self) -> list[str]:
        """All files that the backup lacks, whether or not that is a problem."""
        return list(dict.fromkeys([*self.problems, *self.rewritten, *self.missing_external]))


class CompleteSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """One complete backup. The header and footer are those of the backup file that its keys make up."""

    header: BackupHeader
    footer: BackupFooter
    keys: list[Digest]
    """The parts of the stream of `KeyValue`."""
    stores: list[StoreFiles]
    source: str = ""
    """See `BackupSummary.source`."""

    def record_of(self, store: StoreFiles) -> artifact_roots.RootRecord:
        """Return the record of a store's artifact root; an empty one if there is none."""
        return store.record if store.record.root else recorded_root(self.header, store.prefix)

    @property
    def problems(self) -> list[str]:
        """The files that could not be saved, each after the prefix of its store."""
        return [f"{store.prefix} {problem}" for store in self.stores for problem in store.problems]

    @property
    def warnings(self) -> list[str]:
        """The warnings of all stores, each after its store's prefix. Those of overwritten files come first."""
        advice = "it was overwritten during the backup, which has only its later content"
        overwritten = [f"{store.prefix} {each}; {advice}" for store in self.stores for each in store.rewritten]
        return overwritten + [f"{store.prefix} {each}" for store in self.stores for each in _describe_gaps(store)]


def _describe_gaps(store: StoreFiles) -> Iterator[str]:
    """Yield the warnings about a store's models without files, and about its files outside the artifact root."""
    if store.empty_models:
        yield describe_empty_models(store.empty_models)
    allowed = sorted(set(store.missing_external) - set(store.problems))
    for each in allowed:
        yield f"{each}; it is outside the artifact root, and not saved"
    if store.missing_external and not allowed:
        yield (
            f"{len(store.missing_external)} of its problems are outside the artifact root; "
            "`synod backup --all --allow-missing-external` only reports those"
        )


class _Document(msgspec.Struct, frozen=True, kw_only=True):
    """The file of a snapshot. No blob's digest covers its header, which holds the users, so it has a checksum."""

    format: str = FORMAT
    version: int = VERSION
    checksum: str
    snapshot: msgspec.Raw


def recorded_root(header: BackupHeader, prefix: str) -> artifact_roots.RootRecord:
    """Return the record of a store's artifact root in a backup; an empty one if there is none."""
    for item in header.system_keys:
        if item.key == artifact_roots.KEY:
            return artifact_roots.decode_roots(item.value).get(prefix) or artifact_roots.RootRecord()
    return artifact_roots.RootRecord()


def _require_superseded(earlier_name: str, earlier: BackupHeader, newest_name: str, newest: BackupHeader) -> None:
    """Raise `BackupError` unless the newest snapshot is of the earlier one's cluster, at no lower revision.

    Suppose that a cluster at revision 900 loses its volumes and comes back empty. The hourly schedule goes on, and adds
    a snapshot at revision 2. Restoring the newest would silently restore nothing, so the operator has to choose.
    A restored cluster keeps its base name and continues at a higher revision, so its snapshots do supersede.
    """
    is_same_cluster = base_name(earlier.cluster) == base_name(newest.cluster)
    if is_same_cluster and earlier.revision <= newest.revision:
        return
    message = (
        f"the newest snapshot, {newest_name}, has revision {newest.revision} of {newest.cluster}, but "
        f"{earlier_name} has revision {earlier.revision} of {earlier.cluster}: name one with --snapshot"
    )
    if not is_same_cluster:
        message += f". If {newest.cluster} has replaced {earlier.cluster}, give its backups a location of their own"
    raise BackupError(message)


def _checksum(content: msgspec.Raw) -> str:
    return hashlib.sha256(msgspec.json.format(content, indent=-1)).hexdigest()


class CompleteBackups:
    """The complete backups at one location. Methods raise `ContentError`."""

    def __init__(self, location: str | os.PathLike[str], options: StorageOptions = None) -> None:
        self.location = Repository(location, options).uri
        self.repository = Repository(self.location + DIRECTORY, options)

    def names(self) -> list[str]:
        """Return the names of the snapshots, oldest first."""
        return self.repository.snapshots()

    def read(self, name: str) -> CompleteSnapshot:
        """Read a snapshot."""
        document = self.repository.read_document(name, _Document, FORMAT, VERSION)
        with suppress(msgspec.DecodeError):
            if _checksum(document.snapshot) == document.checksum:
                return msgspec.json.decode(document.snapshot, type=CompleteSnapshot)
        raise BackupError(f"the snapshot {name} is damaged: it does not match its checksum")

    def add(self, snapshot: CompleteSnapshot) -> str:
        """Write a snapshot whose blobs are all there, and return its name."""
        content = msgspec.Raw(msgspec.json.encode(snapshot))
        document = _Document(checksum=_checksum(content), snapshot=content)
        return self.repository.add_document(document, hash_path(snapshot.header.cluster).decode())

    def choose(self, name: str | None) -> str:
        """Return the name of an existing snapshot; by default the newest, if it supersedes the others."""
        if not (names := self.names()):
            location = to_location(self.location)
            advice = point_to_newest(Path(location))
            raise BackupError(f"there is no finished backup of `synod backup --all` at {location}{advice}")
        if name is not None:
            if name not in names:
                raise BackupError(f"{self.location} has no snapshot {name!r}; the newest is {names[-1]}")
            return name
        newest = self.read(names[-1]).header
        for earlier in reversed(names[:-1]):
            try:
                header = self.read(earlier).header
            except (BackupError, NoData):
                continue  # a damaged or pruned snapshot could not be restored instead
            _require_superseded(earlier, header, names[-1], newest)
        return names[-1]

    def save_keys(self, items: Iterable[KeyValue], *, verify: bool) -> list[str]:
        """Add a stream of keys, and return the digests of its parts."""
        encode = msgspec.json.Encoder().encode
        return list(self.repository.save_lines((encode(item) + b"\n" for item in items), verify=verify))

    def newest_base(self) -> BackupBase | None:
        """Return the newest snapshot's keys, as the base of the next backup."""
        names = self.names()
        if not names:
            return None
        snapshot = self.read(names[-1])
        items = partial(self.repository.read_lines, snapshot.keys, _keys)
        return BackupBase(snapshot.source, snapshot.header.revision, items)

    def write_keys(self, snapshot: CompleteSnapshot, destination: Path | BinaryIO) -> None:
        """Write the keys of a snapshot as a plain backup file. Also raises what `BackupWriter` raises."""
        items, writer = self.repository.read_lines(snapshot.keys, _keys), BackupWriter(destination, snapshot.header)
        try:
            while page := list(islice(items, FRAME_KEYS_MAX)):
                writer.add(page)
            if writer.digest != snapshot.footer.digest:
                raise BackupError("the backup is damaged: its keys are not those that were written")
            writer.finish()
        finally:
            writer.abandon()

    def catalog(self, parts: Iterable[str]) -> Iterator[CatalogEntry]:
        """Yield the entries in the parts of a catalog."""
        return self.repository.read_lines(parts, _entries)


def choose_complete(location: str, name: str | None) -> str | None:
    """Like `CompleteBackups.choose`, but return None if a snapshot of `synod md backup` at the location is meant."""
    backups, others = CompleteBackups(location), Repository(location).snapshots()
    if not (names := backups.names()) or name in others:
        return None
    if others and name is None:
        raise BackupError(
            f"{backups.location} has complete backups, up to {names[-1]}, and those of one metadata store, up to "
            f"{others[-1]}: name one with --snapshot"
        )
    return backups.choose(name)

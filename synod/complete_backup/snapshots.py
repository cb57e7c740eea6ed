"""The format of complete backups. All functions block.

They are a `Repository` in the subdirectory ``cluster``, so pruning never meets the blobs of `synod md backup`, which
takes no lock. A snapshot names the parts of a stream of keys, and of a catalog of files for each metadata store.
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

from replica.backup.summary import BackupBase
from replica.kv import artifact_roots
from replica.kv.operations import KeyValue
from replica.storage.data_directory import base_name
from replica.storage.snapshots.backup import FRAME_KEYS_MAX, BackupFooter, BackupHeader, BackupWriter
from synod.datasets.content.errors import ContentError
from synod.metadata.assets.stored_files import StorageOptions, describe_empty_models
from synod.metadata.backup.repository import BackupError, CatalogEntry, Digest, Repository
from synod.metadata.storage.file_paths import hash_path, to_location

FORMAT: Final = "synod-complete-backup"
VERSION: Final = 1

DIRECTORY: Final = "cluster"

_keys: Final = msgspec.json.Decoder(KeyValue)
_entries: Final = msgspec.json.Decoder(CatalogEntry)


class StoreFiles(msgspec.Struct, frozen=True, kw_only=True):
    """The files of one metadata store."""

    prefix: str
    root: str
    catalog: list[Digest]
    """The parts of the stream of `CatalogEntry`."""
    problems: list[str]
    """The files that could not be saved."""
    rewritten: list[str] = []
    """Those that a client of MLflow overwrote before they were copied. A pin cannot prevent that."""
    missing_external: list[str] = []
    """Those outside the artifact root. They are among the problems too, unless the backup has allowed them."""
    incomplete: list[str] = []
    """The objects of those files, and models without files. Pruning keeps the last copy of what they had."""
    empty_models: list[str] = []
    """The labels of the finished logged models without files."""
    record: artifact_roots.RootRecord = artifact_roots.RootRecord()
    """The record of its root. The keys lack one that only the replicas' configuration has."""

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
        """Likewise, the files that were overwritten, and those outside the artifact root."""
        advice = "it was overwritten during the backup, which has only its later content"
        warnings = [f"{store.prefix} {each}; {advice}" for store in self.stores for each in store.rewritten]
        for store in self.stores:
            if store.empty_models:
                warnings.append(f"{store.prefix} {describe_empty_models(store.empty_models)}")
            allowed = sorted({*store.missing_external} - {*store.problems})
            warnings += [f"{store.prefix} {each}; it is outside the artifact root, and not saved" for each in allowed]
            if store.missing_external and not allowed:
                warnings.append(
                    f"{store.prefix} {len(store.missing_external)} of its problems are outside the artifact root; "
                    "`synod backup --all --allow-missing-external` only reports those"
                )
        return warnings


class _Document(msgspec.Struct, frozen=True, kw_only=True):
    """The file of a snapshot. The users are in no blob, so it needs a checksum of its own."""

    format: str = FORMAT
    version: int = VERSION
    checksum: str
    snapshot: msgspec.Raw


def recorded_root(header: BackupHeader, prefix: str) -> artifact_roots.RootRecord:
    """Return the record of a store's artifact root in a backup; an empty one if there is none."""
    values = [item.value for item in header.system_keys if item.key == artifact_roots.KEY]
    return (artifact_roots.decode_roots(values[0]).get(prefix) if values else None) or artifact_roots.RootRecord()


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
        """Return the name of an existing snapshot; by default the newest, if it supersedes the others.

        A schedule goes on after a disaster, so the newest may be of a cluster that came back empty.
        """
        if not (names := self.names()):
            raise BackupError(f"there is no finished backup of `synod backup --all` at {to_location(self.location)}")
        if name is not None:
            if name not in names:
                raise BackupError(f"{self.location} has no snapshot {name!r}; the newest is {names[-1]}")
            return name
        newest = self.read(names[-1]).header
        for earlier in reversed(names[:-1]):
            header = newest
            with suppress(ContentError):  # a damaged one is no candidate
                header = self.read(earlier).header
            is_other_cluster = base_name(header.cluster) != base_name(newest.cluster)
            if header.revision > newest.revision or is_other_cluster:
                message = (
                    f"the newest snapshot, {names[-1]}, has revision {newest.revision} of {newest.cluster}, but "
                    f"{earlier} has revision {header.revision} of {header.cluster}: name one with --snapshot"
                )
                if is_other_cluster:
                    message += (
                        f". If {newest.cluster} has replaced {header.cluster}, give its backups a location of their own"
                    )
                raise BackupError(message)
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
        """Write the keys of a snapshot as the backup file that they were. Also raises the `BackupError` of that."""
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

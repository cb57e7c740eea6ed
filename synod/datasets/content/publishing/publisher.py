"""Publishing data: stores it, computes its block digests, and builds its manifest.

A frame is written as Parquet. A file or directory keeps its format. It is copied to the location that the caller
names, and stays in place without one. Generated file names contain the digest, so that no version overwrites another.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from synod.datasets.content.cache import Cache
from synod.datasets.content.layouts.discovery import describe
from synod.datasets.content.manifest import MANIFEST, Manifest
from synod.datasets.content.options import ReadOptions, read_options
from synod.datasets.content.publishing.external_manifest import store_manifest
from synod.datasets.content.publishing.omissions import require_all_rows
from synod.datasets.content.publishing.version_files import LastVersion, VersionFiles
from synod.datasets.content.reading.block_fetcher import BlockFetcher
from synod.datasets.content.reading.file_reader import FileReader
from synod.filestore.digests import Progress, ProgressMeter, digest_file, digest_memory, for_each
from synod.filestore.errors import (
    AccessDenied,
    ContentError,
    NoData,
    NotATable,
    WriteFailed,
    WrongKey,
    warn_about,
)
from synod.filestore.file_store import unique_name, write_errors
from synod.filestore.files import File, combined_digest
from synod.filestore.listing import check_name, list_files
from synod.filestore.remote import stat
from synod.filestore.sources import (
    LOCATION_VARIABLE,
    Source,
    absolute_uri,
    default_location,
    file_name,
    is_web,
    local_path,
    names_directory,
)

if TYPE_CHECKING:
    from synod.datasets.interfaces import Artifact

Check = Callable[[Manifest, Callable[[File], Any]], None]
"""Receives a new manifest and a function that opens its files. It raises to refuse the data."""


def write(
    data: Any,
    name: str,
    *,
    uri: str = "",
    key: Iterable[str] = (),
    unique: bool = True,
    cache: Cache | None = None,
    options: ReadOptions | Mapping[str, Any] | None = None,
    storage_options: Mapping[str, Any] | None = None,
    progress: Progress | None = None,
    check: Check | None = None,
    last: LastVersion | None = None,
    is_private: bool = False,
) -> tuple[str, str, Manifest]:
    """Store data, and return its URI, digest and manifest. Each of the manifest's warnings is a `DataWarning`.

    Args:
        data: a pandas or Polars frame, an Arrow table, a mapping of columns, or a path or URI.
        name: the data set's name, used in generated file names.
        uri: where to write: a file, or a directory with a trailing slash. Files on a web server must already exist.
        key: the columns that identify a row.
        unique: False if several rows may have the same key.
        cache: receives the blocks of remote files.
        options: how the files are read as a table.
        storage_options: passed to fsspec; not stored.
        progress: called with the bytes copied and the total.
        check: called before any file is copied; by default `require_all_rows`.
        last: the version whose unchanged files are reused, or to which the data are added.
        is_private: ``uri`` is a directory of this version alone, so a file keeps its name there. MLflow's clients
            download it under that name.

    Raises:
        NoData: there is nothing at the path.
        Changed: a different file exists at ``uri``; it was not modified.
        WrongKey: a key column is missing, or the key is not unique.
        ContentError: also `NotATable`, `TooManyParts`, `AccessDenied`, `Unavailable` and `WriteFailed`.
    """
    publisher = Publisher(
        name,
        tuple(key),
        read_options(options),
        cache or Cache(),
        storage_options,
        unique=unique,
        progress=progress,
        check=check,
        last=last,
    )
    if isinstance(data, str | os.PathLike):
        uri, digest, manifest = publisher.publish_path(os.fspath(data), uri, keeps_name=is_private)
    else:
        uri, digest, manifest = publisher.publish_frame(data, uri or default_location())
    for message in manifest.warnings:
        warn_about(name, message)
    return uri, digest, manifest if manifest.fits() else publisher.store_manifest(manifest, uri)


class Publisher:
    """The steps of one call of `write`."""

    def __init__(
        self,
        name: str,
        key: tuple[str, ...],
        options: ReadOptions,
        cache: Cache,
        storage: Mapping[str, Any] | None,
        *,
        unique: bool,
        progress: Progress | None = None,
        check: Check | None = None,
        last: LastVersion | None = None,
    ) -> None:
        self._unique, self._progress, self._last = unique, progress, last
        self._check = check or partial(require_all_rows, options)
        self._name, self._key, self._options, self._cache, self._storage = name, key, options, cache, storage

    def publish_frame(self, data: Any, uri: str) -> tuple[str, str, Manifest]:
        """Write a frame as Parquet."""
        from synod.datasets.content.tables.frames import for_parquet, to_arrow_table

        table = for_parquet(to_arrow_table(data))
        directory = local_path(uri) if _is_directory(uri) and Source(uri, self._storage).path else None
        with write_errors(uri):
            if directory is not None:
                directory.mkdir(parents=True, exist_ok=True)
            with tempfile.TemporaryDirectory(dir=directory, prefix=".synod-") as scratch:
                path = Path(scratch) / "table.parquet"
                write_parquet(table, path)
                uri, digest, manifest = self.publish_path(str(path), uri)
        return uri, digest, replace(manifest, files=(replace(manifest.files[0], name=file_name(uri)),))

    def publish_path(self, path: str, uri: str, *, keeps_name: bool = False) -> tuple[str, str, Manifest]:
        """Describe a file or directory, and copy it if ``uri`` names another location."""
        directory = self._is_source_directory(path)
        source_uri = absolute_uri(path, directory=directory)
        origin = Source(source_uri, self._storage if local_path(path) is None else None)
        # The name as given says the format: a link, as in Hugging Face's cache, may point to a file without a suffix.
        given, warnings = self._digest(origin, None if directory else file_name(path) or "data")
        contents = VersionFiles(origin, given, self._last, directory=directory)
        manifest = self._describe(contents, origin.uri)
        manifest = replace(manifest, warnings=(*warnings, *manifest.warnings))
        digest = combined_digest(manifest.files) if contents.is_directory else manifest.files[0].digest
        if not uri or absolute_uri(uri, directory=directory) == source_uri:
            return source_uri, digest, manifest
        is_in_directory = contents.is_directory or _is_directory(uri)
        target = Source(Source(uri, self._storage).absolute_uri(directory=is_in_directory), self._storage)
        if is_in_directory and not contents.is_directory:
            name = given[0].name
            is_kept = keeps_name or is_web(uri)
            target = target.child(name if is_kept else unique_name(self._name, digest) + Path(name).suffix)
        contents.store(target, ProgressMeter(self._progress, sum(file.size for file in manifest.files)))
        return target.uri if contents.is_directory else target.absolute_uri(), digest, manifest

    def _is_source_directory(self, path: str) -> bool:
        if (local := local_path(path)) is not None:
            if not path or not (local.is_dir() or local.is_file()):
                broken = ": it is a broken symbolic link" if local.is_symlink() and not local.exists() else ""
                raise NoData(f"there is no file {path}{broken}")
            return local.is_dir()
        if is_web(path):
            if names_directory(path):
                raise NoData(f"a web server cannot list {path}: publish a local copy, with this URL as its uri")
            return False
        return bool(stat(Source(path, self._storage))["type"] == "directory")

    def _digest(self, origin: Source, name: str | None) -> tuple[list[File], list[str]]:
        """Read the file ``name``, or a directory if ``name`` is None. Return the files, and what was left out."""
        listing = list_files(origin, hidden=False) if name is None else None
        names = [check_name(name or "")] if listing is None else listing.names

        def digest(relative: str) -> File:
            source = origin if listing is None else origin.child(relative)
            return digest_file(source, relative, content_defined=True, cache=self._cache)

        item_bytes = digest_memory(listing.largest if listing else 0)
        files = for_each(digest, names, remote=origin.path is None, item_bytes=item_bytes)
        return files, listing.warnings if listing else []

    def _describe(self, contents: VersionFiles, label: str) -> Manifest:
        """Build the manifest of the files, and check it."""

        def open_file(file: File) -> FileReader:
            return FileReader(BlockFetcher(file, contents.source(file), self._cache, self._name))

        extends = self._last.files.manifest if self._last and self._last.is_extended else None
        try:
            manifest = describe(
                contents.files, open_file, self._options, directory=contents.is_directory, extends=extends
            )
        except NotATable as error:
            raise NotATable(f"{error}. Nothing was published; the format 'files' publishes the raw bytes") from None
        self._check(manifest, open_file)
        if self._key:
            _check_key(manifest, open_file, self._key, label, unique=self._unique)
        return replace(manifest, key=self._key, unique=self._unique)

    def store_manifest(self, manifest: Manifest, uri: str) -> Manifest:
        """Store a large manifest beside the data, or in the default location if that cannot be written."""
        parent = uri if names_directory(uri) else f"{uri.rpartition('/')[0]}/"
        if not is_web(uri):
            with suppress(WriteFailed, AccessDenied):
                stub = store_manifest(manifest, Source(parent, self._storage))
                return replace(stub, external_uri="" if parent == uri else parent)
        location = default_location()
        stub = replace(store_manifest(manifest, Source(location)), external_uri=location)
        if local_path(location) is not None:
            message = f"the manifest cannot be written beside the data, and is in {location}, which every reader needs"
            warn_about(self._name, f"{message}: set {LOCATION_VARIABLE} to a shared location")
        return stub


def write_parquet(table: Any, target: Any) -> None:
    """Write an Arrow table to a path or a file, in the form that its digest is of. Raises `ContentError`."""
    import pyarrow as pa
    import pyarrow.parquet as pq

    try:
        # Content-defined pages: a changed row changes only the pages around it.
        pq.write_table(table, target, compression="zstd", use_content_defined_chunking=True)
    except pa.ArrowException as error:
        raise ContentError(f"the frame cannot be stored as Parquet: {error}") from None


def _check_key(manifest: Manifest, open_file: Any, key: tuple[str, ...], label: str, *, unique: bool) -> None:
    """Raise `WrongKey` unless every row has a key, and a unique one if that is required."""
    import pyarrow as pa

    from synod.datasets.content.tables.joins import KeyIndex
    from synod.datasets.content.tables.table import Table

    if not manifest.format:
        raise WrongKey("; ".join([f"{label} is not a table, so there is no column {key[0]!r}", *manifest.warnings]))
    table = Table(manifest, open_file)
    if missing := [name for name in key if name not in table.schema.names]:
        raise WrongKey(f"{label} has no column {missing[0]!r} to be a key; it has {', '.join(table.schema.names)}")
    if batches := list(table.batches(list(key))):
        KeyIndex(pa.Table.from_batches(batches), key, label, unique=unique)


def _is_directory(uri: str) -> bool:
    local = local_path(uri)
    return names_directory(uri) or (local is not None and local.is_dir())


def is_in_place(path: str, uri: str) -> bool:
    """Return True if the version at ``uri`` points at the local files at ``path``, and has no copy of them."""
    return local_path(path) is not None and absolute_uri(path, directory=names_directory(uri)) == uri


def key_of(parts: Iterable[Artifact], given: str | Iterable[str] | None) -> tuple[str, ...]:
    """Return the given key, or else the key of the first part that has one."""
    if given is not None:
        return (given,) if isinstance(given, str) else tuple(given)
    for each in parts:
        if (stored := each.custom.get(MANIFEST)) is not None and (key := Manifest.of_property(stored, each.label).key):
            return key
    return ()

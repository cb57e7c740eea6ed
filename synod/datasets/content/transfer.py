"""Upload and download of a file or directory, with digests.

    stored = upload("checkpoint.pt", "s3://bucket/artifacts")
    path = download(stored.uri, stored.digest, stored.properties)

Neither imports NumPy, pandas or Arrow. Only remote locations need an optional dependency, fsspec.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from replica.text.asset_names import without_version
from synod.datasets.content.cache import Cache
from synod.datasets.content.manifest import MANIFEST, MANIFEST_BYTES_MAX, UNLABELLED_LAYOUT, Manifest
from synod.datasets.content.publishing.external_manifest import store_manifest
from synod.datasets.content.reading.download_target import CacheTarget, UserTarget, cached_download
from synod.datasets.content.reading.downloader import Downloader
from synod.datasets.content.reading.fileset import FileSet
from synod.datasets.content.reading.other_versions import OtherVersion
from synod.filestore.digests import Progress, ProgressMeter, digest_file
from synod.filestore.errors import ContentError, NoData, UnsafeName, warn_about
from synod.filestore.file_store import (
    store_file,
    store_files,
    unique_name,
)
from synod.filestore.files import combined_digest
from synod.filestore.listing import check_name, list_files
from synod.filestore.remote import stat
from synod.filestore.sources import Source, file_name, is_web


@dataclass(frozen=True, slots=True)
class Upload:
    """The result of `upload`: the values to record in an artifact."""

    uri: str
    """Ends with a slash for a directory."""
    digest: str
    properties: dict[str, Any]
    """JSON values that hold the manifest, or refer to it."""
    size: int
    file_count: int


def upload(
    path: str | os.PathLike[str],
    location: str | os.PathLike[str],
    *,
    name: str | None = None,
    progress: Progress | None = None,
    storage_options: Mapping[str, Any] | None = None,
    inline_bytes_max: int = MANIFEST_BYTES_MAX,
) -> Upload:
    """Copy a local file or directory into ``location/NAME-DIGEST/``. Idempotent, and resumes file by file.

    Hidden files are included and symbolic links are followed; a broken link gives a `DataWarning`.

    Args:
        path: the local file or directory.
        location: a local directory or an fsspec URI.
        name: the name of the copy; by default that of ``path``. Only its last component is used.
        progress: called with the bytes stored and the total.
        storage_options: passed to fsspec.
        inline_bytes_max: a larger manifest is stored beside the data, and ``properties`` refers to it by digest.

    Raises:
        NoData: there is no file at ``path``.
        Changed: a file changed while it was copied.
        ContentError: also `WriteFailed`, `AccessDenied`, `Unavailable`, `TooManyParts` and `UnsafeName`.
    """
    local = Path(os.path.abspath(os.path.expanduser(path)))
    name = check_name(name if name is not None else local.name).rpartition("/")[2]
    root = Source(os.fspath(location), storage_options).absolute_uri(directory=True)
    if is_web(root):
        raise ContentError(f"cannot upload to the web server {root}: name a directory or an object store")
    origin = Source(str(local), path=str(local))
    if directory := local.is_dir():
        listing = list_files(origin, hidden=True)
        for message in listing.warnings:
            warn_about(local, message)
        files = tuple(digest_file(origin.child(each), each, content_defined=False) for each in listing.names)
    elif local.is_file():
        files = (digest_file(origin, name, content_defined=False),)
    else:
        raise NoData(f"there is no file or directory {local}")
    digest = combined_digest(files) if directory else files[0].digest
    target = Source(root, storage_options).child(unique_name(name, combined_digest(files)))
    meter = ProgressMeter(progress, size := sum(each.size for each in files))
    if directory:
        store_files(origin, target, files, meter, owned=True)
    else:
        store_file(origin, target.child(name), files[0], meter, owned=True)
    manifest = Manifest(layout=UNLABELLED_LAYOUT, files=files, find_labels=directory)
    if not manifest.fits(inline_bytes_max):
        manifest = store_manifest(manifest, target)
        if not directory:
            manifest = replace(manifest, external_uri=target.absolute_uri(directory=True))
    uri = (target if directory else target.child(name)).absolute_uri(directory=directory)
    return Upload(uri, digest, {MANIFEST: manifest.as_property()}, size, len(files))


def describe(uri: str, *, storage_options: Mapping[str, Any] | None = None) -> Upload:
    """Read a file or directory that was stored without digests, and return what `download` needs. Raises `NoData`."""
    source = Source(uri.rstrip("/"), storage_options)
    if source.path is not None:
        directory = not os.path.isfile(source.path)
        if directory and not os.path.isdir(source.path):
            raise NoData(f"there is no file or directory {source.path}")
    else:
        directory = stat(source)["type"] == "directory"
    names = list_files(source, hidden=True).names if directory else [file_name(source.uri)]
    files = tuple(
        digest_file(source.child(each) if directory else source, each, content_defined=False) for each in names
    )
    return Upload(
        source.uri + "/" * directory,
        combined_digest(files) if directory else files[0].digest,
        {MANIFEST: Manifest(layout=UNLABELLED_LAYOUT, files=files, find_labels=directory).as_property()},
        sum(each.size for each in files),
        len(files),
    )


def download(
    uri: str,
    digest: str,
    properties: Mapping[str, Any],
    target: str | os.PathLike[str] | None = None,
    *,
    label: str = "",
    progress: Progress | None = None,
    cache: Cache | None = None,
    storage_options: Mapping[str, Any] | None = None,
    locations: Mapping[str, Source] | None = None,
    others: Sequence[OtherVersion] = (),
) -> Path:
    """Copy an artifact's files to this machine through the cache, and return the path of the file or directory.

    Each file is verified and written atomically. An existing file with the right digest is kept. The unmodified files
    of a version that was downloaded to ``target`` before are removed, and the user's own files never are.

    Args:
        uri: the artifact's URI, as set by `upload` or ``draft(data=…)``.
        digest: the artifact's digest.
        properties: the artifact's properties, which hold the manifest.
        target: the directory that receives the files; by default one in the cache.
        label: the artifact's name. Names that differ only in a suffix such as ``@3`` or ``@1.2.0`` are versions of
            one another.
        progress: called with the bytes written and the total.
        cache: the block cache; by default ``Cache()``.
        storage_options: passed to fsspec.
        locations: the sources of the files that are not below ``uri``, by name.
        others: the other versions of a data set. Their unmodified files in ``target`` go too, if they are copies.

    Raises:
        Changed: the stored bytes differ from those that were uploaded.
        ContentError: also `NoData`, `Unchecked`, `WriteFailed`, `AccessDenied`, `Unavailable` and `UnsafeName`.
    """
    cache = cache if cache is not None else Cache()
    stored = FileSet(
        uri, digest, properties, label=label or uri, cache=cache, storage_options=storage_options, locations=locations
    )
    files = stored.manifest.files
    if not files:
        raise NoData(f"{stored.label} has no files")
    for file in files:
        if os.name == "nt" and re.search(r'[\\:*?"<>|]', file.name):
            raise UnsafeName(f"{stored.label} has a file {file.name!r}, and Windows does not allow that name")
        check_name(file.name)
    destination: CacheTarget | UserTarget
    if target is None:
        root = cached_download(cache, stored)
        destination = CacheTarget(root, files)
    else:
        root = Path(os.path.realpath(os.path.expanduser(target)))
        series = without_version(label) or ("" if stored.is_directory else files[0].name)
        destination = UserTarget(root, files, cache, series, directory=stored.is_directory, others=others)
    Downloader(stored, destination, ProgressMeter(progress, sum(file.size for file in files))).run()
    return root if stored.is_directory else root / files[0].name

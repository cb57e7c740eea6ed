"""Copies a version's files into the directory that only maintainers can write. All functions block."""

from __future__ import annotations

import hashlib
import threading
from contextlib import ExitStack, suppress
from typing import Final

from msgspec.structs import replace

from replica.files.scratch_files import scratch_file
from synod.datasets.content.manifest import MANIFEST, UNLABELLED_LAYOUT, Manifest
from synod.datasets.content.publishing.external_manifest import store_manifest
from synod.datasets.content.reading.fileset import manifest_directory
from synod.filestore.digests import ProgressMeter, digest_file, for_each, matches
from synod.filestore.errors import Changed, ContentError, NoData, UnsafeName
from synod.filestore.file_store import store_file
from synod.filestore.files import File, combined_digest
from synod.filestore.listing import check_name, list_files
from synod.filestore.sources import Source, file_name
from synod.metadata.assets.stored_files import StorageOptions, stat, verify_files
from synod.metadata.model import Artifact
from synod.metadata.objects.file_registry import lists_files
from synod.metadata.storage.artifact_root import RootAccess
from synod.metadata.storage.file_access import StoreAccess, is_indirect, path_in, require_inside
from synod.metadata.storage.file_paths import pinned_directory, to_location
from synod.metadata.storage.file_storage import StoredDirectory
from synod.metadata.storage.pin_records import CopiedFiles

INLINE_BYTES_MAX: Final = 16 << 10


def copy_version(
    version: Artifact, prefix: str, name: str, access: RootAccess, cancelled: threading.Event
) -> CopiedFiles:
    """Copy a version of the store at ``prefix`` to a new directory, verified by its manifest.

    Raises `ContentError`, also soon after ``cancelled`` is set.
    """
    if is_indirect(version.uri):
        raise UnsafeName(f"{version.uri} is neither in a directory nor in an object store")
    rights = StoreAccess(prefix)
    is_own = rights.is_own_upload(version.uri, access.root)
    if not (is_own or version.digest):
        raise UnsafeName(f"{version.uri} is not among this store's files, and the version has no digest")
    top = Source(version.uri.removesuffix("/"), access.options)
    manifest, is_directory = _list_version(version, top, access.options)
    directory = Source(access.root, access.options).child(pinned_directory(prefix) + name)

    def stop_if_cancelled(_done: int, _total: int) -> None:
        if cancelled.is_set():
            raise ContentError(f"the copy of {version.name} was cancelled")

    def copy(file: File) -> File:
        meter = ProgressMeter(stop_if_cancelled, 0)
        target, origin = directory.child(check_name(file.name)), top.child(file.name) if is_directory else top
        # A writer chose the URI, and can read the copy. So it must not lead to what only this process may read.
        if rights.is_foreign(origin) or not (is_own or (file.digest and rights.may_read_known(origin))):
            raise UnsafeName(f"{origin.uri} is not among this store's files")
        return _copy_file(require_inside(access.root, origin) if is_own else origin, target, file, meter)

    files = tuple(for_each(copy, manifest.files, remote=directory.path is None))
    manifest = replace(manifest, files=files)
    if not manifest.fits(INLINE_BYTES_MAX):
        manifest = store_manifest(manifest, directory)
        if not is_directory:
            manifest = replace(manifest, external_uri=directory.absolute_uri(directory=True))
    if is_directory:
        return CopiedFiles(directory.absolute_uri(directory=True), combined_digest(files), manifest.as_property())
    return CopiedFiles(directory.child(files[0].name).absolute_uri(), files[0].digest, manifest.as_property())


def is_intact(version: Artifact, files: CopiedFiles, access: RootAccess) -> bool:
    """Return True if a copy of a version is still in the artifact root, and all its files have their digests."""
    if path_in(access.root, files.uri) is None:
        return False
    copy = replace(version, uri=files.uri, digest=files.digest, custom={MANIFEST: files.manifest})
    count, faults = verify_files(copy, access.options, digests=True)
    return count > 0 and not faults


def remove_copy(prefix: str, name: str, access: RootAccess) -> None:
    """Remove the directory of a copy that has no record. Garbage collection removes what this cannot."""
    directory = StoredDirectory(to_location(access.root), pinned_directory(prefix) + name, access.options)
    with suppress(ContentError, OSError):
        directory.remove(directory.files())
        directory.remove_empty_directories()


def read_manifest(version: Artifact, options: StorageOptions) -> Manifest:
    """Return a version's whole manifest, without the cache. Raises `ContentError`."""
    manifest = Manifest.of_property(version.custom[MANIFEST], version.label)
    if (external := manifest.external) is None:
        return manifest
    source = Source(manifest_directory(version.uri, manifest), options).child(check_name(external.name))
    if is_indirect(source.uri) or source.size() != external.size:
        raise Changed(f"{source.uri} is not the manifest of {version.label}")
    content = b"".join(source.stream())
    if f"sha256:{hashlib.sha256(content).hexdigest()}" != external.digest:
        raise Changed(f"{source.uri}, the manifest of {version.label}, is damaged")
    return Manifest.of_compressed(content, version.label)


def _list_version(version: Artifact, top: Source, options: StorageOptions) -> tuple[Manifest, bool]:
    """Return a version's files, of which any may lack a digest, and whether they form a directory."""
    if lists_files(version):
        manifest, is_directory = read_manifest(version, options), version.uri.endswith("/")
    elif stat(top)["type"] == "file":
        manifest, is_directory = Manifest(files=(File(file_name(top.uri), 0, version.digest),)), False
    else:
        files = tuple(File(name, 0, "") for name in list_files(top, hidden=True).names)
        manifest, is_directory = Manifest(layout=UNLABELLED_LAYOUT, files=files, find_labels=True), True
    if not manifest.files:
        raise NoData(f"there are no files at {version.uri}")
    return manifest, is_directory


def _copy_file(origin: Source, target: Source, listed: File, meter: ProgressMeter) -> File:
    """Copy a file, and return its entry with digests that this process has computed."""
    with ExitStack() as stack:
        local = origin
        if origin.path is None:
            scratch = stack.enter_context(scratch_file())
            scratch.writelines(origin.stream())
            scratch.flush()
            local = Source(scratch.name)
        file = replace(digest_file(local, listed.name, content_defined=False), executable=listed.executable)
        is_other_algorithm = listed.digest.partition(":")[0] in hashlib.algorithms_guaranteed - {"sha256"}
        if listed.digest not in {"", file.digest} and not (is_other_algorithm and matches(local, listed)):
            raise Changed(f"{origin.uri} does not match its digest")
        store_file(local, target, file, meter, owned=True)
    return file

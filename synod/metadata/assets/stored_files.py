"""The files that an artifact needs: which they are, whether they belong to the store, and whether they are intact."""

from __future__ import annotations

import asyncio
import hashlib
import os
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple, TypeAlias, TypeVar
from urllib.parse import quote

from synod.datasets.content.cache import Cache
from synod.datasets.content.manifest import MANIFEST, Manifest
from synod.datasets.content.reading.fileset import FileSet, manifest_directory
from synod.filestore import remote
from synod.filestore.digests import TRANSFERS
from synod.filestore.errors import ContentError, NoData
from synod.filestore.listing import check_name, list_files
from synod.filestore.sources import Source
from synod.metadata.model import LOGGED_MODEL_TYPE, RUN_TYPE, Artifact
from synod.metadata.objects.file_registry import lists_files

T = TypeVar("T")
R = TypeVar("R")

StorageOptions: TypeAlias = Mapping[str, Any] | None

SHA256: Final = re.compile(r"\Asha256:[0-9a-f]{64}\Z")


class StoredFile(NamedTuple):
    """One file of an artifact."""

    source: Source
    name: str
    """Its path in the artifact's directory; empty if the artifact is this file."""
    size: int | None = None
    digest: str = ""
    """Empty if no SHA-256 was recorded."""
    is_manifest: bool = False


def uri_in(root: str, path: str) -> str:
    """Return the URI of a path in a root: the inverse of `path_in`."""
    return root + (quote(path) if root.startswith("file:") else path)


def file_set(artifact: Artifact, options: StorageOptions) -> FileSet:
    """Return verified access to an artifact's files, through the default cache."""
    uri, label = artifact.uri, artifact.name or artifact.label
    return FileSet(uri, artifact.digest, artifact.custom, label=label, cache=Cache(), storage_options=options)


def list_stored_files(artifact: Artifact, options: StorageOptions) -> list[StoredFile]:
    """Return the files in an artifact's manifest, or else those at its URI. Blocks, and raises `ContentError`."""
    top = Source(artifact.uri.removesuffix("/"), options)
    if lists_files(artifact):
        return _list_manifest(artifact, top, options)
    try:
        if stat(top)["type"] == "file":
            return [StoredFile(top, "", digest=_if_sha256(artifact.digest))]
        return [StoredFile(top.child(name), name) for name in list_files(top, hidden=True).names]
    except NoData:
        if (
            artifact.type == RUN_TYPE
            or MANIFEST in artifact.custom
            or (artifact.type == LOGGED_MODEL_TYPE and not is_finished_model(artifact))
        ):
            return []  # MLflow names these directories before anything is uploaded
        raise


def is_finished_model(artifact: Artifact) -> bool:
    """Return True for a logged model that MLflow's client has finalized."""
    details = artifact.custom.get("mlflow")
    is_ready = isinstance(details, dict) and details.get("status") == "LOGGED_MODEL_READY"
    return artifact.type == LOGGED_MODEL_TYPE and is_ready


def describe_empty_models(labels: Sequence[str]) -> str:
    """Return the warning about finished models without files. The store does not know of every upload."""
    return (
        f"{len(labels)} finished logged models have no files, such as {', '.join(labels[:3])}. MLflow allows that; "
        "if they had any, those are lost"
    )


def listing_location(artifact: Artifact) -> str:
    """Return where `list_stored_files` reads. A large manifest may be in its publisher's data directory."""
    if lists_files(artifact):
        with suppress(ContentError):
            return manifest_directory(artifact.uri, Manifest.of_property(artifact.custom[MANIFEST], artifact.label))
    return artifact.uri


def _list_manifest(artifact: Artifact, top: Source, options: StorageOptions) -> list[StoredFile]:
    uri, label = artifact.uri, artifact.label
    contents = FileSet(uri, artifact.digest, artifact.custom, label=label, cache=Cache(), storage_options=options)
    files = []
    for file in contents.manifest.files:
        name = file.name if contents.is_directory else ""
        size = file.size if file.digest else None  # without a digest, it is being replaced
        files.append(StoredFile(top.child(name) if name else top, name, size, _if_sha256(file.digest)))
    stub = Manifest.of_property(artifact.custom[MANIFEST], label)
    if (external := stub.external) is not None:
        source = Source(manifest_directory(uri, stub), options).child(check_name(external.name))
        files.append(StoredFile(source, external.name, external.size, _if_sha256(external.digest), is_manifest=True))
    return files


def _if_sha256(digest: str) -> str:
    return digest if SHA256.match(digest) else ""


def stat(source: Source) -> dict[str, Any]:
    """Return the type, size and times of a file or directory, as fsspec names them. Blocks, and raises `NoData`."""
    if (local := source.path) is None:
        return remote.stat(source)
    status = source.retry(lambda: os.stat(local))
    kind = "file" if os.path.isfile(local) else "directory"
    return {"type": kind, "size": status.st_size, "mtime": (status.st_mtime_ns, status.st_ctime_ns)}


def hash_file(source: Source) -> str:
    """Read a file, and return its digest."""
    digest = hashlib.sha256()
    for chunk in source.stream():
        digest.update(chunk)
    return f"sha256:{digest.hexdigest()}"


def verify_files(artifact: Artifact, options: StorageOptions, *, digests: bool) -> tuple[int, list[str]]:
    """Return the number of an artifact's files, and what is wrong with them. Blocks, and bypasses the cache."""
    try:
        files = list_stored_files(artifact, options)
    except (ContentError, OSError) as error:
        return 0, [f"{artifact.label}: {error}"]
    faults = []
    for file in files:
        try:
            status = stat(file.source)
            if status["type"] != "file":
                faults.append(f"{file.source.uri} is not a file")
            elif file.size not in {None, status["size"]}:
                faults.append(f"{file.source.uri} has {status['size']} bytes instead of {file.size}")
            elif digests and file.digest and hash_file(file.source) != file.digest:
                faults.append(f"{file.source.uri} does not match its digest")
        except (ContentError, OSError) as error:
            faults.append(str(error))
    return len(files), [f"{artifact.label}: {fault}" for fault in faults]


async def map_in_threads(function: Callable[[T], R], items: Sequence[T]) -> list[R]:
    """Apply a blocking function to `TRANSFERS` items at a time. After an error or a cancellation, no call starts."""
    results: dict[int, R] = {}
    errors: list[Exception] = []
    pending = enumerate(items)

    async def work() -> None:
        while not errors and (numbered := next(pending, None)):
            try:
                results[numbered[0]] = await asyncio.to_thread(function, numbered[1])
            except Exception as error:  # noqa: BLE001 - raised below, when the other calls have ended
                errors.append(error)

    await asyncio.gather(*(work() for _ in range(min(TRANSFERS, len(items)))))
    if errors:
        raise errors[0]
    return [results[index] for index in range(len(items))]

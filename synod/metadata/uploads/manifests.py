"""The manifests of artifacts whose files MLflow's clients can write: versions, and what a training has logged.

An entry without a digest is *pending*: its file is being replaced, or has not been read yet. The artifact then has no
digest either, so clients of every release take that file as it is.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from replica.client import KeyValue
from synod.datasets.content.manifest import MANIFEST, UNLABELLED_LAYOUT, Manifest
from synod.datasets.content.publishing.external_manifest import store_manifest
from synod.filestore.digests import digest_file
from synod.filestore.errors import Changed, NoData
from synod.filestore.files import File, combined_digest
from synod.filestore.listing import check_name, list_files
from synod.filestore.sources import Source
from synod.metadata.assets.file_tree import is_within, overlap, relative_name
from synod.metadata.assets.stored_files import stat
from synod.metadata.backend import Backend
from synod.metadata.model import DETAILS_PROPERTY, FILE_TYPE, MODEL_TYPE, Artifact, now_ms
from synod.metadata.model.errors import WrongState, pinned_version
from synod.metadata.objects.file_registry import Content, Registration, Release, path_of
from synod.metadata.storage.codec import decode_object, decode_type, encode
from synod.metadata.storage.file_access import require_inside
from synod.metadata.storage.file_paths import FilePath, parse_path
from synod.metadata.storage.keys import EdgeCode, trailing_id, type_prefix
from synod.metadata.storage.transaction import TransactionBuilder

INLINE_BYTES_MAX: Final = 64 << 10
"""A larger manifest is stored with the files."""

BATCH_HOLDERS_MAX: Final = 8
"""The manifests that one transaction rewrites. That many objects of the largest size fit into it."""

CHANGE_ACTION: Final = "change model files"
"""In the audit log: an upload or a deletion has changed the files of a version."""


class Holder(NamedTuple):
    """An artifact whose manifest follows the changes at a path."""

    artifact: Artifact
    path: FilePath
    """Its own, in the writer's root."""

    @property
    def is_directory(self) -> bool:
        """False for an artifact that is one file."""
        return self.artifact.uri.endswith("/")


def source_of(path: FilePath, inner: str | None = None) -> Source:
    """Return the source of a path, or of another one in its group."""
    return Source(path.root).child(f"{path.directory}/{path.inner if inner is None else inner}".removesuffix("/"))


def _directory_of(path: FilePath, *, is_directory: bool) -> str:
    return path.inner if is_directory else path.inner.rpartition("/")[0]


async def model_type_number(backend: Backend, txn: TransactionBuilder) -> int | None:
    """Return the number of the type of model versions, or None on condition that there is no such type."""
    if (known := backend.types.known_type("artifact", MODEL_TYPE)) is not None:
        return known.number
    item = await txn.get(backend.keys.type("artifact", MODEL_TYPE))
    return None if item is None else decode_type(item).number


async def references_prefix(backend: Backend, txn: TransactionBuilder, path: FilePath) -> bytes | None:
    """Return the prefix of the references of the artifacts that may be holders of a path; None if none can be."""
    prefix = backend.keys.references_of(path.group)
    if path.kind != "mlflow":
        return None if path.kind == "legacy" else prefix
    number = await model_type_number(backend, txn)
    return None if number is None else type_prefix(prefix, number)


async def versions_prefix(backend: Backend, txn: TransactionBuilder, run: int) -> bytes | None:
    """Return the prefix of the edges from a run to its model versions; None if the store has no versions."""
    number = await model_type_number(backend, txn)
    return None if number is None else type_prefix(backend.keys.edges_of(run, EdgeCode.OUTPUTS), number)


async def find_references(backend: Backend, txn: TransactionBuilder, path: FilePath) -> list[int]:
    """Return the ids of the artifacts that may be holders of a path, and require that there is no other at commit."""
    prefix = await references_prefix(backend, txn, path)
    references = await txn.get_prefix(prefix) if prefix else []
    return [
        trailing_id(ref.key) for ref in references if path.kind == "upload" or overlap(ref.value.decode(), path.inner)
    ]


async def is_abandoned(backend: Backend, txn: TransactionBuilder, path: FilePath) -> bool:
    """Return True if the last artifact has left the upload that holds a path, so that `gc` will remove it."""
    if path.kind != "upload" or await find_references(backend, txn, path):
        return False
    return bool(await txn.get_prefix(backend.keys.file_records_of(path.group)[1]))


async def read_batch(
    backend: Backend, txn: TransactionBuilder, path: FilePath, ids: Sequence[int], done: Collection[int] = ()
) -> tuple[list[Holder], set[int] | None]:
    """Read for update the next holders among the ids that are not ``done``.

    Also returns what is done once the transaction has committed, or None if it is the last.
    """
    remaining = [identity for identity in ids if identity not in done]
    batch = remaining[:BATCH_HOLDERS_MAX]
    await txn.prefetch(map(backend.keys.object, batch))
    holders = _to_holders([await backend.assets.read_artifact(txn, identity) for identity in batch], path)
    return holders, {*done, *batch} if len(batch) < len(remaining) else None


def _to_holders(artifacts: Iterable[Artifact], path: FilePath) -> list[Holder]:
    """Return the artifacts that a change at or below a path affects, except the artifact of one upload by MLflow."""
    holders = []
    for artifact in artifacts:
        if (own := path_of(artifact)) is None or own.directory != path.directory:
            continue
        holder = Holder(artifact, own._replace(root=path.root))
        # MLflow's clients see the directory of a model that is one file, and may add to it.
        is_widened = artifact.type == MODEL_TYPE and path.kind == "upload" and not holder.is_directory
        if not overlap(_directory_of(own, is_directory=not is_widened), path.inner):
            continue
        if _can_follow(artifact, path):
            holders.append(holder)
        elif path.kind == "upload" and artifact.digest:
            raise WrongState(f"{path.inner!r} belongs to {artifact.label}, which is immutable. Nothing was changed")
    return holders


def _can_follow(artifact: Artifact, path: FilePath) -> bool:
    manifest = artifact.custom.get(MANIFEST, {})
    if not isinstance(manifest, dict) or not manifest.keys().isdisjoint({"format", "samples"}):
        return False
    is_logged = path.kind == "upload" and artifact.type in {FILE_TYPE, MODEL_TYPE} and bool(manifest)
    return is_logged or (artifact.type == MODEL_TYPE and DETAILS_PROPERTY in artifact.custom)


async def require_mutable(
    backend: Backend, txn: TransactionBuilder, path: FilePath, ids: Sequence[int], copies: Sequence[Artifact] = ()
) -> list[Holder]:
    """Return the holders of a path among the ids, if they and the versions that keep a copy of it may change.

    Raises:
        WrongState: the store protects versions, or Synod has written the path for an artifact whose manifest cannot
            follow, such as a data set.
    """
    holders = _to_holders(await backend.assets.artifacts(ids, txn.revision), path) if ids else []
    versions = [each for each in (*(holder.artifact for holder in holders), *copies) if each.asset]
    if not versions:
        return holders
    policy, names = await backend.db.pins.policy_for_update(txn), [each.name or "" for each in versions]
    for record in (await backend.db.pins.records((each.id for each in versions), txn.revision)).values():
        raise pinned_version(record.artifact.name)
    if await txn.get(backend.keys.protection) or (policy is not None and policy.protects_versions):
        raise WrongState(
            f"this would change the files of {', '.join(names[:5])}, and the store protects its versions. "
            "Nothing was changed: upload to another path, and register that as a new version"
        )
    return holders


def has_external_manifest(holder: Holder) -> bool:
    """Return True if a holder's manifest is stored with its files."""
    return "external" in holder.artifact.custom.get(MANIFEST, {})


def read_files(artifact: Artifact, path: FilePath) -> tuple[File, ...]:
    """Return the entries of the manifest of an artifact at a path. Blocks, and raises `ContentError`."""
    manifest = Manifest.of_property(artifact.custom.get(MANIFEST, {}), artifact.label)
    if (external := manifest.external) is None:
        return manifest.files
    directory = source_of(path, _directory_of(path, is_directory=artifact.uri.endswith("/")))
    content = b"".join((source := directory.child(check_name(external.name))).stream())
    if f"sha256:{hashlib.sha256(content).hexdigest()}" != external.digest:
        raise Changed(f"{source.uri}, the manifest of {artifact.label}, is damaged")
    return Manifest.of_compressed(content, artifact.label).files


async def write_manifest(
    backend: Backend, txn: TransactionBuilder, uri: str, path: FilePath, files: Iterable[File]
) -> tuple[str, dict[str, Any]]:
    """Return the digest and the manifest property for the files at a URI. A large manifest is stored beside them."""
    is_directory, entries = uri.endswith("/"), tuple(sorted(files, key=lambda file: file.name.split("/")))
    manifest = Manifest(layout=UNLABELLED_LAYOUT, files=entries, find_labels=is_directory)
    if not is_directory and path.kind == "mlflow":  # its reference would not keep a file beside it
        entries = entries if manifest.fits() else (to_entry(entries[0].name, None),)
        manifest = replace(manifest, files=entries)
    elif not manifest.fits(INLINE_BYTES_MAX):
        directory = source_of(path, _directory_of(path, is_directory=is_directory))
        manifest = await asyncio.to_thread(store_manifest, manifest, directory)
        external = manifest.external
        assert external is not None
        if not is_directory:
            manifest = replace(manifest, external_uri=uri.rpartition("/")[0] + "/")
        elif path.kind == "mlflow":  # released at once, so that only the versions' references keep it
            stored_uri, stored = uri + external.name, parse_path(uri + external.name)
            assert stored is not None
            await backend.files.register(txn, stored_uri, {})
            txn.put(backend.keys.release(stored), encode(Release(stored_uri, now_ms())))
    is_complete = bool(entries) and all(file.digest for file in entries)
    digest = "" if not is_complete else combined_digest(entries) if is_directory else entries[0].digest
    return digest, manifest.as_property()


def to_entry(name: str, content: Content | None, *, executable: bool = False) -> File:
    """Return the entry of a file; without its content, a pending one."""
    return File(name, *(msgspec.structs.astuple(content) if content else (0, "", b"")), executable)  # type: ignore[call-arg]


async def follow_upload(
    backend: Backend,
    txn: TransactionBuilder,
    holder: Holder,
    path: FilePath,
    content: Content | None,
    *,
    is_stored: bool,
) -> None:
    """Set the entry of the file at a path. Unless the file ``is_stored``, it only changes one that exists."""
    artifact, own = holder
    directory = _directory_of(own, is_directory=holder.is_directory)
    is_below_file = not holder.is_directory and path.inner.startswith(f"{own.inner}/")
    if path.inner == directory or not is_within(path.inner, directory) or is_below_file:
        return
    name, files = relative_name(path.inner, directory), await _read_entries(holder)
    if MANIFEST in artifact.custom and (is_stored or name in files):
        entry = to_entry(name, content, executable=name in files and files[name].executable)
        if files.get(name) != entry:
            await _rewrite(backend, txn, holder, files | {name: entry})
    if is_stored:
        _audit_change(txn, artifact)


async def check_deletion(backend: Backend, txn: TransactionBuilder, path: FilePath) -> bool:
    """Return True if manifests have to follow the deletion of a path. Raises `WrongState` if they must not."""
    return bool(await require_mutable(backend, txn, path, await find_references(backend, txn, path)))


async def follow_deletion(backend: Backend, path: FilePath) -> None:
    """Remove the entries at and below a path from every manifest that has them."""

    async def build(done: set[int], txn: TransactionBuilder) -> set[int] | None:
        holders, followed = await read_batch(backend, txn, path, await find_references(backend, txn, path), done)
        for holder in holders:
            await _remove_entries(backend, txn, holder, path)
        return followed

    done: set[int] | None = set()
    while done is not None:
        done = await backend.db.transact("delete files", partial(build, done), reading=True)


async def _remove_entries(backend: Backend, txn: TransactionBuilder, holder: Holder, path: FilePath) -> None:
    directory, files = _directory_of(holder.path, is_directory=holder.is_directory), await _read_entries(holder)
    kept = {name: file for name, file in files.items() if not is_within(f"{directory}/{name}".lstrip("/"), path.inner)}
    if len(kept) < len(files):
        await _rewrite(backend, txn, holder, kept)
    if len(kept) < len(files) or MANIFEST not in holder.artifact.custom:
        _audit_change(txn, holder.artifact)


def _audit_change(txn: TransactionBuilder, artifact: Artifact) -> None:
    txn.touched[artifact.id] = None
    if artifact.asset:
        txn.action = CHANGE_ACTION


async def _read_entries(holder: Holder) -> dict[str, File]:
    return {file.name: file for file in await asyncio.to_thread(read_files, *holder)}


async def _rewrite(backend: Backend, txn: TransactionBuilder, holder: Holder, files: Mapping[str, File]) -> None:
    (before, path), uri = holder, holder.artifact.uri
    if not holder.is_directory and len(files) > 1:
        uri, path = uri.rpartition("/")[0] + "/", path._replace(inner=_directory_of(path, is_directory=False))
    digest, manifest = await write_manifest(backend, txn, uri, path, files.values())
    after = replace(before, uri=uri, digest=digest, custom=before.custom | {MANIFEST: manifest})
    await backend.writer.replace(txn, before, after)
    txn.put(backend.keys.reference(path.group, before.id), path.inner.encode())  # one from before layout 3 has none


def read_registrations(items: Sequence[KeyValue], directory: str) -> dict[str, Registration]:
    """Decode the registrations of a group, and return those in one of its directories by their paths within it."""
    decoded = (msgspec.msgpack.decode(item.value, type=Registration) for item in items)
    return {path.inner: each for each in decoded if (path := parse_path(each.uri)) and path.directory == directory}


async def complete_manifest(backend: Backend, identity: int, root: str) -> None:
    """Read the files of a version that are pending or not yet in its manifest, and record their digests.

    A file that an upload replaces meanwhile is left to that upload. Raises `ContentError`.
    """
    db, keys = backend.db, backend.keys
    (item,), revision = await db.snapshot([keys.object(identity)], db.newest_revision)
    version = None if item is None else decode_object(item)
    if not isinstance(version, Artifact) or (path := path_of(version)) is None:
        return
    prefix, holder = keys.file_records_of(path.group)[0], Holder(version, path)
    directory = _directory_of(path, is_directory=holder.is_directory)
    before, listed = (
        read_registrations(await db.read_prefix(prefix, revision), path.directory),
        await _read_entries(holder),
    )

    def read_missing() -> dict[str, File]:
        top, found = source_of(path, directory), {}
        names = [] if holder.is_directory else list(listed)
        with suppress(NoData):
            if holder.is_directory and stat(require_inside(root, top))["type"] != "file":
                names = list_files(top, hidden=True).names
        for name in names:
            registration = before.get(f"{directory}/{name}".lstrip("/"))
            if not (name in listed and listed[name].digest) and not (registration and registration.lock):
                found[name] = digest_file(require_inside(root, top.child(name)), name, content_defined=False)
        return found

    async def build(txn: TransactionBuilder) -> None:
        current = Holder(await backend.assets.read_artifact(txn, identity), path)
        if current.artifact.uri != version.uri:
            return
        files, after = await _read_entries(current), await db.read_prefix(prefix, txn.revision)
        writers = {inner: each.writer for inner, each in read_registrations(after, path.directory).items()}
        changes = {
            name: file
            for name, file in digested.items()
            if not (name in files and files[name].digest)
            and writers.get(inner := f"{directory}/{name}".lstrip("/"), "") == getattr(before.get(inner), "writer", "")
        }
        if changes:
            await _rewrite(backend, txn, current, files | changes)

    if digested := await asyncio.to_thread(read_missing):
        await db.transact("record digests", build, prefetch=[keys.object(identity)])

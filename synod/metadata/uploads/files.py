"""Native artifacts for the files that MLflow's client uploads, so that `Metadata.files` and downloads see them."""

from __future__ import annotations

from contextlib import suppress

import msgspec
from msgspec.structs import replace

from replica.client import Compare, ConditionFailed, Delete, KeyValue
from replica.client.errors import Conflict
from synod.metadata.backend import Backend, BackendOwner
from synod.metadata.model import FILE_TYPE, LIVE, Artifact, now_ms
from synod.metadata.model.errors import WrongState
from synod.metadata.model.identifiers import external_id_of, padded_native_id
from synod.metadata.objects.file_registry import Registration
from synod.metadata.storage.database import ATTEMPTS
from synod.metadata.storage.file_paths import STORES, FilePath, enclosing_paths, hash_path, parse_path
from synod.metadata.storage.transaction import TransactionBuilder


async def require_write_access(metadata: BackendOwner) -> int:
    """Return the newest revision, or raise `PermissionDenied` unless the connection's token may write metadata."""
    # Replicas authorize both branches of a transaction.
    store, key = metadata.backend.db.store, metadata.backend.keys.unwritten
    return (await store.transaction([Compare(key, "exists", "=", 1)], [Delete(key)])).revision


async def register_upload(
    backend: Backend, txn: TransactionBuilder, uri: str, *, is_known: bool = False
) -> Registration | None:
    """Return the registration that a file needs before it is written; None if it is not the store's.

    It is the store's if it ``is_known`` to belong to an artifact or a run, or lies in the directory of a logged model.
    Raises `Overloaded` while its directory is condemned.
    """
    keys, path = backend.keys, parse_path(uri)
    if path is None or not path.inner or (path.kind != "mlflow" and not is_known):
        return None
    owner_key, _ = needed = registration_keys(backend, path)
    await txn.prefetch(needed)
    await backend.files.require_available(txn, uri)
    if path.kind == "mlflow":
        txn.delete(keys.release(path))
    if (owner := await txn.peek(owner_key)) is None and not is_known:
        return None
    is_private = path.directory.startswith(f"{STORES}/")
    # An owner from before the migration may be needed by an artifact that has no reference key.
    indexed = is_private if owner is None else owner.create_revision > backend.db.layout_revision
    if (item := await txn.get(keys.registration(path))) is not None:
        earlier = msgspec.msgpack.decode(item.value, type=Registration)
        return earlier if path.kind != "mlflow" else replace(earlier, uri=uri, time_ms=now_ms(), indexed=indexed)
    # Every store has the same native ids.
    is_exclusive = is_private or (padded_native_id(path.name) is None and owner is not None)
    return Registration(uri, await backend.files.identity.ensure() if is_exclusive else "", now_ms(), indexed)


def registration_keys(backend: Backend, path: FilePath) -> tuple[bytes, bytes]:
    """Return the keys that `register_upload` reads: that of the directory's owner, and the file's registration."""
    keys, native_id = backend.keys, padded_native_id(path.name)
    owner = keys.external(external_id_of(path.name)) if native_id is None else keys.object(native_id)
    return owner, keys.registration(path)


def upload_id(run: int, name: str, uri: str) -> str:
    """Return the external id of a run's file. In a store's own directory, a restore can derive it without the run."""
    path = parse_path(uri)
    owner = path.directory if path is not None and path.directory.startswith(f"{STORES}/") else run
    return "f-" + hash_path(f"{owner}/{name}").decode()


async def read_upload(backend: Backend, txn: TransactionBuilder, run: int, uri: str) -> Artifact | None:
    """Read the artifact of a run's file at a URI, if there is one. Raises `WrongState` if it cannot be changed."""
    path = parse_path(uri)
    if path is None or not path.is_in_run_directory:
        return None
    return await _read_record(backend, txn, upload_id(run, path.inner, uri))


async def _read_record(backend: Backend, txn: TransactionBuilder, external_id: str) -> Artifact | None:
    if (external := await txn.get(backend.keys.external(external_id))) is None:
        return None
    found = await backend.writer.read_for_update(txn, int(external.value))
    if not isinstance(found, Artifact) or found.state != LIVE:
        raise WrongState(f"{found.label} is archived or purged, and cannot be changed")
    return found


async def write_upload(
    backend: Backend, txn: TransactionBuilder, run: int, name: str, *, uri: str, digest: str
) -> None:
    """Record a file as an output of a run. Uploading the same name again updates the same artifact."""
    external_id = upload_id(run, name, uri)
    if (before := await _read_record(backend, txn, external_id)) is None:
        await backend.models.write_output(txn, run, name, None, uri=uri, digest=digest, external_id=external_id)
    else:
        # The new bytes are the run's latest file, which the tree and pruning decide by the creation time.
        await backend.assets.rewrite(txn, before, uri=uri, digest=digest, create_time_ms=now_ms())


async def record_upload(metadata: BackendOwner, run: int, name: str, uri: str, digest: str) -> None:
    """Record a file that was written without the proxy as an output of a run."""
    backend = metadata.backend

    async def build(txn: TransactionBuilder) -> None:
        await backend.files.require_available(txn, uri)
        await write_upload(backend, txn, run, name, uri=uri, digest=digest)

    await backend.types.define_built_in(FILE_TYPE)
    await backend.db.transact("log artifact", build)


async def unregister_deleted(backend: Backend, deleted: FilePath, revision: int) -> list[FilePath]:
    """End the registrations at or below a path whose files were just removed by a deletion that began at a revision.

    An upload that has its lock then fails, since its bytes may be gone. A logged model's files are unregistered so that
    no backup takes them for lost. Returns the files that were recorded meanwhile, which may be gone too.

    Raises:
        Conflict: a registration has changed `ATTEMPTS` times.
    """
    db, recorded = backend.db, []
    is_model = deleted.kind == "mlflow" and not deleted.is_in_run_directory
    for listed in await db.read_prefix(backend.keys.file_records_of(deleted.group)[0], await db.revision()):
        item: KeyValue | None = listed
        for _ in range(ATTEMPTS):
            if item is None:
                break
            registration = msgspec.msgpack.decode(item.value, type=Registration)
            path = parse_path(registration.uri)
            if path is None or deleted.inner not in enclosing_paths(path.inner):
                break
            if not (registration.lock or (is_model and item.mod_revision <= revision)):
                recorded += [path] if item.mod_revision > revision else []
                break
            with suppress(ConditionFailed):
                await db.store.delete(item.key, if_revision=item.mod_revision)
                break
            item = await db.store.get(item.key)
        else:
            raise Conflict(f"uploads kept changing {deleted.inner!r} during its deletion: delete it again")
    return recorded

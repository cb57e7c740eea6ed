"""Registration of logged files as artifacts, and of logged models as numbered versions with aliases."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from replica.metadata.arguments import as_tuple
from replica.metadata.assets.versions import LATEST, validate_alias, validate_asset_name
from replica.metadata.backend import Backend
from replica.metadata.errors import InvalidValue
from replica.metadata.lifecycle.outputs import contexts_of, link_output
from replica.metadata.model import FILE_TYPE, Artifact
from replica.metadata.objects.writer import new_object
from replica.metadata.storage.file_paths import parse_path
from replica.metadata.storage.transaction import TransactionBuilder
from replica.metadata.tracking.records import LoggedFile

ALIASES_MAX = 16
"""Maximum number of aliases in one call."""


def model_aliases(name: str, aliases: str | Iterable[str]) -> list[str]:
    """Check a model's name, and return its aliases in full: ``name@alias``. Raises `InvalidValue`."""
    validate_asset_name("model", name)
    given: tuple[object, ...] = (aliases,) if isinstance(aliases, str) else as_tuple(aliases, "aliases")
    if len(given) > ALIASES_MAX:
        raise InvalidValue(f"one call sets at most {ALIASES_MAX} aliases, not {len(given)}")
    for each in given:
        if not isinstance(each, str) or not each or "@" in each or each.isdecimal() or each == LATEST:
            raise InvalidValue(f"an alias of a model must be a word such as 'production', not {each!r}")
        validate_alias(f"{name}@{each}")
    return [f"{name}@{each}" for each in dict.fromkeys(given)]


async def register_file(backend: Backend, txn: TransactionBuilder, run: int, record: LoggedFile) -> None:
    """Add an uploaded file to a transaction, as an output of the run. Its type must be defined."""
    backend.writer.add_root(record.location)
    created = await (_create_model if record.model else _create_file)(backend, txn, record)
    if (path := parse_path(record.uri)) is not None and path.kind == "upload":
        await backend.files.register(txn, record.uri, record.properties)
    role = "model" if record.model else "file"
    await link_output(backend, txn, run, created.id, role=role, contexts=await contexts_of(backend, txn, run))


async def _create_file(backend: Backend, txn: TransactionBuilder, record: LoggedFile) -> Artifact:
    typedef = await backend.types.type_in(txn, "artifact", FILE_TYPE)
    serial = await backend.db.serial()
    created = new_object(Artifact, typedef, serial, name=record.name, custom=record.properties, **_fields(record))
    await backend.writer.create(txn, typedef, created)
    return created


async def _create_model(backend: Backend, txn: TransactionBuilder, record: LoggedFile) -> Artifact:
    assets = backend.assets
    asset = await assets.ensure_asset(txn, "model", record.name, await backend.db.serial())
    type_name, serial = await assets.version_type("model"), await backend.db.serial()
    draft = await assets.write_draft(txn, type_name, asset, serial, [], properties=record.properties, **_fields(record))
    created = await assets.write_version(txn, draft, asset, "schema")
    for alias in record.aliases:
        await assets.write_alias(txn, alias, created.id)
    return created


def _fields(record: LoggedFile) -> dict[str, Any]:
    return {"uri": record.uri, "digest": record.digest, "external_id": record.external_id}

"""Registration of logged files as artifacts, and of logged models as numbered versions with aliases."""

from __future__ import annotations

from collections.abc import Iterable

from replica.metadata.arguments import as_tuple
from replica.metadata.assets.versions import LATEST, validate_alias, validate_asset_name
from replica.metadata.backend import Backend
from replica.metadata.errors import InvalidValue
from replica.metadata.model import FILE_TYPE, Artifact
from replica.metadata.objects.writer import new_object
from replica.metadata.storage.transaction import TransactionBuilder
from replica.metadata.tracking.lifecycle import define_built_in
from replica.metadata.tracking.outputs import contexts_of, link_output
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


class Registration:
    """Adds one logged file, already in storage, to a transaction."""

    def __init__(self, backend: Backend, run: int, record: LoggedFile) -> None:
        self._backend = backend
        self._run = run
        self._record = record

    async def write(self, txn: TransactionBuilder) -> None:
        """Create the artifact or model version as an output of the run."""
        created = await (self._model(txn) if self._record.model else self._file(txn))
        contexts = await contexts_of(self._backend, self._run)
        role = "model" if self._record.model else "file"
        await link_output(self._backend, txn, self._run, created.id, role=role, contexts=contexts)

    async def define_type(self) -> None:
        """Define the artifact's type; call it before the transaction."""
        if self._record.model:
            await self._backend.assets.version_type("model")
        else:
            await define_built_in(self._backend, FILE_TYPE)

    async def _file(self, txn: TransactionBuilder) -> Artifact:
        backend, record = self._backend, self._record
        typedef = await backend.types.type_in(txn, "artifact", FILE_TYPE)
        created = new_object(
            Artifact,
            typedef,
            await backend.db.serial(),
            name=record.name,
            external_id=record.external_id,
            custom=record.properties,
            uri=record.uri,
            digest=record.digest,
        )
        await backend.writer.create(txn, typedef, created)
        return created

    async def _model(self, txn: TransactionBuilder) -> Artifact:
        assets, record = self._backend.assets, self._record
        asset = await assets.ensure_asset(txn, "model", record.name, await self._backend.db.serial())
        draft = await assets.write_draft(
            txn,
            await assets.version_type("model"),
            asset,
            await self._backend.db.serial(),
            [],
            uri=record.uri,
            digest=record.digest,
            properties=record.properties,
            external_id=record.external_id,
        )
        created = await assets.write_version(txn, draft, asset, "schema")
        for alias in record.aliases:
            await assets.write_alias(txn, alias, created.id)
        return created

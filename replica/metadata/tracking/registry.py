"""Logged files as artifacts of the store, and models as numbered versions with aliases."""

from __future__ import annotations

from collections.abc import Iterable

from replica.metadata.arguments import as_tuple
from replica.metadata.assets.versions import LATEST, AssetStore, validate_alias, validate_asset_name
from replica.metadata.errors import InvalidValue
from replica.metadata.model import FILE_TYPE, Artifact
from replica.metadata.storage.database import Core
from replica.metadata.storage.keys import trailing_id
from replica.metadata.storage.transaction import TransactionBuilder
from replica.metadata.tracking.lifecycle import define_built_in
from replica.metadata.tracking.outputs import contexts_of, link_output
from replica.metadata.tracking.records import LoggedFile
from replica.metadata.tracking.resume import Resuming

ALIASES_MAX = 16
"""Aliases that one call sets."""


def model_aliases(name: str, aliases: str | Iterable[str]) -> list[str]:
    """Check a model's name, and return its aliases in full: ``name@alias``. Raises `InvalidValue`."""
    validate_asset_name("model", name)
    given: tuple[object, ...] = (aliases,) if isinstance(aliases, str) else as_tuple(aliases, "aliases")
    if len(given) > ALIASES_MAX:
        raise InvalidValue(f"one call sets at most {ALIASES_MAX} aliases, not {len(given)}")
    for each in given:
        if not isinstance(each, str) or not each or "@" in each or each.isdecimal() or each == LATEST:
            raise InvalidValue(f"an alias of a model is a word such as 'production', not {each!r}")
        validate_alias(f"{name}@{each}")
    return [f"{name}@{each}" for each in dict.fromkeys(given)]


class Registration:
    """Adds one logged file, already in storage, to a transaction."""

    def __init__(self, metadata: Resuming, assets: AssetStore, run: int, record: LoggedFile) -> None:
        self._metadata = metadata
        self._assets = assets
        self._run = run
        self._record = record

    async def write(self, unit: TransactionBuilder) -> None:
        """Create the artifact or model version as an output of the run."""
        made = await (self._model(unit) if self._record.model else self._file(unit))
        contexts = await contexts_of(self._metadata, self._run)
        role = "model" if self._record.model else "file"
        await link_output(self._metadata, unit, self._run, made.id, role=role, contexts=contexts)

    async def define_type(self) -> None:
        """Define the artifact's type; call it before the transaction."""
        if self._record.model:
            await self._assets._version_type("model")
        else:
            await define_built_in(self._metadata, FILE_TYPE)

    async def _file(self, unit: TransactionBuilder) -> Artifact:
        metadata, record = self._metadata, self._record
        of = await metadata.type_in(unit, "artifact", FILE_TYPE)
        made = metadata._made(
            Artifact,
            of,
            await metadata.serial(),
            name=record.name,
            external_id=record.external_id,
            custom=record.properties,
            uri=record.uri,
            digest=record.digest,
        )
        await metadata._create(unit, of, made)
        return made

    async def _model(self, unit: TransactionBuilder) -> Artifact:
        assets, record = self._assets, self._record
        asset = await assets._asset_in(unit, "model", record.name, await self._metadata.serial())
        draft = await assets._draft(
            unit,
            await assets._version_type("model"),
            asset,
            await self._metadata.serial(),
            [],
            uri=record.uri,
            digest=record.digest,
            properties=record.properties,
            external_id=record.external_id,
        )
        made = await assets._number(unit, draft, asset, "schema")
        for alias in record.aliases:
            key = assets.keys.alias(alias)
            if (item := await unit.get(key)) is not None:
                unit.delete(assets.keys.alias_at(int(item.value), alias))
                unit.touched[int(item.value)] = None
            unit.put(key, b"%d" % made.id)
            unit.put(assets.keys.alias_at(made.id, alias), alias.encode())
        return made


async def files_of(metadata: Core, run: int, revision: int) -> dict[str, Artifact]:
    """The files that a run has logged, by name; of those with one name, the last."""
    pages = metadata.scan_prefix(metadata.keys.edges_of(run, b"do"), revision, keys_only=True)
    outputs = await metadata.objects_at([trailing_id(item.key) async for page in pages for item in page], revision)
    files = [each for each in outputs if isinstance(each, Artifact) and each.type == FILE_TYPE]
    files.sort(key=lambda each: (each.name, each.create_time_ms, each.created))
    return {each.name or "": each for each in files}

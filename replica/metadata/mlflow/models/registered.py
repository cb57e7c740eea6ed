"""Changes of registered models and their aliases."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import TypeVar

import msgspec

from replica.metadata.backend import Backend
from replica.metadata.mlflow.entities import Pair
from replica.metadata.mlflow.errors import already_exists, invalid
from replica.metadata.mlflow.models import mapping
from replica.metadata.mlflow.models.entities import RegisteredModel
from replica.metadata.mlflow.models.reader import RegistryReader
from replica.metadata.mlflow.models.tags import write_first_tags, write_other_tags
from replica.metadata.model import REGISTERED_MODEL_TYPE, Asset, Context, now_ms
from replica.metadata.objects.writer import new_object
from replica.metadata.storage.transaction import TransactionBuilder
from replica.metadata.store import AsyncMetadata

R = TypeVar("R")


class RegisteredModelStore:
    """Creates, changes and deletes registered models. Every method raises `MlflowError` for an invalid request."""

    def __init__(self, metadata: AsyncMetadata, reader: RegistryReader) -> None:
        self._metadata = metadata
        self._backend: Backend = metadata.backend
        self._db, self._keys = self._backend.db, self._backend.keys
        self._reader = reader

    async def create(self, name: str, tags: Sequence[Pair] = (), description: str = "") -> RegisteredModel:
        """Create a model without versions."""
        mapping.validate_new_model_name(name)
        native_tags = mapping.validate_model_tags(tags, description)

        async def build(txn: TransactionBuilder) -> Context:
            await self._require_free(txn, name)
            asset = await self._backend.assets.ensure_asset(txn, "model", name, await self._db.serial())
            context = await self.touch(txn, asset, now_ms())
            await write_first_tags(self._backend, txn, context.id, native_tags)
            return context

        context = await self.transact("create registered model", build)
        await write_other_tags(self._backend, context.id, native_tags)
        return await self._reader.model(name, self._db.newest_revision)

    async def update(self, name: str, description: str) -> RegisteredModel:
        """Set the description."""
        await self._tag(name, mapping.validate_model_tags((), description), now_ms())
        return await self._reader.model(name, self._db.newest_revision)

    async def set_tag(self, name: str, key: str, value: str) -> None:
        """Set a tag."""
        await self._tag(name, mapping.validate_model_tags([Pair(key, value)]), None)

    async def delete_tag(self, name: str, key: str) -> None:
        """Remove a tag, if the model has it."""
        await self._tag(name, dict.fromkeys(mapping.validate_model_tags([Pair(key)])), None)

    async def rename(self, name: str, new_name: str) -> RegisteredModel:
        """Rename a model with its versions and aliases."""
        mapping.validate_new_model_name(new_name)

        async def build(txn: TransactionBuilder) -> None:
            asset = await self.read_for_update(txn, name)
            if new_name != name:
                await self._require_free(txn, new_name)
                for alias in await self._backend.assets.aliases_of(asset.id, name, txn.revision):
                    mapping.validate_alias_length(new_name, alias)
                await self._backend.renamer.rename(txn, asset, new_name)
            await self.touch(txn, asset, now_ms(), new_name)

        await self.transact("rename registered model", build)
        await self._finish_own_rename()
        return await self._reader.model(new_name, self._db.newest_revision)

    async def delete(self, name: str) -> None:
        """Delete a model. Its name becomes free; its versions are purged and stay in the lineage of their runs."""

        async def build(txn: TransactionBuilder) -> Context:
            asset = await self.read_for_update(txn, name)
            retired = await self._backend.renamer.retire(txn, asset)
            return await self.touch(txn, asset, now_ms(), retired.name)

        context = await self.transact("delete registered model", build)
        await self._finish_own_rename()
        await self._metadata.delete(context)

    async def set_alias(self, name: str, alias: str, number: str) -> None:
        """Point an alias at a version."""
        native = mapping.validate_alias(name, alias, new=True)

        async def build(txn: TransactionBuilder) -> None:
            asset, version = await self._reader.find_version(name, number, txn.revision)
            txn.require_unchanged(self._keys.asset(asset.id), asset.revision)
            txn.require_unchanged(self._keys.object(version.id), version.revision)
            await self._backend.assets.write_alias(txn, native, version.id)

        await self.transact("alias", build)

    async def delete_alias(self, name: str, alias: str) -> None:
        """Remove an alias, if the model has it."""
        native = mapping.validate_alias(name, alias)

        async def build(txn: TransactionBuilder) -> None:
            await self.read_for_update(txn, name)
            await self._backend.assets.write_alias(txn, native, None)

        await self.transact("alias", build)

    async def prepare(self) -> None:
        """Define the types, and finish any rename, for a caller that does not use `transact`."""
        await self._define_types()
        await self._backend.renamer.finish()

    async def transact(self, action: str, build: Callable[[TransactionBuilder], Awaitable[R]]) -> R:
        """Commit a change of the registry. A pending rename is finished first, because its old names are in the way."""
        await self._define_types()

        async def build_unless_renaming(txn: TransactionBuilder) -> tuple[R] | None:
            return None if await txn.get_prefix(self._keys.renamings) else (await build(txn),)

        if (result := await self._db.transact(action, build_unless_renaming)) is not None:
            return result[0]
        await self._backend.renamer.finish()
        return await self._db.transact(action, build, reading=True)

    async def _define_types(self) -> None:
        await self._backend.types.define_built_in(REGISTERED_MODEL_TYPE)
        await self._backend.assets.version_type("model")

    async def _finish_own_rename(self) -> None:
        if await self._db.read_prefix(self._keys.renamings, self._db.newest_revision):
            await self._backend.renamer.finish()

    async def read_for_update(self, txn: TransactionBuilder, name: str) -> Asset:
        """Read a model's asset, and require that it is unchanged at commit."""
        asset = await self._reader.asset(name, txn.revision)
        txn.require_unchanged(self._keys.asset(asset.id), asset.revision)
        return asset

    async def touch(
        self, txn: TransactionBuilder, asset: Asset, time_ms: int | None, name: str | None = None
    ) -> Context:
        """Write a model's context, which is created if need be, with a new update time or name."""
        writer = self._backend.writer
        typedef = await self._backend.types.type_in(txn, "context", REGISTERED_MODEL_TYPE)
        key = self._keys.name(typedef.number, asset.name)
        if (item := await txn.get(key)) is None:
            created_ms = await self._reader.created_ms(asset, txn.revision) or time_ms or now_ms()
            context = new_object(Context, typedef, await self._db.serial(), name=name or asset.name)
            context = msgspec.structs.replace(context, create_time_ms=created_ms, update_time_ms=time_ms or created_ms)
            await writer.create(txn, typedef, context)
            return context
        before = await writer.read_for_update(txn, int(item.value))
        assert isinstance(before, Context)
        if time_ms is None:
            return before
        context = msgspec.structs.replace(before, name=name or asset.name, update_time_ms=time_ms, revision=0)
        if name is not None and name != asset.name:
            txn.delete(key)
            await writer.claim_name(txn, typedef, name, context.id)
        writer.write(txn, typedef, before, context)
        return context

    async def _tag(self, name: str, tags: Mapping[str, str | None], time_ms: int | None) -> None:
        async def build(txn: TransactionBuilder) -> None:
            context = await self.touch(txn, await self.read_for_update(txn, name), time_ms)
            await write_first_tags(self._backend, txn, context.id, tags)

        await self.transact("tag", build)

    async def _require_free(self, txn: TransactionBuilder, name: str) -> None:
        if await txn.get(self._keys.asset_name(name)) is not None:
            asset = await self._backend.assets.asset(name, at=txn.revision)
            if (kind := asset.kind) != "model":
                raise invalid(f"{name!r} is the name of a {kind} in this store: choose another name for the model.")
            (head,) = await self._reader.heads([asset], txn.revision)
            entity = "Prompt" if mapping.is_prompt(head.tags) else "Registered Model"
            raise already_exists(f"{entity} (name={name}) already exists.")

"""Changes of registered models and their aliases."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from synod.metadata.assets.models import is_prompt
from synod.metadata.assets.renaming import retired_name
from synod.metadata.mlflow.api.entities import Pair
from synod.metadata.mlflow.api.errors import already_exists, invalid
from synod.metadata.mlflow.api.models import mapping
from synod.metadata.mlflow.api.models.entities import RegisteredModel
from synod.metadata.mlflow.api.models.reader import RegistryReader
from synod.metadata.model import DESCRIPTION_TAG, Asset, Context, now_ms
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.store import AsyncMetadata
from synod.metadata.webhooks.definitions import WebhookStore


class RegisteredModelStore:
    """Creates, changes and deletes registered models. Every method raises `MlflowError` for an invalid request."""

    def __init__(self, metadata: AsyncMetadata, reader: RegistryReader) -> None:
        self._metadata = metadata
        self._backend = metadata.backend
        self._db, self._keys = self._backend.db, self._backend.keys
        self._reader, self._models = reader, self._backend.models

    async def create(self, name: str, tags: Sequence[Pair] = (), description: str = "") -> RegisteredModel:
        """Create a model without versions."""
        mapping.validate_new_model_name(name)
        native_tags = mapping.validate_model_tags(tags, description)

        async def build(txn: TransactionBuilder) -> Context:
            await self._require_free(txn, name)
            asset = await self._backend.assets.ensure_asset(txn, "model", name, await self._db.serial())
            context = await self._models.touch(txn, asset, now_ms())
            await self._backend.tags.write_first(txn, context.id, native_tags)
            return context

        context = await self._models.transact("create registered model", build)
        await self._backend.tags.write_others(context.id, native_tags)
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

        async def plan(txn: TransactionBuilder) -> tuple[Asset, str]:
            asset = await self.read_for_update(txn, name)
            if new_name != name:
                await self._require_free(txn, new_name)
                for alias in await self._backend.aliases.aliases_of(asset.id, name, txn.revision):
                    mapping.validate_alias_length(new_name, alias)
            return asset, new_name

        await self._models.rename("rename registered model", plan, now_ms())
        return await self._reader.model(new_name, self._db.newest_revision)

    async def delete(self, name: str) -> None:
        """Delete a model. Its name becomes free; its versions are purged and stay in the lineage of their runs."""

        async def plan(txn: TransactionBuilder) -> tuple[Asset, str]:
            return (asset := await self.read_for_update(txn, name)), retired_name(asset)

        await self._metadata.delete(await self._models.rename("delete registered model", plan, now_ms()))

    async def set_alias(self, name: str, alias: str, number: str) -> None:
        """Point an alias at a version."""
        native = mapping.validate_alias(name, alias, new=True)

        async def build(txn: TransactionBuilder) -> None:
            asset, version = await self._reader.find_version(name, number, txn.revision)
            txn.require_unchanged(self._keys.asset(asset.id), asset.revision)
            txn.require_unchanged(self._keys.object(version.id), version.revision)
            await self._backend.aliases.write_alias(txn, native, version.id, asset=asset.id)

        await self._models.transact("alias", build)

    async def delete_alias(self, name: str, alias: str) -> None:
        """Remove an alias, if the model has it."""
        native = mapping.validate_alias(name, alias)

        async def build(txn: TransactionBuilder) -> None:
            asset = await self.read_for_update(txn, name)
            await self._backend.aliases.write_alias(txn, native, None, asset=asset.id)

        await self._models.transact("alias", build)

    async def read_for_update(self, txn: TransactionBuilder, name: str) -> Asset:
        """Read a model's asset, and require that it is unchanged at commit."""
        asset = await self._reader.asset(name, txn.revision)
        txn.require_unchanged(self._keys.asset(asset.id), asset.revision)
        return asset

    async def write_tags(self, txn: TransactionBuilder, identity: int, tags: Mapping[str, str | None]) -> None:
        """Write the tags of a model or a version. MLflow fires webhooks even if that changes nothing."""
        await self._backend.tags.write_first(txn, identity, tags)
        if txn.empty and DESCRIPTION_TAG not in tags and await WebhookStore(self._backend).exist(txn.revision):
            txn.touched[identity] = None
            txn.unchanged_tags = dict(tags)

    async def _tag(self, name: str, tags: Mapping[str, str | None], time_ms: int | None) -> None:
        async def build(txn: TransactionBuilder) -> None:
            context = await self._models.touch(txn, await self.read_for_update(txn, name), time_ms)
            await self.write_tags(txn, context.id, tags)

        await self._models.transact("tag", build)

    async def _require_free(self, txn: TransactionBuilder, name: str) -> None:
        if await txn.get(self._keys.asset_name(name)) is not None:
            asset = await self._backend.assets.asset(name, at=txn.revision)
            if (kind := asset.kind) != "model":
                raise invalid(f"{name!r} is the name of a {kind} in this store: choose another name for the model.")
            (head,) = await self._models.heads([asset], txn.revision)
            entity = "Prompt" if is_prompt(head.tags) else "Registered Model"
            raise already_exists(f"{entity} (name={name}) already exists.")

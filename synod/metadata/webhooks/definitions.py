"""Creates, changes and deletes the webhooks of a store."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from replica.client import KeyValue
from synod.metadata.backend import Backend
from synod.metadata.model import now_ms
from synod.metadata.model.errors import InvalidValue, NotFound
from synod.metadata.storage.codec import encode
from synod.metadata.storage.database import reclaiming
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.storage.webhook_records import (
    Subscription,
    Webhook,
    WebhookKeys,
    decode_webhook,
    definitions_prefix,
)

WEBHOOKS_MAX: Final = 100
"""In one store. Each has a lock and a queue of its own."""


class WebhookStore:
    """The definitions of webhooks. The replicas let only maintainers change them."""

    def __init__(self, backend: Backend) -> None:
        self._backend, self._db = backend, backend.db
        self._prefix = definitions_prefix(backend.keys)

    def is_active(self, webhook: Webhook) -> bool:
        """Return True if a webhook was enabled in this very store. A restored copy must not deploy anything unasked."""
        return webhook.enabled_in == self._backend.files.identity.copy_id

    def is_restored(self, webhook: Webhook) -> bool:
        """Return True if a webhook was enabled in the store of which this one is a copy."""
        return bool(webhook.enabled_in) and not self.is_active(webhook)

    async def all(self, revision: int) -> list[Webhook]:
        """Return the webhooks at a revision, or for 0 as they are now, newest first."""
        return sorted(map(decode_webhook, await self._read(revision, keys_only=False)), key=lambda each: -each.created)

    async def exist(self, revision: int) -> bool:
        """Return True if the store has any webhook."""
        return bool(await self._read(revision, keys_only=True))

    async def get(self, identity: str) -> Webhook:
        """Return a webhook as it is now. Raises `NotFound`."""
        item = await self._db.get_key(WebhookKeys(self._db.keys, identity).definition)
        if item is None:
            raise _missing(identity)
        return decode_webhook(item)

    async def create(self, webhook: Webhook, *, enabled: bool) -> Webhook:
        """Add a webhook, which gets the events that are committed after it. Raises `InvalidValue`."""

        async def build(txn: TransactionBuilder) -> Webhook:
            if len(await txn.get_prefix(self._prefix)) >= WEBHOOKS_MAX:
                raise InvalidValue(f"a store has at most {WEBHOOKS_MAX} webhooks")
            time_ms = now_ms()
            return self._write(txn, replace(webhook, create_time_ms=time_ms, update_time_ms=time_ms), enabled)

        await self._backend.models.define_types()  # consoles recognize the registry's objects by their types
        return await self._db.transact("create webhook", build)

    async def update(self, identity: str, change: Callable[[Webhook], Webhook], *, enabled: bool | None) -> Webhook:
        """Change a webhook. With None for ``enabled``, its status stays. Raises `NotFound`."""
        keys = WebhookKeys(self._db.keys, identity)

        async def build(txn: TransactionBuilder) -> Webhook:
            if (item := await txn.get(keys.definition)) is None:
                raise _missing(identity)
            before, cursor = decode_webhook(item), txn.cached(keys.cursor)  # an old cursor only keeps more
            is_restored = self.is_restored(before)
            earlier = () if is_restored else _still_needed(before.subscriptions, int(cursor.value) if cursor else 0)
            after = replace(change(before), earlier=earlier, update_time_ms=now_ms())
            return self._write(txn, after, enabled)

        return await self._db.transact("update webhook", build, prefetch=[keys.definition, keys.cursor])

    async def delete(self, identity: str) -> None:
        """Delete a webhook with its queue and its recent deliveries. Raises `NotFound`."""
        keys = WebhookKeys(self._db.keys, identity)

        async def build(txn: TransactionBuilder) -> None:
            await txn.require_present(keys.definition, lambda: _missing(identity))
            txn.delete(keys.definition)
            txn.delete_prefix(keys.state)

        with reclaiming():
            await self._db.transact("delete webhook", build)

    async def _read(self, revision: int, *, keys_only: bool) -> list[KeyValue]:
        if not await self._db.pins.may_read(revision):  # the feature level is too low for protected keys
            return []
        return await self._db.read_prefix(self._prefix, revision, keys_only=keys_only)

    def _write(self, txn: TransactionBuilder, webhook: Webhook, enabled: bool | None) -> Webhook:
        if enabled is False:
            webhook = replace(webhook, enabled_in="")
        elif enabled and not self.is_active(webhook):
            webhook = replace(webhook, enabled_in=self._backend.files.identity.copy_id, enabled_at=txn.revision)
        txn.put(WebhookKeys(self._db.keys, webhook.id).definition, encode(webhook))
        return webhook


def _still_needed(subscriptions: tuple[Subscription, ...], cursor: int) -> tuple[Subscription, ...]:
    """Drop the subscriptions that ended before the cursor, and those that repeat their predecessor."""
    kept: list[Subscription] = []
    for each in subscriptions:
        if each.since <= cursor:
            kept.clear()
        if not kept or kept[-1].events != each.events:
            kept.append(each)
    return tuple(kept)


def _missing(identity: str) -> NotFound:
    return NotFound(f"no webhook has the id {identity[:80]!r}")

"""Queues and delivers the events of one webhook, while this console holds its lock."""

from __future__ import annotations

import asyncio
import logging
import time
import uuid
from collections import Counter
from contextlib import AsyncExitStack, aclosing, suppress
from typing import Final

from msgspec.structs import replace

from replica.client import AsyncLock
from replica.client.errors import InvalidArgument, SynodError
from synod.console.mlflow.webhooks.feed import ChangeReader, EventFeed
from synod.console.mlflow.webhooks.sender import Answer, Sender
from synod.console.mlflow.webhooks.targets import Targets
from synod.metadata.mlflow.api.models.events import Event, Gap
from synod.metadata.mlflow.api.store import MlflowStore
from synod.metadata.model import now_ms
from synod.metadata.storage.audit_records import StoredAuditRecord
from synod.metadata.storage.webhook_records import Delivery, Webhook, WebhookKeys
from synod.metadata.webhooks.definitions import WebhookStore
from synod.metadata.webhooks.queue import DeliveryQueue, read_status

LOCK_TTL_S: Final = 10.0
"""How long a console that was killed holds up a webhook."""

RETRY_FOR_S: Final = 3600.0
ATTEMPTS_MIN: Final = 4
"""An event is given up once it has been queued for so long, and has had so many attempts of its own."""

PAUSE_FIRST_S: Final = 1.0
PAUSE_MAX_S: Final = 60.0

CURSOR_EVERY_S: Final = 300.0
"""Without events the cursor still advances so often, because a compacted one costs a scan of the audit log."""

LOG: Final = logging.getLogger(__name__)


class Worker:
    """One console's work for one webhook."""

    def __init__(
        self,
        store: MlflowStore,
        webhook: Webhook,
        *,
        feed: EventFeed,
        targets: Targets,
        sender: Sender,
        outcomes: Counter[str],
    ) -> None:
        backend = store.metadata.backend
        self._db, self._webhooks = backend.db, WebhookStore(backend)
        self._feed, self._changes = feed, ChangeReader(store)
        self._id, self._created = webhook.id, webhook.created
        self._targets, self._sender, self._outcomes = targets, sender, outcomes

    async def run(self) -> None:
        """Wait for the lock, and work until it is lost or the webhook is disabled. Raises `SynodError`."""
        db, keys = self._db, WebhookKeys(self._db.keys, self._id)
        await self._changes.open()
        lock = db.store.lock("sender", ttl_s=LOCK_TTL_S, prefix=keys.state)
        async with AsyncExitStack() as stack:
            # The lock's own block would warn of its loss, which is how the deletion of a webhook normally ends this.
            await lock.acquire()
            stack.push_async_callback(_release, lock)
            status = await read_status(db, self._id, await db.revision())
            queue = DeliveryQueue(db, keys, lock, status)
            parts = self._collect(queue, status.cursor or self._created), self._deliver(queue), lock.wait_lost()
            tasks = [asyncio.create_task(part) for part in parts]
            try:
                done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
                done.pop().result()
            finally:
                for task in tasks:
                    task.cancel()
                await asyncio.gather(*tasks, return_exceptions=True)

    async def _collect(self, queue: DeliveryQueue, cursor: int) -> None:
        save_at = 0.0
        changes = self._feed.follow(self._changes, self._id, after=cursor, newest=self._db.newest_revision)
        async with aclosing(changes):
            async for revision, record, events in changes:
                if record and self._id in events:
                    await _enqueue(queue, record, events[self._id])
                elif time.monotonic() >= save_at:
                    await queue.append([], revision)
                    save_at = time.monotonic() + CURSOR_EVERY_S

    async def _deliver(self, queue: DeliveryQueue) -> None:
        while True:
            delivery = await queue.first()
            webhook = await self._webhooks.get(self._id)
            if not self._webhooks.is_active(webhook):
                return
            if delivery.revision <= webhook.enabled_at:
                # The promotions since then are not sent, so this one might deploy an outdated version.
                delivery = replace(delivery, problem="The webhook was disabled while this event was waiting.")
            elif delivery.event:
                delivery, answer = await self._attempt(queue, webhook, delivery)
                if answer.may_retry and not _is_exhausted(delivery):
                    await queue.rewrite(delivery)
                    self._outcomes["retried"] += 1
                    backoff_s = PAUSE_FIRST_S * 2 ** min(delivery.attempts - 1, 16)
                    await asyncio.sleep(min(max(backoff_s, answer.retry_after_s), PAUSE_MAX_S))
                    continue
            await queue.finish(delivery)
            self._report(webhook, delivery)

    async def _attempt(self, queue: DeliveryQueue, webhook: Webhook, delivery: Delivery) -> tuple[Delivery, Answer]:
        prefix = self._db.keys.prefix
        target = self._targets.require(prefix, webhook)
        # This write proves that the lock is still held. It also keeps a store that cannot record the result, as with
        # a full disk, from sending the same event for ever.
        delivery = replace(delivery, attempts=delivery.attempts + 1, attempted_ms=now_ms())
        await queue.rewrite(delivery)
        answer = await self._sender.send(target, delivery.id, Event(delivery.event, delivery.data), delivery.time_ms)
        body = answer.body and self._targets.encrypt(prefix, webhook.id, answer.body)
        return replace(delivery, status=answer.status, answer=body, problem=answer.problem), answer

    def _report(self, webhook: Webhook, delivery: Delivery) -> None:
        self._outcomes["given_up" if delivery.problem else "delivered"] += 1
        if delivery.problem:
            what = f"{delivery.event or 'events'} of {delivery.subject!r} at revision {delivery.revision}"
            prefix = self._db.keys.prefix.decode()
            LOG.warning("the webhook %r of %s gave up %s. %s", webhook.name, prefix, what, delivery.problem)


async def _release(lock: AsyncLock) -> None:
    with suppress(SynodError):  # its lease expires
        await lock.release()


async def _enqueue(queue: DeliveryQueue, record: StoredAuditRecord, found: list[Event | Gap]) -> None:
    try:
        await queue.append([_to_delivery(record, *each) for each in enumerate(found)], record.revision)
    except InvalidArgument:
        gap = Gap("The events of this change do not fit a transaction.")
        await queue.append([_to_delivery(record, 0, gap)], record.revision)


def _to_delivery(record: StoredAuditRecord, index: int, found: Event | Gap) -> Delivery:
    """Give an event its id. That is stable because the cursor lets each revision be queued only once."""
    delivery = Delivery(
        id=str(uuid.uuid4()),
        revision=record.revision,
        index=index,
        time_ms=record.time_ms,
        subject=found.subject,
        queued_ms=now_ms(),
    )
    if isinstance(found, Gap):
        return replace(delivery, problem=found.reason)
    return replace(delivery, event=found.name, data=found.data)


def _is_exhausted(delivery: Delivery) -> bool:
    return delivery.attempts >= ATTEMPTS_MIN and now_ms() - delivery.queued_ms >= RETRY_FOR_S * 1000

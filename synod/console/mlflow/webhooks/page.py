"""The console's page of webhooks, with their recent deliveries."""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace
from starlette.requests import Request
from starlette.responses import Response

from synod.console.mlflow.webhooks.dispatcher import RESTORED, Dispatcher
from synod.console.mlflow.webhooks.routes import may_manage
from synod.console.rendering import render_page
from synod.metadata import AsyncMetadata
from synod.metadata.mlflow.api.errors import MlflowError
from synod.metadata.storage.batching import map_concurrently
from synod.metadata.storage.webhook_records import Delivery, Webhook
from synod.metadata.webhooks.definitions import WebhookStore
from synod.metadata.webhooks.queue import QueueStatus, read_status


class _Section(NamedTuple):
    webhook: Webhook
    is_active: bool
    problem: str
    queue: QueueStatus
    deliveries: list[Delivery]
    """The first waiting one and the recent ones, with their answers in plain text."""


async def show(request: Request) -> Response:
    """Render the page. Only maintainers see the bodies of answers."""
    metadata: AsyncMetadata = request.state.visitor.metadata
    dispatcher: Dispatcher = request.app.state.webhooks
    revision, webhooks = await metadata.revision(), WebhookStore(metadata.backend)
    is_maintainer = await may_manage(metadata.keys)

    async def read(webhook: Webhook) -> _Section:
        queue, is_active = await read_status(metadata.backend.db, webhook.id, revision), webhooks.is_active(webhook)
        deliveries = []
        for each in filter(None, (queue.first, *queue.recent)):
            answer = is_maintainer and dispatcher.targets.decrypt(metadata.keys.prefix, webhook.id, each.answer)
            deliveries.append(replace(each, answer=answer if isinstance(answer, str) else ""))
        problem = ""
        if webhook.enabled_in and not is_active:
            problem = RESTORED
        elif is_active and not queue.has_sender:
            problem = (
                f"No console is sending its events, so they wait. {await _obstacle(dispatcher, metadata, webhook)}"
            )
        return _Section(webhook, is_active, problem, queue, deliveries)

    return render_page(
        request,
        "webhooks.html",
        title="Webhooks",
        sections=await map_concurrently(read, await webhooks.all(revision)),
        may_send=bool(dispatcher.targets.origins),
        revision=revision,
    )


async def _obstacle(dispatcher: Dispatcher, metadata: AsyncMetadata, webhook: Webhook) -> str:
    try:
        dispatcher.targets.require(metadata.keys.prefix, webhook)
        await dispatcher.require_access(metadata.keys)
    except MlflowError as error:
        return error.message
    return ""

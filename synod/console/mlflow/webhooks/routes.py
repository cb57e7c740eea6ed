"""MLflow's routes for webhooks. Readers may list them, and only maintainers may change or test them."""

from __future__ import annotations

import re
import uuid
from collections.abc import Sequence
from typing import Annotated, Final, Literal, TypeAlias

import msgspec
from msgspec.structs import replace

from replica.kv.operations import prefix_end
from synod.console.auth.rights import request_rights
from synod.console.mlflow.endpoint import Endpoint
from synod.console.mlflow.webhooks.dispatcher import Dispatcher
from synod.console.mlflow.webhooks.targets import UNKNOWN_KEY, Target, origin_of
from synod.metadata.mlflow.api.errors import invalid
from synod.metadata.mlflow.api.models.events import EVENT_FIELDS, example_event
from synod.metadata.mlflow.api.store import MlflowStore
from synod.metadata.model import now_ms
from synod.metadata.model.errors import Protected
from synod.metadata.storage.keys import Keys
from synod.metadata.storage.webhook_records import Webhook, webhook_prefix
from synod.metadata.webhooks.definitions import WEBHOOKS_MAX, WebhookStore

_NAME: Final = re.compile(r"[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?")

_Text: TypeAlias = Annotated[str, msgspec.Meta(max_length=1000)]
_Status: TypeAlias = Literal["ACTIVE", "DISABLED"]


class _Event(msgspec.Struct, frozen=True):
    entity: _Text
    action: _Text


class _Create(msgspec.Struct, frozen=True):
    name: _Text
    url: str
    events: list[_Event]
    description: _Text = ""
    secret: _Text = ""
    status: _Status = "ACTIVE"


class _List(msgspec.Struct, frozen=True):
    max_results: Annotated[int, msgspec.Meta(ge=0, le=1000)] = 0
    page_token: Annotated[str, msgspec.Meta(pattern=r"\A[0-9]{0,20}\Z")] = ""


class _ById(msgspec.Struct, frozen=True):
    webhook_id: _Text


class _Update(_ById, frozen=True):
    name: _Text = ""
    url: str = ""
    events: list[_Event] = []
    description: _Text | None = None
    secret: _Text | None = None
    status: _Status | None = None


class _Test(_ById, frozen=True):
    event: _Event | None = None


async def may_manage(keys: Keys) -> bool:
    """Return True if the caller of the current request may change a store's webhooks."""
    prefix = webhook_prefix(keys)
    return (await request_rights()).writable.covers(prefix, prefix_end(prefix))


class WebhookRoutes:
    """The handlers of one console."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        self._dispatcher, self._targets = dispatcher, dispatcher.targets

    def endpoints(self) -> tuple[Endpoint, ...]:
        return (
            Endpoint("POST", "webhooks", _Create, self._create),
            Endpoint("GET", "webhooks", _List, self._list),
            Endpoint("GET", "webhooks/{webhook_id}", _ById, self._get),
            Endpoint("PATCH", "webhooks/{webhook_id}", _Update, self._update),
            Endpoint("POST", "webhooks/{webhook_id}/test", _Test, self._test),
            Endpoint("DELETE", "webhooks/{webhook_id}", _ById, self._delete),
        )

    async def _create(self, store: MlflowStore, request: _Create) -> object:
        webhooks, keys, identity = await _as_maintainer(store), store.metadata.keys, str(uuid.uuid4())
        webhook = Webhook(
            id=identity,
            name=_validate_name(request.name),
            description=request.description,
            events=_validate_events(request.events),
            origin=self._targets.require_allowed(request.url),
            target=self._targets.encrypt(keys.prefix, identity, Target(request.url, request.secret)),
        )
        await self._dispatcher.require_access(keys)
        webhook = await webhooks.create(webhook, enabled=request.status == "ACTIVE")
        self._dispatcher.wake()
        return {"webhook": await self._describe(store, webhook)}

    async def _list(self, store: MlflowStore, request: _List) -> object:
        found = await WebhookStore(store.metadata.backend).all(await store.metadata.revision())
        if request.page_token:
            found = [each for each in found if each.created < int(request.page_token)]
        page = found[: request.max_results or WEBHOOKS_MAX]
        return {
            "webhooks": [await self._describe(store, each) for each in page] or None,
            "next_page_token": str(page[-1].created) if len(page) < len(found) else None,
        }

    async def _get(self, store: MlflowStore, request: _ById) -> object:
        webhook = await WebhookStore(store.metadata.backend).get(request.webhook_id)
        return {"webhook": await self._describe(store, webhook)}

    async def _update(self, store: MlflowStore, request: _Update) -> object:
        webhooks, keys = await _as_maintainer(store), store.metadata.keys
        enabled = None if request.status is None else request.status == "ACTIVE"

        def change(before: Webhook) -> Webhook:
            after = replace(
                self._with_target(keys.prefix, before, request),
                name=_validate_name(request.name or before.name),
                description=before.description if request.description is None else request.description,
                events=_validate_events(request.events) if request.events else before.events,
            )
            if enabled:
                self._targets.require(keys.prefix, after)
            return after

        if enabled and self._targets.origins:
            await self._dispatcher.require_access(keys)
        webhook = await webhooks.update(request.webhook_id, change, enabled=enabled)
        self._dispatcher.wake()
        return {"webhook": await self._describe(store, webhook)}

    def _with_target(self, prefix: bytes, webhook: Webhook, request: _Update) -> Webhook:
        """Apply a new URL or secret. Even without one the target is encrypted again, which is how keys are rotated."""
        target = self._targets.find(prefix, webhook)
        if request.url and (target is None or request.url != target.url):
            self._targets.require_allowed(request.url)
        if target is not None:
            target = Target(request.url or target.url, target.secret if request.secret is None else request.secret)
        elif request.url and request.secret is not None:
            target = Target(request.url, request.secret)
        elif request.url or request.secret is not None:
            raise invalid(UNKNOWN_KEY)
        else:
            return webhook
        return replace(webhook, origin=origin_of(target.url), target=self._targets.encrypt(prefix, webhook.id, target))

    async def _delete(self, store: MlflowStore, request: _ById) -> None:
        await (await _as_maintainer(store)).delete(request.webhook_id)
        self._dispatcher.wake()

    async def _test(self, store: MlflowStore, request: _Test) -> object:
        webhook = await (await _as_maintainer(store)).get(request.webhook_id)
        events = _validate_events([request.event]) if request.event else webhook.events
        target = self._targets.require(store.metadata.keys.prefix, webhook)
        answer = await self._dispatcher.sender.send(target, str(uuid.uuid4()), example_event(events[0]), now_ms())
        if not answer.status:
            return {"result": {"success": False, "error_message": answer.problem}}
        return {
            "result": {"success": not answer.problem, "response_status": answer.status, "response_body": answer.body}
        }

    async def _describe(self, store: MlflowStore, webhook: Webhook) -> dict[str, object]:
        keys = store.metadata.keys
        target = self._targets.find(keys.prefix, webhook) if await may_manage(keys) else None
        return {
            "webhook_id": webhook.id,
            "name": webhook.name,
            "description": webhook.description or None,
            "url": target.url if target else f"{webhook.origin}/…",  # no valid URL, so a form cannot save it
            "events": [_Event(*each.upper().split(".")) for each in webhook.events],
            "status": "ACTIVE" if WebhookStore(store.metadata.backend).is_active(webhook) else "DISABLED",
            "creation_timestamp": webhook.create_time_ms,
            "last_updated_timestamp": webhook.update_time_ms,
        }


async def _as_maintainer(store: MlflowStore) -> WebhookStore:
    if not await may_manage(store.metadata.keys):
        raise Protected("only a maintainer may manage webhooks")
    return WebhookStore(store.metadata.backend)


def _validate_name(name: str) -> str:
    if not _NAME.fullmatch(name):
        raise invalid(
            f"Invalid webhook name {name[:80]!r}: use up to 63 letters, digits, dots, underscores and hyphens, and "
            "begin and end with a letter or a digit."
        )
    return name


def _validate_events(events: Sequence[_Event]) -> tuple[str, ...]:
    names = tuple(dict.fromkeys(f"{each.entity}.{each.action}".lower() for each in events))
    unknown = [name for name in names if name not in EVENT_FIELDS]
    if unknown or not names:
        problem = f"Synod cannot send the event {unknown[0][:80]!r}" if unknown else "A webhook needs an event"
        raise invalid(f"{problem}. Nothing was changed. Choose among {', '.join(EVENT_FIELDS)}.")
    return names

"""The watch that the webhooks of a store share."""

import asyncio
from contextlib import AsyncExitStack, aclosing
from unittest import mock

import pytest

from replica.client import connect_async
from replica.client.errors import Unavailable
from synod.console.mlflow.webhooks import feed
from synod.metadata import AsyncMetadata
from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.mlflow.api.models.events import RegistryEvents
from synod.metadata.storage.webhook_records import Webhook
from synod.metadata.webhooks.definitions import WebhookStore
from tests.support.rounds import Meter
from tests.support.webhooks import PROMOTED


class Registry:
    def __init__(self, store, root, stack):
        self.meter, self._feed, self._stack = Meter(), feed.EventFeed(), stack
        self.store = MlflowStore(AsyncMetadata(self.meter.attach(store)), str(root))

    async def follow(self, name, event=PROMOTED):
        """Create a webhook, and return a function that waits for the alias of its next event."""
        metadata, reader = self.store.metadata, feed.ChangeReader(self.store)
        webhook = Webhook(id=name, name=name, events=(event,), origin="", target="")
        await WebhookStore(metadata.backend).create(webhook, enabled=True)
        await reader.open()
        revision = await metadata.revision()
        changes = self._feed.follow(reader, name, after=revision, newest=revision)
        await self._stack.enter_async_context(aclosing(changes))

        async def next_alias():
            while name not in (change := await anext(changes)).events:
                pass
            (found,) = change.events[name]
            return found.data["alias"]

        return next_alias

    async def promote(self, *aliases):
        for alias in aliases:
            await self.store.registry.models.set_alias("net", alias, "1")


@pytest.fixture
async def registry(tmp_path):
    async with connect_async("memory:") as store, AsyncExitStack() as stack:
        made = Registry(store, tmp_path, stack)
        await made.store.registry.models.create("net")
        await made.store.registry.versions.create("net", "s3://bucket/net")
        yield made


async def test_an_event_costs_the_same_requests_and_one_watch_for_any_number_of_webhooks(registry):
    store, followers, requests = registry.store.metadata.backend.db.store, [], []
    with mock.patch.object(store, "watch", wraps=store.watch) as watch:
        for count in (1, 10):
            followers += [await registry.follow(f"hook-{count}-{number}") for number in range(count)]
            for alias in (f"warm{count}", f"best{count}"):
                with registry.meter.measure() as cost:
                    await registry.promote(alias)
                    assert {await each() for each in followers} == {alias}
            requests.append(cost.requests)
    assert (requests[1], watch.call_count) == (requests[0], 1)


async def test_nothing_is_sent_to_a_webhook_that_wants_other_events(registry):
    other, wanting = await registry.follow("other", "model_version_alias.deleted"), await registry.follow("wanting")
    await registry.promote("first", "second")
    await registry.store.registry.models.delete_alias("net", "second")
    assert [await wanting(), await wanting(), await other()] == ["first", "second", "second"]


async def test_a_webhook_that_falls_behind_misses_nothing_and_then_shares_the_watch_again(registry, monkeypatch):
    monkeypatch.setattr(feed, "RECENT_CHANGES_MAX", 2)
    fast, slow = await registry.follow("fast"), await registry.follow("slow")
    await registry.promote("a")
    assert (await fast(), await slow()) == ("a", "a")
    for alias in "bcdef":
        await registry.promote(alias)
        assert await fast() == alias
    assert [await slow() for _ in range(5)] == list("bcdef")
    with mock.patch.object(RegistryEvents, "of", autospec=True, side_effect=RegistryEvents.of) as derive:
        await registry.promote("g")
        assert (await fast(), await slow(), derive.call_count) == ("g", "g", 1)


async def test_an_error_of_the_shared_watch_reaches_every_webhook_and_a_later_one_starts_another(registry):
    followers = [await registry.follow(name) for name in "ab"]
    with mock.patch.object(RegistryEvents, "of", side_effect=Unavailable("no leader")):
        await registry.promote("lost")
        errors = await asyncio.gather(*(each() for each in followers), return_exceptions=True)
    assert list(map(type, errors)) == [Unavailable, Unavailable]
    later = await registry.follow("c")
    await registry.promote("sent")
    assert await later() == "sent"

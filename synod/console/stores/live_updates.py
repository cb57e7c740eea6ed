"""Change notifications for one object or for all: polled by open pages, or streamed as server-sent events.

Pages poll. A browser opens at most six HTTP/1.1 connections to a host, so a stream for each tab would block the seventh
tab, and proxies buffer streams. A poll costs the store one read of its revision: the answer comes from a watch that all
pages of one visitor and object share.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from typing import Final

from cachetools import LRUCache
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from replica.client import AsyncWatch
from replica.client.errors import SynodError
from replica.kv.operations import prefix_end
from synod.console.pages.query_params import integer_param
from synod.console.web.streaming import ClosingResponse
from synod.metadata import AsyncMetadata

COALESCE_S: Final = 1.0
"""Changes within this interval produce one event."""

PROBE_INTERVAL_S: Final = 5.0
"""How often an idle stream checks that the store is reachable."""

IDLE_S: Final = 30.0
"""A subscription that no page has polled for this long is closed."""

SUBSCRIPTIONS_MAX: Final = 500
"""Beyond this, the least recently polled is closed, which costs its page one needless refresh."""


class Subscription:
    """A set of watches, reduced to the revision of their latest event."""

    def __init__(self, watches: list[AsyncWatch], revision: int = 0) -> None:
        self.revision = revision
        """No change is known after this revision."""
        self.changed = asyncio.Event()
        self._watches = watches
        self._tasks = [asyncio.create_task(self._follow(each)) for each in watches]

    @property
    def ended(self) -> bool:
        """Whether a watch has ended, for example by compaction."""
        return any(task.done() for task in self._tasks)

    def close(self) -> None:
        """Cancel the watches."""
        for task in self._tasks:
            task.cancel()
        for watch in self._watches:
            watch.close()

    async def _follow(self, watch: AsyncWatch) -> None:
        try:
            async for batch in watch:
                self.revision = max(self.revision, batch.revision)
                self.changed.set()
        except SynodError:
            return  # reported by `ended`


class Subscriptions:
    """The subscriptions that pages poll, by store connection and object."""

    def __init__(self) -> None:
        self._open = LRUCache[tuple[AsyncMetadata, int], tuple[Subscription, asyncio.TimerHandle]](SUBSCRIPTIONS_MAX)

    async def has_changed(self, metadata: AsyncMetadata, identity: int, after: int) -> bool:
        """Return True if the object, or any if ``identity`` is 0, may have changed since revision ``after``."""
        revision = await metadata.revision()
        key = (metadata, identity)
        if key in self._open and self._open[key][0].ended:
            self._remove(key)
        if key in self._open:
            subscription, expiry = self._open.pop(key)
            expiry.cancel()
        else:
            subscription = Subscription(watches_of(metadata, identity, revision), revision)
        if len(self._open) == self._open.maxsize:
            _close(*self._open.popitem()[1])
        self._open[key] = subscription, asyncio.get_running_loop().call_later(IDLE_S, self._remove, key)
        return not subscription.revision <= after <= revision

    def close(self) -> None:
        """Close all subscriptions."""
        for key in list(self._open):
            self._remove(key)

    def _remove(self, key: tuple[AsyncMetadata, int]) -> None:
        _close(*self._open.pop(key))


def _close(subscription: Subscription, expiry: asyncio.TimerHandle) -> None:
    expiry.cancel()
    subscription.close()


async def poll(request: Request) -> Response:
    """Answer at once whether a page is out of date."""
    subscriptions: Subscriptions = request.app.state.subscriptions
    identity, after = integer_param(request, "object", 0), integer_param(request, "after", 0)
    return JSONResponse({"changed": await subscriptions.has_changed(request.state.visitor.metadata, identity, after)})


async def changes(request: Request) -> Response:
    """Open an event stream: ``change`` with the revision, and ``away`` and ``back`` for the store's reachability."""
    metadata: AsyncMetadata = request.state.visitor.metadata
    identity, after = integer_param(request, "object", 0), integer_param(request, "after", 0)
    await metadata.open()
    events = stream(metadata, watches_of(metadata, identity, after))
    return ClosingResponse(
        _until_ended(events, request),
        media_type="text/event-stream",
        headers={"x-accel-buffering": "no"},  # or nginx would hold events back until its buffer is full
    )


async def _until_ended(events: AsyncGenerator[str, None], request: Request) -> AsyncIterator[str]:
    """End a stream when the console is stopping, or its session cannot be confirmed. Its client reconnects."""
    readiness, visitor = request.app.state.readiness, request.state.visitor
    caller = visitor.caller
    async with aclosing(events):
        async for event in events:
            if visitor.signed_in and not request.app.state.visitors.of(request).signed_in:  # it has expired
                return
            if event.startswith("event: change"):
                try:
                    await caller.confirm_sign_in("stale")
                except SynodError:
                    return
            yield event
            if readiness.draining:
                return


def watches_of(metadata: AsyncMetadata, identity: int, after: int) -> list[AsyncWatch]:
    """Watch an object with its edges, metrics, parameters and tags, or what tables show if ``identity`` is 0."""
    keys, store = metadata.keys, metadata.store
    begin = after + 1 if after else 0
    if not identity:
        shown = (keys.objects, keys.summaries, keys.tails, keys.params, keys.tags, keys.aliases, keys.assets)
        return [store.watch(first=each, last=prefix_end(each), revision=begin) for each in shown]
    return [
        store.watch(key=keys.object(identity), revision=begin),
        store.watch(keys.edges_of(identity), revision=begin),
        store.watch(keys.summaries_of(identity), revision=begin),
        store.watch(keys.metrics_of(identity), revision=begin),
        store.watch(key=keys.tail(identity), revision=begin),
        store.watch(keys.params_of(identity), revision=begin),
        store.watch(keys.tags_of(identity), revision=begin),
    ]


async def stream(metadata: AsyncMetadata, watches: list[AsyncWatch]) -> AsyncGenerator[str, None]:
    """Yield server-sent events until a watch ends."""
    subscription = Subscription(watches)
    was_reachable = True
    try:
        yield "retry: 2000\n\n"
        while True:
            try:
                async with asyncio.timeout(PROBE_INTERVAL_S):
                    await subscription.changed.wait()
            except TimeoutError:
                reachable = await _is_reachable(metadata)
                if reachable is not was_reachable:
                    was_reachable = reachable
                    yield f"event: {'back' if was_reachable else 'away'}\ndata: -\n\n"
                else:
                    yield ": still here\n\n"
                if subscription.ended:
                    yield "event: change\ndata: 0\n\n"
                    return
                continue
            subscription.changed.clear()
            yield f"event: change\ndata: {subscription.revision}\n\n"
            await asyncio.sleep(COALESCE_S)
    finally:
        subscription.close()


async def _is_reachable(metadata: AsyncMetadata) -> bool:
    try:
        await metadata.revision()
    except SynodError:
        return False
    return True

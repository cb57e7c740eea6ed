"""Wakes the calls that wait in one queue. They share a view of it, so a handover costs the same however many wait."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import aclosing, suppress

from replica.client.errors import Compacted
from replica.gateways.store import Store

from .queue_view import QueueView
from .services import retrieve_exception


class QueueWaiters:
    """The calls at this replica that wait for one lock or election. The last to leave ends the view."""

    def __init__(self, store: Store, name: bytes) -> None:
        self._store = store
        self._name = name
        self._view = QueueView(store, name)
        self._waiting: dict[bytes, dict[asyncio.Future[None], int]] = {}
        """By key, each call's future and the create revision of its entry."""
        self._follower = asyncio.create_task(self._follow())
        self._follower.add_done_callback(self._wake_all)

    @property
    def ended(self) -> bool:
        """True once no further call may wait here."""
        return self._follower.done() or bool(self._follower.cancelling())

    async def wait(self, key: bytes, created: int) -> None:
        """Wait until the entry is first or gone. Raises `SynodError` or `RpcError`."""
        woken: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.setdefault(key, {})[woken] = created
        try:
            self._wake([key])
            await woken
        finally:
            del self._waiting[key][woken]
            if not self._waiting[key]:
                del self._waiting[key]
            if not self._waiting:
                self._follower.cancel()

    async def _follow(self) -> None:
        while True:
            with suppress(Compacted):  # only the present matters to a waiter
                await self._view.load()
                self._wake(self._waiting)
                await asyncio.sleep(0)  # the caller of a free lock leaves here, and so needs no watch
                async with aclosing(self._view.follow()) as changes:
                    async for keys in changes:
                        self._wake([*keys, self._view.first_key])
            self._view = QueueView(self._store, self._name)

    def _wake(self, keys: Iterable[bytes]) -> None:
        view = self._view
        for key in keys:
            for woken, created in self._waiting.get(key, {}).items():
                is_due = key == view.first_key or view.created.get(key) != created
                if is_due and created <= view.revision and not woken.done():
                    woken.set_result(None)

    def _wake_all(self, follower: asyncio.Task[None]) -> None:
        """Pass the view's error on."""
        if follower.cancelled() or (error := follower.exception()) is None:
            return
        for futures in self._waiting.values():
            for woken in futures:
                if not woken.done():
                    woken.set_exception(error)
                    retrieve_exception(woken)

"""Tells a slow upload from one that has stalled."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from replica.client.store import seconds_since_transfer
from replica.client.store_choice import LOCAL_URL
from replica.client.transport.interface import is_starting
from replica.system.platforms import now
from synod.metadata.backend import Backend
from synod.metadata.tracking.settings import LOCAL_ANSWER_TIMEOUT_S

R = TypeVar("R")


class Progress:
    """The latest signs that the store works on one upload. ``on_transfer`` is called during long steps."""

    def __init__(self, on_transfer: Callable[[], None]) -> None:
        self.committed_at = 0.0
        """When the store last committed something."""
        self._answered_at = 0.0
        """When the store last answered a step that commits nothing."""
        self._on_transfer = on_transfer

    def note_commit(self) -> None:
        """Record that the store has committed something."""
        self.committed_at = now()

    def note_answer(self) -> None:
        """Record that the store has answered a request."""
        self._answered_at = now()

    def note_work(self) -> None:
        """Record that a long step goes on, and tell the caller."""
        self.note_answer()
        self._on_transfer()

    async def while_answered(self, backend: Backend, work: Coroutine[Any, Any, R], timeout_s: float) -> R:
        """Await an upload, however slow the link. Raises `TimeoutError` if nothing moves for ``timeout_s``."""
        store = backend.db.store
        if store.url.startswith(LOCAL_URL):
            timeout_s = max(timeout_s, LOCAL_ANSWER_TIMEOUT_S)

        def progress_at() -> float:
            if is_starting(store._port):
                return now()
            return max(self.committed_at, self._answered_at, now() - seconds_since_transfer(store))

        return await unless_stalled(work, timeout_s, progress_at)


async def unless_stalled(work: Coroutine[Any, Any, R], timeout_s: float, progress_at: Callable[[], float]) -> R:
    """Await ``work``. Cancels it and raises `TimeoutError` once it has made no progress for ``timeout_s``."""
    task, began = asyncio.create_task(work), now()
    try:
        while not task.done() and (left_s := max(began, progress_at()) + timeout_s - now()) > 0:
            await asyncio.wait([task], timeout=left_s)
        if not task.done():
            raise TimeoutError
        return task.result()
    finally:
        task.cancel()

"""Tasks that a store runs for itself, which nobody has to know of.

A program may close its event loop without closing its store. There is nothing left then that could be put in order, and
nothing that its author should read about the store's own tasks.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, TypeVar

T = TypeVar("T")


def spawn_background(loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, T], name: str) -> asyncio.Task[T]:
    """A task that is forgotten in silence when its loop has closed before it ended."""
    task = loop.create_task(work, name=name)
    task._log_destroy_pending = False  # type: ignore[attr-defined]  # as `asyncio.gather` does with its own
    return task

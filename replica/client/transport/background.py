"""Background tasks that log no warning if their event loop is closed first.

An application may close its event loop without closing its store. Nothing can be cleaned up then, and a warning about
the store's internal tasks would not help its author.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, TypeVar

T = TypeVar("T")


def spawn_background(loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, T], name: str) -> asyncio.Task[T]:
    """Create a task that does not log "Task was destroyed but it is pending"."""
    task = loop.create_task(work, name=name)
    task._log_destroy_pending = False  # type: ignore[attr-defined]  # as `asyncio.gather` does with its own
    return task

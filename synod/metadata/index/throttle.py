"""Slows down the searches that only fill the index."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from contextvars import ContextVar
from typing import Final

PAUSE_MAX_S: Final = 30.0


class Throttle:
    """Limits a task to a share of the time. On a busy console or store its steps take longer, and so do its pauses."""

    def __init__(self, share: Callable[[], float]) -> None:
        self.loads = 0
        """The values that the task's searches have read from the store."""
        self._share = share
        self._resumed_at = time.monotonic()

    async def pause(self) -> None:
        """Sleep in proportion to the time since the last pause. The caller must hold no lock."""
        worked_s = time.monotonic() - self._resumed_at
        await asyncio.sleep(min(PAUSE_MAX_S, worked_s * (1 / self._share() - 1)))
        self._resumed_at = time.monotonic()


THROTTLE: Final[ContextVar[Throttle | None]] = ContextVar("throttle", default=None)
"""Set in a task whose searches no request waits for."""

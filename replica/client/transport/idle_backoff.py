"""When a client that has nothing to do looks for a replica all the same.

An idle client costs nothing until it first asks for something. From then on it stays attached somewhere, because it is
told there who the members are: they may all be replaced, one after the other, while nobody asks for anything. When its
replica leaves, it soon turns to another; where none answers, it tries again less and less often.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

__all__ = ["PAUSE_FIRST_S", "PAUSE_MAX_S", "IdleBackoff"]

PAUSE_FIRST_S: Final = 0.25
PAUSE_MAX_S: Final = 30.0
"""The pause of an idle client doubles from the first to the last."""


class IdleBackoff:
    """Of one connection."""

    def __init__(self) -> None:
        self._pause_s = 0.0
        """0: never attached yet."""

    def begin(self) -> None:
        """A replica has let the client in."""
        self._pause_s = PAUSE_FIRST_S

    async def due(self, work: Callable[[], Awaitable[None]]) -> bool:
        """Wait while there is nothing to do. True when it is time to attach although there is still nothing; False when
        ``work`` came."""
        if not self._pause_s:
            await work()
            return False
        pause_s, self._pause_s = self._pause_s, min(2 * self._pause_s, PAUSE_MAX_S)
        try:
            async with asyncio.timeout(pause_s):
                await work()
        except TimeoutError:
            return True
        return False

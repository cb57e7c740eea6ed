"""Measures the round trip of a client stream with pings, whose replies also say which reads the replica serves."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from math import inf
from typing import Final

from replica.wire.typed import ServerFrame

SAMPLES: Final = 8
"""The round trip is the minimum of this many pings, so that a busy replica does not seem far away."""


class Pings:
    """The pings of one connection, one at a time. ``wake`` makes the connection send what is `due`."""

    def __init__(self, wake: Callable[[], None], timeout_s: float) -> None:
        self._wake = wake
        self._timeout_s = timeout_s
        self._supported = True
        self._samples: deque[float] = deque(maxlen=SAMPLES)
        self._sent_at = 0.0
        self.reply: asyncio.Future[bool] | None = None
        """Set while a ping is under way."""
        self.due = False
        """A ping waits to be sent."""
        self.round_trip_s = inf
        self.pong = ServerFrame.Pong()
        """The last reply."""

    async def ping(self) -> bool:
        """Take one sample. Return False if the replica does not answer, or does not support pings."""
        if not self._supported:
            return False
        self.reply, self.due = asyncio.get_running_loop().create_future(), True
        self._wake()
        try:
            async with asyncio.timeout(self._timeout_s):
                return await self.reply
        except TimeoutError:
            return False
        finally:
            self.reply, self.due = None, False

    def restart(self, *, supported: bool) -> None:
        """Forget the previous stream's samples, and repeat or fail the ping that is under way."""
        self._supported = supported
        self._samples.clear()
        self.due = supported and self.reply is not None
        if not supported:
            self._finish(answered=False)

    def sent(self, now: float) -> None:
        """Record that the due ping was sent."""
        self.due, self._sent_at = False, now

    def received(self, pong: ServerFrame.Pong, now: float) -> None:
        """Handle the replica's reply."""
        self._samples.append(now - self._sent_at)
        self.round_trip_s = min(self._samples)
        self.pong = pong
        self._finish(answered=True)

    def _finish(self, *, answered: bool) -> None:
        if self.reply is not None and not self.reply.done():
            self.reply.set_result(answered)

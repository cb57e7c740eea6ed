"""Throttling of the pings with which grpc-go estimates a connection's bandwidth-delay product (BDP).

That client pings whenever data arrives and its last ping is acknowledged. With few callers on a short link, that is
after every response, and costs both sides another wake-up, read and write. Delaying the acknowledgement delays only the
next estimate, and not at all on a link whose round trip exceeds the interval.

Measured gain: 8.6 instead of 10.0 read and write system calls per get, on three replicas with one caller.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from math import inf
from typing import Final

BDP_PING: Final = bytes((2, 4, 16, 16, 9, 14, 7, 7))
"""The payload of those pings. Keepalive pings have another."""

INTERVAL_S: Final = 0.05


class BdpPingThrottle:
    """Acknowledges one BDP ping per interval, and all other pings at once."""

    def __init__(self, loop: asyncio.AbstractEventLoop, acknowledge: Callable[[bytes], None]) -> None:
        self._loop = loop
        self._acknowledge = acknowledge
        self._due = -inf
        self._holding = False

    def on_ping(self, payload: bytes) -> None:
        """Acknowledge a ping now or later. At most one is held."""
        if payload != BDP_PING or self._holding:
            self._acknowledge(payload)
        elif (remaining_s := self._due - self._loop.time()) > 0:
            self._holding = True
            self._loop.call_later(remaining_s, self._release)
        else:
            self._release()

    def _release(self) -> None:
        self._holding, self._due = False, self._loop.time() + INTERVAL_S
        self._acknowledge(BDP_PING)

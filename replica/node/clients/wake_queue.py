"""Wakes the streams that have watch updates in slices, because sending an update costs far more than queuing it."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from typing import Final

from .stream import ClientStream

MESSAGES_PER_SLICE: Final = 320
"""The budget of one event loop iteration, in small messages: a few milliseconds."""

MESSAGES_PER_WRITE: Final = 4
"""What the write to a stream's socket costs, in the same unit."""

BYTES_PER_MESSAGE: Final = 8 << 10


class WakeQueue:
    """The streams that wait to be woken, oldest first. Updates that arrive meanwhile share the wake-up."""

    def __init__(self) -> None:
        self._costs: OrderedDict[ClientStream, int] = OrderedDict()
        self._scheduled = False

    def add(self, stream: ClientStream, watches: int, size: int) -> None:
        """Enqueue a stream that has a new update for that many watches. etcd's API sends each its own message."""
        self._costs[stream] = self._costs.get(stream, MESSAGES_PER_WRITE) + watches * (1 + size // BYTES_PER_MESSAGE)

    def run(self) -> None:
        """Wake a slice of the streams now, unless one is scheduled, and the others in later iterations."""
        if not self._scheduled:
            self._run_slice()

    def _run_slice(self) -> None:
        self._scheduled = False
        streams, spent = [], 0
        while self._costs and spent < MESSAGES_PER_SLICE:
            stream, cost = self._costs.popitem(last=False)
            streams.append(stream)
            spent += cost
        if self._costs:
            self._scheduled = True
            asyncio.get_running_loop().call_soon(self._run_slice)
        for stream in streams:
            stream.wake()

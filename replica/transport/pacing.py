"""Fewer and larger frames for peers whose answers nobody waits for.

A leader decides with its quickest quorum. The others are *spare*: they need every command, but not at once. To a
follower a frame is a wake-up, a turn, a sync and an answer, however little is in it. So a spare peer gets one frame in
an interval at most, with all that has gathered. Thrifty Paxos sends to a quorum alone, and needs a timeout to find
another. Here everybody is sent everything: when a member of the quorum fails, the decision is late by one interval.

The first message after a pause is never held back, so a cluster with little to do is not delayed at all.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from math import inf
from typing import Final

__all__ = ["Pacer"]

HELD_BYTES_MAX: Final = 256 << 10
"""A frame of this size leaves at once: what it costs hangs on its bytes."""


class Pacer:
    """When the frames of one link leave while its peer is spare."""

    __slots__ = ("_events", "_flush", "_flushed_at", "_timer")

    def __init__(self, events: asyncio.AbstractEventLoop, flush: Callable[[], None]) -> None:
        self._events = events
        self._flush = flush
        self._flushed_at = -inf
        self._timer: asyncio.Handle | None = None

    def offer(self, size: int, interval_s: float) -> None:
        """So many bytes wait: have them leave now, or when the interval since the last frame is over."""
        if size >= HELD_BYTES_MAX:
            self._flush()
        elif self._timer is None:
            due = self._flushed_at + interval_s
            if due <= self._events.time():
                self._release()
            else:
                self._timer = self._events.call_at(due, self._release)

    def _release(self) -> None:
        self._timer = None
        self._flushed_at = self._events.time()
        self._flush()

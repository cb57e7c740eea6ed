"""Fewer and larger frames for peers whose answers nobody waits for.

A leader decides with its quickest quorum. The others are *spare*: they need every command, but not at once. To a
follower a frame is a wake-up, a turn, a sync and an answer, however little is in it. So a spare peer gets one frame in
an interval at most, with all that has gathered. Thrifty Paxos sends to a quorum alone, and needs a timeout to find
another. Here everybody is sent everything. When no peer says anything for `SILENCE_S`, the quorum may be stuck, and
what is held leaves before its time. So a member that fails makes a decision late by one interval at worst.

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

SILENCE_S: Final = 0.002


class Pacer:
    """When the frames of one link leave while its peer is spare."""

    __slots__ = ("_events", "_flush", "_flushed_at", "_heard", "_holding")

    def __init__(self, flush: Callable[[], None], heard: Callable[[], int]) -> None:
        """``heard`` counts the frames that have come from all peers."""
        self._events = asyncio.get_running_loop()
        self._flush = flush
        self._heard = heard
        self._flushed_at = -inf
        self._holding = False

    def offer(self, size: int, interval_s: float) -> None:
        """So many bytes wait: have them leave now, or when the interval since the last frame is over."""
        if size >= HELD_BYTES_MAX:
            self._flush()
        elif not self._holding:
            self._look(self._flushed_at + interval_s, None)

    def _look(self, due: float, heard_before: int | None) -> None:
        now, heard = self._events.time(), self._heard()
        self._holding = now < due and heard != heard_before
        if self._holding:
            self._events.call_later(min(SILENCE_S, due - now), self._look, due, heard)
        else:
            self._flushed_at = now
            self._flush()

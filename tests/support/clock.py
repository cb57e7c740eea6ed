"""A protocol clock for in-process replicas that stands still while their event loop is stalled.

The replicas of an in-process cluster share one event loop. A garbage collection, a slow fsync or a busy machine stops
all of them at once. By the real clock each then finds its peers silent: leaders step down, followers campaign, and
WPaxos rejects commands. No timeout is long enough to rule that out. A peer that is really gone is still detected,
because the loop keeps running then.
"""

import asyncio
from weakref import WeakKeyDictionary

from replica.node import engine
from replica.system.platforms import now

TICK_S = 0.025

STEP_S_MAX = 0.05
"""The most that the clock advances between two ticks: one heartbeat interval."""


class LoopClock:
    """Monotonic time, less the stalls of the running event loop."""

    def __init__(self) -> None:
        self._ticked_at = self._time_at_tick = now()
        self._tick()

    def __call__(self) -> float:
        return self._time_at_tick + min(now() - self._ticked_at, STEP_S_MAX)

    def _tick(self) -> None:
        self._time_at_tick, self._ticked_at = self(), now()
        asyncio.get_running_loop().call_later(TICK_S, self._tick)


_CLOCKS: WeakKeyDictionary[asyncio.AbstractEventLoop, LoopClock] = WeakKeyDictionary()


def hide_stalls_from_protocols() -> None:
    """Give a `LoopClock` to the replicas that start on the running loop. Other loops keep the real clock."""
    loop = asyncio.get_running_loop()
    if loop not in _CLOCKS:
        _CLOCKS[loop] = LoopClock()
    engine.now = _protocol_time


def _protocol_time() -> float:
    return _CLOCKS.get(asyncio.get_running_loop(), now)()

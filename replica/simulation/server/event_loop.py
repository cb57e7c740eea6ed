"""The event loop of a simulated process, in virtual time."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from replica.simulation.server.component import Component
from replica.simulation.server.host import Host
from replica.simulation.server.process_interface import ProcessInterface


class EventLoop(Component):
    """Runs callbacks in the order of their requests, as asyncio does. Each of its iterations takes virtual time, so
    frames, timers and faults fall between any two of them.
    """

    def __init__(self, process: ProcessInterface, host: Host) -> None:
        super().__init__(process, host)
        self._ready: deque[Callable[[], object]] = deque()
        self._scheduled = False
        self._blocked = False

    def time(self) -> float:
        """Return the replica's local time."""
        return self.process.now()

    def call_soon(self, callback: Callable[[], object], *, may_stall: bool = False) -> None:
        """Call ``callback`` in the next iteration. With ``may_stall``, other work occasionally delays that."""
        self._ready.append(callback)
        self._schedule(may_stall=may_stall)

    def call_later(self, delay: float, callback: Callable[[], object]) -> None:
        """Call ``callback`` after ``delay`` seconds of simulation time."""
        self.world.after(delay, self.process.enter, self.fire, callback)

    def fire(self, callback: Callable[[], object]) -> None:
        """Call the callback of an expired timer, as soon as the loop is not blocked."""
        if self._blocked:
            self._ready.append(callback)
        else:
            callback()

    def block(self) -> None:
        """Run no callback until `unblock`, as during an inline sync."""
        self._blocked = True

    def unblock(self) -> None:
        """Continue after `block`."""
        self._blocked = False
        self._schedule()

    def _schedule(self, *, may_stall: bool = False) -> None:
        if self._scheduled or self._blocked or not self._ready:
            return
        self._scheduled = True
        host, seconds = self.host, self.profile.iteration_s
        if may_stall and not host.healed and host.iteration_draw.random() < self.profile.iteration_tail:
            seconds += host.iteration_draw.random() * self.profile.iteration_tail_s
        self.world.after(seconds, self.process.enter, self._iterate)

    def _iterate(self) -> None:
        self._scheduled = False
        for _ in range(len(self._ready)):
            if self._blocked or self.host.paused or self.process.dead:
                break
            self._ready.popleft()()
        self._schedule()

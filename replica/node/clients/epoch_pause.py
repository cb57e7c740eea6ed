"""Holds clients' handshakes while an epoch ends and the next one elects its leader, and during a failover.

A client whose request is rejected at the end of an epoch reconnects at once. If it were answered then, it would be
rejected again and back off, and so overshoot the pause. Instead its handshake completes as soon as the next epoch
serves, and names that epoch's protocol and leader. The same holds for a client whose
leader has died: it would be sent back there.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from math import inf
from typing import Any, Final, Protocol

from replica.driver.protocol_driver import ProtocolDriver
from replica.system.platforms import now

from .stream import ClientStream

HOLD_S_MAX: Final = 1.0
"""Longest delay of a handshake. It is well below the time after which a client gives a silent replica up."""

FAILOVER_HOLD_S: Final = 0.25
"""How long after the link to the leader broke handshakes are held, on a LAN. A replica that is cut off must soon let
its clients try another, or serve their stale reads.
"""


class _Loop(Protocol):
    async def until_timeout(self, condition: Callable[[], bool], timeout_s: float) -> bool: ...


class _Engine(Protocol):
    driver: ProtocolDriver

    @property
    def loop(self) -> _Loop: ...

    def spawn(self, work: Coroutine[Any, Any, object]) -> None: ...


class EpochPause:
    """The handshakes that wait for the next epoch. Only for protocols with a total order."""

    def __init__(self, engine: _Engine, replica: int) -> None:
        self._engine = engine
        self._replica = replica
        self._entered_at = -inf
        self._waiting = False
        self._lost_leader = 0
        self._failover_until = -inf
        self.held: dict[ClientStream, Callable[[], None]] = {}
        """For each held stream, the function that completes its handshake. Read-only outside this class."""

    def epoch_entered(self) -> None:
        """Record that the replica has just moved to a later epoch."""
        self._entered_at = now()

    def link_lost(self, peer: int) -> None:
        """Record that the link to ``peer`` broke. If it was the leader, a failover may follow at once."""
        driver = self._engine.driver
        if driver.protocol.uses_refusals and peer == driver.status().leader:
            links = [driver.links.health[member] for member in driver.configuration.replicas]
            self._lost_leader = peer
            self._failover_until = now() + max(link.timeout_s(FAILOVER_HOLD_S) for link in links)

    def link_restored(self, peer: int) -> None:
        """Record that the link to ``peer`` is up."""
        if peer == self._lost_leader:
            self._failover_until = -inf

    def awaits_failover(self) -> bool:
        """Return True if the link to the leader has just broken, and no other replica leads yet."""
        if now() >= self._failover_until:
            return False
        status = self._engine.driver.status()
        return not status.accepting and status.leader in {None, self._replica, self._lost_leader}

    @property
    def active(self) -> bool:
        """Whether the epoch is ending, or a leader is about to be elected."""
        driver = self._engine.driver
        status = driver.status()
        if driver.sealed is not None or status.sealing or self.awaits_failover():
            return True
        leaderless = not status.accepting and status.leader in {None, self._replica}
        return leaderless and now() < self._entered_at + HOLD_S_MAX

    def hold(self, stream: ClientStream, complete: Callable[[], None]) -> None:
        """Call ``complete`` when the pause ends, or after `HOLD_S_MAX`."""
        self.held[stream] = complete
        if not self._waiting:
            self._waiting = True
            self._engine.spawn(self._release_when_over())

    def release(self, stream: ClientStream) -> None:
        """Complete a stream's handshake now, if it is held."""
        complete = self.held.pop(stream, None)
        if complete is not None and not stream.ended:
            complete()

    def release_all(self) -> None:
        """Complete all held handshakes now."""
        for stream in list(self.held):
            self.release(stream)

    async def _release_when_over(self) -> None:
        await self._engine.loop.until_timeout(lambda: not self.active, HOLD_S_MAX)
        self._waiting = False
        self.release_all()

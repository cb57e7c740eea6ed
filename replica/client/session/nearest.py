"""Keeps a connection at its nearest replica, under the protocols in which any replica serves it.

A client with a region knows from a welcome which replicas are nearer, and any other measures round trips once. While a
replica that may be nearer is out of service, the client polls its status, and returns when it is ready. A client that
is at its nearest replica sends nothing.

Of several equally near replicas, each session of a store draws one at random. Otherwise all clients that were given the
same endpoints would use the first, and a protocol with many proposers would have only one.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from math import inf
from random import Random
from typing import Final

from replica.client.transport.interface import Port, StreamLost
from replica.wire.typed import StatusReply

logger = logging.getLogger("replica.client")

MEASURE_TIMEOUT_S: Final = 1.0
"""Timeout of the first measurement, so that a silent replica does not delay a move. A replica that misses it is polled,
and measured again with the connection's own timeout once it answers.
"""

NEARER_SHARE: Final = 0.7
"""Switch to another replica if its round trip is at most this fraction of the current one's."""

TIE_S: Final = 0.000_5
"""Round trips that differ by less are equal, whatever their ratio. On a LAN, one measurement is no more precise."""

SWITCH_RETRY_S: Final = 0.05
SWITCH_ATTEMPTS_MAX: Final = 200
"""Attempts to switch without losing operations in flight."""

POLL_INTERVAL_FIRST_S: Final = 1.0
POLL_INTERVAL_MAX_S: Final = 30.0
"""The interval between polls doubles from the first value to this one. It restarts only after that long without a poll,
because a replica may report that it is ready and then fail the client again.
"""


def equally_near(round_trips_s: Mapping[str, float]) -> list[str]:
    """Return the endpoints that responded, and than which no other is clearly nearer."""
    least_s = min(round_trips_s.values())
    return [
        each for each, seconds in round_trips_s.items() if seconds < inf and not _is_nearer(least_s, seconds, TIE_S)
    ]


def _is_nearer(seconds: float, other_s: float, tie_s: float) -> bool:
    return seconds < min(NEARER_SHARE * other_s, other_s - tie_s)


class NearestReplica:
    """The search of one connection. Each stream runs one of the two ``seek`` methods, until it ends."""

    def __init__(
        self,
        port: Port,
        status_of: Callable[[str], Awaitable[StatusReply | None]],
        switch: Callable[[str], bool],
        stall_s: float = MEASURE_TIMEOUT_S,
        randomness: Random | None = None,
    ) -> None:
        """``status_of`` returns None for a silent or foreign replica, and ``switch`` False if it is not safe now.

        Without ``randomness`` there is no draw, as for a replica's own connection, which must stay with that replica.
        """
        self._randomness = randomness
        """None once the session has drawn."""
        self._tie_s = 0.0 if randomness is None else TIE_S
        self._loop = asyncio.get_running_loop()
        self._port = port
        self._status_of = status_of
        self._switch = switch
        self._stall_s = stall_s
        self._round_trips_s: dict[str, float] = {}
        self._interval_s = POLL_INTERVAL_FIRST_S
        self._poll_at = -inf

    async def seek_by_location(self, nearer: Sequence[str]) -> None:
        """Move to the first of the ``nearer`` endpoints that becomes ready."""
        while nearer:
            if ready := await self._poll(nearer):
                await self._move(ready[0])

    async def draw(self, current: str, equals: Sequence[str]) -> bool:
        """Use a random one of ``equals`` that is ready. Return False if none is, or if the session has drawn before."""
        for chosen in self._randomness.sample(equals, len(equals)) if self._randomness is not None else ():
            status = None if chosen == current else await self._status_of(chosen)
            if chosen == current or (status is not None and status.ready):
                self._randomness = None
                if chosen != current:
                    await self._move(chosen)
                return True
        return False

    async def seek_by_round_trip(self, current: str, endpoints: Sequence[str]) -> None:
        """Move from ``current`` to a clearly nearer endpoint. Return once all are known not to be."""
        others = [each for each in endpoints if each != current]
        if not self._round_trips_s:
            await self._compare(current, others, MEASURE_TIMEOUT_S)
        while candidates := [each for each in others if self._may_be_nearer(each, current)]:
            if ready := await self._poll(candidates):
                await self._compare(current, ready, self._stall_s)

    def _may_be_nearer(self, endpoint: str, current: str) -> bool:
        seconds = self._round_trips_s.get(endpoint, inf)
        return seconds == inf or _is_nearer(seconds, self._round_trips_s.get(current, inf), self._tie_s)

    async def _poll(self, endpoints: Sequence[str]) -> list[str]:
        """Wait for the next poll, and return the endpoints whose replicas are ready."""
        if self._loop.time() > self._poll_at + POLL_INTERVAL_MAX_S:
            self._interval_s = POLL_INTERVAL_FIRST_S
        await asyncio.sleep(self._interval_s)
        self._interval_s = min(2 * self._interval_s, POLL_INTERVAL_MAX_S)
        statuses = await asyncio.gather(*map(self._status_of, endpoints))
        self._poll_at = self._loop.time()
        return [each for each, status in zip(endpoints, statuses, strict=True) if status is not None and status.ready]

    async def _compare(self, current: str, others: Sequence[str], timeout_s: float) -> None:
        endpoints, seconds = [current, *others], self._round_trips_s
        measured = await asyncio.gather(*(self._round_trip(each, timeout_s) for each in endpoints))
        seconds.update(zip(endpoints, measured, strict=True))
        logger.debug("round trips: %s", seconds)
        nearest = min(endpoints, key=seconds.__getitem__)
        if await self.draw(current, equally_near({each: seconds[each] for each in endpoints})):
            return
        if _is_nearer(seconds[nearest], seconds[current], self._tie_s):
            await self._move(nearest)

    async def _move(self, endpoint: str) -> None:
        for _ in range(SWITCH_ATTEMPTS_MAX):
            if self._switch(endpoint):
                return
            await asyncio.sleep(SWITCH_RETRY_S)

    async def _round_trip(self, endpoint: str, timeout_s: float) -> float:
        """Return the shorter of two round trips in seconds; infinite if the replica does not respond."""
        best = inf
        for _ in range(2):
            began = self._loop.time()
            try:
                async with asyncio.timeout(timeout_s):
                    await self._port.status(endpoint)
            except (StreamLost, TimeoutError):
                continue
            best = min(best, self._loop.time() - began)
        return best

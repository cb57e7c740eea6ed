"""Paces the renewals of a keep-alive stream to its caller's rate limit.

etcd's Go client sends a renewal again every half second until it is answered. If each copy waited for its own share of
the limit, a short pause would start a backlog that grows for ever. So the requests for a lease that arrive before its
renewal is proposed share that renewal, which is as good for them as a later one. No renewal then waits longer than the
limit takes to renew each of the stream's leases once. Responses keep the order of the requests, so a copy may be
answered long after its renewal, and then states what is left of the TTL.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from dataclasses import dataclass
from typing import Any, Final

from replica.wire.etcd import rpc_pb2 as pb

from .services import retrieve_exception

RATE_LIMIT_POLL_S: Final = 0.05
"""How often a throttled stream rechecks its rate limit."""

READ_AHEAD_MAX: Final = 1 << 17
"""Requests that wait for the rate limit, in which copies are recognised. Further ones stay with the client."""

WAITING_LEASES_MAX: Final = 1 << 14
"""Different leases among those requests."""


@dataclass(slots=True)
class Renewal:
    """One renewal of a lease, which answers one request or several."""

    lease: int
    result: asyncio.Future[Any] | None = None
    proposed_at: float = 0.0
    """Both are set by the handler when it proposes the renewal."""


async def unpaced(requests: AsyncIterator[pb.LeaseKeepAliveRequest]) -> AsyncGenerator[Renewal]:
    """Yield a renewal of its own for each request."""
    async for request in requests:
        yield Renewal(request.ID)


class RenewalPacer:
    """The requests of one stream that wait for the rate limit."""

    def __init__(self, charge: Callable[[], bool], on_delay: Callable[[], None]) -> None:
        """``charge`` takes one renewal from the limit, or returns False."""
        self._charge = charge
        self._on_delay = on_delay
        self._queue: deque[Renewal] = deque()
        """For each request, in order, the renewal that answers it."""
        self._waiting: dict[int, Renewal] = {}
        """The renewals that have not been charged yet, by lease."""
        self._arrived = asyncio.Event()
        self._has_capacity = asyncio.Event()

    async def pace(self, requests: AsyncIterator[pb.LeaseKeepAliveRequest]) -> AsyncGenerator[Renewal]:
        """Yield each request's renewal, once that is within the limit."""
        reader = asyncio.create_task(self._read(requests))
        reader.add_done_callback(retrieve_exception)
        reader.add_done_callback(lambda _: self._arrived.set())
        try:
            while self._queue or not reader.done():
                if not self._queue:
                    self._arrived.clear()
                    await self._arrived.wait()
                    continue
                renewal = self._queue.popleft()
                if self._waiting.get(renewal.lease) is renewal:
                    await self._wait_for_limit()
                    del self._waiting[renewal.lease]
                self._has_capacity.set()
                yield renewal
            reader.result()
        finally:
            reader.cancel()
            await asyncio.wait([reader])

    async def _wait_for_limit(self) -> None:
        if not self._charge():
            self._on_delay()
            await asyncio.sleep(RATE_LIMIT_POLL_S)
            while not self._charge():  # noqa: ASYNC110 - the limit refills over time
                await asyncio.sleep(RATE_LIMIT_POLL_S)

    async def _read(self, requests: AsyncIterator[pb.LeaseKeepAliveRequest]) -> None:
        async for request in requests:
            self._queue.append(self._waiting.setdefault(request.ID, Renewal(request.ID)))
            self._arrived.set()
            while len(self._queue) >= READ_AHEAD_MAX or len(self._waiting) >= WAITING_LEASES_MAX:
                self._has_capacity.clear()
                await self._has_capacity.wait()

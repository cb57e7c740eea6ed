"""Fetches the remaining TTLs of leases from the leader, for the clients that stay at a follower.

Only the leader's timers end leases. A follower's timers differ from them after an election, a restart or a pause.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

import msgspec
from msgspec.structs import replace

from replica.kv.operations import AnyResult, LeaseDescribed, LeasesListed
from replica.node.engine import Engine
from replica.transport import Unanswered

from .links import PeerLinks

TIMEOUT_S: Final = 2.0
"""This is shorter than the time after which a client leaves a silent replica by default."""

ROUND_TRIPS_MAX: Final = 10
"""On a slow link the wait is this many round trips: two requests in a row, each with the handshakes of TCP and TLS."""

_MALFORMED: Final = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)


class TtlRequest(msgspec.Struct, frozen=True, tag="lease ttls"):
    """A request for the remaining milliseconds of leases, by id."""

    renewals: dict[int, int]
    """The latest renewal of each lease that the follower has applied."""


class _Batch(msgspec.Struct):
    """The leases of the reads that share one request, and the leader's reply."""

    renewals: dict[int, int] = {}
    remaining_ms: dict[int, int | None] = {}


class LeaseTtls:
    """Sends and answers `TtlRequest`. Each request opens a connection, so only one is in flight."""

    def __init__(self, engine: Engine, links: PeerLinks) -> None:
        self._engine = engine
        self._links = links
        self._unsent = _Batch()
        self._sending = asyncio.Lock()

    async def fetch(self, results: list[AnyResult]) -> list[AnyResult]:
        """Return the results with the leader's remaining TTLs. They keep the local ones if it does not answer."""
        described = [result for result in results if isinstance(result, LeaseDescribed)]
        described += [each for result in results if isinstance(result, LeasesListed) for each in result.leases]
        if not described:
            return results
        batch = self._unsent
        for each in described:
            batch.renewals[each.lease] = max(each.renewal, batch.renewals.get(each.lease, 0))
        with suppress(Unanswered, TimeoutError, OSError, ValueError, *_MALFORMED):
            async with asyncio.timeout(self._timeout_s()), self._sending:
                if batch is self._unsent:
                    self._unsent = _Batch()
                    batch.remaining_ms = await self._request(batch.renewals)
        return [_with_ttls(result, batch.remaining_ms) for result in results]

    def _timeout_s(self) -> float:
        leader = self._links.transport.peers().get(self._engine.driver.status().leader or 0)
        return max(TIMEOUT_S, ROUND_TRIPS_MAX * (leader.round_trip_s or 0)) if leader else TIMEOUT_S

    async def _request(self, renewals: dict[int, int]) -> dict[int, int | None]:
        leader = self._engine.driver.status().leader
        if leader is None or leader == self._engine.config.replica:
            return {}
        request = msgspec.msgpack.encode(TtlRequest(renewals))
        reply = await self._links.transport.ask(leader, request, timeout_s=self._timeout_s())
        return msgspec.msgpack.decode(reply, type=dict[int, int | None])

    async def handle_request(self, request: TtlRequest) -> bytes:
        """Return the encoded TTLs. Raises `Unanswered` unless this replica leads."""
        engine = self._engine
        if not (engine.running and engine.is_leader()):
            raise Unanswered("this replica is not the leader")
        remaining_ms = {}
        for lease, renewal in request.renewals.items():
            known = engine.state.machine.leases.get(lease)
            # A follower may apply a renewal before the leader does, and then its own timer is the right one.
            if known is not None and known.renewal >= renewal:
                remaining_ms[lease] = engine.duties.expiry.remaining_ms(lease, known.ttl_ms)
        return msgspec.msgpack.encode(remaining_ms)


def _with_ttls(result: AnyResult, remaining_ms: dict[int, int | None]) -> AnyResult:
    if isinstance(result, LeasesListed):
        return replace(result, leases=tuple(_with_ttls(each, remaining_ms) for each in result.leases))
    if isinstance(result, LeaseDescribed) and remaining_ms.get(result.lease) is not None:
        return replace(result, remaining_ms=remaining_ms[result.lease])
    return result

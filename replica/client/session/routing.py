"""Routes reads to a replica that is clearly nearer than the leader, and back to the leader if it fails them.

A *survey* measures round trips in the background; no read waits for it. It pings the main connection first, and ends
there if no replica could be clearly nearer, as on a LAN. Otherwise it opens a stream to every endpoint and keeps the
first that answers its pings. Only a read starts a survey, so an idle client sends nothing.

Routing affects only latency: a read states what it requires, and every replica enforces that.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine
from math import inf
from typing import Any, Final

from replica.client.errors import Closed, Compacted, FutureRevision, Overloaded, Unavailable
from replica.client.session.connection import SWEEP_S, Connection, Waiter
from replica.client.session.nearest import NEARER_SHARE
from replica.client.session.reads import LOCAL
from replica.client.transport.background import spawn_background
from replica.kv.operations import DescribeLease, ListLeases
from replica.wire.typed import Consistency

logger = logging.getLogger("replica.client")

GAIN_MIN_S: Final = 0.005
"""A nearer replica must save at least this much, since a follower applies commands later than the leader."""

LINEARIZABLE_SHARE: Final = 0.25
"""A follower's linearizable read may be a detour to the leader. It pays up to this share of the leader's distance."""

PINGS: Final = 3
"""Pings per replica and survey, at most."""

SURVEY_INTERVAL_FIRST_S: Final = 1.0
SURVEY_INTERVAL_MAX_S: Final = 30.0
"""The interval between surveys doubles from the first value to this one, and restarts when the cluster changes."""

FALLBACK_MIN_S: Final = 0.25
FALLBACK_ROUND_TRIPS: Final = 2
"""A read falls back to the main connection after `FALLBACK_MIN_S` plus this many of that connection's round trips."""

AVOID_S: Final = 10.0
"""How long a replica that has failed a read is not used."""


def is_clearly_nearer(round_trip_s: float, other_s: float) -> bool:
    """Return True if the first round trip is so much shorter that switching is worthwhile."""
    return round_trip_s < min(NEARER_SHARE * other_s, other_s - GAIN_MIN_S)


def is_worth_a_follower_read(round_trip_s: float, leader_s: float, *, quorum_free: bool) -> bool:
    """Return True if linearizable reads should go to a follower that is clearly nearer than the leader."""
    return quorum_free or round_trip_s <= LINEARIZABLE_SHARE * leader_s


def attempt_timeout(timeout_s: float, level: int, main_round_trip_s: float) -> float:
    """Return how much of a read's timeout the nearby replica gets."""
    if level & LOCAL and timeout_s / 2 >= main_round_trip_s + SWEEP_S:
        timeout_s /= 2  # the other half suffices for the main connection
    return min(timeout_s, FALLBACK_MIN_S + FALLBACK_ROUND_TRIPS * main_round_trip_s)


class ReadRouter:
    """Chooses the connection for each read of a store."""

    def __init__(self, main: Connection) -> None:
        self._loop = asyncio.get_running_loop()
        self._main = main
        self.nearby: Connection | None = None
        """The connection to a replica that is nearer than the main connection's."""
        self.active = True
        """False while `submit` would only pass reads to the main connection, so that callers can skip it."""
        self._main_round_trip_s = inf
        self._avoided_until: dict[int, float] = {}
        """By replica id."""
        self._due = True
        self._interval_s = SURVEY_INTERVAL_FIRST_S
        self._timer: asyncio.TimerHandle | None = None
        self._surveying: asyncio.Task[None] | None = None
        self._tasks: set[asyncio.Task[Any]] = set()
        main.on_cluster_change = self._restart_surveys

    def submit(self, waiter: Waiter, operation: Any, timeout_s: float, level: int, *, alone: bool) -> None:
        """Queue a read that is not stale. Raises `Overloaded`."""
        if self.nearby is not None and not self.nearby.engine.attached:
            self._avoid(self.nearby)
        if self._due and self._surveying is None:
            self._due = False
            self._surveying = self._spawn(self._survey())
        nearby = self.nearby
        self.active = nearby is not None
        if nearby is None or not self._suits(nearby, operation, level):
            self._main.submit_read_for(waiter, operation, timeout_s, level, alone=alone)
            return
        deadline = self._loop.time() + timeout_s

        def fall_back(error: BaseException) -> None:
            if isinstance(error, Unavailable):
                self._avoid(nearby)
            if waiter.done():
                return
            remaining_s = deadline - self._loop.time()
            if remaining_s <= 0 or isinstance(error, Compacted | FutureRevision):
                dropped = isinstance(error, Closed)  # only the nearby connection was closed
                waiter.set_exception(Unavailable("the deadline passed before the answer came") if dropped else error)
                return
            try:
                self._main.submit_read_for(waiter, operation, remaining_s, level, alone=alone)
            except Overloaded as overloaded:
                waiter.set_exception(overloaded)

        attempt_s = attempt_timeout(timeout_s, level, self._main_round_trip_s)
        nearby.submit_read_for(_Attempt(waiter, fall_back), operation, attempt_s, level, alone=alone)

    async def close(self) -> None:
        """Stop surveying and close the nearby connection. Its reads move to the main connection."""
        for pending in (self._timer, self._surveying):
            if pending is not None:
                pending.cancel()
        self._use(None)
        while self._tasks:
            await asyncio.wait(self._tasks)

    def _suits(self, nearby: Connection, operation: Any, level: int) -> bool:
        if isinstance(operation, DescribeLease | ListLeases):
            return False  # only the leader knows the remaining TTLs
        pings = nearby.pings
        return bool(level & LOCAL) or (
            level in {Consistency.LINEARIZABLE, Consistency.READ_INDEX}
            and pings.pong.follower_reads
            and is_worth_a_follower_read(
                pings.round_trip_s, self._main_round_trip_s, quorum_free=pings.pong.quorum_free
            )
        )

    def _use(self, connection: Connection | None) -> None:
        previous, self.nearby, self.active = self.nearby, connection, True
        if previous is not None:
            self._spawn(previous.close(0))

    def _avoid(self, connection: Connection) -> None:
        if connection is self.nearby:
            logger.debug("avoiding replica %d for reads", connection.engine.replica)
            self._avoided_until[connection.engine.replica] = self._loop.time() + AVOID_S
            self._use(None)
            self._restart_surveys()

    def _spawn(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        task = spawn_background(self._loop, work, "synod-routing")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    # ---------------------------------------------------------------------------------------------------------- surveys

    def _restart_surveys(self) -> None:
        self._interval_s = SURVEY_INTERVAL_FIRST_S
        self._request_survey()

    def _request_survey(self) -> None:
        self._due = self.active = True

    async def _survey(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        now = self._loop.time()
        self._avoided_until = {replica: until for replica, until in self._avoided_until.items() if until > now}
        if await _measure(self._main):
            self._main_round_trip_s = self._main.pings.round_trip_s
            await self._check_nearby()
            await self._find_nearer()
        self._timer = self._loop.call_later(self._interval_s, self._request_survey)
        self._interval_s = min(2 * self._interval_s, SURVEY_INTERVAL_MAX_S)
        self._surveying = None
        self.active |= self._due

    async def _check_nearby(self) -> None:
        """Drop the nearby replica if it is unhealthy or has lost its advantage. Half the gain suffices to stay."""
        if (nearby := self.nearby) is not None and not (
            await self._is_usable(nearby) and nearby.pings.round_trip_s < self._main_round_trip_s - GAIN_MIN_S / 2
        ):
            self._use(None)

    async def _find_nearer(self) -> None:
        """Race all endpoints, and use the first one that is clearly nearer than the replica in use."""
        current_s = self._main_round_trip_s if self.nearby is None else self.nearby.pings.round_trip_s
        if current_s <= GAIN_MIN_S:
            return
        candidates = map(self._main.open_pinned, self._main.reachable_endpoints)
        probes = {self._spawn(self._is_usable(candidate)): candidate for candidate in candidates}
        pending = set(probes)
        try:
            while pending:
                finished, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
                for probe in finished:
                    if probe.result() and is_clearly_nearer(probes[probe].pings.round_trip_s, current_s):
                        logger.debug("reading at replica %d", probes[probe].engine.replica)
                        self._use(probes.pop(probe))
                        return
        finally:
            for probe, candidate in probes.items():
                probe.cancel()
                self._spawn(candidate.close(0))

    async def _is_usable(self, connection: Connection) -> bool:
        if not await _measure(connection) or not connection.pings.pong.local_reads:
            return False
        replica = connection.engine.replica
        return replica != self._main.engine.replica and replica not in self._avoided_until


async def _measure(connection: Connection) -> bool:
    """Update a connection's round trip. Return False if its replica does not answer pings."""
    for _ in range(PINGS):
        if not await connection.pings.ping():
            return False
        if connection.pings.round_trip_s <= GAIN_MIN_S:
            break
    return True


class _Attempt:
    """The waiter of a read at the nearby replica. It passes a result on, and a failure to ``fall_back``."""

    __slots__ = ("_fall_back", "_waiter")

    def __init__(self, waiter: Waiter, fall_back: Callable[[BaseException], None]) -> None:
        self._waiter = waiter
        self._fall_back = fall_back

    def done(self) -> bool:
        return False  # a failure counts against the replica even if the caller has given up

    def set_result(self, result: Any, /) -> None:
        if not self._waiter.done():
            self._waiter.set_result(result)

    def set_exception(self, error: BaseException, /) -> None:
        self._fall_back(error)

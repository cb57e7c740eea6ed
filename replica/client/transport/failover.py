"""Early failover: while a replica is silent, asks the others whether it is gone, or was replaced as the leader.

Silence alone does not tell a lost machine from a slow commit, and leaving a healthy leader makes it order the writes in
flight a second time. So the client stays until ``stall_s`` has passed, unless another replica names a newer leader. It
then connects to the replica that answered, whose address is known to work, and follows its redirect as usual.

A replica that does not lead, as all under Mencius, causes no election. It is left once another replica has found it
silent too (`replica.node.cluster.silent_members`). If two replicas say that of each other, only their link is down. The
client then ignores such reports for a while, or it would move between the two and never try a third.

A replica holds the query until it knows another leader, so an election costs one request for each client and replica.
Ports without ``await_successor`` answer at once and are polled.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Final

from replica.client.transport.background import spawn_background
from replica.client.transport.discovery import ClusterView, Discovery
from replica.client.transport.interface import Port
from replica.client.transport.reconnect import Reconnect
from replica.wire.typed import ServerFrame, SilentReplica, StatusReply

logger = logging.getLogger("replica.client")

SILENCE_FIRST_S: Final = 0.25
"""Silence after which the other replicas are asked. The shortest election takes 0.4 s by default."""

FALSE_ALARM_S: Final = 30.0
"""A replica that responds after all doubles the silence for this long. So however slow or distant a leader is, its
clients soon stop opening connections to its followers, which would slow it further.
"""

TIMER_MARGIN_S: Final = 0.001
"""A timer may fire this much too early, because event loops round its delay."""

POLL_FIRST_S: Final = 0.1
POLL_GROWTH: Final = 1.2
"""The interval between two queries to one replica grows from the first value by this factor."""


def compare_ballots(ballot: str, other: str) -> int | None:
    """Return -1, 0 or 1 for ballots of numbers and dots, such as ``1.7.2``; None if either has another form."""
    try:
        first, second = ([int(part) for part in text.split(".")] for text in (ballot, other))
    except ValueError:
        return None
    return (first > second) - (first < second)


def is_stale(status: StatusReply, welcome: ServerFrame.Welcome, revision: int) -> bool:
    """Return True if a status is older than the client's last welcome. Without ballots, ``revision`` decides."""
    if status.epoch != welcome.epoch:
        return status.epoch < welcome.epoch
    order = compare_ballots(status.ballot, welcome.ballot)
    return status.revision < revision if order is None else order < 0


def is_new_term(status: StatusReply, welcome: ServerFrame.Welcome) -> bool:
    """Return True if a status that is not stale shows an election since the welcome."""
    return status.leader != welcome.leader or compare_ballots(status.ballot, welcome.ballot) == 1


class LeaderProbe:
    """Looks for the successor of one connection's silent replica.

    Args:
        silence_s: returns for how long a response has been awaited; 0 if none is, or if the stream must not be left.
        leave: closes the stream.
    """

    def __init__(
        self,
        port: Port,
        discovery: Discovery,
        view: ClusterView,
        *,
        stall_s: float,
        silence_s: Callable[[], float],
        leave: Callable[[Reconnect], None],
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._port = port
        self._discovery = discovery
        self._view = view
        self._stall_s = stall_s
        self._silence_s = silence_s
        self._leave = leave
        self._endpoint = ""
        """The current stream's endpoint; empty if that stream is not watched."""
        self._cluster = ""
        self._welcome = ServerFrame.Welcome()
        """The last welcome, which may be an earlier stream's."""
        self._attached = self._chosen = False
        self._threshold_s = SILENCE_FIRST_S
        self._raised_until = 0.0
        self._left_as_gone: dict[str, float] = {}
        """When each endpoint was last left because another replica had found it gone."""
        self._doubts_until = 0.0
        self._asking: list[asyncio.Task[None]] = []
        self._tasks: set[asyncio.Task[None]] = set()
        """Also those that are cancelled and still closing their connections."""

    def opened(self, endpoint: str, cluster: str, *, chosen: bool) -> None:
        """Watch a new stream. The handshake at a replica that was ``chosen`` for being near ends only if it is gone."""
        self._endpoint, self._cluster, self._attached, self._chosen = endpoint, cluster, False, chosen

    def welcomed(self, endpoint: str, welcome: ServerFrame.Welcome) -> None:
        """Record the end of the handshake."""
        self._cancel()
        has_leader = welcome.leader or welcome.routing in {"", "leader"}
        has_total_order = welcome.local_reads
        self._endpoint, self._cluster = endpoint if has_leader or has_total_order else "", welcome.cluster
        self._welcome, self._attached, self._chosen = welcome, True, False

    def detached(self) -> None:
        """Handle the end of the stream."""
        self._cancel()
        self._endpoint = ""

    async def close(self) -> None:
        """Stop asking, and wait until the connections are closed."""
        self.detached()
        if self._tasks:
            await asyncio.wait(self._tasks)

    def poll(self) -> None:
        """Start or stop asking the other replicas. Call this frequently while a response is awaited."""
        now = self._loop.time()
        if not self._asking and now >= self._raised_until:
            self._threshold_s = SILENCE_FIRST_S
        if self._silence_s() < self._threshold_s:
            if self._asking:
                self._cancel()
                self._threshold_s, self._raised_until = 2 * self._threshold_s, now + FALSE_ALARM_S
        elif self._endpoint and not self._asking:
            forwarded = bool(self._discovery.unreachable)  # then the replica at the endpoint is not the silent one
            others = [each for each in self._discovery.known if forwarded or each != self._endpoint]
            self._asking = [spawn_background(self._loop, self._ask(each), "synod-failover") for each in others]
            self._view.leader_probes += bool(others)
            for task in self._asking:
                self._tasks.add(task)
                task.add_done_callback(self._asked)

    def next_poll_s(self) -> float:
        """Return the time after which `poll` would start asking if the silence lasts; infinite if that has passed."""
        left_s = self._threshold_s - self._silence_s()
        return left_s + TIMER_MARGIN_S if left_s > 0 else inf

    def _cancel(self) -> None:
        asking, self._asking = self._asking, []
        for task in asking:
            task.cancel()

    def _asked(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not self._tasks:
            self._asking = []

    async def _ask(self, endpoint: str) -> None:
        """Query one replica until it names a successor, for at most ``stall_s``."""
        silent = SilentReplica(
            replica=self._welcome.replica if self._attached else 0,
            address=self._discovery.unreachable or self._endpoint,
        )
        holding = getattr(self._port, "await_successor", None)
        # The reply is held while this replica leads. Naming a silent follower would bring it back at once.
        leader = silent.replica and (self._welcome.leader or silent.replica)
        interval_s = POLL_FIRST_S
        with suppress(TimeoutError):
            async with asyncio.timeout(self._stall_s):
                while self._silence_s():
                    try:
                        awaited = SilentReplica(replica=leader, address=silent.address, suspect=silent.replica)
                        status = await (self._port.status(endpoint) if holding is None else holding(endpoint, awaited))
                    except Exception as error:  # noqa: BLE001 - ports are plug-ins, and ``stall_s`` still applies
                        logger.debug("%s did not name a leader: %s", endpoint, error)
                        interval_s *= 2
                    else:
                        if (evidence := self._find_evidence(endpoint, status, silent)) and self._silence_s():
                            reason = f"no answer for {self._silence_s():.1f} s, and {evidence}"
                            self._leave(Reconnect(reason, endpoint, superseded=True))
                            return
                        if status.leader and not is_stale(status, self._welcome, self._view.revision):
                            leader = status.leader
                    await asyncio.sleep(interval_s)
                    interval_s *= POLL_GROWTH

    def _find_evidence(self, endpoint: str, status: StatusReply, silent: SilentReplica) -> str:
        """Return why a status shows that the silent replica should be left; empty if it does not."""
        if self._cluster and status.cluster != self._cluster:
            return ""
        if status.gone and status.epoch >= self._welcome.epoch and self._accept_report(endpoint):
            return f"none to replica {status.replica} either"
        # A follower that serves its clients itself names no leader, so any leader would look like a new one.
        serves_itself = self._attached and not self._welcome.leader and self._welcome.routing not in {"", "leader"}
        if not (self._chosen or serves_itself) and self._names_successor(endpoint, status, silent):
            return f"replica {status.leader} leads now"
        return ""

    def _accept_report(self, reporter: str) -> bool:
        """Decide whether to believe that the current replica is gone, and remember it if so."""
        now = self._loop.time()
        if now < self._left_as_gone.pop(reporter, -inf) + self._stall_s:
            self._doubts_until = now + FALSE_ALARM_S
        if now < self._doubts_until:
            return False
        self._left_as_gone[self._endpoint] = now
        return True

    def _names_successor(self, endpoint: str, status: StatusReply, silent: SilentReplica) -> bool:
        if not status.leader or is_stale(status, self._welcome, self._view.revision):
            return False
        if silent.replica:
            return status.leader != silent.replica and is_new_term(status, self._welcome)
        if any(member.client_address == silent.address for member in status.members):
            return status.leader_address != silent.address
        # The leader may be the silent replica under another address, unless it has answered at another of the seeds.
        return status.leader == status.replica and {endpoint, silent.address} <= set(self._port.endpoints)

"""Tracks whether this replica forwards calls, and finds the member to which it does.

Forwarding starts with a condition that keeps the replica from serving. It ends once the condition is over and a read
barrier has passed, because the replica may first need a whole snapshot. A healthy replica sends no check.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

import msgspec

from replica.client.errors import Importing, SynodError
from replica.consensus.interface import ReplicaId
from replica.gateways.store import Store
from replica.node.config.shared import protections_of
from replica.node.maintenance import housekeeping
from replica.rpc import Channel, RpcError, Status
from replica.rpc.bounds import STREAMS_MAX
from replica.transport import Transport

from .protocol import CHECK, CHUNK_BYTES, RESPONSE_HEAD, Origin, Readiness

CHECK_INTERVAL_S: Final = 0.1

CHECK_TIMEOUT_S: Final = 1.0
"""On a LAN. It includes the time to connect."""

CALLS_PER_CHANNEL_MAX: Final = STREAMS_MAX // 2


class Upstreams:
    """The members that can serve this replica's clients, and the connections to them."""

    def __init__(self, store: Store, peers: Transport) -> None:
        self._store = store
        self._engine = store.engine
        self._peers = peers
        self.origin = Origin(store.engine.config.cluster, protections_of(store.engine.config.security))
        self.current: ReplicaId = 0
        """The member that gets new calls, or 0. It stays the same while it serves, so that reads do not go back."""
        self.searched = False
        """A search has ended since forwarding began or the upstream was lost."""
        self.refused = False
        """In the last search, a member that may be healthy would take no calls from here, as one without a gateway."""
        self.on_change: Callable[[], None] = lambda: None
        """Called when there is a new upstream, and when forwarding ends."""
        self._answering: set[ReplicaId] = set()
        """The peers that have answered their last check in any way."""
        self._checked = asyncio.Event()
        self._calls: defaultdict[ReplicaId, Counter[Channel]] = defaultdict(Counter)
        self._running = False
        self._served_at = -math.inf

    @property
    def served_lately(self) -> bool:
        """Whether another member was seen to serve within the time after which a healthy one reports "no leader".

        A replica that forwards has often had no leader of its own for longer, which says nothing about the cluster.
        """
        return time.monotonic() - self._served_at < housekeeping.ISOLATED_S

    def start(self) -> None:
        """Begin to forward, unless this replica does already."""
        if not self._store.forwarding:
            self._store.forwarding, self.searched = True, False
            self._engine.spawn(self._await_recovery())
        if not self._running:
            self._running = True
            self._engine.spawn(self._run())

    async def wait_for_check(self) -> None:
        """Wait until `current` was next updated, or forwarding has ended."""
        await self._checked.wait()

    async def accepts_calls(self, peer: ReplicaId) -> bool:
        """Check ``peer`` now, on the connection that the next call gets."""
        _, readiness = await self._check(peer)
        return readiness in {Readiness.SERVING, Readiness.ELECTING}

    def lost(self, peer: ReplicaId) -> None:
        """Send ``peer`` no further call before it has passed a check."""
        if peer == self.current:
            self.current, self.searched = 0, False

    @contextmanager
    def channel(self, peer: ReplicaId) -> Iterator[Channel]:
        """Lend a channel for one call to a peer that the transport `reaches`."""
        calls = self._calls[peer]
        channel = next((each for each, count in calls.items() if count < CALLS_PER_CHANNEL_MAX), None)
        channel = channel or self._peers.channel(peer, message_bytes_max=RESPONSE_HEAD.size + CHUNK_BYTES)
        calls[channel] += 1
        try:
            yield channel
        finally:
            calls[channel] -= 1

    async def _await_recovery(self) -> None:
        availability = self._engine.availability
        while availability.watch_problem or not await self._catch_up() or availability.watch_problem:  # noqa: ASYNC110
            await asyncio.sleep(CHECK_INTERVAL_S)
        self._store.forwarding = False
        self._publish(0)
        self.on_change()

    async def _catch_up(self) -> bool:
        try:
            if self._engine.state.ordered is not None:
                with suppress(Importing):  # it is raised after the barrier has passed
                    await self._store.read_barrier()
        except SynodError:
            return False
        return True

    async def _run(self) -> None:
        try:
            while self._store.forwarding or any(self._calls.values()):
                if self._store.forwarding:
                    self._publish(await self._search())
                await self._close_unused()
                await asyncio.sleep(CHECK_INTERVAL_S)
        finally:
            self._running = False
            for channel in [channel for calls in self._calls.values() for channel in calls]:
                await channel.close()

    def _publish(self, peer: ReplicaId) -> None:
        if not self._store.forwarding:
            peer = 0  # it has ended during the search
        previous, self.current, self.searched = self.current, peer, True
        if peer and peer != previous:
            self._engine.log.info("forwarding etcd calls", peer=peer, problem=self._engine.availability.watch_problem)
            self.on_change()
        self._checked.set()
        self._checked = asyncio.Event()

    async def _search(self) -> ReplicaId:
        """Return the current upstream if it still serves, or else the first member to answer that it does, or 0."""
        previous = self.current
        if previous:
            _, answer = await self._check(previous)
            if answer is Readiness.SERVING:
                return previous
            if answer is not Readiness.ELECTING:
                self.lost(previous)
        checks = [asyncio.create_task(self._check(peer)) for peer in self._peers.peers()]
        electing, refused = 0, False
        try:
            for check in asyncio.as_completed(checks):
                peer, answer = await check
                if answer is Readiness.SERVING:
                    return peer
                # If there is no fault, and the election has lasted long, a call can as well wait for a leader here.
                if answer is Readiness.ELECTING and (self._engine.availability.fault or self.served_lately):
                    electing = peer if peer == previous or not electing else electing
                refused |= answer is None
        finally:
            self.refused = refused
            if refused and self._engine.availability.fault:  # until the fault ends, nothing shows that it has no leader
                self._served_at = time.monotonic()
            for task in checks:
                task.cancel()
            await asyncio.gather(*checks, return_exceptions=True)
        return electing

    async def _check(self, peer: ReplicaId) -> tuple[ReplicaId, Readiness | None]:
        """Return the peer and its readiness, which is None if it takes no calls from this replica."""
        self._answering.discard(peer)
        if not self._peers.reaches(peer):
            return peer, Readiness.UNAVAILABLE
        timeout_s = CHECK_TIMEOUT_S + self._engine.link_monitor.health[peer].timeout_s(0.0)
        request = msgspec.msgpack.encode(self.origin)
        try:
            with self.channel(peer) as channel:
                reply = await channel.unary(CHECK, request, metadata=self._peers.introduction(), timeout_s=timeout_s)
            self._answering.add(peer)
            readiness = msgspec.msgpack.decode(reply, type=Readiness)
        except RpcError as error:
            if error.status not in {Status.UNIMPLEMENTED, Status.PERMISSION_DENIED}:
                return peer, Readiness.UNAVAILABLE
            self._answering.add(peer)
            return peer, None
        except (OSError, ValueError, msgspec.DecodeError):
            return peer, Readiness.UNAVAILABLE
        if readiness is Readiness.SERVING:
            self._served_at = time.monotonic()
        return peer, readiness

    async def _close_unused(self) -> None:
        """Close the idle channels that are not needed, or do not work. A peer may have a new address."""
        for peer, calls in list(self._calls.items()):
            for channel in list(calls):
                if not calls[channel] and not (self._store.forwarding and peer in self._answering):
                    del calls[channel]
                    await channel.close()

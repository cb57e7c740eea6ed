"""The disk watchdog: runs the step-down and leader placement policies on asyncio, and answers peers' probes."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import cached_property
from typing import Final

import msgspec

from replica.consensus.interface import Configuration, Event, ReplicaId
from replica.driver.leader_placement import LeaderPlacement
from replica.driver.step_down import DiskSample, Participation, PeerReport, StepDownPolicy
from replica.node.availability import Condition, SpaceRefusal
from replica.node.engine import Engine
from replica.node.persistence.replica_storage import ReplicaStorage
from replica.transport import Unanswered
from replica.wire import typed as wire

from .links import PeerLinks

LIMIT_MIN_S: Final = 0.5
"""Lower bound on the policy's limit, however short the election timeout: healthy disks have outliers too."""

PROBE_TIMEOUT_S: Final = 2.0

PROBE_ITERATIONS_MAX: Final = 10
"""Event loop iterations that a probe takes. With inline commits, each may block for a sync."""

_MALFORMED: Final = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)


class Probe(msgspec.Struct, frozen=True, omit_defaults=True, tag="check switch"):
    """A request for a `PeerReport`. It shares its tag with `CheckSwitch`, and ``probes_disk`` tells them apart."""

    configuration: Configuration
    probes_disk: bool
    refusal: SpaceRefusal | None = None
    """Set where followers forward writes, which bypass the leader's admission control. They refuse in its place."""
    silent_peers: tuple[ReplicaId, ...] = ()
    """The members whose reports the receiver should relay."""


class DiskWatchdog:
    """Implements `replica.driver.step_down.StepDownHost`."""

    def __init__(self, engine: Engine, disk: ReplicaStorage, links: PeerLinks) -> None:
        self._engine = engine
        self._disk = disk
        self._links = links
        self._probed: set[ReplicaId] = set()
        self._surveyed: set[ReplicaId] = set()
        """The peers that have answered a probe, or failed to, since space became low."""
        self._announced: dict[ReplicaId, SpaceRefusal] = {}
        """The refusal in the last probe to each peer."""
        self._refusals: dict[ReplicaId | None, tuple[float, SpaceRefusal]] = {}
        """The refusal in the last probe from each peer, with the time at which it expires."""

    @cached_property
    def _policy(self) -> StepDownPolicy:
        return StepDownPolicy(self._engine.driver, self._engine.config.replica, self, limit_min_s=LIMIT_MIN_S)

    @cached_property
    def _placement(self) -> LeaderPlacement:
        return LeaderPlacement(self._engine.driver, self._engine.config.replica, self, self._policy)

    async def run(self) -> None:
        """Poll until cancelled."""
        engine, writer = self._engine, self._disk.writer
        while True:
            await asyncio.sleep(self._policy.poll_interval_s if engine.started else LIMIT_MIN_S)
            engine.health.misplaced_leader = ""
            if engine.running and Condition.LOW_DISK not in engine.availability:
                low_space = engine.availability.nearly_full() is not None
                self._track_space_survey(low_space=low_space)
                self._policy.poll(DiskSample(writer.stall_s, writer.in_flight > 0, low_space))
                engine.health.misplaced_leader = self._placement.poll(paused=engine.learners.expects_any)
                self._announce_refusal()
                self._adopt_leaders_refusal()

    def _track_space_survey(self, *, low_space: bool) -> None:
        engine = self._engine
        if not low_space:
            self._surveyed.clear()
        peers = set(engine.driver.configuration.replicas) - {engine.config.replica}
        engine.availability.quorum_may_have_space = not peers <= self._surveyed

    def _own_refusal(self) -> SpaceRefusal | None:
        engine, availability = self._engine, self._engine.availability
        if not engine.driver.capabilities.follower_writes:
            return None
        if availability.quorum_has_space or availability.quorum_may_have_space:
            return SpaceRefusal(engine.config.replica)
        return SpaceRefusal(engine.config.replica, availability.nearly_full(), availability.nearly_full(removing=True))

    def _announce_refusal(self) -> None:
        """Probe at once when the refusal begins or ends, so that the peers need not wait for the next probe."""
        own = self._own_refusal()
        if own is not None:
            for peer, announced in self._announced.items():
                if (announced.adding is None) != (own.adding is None):
                    self.probe(peer)

    def _adopt_leaders_refusal(self) -> None:
        if self._refusals:
            engine = self._engine
            expires_at, refusal = self._refusals.get(engine.driver.status().leader, (0.0, None))
            engine.availability.leader_refusal = refusal if engine.clock() < expires_at else None

    async def handle_request(self, probe: Probe) -> bytes:
        """Return this replica's encoded `PeerReport`."""
        refusal = probe.refusal
        engine, writer, transport = self._engine, self._disk.writer, self._links.transport
        if refusal is not None and engine.running:
            # A replica that is short of space probes once per limit, so a refusal outlasts one lost probe.
            expires_at = engine.clock() + PROBE_TIMEOUT_S + 2 * self._policy.limit_s
            self._refusals[refusal.replica] = expires_at, refusal
            self._adopt_leaders_refusal()
        if self._replicates and not self._policy.is_slow(writer.stall_s):
            await asyncio.wait([engine.loop.commit(())])
        if not self._replicates:
            return msgspec.msgpack.encode(PeerReport(voting=False))
        links = transport.peers().items()
        unreachable = (peer for peer, link in links if not (link.connected and link.heard and transport.reaches(peer)))
        report = self._policy.report(
            writer.stall_s,
            has_space=self._disk.storage.space.has_headroom(),
            unreachable=unreachable,
            applied=engine.state.progress,
            incarnation=self._disk.storage.incarnation,
            ready=not (engine.availability.reason or engine.health.why_not_ready()),
            relayed=self._policy.relay(probe.silent_peers),
        )
        return msgspec.msgpack.encode(report)

    @property
    def _replicates(self) -> bool:
        return self._engine.running and self._engine.availability.replicating

    # ---------------------------------------------------------------------------------------------- the policy's host

    def test_disk(self) -> None:
        """Start an empty commit."""
        self._engine.loop.commit(())

    def probe(self, peer: ReplicaId) -> None:
        """Request a peer's report, unless a request is pending."""
        if peer not in self._probed:
            self._probed.add(peer)
            self._engine.spawn(self._fetch_report(peer))

    async def _fetch_report(self, peer: ReplicaId) -> None:
        refusal = self._own_refusal()
        if refusal is not None:
            self._announced[peer] = refusal
        configuration, silent_peers = self._engine.driver.configuration, self._policy.silent_peers
        probe = Probe(configuration, probes_disk=True, refusal=refusal, silent_peers=silent_peers)
        request = msgspec.msgpack.encode(probe)
        writer = self._disk.writer
        blocked_s = PROBE_ITERATIONS_MAX * writer.last_sync_s if writer.mode == "inline" else 0.0
        with suppress(Unanswered, OSError, ValueError, *_MALFORMED):  # the peer's last report expires
            reply = await self._links.transport.ask(peer, request, timeout_s=PROBE_TIMEOUT_S + blocked_s)
            report = msgspec.msgpack.decode(reply, type=PeerReport)
            self._policy.on_report(peer, report)
            if self._placement.on_report(peer, report):
                self._engine.log.info("transferring the leadership to the preferred region", successor=peer)
        self._probed.discard(peer)
        self._surveyed.add(peer)

    def post(self, event: Event) -> None:
        """Queue an event for the protocol."""
        self._engine.loop.post(event)

    def set_suspended(self, suspended: bool) -> None:
        """Suspend the main loop, or let it continue."""
        if suspended:
            self._engine.loop.suspend()
        else:
            self._engine.loop.unsuspend()

    def on_participation(self, participation: Participation) -> None:
        """Log the change, and turn clients away or accept them again."""
        engine, availability = self._engine, self._engine.availability
        availability.quorum_has_space = participation is Participation.ABSTAINING
        availability.clear(Condition.STALLED_DISK)
        match participation:
            case Participation.SERVING:
                engine.log.info("step-down ended")
            case Participation.ABSTAINING:
                engine.log.warning("stepping down: low disk space", problem=availability.nearly_full())
            case Participation.YIELDING:
                engine.log.error("stepping down: the disk is stalled", sync_s=round(self._disk.writer.stall_s, 3))
            case Participation.WITHDRAWN:
                availability.set(Condition.STALLED_DISK)
                engine.sessions.close_all(wire.Code.UNAVAILABLE, availability.reason)
                engine.watches.end_all(wire.Code.UNAVAILABLE, availability.reason)

"""Step-down: takes a replica with a stalled or nearly full disk out of the way, if the others can do without it.

A replica with a sick disk still sends heartbeats, so no protocol replaces it. This policy turns that gray failure into
events that every protocol already handles: a leadership transfer (`Yield`), and silence. Neither needs a disk write.
It reads no clock and performs no I/O; the node and the simulator both call `StepDownPolicy.poll`, and act for it.

Theory of operation
-------------------

The *limit* is the protocol's election timeout. Once a sync has taken half of it, or space is low, the replica *probes*
its peers once per limit. Each syncs its own log and replies with a `PeerReport`. A healthy replica sends no probe.
A broken link must not hide a healthy member, so a probe names the members that have not answered. The peer probes those
itself, and relays their reports in its next reply, as in SWIM's indirect probe.

    SERVING    --low space, and a quorum of the others has space--------------------> ABSTAINING
    ABSTAINING --space is back, or that quorum is gone------------------------------> SERVING
    either     --a sync exceeds the limit, and a quorum of the others is far faster-> YIELDING --> WITHDRAWN
    WITHDRAWN  --syncs have been fast for `RECOVERY_POLLS`, or that quorum is gone--> SERVING

An ABSTAINING replica follows and serves, but does not lead. A WITHDRAWN one is suspended and turns its clients away.
If all disks are slow or full, no replica finds such a quorum, and nothing changes.

Time is counted in polls, so a blocked event loop expires nothing. All of this affects only liveness, never safety.
"""

from __future__ import annotations

import enum
from collections.abc import Collection, Iterable
from typing import Final, NamedTuple, Protocol

import msgspec
from msgspec.structs import replace

from replica.consensus.frontiers import reach
from replica.consensus.interface import Event, PeerReset, ReplicaId, Yield
from replica.consensus.membership import preferred_replicas, quorums_of

from .protocol_driver import ProtocolDriver

__all__ = ["DiskSample", "Participation", "PeerReport", "StepDownHost", "StepDownPolicy"]

DEFAULT_LIMIT_S: Final = 1.0
"""The limit under a protocol without an election timeout."""

POLLS_PER_LIMIT: Final = 8

SLOW_SHARE: Final = 0.5
"""A disk is slow, and its replica probes, if a sync takes this share of the limit."""

FAST_SHARE: Final = 0.25
"""A replica withdraws only for peers whose syncs take less than this share of its own. It stays down until theirs
exceed both the limit and `SLOW_SHARE` of its own, so that disks of similar speed do not take turns.
"""

HUNG_LIMITS: Final = 6
"""A sync of this many limits hangs. The replica is then of no use to a quorum, so it withdraws on weaker evidence: a
member without a report, even a relayed one, counts as healthy if a healthy peer is connected to it.
"""

REPORT_POLLS: Final = 2 * POLLS_PER_LIMIT + 4
"""A report expires after two unanswered probes."""

RELAY_POLLS: Final = POLLS_PER_LIMIT // 2
"""The shortest interval between probes of one member on behalf of others."""

RECOVERY_POLLS: Final = 4 * POLLS_PER_LIMIT

RETEST_POLLS: Final = 10 * POLLS_PER_LIMIT
"""Interval between the test syncs of a slow disk that is still needed. Commands would queue behind frequent ones."""

HANDOVER_POLLS: Final = 6 * POLLS_PER_LIMIT
"""If the peers still follow this replica so long after it stepped down, the protocol cannot replace its leader."""

HANDOVER_RETRY_POLLS: Final = 100 * POLLS_PER_LIMIT

Participation = enum.Enum("Participation", "SERVING ABSTAINING YIELDING WITHDRAWN")


class DiskSample(NamedTuple):
    """The state of the local disk at one poll."""

    stall_s: float
    """The age of the sync in progress or the duration of the last one, whichever is longer."""
    syncing: bool
    low_space: bool


class PeerReport(msgspec.Struct, frozen=True):
    """The reply to a probe."""

    voting: bool = True
    sync_s: float = 0.0
    has_space: bool = True
    unreachable: tuple[ReplicaId, ...] = ()
    """The members with which it has no two-way connection."""
    leader: ReplicaId | None = None
    decided: int = 0
    applied: int = 0
    incarnation: int = 0
    serving: bool = False
    """It accepts clients, and has not stepped down."""
    preferred: bool = False
    """By its own configuration, it is in the leader's preferred region."""
    relayed: tuple[tuple[ReplicaId, PeerReport], ...] = ()
    """The reports of members that the prober does not reach."""


class StepDownHost(Protocol):
    """Performs the policy's I/O."""

    def test_disk(self) -> None:
        """Start an empty commit."""

    def probe(self, peer: ReplicaId, /) -> None:
        """Request a peer's report, for `StepDownPolicy.on_report`. It may never arrive.

        The request names `StepDownPolicy.silent_peers`, which the peer passes to its `StepDownPolicy.relay`.
        """

    def post(self, event: Event, /) -> None:
        """Queue an event for the protocol."""

    def set_suspended(self, suspended: bool, /) -> None:
        """Suspend the scheduler, or let it continue."""

    def on_participation(self, participation: Participation, /) -> None:
        """Adapt the service of clients to a change of participation."""


class StepDownPolicy:
    """Decides how far one replica process takes part in consensus."""

    def __init__(
        self, driver: ProtocolDriver, replica: ReplicaId, host: StepDownHost, *, limit_min_s: float = 0.0
    ) -> None:
        self._driver = driver
        self._replica = replica
        self._host = host
        self._limit_min_s = limit_min_s
        self.participation = Participation.SERVING
        self._polls = self._healthy_at = self._probe_at = self._slow_at = self._replaced_at = self._needed_until = 0
        self._tested_at = -RETEST_POLLS
        self._confirmed = False
        """The disk was tested after the peers had reported fast ones, so its slowness is not a past, shared stall."""
        self._reports: dict[ReplicaId, tuple[int, PeerReport]] = {}
        self._relay_at: dict[ReplicaId, int] = {}

    @property
    def limit_s(self) -> float:
        """The duration of a sync beyond which the replica steps down."""
        options = self._driver.options
        timeout = getattr(options, "election_timeout_max_s", None) or getattr(options, "election_timeout_s", None)
        return max(self._limit_min_s, timeout or DEFAULT_LIMIT_S)

    @property
    def poll_interval_s(self) -> float:
        """The time from one `poll` to the next."""
        return self.limit_s / POLLS_PER_LIMIT

    def is_slow(self, stall_s: float) -> bool:
        """Return True if the disk is known to be slow. A probe is then answered without another sync."""
        return stall_s > SLOW_SHARE * self.limit_s

    def report(
        self,
        stall_s: float,
        *,
        has_space: bool,
        unreachable: Iterable[ReplicaId],
        applied: int = 0,
        incarnation: int = 0,
        ready: bool = True,
        relayed: tuple[tuple[ReplicaId, PeerReport], ...] = (),
    ) -> PeerReport:
        """Return this replica's reply to a probe."""
        status = self._driver.status()
        voting = self._driver.voting and not self._driver.disk.stalled
        serving = ready and self.participation is Participation.SERVING
        return PeerReport(
            voting,
            stall_s,
            has_space,
            tuple(unreachable),
            status.leader,
            reach(status.decided),
            applied,
            incarnation,
            serving,
            self._replica in preferred_replicas(self._driver.spec, self._driver.configuration),
            relayed,
        )

    @property
    def silent_peers(self) -> tuple[ReplicaId, ...]:
        """The peers whose reports this replica needs, and lacks after a round of probes."""
        if self._polls <= self._healthy_at + POLLS_PER_LIMIT:
            return ()
        reports = self._current_reports()
        return tuple(peer for peer in self._peers() if peer not in reports)

    def relay(self, members: Collection[ReplicaId]) -> tuple[tuple[ReplicaId, PeerReport], ...]:
        """Return the recent reports of members that a prober does not reach, and probe those for its next request."""
        for peer in self._peers():
            if peer in members and self._polls >= self._relay_at.get(peer, 0):
                self._relay_at[peer] = self._polls + RELAY_POLLS
                self._host.probe(peer)
        reports = self._reports_since(0).items()
        return tuple((peer, replace(report, relayed=())) for peer, report in reports if peer in members)

    def on_report(self, peer: ReplicaId, report: PeerReport) -> None:
        """Record a peer's reply to a probe."""
        self._reports[peer] = self._polls, report

    def poll(self, disk: DiskSample) -> None:
        """Examine the disk, and step down or return if that is due."""
        self._polls += 1
        slow, withdrawn = self.is_slow(disk.stall_s), self._driver.disk.stalled
        if not (slow or disk.low_space) and self.participation is Participation.SERVING:
            self._healthy_at = self._polls
            self._probe_at, self._tested_at, self._confirmed = 0, -RETEST_POLLS, False
            return
        if slow:
            self._slow_at = self._polls
        self._check_handover()
        limit_s, stall_s = self.limit_s, disk.stall_s
        faster_s = max(limit_s, SLOW_SHARE * stall_s) if withdrawn else FAST_SHARE * max(limit_s, stall_s)
        successor = self._find_successor(faster_s, needs_space=False, hung=stall_s > HUNG_LIMITS * limit_s)
        if withdrawn and successor and self._polls < self._slow_at + RECOVERY_POLLS:
            self._enter(Participation.WITHDRAWN)
        elif successor and self._confirmed and stall_s > limit_s:
            self._enter(Participation.YIELDING)
            self._host.post(Yield(self._find_successor(faster_s, needs_space=True) or successor))
        elif disk.low_space and (leader := self._find_successor(max(limit_s, stall_s / SLOW_SHARE), needs_space=True)):
            self._enter(Participation.ABSTAINING)
            # Without a sole leader, clients need not pass through this replica, and its logs would be handed back.
            if self._driver.capabilities.routing == "leader" and self._driver.status().accepting:
                self._host.post(Yield(leader))
        else:
            self._enter(Participation.SERVING)
        self._measure(disk, slow=slow, replaceable=successor is not None)

    def _measure(self, disk: DiskSample, *, slow: bool, replaceable: bool) -> None:
        """Test the local disk, which an idle or suspended protocol does not, and probe the peers."""
        confirms = slow and replaceable and not self._confirmed
        self._confirmed = slow and replaceable
        withdrawn = self._driver.disk.stalled
        due = self._polls >= self._tested_at + (POLLS_PER_LIMIT if withdrawn else RETEST_POLLS)
        if (slow or withdrawn) and (due or confirms) and not disk.syncing:
            self._tested_at = self._polls
            self._host.test_disk()
        if self._polls >= self._probe_at:
            self._probe_at = self._polls + POLLS_PER_LIMIT
            for peer in self._peers():
                self._host.probe(peer)

    def _peers(self) -> list[ReplicaId]:
        return [replica for replica in self._driver.configuration.replicas if replica != self._replica]

    def _current_reports(self) -> dict[ReplicaId, PeerReport]:
        """Return the peers' own reports that have arrived since this disk was last healthy."""
        return self._reports_since(self._healthy_at)

    def _reports_since(self, first_poll: int) -> dict[ReplicaId, PeerReport]:
        peers, oldest = self._peers(), max(first_poll, self._polls - REPORT_POLLS + 1)
        return {peer: report for peer, (at, report) in self._reports.items() if peer in peers and at >= oldest}

    def _find_successor(self, sync_max_s: float, *, needs_space: bool, hung: bool = False) -> ReplicaId | None:
        """Return the most advanced healthy peer that reaches quorums of healthy peers, or None if there is none."""
        if self._polls < self._needed_until:
            return None
        direct, peers = self._current_reports(), self._peers()
        relayed = {peer: report for each in direct.values() for peer, report in each.relayed if peer in peers}
        healthy = {
            peer
            for peer, report in (relayed | direct).items()
            if report.voting and report.sync_s < sync_max_s and (report.has_space or not needs_space)
        }
        if hung:
            healthy |= set(peers).difference(direct, relayed)
        quorums = quorums_of(self._driver.spec, self._driver.configuration)
        # A member that is known only from a relay can vote, but a transfer would not reach it.
        candidates = (peer for peer in direct if peer in healthy)
        able = (peer for peer in candidates if quorums.pre_vote(healthy.difference(direct[peer].unreachable)))
        return max(able, key=lambda peer: direct[peer].decided, default=None)

    def _check_handover(self) -> None:
        """Serve again if the protocol has a fixed leader: a slow one is better than none."""
        leaders = {report.leader for report in self._current_reports().values()}
        stepped_down = self.participation is not Participation.SERVING
        if not (stepped_down and self._driver.capabilities.routing == "leader" and leaders == {self._replica}):
            self._replaced_at = self._polls
        elif self._polls >= self._replaced_at + HANDOVER_POLLS:
            self._needed_until = self._polls + HANDOVER_RETRY_POLLS

    def _enter(self, participation: Participation) -> None:
        previous, self.participation = self.participation, participation
        if participation is previous:
            return
        self._driver.disk.abstains = participation is not Participation.SERVING
        self._driver.disk.stalled = participation in {Participation.YIELDING, Participation.WITHDRAWN}
        # A register protocol has no role to take over, and its options may require every replica's reply.
        if Participation.WITHDRAWN in {previous, participation} and not self._driver.capabilities.registers:
            self._host.set_suspended(participation is Participation.WITHDRAWN)
            if previous is Participation.WITHDRAWN:
                for peer in self._peers():
                    self._host.post(PeerReset(peer))
        self._host.on_participation(participation)

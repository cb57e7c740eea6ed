"""Event dispatch shared by MultiPaxos and Raft.

The two differ in their messages. All other events are routed to their components here, and so are the rejections of a
replica that does not lead or whose epoch has ended.
"""

from __future__ import annotations

import typing
from abc import abstractmethod
from collections.abc import Collection, Sequence
from typing import Any

from replica.consensus import interface as api
from replica.consensus.interface import Reason, Reject, RejectRequest, ReplicaId, Ticket
from replica.consensus.slots.delivery import DELIVER_TIMER, DeliveredLog
from replica.consensus.step import StepState

from .elections import ELECTION_TIMER, HEARTBEAT_TIMER, RETRY_TIMER, LeadershipTransfer
from .follower_reads import READ_TIMER, FollowerReads
from .pipeline import COMMIT_TIMER, CommitNotifier, Pipeline
from .read_requests import ReadRequests


class Campaign(typing.Protocol):
    """The component that collects votes or promises."""

    def on_persisted(self, ticket: Ticket, /) -> None: ...

    def retry(self) -> None: ...


class Election(typing.Protocol):
    """The component that handles timeouts, heartbeats and leadership transfer."""

    @property
    def transfer(self) -> LeadershipTransfer | None: ...

    def start(self) -> None: ...

    def on_timeout(self) -> None: ...

    def on_heartbeat_due(self) -> None: ...

    def on_yield(self, successor: ReplicaId | None, /) -> None: ...


class Replication(typing.Protocol):
    """The component that replicates the leader's proposals."""

    pipeline: Pipeline
    commits: CommitNotifier

    @property
    def active(self) -> bool: ...

    @property
    def sealing(self) -> bool: ...

    def on_persisted(self, ticket: Ticket, /) -> None: ...

    def retransmit(self, peer: ReplicaId | None, /) -> None: ...


class Snapshots(typing.Protocol):
    """The component that handles snapshots from peers."""

    def on_installed(self, frontier: int, mark: bytes, /) -> None: ...

    def on_unavailable(self) -> None: ...


class LeaderBasedProtocol(api.Protocol):
    """A protocol with one leader and one log. A subclass builds the components and dispatches its own messages."""

    _state: StepState
    _log: DeliveredLog[Any]
    _campaign: Campaign
    _election: Election
    _replication: Replication
    _snapshots: Snapshots
    _follower_reads: FollowerReads
    _read_requests: ReadRequests

    @property
    @abstractmethod
    def _leader(self) -> ReplicaId | None:
        """The presumed leader. It is this replica exactly while it leads."""

    @abstractmethod
    def _on_received(self, sender: ReplicaId, message: api.Message) -> None: ...

    @abstractmethod
    def _on_read(self, event: api.ReadRequested) -> None:
        """Handle a read at a replica that is `accepting`."""

    @abstractmethod
    def _end_step(self) -> api.Effects:
        """Do the work that follows from all events of the step, and return its effects."""

    @property
    def accepting(self) -> bool:
        """True if this replica leads and is not transferring its leadership."""
        return self._leader == self._state.replica and self._election.transfer is None

    @property
    def spare(self) -> Collection[ReplicaId]:
        if not self.accepting or self._log.sealed is not None:
            return ()
        return set(self._state.others).difference(self._state.quorum, self._read_requests.readers)

    @property
    def _hint(self) -> ReplicaId | None:
        transfer = self._election.transfer
        return self._leader if transfer is None else transfer.successor

    def step(self, now: float, events: Sequence[api.Event]) -> api.Effects:
        state = self._state
        state.begin(now)
        for event in events:
            if self._log.sealed is not None:
                self._reject_after_seal(event)
            elif isinstance(event, api.Received):
                self._on_received(event.sender, event.message)
            elif isinstance(event, api.Proposed):
                self._on_proposed(event)
            elif isinstance(event, api.Persisted):
                state.durable = event.ticket
                self._campaign.on_persisted(event.ticket)
                self._replication.on_persisted(event.ticket)
            elif isinstance(event, api.ReadRequested):
                self._on_read_requested(event)
            elif isinstance(event, api.TimerFired):
                self._on_timer(event.name)
            else:
                self._on_rare(event)
        return self._end_step()

    def _on_read_requested(self, event: api.ReadRequested) -> None:
        """Handle a read in any role. A lease read is redirected, because it costs no round at the leader."""
        if self.accepting:
            self._on_read(event)
        elif self._follower_reads.enabled and self._leader != self._state.replica and not event.by_lease:
            self._follower_reads.on_read(event.token, self._leader)
        else:
            self._state.effects.refused_reads.append(RejectRequest(event.token, Reason.NOT_LEADER, hint=self._hint))

    def _notify_readers(self) -> None:
        """Announce decisions at once to the followers that serve reads, unless the leader is busy with more."""
        replication = self._replication
        if replication.commits.armed and not replication.pipeline.in_flight:
            replication.commits.announce_early(self._read_requests.readers)

    def _on_proposed(self, event: api.Proposed) -> None:
        rejections = self._state.effects.rejections
        if not self.accepting:
            hint = self._hint
            rejections.extend(Reject(command, Reason.NOT_LEADER, True, hint) for command in event.commands)
        elif self._replication.sealing:
            rejections.extend(Reject(command, Reason.SEALED, True) for command in event.commands)
        else:
            self._replication.pipeline.queue.offer(event.commands)

    def _on_timer(self, name: str) -> None:
        if name == HEARTBEAT_TIMER:
            self._election.on_heartbeat_due()
        elif name == ELECTION_TIMER:
            self._election.on_timeout()
        elif name == COMMIT_TIMER:
            if self._replication.active:
                self._replication.commits.announce()
        elif name == RETRY_TIMER:
            self._campaign.retry()
        elif name == READ_TIMER:
            self._follower_reads.on_timer(self._leader)
        else:
            assert name == DELIVER_TIMER, f"unknown timer {name!r}"  # every step delivers

    def _on_rare(self, event: api.Event) -> None:
        match event:
            case api.SnapshotTaken(int(frontier)):
                self._log.truncate(frontier)
            case api.SnapshotInstalled(int(frontier), mark):
                self._snapshots.on_installed(frontier, mark)
            case api.SnapshotUnavailable():
                self._snapshots.on_unavailable()
            case api.PeerReset(peer):
                self._replication.retransmit(peer)
                self._follower_reads.retransmit()
                self._campaign.retry()
            case api.Reconfigure():
                self._on_reconfigure(event)
            case api.Yield(successor):
                self._election.on_yield(successor)
            case api.Admitted():
                if not self._state.voting:
                    self._state.voting = True
                    self._election.start()
            case _:
                raise TypeError(f"{type(event).__name__} is no event of this protocol")

    def _on_reconfigure(self, event: api.Reconfigure) -> None:
        reject = self._state.effects.refused_reads.append
        if event.configuration.epoch != self._state.epoch + 1:
            reject(RejectRequest(event.token, Reason.UNSUPPORTED))
        elif not self.accepting or not self._replication.active:
            reject(RejectRequest(event.token, Reason.NOT_LEADER, hint=self._hint))
        elif self._replication.sealing:
            reject(RejectRequest(event.token, Reason.SEALED, hint=self._hint))
        else:
            self._replication.pipeline.seal_request = event

    def _reject_after_seal(self, event: api.Event) -> None:
        effects = self._state.effects
        if isinstance(event, api.Proposed):
            effects.rejections.extend(Reject(command, Reason.SEALED, True) for command in event.commands)
        elif isinstance(event, api.ReadRequested | api.Reconfigure):
            effects.refused_reads.append(RejectRequest(event.token, Reason.SEALED))
        elif isinstance(event, api.Persisted):
            self._state.durable = event.ticket

    def _status(self, ballot: str, *, follower: bool) -> api.Status:
        state, log, pipeline = self._state, self._log, self._replication.pipeline
        role = "leader" if self._leader == state.replica else "follower" if follower else "candidate"
        return api.Status(
            role=role if state.voting else "learner",
            leader=self._leader,
            ballot=ballot,
            decided=log.decided,
            delivered=log.delivered,
            accepting=self.accepting and log.sealed is None and not (self._replication.sealing or pipeline.queue.full),
            log_first=log.floor + 1,
            queued=pipeline.queue.operations,
            in_flight=len(pipeline.in_flight),
            sealing=self.accepting and self._replication.sealing,
        )

"""How events come to the concerns of a protocol that has a log and a leader. Shared by MultiPaxos and Raft.

The two differ in what their messages and timers mean. What else may happen to a replica is dealt with here, and so is
what it answers where it does not lead, or its epoch is over.
"""

from __future__ import annotations

import typing
from abc import abstractmethod
from collections.abc import Collection, Iterable, Sequence
from typing import Any

from replica.consensus.interface import (
    Admitted,
    Command,
    Effects,
    Event,
    Frontier,
    Message,
    PeerReset,
    Persisted,
    Proposed,
    Protocol,
    ReadRequested,
    Reason,
    Received,
    Reconfigure,
    Reject,
    RejectRead,
    ReplicaId,
    SnapshotInstalled,
    SnapshotTaken,
    SnapshotUnavailable,
    Ticket,
    TimerFired,
    Yield,
)
from replica.consensus.slots.delivery import DeliveredLog
from replica.consensus.step import StepState


class Campaign(typing.Protocol):
    """How a replica becomes the leader."""

    def on_persisted(self, ticket: Ticket, /) -> None: ...
    def retry(self) -> None: ...


class Election(typing.Protocol):
    """Who should lead."""

    @property
    def hint(self) -> ReplicaId | None: ...
    def start(self) -> None: ...
    def on_yield(self, successor: ReplicaId | None, /) -> None: ...


class Replication(typing.Protocol):
    """What a leader has its followers keep."""

    def on_proposed(self, commands: Iterable[Command], /) -> None: ...
    def on_persisted(self, ticket: Ticket, /) -> None: ...
    def retransmit(self, peer: ReplicaId | None, /) -> None: ...


class Snapshots(typing.Protocol):
    """What snapshots do to the log."""

    def on_taken(self, frontier: Frontier, /) -> None: ...
    def on_installed(self, frontier: Frontier, mark: bytes, /) -> None: ...
    def on_unavailable(self) -> None: ...


class Reconfiguration(typing.Protocol):
    """The end of an epoch."""

    def on_reconfigure(self, event: Reconfigure, /, *, accepting: bool, hint: ReplicaId | None) -> None: ...


class LeaderBasedProtocol(Protocol):
    """One replica of such a protocol."""

    _state: StepState
    _log: DeliveredLog[Any]
    _campaign: Campaign
    _election: Election
    _replication: Replication
    _snapshots: Snapshots
    _reconfiguration: Reconfiguration

    def step(self, now: float, events: Sequence[Event]) -> Effects:
        """One turn."""
        core = self._state
        core.begin(now)
        for event in events:
            if self._log.sealed is not None:
                self._refuse(event)
            elif isinstance(event, Received):
                self._on_received(event.sender, event.message)
            elif isinstance(event, Proposed):
                self._on_proposed(event)
            elif isinstance(event, Persisted):
                core.durable = event.ticket
                self._campaign.on_persisted(event.ticket)
                self._replication.on_persisted(event.ticket)
            elif isinstance(event, ReadRequested):
                self._on_read(event)
            elif isinstance(event, TimerFired):
                self._on_timer(event.name)
            else:
                self._on_rare(event)
        return self._end_step()

    @property
    def spare(self) -> Collection[ReplicaId]:
        """The followers outside the last quorum of a leader that means to go on."""
        if not self.accepting or self._log.sealed is not None:
            return ()
        return set(self._state.others) - self._state.quorum

    @property
    @abstractmethod
    def accepting(self) -> bool:
        """Does this replica lead, and mean to go on?"""

    @abstractmethod
    def _on_received(self, sender: ReplicaId, message: Message) -> None: ...

    @abstractmethod
    def _on_read(self, event: ReadRequested) -> None: ...

    @abstractmethod
    def _on_timer(self, name: str) -> None: ...

    @abstractmethod
    def _end_step(self) -> Effects:
        """What follows from the events of a turn, once they are all in."""

    def _on_proposed(self, event: Proposed) -> None:
        if self.accepting:
            self._replication.on_proposed(event.commands)
            return
        hint = self._election.hint
        self._state.effects.rejections.extend(
            Reject(command, Reason.NOT_LEADER, True, hint) for command in event.commands
        )

    def _on_rare(self, event: Event) -> None:
        if isinstance(event, SnapshotTaken):
            self._snapshots.on_taken(event.frontier)
        elif isinstance(event, SnapshotInstalled):
            self._snapshots.on_installed(event.frontier, event.mark)
        elif isinstance(event, SnapshotUnavailable):
            self._snapshots.on_unavailable()
        elif isinstance(event, PeerReset):
            self._replication.retransmit(event.peer)
            self._campaign.retry()
        elif isinstance(event, Reconfigure):
            self._reconfiguration.on_reconfigure(event, accepting=self.accepting, hint=self._election.hint)
        elif isinstance(event, Yield):
            self._election.on_yield(event.successor)
        elif isinstance(event, Admitted):
            if not self._state.voting:
                self._state.voting = True
                self._election.start()
        else:
            raise TypeError(f"{type(event).__name__} is no event")

    def _refuse(self, event: Event) -> None:
        """The epoch is over: nothing is taken on any more."""
        effects = self._state.effects
        if isinstance(event, Proposed):
            effects.rejections.extend(Reject(command, Reason.SEALED, True) for command in event.commands)
        elif isinstance(event, ReadRequested | Reconfigure):
            effects.refused_reads.append(RejectRead(event.token, Reason.SEALED))
        elif isinstance(event, Persisted):
            self._state.durable = event.ticket

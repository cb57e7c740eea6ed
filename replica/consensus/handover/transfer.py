"""State handover between epochs: stops a replica's voting, merges a quorum's records and ends (seals) the epoch.

This is for protocols whose records are self-contained, such as a register with its stamp (ABD) or an object with its
accepted values (WPaxos). The protocol provides a `HandoverState`. The package docstring has the safety argument.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Final

from replica.consensus.interface import (
    NO_TICKET,
    Configuration,
    Discard,
    Frontier,
    Message,
    Put,
    Reconfigure,
    ReplicaId,
    Sealed,
    Ticket,
)
from replica.consensus.planting import plant
from replica.consensus.quorums import Quorums
from replica.consensus.step import StepState

from .agreement import TIMER, ConfigurationAgreement
from .messages import COMPLETE, MEMBERS, TABLE, Complete, CompleteRecord, subject_key

STALLED_INTERVALS: Final = 10
"""One more source is tried after each such number of intervals without a complete copy."""

PRECOPY_INTERVALS_MAX: Final = 300
"""The longest that a replica pre-copies, still serving clients, before it freezes."""

GOSSIP_INTERVALS: Final = 5
"""A serving replica broadcasts which members are complete this often, until all are."""


class HandoverState(ABC):
    """The state that a protocol hands over to the next epoch."""

    rehearses = False
    """True to pre-copy everything before the freeze, and only the changes after it."""

    @abstractmethod
    def freeze(self) -> bool:
        """Stop voting in this epoch. Return False, to be called again, while operations are still draining."""

    @abstractmethod
    def copy(self, source: ReplicaId, *, frozen: bool) -> None:
        """Request, or request again, the state of ``source``; with ``frozen``, its state after it froze."""

    @abstractmethod
    def copied(self, source: ReplicaId, *, frozen: bool) -> bool:
        """Return True if that copy has been written here in full."""

    @abstractmethod
    def frontier(self) -> Frontier:
        """Return the frontier of the applied state."""


class StateHandover:
    """One replica's part in the handover from an epoch to the next."""

    def __init__(
        self,
        turn: StepState,
        configuration: Configuration,
        estate: HandoverState,
        quorums_of: Callable[[Configuration], Quorums],
        *,
        pause_s: float,
        bugs: frozenset[str] = frozenset(),
    ) -> None:
        """``quorums_of`` raises `ConfigurationError` if invalid; ``pause_s`` is the retry interval."""
        self._state = turn
        self._configuration = configuration
        self._data = estate
        self._quorums_of = quorums_of
        self._quorums = quorums_of(configuration)
        self._pause_s = pause_s
        self._agreement = ConfigurationAgreement(turn, configuration, quorums_of, pause_s=pause_s)
        self.complete = True
        """True if this replica holds every write acknowledged before this epoch. If not, it must not vote."""
        self.frozen = False
        """True once this replica has permanently stopped voting in this epoch."""
        self.closing = False
        """True once the next configuration is decided."""
        self._ready: Ticket | None = None
        """The ticket of the completeness record for the target epoch: this one, or the next once it is closing."""
        self._known: set[ReplicaId] = set()
        """The members known to be complete for the target epoch."""
        self._heard_at: dict[ReplicaId, float] = {}
        """When each peer last sent a handover message. Recently active peers are tried first."""
        self._intervals = 0
        """Intervals since this epoch began or started closing."""
        self._timer_at: float | None = None
        self.active = False
        """True while there is work to do. Otherwise steps can skip the handover."""

        plant(self, bugs, __package__)

    def start(self) -> None:
        """Resume from stable storage. Raises `CorruptRecord`."""
        state, epoch = self._state, self._state.epoch
        self._agreement.restore()
        # The first epoch has no predecessor to copy from.
        self.complete = epoch == 1 or self._is_recorded_complete(epoch)
        if self.complete:
            self._known.add(state.replica)
        if state.stable.get(TABLE, subject_key(epoch - 1, MEMBERS)) is not None:
            state.writes.append(Discard(TABLE, b"", subject_key(epoch, 0)))
        self._close_if_decided()
        if self.closing:
            # A peer may have copied from this replica before it stopped, so it must stay frozen.
            self.frozen = True
            self._data.freeze()
            self._ready = NO_TICKET if self._is_recorded_complete(epoch + 1) else None
        elif epoch > 1:
            self._broadcast_complete()
        self._schedule()

    def _is_recorded_complete(self, epoch: int) -> bool:
        return self._state.stable.get(TABLE, subject_key(epoch, COMPLETE)) is not None

    @property
    def overdue(self) -> bool:
        """True if closing has taken so long that a member that it waits for must be gone."""
        return self.closing and self._intervals >= 2 * PRECOPY_INTERVALS_MAX

    @property
    def serves(self) -> bool:
        """True if the handover allows this replica to take part in the epoch."""
        return self.complete and not self.frozen

    def may_tell(self, *, frozen: bool) -> bool:
        """Return True if a peer may copy this replica's state."""
        return self.complete and (self.frozen or not frozen)

    # ----------------------------------------------------------------------------------------------------------- events

    def on_reconfigure(self, event: Reconfigure) -> None:
        """Handle a reconfiguration request."""
        self._agreement.on_reconfigure(event)
        self._schedule()

    def on_message(self, sender: ReplicaId, message: Message) -> None:
        """Handle one of this package's messages."""
        self._heard_at[sender] = self._state.now
        if isinstance(message, Complete):
            self._on_complete(sender, message)
        else:
            self._agreement.hear(sender, message)
            self._close_if_decided()
        self._schedule()

    def on_timer(self) -> None:
        """Retransmit, once per interval."""
        self._timer_at = None
        self._intervals += 1
        self._agreement.repeat()
        if not self.serves or self.closing or (self._state.epoch > 1 and self._intervals % GOSSIP_INTERVALS == 0):
            self._broadcast_complete()
        self._copy()

    def _on_complete(self, sender: ReplicaId, message: Complete) -> None:
        state = self._state
        if message.epoch != state.epoch + self.closing:
            return
        self._known.update(message.replicas)
        if state.replica not in message.replicas and state.replica in self._known:
            state.send(sender, Complete(message.epoch, tuple(sorted(self._known))), state.written)

    def _broadcast_complete(self) -> None:
        state = self._state
        state.broadcast(Complete(state.epoch + self.closing, tuple(sorted(self._known))), state.written)

    # ---------------------------------------------------------------------------------------------------------- closing

    def _close_if_decided(self) -> None:
        if not self.closing and self._agreement.successor is not None:
            self.closing = True
            self._ready = None
            self._known = set()
            self._intervals = 0
            if self._data.rehearses:
                self._copy()

    def settle(self) -> None:
        """Advance the handover at the end of a step. Call while `active`."""
        state = self._state
        self._agreement.settle()
        self._close_if_decided()
        if self.closing and not self.frozen and self._is_precopied():
            self.frozen = self._data.freeze()
            if self.frozen:
                self._copy()
        if self.closing and not self.complete and self._has_joined():
            # The epoch is closing before this replica could join it. It now has the earlier state, which peers may
            # copy.
            state.writes.append(Put(TABLE, subject_key(state.epoch, COMPLETE), CompleteRecord()))
            self.complete = True
        if self._ready is None and self._is_complete_for_target():
            state.writes.append(Put(TABLE, subject_key(state.epoch + self.closing, COMPLETE), CompleteRecord()))
            self._ready = state.written
        if self._ready is not None and self._ready <= state.durable and state.replica not in self._known:
            self._known.add(state.replica)
            self.complete = self.complete or not self.closing
            self._broadcast_complete()
        if self.frozen and self._may_leave():
            assert self._agreement.successor is not None
            self._broadcast_complete()
            state.effects.sealed = Sealed(self._data.frontier(), self._agreement.successor)
        self._schedule()

    def _sources(self) -> list[ReplicaId]:
        """Return the peers to copy from: as few as suffice, and one more for each stalled period."""
        state = self._state
        heard_at = self._heard_at
        others = sorted(state.others, key=lambda each: (-heard_at.get(each, -1.0), each < state.replica, each))
        extra = self._intervals // STALLED_INTERVALS
        if self.closing:
            own = {state.replica} if self.complete else set()
            count = next((n for n in range(len(others)) if self._quorums.phase1(own | set(others[:n]))), len(others))
            return others[: count + extra]
        known = [replica for replica in others if replica in self._known]
        return known[: 1 + extra]

    def _copy(self) -> None:
        if self._ready is None and (self.closing or not self.complete):
            for source in self._sources():
                self._request_copy(source, frozen=self.frozen)

    def _request_copy(self, source: ReplicaId, *, frozen: bool) -> None:
        if not self._data.copied(source, frozen=frozen):
            self._data.copy(source, frozen=frozen)

    def _is_precopied(self) -> bool:
        """Return True once any quorum is pre-copied. Waiting for further sources could block for ever."""
        return (
            not self._data.rehearses
            or self._intervals >= PRECOPY_INTERVALS_MAX
            or self._quorums.phase1(self._copied_from(frozen=False))
        )

    def _copied_from(self, *, frozen: bool) -> set[ReplicaId]:
        """Return the members whose state is here in full, including this replica if it is complete."""
        held = {other for other in self._state.others if self._data.copied(other, frozen=frozen)}
        return held | {self._state.replica} if self.complete else held

    def _has_joined(self) -> bool:
        """Return True if the state of one complete member has been copied in full."""
        copied = self._data.copied
        return any(copied(other, frozen=False) or copied(other, frozen=True) for other in self._state.others)

    def _is_complete_for_target(self) -> bool:
        """Return True if this replica is complete for the target epoch."""
        if not self.closing:
            return not self.complete and self._has_joined()
        return self.frozen and self._has_copied_quorum()

    def _has_copied_quorum(self) -> bool:
        return self._quorums.phase1(self._copied_from(frozen=True))

    def _may_leave(self) -> bool:
        """Return True if enough of the remaining members are complete."""
        assert self._agreement.successor is not None
        staying = self._agreement.staying
        known = self._known & staying
        return bool(known) and (
            known == staying or self._quorums.phase2(known) or self._quorums_of(self._agreement.successor).phase2(known)
        )

    def _schedule(self) -> None:
        """Update `active`, and set the timer if there is work to do."""
        state = self._state
        waits = state.epoch > 1 and not self._known.issuperset(self._configuration.replicas)
        self.active = self.closing or not self.complete or self._agreement.proposing or waits
        if self.active and self._timer_at is None:
            self._timer_at = state.now + self._pause_s
            state.timer(TIMER, self._timer_at)

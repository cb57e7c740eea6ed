"""The EPaxos replica: dispatches events to its components and advances them at the end of each step."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Any, Final

from replica.consensus.handover import TIMER as HANDOVER_TIMER
from replica.consensus.handover.messages import MESSAGES as HANDOVER_MESSAGES
from replica.consensus.interface import (
    Admitted,
    Context,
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
    RejectRequest,
    ReplicaId,
    SnapshotInstalled,
    SnapshotTaken,
    SnapshotUnavailable,
    Status,
    TimerFired,
    Yield,
)
from replica.consensus.planting import plant

from . import messages
from .acceptor import Acceptor
from .catchup import CatchUp
from .epoch_end import EpochEnd
from .execution import DELIVER_TIMER, Execution
from .instances import Instances
from .options import EPaxosOptions, quorums_of
from .recovery import Recovery
from .rounds import Rounds
from .state import TICK_TIMER, EPaxosState

_PASSIVE_MESSAGES: Final = (messages.PreAccepted, messages.Accepted, messages.Commit, messages.Progress)
"""The messages that expect no reply."""


class EPaxos(Protocol):
    """One EPaxos replica. The package docstring describes the protocol."""

    def __init__(self, context: Context, options: EPaxosOptions, *, bugs: frozenset[str] = frozenset()) -> None:
        """``bugs`` is for tests only (see `planted`)."""
        self._context = context
        self._state = state = EPaxosState(context, options, quorums_of(context.configuration, options))
        self._instances = instances = Instances(state)
        self._execution = Execution(state, instances)
        self._rounds = Rounds(state, instances, self._execution)
        self._catchup = CatchUp(state, instances, self._rounds, self._execution)
        self._acceptor = Acceptor(state, instances, self._rounds, self._catchup)
        self._recovery = Recovery(state, instances, self._rounds, self._execution)
        self._epoch_end = EpochEnd(state, context, instances, self._rounds, self._recovery)
        plant(self, bugs, __package__)
        self._handlers: dict[type[Message], Callable[[ReplicaId, Any], None]] = {
            messages.PreAccept: self._acceptor.on_preaccept,
            messages.PreAccepted: self._rounds.on_preaccepted,
            messages.Accept: self._acceptor.on_accept,
            messages.Accepted: self._rounds.on_accepted,
            messages.Commit: self._acceptor.on_commit,
            messages.Recover: self._acceptor.on_recover,
            messages.RecoverReply: self._recovery.on_recover_reply,
            messages.Validate: self._acceptor.on_validate,
            messages.ValidateReply: self._recovery.on_validate_reply,
            messages.PartialValidateReply: self._recovery.on_validate_reply,
            messages.Waiting: lambda _, message: self._recovery.on_waiting(message),
            messages.Nack: self._on_nack,
            messages.Progress: self._on_progress,
            messages.Fetch: self._catchup.on_fetch,
            messages.FetchReply: self._catchup.on_fetch_reply,
            **dict.fromkeys(HANDOVER_MESSAGES, self._epoch_end.on_message),
        }

    def start(self, now: float) -> Effects:
        """Rebuild from stable storage. Raises `CorruptRecord`: a replica that cannot read its votes must stop."""
        state, context = self._state, self._context
        state.begin(now)
        state.record_heard(*state.others)
        self._instances.restore(context.applied, context.snapshot, context.snapshot_mark)
        self._rounds.numbering.restore()
        self._execution.restart()
        self._catchup.start()
        self._epoch_end.start()
        self._rounds.resume()
        state.timer(TICK_TIMER, now + state.options.progress_s)
        return self._finish_step()

    def step(self, now: float, events: Sequence[Event]) -> Effects:
        state = self._state
        state.begin(now)
        for event in events:
            if isinstance(event, Received):
                state.record_heard(event.sender)
                if not isinstance(event.message, _PASSIVE_MESSAGES):
                    state.asked_at[event.sender] = now
                self._recovery.heard_from(event.sender)
                self._handlers[type(event.message)](event.sender, event.message)
            elif isinstance(event, Proposed):
                self._on_proposed(event)
            elif isinstance(event, Persisted):
                state.durable = event.ticket
            elif isinstance(event, TimerFired):
                self._on_timer(event.name)
            else:
                self._on_other_event(event)
        return self._finish_step()

    def _finish_step(self) -> Effects:
        """Advance the components after a step's events, first handling this replica's durable messages to itself."""
        state = self._state
        while (message := state.pop_own_message()) is not None:
            self._handlers[type(message)](state.replica, message)
        self._recovery.advance()
        if self._epoch_end.active:
            self._epoch_end.advance()
        self._execution.advance()
        self._rounds.advance()
        if state.closing:
            self._epoch_end.screen()
            self._epoch_end.seal()
        return state.finish()

    # --------------------------------------------------------------------------------------------------------- events

    def _on_proposed(self, event: Proposed) -> None:
        state = self._state
        if state.voting:
            self._rounds.on_proposed(event.commands)
        else:
            state.effects.rejections.extend(Reject(command, Reason.NOT_LEADER, True) for command in event.commands)

    def _on_progress(self, sender: ReplicaId, message: messages.Progress) -> None:
        self._catchup.on_progress(sender, message)
        self._epoch_end.on_progress(sender, message)

    def _on_nack(self, _: ReplicaId, message: messages.Nack) -> None:
        self._rounds.on_nack(message)
        self._recovery.on_nack(message)

    def _on_timer(self, name: str) -> None:
        state = self._state
        if name == TICK_TIMER:
            state.timer(TICK_TIMER, state.now + state.options.progress_s)
            self._rounds.tick()
            self._recovery.tick()
            self._catchup.tick()
        elif name == HANDOVER_TIMER:
            self._epoch_end.on_timer()
        else:
            assert name == DELIVER_TIMER, f"unknown timer {name!r}"  # every step delivers

    def _on_other_event(self, event: Event) -> None:
        state = self._state
        if isinstance(event, SnapshotTaken):
            self._catchup.on_taken(event.frontier)
        elif isinstance(event, SnapshotInstalled):
            self._catchup.on_installed(event.frontier, event.mark)
        elif isinstance(event, SnapshotUnavailable):
            self._catchup.on_unavailable()
        elif isinstance(event, PeerReset):
            self._rounds.on_reset(event.peer)
        elif isinstance(event, Admitted):
            state.voting = True
            self._rounds.resume()
        elif isinstance(event, Reconfigure):
            self._epoch_end.on_reconfigure(event)
        elif isinstance(event, ReadRequested):
            state.effects.refused_reads.append(RejectRequest(event.token, Reason.UNSUPPORTED))
        elif not isinstance(event, Yield):  # there is no leadership to give up
            raise TypeError(f"{type(event).__name__} is not an event")

    # --------------------------------------------------------------------------------------------------------- queries

    def status(self) -> Status:
        state, instances = self._state, self._instances
        return Status(
            role="proposer" if state.voting else "learner",
            leader=None,
            ballot=str(state.first_ballot),
            decided=instances.frontier([space.decided for space in instances.spaces]),
            delivered=instances.frontier(instances.executed),
            accepting=state.voting and not state.closing and not self._rounds.intake.full,
            queued=self._rounds.intake.operations,
            in_flight=self._rounds.in_flight,
            counters=dict(state.counters),
        )

    @property
    def spare(self) -> Collection[ReplicaId]:
        """The peers outside the last fast quorum, except those with clients, which wait for votes and decisions."""
        if self._epoch_end.active or self._recovery.attempts:
            return ()
        return [peer for peer in self._state.idle_peers() if peer not in self._state.quorum]

    def can_wait(self, message: Message) -> bool:
        """Return True for late replies, and for a decision, which then shares its sync with the next vote.

        Peers wait for this replica to learn a decision only while it is recovering an instance.
        """
        if self._epoch_end.active or self._recovery.attempts or self._rounds.in_flight:
            return False
        return isinstance(message, messages.PreAccepted | messages.Commit)

    def snapshot_mark(self, frontier: Frontier) -> bytes:
        """Return the keys of the executed instances (see `history`)."""
        state, instances = self._state, self._instances
        closing = state.epoch if state.closing else 0
        return instances.history.mark(
            instances.numbers(frontier), instances.executed, instances.decided_traces(), closing
        )

    def check(self) -> None:
        self._instances.check()
        self._execution.check()
        self._rounds.check()
        self._recovery.check()

"""The protocol object: hands events to the concerns, and settles them at the end of each turn."""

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
    RejectRead,
    ReplicaId,
    SnapshotInstalled,
    SnapshotTaken,
    SnapshotUnavailable,
    Status,
    TimerFired,
    Yield,
)

from .acceptor import Acceptor
from .catchup import CatchUp
from .epoch_end import EpochEnd
from .execution import DELIVER_TIMER, Execution
from .instances import Instances
from .messages import (
    Accept,
    Accepted,
    Commit,
    Fetch,
    FetchReply,
    Nack,
    PartialValidateReply,
    PreAccept,
    PreAccepted,
    Progress,
    Recover,
    RecoverReply,
    Validate,
    ValidateReply,
    Waiting,
)
from .options import EPaxosOptions, quorums_of
from .recovery import Recovery
from .rounds import Rounds
from .state import TICK_TIMER, EPaxosState

_PASSIVE_MESSAGES: Final = (PreAccepted, Accepted, Commit, Progress)
"""What a replica says without wanting an answer."""


class EPaxos(Protocol):
    """One replica of EPaxos; the package's docstring tells the theory."""

    def __init__(self, context: Context, options: EPaxosOptions, *, bugs: frozenset[str] = frozenset()) -> None:
        """``bugs`` plants known mistakes for tests (see `planted`); no option reaches it."""
        self._context = context
        self._core = core = EPaxosState(context, options, quorums_of(context.configuration, options), bugs)
        self._instances = instances = Instances(core)
        self._execution = Execution(core, instances)
        self._rounds = Rounds(core, instances, self._execution)
        self._catchups = CatchUp(core, instances, self._rounds, self._execution)
        self._acceptor = Acceptor(core, instances, self._rounds, self._catchups)
        self._recovery = Recovery(core, instances, self._rounds, self._execution)
        self._ending = EpochEnd(core, context, instances, self._rounds, self._recovery)
        self._handlers: dict[type[Message], Callable[[ReplicaId, Any], None]] = {
            PreAccept: self._acceptor.on_preaccept,
            PreAccepted: self._rounds.on_preaccepted,
            Accept: self._acceptor.on_accept,
            Accepted: self._rounds.on_accepted,
            Commit: self._acceptor.on_commit,
            Recover: self._acceptor.on_recover,
            RecoverReply: self._recovery.on_recovered,
            Validate: self._acceptor.on_validate,
            ValidateReply: self._recovery.on_validated,
            PartialValidateReply: self._recovery.on_validated,
            Waiting: lambda _, message: self._recovery.on_waiting(message),
            Nack: self._on_refused,
            Progress: self._on_progress,
            Fetch: self._catchups.on_fetch,
            FetchReply: self._catchups.on_fetched,
            **dict.fromkeys(HANDOVER_MESSAGES, self._ending.on_message),
        }

    def start(self, now: float) -> Effects:
        """Rebuild from stable storage. Raises `CorruptRecord`: a replica that can't tell its votes must not go on."""
        core, context = self._core, self._context
        core.begin(now)
        core.hears(*core.others)
        self._instances.restore(context.applied, context.snapshot, context.snapshot_mark)
        self._rounds.numbering.restore()
        self._execution.restart()
        self._catchups.start()
        self._ending.start()
        self._rounds.resume()
        core.timer(TICK_TIMER, now + core.options.progress_s)
        return self._settle()

    def step(self, now: float, events: Sequence[Event]) -> Effects:
        """One turn."""
        core = self._core
        core.begin(now)
        for event in events:
            if isinstance(event, Received):
                core.hears(event.sender)
                if not isinstance(event.message, _PASSIVE_MESSAGES):
                    core.asked_at[event.sender] = now
                self._recovery.heard_from(event.sender)
                self._handlers[type(event.message)](event.sender, event.message)
            elif isinstance(event, Proposed):
                self._on_proposed(event)
            elif isinstance(event, Persisted):
                core.durable = event.ticket
            elif isinstance(event, TimerFired):
                self._on_timer(event.name)
            else:
                self._on_rare(event)
        return self._settle()

    def _settle(self) -> Effects:
        """What follows from the events of a turn, once they are all in. What this replica has said to itself and may
        hear by now comes first: its own votes count like those of others."""
        core = self._core
        while (message := core.heard()) is not None:
            self._handlers[type(message)](core.replica, message)
        self._recovery.settle()
        if self._ending.active:
            self._ending.settle()
        self._execution.settle()
        self._rounds.settle()
        if core.closing:
            self._ending.screen()
            self._ending.seal()
        return core.finish()

    # --------------------------------------------------------------------------------------------------------- events

    def _on_proposed(self, event: Proposed) -> None:
        core = self._core
        if core.voting:
            self._rounds.on_proposed(event.commands)
        else:
            core.effects.rejections.extend(Reject(command, Reason.NOT_LEADER, True) for command in event.commands)

    def _on_progress(self, sender: ReplicaId, message: Progress) -> None:
        self._catchups.on_progress(sender, message)
        self._ending.on_progress(sender, message)

    def _on_refused(self, _: ReplicaId, message: Nack) -> None:
        self._rounds.on_refused(message)
        self._recovery.on_refused(message)

    def _on_timer(self, name: str) -> None:
        core = self._core
        if name == TICK_TIMER:
            core.timer(TICK_TIMER, core.now + core.options.progress_s)
            self._rounds.tick()
            self._recovery.tick()
            self._catchups.tick()
        elif name == HANDOVER_TIMER:
            self._ending.on_timer()
        else:
            assert name == DELIVER_TIMER, f"a timer {name!r} that nobody set"  # the turn itself delivers

    def _on_rare(self, event: Event) -> None:
        core = self._core
        if isinstance(event, SnapshotTaken):
            self._catchups.on_taken(event.frontier)
        elif isinstance(event, SnapshotInstalled):
            self._catchups.on_installed(event.frontier, event.mark)
        elif isinstance(event, SnapshotUnavailable):
            self._catchups.on_unavailable()
        elif isinstance(event, PeerReset):
            self._rounds.on_reset(event.peer)
        elif isinstance(event, Admitted):
            core.voting = True
            self._rounds.resume()
        elif isinstance(event, Reconfigure):
            self._ending.on_reconfigure(event)
        elif isinstance(event, ReadRequested):
            core.effects.refused_reads.append(RejectRead(event.token, Reason.UNSUPPORTED))
        elif not isinstance(event, Yield):  # there is no leadership to give up
            raise TypeError(f"{type(event).__name__} is no event")

    # --------------------------------------------------------------------------------------------------------- queries

    def status(self) -> Status:
        """The replica's own view."""
        core, instances = self._core, self._instances
        return Status(
            role="proposer" if core.voting else "learner",
            leader=None,
            ballot=str(core.first_ballot),
            decided=instances.frontier([space.decided for space in instances.spaces]),
            delivered=instances.frontier(instances.executed),
            accepting=core.voting and not core.closing and not self._rounds.intake.full,
            queued=self._rounds.intake.operations,
            in_flight=self._rounds.in_flight,
            counters=dict(core.counters),
        )

    @property
    def spare(self) -> Collection[ReplicaId]:
        """Those outside the last fast quorum, unless they have clients: these wait for votes and decisions."""
        if self._ending.active or self._recovery.attempts:
            return ()
        return [peer for peer in self._core.resting() if peer not in self._core.quorum]

    def can_wait(self, message: Message) -> bool:
        """Answers that come when the round is over; and a decision, which then shares its sync with the next vote.

        Nothing that others wait for hangs on what this replica knows to be decided, unless it recovers.
        """
        if self._ending.active or self._recovery.attempts or self._rounds.in_flight:
            return False
        return isinstance(message, PreAccepted | Commit)

    def snapshot_mark(self, frontier: Frontier) -> bytes:
        """What was executed, by key: see `history`."""
        core, instances = self._core, self._instances
        closing = core.epoch if core.closing else 0
        return instances.history.mark(
            instances.numbers(frontier), instances.executed, instances.decided_traces(), closing
        )

    def check(self) -> None:
        """Assert the invariants of this replica."""
        self._instances.check()
        self._execution.check()
        self._rounds.check()
        self._recovery.check()

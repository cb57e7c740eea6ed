"""The WPaxos replica: dispatches events to its components and advances them at the end of each step."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Any, Final

from replica.consensus.handover import TIMER as HANDOVER_TIMER
from replica.consensus.handover.messages import MESSAGES as HANDOVER_MESSAGES
from replica.consensus.interface import (
    Admitted,
    Configuration,
    Context,
    Deliver,
    Effects,
    Event,
    Message,
    PeerReset,
    Persisted,
    Proposed,
    Protocol,
    ReadRequested,
    Reason,
    Received,
    Reconfigure,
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
from replica.consensus.quorums import Quorums

from . import messages
from .acceptor import Acceptor
from .bundles import Bundles
from .catchup import CatchUp
from .compaction import DISCARD_TIMER, LogCompactor
from .failure_detector import FailureDetector
from .handover import ObjectHandover
from .log import DELIVER_TIMER, Logs, ObjectLog
from .options import WPaxosOptions, parse_quorums, quorums_of, zones_of
from .replication import Replication
from .state import TICK_TIMER, WPaxosState
from .stealing import ObjectStealer

_PASSIVE_MESSAGES: Final = (
    messages.Accepted,
    messages.Promised,
    messages.Heartbeat,
    messages.Compare,
    messages.Changes,
)
"""The messages that a replica sends even when it has no clients."""

_BUNDLE_SAFE_MESSAGES: Final = (
    messages.Accept,
    messages.Accepted,
    messages.Decided,
    messages.Heartbeat,
    messages.Compare,
    messages.Changes,
)
"""Messages whose handlers deal with bundles themselves, or only read delivered positions."""


class WPaxos(Protocol):
    """One WPaxos replica. The package docstring describes the protocol."""

    def __init__(
        self,
        context: Context,
        options: WPaxosOptions,
        *,
        successors: Callable[[Configuration], Quorums] = parse_quorums,
        bugs: frozenset[str] = frozenset(),
    ) -> None:
        """``successors`` returns the quorums of a proposed configuration. ``bugs`` is for tests only."""
        assert context.objects is not None, "a protocol that orders by object needs context.objects"
        configuration = context.configuration
        quorums = quorums_of(configuration, options)
        self._context = context
        self._state = state = WPaxosState(context, options, quorums, zones_of(configuration, options))
        self._detector = FailureDetector(state)
        self._logs = logs = Logs(state)
        self._compactor = LogCompactor(state, logs)
        self._catchup = CatchUp(state, logs, self._detector, context.objects)
        self._replication = Replication(state, logs, self._detector)
        self._stealer = ObjectStealer(state, logs, self._detector, self._replication, self._catchup)
        self._acceptor = Acceptor(state, logs, self._replication, self._stealer)
        self._bundles = Bundles(
            state,
            logs,
            self._detector,
            self._replication,
            self._stealer,
            on_delivered=lambda deliveries: self._delivered(deliveries, bundled=True),
        )
        self._object_handover = ObjectHandover(
            state,
            logs,
            self._replication,
            self._stealer,
            self._catchup,
            configuration=configuration,
            quorums_of=successors,
        )
        self._handover = self._object_handover.handover
        plant(self, bugs, __package__, "replica.consensus.handover")
        logs.on_delivered = self._delivered
        logs.before_install = self._replaced
        self._handlers: dict[type[Message], Callable[[ReplicaId, Any], None]] = {
            messages.Prepare: self._acceptor.on_prepare,
            messages.Promised: self._stealer.on_promised,
            messages.Accept: self._on_accept,
            messages.Accepted: self._on_accepted,
            messages.Nack: self._acceptor.on_higher_ballots,
            messages.Redirect: self._acceptor.on_higher_ballots,
            messages.Decided: self._on_decided,
            messages.Forward: self._stealer.on_forward,
            messages.Relay: self._stealer.on_relay,
            messages.Offer: self._stealer.on_offer,
            messages.Heartbeat: self._on_heartbeat,
            messages.Compare: self._catchup.on_compare,
            messages.Changes: self._catchup.on_changes,
            messages.Fetch: self._catchup.on_fetch,
            messages.FetchReply: self._catchup.on_fetch_reply,
            messages.ListAccepted: self._object_handover.on_list_accepted,
            messages.AcceptedList: self._object_handover.on_accepted_list,
            **dict.fromkeys(HANDOVER_MESSAGES, self._handover.on_message),
        }

    def start(self, now: float) -> Effects:
        """Rebuild from stable storage. Raises `CorruptRecord`: a replica that cannot read its votes must stop."""
        state = self._state
        state.begin(now)
        self._detector.start()
        self._logs.restore(self._context)
        self._catchup.start()
        state.timer(TICK_TIMER, now + state.options.heartbeat_s)
        self._handover.start()
        return self._finish_step()

    def step(self, now: float, events: Sequence[Event]) -> Effects:
        """Handle events and return their effects."""
        state = self._state
        state.begin(now)
        for event in events:
            if isinstance(event, Received):
                self._detector.heard(event.sender, asking=not isinstance(event.message, _PASSIVE_MESSAGES))
                if not isinstance(event.message, _BUNDLE_SAFE_MESSAGES):
                    self._bundles.unpack()
                self._handlers[type(event.message)](event.sender, event.message)
            elif isinstance(event, Proposed):
                if not self._bundles.propose(event.commands):
                    self._bundles.unpack()
                    self._stealer.on_proposed(event.commands)
            elif isinstance(event, Persisted):
                state.durable = event.ticket
                self._stealer.persisted()
            elif isinstance(event, TimerFired):
                self._on_timer(event.name)
            else:
                self._bundles.unpack()
                self._on_other_event(event)
        return self._finish_step()

    def _finish_step(self) -> Effects:
        """Advance the components after a step's events. Images come first, since they replace older entries."""
        if self._logs.awaits_images or self._stealer.has_work or self._handover.active:
            self._bundles.unpack()
            self._logs.install()
            self._stealer.advance()
        self._replication.advance()
        self._logs.deliver()
        if not self._bundles.deliver():
            self._replication.advance()
            self._logs.deliver()
        if self._handover.active:
            self._handover.settle()
            self._catchup.urgent &= not self._handover.serves
        self._state.serving = self._state.voting and self._handover.serves
        return self._state.finish()

    # --------------------------------------------------------------------------------------------------------- events

    def _on_accept(self, sender: ReplicaId, message: messages.Accept) -> None:
        if not self._bundles.vote(sender, message):
            self._bundles.unpack()
            self._acceptor.on_accept(sender, message)

    def _on_accepted(self, sender: ReplicaId, message: messages.Accepted) -> None:
        if not self._bundles.count(sender, message) and not self._replication.idle:
            self._replication.on_accepted(sender, message)

    def _on_decided(self, sender: ReplicaId, message: messages.Decided) -> None:
        if not self._bundles.decide(message):
            self._acceptor.on_decided(sender, message)

    def _delivered(self, deliveries: list[Deliver], *, bundled: bool = False) -> None:
        if not (bundled and self._replication.idle):
            self._replication.delivered(deliveries)
        self._stealer.delivered(deliveries)
        self._catchup.changed([deliver.object for deliver in deliveries])

    def _replaced(self, log: ObjectLog, position: int) -> None:
        """Prepare for an image that replaces the entries up to ``position``.

        If this replica owns the object and has not decided that far, another has, perhaps at a higher ballot. It must
        then announce no more decisions at its own ballot, because peers may have accepted other values at it.
        """
        if position > log.decided and log.name in self._replication.ownerships:
            self._replication.deposed(log)
        self._replication.replaced(log, position)
        self._stealer.reroute(log.name)  # the image has no results for the commands that it covers

    def _on_heartbeat(self, sender: ReplicaId, message: messages.Heartbeat) -> None:
        self._detector.on_heartbeat(sender, message)
        self._catchup.on_heartbeat(sender, message)

    def _on_timer(self, name: str) -> None:
        state = self._state
        if name == HANDOVER_TIMER or (name == TICK_TIMER and not self._is_idle):
            self._bundles.unpack()
        if name == TICK_TIMER:
            state.timer(TICK_TIMER, state.now + state.options.heartbeat_s)
            self._stealer.tick()
            self._replication.tick()
            self._catchup.tick()
            self._logs.mark_idle()
            self._compactor.tick()
        elif name == DISCARD_TIMER:
            self._compactor.tick()
        elif name == HANDOVER_TIMER:
            self._handover.on_timer()
        else:
            assert name == DELIVER_TIMER, f"unknown timer {name!r}"  # every step delivers

    @property
    def _is_idle(self) -> bool:
        """True if a tick has nothing to claim or retransmit."""
        if self._logs.unfinished or self._stealer.pending or self._stealer.campaigns:
            return False
        return not self._bundles.older_than(self._state.now - self._state.options.heartbeat_s)

    def _on_other_event(self, event: Event) -> None:
        state = self._state
        if isinstance(event, SnapshotTaken):
            if isinstance(event.frontier, dict):
                self._compactor.covered(event.frontier)
        elif isinstance(event, SnapshotInstalled):
            self._compactor.forget()
            self._logs.reset_to(event.frontier if isinstance(event.frontier, dict) else {})
        elif isinstance(event, PeerReset):
            self._replication.reset(event.peer)
        elif isinstance(event, Admitted):
            state.voting = True
            state.serving = self._handover.serves
        elif isinstance(event, Reconfigure):
            self._handover.on_reconfigure(event)
        elif isinstance(event, ReadRequested):
            state.effects.refused_reads.append(RejectRequest(event.token, Reason.UNSUPPORTED))
        elif not isinstance(event, Yield | SnapshotUnavailable):  # no global leader, and no snapshot requests
            raise TypeError(f"{type(event).__name__} is not an event")

    # --------------------------------------------------------------------------------------------------------- queries

    def status(self) -> Status:
        """Return this replica's status."""
        state, logs = self._state, self._logs
        owned = len(self._replication.ownerships)
        queued = self._stealer.operations + self._bundles.operations
        return Status(
            role=("owner" if owned else "voter") if state.serving else "learner",
            leader=None,
            ballot="",
            decided=logs.decided,
            delivered=logs.delivered,
            accepting=state.serving and queued < state.options.queue_max and not self._detector.cut_off(),
            queued=queued,
            in_flight=self._replication.in_flight(self._bundles.names),
            counters=dict(state.counters),
        )

    @property
    def patient(self) -> bool:
        """True if `Persisted` can be deferred, because this replica's own votes cannot decide anything yet."""
        waits = self._stealer.campaigns or self._logs.awaits_images or self._handover.active
        return not waits and self._replication.needs_others and self._bundles.needs_others

    @property
    def spare(self) -> Collection[ReplicaId]:
        """The peers outside the last deciding quorum, except those with clients, which wait for decisions."""
        if self._stealer.campaigns or self._handover.active:
            return ()
        return [peer for peer in self._detector.idle_peers() if peer not in self._state.quorum]

    def can_wait(self, message: Message) -> bool:
        """Return True for surplus votes and for decisions, while no command or claim is pending here."""
        if self._stealer.pending or self._bundles.own or self._stealer.campaigns or self._handover.active:
            return False
        return isinstance(message, messages.Accepted | messages.Decided) and self._replication.idle

    def owner_of(self, name: str) -> ReplicaId | None:
        """Return an object's owner as far as this replica knows, or None if it is unclaimed."""
        log = self._logs.by_name.get(name)
        return log.promised.replica or None if log is not None else None

    def check(self) -> None:
        """Assert the invariants of this replica."""
        self._logs.check()
        self._replication.check()
        self._stealer.check()
        self._catchup.check()
        self._bundles.check()

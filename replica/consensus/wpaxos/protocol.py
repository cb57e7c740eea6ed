"""The protocol object: hands events to the concerns, and settles them at the end of each turn."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from collections.abc import Set as AbstractSet
from typing import Any, Final

from replica.consensus.handover import TIMER as HANDOVER_TIMER
from replica.consensus.handover import StateHandover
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
    RejectRead,
    ReplicaId,
    SnapshotInstalled,
    SnapshotTaken,
    SnapshotUnavailable,
    Status,
    TimerFired,
    Yield,
)
from replica.consensus.quorums import Quorums

from .acceptor import Acceptor
from .bundles import Bundles
from .catchup import CatchUp
from .compaction import DISCARD_TIMER, LogCompactor
from .failure_detector import FailureDetector
from .handover import ObjectHandover
from .log import DELIVER_TIMER, Logs, ObjectLog
from .messages import (
    Accept,
    Accepted,
    AcceptedList,
    Changes,
    Compare,
    Decided,
    Fetch,
    FetchReply,
    Forward,
    Heartbeat,
    ListAccepted,
    Nack,
    Offer,
    Prepare,
    Promised,
    Redirect,
    Relay,
)
from .options import WPaxosOptions, parse_quorums, quorums_of, zones_of
from .replication import Replication
from .state import TICK_TIMER, WPaxosState
from .stealing import ObjectStealer

_PASSIVE_MESSAGES: Final = (Accepted, Promised, Heartbeat, Compare, Changes)
"""All that a replica says while no client asks it for anything."""

_BUNDLE_SAFE_MESSAGES: Final = (Accept, Accepted, Decided, Heartbeat, Compare, Changes)
"""Messages whose handlers see to bundles themselves, or look at no more than how far objects are delivered."""


class WPaxos(Protocol):
    """One replica of WPaxos; the package's docstring tells the theory."""

    def __init__(
        self,
        context: Context,
        options: WPaxosOptions,
        *,
        successors: Callable[[Configuration], Quorums] = parse_quorums,
        bugs: frozenset[str] = frozenset(),
    ) -> None:
        """``successors`` are the quorums of a configuration that may follow. ``bugs`` plants known mistakes for tests
        (see `planted`); no option reaches it.
        """
        assert context.objects is not None, "a driver gives protocols that order by object a view of the state"
        configuration = context.configuration
        quorums = quorums_of(configuration, options)
        if "quorums that do not intersect" in bugs:
            quorums = _Careless(quorums)
        self._context = context
        self._core = core = WPaxosState(context, options, quorums, zones_of(configuration, options), bugs)
        self._contacts = FailureDetector(core)
        self._logs = logs = Logs(core)
        self._discarding = LogCompactor(core, logs)
        self._catchups = CatchUp(core, logs, self._contacts, context.objects)
        self._replication = Replication(core, logs, self._contacts)
        self._stealing = ObjectStealer(core, logs, self._contacts, self._replication, self._catchups)
        self._acceptor = Acceptor(core, logs, self._replication, self._stealing)
        self._bundles = Bundles(core, logs, self._contacts, self._replication, self._stealing)
        self._estate = ObjectHandover(core, logs, self._replication, self._stealing, self._catchups)
        self._estate.inheritance = self._inheritance = StateHandover(
            core, configuration, self._estate, successors, pause_s=options.retransmit_s, bugs=bugs
        )
        logs.on_delivered = self._delivered
        self._bundles.on_delivered = self._bundle_delivered
        logs.before_install = self._replaced
        self._handlers: dict[type[Message], Callable[[ReplicaId, Any], None]] = {
            Prepare: self._acceptor.on_prepare,
            Promised: self._stealing.on_promised,
            Accept: self._on_accept,
            Accepted: self._on_accepted,
            Nack: self._acceptor.on_owned,
            Redirect: self._acceptor.on_owned,
            Decided: self._on_decided,
            Forward: self._stealing.on_forward,
            Relay: self._stealing.on_relay,
            Offer: self._stealing.on_offer,
            Heartbeat: self._on_alive,
            Compare: self._catchups.on_compare,
            Changes: self._catchups.on_changes,
            Fetch: self._catchups.on_fetch,
            FetchReply: self._catchups.on_handed,
            ListAccepted: self._estate.on_survey,
            AcceptedList: self._estate.on_surveyed,
            **dict.fromkeys(HANDOVER_MESSAGES, self._inheritance.on_message),
        }

    def start(self, now: float) -> Effects:
        """Rebuild from stable storage. Raises `CorruptRecord`: a replica that can't tell its votes must not go on."""
        core = self._core
        core.begin(now)
        self._contacts.start()
        self._logs.restore(self._context)
        self._catchups.start()
        core.timer(TICK_TIMER, now + core.options.heartbeat_s)
        self._inheritance.start()
        return self._settle()

    def step(self, now: float, events: Sequence[Event]) -> Effects:
        """One turn."""
        core = self._core
        core.begin(now)
        for event in events:
            if isinstance(event, Received):
                self._contacts.heard(event.sender, asking=not isinstance(event.message, _PASSIVE_MESSAGES))
                if not isinstance(event.message, _BUNDLE_SAFE_MESSAGES):
                    self._bundles.untie()
                self._handlers[type(event.message)](event.sender, event.message)
            elif isinstance(event, Proposed):
                if not self._bundles.propose(event.commands):
                    self._bundles.untie()
                    self._stealing.on_proposed(event.commands)
            elif isinstance(event, Persisted):
                core.durable = event.ticket
                self._stealing.persisted()
            elif isinstance(event, TimerFired):
                self._on_timer(event.name)
            else:
                self._bundles.untie()
                self._on_rare(event)
        return self._settle()

    def _settle(self) -> Effects:
        """What follows from the events of a turn, once they are all in: images first, which replace what is older."""
        if self._logs.awaits_images or self._stealing.unsettled or self._inheritance.active:
            self._bundles.untie()
            self._logs.install()
            self._stealing.settle()
        self._replication.settle()
        self._logs.deliver()
        if not self._bundles.deliver():
            self._replication.settle()
            self._logs.deliver()
        if self._inheritance.active:
            self._inheritance.settle()
            self._catchups.hurries &= not self._inheritance.serves
        self._core.serving = self._core.voting and self._inheritance.serves
        return self._core.finish()

    # --------------------------------------------------------------------------------------------------------- events

    def _on_accept(self, sender: ReplicaId, message: Accept) -> None:
        if not self._bundles.vote(sender, message):
            self._bundles.untie()
            self._acceptor.on_accept(sender, message)

    def _on_accepted(self, sender: ReplicaId, message: Accepted) -> None:
        if not self._bundles.count(sender, message) and not self._replication.idle:
            self._replication.on_accepted(sender, message)

    def _on_decided(self, sender: ReplicaId, message: Decided) -> None:
        if not self._bundles.decide(message):
            self._acceptor.on_decided(sender, message)

    def _delivered(self, deliveries: list[Deliver]) -> None:
        self._replication.delivered(deliveries)
        self._stealing.delivered(deliveries)
        self._catchups.changed([deliver.object for deliver in deliveries])

    def _bundle_delivered(self, deliveries: list[Deliver]) -> None:
        if not self._replication.idle:
            self._replication.delivered(deliveries)
        self._stealing.delivered(deliveries)
        self._catchups.changed([deliver.object for deliver in deliveries])

    def _replaced(self, log: ObjectLog, position: int) -> None:
        """An image is about to take the place of what lies up to a position.

        If this replica owns the object and has not decided so much, somebody else has, at a higher ballot perhaps. From
        then on nothing may be announced as decided at the own ballot: others may have accepted other values at it.
        """
        if position > log.decided and log.name in self._replication.tenures:
            self._replication.deposed(log)
        self._replication.replaced(log, position)
        self._stealing.reroute(log.name)  # the image holds no answers for the commands that it covers

    def _on_alive(self, sender: ReplicaId, message: Heartbeat) -> None:
        self._contacts.on_alive(sender, message)
        self._catchups.on_alive(sender, message)

    def _on_timer(self, name: str) -> None:
        core = self._core
        if name == HANDOVER_TIMER or (name == TICK_TIMER and not self._calm):
            self._bundles.untie()
        if name == TICK_TIMER:
            core.timer(TICK_TIMER, core.now + core.options.heartbeat_s)
            self._stealing.tick()
            self._replication.tick()
            self._catchups.tick()
            self._logs.mark_quiet()
            self._discarding.tick()
        elif name == DISCARD_TIMER:
            self._discarding.tick()
        elif name == HANDOVER_TIMER:
            self._inheritance.on_timer()
        else:
            assert name == DELIVER_TIMER, f"a timer {name!r} that nobody set"  # the turn itself delivers

    @property
    def _calm(self) -> bool:
        """Is there nothing that a tick might claim or repeat?"""
        if self._logs.unfinished or self._stealing.pending or self._stealing.campaigns:
            return False
        return not self._bundles.older_than(self._core.now - self._core.options.heartbeat_s)

    def _on_rare(self, event: Event) -> None:
        core = self._core
        if isinstance(event, SnapshotTaken):
            if isinstance(event.frontier, dict):
                self._discarding.covered(event.frontier)
        elif isinstance(event, SnapshotInstalled):
            self._discarding.forget()
            self._logs.stand_at(event.frontier if isinstance(event.frontier, dict) else {})
        elif isinstance(event, PeerReset):
            self._replication.reset(event.peer)
        elif isinstance(event, Admitted):
            core.voting = True
            core.serving = self._inheritance.serves
        elif isinstance(event, Reconfigure):
            self._inheritance.on_reconfigure(event)
        elif isinstance(event, ReadRequested):
            core.effects.refused_reads.append(RejectRead(event.token, Reason.UNSUPPORTED))
        elif not isinstance(event, Yield | SnapshotUnavailable):  # no leader of everything, and no snapshot asked for
            raise TypeError(f"{type(event).__name__} is no event")

    # --------------------------------------------------------------------------------------------------------- queries

    def status(self) -> Status:
        """The replica's own view."""
        core, logs = self._core, self._logs
        owned = len(self._replication.tenures)
        queued = self._stealing.operations + self._bundles.operations
        return Status(
            role=("owner" if owned else "voter") if core.serving else "learner",
            leader=None,
            ballot="",
            decided=logs.decided,
            delivered=logs.delivered,
            accepting=core.serving and queued < core.options.queue_max and not self._contacts.cut_off(),
            queued=queued,
            in_flight=self._replication.in_flight(self._bundles.names),
            counters=dict(core.counters),
        )

    @property
    def patient(self) -> bool:
        """A voter has said all that others wait for when its votes have left, and an owner needs theirs as well."""
        waits = self._stealing.campaigns or self._logs.awaits_images or self._inheritance.active
        return not waits and self._replication.needs_others and self._bundles.needs_others

    @property
    def spare(self) -> Collection[ReplicaId]:
        """Those outside the last quorum that decided here, unless they have clients: these wait for decisions."""
        if self._stealing.campaigns or self._inheritance.active:
            return ()
        return [peer for peer in self._contacts.resting() if peer not in self._core.quorum]

    def can_wait(self, message: Message) -> bool:
        """Votes for what was decided without them; and decisions, while no command and no claim waits here."""
        if self._stealing.pending or self._bundles.own or self._stealing.campaigns or self._inheritance.active:
            return False
        return isinstance(message, Accepted | Decided) and self._replication.idle

    def owner_of(self, name: str) -> ReplicaId | None:
        """Who owns an object, as far as this replica knows; None where nobody has claimed it."""
        log = self._logs.by_name.get(name)
        return log.promised.replica or None if log is not None else None

    def check(self) -> None:
        """Assert the invariants of this replica."""
        self._logs.check()
        self._replication.check()
        self._stealing.check()
        self._catchups.check()
        self._bundles.check()


class _Careless(Quorums):
    """The planted bug: phase 1 is content with a phase-2 quorum, as if any two of those met."""

    def __init__(self, sound: Quorums) -> None:
        super().__init__(sound.members)
        self._sound = sound

    def phase1(self, acks: AbstractSet[ReplicaId]) -> bool:
        return self._sound.phase2(acks)

    def phase2(self, acks: AbstractSet[ReplicaId]) -> bool:
        return self._sound.phase2(acks)

    @property
    def phase1_size(self) -> int:
        return self._sound.phase2_size

    @property
    def phase2_size(self) -> int:
        return self._sound.phase2_size

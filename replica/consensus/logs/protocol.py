"""The logs in one replica, and the turns that they share."""

from __future__ import annotations

from abc import abstractmethod
from collections import Counter
from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from functools import partial

from msgspec.structs import replace

from replica.consensus.composition.embedding import EmbeddedProtocol
from replica.consensus.composition.forwarding import Forwarder
from replica.consensus.composition.preferred_leaders import Homes
from replica.consensus.composition.sealing import HEEDLESS, Ending, following, last_word
from replica.consensus.interface import (
    Admitted,
    Command,
    Configuration,
    ConfigurationError,
    Context,
    Deliver,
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
    Sealed,
    SnapshotInstalled,
    SnapshotTaken,
    SnapshotUnavailable,
    SnapshotWish,
    Status,
    TimerFired,
    Yield,
)
from replica.consensus.multipaxos import MultiPaxosOptions
from replica.consensus.multipaxos.protocol import MultiPaxos
from replica.consensus.quorums import Quorums
from replica.consensus.step import StepState

from .messages import Forward, LogMessage, Standing
from .retention import Retention

TICK_TIMER = "tick"

FIRST = 0
"""The log whose last word says what follows the epoch."""


def key_of(command: Command) -> bytes | None:
    """The one key that a command touches; None where there are several, or an interval."""
    touched = command.footprint
    if touched is None or touched.ranges or touched.written_ranges:
        return None
    keys = {*touched.reads, *touched.writes}
    return keys.pop() if len(keys) == 1 else None


class PartitionedLogs(Protocol):
    """One replica's part in several logs. Whoever derives from it says where commands go (`_route`)."""

    def __init__(
        self,
        context: Context,
        options: MultiPaxosOptions,
        names: Sequence[str],
        homes: Sequence[Sequence[ReplicaId]],
        quorums: Sequence[Quorums],
        *,
        bugs: frozenset[str] = frozenset(),
    ) -> None:
        """By log: its name as an object, who is to lead it (the first of them that is up), and its quorums.
        ``bugs`` plants known mistakes for tests; no option reaches them."""
        self._context = context
        self._options = options
        self._bugs = bugs
        self._state = core = StepState(context)
        self._counters: Counter[str] = Counter()
        self._forwarding = Forwarder(core, options, self._counters, Forward)
        self._names = names
        self._quorums = quorums
        self._parts: list[EmbeddedProtocol] = []
        self._retention = self._retain(0.0)
        self._told = [0] * len(names)
        """Up to where each log has been told to discard."""
        self._homes = Homes(context.replica, homes, options)
        self._under_way: set[tuple[int, int, int]] = set()
        """What this replica has in a log that it leads, proposed or queued: log, session, sequence."""
        self._ending = Ending(core, options, self._check_successor)
        self._successor: Configuration | None = None
        """What follows this epoch, once the first log has said so."""
        self._ends = [0] * len(names)
        """By log, the slot of its last word; 0 while there is none."""
        self._through = [0] * len(names)
        """Up to where each log has been delivered."""
        self._asked_in_vain: ReplicaId | None = None
        """The last peer that had no snapshot to give. Until one is installed, peers are asked in turn from there."""

    def _retain(self, now: float) -> Retention:
        def can_decide(replicas: AbstractSet[ReplicaId]) -> bool:
            return any(quorums.phase2(replicas) for quorums in self._quorums)

        return Retention(self._state.replica, self._state.others, len(self._names), now, can_decide)

    def _positions(self, frontier: Frontier) -> list[int]:
        """A frontier by log."""
        return [frontier.get(name, 0) for name in self._names] if isinstance(frontier, dict) else [0] * len(self._names)

    def _begin(self, applied: Frontier, snapshot: Frontier, mark: bytes) -> None:
        """Start all logs from their records, with the state where it stands; ``mark`` belongs to the snapshot. Raises
        `CorruptRecord`."""
        covered = self._retention.covered = self._positions(snapshot)
        self._under_way.clear()
        self._asked_in_vain = None
        self._ending.went_back()
        self._successor, self._ends = None, [0] * len(self._names)
        self._through = self._positions(applied)
        begins = self._positions(self._context.base)
        self._parts = [
            EmbeddedProtocol(self._state, log, partial(self._create, log), self._context_of(*places), _within)
            for log, places in enumerate(zip(self._through, covered, begins, strict=True))
        ]
        for part in self._parts:
            self._digest(part, part.start())

    def _context_of(self, applied: int, snapshot: int, base: int) -> Context:
        return replace(
            self._context,
            applied=applied,
            snapshot=snapshot,
            base=base,
            snapshot_mark=b"",
            voting=self._state.voting,
            objects=None,
        )

    def _create(self, log: int, context: Context) -> Protocol:
        return MultiPaxos(context, self._options, bugs=self._bugs, quorums=self._quorums[log])

    # ---------------------------------------------------------------------------------------------------------- driver

    def start(self, now: float) -> Effects:
        """Rebuild from stable storage. Raises `CorruptRecord`."""
        core = self._state
        core.begin(now)
        core.timer(TICK_TIMER, now + self._options.heartbeat_s)
        self._retention = self._retain(now)
        self._begin(self._context.applied, self._context.snapshot, self._context.snapshot_mark)
        return self._finish()

    def step(self, now: float, events: Sequence[Event]) -> Effects:
        """One turn: each log hears what is its, and takes its turn."""
        core = self._state
        core.begin(now)
        installed: SnapshotInstalled | None = None
        for event in events:
            match event:
                case Received():
                    self._on_received(event.sender, event.message)
                case Proposed(commands):
                    self._propose(commands)
                case Persisted(ticket):
                    core.durable = ticket
                    for part in self._parts:
                        part.persisted(ticket)
                case TimerFired(name) if "." in name:
                    assert any(part.timer_fired(name) for part in self._parts), f"a timer {name!r} that nobody set"
                case TimerFired(name):
                    if name == TICK_TIMER:
                        self._tick()
                case SnapshotInstalled():
                    installed = event
                case _:
                    self._on_rare(event)
        if installed is not None:
            self._counters["states_replaced"] += 1
            self._begin(installed.frontier, installed.frontier, installed.mark)
        else:
            for part in self._parts:
                if part.events and (effects := part.step()) is not None:
                    self._digest(part, effects)
        return self._finish()

    def _on_received(self, sender: ReplicaId, message: Message) -> None:
        if isinstance(message, LogMessage) and message.log < len(self._parts):
            self._homes.heard(sender, self._state.now)
            self._parts[message.log].events.append(Received(sender, message.message))
        elif isinstance(message, Forward) and message.log < len(self._parts):
            self._on_forward(sender, message.log, message.commands)
        elif isinstance(message, Standing):
            self._on_delivery_report(sender, message.delivered)
        else:
            self._on_rare(Received(sender, message))

    def _finish(self) -> Effects:
        self._end_step()
        if self._successor is not None and self._ending.sealed is None:
            self._look_for_the_end(self._successor)
        self._ending.settle()
        return self._state.finish()

    def _on_rare(self, event: Event) -> None:
        core = self._state
        match event:
            case SnapshotTaken(frontier) if isinstance(frontier, dict):
                self._retention.covered = self._positions(frontier)  # with the next ticks it may be discarded
            case Yield(None):
                for part in self._parts:
                    part.events.append(Yield(self._homes.heir(part.number, core.now)))
            case Admitted() | PeerReset() | SnapshotUnavailable() | Yield():
                core.voting = core.voting or isinstance(event, Admitted)
                if isinstance(event, SnapshotUnavailable):
                    self._asked_in_vain = event.peer
                for part in self._parts:
                    part.events.append(event)
            case Reconfigure():
                self._ending.on_reconfigure(event)
                self._end()
            case ReadRequested(token):
                core.effects.refused_reads.append(RejectRead(token, Reason.UNSUPPORTED))
            case _:
                pass  # a message of a log that there is not, or a frontier of another shape

    # ------------------------------------------------------------------------------------------------ the epoch's end

    def _check_successor(self, configuration: Configuration) -> None:
        """May this follow the present one? Raises `ConfigurationError`."""
        if configuration.protocol != self._context.configuration.protocol:
            raise ConfigurationError("protocol: what is known of the logs is of no use to another")

    def _next_epoch_mark(self, successor: Configuration) -> bytes:
        """What must be known of the state in the next epoch: its first mark."""
        return b""

    def _end(self) -> None:
        """Have the first log end, if an operator wishes for it, and then the others that this replica leads."""
        word = self._ending.wish()
        if word is not None and self._successor is None:
            self._offer(FIRST, (word,))
        if self._successor is not None:
            for part in self._parts:
                if not self._ends[part.number] and part.status().leader == self._state.replica:
                    part.events.append(Proposed((last_word(self._successor),)))

    def _has_ended(self, log: int, position: int, commands: tuple[Command, ...]) -> bool:
        """Does the log end at this slot, or has it before?"""
        successor = following(commands)
        if successor is not None and not self._ends[log]:
            self._ends[log] = position
            if log == FIRST:
                self._successor = successor
                self._end()
        return successor is not None or (self._ends[log] > 0 and HEEDLESS not in self._bugs)

    def _look_for_the_end(self, successor: Configuration) -> None:
        if all(end == through + 1 for end, through in zip(self._ends, self._through, strict=True)):
            applied = self._context.applied if isinstance(self._context.applied, dict) else {}
            past = {name: position for name, position in applied.items() if name not in self._names}
            own = {name: through for name, through in zip(self._names, self._through, strict=True) if through}
            self._ending.reached(Sealed({**past, **own}, successor, self._next_epoch_mark(successor)))

    # -------------------------------------------------------------------------------------------------------- commands

    @abstractmethod
    def _route(self, key: bytes, command: Command) -> None:
        """Have the log of the key decide a command whose client waits here."""

    def _propose(self, commands: tuple[Command, ...]) -> None:
        for command in commands:
            key = key_of(command)
            if self._ending.sealed is not None:
                self._state.effects.rejections.append(Reject(command, Reason.SEALED, True))
            elif key is None:
                self._state.effects.rejections.append(Reject(command, Reason.UNSUPPORTED, True))
            elif not self._state.voting:
                self._state.effects.rejections.append(Reject(command, Reason.NOT_LEADER, True))
            elif self._forwarding.take(command, 0):
                self._route(key, command)

    def _on_forward(self, _sender: ReplicaId, log: int, commands: tuple[Command, ...]) -> None:
        """Another replica takes this one for the leader of the log."""
        self._offer(log, commands)

    def _offer(self, log: int, commands: tuple[Command, ...]) -> None:
        """Have the log decide commands, but for those that wait there already: who is slow is asked more than once."""
        fresh = []
        for command in commands:
            name = (log, command.session, command.sequence)
            if name not in self._under_way:
                fresh.append(command)
                if command.session:
                    self._under_way.add(name)
        if fresh:
            self._parts[log].events.append(Proposed(tuple(fresh)))

    def _digest(self, part: EmbeddedProtocol, effects: Effects) -> None:
        """What a log asks for beyond disk, network and timers."""
        core, log, under_way = self._state, part.number, self._under_way
        for delivery in effects.deliveries:
            if under_way:
                under_way.difference_update((log, each.session, each.sequence) for each in delivery.commands)
            if not self._has_ended(log, delivery.position, delivery.commands):
                self._decided(log, delivery.position, delivery.commands)
        elsewhere: dict[ReplicaId, list[Command]] = {}
        for reject in effects.rejections:
            under_way.discard((log, reject.command.session, reject.command.sequence))
            if reject.hint is not None and reject.hint != core.replica and reject.reason == Reason.NOT_LEADER:
                elsewhere.setdefault(reject.hint, []).append(reject.command)
            else:
                self._forwarding.refused(reject.command)
        for leader, commands in elsewhere.items():
            self._forwarding.forward(log, tuple(commands), leader)
        wish = effects.snapshot_wish
        if wish is not None and isinstance(wish.frontier, int):
            peer = wish.peer
            if self._asked_in_vain is not None:
                peer = self._retention.source(self._asked_in_vain, log, wish.frontier) or peer
            core.effects.snapshot_wish = SnapshotWish(peer, {self._names[log]: wish.frontier})

    def _decided(self, log: int, position: int, commands: tuple[Command, ...]) -> None:
        """The next slot of a log."""
        self._deliver(log, position, commands)

    def _deliver(self, log: int, position: int, commands: tuple[Command, ...]) -> None:
        self._through[log] = position
        self._state.effects.deliveries.append(Deliver(position, commands, self._names[log]))
        self._forwarding.delivered(commands)

    def _end_step(self) -> None:
        """The turn ends."""

    def _on_delivery_report(self, sender: ReplicaId, delivered: tuple[int, ...]) -> None:
        self._retention.on_report(sender, delivered, self._state.now)

    def _tick(self) -> None:
        core = self._state
        core.timer(TICK_TIMER, core.now + self._options.heartbeat_s)
        for commands in self._forwarding.due().values():
            for command in commands:
                self._route(key_of(command) or b"", command)
        standing = [part.status().delivered for part in self._parts]
        core.broadcast(Standing(tuple(standing)))  # type: ignore[arg-type]  # of one log each
        for part, floor in zip(self._parts, self._retention.floors(core.now), strict=True):
            if floor > self._told[part.number]:
                self._told[part.number] = floor
                part.events.append(SnapshotTaken(floor))
        self._end()
        for _ in self._homes.hand_over(self._parts, core.now):
            self._counters["handed_home"] += 1

    # --------------------------------------------------------------------------------------------------------- queries

    def status(self) -> Status:
        """The replica's own view."""
        each = [part.status() for part in self._parts]
        decided = {name: status.decided for name, status in zip(self._names, each, strict=False) if status.decided}
        delivered = {
            name: status.delivered for name, status in zip(self._names, each, strict=False) if status.delivered
        }
        leads = sum(status.leader == self._state.replica for status in each)
        return Status(
            role=(f"leads {leads} of {len(each)}" if leads else "follower") if self._state.voting else "learner",
            leader=None,
            ballot="",
            decided=decided,  # type: ignore[arg-type]  # of one log each
            delivered=delivered,  # type: ignore[arg-type]
            accepting=bool(each) and self._state.voting and not self._forwarding.full,
            queued=self._forwarding.operations,
            in_flight=sum(status.in_flight for status in each),
            counters=dict(self._counters),
        )

    def check(self) -> None:
        """Assert the invariants of all logs."""
        self._forwarding.check()
        for part in self._parts:
            part.check()


def _within(log: int, message: Message) -> Message:
    return LogMessage(log, message)  # type: ignore[arg-type]  # what MultiPaxos sends

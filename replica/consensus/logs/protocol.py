"""`PartitionedLogs`: runs several MultiPaxos logs in one replica, with command forwarding and epoch sealing."""

from __future__ import annotations

from abc import abstractmethod
from collections import Counter
from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from functools import partial

from msgspec.structs import replace

from replica.consensus import interface as api
from replica.consensus.composition.embedding import EmbeddedProtocol
from replica.consensus.composition.forwarding import Forwarder
from replica.consensus.composition.preferred_leaders import PreferredLeaders
from replica.consensus.composition.sealing import EpochSealer, seal_command, sealed_configuration
from replica.consensus.interface import Command, Context, Effects, Frontier, Message, Reason, Reject, ReplicaId
from replica.consensus.multipaxos import MultiPaxosOptions
from replica.consensus.multipaxos.protocol import MultiPaxos
from replica.consensus.planting import plant
from replica.consensus.quorums import Quorums
from replica.consensus.step import StepState

from .messages import DeliveryReport, Forward, LogMessage
from .retention import Retention

TICK_TIMER = "tick"

FIRST = 0
"""The log whose seal command chooses the next configuration."""


def key_of(command: Command) -> bytes | None:
    """Return the single key that a command touches, or None if it touches several or a range."""
    touched = command.footprint
    if touched is None or touched.ranges or touched.written_ranges:
        return None
    keys = {*touched.reads, *touched.writes}
    return keys.pop() if len(keys) == 1 else None


class PartitionedLogs(api.Protocol):
    """One replica of a set of logs. Subclasses implement `_route`."""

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
        """`names` (object names), `homes` (preferred leaders) and `quorums` have one item per log."""
        self._context = context
        self._options = options
        self._bugs = bugs
        self._state = state = StepState(context)
        self._counters: Counter[str] = Counter()
        self._forwarding = Forwarder(state, options, self._counters, Forward)
        self._names = names
        self._quorums = quorums
        self._parts: list[EmbeddedProtocol] = []
        self._retention = self._create_retention(0.0)
        self._reported = [0] * len(names)
        """The last snapshot frontier reported to each log."""
        self._homes = PreferredLeaders(context.replica, homes, options)
        self._in_flight: set[tuple[int, int, int]] = set()
        """(log, session, sequence) of the commands proposed or queued in the logs that this replica leads."""
        self._sealer = EpochSealer(state, options, self._check_successor)
        self._successor: api.Configuration | None = None
        """The next configuration, once the first log has decided it."""
        self._ends = [0] * len(names)
        """The slot of each log's seal command; 0 while there is none."""
        self._through = [0] * len(names)
        """The last delivered slot of each log."""
        self._unavailable_peer: ReplicaId | None = None
        """The last peer that had no suitable snapshot. The following peers are tried until one is installed."""
        plant(self, bugs, __package__)

    def _create_retention(self, now: float) -> Retention:
        def can_decide(replicas: AbstractSet[ReplicaId]) -> bool:
            return any(quorums.phase2(replicas) for quorums in self._quorums)

        return Retention(self._state.replica, self._state.others, len(self._names), now, can_decide)

    def _positions(self, frontier: Frontier) -> list[int]:
        """Convert a frontier to a list of slots by log."""
        return [frontier.get(name, 0) for name in self._names] if isinstance(frontier, dict) else [0] * len(self._names)

    def _begin(self, applied: Frontier, snapshot: Frontier, mark: bytes) -> None:
        """Start all logs from their records. `mark` is the snapshot's. Raises `CorruptRecord`."""
        covered = self._retention.covered = self._positions(snapshot)
        self._in_flight.clear()
        self._unavailable_peer = None
        self._sealer.reset()
        self._successor, self._ends = None, [0] * len(self._names)
        self._through = self._positions(applied)
        begins = self._positions(self._context.base)
        self._parts = [
            EmbeddedProtocol(self._state, log, partial(self._create, log), self._context_of(*places), LogMessage)
            for log, places in enumerate(zip(self._through, covered, begins, strict=True))
        ]
        for part in self._parts:
            self._handle_effects(part, part.start())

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

    def _create(self, log: int, context: Context) -> api.Protocol:
        return MultiPaxos(context, self._options, bugs=self._bugs, quorums=self._quorums[log])

    # ---------------------------------------------------------------------------------------------------------- driver

    def start(self, now: float) -> Effects:
        state = self._state
        state.begin(now)
        state.timer(TICK_TIMER, now + self._options.heartbeat_s)
        self._retention = self._create_retention(now)
        self._begin(self._context.applied, self._context.snapshot, self._context.snapshot_mark)
        return self._finish()

    def step(self, now: float, events: Sequence[api.Event]) -> Effects:
        """Distribute the events to the logs, then step each log that has any."""
        state = self._state
        state.begin(now)
        installed: api.SnapshotInstalled | None = None
        for event in events:
            match event:
                case api.Received():
                    self._on_received(event.sender, event.message)
                case api.Proposed(commands):
                    self._propose(commands)
                case api.Persisted(ticket):
                    state.durable = ticket
                    for part in self._parts:
                        part.persisted(ticket)
                case api.TimerFired(name) if "." in name:
                    handled = any(part.timer_fired(name) for part in self._parts)
                    assert handled, f"unknown timer {name!r}"
                case api.TimerFired(name):
                    if name == TICK_TIMER:
                        self._tick()
                case api.SnapshotInstalled():
                    installed = event
                case _:
                    self._on_rare(event)
        if installed is not None:
            self._counters["states_replaced"] += 1
            self._begin(installed.frontier, installed.frontier, installed.mark)
        else:
            for part in self._parts:
                if part.events and (effects := part.step()) is not None:
                    self._handle_effects(part, effects)
        return self._finish()

    def _on_received(self, sender: ReplicaId, message: Message) -> None:
        if isinstance(message, LogMessage) and message.log < len(self._parts):
            self._homes.heard(sender, self._state.now)
            self._parts[message.log].events.append(api.Received(sender, message.message))
        elif isinstance(message, Forward) and message.log < len(self._parts):
            self._on_forward(sender, message.log, message.commands)
        elif isinstance(message, DeliveryReport):
            self._on_delivery_report(sender, message.delivered)
        else:
            self._on_rare(api.Received(sender, message))

    def _finish(self) -> Effects:
        self._end_step()
        if self._successor is not None and self._sealer.sealed is None:
            self._seal_if_complete(self._successor)
        self._sealer.end_step()
        return self._state.finish()

    def _on_rare(self, event: api.Event) -> None:
        state = self._state
        match event:
            case api.SnapshotTaken(frontier) if isinstance(frontier, dict):
                self._retention.covered = self._positions(frontier)  # truncation follows on later ticks
            case api.Yield(None):
                for part in self._parts:
                    part.events.append(api.Yield(self._homes.successor(part.number, state.now)))
            case api.Admitted() | api.PeerReset() | api.SnapshotUnavailable() | api.Yield():
                state.voting = state.voting or isinstance(event, api.Admitted)
                if isinstance(event, api.SnapshotUnavailable):
                    self._unavailable_peer = event.peer
                elif isinstance(event, api.PeerReset):
                    self._forwarding.on_peer_reset(event.peer)
                for part in self._parts:
                    part.events.append(event)
            case api.Reconfigure():
                self._sealer.on_reconfigure(event)
                self._propose_seal()
            case api.ReadRequested(token):
                state.effects.refused_reads.append(api.RejectRequest(token, Reason.UNSUPPORTED))
            case _:
                pass  # a message for an unknown log, or a frontier of the wrong kind

    # ---------------------------------------------------------------------------------------------------------- sealing

    def _check_successor(self, configuration: api.Configuration) -> None:
        """Raise `ConfigurationError` if `configuration` cannot follow the current one."""
        if configuration.protocol != self._context.configuration.protocol:
            raise api.ConfigurationError("protocol: cannot be changed, because no other protocol can use these logs")

    def _next_epoch_mark(self, successor: api.Configuration) -> bytes:
        """Return the snapshot mark with which the next epoch starts."""
        return b""

    def _propose_seal(self) -> None:
        """Propose a requested seal in the first log and, once it is decided, in the others that this replica leads."""
        command = self._sealer.due_command()
        if command is not None and self._successor is None:
            self._offer(FIRST, (command,))
        if self._successor is not None:
            for part in self._parts:
                if not self._ends[part.number] and part.status().leader == self._state.replica:
                    part.events.append(api.Proposed((seal_command(self._successor),)))

    def _has_ended(self, log: int, position: int, commands: tuple[Command, ...]) -> bool:
        """Return True if the log is sealed at or before this slot."""
        successor = sealed_configuration(commands)
        if successor is not None and not self._ends[log]:
            self._ends[log] = position
            if log == FIRST:
                self._successor = successor
                self._propose_seal()
        return self._ends[log] > 0

    def _seal_if_complete(self, successor: api.Configuration) -> None:
        if all(end == through + 1 for end, through in zip(self._ends, self._through, strict=True)):
            applied = self._context.applied if isinstance(self._context.applied, dict) else {}
            past = {name: position for name, position in applied.items() if name not in self._names}
            own = {name: through for name, through in zip(self._names, self._through, strict=True) if through}
            self._sealer.reached(api.Sealed({**past, **own}, successor, self._next_epoch_mark(successor)))

    # -------------------------------------------------------------------------------------------------------- commands

    @abstractmethod
    def _route(self, key: bytes, command: Command) -> None:
        """Offer a local client's command to the log of its key."""

    def _propose(self, commands: tuple[Command, ...]) -> None:
        for command in commands:
            key = key_of(command)
            if self._sealer.sealed is not None:
                self._state.effects.rejections.append(Reject(command, Reason.SEALED, True))
            elif key is None:
                self._state.effects.rejections.append(Reject(command, Reason.UNSUPPORTED, True))
            elif not self._state.voting:
                self._state.effects.rejections.append(Reject(command, Reason.NOT_LEADER, True))
            elif self._forwarding.take(command, 0):
                self._route(key, command)

    def _on_forward(self, _sender: ReplicaId, log: int, commands: tuple[Command, ...]) -> None:
        """Handle commands forwarded to this replica as the log's presumed leader."""
        self._offer(log, commands)

    def _offer(self, log: int, commands: tuple[Command, ...]) -> None:
        """Propose commands in a log, skipping retries of those already in flight there."""
        fresh = []
        for command in commands:
            name = (log, command.session, command.sequence)
            if name not in self._in_flight:
                fresh.append(command)
                if command.session:
                    self._in_flight.add(name)
        if fresh:
            self._parts[log].events.append(api.Proposed(tuple(fresh)))

    def _handle_effects(self, part: EmbeddedProtocol, effects: Effects) -> None:
        """Handle a log's deliveries, rejections and snapshot request."""
        state, log, in_flight = self._state, part.number, self._in_flight
        for delivery in effects.deliveries:
            if in_flight:
                in_flight.difference_update((log, each.session, each.sequence) for each in delivery.commands)
            if not self._has_ended(log, delivery.position, delivery.commands):
                self._decided(log, delivery.position, delivery.commands)
        elsewhere: dict[ReplicaId, list[Command]] = {}
        for reject in effects.rejections:
            in_flight.discard((log, reject.command.session, reject.command.sequence))
            if reject.hint is not None and reject.hint != state.replica and reject.reason == Reason.NOT_LEADER:
                elsewhere.setdefault(reject.hint, []).append(reject.command)
            else:
                self._forwarding.refused(reject.command)
        for leader, commands in elsewhere.items():
            self._forwarding.forward(log, tuple(commands), leader)
        request = effects.snapshot_wish
        if request is not None and isinstance(request.frontier, int):
            peer = request.peer
            if self._unavailable_peer is not None:
                peer = self._retention.source(self._unavailable_peer, log, request.frontier) or peer
            state.effects.snapshot_wish = api.SnapshotWish(peer, {self._names[log]: request.frontier})

    def _decided(self, log: int, position: int, commands: tuple[Command, ...]) -> None:
        """Handle the next decided slot of a log."""
        self._deliver(log, position, commands)

    def _deliver(self, log: int, position: int, commands: tuple[Command, ...]) -> None:
        self._through[log] = position
        self._state.effects.deliveries.append(api.Deliver(position, commands, self._names[log]))
        self._forwarding.delivered(commands)

    def _end_step(self) -> None:
        """Hook for subclasses, called after the logs have been stepped."""

    def _delivery_report(self) -> DeliveryReport:
        delivered = tuple(part.status().delivered for part in self._parts)
        return DeliveryReport(delivered)  # type: ignore[arg-type]  # each log's frontier is an int

    def _on_delivery_report(self, sender: ReplicaId, delivered: tuple[int, ...]) -> None:
        self._retention.on_report(sender, delivered, self._state.now)

    def _tick(self) -> None:
        state = self._state
        state.timer(TICK_TIMER, state.now + self._options.heartbeat_s)
        for commands in self._forwarding.due().values():
            for command in commands:
                self._route(key_of(command) or b"", command)
        state.broadcast(self._delivery_report())
        for part, floor in zip(self._parts, self._retention.floors(state.now), strict=True):
            if floor > self._reported[part.number]:
                self._reported[part.number] = floor
                part.events.append(api.SnapshotTaken(floor))
        self._propose_seal()
        for _ in self._homes.hand_over(self._parts, state.now):
            self._counters["handed_home"] += 1

    # --------------------------------------------------------------------------------------------------------- queries

    def status(self) -> api.Status:
        each = [part.status() for part in self._parts]
        decided = {name: status.decided for name, status in zip(self._names, each, strict=False) if status.decided}
        delivered = {
            name: status.delivered for name, status in zip(self._names, each, strict=False) if status.delivered
        }
        leads = sum(status.leader == self._state.replica for status in each)
        return api.Status(
            role=(f"leads {leads} of {len(each)}" if leads else "follower") if self._state.voting else "learner",
            leader=None,
            ballot="",
            decided=decided,  # type: ignore[arg-type]  # each log's frontier is an int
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

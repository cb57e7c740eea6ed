"""Base of Mencius and SDPaxos: several MultiPaxos logs merged deterministically into one total order.

A replica proposes its clients' commands in its home log (of which it is the preferred leader), or else in any log that
it leads. A `Merger` on every replica puts the decided slots of all logs into the same order.

Only slots with commands get positions. Each position since the last snapshot has a `MergePoint`, and the snapshot's own
is stored as its mark (protocol metadata). After a restart or a snapshot installation, merging resumes from there and
skips what the state already contains.

The epoch ends when a seal command in any log (see `sealing`) reaches its position in the total order.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter, deque
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from replica.consensus import interface as api
from replica.consensus.composition.preferred_leaders import PreferredLeaders
from replica.consensus.composition.sealing import EpochSealer, sealed_configuration
from replica.consensus.interface import Command, Context, Effects, Frontier, Message, Reason, Reject, ReplicaId
from replica.consensus.multipaxos.messages import TABLES as LOG_TABLES
from replica.consensus.multipaxos.messages import AnyMessage
from replica.consensus.multipaxos.options import MultiPaxosOptions
from replica.consensus.multipaxos.protocol import MultiPaxos
from replica.consensus.planting import plant
from replica.consensus.step import StepState

from .embedding import EmbeddedProtocol
from .indirect_learning import IndirectLearner

TICK_TIMER: Final = "tick"


class LogMessage(Message, frozen=True, tag=1):
    """A MultiPaxos message of one log."""

    log: int
    message: AnyMessage


class MergePoint(msgspec.Struct, frozen=True, array_like=True):
    """The merge state at a position: each log's last slot and, for Mencius, its next round."""

    position: int
    slots: tuple[int, ...]
    rounds: tuple[int, ...] = ()


_points: Final = msgspec.msgpack.Decoder(MergePoint)


class Floor(api.Record, frozen=True, tag=5):
    """The merge point before which the logs may have been discarded."""

    place: MergePoint


MERGE_TABLE: Final = "merge"
FLOOR_KEY: Final = b"floor"

TABLES: Final = {**LOG_TABLES, MERGE_TABLE: (Floor,)}
CAPABILITIES: Final = api.Capabilities(
    total_order=True,
    transactions=True,
    compare_and_set=True,
    exactly_once=True,
    reads=frozenset({"log"}),
    routing="nearest",
    crash_recovery=True,
    reconfiguration=True,
)


class Merger(ABC):
    """Merges the decided slots of several logs into one order."""

    def __init__(self, start: MergePoint) -> None:
        self.position = start.position
        """The last position that was merged."""
        self._points: deque[MergePoint] = deque([start])

    @abstractmethod
    def decided(self, log: int, slot: int, commands: tuple[Command, ...]) -> None:
        """Add the next decided slot of a log. Only its `deliverable` commands get a position."""

    @abstractmethod
    def due(self) -> Iterator[tuple[int, tuple[Command, ...]]]:
        """Yield the positions whose order is now final, with their commands."""

    def point_at(self, position: int) -> MergePoint:
        """Return the merge point at `position`, or the latest one if the state is ahead after a restart."""
        return self._points[min(position - self._points[0].position, len(self._points) - 1)]

    def forget(self, position: int) -> MergePoint:
        """Drop the merge points before `position`, and return the one at it as `point_at` does."""
        while len(self._points) > 1 and self._points[0].position < position:
            self._points.popleft()
        return self._points[0]

    def check(self) -> None:
        """Assert the invariants that hold between steps."""
        assert self._points[-1].position == self.position == self._points[0].position + len(self._points) - 1


class MergedLogs(api.Protocol):
    """One replica. Subclasses provide the merger, and propose whatever it needs to make progress."""

    def __init__(
        self, context: Context, options: MultiPaxosOptions, beginning: MergePoint, bugs: frozenset[str]
    ) -> None:
        """Log *i* has the *i*-th member as its home; further logs have none. `beginning` is the initial merge point."""
        assert isinstance(context.base, int)
        beginning = replace(beginning, position=context.base)
        self._context = context
        self._options = options
        self._bugs = bugs
        self._state = StepState(context)
        replicas = context.configuration.replicas
        self._homed = len(replicas)
        # A removed replica that has not yet learned of its removal has no log.
        self._own = replicas.index(context.replica) if context.replica in replicas else 0
        self._homes = PreferredLeaders(context.replica, [(each,) for each in replicas], options)
        self._counters: Counter[str] = Counter()
        self._parts: list[EmbeddedProtocol] = []
        self._learners = [IndirectLearner(self._state, options) for _ in beginning.slots]
        self._merger = self._create_merger(beginning)
        self._delivered = 0
        self._sealer = EpochSealer(self._state, options, lambda _: None)
        plant(self, bugs, __package__)

    # --------------------------------------------------------------------------------------------------- subclass hooks

    @abstractmethod
    def _create_merger(self, start: MergePoint) -> Merger: ...

    def _create_log(self, log: int, context: Context) -> MultiPaxos:
        return MultiPaxos(context, self._options, bugs=self._bugs)

    def _observe(self, sender: ReplicaId, message: Message) -> None:
        """Inspect a received message. A log's messages are also passed to that log."""

    def _before_step(self, part: EmbeddedProtocol) -> None:
        """Queue any proposals for a log that is about to be stepped."""

    def _on_rejected(self, part: EmbeddedProtocol) -> None:
        """Handle the possible loss of what `_before_step` proposed in a log."""

    def _tick(self) -> None:
        """Do periodic work, once per heartbeat interval."""

    # ---------------------------------------------------------------------------------------------------------- driver

    def _begin(self, delivered: int, snapshot: Frontier, mark: bytes) -> None:
        """Start the logs at the snapshot's merge point, skipping positions up to `delivered`. Raises
        `CorruptRecord`.
        """
        # The snapshot's creator may have merged less than its state held, and less than this replica had.
        floor = self._state.stable.get(MERGE_TABLE, FLOOR_KEY)
        places = [self._merger.point_at(delivered)]
        if mark and snapshot:
            places.append(_points.decode(mark))
        if isinstance(floor, Floor):
            places.append(floor.place)
        place = max(places, key=lambda each: each.position)
        self._discard_before(place)
        self._merger = self._create_merger(place)
        self._delivered = delivered
        self._sealer.reset()
        self._parts = [
            EmbeddedProtocol(
                self._state,
                log,
                partial(self._create_log, log),
                replace(
                    self._context,
                    configuration=self._configuration_of(log),
                    applied=slot,
                    snapshot=slot,
                    base=0,
                    snapshot_mark=b"",
                    voting=self._state.voting,
                ),
                LogMessage,
            )
            for log, slot in enumerate(place.slots)
        ]
        for part in self._parts:
            self._on_rejected(part)
            self._handle_effects(part, part.start())

    def _configuration_of(self, log: int) -> api.Configuration:
        """Return the configuration for one log. Its first leader is its home, if that was up at the seal."""
        configuration = self._context.configuration
        home = configuration.replicas[log : log + 1]
        is_up = home and home[0] in configuration.campaign_order
        return replace(configuration, first_leaders=home) if is_up else configuration

    def start(self, now: float) -> Effects:
        state, context = self._state, self._context
        state.begin(now)
        state.timer(TICK_TIMER, now + self._options.heartbeat_s)
        assert isinstance(context.applied, int)
        self._begin(context.applied, context.snapshot, context.snapshot_mark)
        self._deliver()
        return state.finish()

    def step(self, now: float, events: Sequence[api.Event]) -> Effects:
        state = self._state
        state.begin(now)
        installed: api.SnapshotInstalled | None = None
        for event in events:
            match event:
                case api.Received():
                    self._on_received(event.sender, event.message)
                case api.Proposed(commands) if self._sealer.sealed is not None:
                    state.effects.rejections.extend(Reject(each, Reason.SEALED, True) for each in commands)
                case api.Proposed():
                    self._log_for_clients().events.append(event)
                case api.Persisted(ticket):
                    state.durable = ticket
                    for part in self._parts:
                        part.persisted(ticket)
                case api.TimerFired(name) if name == TICK_TIMER:
                    state.timer(TICK_TIMER, now + self._options.heartbeat_s)
                    for _ in self._homes.hand_over(self._parts[: self._homed], now):
                        self._counters["handed_home"] += 1
                    self._propose_seal()
                    self._poll_followers()
                    self._tick()
                case api.TimerFired(name):
                    handled = any(part.timer_fired(name) for part in self._parts)
                    assert handled, f"unknown timer {name!r}"
                case api.SnapshotInstalled():
                    installed = event
                case _:
                    self._on_rare(event)
        if installed is not None:
            assert isinstance(installed.frontier, int)
            self._begin(installed.frontier, installed.frontier, installed.mark)
        else:
            for part in self._parts:
                self._before_step(part)
                if part.events and (effects := part.step()) is not None:
                    self._handle_effects(part, effects)
        self._deliver()
        return state.finish()

    def _on_received(self, sender: ReplicaId, message: Message) -> None:
        if isinstance(message, LogMessage) and message.log >= len(self._parts):
            return  # there is no such log
        self._homes.heard(sender, self._state.now)
        self._observe(sender, message)
        if isinstance(message, LogMessage):
            self._parts[message.log].events.append(api.Received(sender, message.message))
            self._learners[message.log].observe(sender, message.message)

    def _poll_followers(self) -> None:
        for part, learner in zip(self._parts, self._learners, strict=True):
            if (due := learner.poll(part.status())) is not None:
                peer, request = due
                self._state.send(peer, LogMessage(part.number, request))

    def _on_rare(self, event: api.Event) -> None:
        match event:
            case api.SnapshotTaken(frontier) if isinstance(frontier, int):
                place = self._merger.forget(frontier)
                self._discard_before(place)
                for part, slot in zip(self._parts, place.slots, strict=True):
                    if slot:
                        part.events.append(api.SnapshotTaken(slot))
            case api.Admitted() | api.PeerReset() | api.SnapshotUnavailable() | api.Yield():
                self._state.voting = self._state.voting or isinstance(event, api.Admitted)
                for part in self._parts:
                    part.events.append(event)
            case api.Reconfigure():
                self._sealer.on_reconfigure(event)
                self._propose_seal()
            case api.ReadRequested(token):
                self._state.effects.refused_reads.append(api.RejectRequest(token, Reason.UNSUPPORTED))
            case _:
                pass

    def _propose_seal(self) -> None:
        """Propose the seal command if one is due."""
        command = self._sealer.due_command()
        part = self._log_for_clients()
        if command is not None and self._leads(part):
            part.events.append(api.Proposed((command,)))

    def _discard_before(self, place: MergePoint) -> None:
        """Persist the point from which merging must resume, before the logs discard earlier slots."""
        if place.position:
            self._state.writes.append(api.Put(MERGE_TABLE, FLOOR_KEY, Floor(place)))

    def _handle_effects(self, part: EmbeddedProtocol, effects: Effects) -> None:
        """Handle a log's deliveries, rejections and snapshot request."""
        state = self._state
        for delivery in effects.deliveries:
            self._merger.decided(part.number, delivery.position, delivery.commands)
        for reject in effects.rejections:
            if reject.command.count:
                state.effects.rejections.append(self._with_hint(reject))
            else:
                self._on_rejected(part)
        request = effects.snapshot_wish
        if request is not None:
            # The peer discarded the missing slots after a snapshot, so that is beyond what was delivered here.
            state.effects.snapshot_wish = api.SnapshotWish(request.peer, self._delivered + 1)

    def _leads(self, part: EmbeddedProtocol) -> bool:
        status = part.status()
        return status.leader == self._state.replica and status.accepting

    def _log_for_clients(self) -> EmbeddedProtocol:
        """Return a log that this replica leads, preferably its home log; failing that the home log, which rejects."""
        own = self._parts[self._own]
        if self._leads(own):
            return own
        return next((part for part in self._parts[: self._homed] if self._leads(part)), own)

    def _with_hint(self, reject: Reject) -> Reject:
        """Ensure that a rejection redirects to another replica. Any of them may accept the command."""
        others = self._state.others
        if reject.hint in others or not others:
            return reject
        return replace(reject, hint=others[self._state.randomness.randrange(0, len(others))])

    def _deliver(self) -> None:
        if self._sealer.sealed is None:
            self._deliver_up_to_seal()
        self._sealer.end_step()

    def _deliver_up_to_seal(self) -> None:
        for position, commands in self._merger.due():
            if not commands[0].count:
                successor = sealed_configuration(commands)
                assert successor is not None
                self._sealer.reached(api.Sealed(position, successor))
                break
            if position > self._delivered:
                self._delivered = position
                self._state.effects.deliveries.append(api.Deliver(position, commands))

    # --------------------------------------------------------------------------------------------------------- queries

    def snapshot_mark(self, frontier: Frontier) -> bytes:
        """Return the encoded merge point at `frontier`."""
        assert isinstance(frontier, int)
        return msgspec.msgpack.encode(self._merger.point_at(frontier))

    def status(self) -> api.Status:
        if not self._parts:
            return api.Status(role="starting", leader=None, ballot="", decided=0, delivered=0, accepting=False)
        own = self._log_for_clients().status()
        leads = own.leader == self._state.replica
        return api.Status(
            role=("leader of a log" if leads else "follower") if self._state.voting else "learner",
            leader=None,
            ballot=own.ballot,
            decided=self._merger.position,
            delivered=self._delivered,
            accepting=own.accepting,
            queued=own.queued,
            in_flight=own.in_flight,
            counters=dict(self._counters),
            sealing=self._sealer.sealed is not None,
        )

    def check(self) -> None:
        """Assert the invariants of the logs and of their merge."""
        self._merger.check()
        for part in self._parts:
            part.check()

"""Several logs in one order. Shared by the protocols in which each replica leads a log of its own (Mencius, SDPaxos).

A replica proposes what its clients ask for in the log whose home it is, or in another while it leads that alone. Each
log is a MultiPaxos. What is decided in the logs goes through a `Merge`, which every replica has, and which puts the
same commands in the same order everywhere.

Only slots with commands have positions. Where each log stood at a position is known since the last snapshot; that of
the snapshot travels with it as its mark. After a restart, or with a snapshot of a peer's, the logs are merged again
from there, and what the state has already is not delivered again.

The epoch ends with a last word in any of the logs (`replica.consensus.composition.sealing`), at its place in the one
order.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from replica.consensus.composition.preferred_leaders import Homes
from replica.consensus.composition.sealing import HEEDLESS, Ending, following
from replica.consensus.interface import (
    Admitted,
    Command,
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
    Put,
    ReadRequested,
    Reason,
    Received,
    Reconfigure,
    Record,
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
from replica.consensus.multipaxos.messages import TABLES as LOG_TABLES
from replica.consensus.multipaxos.messages import AnyMessage
from replica.consensus.multipaxos.options import MultiPaxosOptions
from replica.consensus.multipaxos.protocol import MultiPaxos
from replica.consensus.step import StepState

from .embedding import EmbeddedProtocol

TICK_TIMER: Final = "tick"


class LogMessage(Message, frozen=True, tag=1):
    """A message of one log's MultiPaxos."""

    log: int
    message: AnyMessage


class Place(msgspec.Struct, frozen=True, array_like=True):
    """Where the logs stand at a position: by log, the last slot; and the next round, where slots have rounds."""

    position: int
    slots: tuple[int, ...]
    rounds: tuple[int, ...] = ()


_places: Final = msgspec.msgpack.Decoder(Place)


class Floor(Record, frozen=True, tag=5):
    """What the logs held up to this place may be discarded."""

    place: Place


MERGE_TABLE: Final = "merge"
FLOOR_KEY: Final = b"floor"

TABLES: Final = {**LOG_TABLES, MERGE_TABLE: (Floor,)}


class Merge(ABC):
    """Puts what is decided in the logs in one order."""

    def __init__(self, start: Place) -> None:
        self.position = start.position
        """The last position that was merged."""
        self._places: deque[Place] = deque([start])

    @abstractmethod
    def decided(self, log: int, slot: int, commands: tuple[Command, ...]) -> None:
        """The next slot of a log is decided. Of its commands those have a position that `to_deliver` names."""

    @abstractmethod
    def due(self) -> Iterator[tuple[int, tuple[Command, ...]]]:
        """Positions with their commands, in order, as far as they are certain."""

    def place(self, position: int) -> Place:
        """Where the logs stood at a position, not before that of the last `forget`; or at the last that was merged,
        while the state is ahead after a restart."""
        return self._places[min(position - self._places[0].position, len(self._places) - 1)]

    def forget(self, position: int) -> Place:
        """Nobody will ask for an earlier place any more; returns that of the position, as `place` does."""
        while len(self._places) > 1 and self._places[0].position < position:
            self._places.popleft()
        return self._places[0]

    def check(self) -> None:
        """Assert what must hold between two turns."""
        assert self._places[-1].position == self.position == self._places[0].position + len(self._places) - 1


class MergedLogs(Protocol):
    """One replica. Subclasses say how the logs are merged, and propose what that takes."""

    def __init__(
        self,
        context: Context,
        options: MultiPaxosOptions,
        merge: Callable[[Place], Merge],
        beginning: Place,
        bugs: frozenset[str],
    ) -> None:
        """The first logs have the members as homes, in turn; there may be more, which have none. ``beginning`` is that
        of the first epoch."""
        assert isinstance(context.base, int)
        beginning = replace(beginning, position=context.base)
        self._context = context
        self._options = options
        self._bugs = bugs
        self._state = StepState(context)
        replicas = context.configuration.replicas
        self._homed = len(replicas)
        # Who is no member any more, and has not been told yet, has no log.
        self._own = replicas.index(context.replica) if context.replica in replicas else 0
        self._homes = Homes(context.replica, [(each,) for each in replicas], options)
        self._counters: Counter[str] = Counter()
        self._parts: list[EmbeddedProtocol] = []
        self._make_merge = merge
        self._beginning = beginning
        self._merge = merge(beginning)
        self._delivered = 0
        self._ending = Ending(self._state, options, lambda _: None)

    # ------------------------------------------------------------------------------------------------- what differs

    def _hear(self, sender: ReplicaId, message: Message) -> None:
        """A message has come; those of the logs go to them besides."""

    def _prepare(self, part: EmbeddedProtocol) -> None:
        """A log is about to take its turn: is there anything to be proposed in it?"""

    def _refused(self, part: EmbeddedProtocol) -> None:
        """What `_prepare` had proposed there may have come to nothing."""

    def _tick(self) -> None:
        """A heartbeat has passed."""

    # ---------------------------------------------------------------------------------------------------------- driver

    def _begin(self, delivered: int, snapshot: Frontier, mark: bytes) -> None:
        """Start the logs from where the snapshot left them. What the state has beyond that is merged again, and not
        delivered. Raises `CorruptRecord`."""
        # Whoever took the snapshot may have merged less than its state held, and less than this replica had.
        floor = self._state.stable.get(MERGE_TABLE, FLOOR_KEY)
        places = [self._merge.place(delivered)]
        if mark and snapshot:
            places.append(_places.decode(mark))
        if isinstance(floor, Floor):
            places.append(floor.place)
        place = max(places, key=lambda each: each.position)
        self._discard_before(place)
        self._merge = self._make_merge(place)
        self._delivered = delivered
        self._ending.went_back()
        self._parts = [
            EmbeddedProtocol(
                self._state,
                log,
                lambda own: MultiPaxos(own, self._options, bugs=self._bugs),
                replace(
                    self._context, applied=slot, snapshot=slot, base=0, snapshot_mark=b"", voting=self._state.voting
                ),
                _within,
            )
            for log, slot in enumerate(place.slots)
        ]
        for part in self._parts:
            self._refused(part)
            self._digest(part, part.start())

    def start(self, now: float) -> Effects:
        """Rebuild from stable storage. Raises `CorruptRecord`."""
        core, context = self._state, self._context
        core.begin(now)
        core.timer(TICK_TIMER, now + self._options.heartbeat_s)
        assert isinstance(context.applied, int)
        self._begin(context.applied, context.snapshot, context.snapshot_mark)
        self._deliver()
        return core.finish()

    def step(self, now: float, events: Sequence[Event]) -> Effects:
        """One turn."""
        core = self._state
        core.begin(now)
        installed: SnapshotInstalled | None = None
        for event in events:
            match event:
                case Received():
                    self._on_received(event.sender, event.message)
                case Proposed(commands) if self._ending.sealed is not None:
                    core.effects.rejections.extend(Reject(each, Reason.SEALED, True) for each in commands)
                case Proposed():
                    self._log_for_clients().events.append(event)
                case Persisted(ticket):
                    core.durable = ticket
                    for part in self._parts:
                        part.persisted(ticket)
                case TimerFired(name) if name == TICK_TIMER:
                    core.timer(TICK_TIMER, now + self._options.heartbeat_s)
                    for _ in self._homes.hand_over(self._parts[: self._homed], now):
                        self._counters["handed_home"] += 1
                    self._end()
                    self._tick()
                case TimerFired(name):
                    assert any(part.timer_fired(name) for part in self._parts), f"a timer {name!r} that nobody set"
                case SnapshotInstalled():
                    installed = event
                case _:
                    self._on_rare(event)
        if installed is not None:
            assert isinstance(installed.frontier, int)
            self._begin(installed.frontier, installed.frontier, installed.mark)
        else:
            for part in self._parts:
                self._prepare(part)
                if part.events and (effects := part.step()) is not None:
                    self._digest(part, effects)
        self._deliver()
        return core.finish()

    def _on_received(self, sender: ReplicaId, message: Message) -> None:
        if isinstance(message, LogMessage) and message.log >= len(self._parts):
            return  # there is no such log
        self._homes.heard(sender, self._state.now)
        self._hear(sender, message)
        if isinstance(message, LogMessage):
            self._parts[message.log].events.append(Received(sender, message.message))

    def _on_rare(self, event: Event) -> None:
        match event:
            case SnapshotTaken(frontier) if isinstance(frontier, int):
                place = self._merge.forget(frontier)
                self._discard_before(place)
                for part, slot in zip(self._parts, place.slots, strict=True):
                    if slot:
                        part.events.append(SnapshotTaken(slot))
            case Admitted() | PeerReset() | SnapshotUnavailable() | Yield():
                self._state.voting = self._state.voting or isinstance(event, Admitted)
                for part in self._parts:
                    part.events.append(event)
            case Reconfigure():
                self._ending.on_reconfigure(event)
                self._end()
            case ReadRequested(token):
                self._state.effects.refused_reads.append(RejectRead(token, Reason.UNSUPPORTED))
            case _:
                pass

    def _end(self) -> None:
        """Propose the last word, if an operator wishes for it."""
        word = self._ending.wish()
        part = self._log_for_clients()
        if word is not None and self._leads(part):
            part.events.append(Proposed((word,)))

    def _discard_before(self, place: Place) -> None:
        """The logs are about to forget what lies before a place: from now on they can be merged from there alone."""
        if place.position:
            self._state.writes.append(Put(MERGE_TABLE, FLOOR_KEY, Floor(place)))

    def _digest(self, part: EmbeddedProtocol, effects: Effects) -> None:
        """What a log asks for beyond disk, network and timers."""
        core = self._state
        for delivery in effects.deliveries:
            self._merge.decided(part.number, delivery.position, delivery.commands)
        for reject in effects.rejections:
            if reject.command.count:
                core.effects.rejections.append(self._refusal(reject))
            else:
                self._refused(part)
        wish = effects.snapshot_wish
        if wish is not None:
            # What the log lacks was discarded behind a snapshot, which lies beyond what was delivered here.
            core.effects.snapshot_wish = SnapshotWish(wish.peer, self._delivered + 1)

    def _leads(self, part: EmbeddedProtocol) -> bool:
        status = part.status()
        return status.leader == self._state.replica and status.accepting

    def _log_for_clients(self) -> EmbeddedProtocol:
        """The own log, or another that this replica leads at present, or else the own one, which refuses."""
        own = self._parts[self._own]
        if self._leads(own):
            return own
        return next((part for part in self._parts[: self._homed] if self._leads(part)), own)

    def _refusal(self, reject: Reject) -> Reject:
        """Who leads this replica's log takes the command on, and so may anybody else."""
        others = self._state.others
        if reject.hint in others or not others:
            return reject
        return replace(reject, hint=others[self._state.randomness.randrange(0, len(others))])

    def _deliver(self) -> None:
        """Deliver what is certain, up to the last word."""
        if self._ending.sealed is None or HEEDLESS in self._bugs:
            for position, commands in self._merge.due():
                if not commands[0].count:
                    successor = following(commands)
                    assert successor is not None
                    self._ending.reached(Sealed(position, successor))
                    break
                if position > self._delivered:
                    self._delivered = position
                    self._state.effects.deliveries.append(Deliver(position, commands))
        self._ending.settle()

    # --------------------------------------------------------------------------------------------------------- queries

    def snapshot_mark(self, frontier: Frontier) -> bytes:
        """Where each log stood there."""
        assert isinstance(frontier, int)
        return msgspec.msgpack.encode(self._merge.place(frontier))

    def status(self) -> Status:
        """The replica's own view."""
        if not self._parts:
            return Status(role="starting", leader=None, ballot="", decided=0, delivered=0, accepting=False)
        own = self._log_for_clients().status()
        leads = own.leader == self._state.replica
        return Status(
            role=("leader of a log" if leads else "follower") if self._state.voting else "learner",
            leader=None,
            ballot=own.ballot,
            decided=self._merge.position,
            delivered=self._delivered,
            accepting=own.accepting,
            queued=own.queued,
            in_flight=own.in_flight,
            counters=dict(self._counters),
        )

    def check(self) -> None:
        """Assert the invariants of the logs and of their merge."""
        self._merge.check()
        for part in self._parts:
            part.check()


def _within(log: int, message: Message) -> Message:
    return LogMessage(log, message)  # type: ignore[arg-type]  # what MultiPaxos sends

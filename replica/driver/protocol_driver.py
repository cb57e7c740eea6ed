"""What stands between a protocol and the world, as a pure module that the node and the simulator share.

A `ProtocolDriver` owns one protocol object at a time and keeps the contract of `replica.consensus.interface`:

- **Tickets become groups.** All writes of one turn are merged into one *group*, to be committed atomically. Groups are
  numbered from 1, committed in order, and reported back by `durable`. A driver that can't commit at once may merge
  several waiting groups into one transaction; it then reports the last of them.
- **Messages are gated.** A message that names a ticket is held back until the group of that ticket is durable. The rest
  leaves with the turn, before the sync starts.
- **Timers** are kept here: a driver asks for `next_deadline` and steps when it has come.
- **Snapshots switch atomically.** An `SnapshotManifest` says which snapshot, frontier, epoch and configuration the
  replica stands on. `manifest_writes` yields the writes that make a new anchor durable in *one* commit of the log
  environment; after that commit `switch` tells the protocol (same epoch) or starts the next protocol object (later
  epoch). What was in flight in the old epoch is dropped: the seal has made it void.

A driver's turn:

    turn = coordinator.step(now, events)       # events in the order of arrival; due timers are added
    carry out turn.sends                        # before the sync, so that peers sync at the same time
    commit turn.writes as turn.group            # inline or on the writer thread; a failure stops the replica
    carry out coordinator.durable(now, group)   # gated messages, and what the protocol makes of Persisted

Installs, deliveries, answers, reads, rejections and the seal come back in each `StepResult`, to be carried out in that
order. A seal stops the protocol: the driver takes a snapshot at the sealed frontier, commits the anchor that follows,
and calls `switch`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from itertools import takewhile

import msgspec

from replica.consensus.interface import (
    NO_TICKET,
    Admitted,
    Answer,
    Configuration,
    Context,
    Deliver,
    Discard,
    Effects,
    Event,
    Frontier,
    GrantRead,
    Install,
    Message,
    Objects,
    Persisted,
    Proposed,
    Protocol,
    ProtocolSpec,
    Put,
    Randomness,
    ReadRequested,
    Reason,
    Reconfigure,
    Registers,
    Reject,
    RejectRead,
    ReplicaId,
    Sealed,
    Send,
    SnapshotInstalled,
    SnapshotTaken,
    SnapshotWish,
    Stable,
    Status,
    Ticket,
    TimerFired,
    Write,
    validate_configuration,
)

from .manifest import MANIFEST_KEY, META_TABLE, SnapshotManifest

LAST_KEY = b"\xff" * 32
"""Sorts behind every key that a protocol may use."""


class StepResult(msgspec.Struct):
    """What a driver is to do now. ``group`` is 0 when nothing needs to be written."""

    group: int = 0
    writes: list[Write] = msgspec.field(default_factory=list)
    sends: list[Send] = msgspec.field(default_factory=list)
    deliveries: list[Deliver] = msgspec.field(default_factory=list)
    reads: list[GrantRead] = msgspec.field(default_factory=list)
    rejections: list[Reject] = msgspec.field(default_factory=list)
    refused_reads: list[RejectRead] = msgspec.field(default_factory=list)
    sealed: Sealed | None = None
    snapshot_request: SnapshotWish | None = None
    installs: list[Install] = msgspec.field(default_factory=list)
    answers: list[Answer] = msgspec.field(default_factory=list)


class ProtocolDriver:
    """Drives one protocol object on behalf of a driver. Pure: no clock, I/O or randomness of its own."""

    def __init__(
        self,
        find_protocol: Callable[[str], ProtocolSpec],
        *,
        replica: ReplicaId,
        manifest: SnapshotManifest,
        stable: Callable[[ProtocolSpec], Stable],
        randomness: Randomness,
        incarnation: int,
        applied: Frontier,
        voting: bool = True,
        registers: Registers | None = None,
        objects: Objects | None = None,
    ) -> None:
        """``stable`` builds the reader for a protocol; ``applied`` is where the recovered state stands.

        ``registers`` and ``objects`` are needed by protocols of those shapes alone. Raises `ConfigurationError`.
        """
        self._find_protocol = find_protocol
        self._replica = replica
        self._stable = stable
        self._randomness = randomness
        self._incarnation = incarnation
        self.voting = voting
        self._registers = registers
        self._objects = objects
        self.manifest = manifest
        self._next_group = 1
        self._durable_group = 0
        self._build(applied)

    def _build(self, applied: Frontier) -> None:
        configuration = self.manifest.configuration
        self.epoch = configuration.epoch
        """The present epoch."""
        self.spec = self._find_protocol(configuration.protocol)
        if META_TABLE in self.spec.tables:
            raise ValueError(f"protocol {self.spec.name!r} declares the reserved table {META_TABLE!r}")
        options = validate_configuration(self.spec, configuration)
        self.capabilities = self.spec.offers(options)
        self.protocol: Protocol = self.spec.create(
            Context(
                replica=self._replica,
                configuration=configuration,
                stable=self._stable(self.spec),
                randomness=self._randomness,
                incarnation=self._incarnation,
                applied=applied,
                base=self.manifest.base,
                snapshot=self.manifest.frontier,
                snapshot_mark=self.manifest.mark,
                voting=self.voting,
                registers=self._registers,
                objects=self._objects,
            ),
            options,
        )
        self.sealed: Sealed | None = None
        self._timers: dict[str, float] = {}
        self._deadline: float | None = None
        # Groups not yet durable, oldest first: the group, its tickets, and the messages that wait on each ticket.
        self._waiting: deque[tuple[int, list[Ticket]]] = deque()
        self._gated: dict[Ticket, list[Send]] = {}
        self._durable_ticket: Ticket = NO_TICKET
        self._untold: list[Event] = []

    # ------------------------------------------------------------------------------------------------------ queries

    @property
    def configuration(self) -> Configuration:
        """The configuration of the present epoch."""
        return self.manifest.configuration

    @property
    def has_deferred_events(self) -> bool:
        """Has the protocol yet to be told that something is durable? The next turn does it, and there should be one."""
        return bool(self._untold) and self.sealed is None

    def can_wait(self, messages: Sequence[Message]) -> bool:
        """May these messages be told in a later turn, though nothing else calls for one now?"""
        return self.sealed is None and all(map(self.protocol.can_wait, messages))

    @property
    def durable_group(self) -> int:
        """The last group that was reported durable."""
        return self._durable_group

    def next_deadline(self) -> float | None:
        """When the earliest timer is due, in seconds of the driver's clock."""
        return self._deadline

    def status(self) -> Status:
        """The protocol's own account."""
        return self.protocol.status()

    # -------------------------------------------------------------------------------------------------------- turns

    def start(self, now: float) -> StepResult:
        """Start the protocol object; to be called once after construction. Raises `CorruptRecord`."""
        return self._digest(self.protocol.start(now), StepResult())

    def step(self, now: float, events: Sequence[Event]) -> StepResult:
        """One turn. Timers that are due at ``now`` are fired after ``events``."""
        if self.sealed is not None:
            return self._refuse(events)
        if self._deadline is not None and self._deadline <= now:
            due = sorted((at, name) for name, at in self._timers.items() if at <= now)
            for _, name in due:
                del self._timers[name]
            self._deadline = min(self._timers.values(), default=None)
            events = [*events, *(TimerFired(name) for _, name in due)]
        if self._untold:
            events = [*self._untold, *events]
            self._untold = []
        if not events:
            return StepResult()
        return self._digest(self.protocol.step(now, events), StepResult())

    def durable(self, now: float, group: int, *, defer: bool = False) -> StepResult:
        """The writes of all groups up to ``group`` are durable: release what waited on them.

        With ``defer`` the protocol itself may hear of it later, if it says that nobody waits for what it makes of
        it (`Protocol.patient`): before anything else that it is told in the next turn. A group of an epoch that has
        ended meanwhile releases nothing.
        """
        if group <= self._durable_group:
            return StepResult()
        if group >= self._next_group:
            raise ValueError(f"group {group} was never issued")
        self._durable_group = group
        turn = StepResult()
        events: list[Event] = []
        while self._waiting and self._waiting[0][0] <= group:
            _, tickets = self._waiting.popleft()
            for ticket in tickets:
                self._durable_ticket = ticket
                turn.sends.extend(self._gated.pop(ticket, ()))
                events.append(Persisted(ticket))
        if not events or self.sealed is not None:
            return turn
        self._untold += events
        if defer and self.protocol.patient:
            return turn
        events, self._untold = self._untold, []
        return self._digest(self.protocol.step(now, events), turn)

    def release(self, group: int) -> list[Send]:
        """The messages that `durable` would release, for a driver that has them leave before it calls that."""
        waiting = takewhile(lambda each: each[0] <= group, self._waiting)
        return [send for _, tickets in waiting for ticket in tickets for send in self._gated.pop(ticket, ())]

    def admit(self, now: float) -> StepResult:
        """This replica has been admitted, durably.

        A driver that has other events for the same turn sets `voting` and puts `Admitted` among them instead.
        """
        self.voting = True
        return self.step(now, [Admitted()])

    # ----------------------------------------------------------------------------------------------------- switching

    def manifest_at(self, frontier: Frontier, snapshot: str = "") -> SnapshotManifest:
        """The anchor for a snapshot of the own state at ``frontier``, in the present epoch."""
        mark = self.protocol.snapshot_mark(frontier)
        return msgspec.structs.replace(self.manifest, frontier=frontier, snapshot=snapshot, mark=mark)

    def manifest_after_seal(self, snapshot: str) -> SnapshotManifest:
        """The anchor that follows the seal, for a snapshot of that name taken at the sealed frontier."""
        if self.sealed is None:
            raise ValueError("the epoch is not sealed")
        return SnapshotManifest(
            configuration=self.sealed.configuration,
            frontier=self.sealed.frontier,
            base=self.sealed.frontier,
            snapshot=snapshot,
            mark=self.sealed.mark,
        )

    def manifest_inheriting(self, configuration: Configuration, frontier: Frontier) -> SnapshotManifest:
        """The anchor of a later epoch for a snapshot of the own state at ``frontier``, where records are inherited."""
        return SnapshotManifest(configuration=configuration, frontier=frontier, base=frontier)

    def manifest_writes(self, manifest: SnapshotManifest) -> list[Write]:
        """The writes that make ``manifest`` the present one, for one atomic commit of the log environment.

        A later epoch takes the tables of the present protocol with it, since the seal has made their records void,
        unless the protocol's records are inherited.
        """
        writes: list[Write] = [Put(META_TABLE, MANIFEST_KEY, manifest)]
        if manifest.configuration.epoch != self.epoch and not self.spec.inherits:
            writes.extend(Discard(table, b"", LAST_KEY) for table in sorted(self.spec.tables))
        return writes

    def switch(self, now: float, manifest: SnapshotManifest, *, installed: bool) -> StepResult:
        """``manifest`` is durable and, if a snapshot was ``installed``, the state stands at its frontier.

        In the same epoch the protocol goes on; ``installed`` False means that the snapshot is of the own state. In a
        later epoch a new protocol object starts. No group may be in flight. Raises `ConfigurationError`.
        """
        if self._waiting:
            raise ValueError("a group is in flight: report it durable before the switch")
        if manifest.configuration.epoch < self.epoch:
            raise ValueError(f"epoch {manifest.configuration.epoch} is behind the present epoch {self.epoch}")
        same_epoch = manifest.configuration.epoch == self.epoch
        self.manifest = manifest
        if not same_epoch:
            self._build(manifest.frontier)
            return self.start(now)
        event: Event = SnapshotTaken(manifest.frontier)
        if installed:
            event = SnapshotInstalled(manifest.frontier, manifest.mark)
        return self.step(now, [event])

    # ------------------------------------------------------------------------------------------------------ internal

    def _digest(self, effects: Effects, turn: StepResult) -> StepResult:
        try:
            persists = effects.persists
        except AttributeError:
            name = type(self.protocol).__qualname__
            raise TypeError(f"{name} returned {effects!r}, where its effects are wanted") from None
        if persists:
            group = self._next_group
            self._next_group += 1
            tickets = []
            for persist in persists:
                tickets.append(persist.ticket)
                turn.writes.extend(persist.writes)
            self._waiting.append((group, tickets))
            turn.group = group
        for send in effects.sends:
            if send.after <= self._durable_ticket:
                turn.sends.append(send)
            else:
                self._gated.setdefault(send.after, []).append(send)
        if effects.timers:
            for name, at in effects.timers.items():
                if at is None:
                    self._timers.pop(name, None)
                else:
                    self._timers[name] = at
            self._deadline = min(self._timers.values(), default=None)
        # A turn has one step, so that the lists need not be copied; before it, only messages were released.
        turn.installs = effects.installs
        turn.deliveries = effects.deliveries
        turn.answers = effects.answers
        turn.reads = effects.reads
        turn.rejections = effects.rejections
        turn.refused_reads = effects.refused_reads
        if effects.sealed is not None:
            self.sealed = turn.sealed = effects.sealed
            self._timers.clear()
            self._deadline = None
        turn.snapshot_request = effects.snapshot_wish
        return turn

    def _refuse(self, events: Sequence[Event]) -> StepResult:
        """Between the seal and the switch nothing is proposed; refusals are definite and clients ask again."""
        turn = StepResult()
        for event in events:
            if isinstance(event, Proposed):
                turn.rejections.extend(Reject(command, Reason.SEALED, True) for command in event.commands)
            elif isinstance(event, ReadRequested | Reconfigure):
                turn.refused_reads.append(RejectRead(event.token, Reason.SEALED))
        return turn

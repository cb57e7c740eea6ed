"""The `null` protocol class and its declaration: a durable single-replica log."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Final

import msgspec

from replica.consensus import interface as api
from replica.consensus.interface import Command, Context, Effects, Reason, Reject
from replica.consensus.option_checks import require_positive
from replica.consensus.options import COMMAND_BYTES_MAX
from replica.consensus.simulation_spec import SimulationSpec
from replica.consensus.slots.window import SLOT_MAX, slot_key, slot_of
from replica.consensus.step import StepState

LOG_TABLE: Final = "log"

REPLAY_TIMER: Final = "replay"

REPLAY_SLOTS_MAX: Final = 1024
"""Maximum slots delivered in one step of the replay after a restart."""


class Commands(api.Record, frozen=True, tag=1):
    """The commands decided in a slot."""

    commands: tuple[Command, ...]


class Seal(api.Record, frozen=True, tag=2):
    """The end of the epoch, with the configuration of the next."""

    configuration: api.Configuration


class NullOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Options of the null protocol: batch and queue limits."""

    batch_max: int = 4096
    """Maximum operations in one slot. A command is never split."""
    batch_bytes_max: int = 1 << 20
    """Maximum payload bytes in one slot. A larger command gets a slot of its own."""
    queue_max: int = 65536
    """Maximum operations waiting for the disk. Further ones are rejected as overload."""
    queue_bytes_max: int = 128 << 20
    """Maximum payload bytes waiting for the disk."""


class Null(api.Protocol):
    """The sole replica. See the package docstring."""

    def __init__(self, context: Context, options: NullOptions) -> None:
        self._context = context
        self._options = options
        self._state = StepState(context)
        self._delivered = 0
        self._floor = 0
        """Slots at or before this one have been discarded."""
        self._next_slot = 1
        self._pending: deque[tuple[api.Ticket, int, Commands | Seal]] = deque()
        """Written and not durable yet, in order: (ticket, slot, record)."""
        self._queued_operations = 0
        self._queued_bytes = 0
        self._sealing = False
        self._sealed: api.Sealed | None = None
        self._reads: list[int] = []
        """The reads of this step, and those that wait for the replay to finish."""
        self._replay_to = 0
        """The last slot in the log at start-up. Slots up to it are delivered from disk."""

    # ------------------------------------------------------------------------------------------------------------ steps

    def start(self, now: float) -> Effects:
        """Start replaying the slots that the state lacks. Raises `CorruptRecord`."""
        context = self._context
        assert isinstance(context.applied, int)
        assert isinstance(context.base, int)
        assert isinstance(context.snapshot, int)
        self._floor = max(context.base, context.snapshot)
        self._state.begin(now)
        self._delivered = max(context.applied, context.base)
        last = self._delivered
        for key, _ in context.stable.scan(LOG_TABLE, slot_key(last + 1), slot_key(SLOT_MAX)):
            if slot_of(key) != last + 1:
                raise api.CorruptRecord(LOG_TABLE, key, f"slot {last + 1} before it is missing")
            last += 1
        self._replay_to = last
        self._next_slot = last + 1
        self._end_step(self._state.effects)
        return self._state.finish()

    def step(self, now: float, events: Sequence[api.Event]) -> Effects:
        self._state.begin(now)
        effects = self._state.effects
        proposed: list[Command] = []
        for event in events:
            if isinstance(event, api.Proposed):
                self._enqueue(event, proposed, effects)
            elif isinstance(event, api.Persisted):
                self._state.durable = event.ticket
            elif isinstance(event, api.ReadRequested):
                self._on_read(event, effects)
            elif isinstance(event, api.Reconfigure):
                self._write_commands(proposed)
                proposed = []
                self._on_reconfigure(event, effects)
            elif isinstance(event, api.SnapshotTaken | api.SnapshotInstalled):
                self._on_snapshot(event)
            elif isinstance(event, api.Admitted):
                self._state.voting = True
            elif isinstance(event, api.TimerFired):
                assert event.name == REPLAY_TIMER, f"unknown timer {event.name!r}"
        self._write_commands(proposed)
        self._end_step(effects)
        return self._state.finish()

    # --------------------------------------------------------------------------------------------------------- events

    def _enqueue(self, event: api.Proposed, proposed: list[Command], effects: Effects) -> None:
        options, reject = self._options, effects.rejections.append
        for command in event.commands:
            size = len(command.payload)
            if not self._state.voting:
                reject(Reject(command, Reason.NOT_LEADER, True))
            elif self._sealing:
                reject(Reject(command, Reason.SEALED, True))
            elif size > COMMAND_BYTES_MAX:
                reject(Reject(command, Reason.UNSUPPORTED, True))
            elif self._queued_operations >= options.queue_max or (
                self._queued_bytes > 0 and self._queued_bytes + size > options.queue_bytes_max
            ):
                reject(Reject(command, Reason.OVERLOADED, True, self._context.replica))
            else:
                self._queued_operations += command.count
                self._queued_bytes += size
                proposed.append(command)

    def _write_commands(self, commands: list[Command]) -> None:
        options = self._options
        batch: list[Command] = []
        operations = size = 0
        for command in commands:
            if batch and (
                operations + command.count > options.batch_max or size + len(command.payload) > options.batch_bytes_max
            ):
                self._write(Commands(tuple(batch)))
                batch, operations, size = [], 0, 0
            batch.append(command)
            operations += command.count
            size += len(command.payload)
        if batch:
            self._write(Commands(tuple(batch)))

    def _write(self, record: Commands | Seal) -> None:
        self._state.writes.append(api.Put(LOG_TABLE, slot_key(self._next_slot), record))
        self._pending.append((self._state.next_ticket, self._next_slot, record))
        self._next_slot += 1

    def _end_step(self, effects: Effects) -> None:
        """Continue the replay, then deliver newly durable slots and grant reads."""
        if self._sealed is None:
            self._replay(effects)
        pending = self._pending
        while pending and pending[0][0] <= self._state.durable and self._replayed and self._sealed is None:
            _, slot, record = pending.popleft()
            if isinstance(record, Commands):
                for command in record.commands:
                    self._queued_operations -= command.count
                    self._queued_bytes -= len(command.payload)
            self._deliver(slot, record, effects)
        if self._sealed is not None:
            effects.refused_reads.extend(api.RejectRequest(token, Reason.SEALED) for token in self._reads)
        elif self._replayed:
            effects.reads.extend(api.GrantRead(token, self._delivered) for token in self._reads)
        else:
            return
        self._reads = []

    @property
    def _replayed(self) -> bool:
        return self._delivered >= self._replay_to

    def _replay(self, effects: Effects) -> None:
        """Deliver a bounded number of slots from disk."""
        first = self._delivered + 1
        last = min(self._replay_to, self._delivered + REPLAY_SLOTS_MAX)
        if first <= last:
            for key, record in self._context.stable.scan(LOG_TABLE, slot_key(first), slot_key(last + 1)):
                assert isinstance(record, Commands | Seal)
                self._deliver(slot_of(key), record, effects)
                if self._sealed is not None:
                    return
        if not self._replayed:
            effects.timers[REPLAY_TIMER] = self._state.now

    def _deliver(self, slot: int, record: Commands | Seal, effects: Effects) -> None:
        assert slot == self._delivered + 1, f"slot {slot} is to be delivered after {self._delivered}"
        if isinstance(record, Seal):
            self._sealing = True
            self._sealed = effects.sealed = api.Sealed(slot, record.configuration)
            return
        self._delivered = slot
        effects.deliveries.append(api.Deliver(slot, record.commands))

    def _on_read(self, event: api.ReadRequested, effects: Effects) -> None:
        if not self._state.voting:
            effects.refused_reads.append(api.RejectRequest(event.token, Reason.NOT_LEADER))
        elif len(self._reads) >= self._options.queue_max:
            effects.refused_reads.append(api.RejectRequest(event.token, Reason.OVERLOADED, hint=self._context.replica))
        else:
            self._reads.append(event.token)

    def _on_reconfigure(self, event: api.Reconfigure, effects: Effects) -> None:
        refuse = effects.refused_reads.append
        if event.configuration.epoch != self._context.configuration.epoch + 1:
            refuse(api.RejectRequest(event.token, Reason.UNSUPPORTED))
        elif not self._state.voting:
            refuse(api.RejectRequest(event.token, Reason.NOT_LEADER))
        elif self._sealing:
            refuse(api.RejectRequest(event.token, Reason.SEALED))
        else:
            self._sealing = True
            self._write(Seal(event.configuration))

    def _on_snapshot(self, event: api.SnapshotTaken | api.SnapshotInstalled) -> None:
        frontier = event.frontier
        assert isinstance(frontier, int)
        if isinstance(event, api.SnapshotInstalled):
            # There is no peer to send one, but a driver may restore a backup into an idle replica.
            assert frontier >= self._delivered
            assert not self._pending, "a snapshot was installed over commands in flight"
            self._delivered = frontier
            self._next_slot = max(self._next_slot, frontier + 1)
            self._replay_to = max(self._replay_to, frontier)
        assert frontier <= self._delivered, f"a snapshot at {frontier} of a state at {self._delivered}"
        self._state.writes.append(api.Discard(LOG_TABLE, slot_key(0), slot_key(frontier + 1)))
        self._floor = max(self._floor, frontier)

    # -------------------------------------------------------------------------------------------------------- queries

    def status(self) -> api.Status:
        return api.Status(
            role="leader" if self._state.voting else "learner",
            leader=self._context.replica if self._state.voting else None,
            ballot=str(self._context.configuration.epoch),
            decided=self._delivered,
            delivered=self._delivered,
            accepting=self._state.voting and not self._sealing and self._queued_operations < self._options.queue_max,
            log_first=self._floor + 1,
            queued=self._queued_operations,
            in_flight=len(self._pending),
        )

    def check(self) -> None:
        assert self._queued_operations >= 0
        assert self._queued_bytes >= 0
        assert self._delivered < self._next_slot
        slots = [slot for _, slot, _ in self._pending]
        assert slots == list(range(self._next_slot - len(slots), self._next_slot))
        tickets = [ticket for ticket, _, _ in self._pending]
        assert tickets == sorted(tickets)


def _validate(configuration: api.Configuration, options: NullOptions) -> None:
    if len(configuration.members) != 1:
        raise api.ConfigurationError(
            f"members: protocol 'null' replicates nothing and takes one member, not {len(configuration.members)}; "
            "choose another protocol"
        )
    require_positive(options, "batch_max", "batch_bytes_max", "queue_max", "queue_bytes_max")


PROTOCOL: Final = api.ProtocolSpec(
    name="null",
    summary="One replica without replication: the upper bound for benchmarks.",
    capabilities=api.Capabilities(
        total_order=True,
        transactions=True,
        compare_and_set=True,
        exactly_once=True,
        reads=frozenset({"log", "read-index"}),
        routing="leader",
        crash_recovery=True,
        reconfiguration=True,
    ),
    messages=(),
    tables={LOG_TABLE: (Commands, Seal)},
    options=NullOptions,
    create=Null,
    validate=_validate,
    simulation=SimulationSpec(invariants="null", slow_links=True, replicas=(1,)),
)

"""The safety checks of a schedule. They compare positions, so that the search needs no state machine."""

from __future__ import annotations

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from typing import NamedTuple, TypeAlias

from replica.consensus.frontiers import covers
from replica.consensus.interface import Answer, Command, Configuration, Deliver, Footprint, ReplicaId, Sealed
from replica.kv.batches import decode_results
from replica.simulation.environment.world import World
from replica.simulation.invariants.base import InvariantChecker, Ledger
from replica.simulation.oracles.base import format_commands
from replica.simulation.oracles.registers import RegisterOracle
from replica.simulation.search.requests import create_command, parse_operation
from replica.simulation.search.schedule import Action
from replica.simulation.search.storage import AppliedPositions
from replica.simulation.violation import Violation
from replica.simulation.workload.history import OK, UNKNOWN, ClientOperation

Slot: TypeAlias = tuple[str, int]
"""An object, and a position in it."""


class Request(NamedTuple):
    """A request, with the writes that clients had observed when it arrived."""

    replica: ReplicaId
    footprint: Footprint
    follows: frozenset[Slot]


class LogOracle:
    """Checks agreement, the order of conflicting commands, and that a request sees the writes that preceded it."""

    def __init__(
        self, configuration: Configuration, checker: InvariantChecker, ledgers: Mapping[ReplicaId, Ledger]
    ) -> None:
        self._configurations = {configuration.epoch: configuration}
        self._seals: dict[int, Sealed] = {}
        """By the epoch that they end."""
        self._decided_in: dict[int, int] = {}
        """By epoch, the last position of a total order that was delivered in it."""
        self._checker = checker
        self._ledgers = ledgers
        self.decisions: dict[Slot, tuple[Command, ...]] = {}
        self.writes: list[tuple[Slot, Command]] = []
        """The decided writes, in the order of their first delivery."""
        self.observed: set[Slot] = set()
        """The writes that were applied where their client waits, or that a read has seen."""
        self._requests: dict[int, Request] = {}
        self._executed_at: dict[int, Slot] = {}
        self._refused: set[int] = set()
        self._writers: dict[bytes, set[Slot]] = {}
        self._predecessors: dict[tuple[Slot, int], set[Slot]] = {}

    def on_request(self, action: Action) -> None:
        """Record the arrival of a command or a read."""
        touched = create_command(action.detail, action.number, footprints=True).footprint
        assert touched is not None
        self._requests[action.number] = Request(action.replica, touched, frozenset(self.observed))

    def on_refused(self, command: Command) -> None:
        """Check a definite rejection."""
        self._refused.add(command.session)
        self._check_refusal(command)

    def _check_refusal(self, command: Command) -> None:
        if command.session in self._refused and command.session in self._executed_at:
            raise Violation("definite refusals", f"{format_commands([command])} is both refused and decided")

    def on_seal(self, replica: ReplicaId, seal: Sealed, state: AppliedPositions) -> bool:
        """Check that all replicas end an epoch alike, after all of its decisions. Return True for the first one."""
        epoch = seal.configuration.epoch - 1
        is_first = epoch not in self._seals
        known = self._seals.setdefault(epoch, seal)
        if known != seal:
            raise Violation("one value per slot", f"r{replica} ends epoch {epoch} with {seal}, not with {known}")
        assert isinstance(seal.frontier, int)
        if (last := self._decided_in.get(epoch, 0)) >= seal.frontier:
            raise Violation(
                "one value per slot",
                f"r{replica} ends epoch {epoch} at position {seal.frontier}, which delivered {last}",
            )
        if seal.frontier > state.end_of("") + 1:
            raise Violation("prefixes", f"r{replica} ends epoch {epoch} at {seal.frontier} after {state.end_of('')}")
        if is_first:
            self._configurations[epoch + 1] = seal.configuration
            self._checker.entered(seal.configuration)
        return is_first

    def on_delivery(self, replica: ReplicaId, delivery: Deliver, state: AppliedPositions, epoch: int) -> None:
        """Check a delivery before it is added to ``state``."""
        slot = delivery.object, delivery.position
        self._decided_in[epoch] = max(self._decided_in.get(epoch, 0), delivery.position)
        if epoch in self._seals and covers(delivery.position, self._seals[epoch].frontier):
            raise Violation(
                "one value per slot", f"r{replica} delivers position {delivery.position} after the end of epoch {epoch}"
            )
        if not delivery.object and delivery.position != state.end_of("") + 1:
            raise Violation("prefixes", f"r{replica} delivers position {delivery.position} after {state.end_of('')}")
        if slot not in self.decisions:
            self._decide(slot, delivery.commands, self._configurations[epoch])
        elif self.decisions[slot] != delivery.commands:
            raise Violation(
                "one value per slot",
                f"r{replica} delivers {format_commands(delivery.commands)} at {_format_slot(slot)}, "
                f"where {format_commands(self.decisions[slot])} was delivered before",
            )
        if slot in state.positions:
            return
        for command in delivery.commands:
            if self._executed_at.get(command.session) != slot:  # a duplicate, or a command of the protocol's own
                continue
            request = self._requests[command.session]
            if delivery.object:
                self._check_order(replica, slot, command.session, state)
            if request.replica == replica and request.footprint.writes:
                self.observed.add(slot)

    def _decide(self, slot: Slot, commands: tuple[Command, ...], configuration: Configuration) -> None:
        self.decisions[slot] = commands
        name, position = slot
        if name:
            self._checker.decided_in(name, position, commands, configuration, self._ledgers)
        else:
            self._checker.decided(position, commands, configuration, self._ledgers)
        for command in commands:
            if command.session in self._requests and command.session not in self._executed_at:
                self._executed_at[command.session] = slot
                self._check_refusal(command)
                for key in self._requests[command.session].footprint.writes:
                    self._writers.setdefault(key, set()).add(slot)
                    self.writes.append((slot, command))

    def _conflicting_writes(self, touched: Footprint) -> set[Slot]:
        slots: set[Slot] = set()
        for key, writers in self._writers.items():
            if key in touched.writes or key in touched.reads or any(low <= key < high for low, high in touched.ranges):
                slots |= writers
        return slots

    def _check_order(self, replica: ReplicaId, slot: Slot, number: int, state: AppliedPositions) -> None:
        request = self._requests[number]
        conflicts = self._conflicting_writes(request.footprint)
        before = conflicts & state.positions
        if (slot, number) not in self._predecessors:
            # Another replica has applied the key's other writes without this one, so they come first.
            earlier = self._conflicting_writes(Footprint(writes=request.footprint.writes)) - {slot}
            self._predecessors[slot, number] = before | earlier
        if differing := before ^ self._predecessors[slot, number]:
            raise Violation(
                "one order per key",
                f"r{replica} orders {_format_slot(slot)} and {_format_slot(min(differing))}, which conflict, "
                "differently from an earlier delivery",
            )
        self._check_recency(replica, number, conflicts - before)

    def on_read(self, replica: ReplicaId, number: int, seen: AbstractSet[Slot]) -> None:
        """Check a read that is served from a state with the positions ``seen``."""
        conflicts = self._conflicting_writes(self._requests[number].footprint)
        self._check_recency(replica, number, conflicts - seen)
        self.observed |= conflicts & seen

    def _check_recency(self, replica: ReplicaId, number: int, unseen: set[Slot]) -> None:
        if missed := unseen & self._requests[number].follows:
            raise Violation(
                "linearizability",
                f"r{replica} executes request {number} without the write at {_format_slot(min(missed))}, "
                "which a client had observed before the request arrived",
            )


def _format_slot(slot: Slot) -> str:
    return f"{slot[0]}:{slot[1]}" if slot[0] else f"position {slot[1]}"


class RegisterHistory:
    """The requests to a register protocol, which answers them itself."""

    def __init__(
        self, world: World, configuration: Configuration, checker: InvariantChecker, ledgers: Mapping[ReplicaId, Ledger]
    ) -> None:
        self._world = world
        self._oracle = RegisterOracle(world, configuration, checker)
        self._oracle.ledgers.update(ledgers)
        self._calls: dict[int, ClientOperation] = {}

    def on_request(self, action: Action) -> None:
        """Record the arrival of a command."""
        number, operation = action.number, parse_operation(action.detail, action.number)
        self._calls[number] = ClientOperation(number, number, operation, self._world.now, "log", outcome=UNKNOWN)

    def on_answer(self, replica: ReplicaId, answer: Answer) -> None:
        """Record the first answer to a command."""
        self._oracle.answered(replica, answer.command)
        call = self._calls[answer.command.session]
        if call.outcome != OK:
            (call.result,) = decode_results(answer.results, 1)
            call.outcome, call.completed, call.replica = OK, self._world.now, replica

    def check(self) -> None:
        """Raise `Violation` unless the history is linearizable."""
        self._oracle.check_linearizable(list(self._calls.values()))

"""Test oracle for protocols that order commands per object: all replicas must agree on the order of each key.

For each key, the oracle keeps the commands that may write it, in the order of their first delivery. Every other
replica, and every restart, must deliver them in that order, with each read between the same two writes. All replicas
must deliver the same value at each position of an object. The oracle also executes the commands on a `PerKeyModel` and
compares each result that a client receives with the model's.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, TypeAlias

from replica.consensus.interface import Command, Configuration, Deliver, Footprint, Install, ReplicaId
from replica.kv import operations as kv
from replica.kv.batches import footprint, unpack
from replica.kv.objects.positions import Positions
from replica.simulation.environment.world import World
from replica.simulation.invariants.base import InvariantChecker
from replica.simulation.oracles.base import Oracle, format_commands
from replica.simulation.oracles.per_key_model import Execution, PerKeyModel
from replica.simulation.oracles.precedence_graph import OrderedOperation, check_acyclic
from replica.simulation.oracles.state_diff import first_difference
from replica.simulation.oracles.total_order_model import same_result
from replica.simulation.server.state import ObjectState
from replica.simulation.violation import Violation
from replica.simulation.workload.history import OK, ClientOperation
from replica.simulation.workload.history_export import record_per_object
from replica.verification.history import Recorder

DIGEST_EVERY: Final = 16
"""Deliveries of a replica between comparisons of whole states."""

Place: TypeAlias = tuple[str, int, int]
"""A decided command: object, position, and its index at that position."""


class ObjectOracle(Oracle):
    """Checks one run of a protocol that orders commands per object."""

    checks = (
        "one value per slot",
        "one order per key",
        "state digests",
        "acknowledged implies decided",
        "acknowledged implies durable",
        "exactly once",
        "definite refusals",
        "linearizability",
        "one configuration per epoch",
    )

    def __init__(
        self, world: World, configuration: Configuration, checker: InvariantChecker, *, sessions_max: int
    ) -> None:
        super().__init__(world, configuration, checker)
        self.store = PerKeyModel(sessions_max=sessions_max)
        self._decisions: dict[tuple[str, int], tuple[Command, ...]] = {}
        self._delivered: dict[str, Positions] = {}
        self._touched: dict[tuple[str, int], list[Footprint]] = {}
        self._orders: dict[bytes, list[Place]] = {}
        """By key, the commands that may write it."""
        self._reads: dict[tuple[Place, bytes], int] = {}
        """For a command that reads a key, the number of writes to the key that precede it."""
        self._cursors: dict[ReplicaId, dict[bytes, int]] = {}
        """By replica and key, the number of writes delivered."""
        self._steps: dict[ReplicaId, int] = {}
        self._digests: dict[str, str] = {}

    @property
    def positions(self) -> int:
        return len(self._decisions)

    # ------------------------------------------------------------------------------------------------------ replicas

    def started(self, replica: ReplicaId, state: ObjectState) -> None:
        for name, positions in state.machine.positions.items():
            if not _within(positions, self._delivered.get(name)):
                raise Violation(
                    "one order per key",
                    f"r{replica} starts with object {name!r} at a position that was never delivered",
                )
        self._cursors[replica] = {}
        self._place(replica, state, self._orders)

    def _place(self, replica: ReplicaId, state: ObjectState, keys: Iterable[bytes]) -> None:
        """Locate a state in each key's order. Raises `Violation` if it has skipped a write."""
        cursors = self._cursors[replica]
        for key in keys:
            held = [state.machine.holds(name, position) for name, position, _ in self._orders[key]]
            count = sum(held)
            if not all(held[:count]):
                missing = self._orders[key][held.index(False)]
                raise Violation(
                    "one order per key",
                    f"r{replica} has key {key!r} without what was decided at {_format_place(missing)}",
                )
            cursors[key] = count

    def stopped(self, replica: ReplicaId) -> None:
        self._cursors.pop(replica, None)

    def state_replaced(self, replica: ReplicaId, state: ObjectState) -> None:
        self.started(replica, state)
        self._compare(replica, state)

    def delivered(self, replica: ReplicaId, delivery: Deliver, state: ObjectState) -> None:
        name, position = delivery.object, delivery.position
        if not name or position < 1:
            raise Violation("invariants of the protocol", f"r{replica} delivers position {position} of object {name!r}")
        known = self._decisions.get((name, position))
        first = known is None
        if first:
            self._decide(delivery)
        elif known != delivery.commands:
            raise Violation(
                "one value per slot",
                f"r{replica} delivers {format_commands(delivery.commands)} at {name}:{position}, "
                f"where {format_commands(known or ())} was delivered before",
            )
        if state.machine.holds(name, position):
            self._world.count("deliveries passed over")
            return
        for index, touched in enumerate(self._touched[name, position]):
            self._order(replica, (name, position, index), touched, first=first)
        if first:
            for command in delivery.commands:
                self.store.execute(command)

    def _decide(self, delivery: Deliver) -> None:
        name, position = delivery.object, delivery.position
        self._decisions[name, position] = delivery.commands
        self._touched[name, position] = [
            Footprint(*footprint(unpack(command.payload).operations)) for command in delivery.commands
        ]
        self._delivered.setdefault(name, Positions(above=[])).add(position)
        self.checker.decided_in(name, position, delivery.commands, self.configuration, self.ledgers)
        self._note_decided(delivery.commands)

    def _order(self, replica: ReplicaId, place: Place, touched: Footprint, *, first: bool) -> None:
        cursors = self._cursors[replica]
        for key in self._read_keys(touched):
            cursor = cursors.get(key, 0)
            expected = self._reads.setdefault((place, key), cursor) if first else self._reads.get((place, key), 0)
            if cursor != expected:
                raise Violation(
                    "one order per key",
                    f"r{replica} delivers {_format_place(place)}, which reads key {key!r}, after {cursor} writes; "
                    f"others did after {expected}",
                )
        for key in touched.writes:
            order = self._orders.setdefault(key, [])
            cursor = cursors.get(key, 0)
            if first and cursor == len(order):
                order.append(place)
            elif cursor >= len(order) or order[cursor] != place:
                expected_place = _format_place(order[cursor]) if cursor < len(order) else "nothing"
                raise Violation(
                    "one order per key",
                    f"r{replica} delivers {_format_place(place)}, which may write key {key!r}, where others deliver "
                    f"{expected_place}",
                )
            cursors[key] = cursor + 1

    def _read_keys(self, touched: Footprint) -> list[bytes]:
        """Return the keys that are read but not written. A range contributes the keys that were ever written."""
        keys = dict.fromkeys(touched.reads)
        for low, high in touched.ranges:
            keys.update(dict.fromkeys(key for key in sorted(self._orders) if low <= key and (not high or key < high)))
        return [key for key in keys if key not in touched.writes]

    def installed(self, replica: ReplicaId, install: Install, state: ObjectState) -> None:
        reached = self._delivered.get(install.object)
        if reached is None or reached.frontier < install.position:
            raise Violation(
                "one order per key",
                f"r{replica} installs object {install.object!r} at {install.position}, never delivered",
            )
        self._world.count("objects installed")
        key = install.object.encode("latin-1")
        self._place(replica, state, [key] if key in self._orders else [])
        self._compare(replica, state)

    def applied(self, replica: ReplicaId, state: ObjectState) -> None:
        self._steps[replica] = steps = self._steps.get(replica, 0) + 1
        if steps % DIGEST_EVERY == 0:
            self._compare(replica, state)

    def _compare(self, replica: ReplicaId, state: ObjectState) -> None:
        """Compare a state's digest with those of replicas that have applied the same positions."""
        digest = state.machine.digest()
        known = self._digests.setdefault(digest.standing, digest.digest)
        if known != digest.digest:
            raise Violation(
                "state digests",
                f"r{replica} differs from others that have applied the same {digest.progress} positions, "
                f"{self._difference(state)}",
            )

    def _difference(self, state: ObjectState) -> str:
        """Describe how a state differs from the model, at each key's own revision."""
        held = state.machine.query([kv.Range(b"", b"")])[0]
        assert isinstance(held, kv.Ranged)
        pasts = {item.key: self.store.keys[item.key].past for item in held.items if item.key in self.store.keys}
        once = [pasts[item.key][item.mod_revision] for item in held.items
                if item.key in pasts and item.mod_revision < len(pasts[item.key])]  # fmt: skip
        return first_difference(held.items, [item for item in once if item is not None])

    def is_caught_up(self, state: ObjectState) -> bool:
        positions = state.machine.positions
        return all(positions.get(name) == reached for name, reached in self._delivered.items())

    def check_final_state(self, replica: ReplicaId, state: ObjectState) -> None:
        if not self.is_caught_up(state):
            raise Violation("liveness", f"r{replica} has not applied everything that was decided")
        self._compare(replica, state)
        answered = state.machine.query([kv.Range(b"", b"")])[0]
        assert isinstance(answered, kv.Ranged)
        keys = self.store.keys
        expected = tuple(entry for key in sorted(keys) if (entry := keys[key].entry) is not None)
        if answered.items != expected:
            raise Violation(
                "acknowledged implies durable",
                f"r{replica} holds {len(answered.items)} keys, the decided commands give {len(expected)}; they differ "
                f"{first_difference(answered.items, expected)}",
            )

    # ------------------------------------------------------------------------------------------------------- clients

    def session_unknown(self, session: int) -> None:
        if not any(session <= key.floor for key in self.store.keys.values()):
            raise Violation("exactly once", f"session {session} was answered as unknown, and no key has evicted it")

    def acknowledged(self, call: ClientOperation, result: kv.AnyResult) -> None:
        executed = self.store.executed.get((call.session, call.sequence))
        if executed is None:
            raise Violation(
                "acknowledged implies decided",
                f"operation {call.session}:{call.sequence} was answered {result!r} and was never executed",
            )
        if not any(same_result(result, each.result) for each in executed):
            raise Violation(
                "exactly once",
                f"operation {call.session}:{call.sequence} was answered {result!r}, its one execution gives "
                f"{executed[0].result!r}",
            )

    def read(self, operation: kv.AnyOperation, result: kv.AnyResult) -> None:
        """Check that every returned item existed at its revision."""
        if isinstance(result, kv.Got) and isinstance(operation, kv.Get):
            self._check_item(operation, operation.key, result.revision, result.item)
        elif isinstance(result, kv.Ranged):
            for item in result.items:
                self._check_item(operation, item.key, item.mod_revision, item)
        else:
            raise Violation("linearizable reads", f"{operation!r} was answered {result!r}")

    def _check_item(self, operation: kv.AnyOperation, key: bytes, revision: int, item: kv.KeyValue | None) -> None:
        held = self.store.keys.get(key)
        past = [None] if held is None else held.past
        if revision >= len(past):
            raise Violation("linearizable reads", f"{operation!r} saw revision {revision}, before it was decided")
        if past[revision] != item:
            raise Violation(
                "linearizable reads", f"{operation!r} was answered {item!r}; at that revision it is {past[revision]!r}"
            )

    # ----------------------------------------------------------------------------------------------------------- end

    def check_linearizable(self, history: Sequence[ClientOperation]) -> int:
        placed: list[OrderedOperation] = []
        checked = 0
        remaining = dict(self.store.executed)
        for call in history:
            if call.consistency == "stale":
                continue
            executed = (
                remaining.pop((call.session, call.sequence), []) if call.session else _sessionless_executions(call)
            )
            if call.outcome == OK and call.result is not None:
                result = call.result
                executed = [each for each in executed if same_result(result, each.result)]
                if any((each.made, each.saw) != (executed[0].made, executed[0].saw) for each in executed):
                    self._world.count("reads with an ambiguous execution")
                    continue
            elif executed and not executed[0].made:
                continue
            if executed:
                saw = self._with_absent_keys(call.operation, executed[0].saw)
                completed = call.completed if call.outcome == OK else None
                checked += completed is not None
                name = f"#{call.number} of client {call.client} ({call.operation!r})"
                placed.append(OrderedOperation(name, call.invoked, completed, executed[0].made, saw))
        for (session, sequence), executed in remaining.items():
            if executed[0].made:
                placed.append(OrderedOperation(f"{session}:{sequence}", 0.0, None, executed[0].made, executed[0].saw))
        check_acyclic(placed)
        return checked

    def _with_absent_keys(self, operation: kv.AnyOperation, saw: dict[bytes, int]) -> dict[bytes, int]:
        """Add the keys that a range read observed as absent and that were written later."""
        if not isinstance(operation, kv.Range):
            return saw
        inside = (
            key for key in self.store.keys if operation.first <= key and (not operation.last or key < operation.last)
        )
        return {**dict.fromkeys(inside, 0), **saw}

    def record(
        self, recorder: Recorder, history: Sequence[ClientOperation], faults: Sequence[tuple[float, str]]
    ) -> None:
        record_per_object(recorder, history, lambda call: (call.session, call.sequence) in self.store.executed, faults)


def _sessionless_executions(call: ClientOperation) -> list[Execution]:
    """Infer from its result which revisions a read outside any session observed."""
    if isinstance(call.operation, kv.Get) and isinstance(call.result, kv.Got):
        return [Execution(call.result, {}, {call.operation.key: call.result.revision})]
    if isinstance(call.result, kv.Ranged):
        return [Execution(call.result, {}, {item.key: item.mod_revision for item in call.result.items})]
    return []


def _within(positions: Positions, reached: Positions | None) -> bool:
    if reached is None:
        return positions.frontier == 0 and not positions.above
    return positions.frontier <= reached.frontier and all(
        reached.holds(first) and reached.holds(last) for first, last in positions.above
    )


def _format_place(place: Place) -> str:
    return f"{place[0]}:{place[1]}"

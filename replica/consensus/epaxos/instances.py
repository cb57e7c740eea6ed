"""The EPaxos instance table: the proposed, accepted, decided and executed instances of each space (leader).

Memory holds the known, unexecuted instances; executed ones stay on disk until they are discarded. Each space has four
watermarks, ``executed <= decided <= known <= highest``. The first three end the prefixes that are executed (single
instances above it may be too), decided, and known to have a given value or none. ``highest`` is the highest number ever
seen. The state machine is at ``executed``. Installing a peer's snapshot may move that back, but never the others.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Final

import msgspec

from replica.consensus.interface import Command, CorruptRecord, Frontier, Put, Record, ReplicaId
from replica.consensus.slots.retention import LogRetention
from replica.consensus.slots.values import Batch, decode_value

from .graph import DependencyGraph
from .history import History, Trace, closing_in
from .instance import Instance, Space
from .interference import NO_ACCESS, ConflictIndex, access_set_of
from .messages import (
    FLOOR_KEY,
    FLOOR_TABLE,
    NUMBER_MAX,
    VALUES_TABLE,
    VOTES_TABLE,
    Dependencies,
    Floor,
    InstanceId,
    Phase,
    Value,
    Vote,
    instance_key,
    number_of,
)

if TYPE_CHECKING:
    from .state import EPaxosState

DOUBLINGS_MAX: Final = 16
"""Each failed recovery doubles an instance's timeout. This many times take any `recovery_s` to the limit."""

DECISION_SYNCS: Final = 8
"""Syncs that a decision may take. An earlier recovery would only preempt a leader whose disk is as slow as this one."""

RECOVERY_TIMEOUT_MAX_S: Final = 8.0
"""The limit of that doubling."""


class Instances:
    def __init__(self, state: EPaxosState) -> None:
        self._state = state
        self.spaces = tuple(Space(member, rank) for rank, member in enumerate(state.members))
        self.by_member = {space.replica: space for space in self.spaces}
        self.conflicts = ConflictIndex(len(self.spaces))
        self.floor = list(state.no_dependencies)
        """Up to here records have been discarded, by rank."""
        self.reached = list(state.no_dependencies)
        """By rank, the longest prefix ever executed. This replica's proposals follow it."""
        self.undecided: dict[InstanceId, Instance] = {}
        self.retention = tuple(LogRetention(state.options) for _ in state.members)
        """By rank, the executed instances that are retained on disk."""
        self._sizes = list(state.no_dependencies)
        self.pending = DependencyGraph(self.spaces)
        self.history = History(len(self.spaces), self._decided_on_disk)
        self.on_learned: Callable[[InstanceId], None]
        """Called when an instance's value or decision becomes known."""

    # ----------------------------------------------------------------------------------------------------------- lookup

    @property
    def executed(self) -> Dependencies:
        """By rank, the end of the executed prefix."""
        return tuple(space.executed for space in self.spaces)

    @property
    def proposed(self) -> int:
        """The highest number of this replica's own space that it may have used."""
        space = self.by_member[self._state.replica]
        return max(space.highest, space.executed)

    def frontier(self, numbers: Dependencies | list[int]) -> dict[str, int]:
        """Convert numbers by rank to a frontier by object."""
        return {str(space.replica): number for space, number in zip(self.spaces, numbers, strict=True) if number}

    def numbers(self, frontier: Frontier) -> list[int]:
        """Convert a frontier by object to numbers by rank. The frontier 0 is empty."""
        if isinstance(frontier, int):
            assert frontier == 0, "the instances of EPaxos have no common order"
            return [0] * len(self.spaces)
        return [frontier.get(str(space.replica), 0) for space in self.spaces]

    def find(self, space: ReplicaId, number: int) -> Instance | None:
        """Return an instance if it is known and unexecuted."""
        return self.by_member[space].live.get(number)

    def has_executed(self, space: ReplicaId, number: int) -> bool:
        return self.by_member[space].has_executed(number)

    def obtain(self, space: ReplicaId, number: int) -> Instance:
        """Return an unexecuted instance, creating it if necessary."""
        where = self.by_member[space]
        instance = where.live.get(number)
        if instance is None:
            state = self._state
            assert not where.has_executed(number), f"instance {space}.{number} has been executed"
            instance = Instance(space, number, where.rank, state.first_ballot, state.no_dependencies)
            where.live[number] = instance
            where.highest = max(where.highest, number)
            self.undecided[instance.id] = instance
            instance.due = state.now + self.recovery_timeout(instance)
        return instance

    def recovery_timeout(self, instance: Instance) -> float:
        """Return how long to wait before recovering an instance: staggered by rank, and longer after failures."""
        state = self._state
        n = len(self.spaces)
        stagger = (state.rank[state.replica] - instance.rank) % n or n
        base = state.options.recovery_s
        doubled = base * 2 ** min(instance.tries, DOUBLINGS_MAX)
        grown = min(max(doubled, DECISION_SYNCS * state.disk.sync_s), RECOVERY_TIMEOUT_MAX_S)
        # The jitter must grow with the timeout, since one recovery may take several times ``base``.
        return float(grown * (1.0 + state.randomness.uniform(0.0, 0.3)) + base * 0.5 * (stagger - 1))

    def archived(self, space: ReplicaId, number: int) -> Instance | None:
        """Read an executed instance from disk, or return None if its record is gone. Raises `CorruptRecord`."""
        state = self._state
        where = self.by_member[space]
        if number <= self.floor[where.rank]:
            return None
        key = instance_key(space, number)
        vote = state.stable.get(VOTES_TABLE, key)
        if not isinstance(vote, Vote) or vote.phase is not Phase.COMMITTED:
            return None
        value = state.stable.get(VALUES_TABLE, key)
        return self._from_records(where, number, vote, value if isinstance(value, Value) else None)

    # ------------------------------------------------------------------------------------------------------- learning

    def prepare(self, instance: Instance, value: bytes, commands: tuple[Command, ...] | None) -> None:
        """Decode a value before it is learned, to compute dependencies. The proposer passes ``commands`` instead."""
        if commands is None:
            commands = self._decoded(instance, value)
        instance.commands = commands
        instance.access = access_set_of(commands)

    def learn(self, instance: Instance, value: bytes, initial: Dependencies | None = None) -> None:
        """Record the leader's value, and its initial dependencies if known. Durable at `EPaxosState.written`.

        From now on, later interfering instances depend on this one.
        """
        fresh = instance.value is None
        if fresh:
            if instance.access is None:
                self.prepare(instance, value, None)
            assert instance.access is not None
            instance.value = value
            self.conflicts.add(instance.rank, instance.number, instance.access)
            self.pending.add(instance)
        assert instance.value == value, f"two values for {instance}"
        if instance.initial is None and initial is not None:
            instance.initial = initial
        elif not fresh:
            assert initial is None or instance.initial == initial, f"two initial dependencies for {instance}"
            return
        self._state.save(instance, value=True)
        self._advance(self.spaces[instance.rank])
        self.on_learned(instance.id)

    def _decoded(self, instance: Instance, value: bytes) -> tuple[Command, ...]:
        try:
            content = decode_value(value)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            problem = f"the value is malformed: {error}"
        else:
            if isinstance(content, Batch):
                return content.commands
            problem = "the value is not a batch of commands"
        raise CorruptRecord(VALUES_TABLE, instance_key(instance.space, instance.number), problem)

    def dependencies(self, instance: Instance, initial: Dependencies | list[int]) -> Dependencies:
        """Return ``initial`` plus the interfering instances known here.

        Later instances of the same leader depend on this one anyway, and are left out.
        """
        assert instance.access is not None
        numbers = list(initial)
        if not self.conflicts.lies_within(numbers):
            self.conflicts.collect(instance.access, numbers)
        numbers[instance.rank] = min(numbers[instance.rank], instance.number - 1)
        return tuple(numbers)

    def decide(self, instance: Instance, noop: bool, dependencies: Dependencies) -> None:
        """Record a decision. Durable at `EPaxosState.written`."""
        assert not instance.decided
        assert noop or instance.value is not None
        instance.phase = Phase.COMMITTED
        instance.noop = noop
        instance.dependencies = dependencies
        instance.ticket = self._state.next_ticket
        self._state.save(instance)
        self.undecided.pop(instance.id, None)
        for rank, number in enumerate(dependencies):
            space = self.spaces[rank]
            space.highest = max(space.highest, number)
        if noop and instance.access is not None:
            self.pending.remove(instance)
        self._advance(self.spaces[instance.rank])
        self.on_learned(instance.id)

    def _advance(self, space: Space) -> None:
        """Move the marks ``known`` and ``decided`` as far as they go."""
        space.known = _prefix(space, space.known, lambda instance: instance.value is not None or instance.decided)
        space.decided = _prefix(space, space.decided, lambda instance: instance.decided)

    def execute(self, instance: Instance) -> None:
        """Record that an instance was delivered to the state machine."""
        space = self.spaces[instance.rank]
        del space.live[instance.number]
        if not instance.noop:
            self.pending.remove(instance)
        self.history.add(*_trace(instance))
        self._sizes[space.rank] += len(instance.value or b"")
        if instance.number == space.executed + 1:
            number = instance.number
            while number + 1 in space.above:
                number += 1
                space.above.discard(number)
            space.executed = number
            self.reached[space.rank] = max(self.reached[space.rank], number)
            self.retention[space.rank].delivered(number, self._sizes[space.rank])
            self._sizes[space.rank] = 0
        else:
            space.above.add(instance.number)

    # ------------------------------------------------------------------------------------------- restart, and snapshots

    def restore(self, applied: Frontier, snapshot: Frontier, mark: bytes) -> None:
        """Rebuild from stable storage. Raises `CorruptRecord`.

        The state is at ``applied``, and the durable snapshot, whose mark is ``mark``, at ``snapshot``. If that was
        installed from a peer, the disk need not hold the instances that it covers.
        """
        record = self._state.stable.get(FLOOR_TABLE, FLOOR_KEY)
        if isinstance(record, Floor):
            self.floor = list(record.floor)
            if record.reached:
                self.reached = list(record.reached)
        covered = self.numbers(snapshot)
        for space, number, covers in zip(self.spaces, self.numbers(applied), covered, strict=True):
            start = max(number, covers)
            if start < self.floor[space.rank]:
                key = instance_key(space.replica, self.floor[space.rank])
                raise CorruptRecord(VOTES_TABLE, key, f"records begin after this instance, but the state is at {start}")
            self._set_executed(space, start)
        self._load_history(mark, covered)
        if any(map(int.__gt__, self.reached, covered)):
            # This disk may not hold all of it, yet it will be reported to peers. Even if the state is lost, later
            # proposals must follow it.
            self.write_floor()
        for space in self.spaces:
            self._load(space)

    def write_floor(self) -> None:
        """Persist `floor` and `reached`."""
        record = Floor(tuple(self.floor), tuple(self.reached))
        self._state.writes.append(Put(FLOOR_TABLE, FLOOR_KEY, record))

    def _load_history(self, mark: bytes, covered: list[int]) -> None:
        try:
            self.history.load(mark, covered, self.executed)
            self._state.closing |= closing_in(mark) == self._state.epoch
        except msgspec.DecodeError as error:
            raise CorruptRecord("the mark of the snapshot", b"", f"its EPaxos history is malformed: {error}") from None

    def reset_to(self, frontier: Frontier, mark: bytes) -> None:
        """Reset to a state at ``frontier``. Later instances must be executed again.

        That includes instances that were executed as part of an earlier snapshot, for which the disk may hold only a
        vote. Their decisions must be learned again, and until then the vote counts like any other.
        """
        for space, number in zip(self.spaces, self.numbers(frontier), strict=True):
            for known in [known for known in space.live if known <= number]:
                instance = space.live.pop(known)
                self.undecided.pop(instance.id, None)
                if instance.access is not None and not (instance.noop and instance.decided):
                    self.pending.remove(instance)
            self.retention[space.rank].clear()
            again = space.above | set(range(number + 1, space.executed + 1))
            space.above = set()
            space.decided = space.known = 0
            self._set_executed(space, number)
            for missing in sorted(each for each in again if each > number):
                key = instance_key(space.replica, missing)
                vote = self._state.stable.get(VOTES_TABLE, key)
                if isinstance(vote, Vote):
                    self._readmit(space, missing, vote, self._state.stable.get(VALUES_TABLE, key))
        for space in self.spaces:
            self._advance(space)
        self._load_history(mark, self.numbers(frontier))

    def _set_executed(self, space: Space, number: int) -> None:
        space.executed = number
        space.highest = max(space.highest, number)
        self.reached[space.rank] = max(self.reached[space.rank], number)
        floor = self.conflicts.floor
        # The keys of earlier instances are not in the conflict index.
        floor[space.rank] = max(floor[space.rank], number)

    def _load(self, space: Space) -> None:
        state = self._state
        first = instance_key(space.replica, space.executed + 1)
        last = instance_key(space.replica, NUMBER_MAX)
        values = {number_of(key): record for key, record in state.stable.scan(VALUES_TABLE, first, last)}
        for key, vote in state.stable.scan(VOTES_TABLE, first, last):
            assert isinstance(vote, Vote)
            number = number_of(key)
            self._readmit(space, number, vote, values.get(number))
        self._advance(space)

    def _readmit(self, space: Space, number: int, vote: Vote, value: Record | None) -> None:
        """Load an unexecuted instance, with this replica's promise and vote, from its records."""
        instance = self._from_records(space, number, vote, value if isinstance(value, Value) else None)
        space.live[number] = instance
        space.highest = max(space.highest, number)
        for rank, highest in enumerate(instance.dependencies):
            self.spaces[rank].highest = max(self.spaces[rank].highest, highest)
        if not instance.decided:
            instance.due = self._state.now + self.recovery_timeout(instance)
            self.undecided[instance.id] = instance
        self._index(instance)

    def _index(self, instance: Instance) -> None:
        if instance.access is not None:
            self.conflicts.add(instance.rank, instance.number, instance.access)
            if not (instance.noop and instance.decided):
                self.pending.add(instance)

    def _from_records(self, space: Space, number: int, vote: Vote, value: Value | None) -> Instance:
        instance = Instance(space.replica, number, space.rank, vote.ballot, vote.dependencies)
        instance.voted = vote.voted
        instance.phase = vote.phase
        instance.noop = vote.noop
        if value is not None:
            self.prepare(instance, value.value, None)
            instance.value = value.value
            instance.initial = value.initial
        elif vote.phase is not Phase.UNKNOWN and not vote.noop:
            key = instance_key(space.replica, number)
            raise CorruptRecord(VALUES_TABLE, key, "there is a vote for a value of which there is no record")
        return instance

    # ---------------------------------------------------------------------------------------------------- iteration

    def beyond(self, dependencies: Dependencies) -> Iterator[Instance]:
        """Yield the known, unexecuted instances that ``dependencies`` do not cover."""
        for space, number in zip(self.spaces, dependencies, strict=True):
            for known in sorted(space.live):
                if known > number:
                    yield space.live[known]

    def executed_conflict(self, instance: Instance) -> InstanceId | None:
        """Return an executed instance that conflicts with this undecided one, if any. Raises `CorruptRecord`.

        It conflicts if it interferes, is not among the initial dependencies, and does not depend on this instance.
        """
        assert instance.access is not None
        assert instance.initial is not None
        found = self.history.against(instance.rank, instance.number, instance.access, instance.initial)
        return None if found is None else (self.spaces[found[0]].replica, found[1])

    def is_blind(self, instance: Instance) -> bool:
        """Return True if such a conflicting instance may have been executed and forgotten."""
        initial = instance.initial
        assert initial is not None
        if not self.history.is_blind(instance.rank, initial):
            return False
        # The conflict index may still rule it out.
        met = self.dependencies(instance, initial)
        return any(
            now > then for rank, (now, then) in enumerate(zip(met, initial, strict=True)) if rank != instance.rank
        )

    def decided_traces(self) -> Iterator[Trace]:
        """Yield the decided instances not executed since this start. The state may still contain some of them."""
        for space in self.spaces:
            for instance in space.live.values():
                if instance.decided:
                    yield _trace(instance)

    def _decided_on_disk(self, rank: int, first: int, last: int) -> Iterator[Trace]:
        """Yield a space's decisions on disk in ``[first, last]``, without no-ops. Raises `CorruptRecord`."""
        state, space = self._state, self.spaces[rank]
        begin, end = instance_key(space.replica, first), instance_key(space.replica, last + 1)
        for key, vote in state.stable.scan(VOTES_TABLE, begin, end):
            if isinstance(vote, Vote) and vote.phase is Phase.COMMITTED and not vote.noop:
                value = state.stable.get(VALUES_TABLE, key)
                instance = self._from_records(space, number_of(key), vote, value if isinstance(value, Value) else None)
                yield _trace(instance)

    def check(self) -> None:
        state = self._state
        for space in self.spaces:
            assert self.floor[space.rank] <= space.executed, "records discarded that were not executed"
            assert space.executed <= space.decided <= space.known <= space.highest, (
                f"space {space.replica}: {space.executed}, {space.decided}, {space.known}, {space.highest}"
            )
            assert all(number > space.executed + 1 for number in space.above)
            for number, instance in space.live.items():
                assert not space.has_executed(number)
                assert instance.voted <= instance.ballot or instance.decided
                assert instance.decided == (instance.id not in self.undecided)
                assert instance.value is not None or instance.noop or instance.phase is Phase.UNKNOWN
                assert (
                    instance.phase is Phase.COMMITTED
                    or instance.phase is Phase.ACCEPTED
                    or (instance.voted == state.first_ballot)
                )


def _prefix(space: Space, start: int, counts: Callable[[Instance], bool]) -> int:
    """Return the end of the consecutive numbers after ``start`` whose instances are executed or satisfy ``counts``."""
    number = max(start, space.executed)
    while counts(instance) if (instance := space.live.get(number + 1)) is not None else number + 1 in space.above:
        number += 1
    return number


def _trace(instance: Instance) -> Trace:
    """Return the history entry of a decided instance."""
    access = NO_ACCESS if instance.noop else instance.access
    assert access is not None
    return Trace(instance.rank, instance.number, instance.dependencies, access)

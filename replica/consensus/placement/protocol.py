"""One replica: the logs of the master and of the regions, the keys on their way, and the wish to move them."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterator
from typing import Final

import msgspec

from replica.consensus.composition.embedding import stable_of
from replica.consensus.composition.forwarding import BACKOFF_FACTOR_MAX
from replica.consensus.interface import (
    Command,
    Configuration,
    Context,
    CorruptRecord,
    Event,
    Frontier,
    Proposed,
    ReplicaId,
    SnapshotTaken,
)
from replica.consensus.logs import PartitionedLogs, key_of
from replica.consensus.logs.messages import LogMessage
from replica.consensus.multipaxos.messages import LOG_TABLE, AcceptedRecord, CatchUp, DecidedRecord
from replica.consensus.slots.values import Batch, decode_value
from replica.consensus.slots.window import slot_key, slot_of
from replica.consensus.wpaxos.policies import Policy

from .locations import MASTER, Arrival, KeyLocations, MoveOrder, to_command
from .options import (
    PlacementOptions,
    homes_by_log,
    master_log,
    parse_options,
    quorums_by_log,
    regions_of,
    survives_region_loss,
)

NEXT_TIMER: Final = "next"
"""Something was proposed after the logs had taken their turns."""

TRACKED_KEYS_MAX: Final = 1 << 16
"""Keys of which is remembered who accessed them; when there are more, all are forgotten, and counted anew."""


class AccessTracker(msgspec.Struct):
    """What the leader of a log knows of a key that lives there."""

    policy: Policy
    rests_until: float


class RegionalLogs(PartitionedLogs):
    """Keys live in one log each, and move. Whoever derives from it says where they begin and when they move."""

    _options: PlacementOptions

    def __init__(self, context: Context, options: PlacementOptions, *, bugs: frozenset[str] = frozenset()) -> None:
        """``bugs`` plants known mistakes for tests (see `planted`); no option reaches them."""
        configuration = context.configuration
        regions = regions_of(configuration, options)
        self._regions = ["", *regions]
        """By log. That of the master has no name here."""
        self._region_of = {replica: region for region, members in regions.items() for replica in members}
        names = [f"log {log}" for log in range(len(self._regions))]
        quorums = quorums_by_log(configuration, options)
        super().__init__(context, options, names, homes_by_log(configuration, options), quorums, bugs=bugs)
        self._outlives_regions = survives_region_loss(configuration, options)
        self._master_log = master_log(configuration, options)
        self._places: KeyLocations
        self._tenures: dict[bytes, AccessTracker] = {}
        self._asked: dict[bytes, dict[tuple[int, int], Command]] = {}
        """By key, the commands whose clients wait here."""
        self._leads: list[bool] = [False] * len(names)
        """By log: does this replica lead it, as of the last tick?"""
        self._steps: dict[bytes, tuple[float, float]] = {}
        """By key on its way, when the next step is to be asked for again, and how long to wait then."""
        self._fetched_at: dict[int, float] = {}

    @abstractmethod
    def _birthplace(self, key: bytes) -> int:
        """The log in which a key lives that has never moved."""

    @abstractmethod
    def _policy(self, log: int) -> Policy:
        """Who watches a key that lives there: told the region of each access, it names the region that should have the
        key, or "" for the master."""

    # ---------------------------------------------------------------------------------------------------------- restart

    def _begin(self, applied: Frontier, snapshot: Frontier, mark: bytes) -> None:
        """See the base. Where the keys were is known of the snapshot; what has moved since stands in the logs."""
        covered, stands = self._positions(snapshot), self._positions(applied)
        if "a snapshot does not say where keys live" in self._bugs:
            mark = b""
        self._places = KeyLocations(self._birthplace, mark, covered, self._bugs)
        for log, (after, last) in enumerate(zip(covered, stands, strict=True)):
            for position, commands in self._stored(log, after + 1, last):
                self._places.decided(log, position, tuple(each for each in commands if not each.count))
        for _ in self._places.due():
            pass  # the state has it
        assert self._places.delivered == stands, "the state has what follows an arrival, and not what led to it"
        super()._begin(applied, snapshot, mark)

    def _stored(self, log: int, first: int, last: int) -> Iterator[tuple[int, tuple[Command, ...]]]:
        """What was decided in these slots, which have been applied. Raises `CorruptRecord`."""
        expected = first
        for key, record in stable_of(self._state.stable, log).scan(LOG_TABLE, slot_key(first), slot_key(last + 1)):
            assert isinstance(record, AcceptedRecord | DecidedRecord), f"a {type(record).__name__} in the log"
            try:
                content = decode_value(record.value)
            except msgspec.DecodeError as error:
                raise CorruptRecord(LOG_TABLE, key, f"the decided value is malformed: {error}") from None
            if slot_of(key) != expected or not isinstance(content, Batch):
                break
            yield expected, content.commands
            expected += 1
        if expected <= last:
            raise CorruptRecord(LOG_TABLE, slot_key(expected), "it has been applied, and there is no record of it")

    def snapshot_mark(self, frontier: Frontier) -> bytes:
        """Where the keys live there."""
        return self._places.mark(self._positions(frontier))

    def _check_successor(self, configuration: Configuration) -> None:
        super()._check_successor(configuration)
        quorums_by_log(configuration, parse_options(configuration))

    def _next_epoch_mark(self, successor: Configuration) -> bytes:
        """See the base: keys go on living in their region, as far as there is one of that name."""
        logs = {region: log for log, region in enumerate(["", *regions_of(successor, parse_options(successor))])}
        return self._places.bequeath([logs.get(region) for region in self._regions])

    def _on_rare(self, event: Event) -> None:
        super()._on_rare(event)
        if isinstance(event, SnapshotTaken):
            self._places.forget(self._positions(event.frontier))

    # --------------------------------------------------------------------------------------------------------- commands

    def _route(self, key: bytes, command: Command) -> None:
        self._asked.setdefault(key, {})[command.session, command.sequence] = command
        place = self._places.of(key)
        if not place.left:  # else it is asked for where the key arrives
            self._offer(place.log, (command,))

    def _propose(self, commands: tuple[Command, ...]) -> None:
        super()._propose(commands)
        self._accessed(self._state.replica, commands)

    def _on_forward(self, sender: ReplicaId, log: int, commands: tuple[Command, ...]) -> None:
        """See the base. What is known to be a stray takes up no slot: its replica will see the key arrive elsewhere."""
        super()._on_forward(
            sender, log, tuple(each for each in commands if not each.count or self._places.lives(each, log))
        )
        self._accessed(sender, commands)

    def _decided(self, log: int, position: int, commands: tuple[Command, ...]) -> None:
        self._places.decided(log, position, commands)

    def _deliver(self, log: int, position: int, commands: tuple[Command, ...]) -> None:
        for command in commands if self._asked else ():
            key = key_of(command) or b""
            asked = self._asked.get(key, {})
            if asked.pop((command.session, command.sequence), None) and not asked:
                del self._asked[key]
        super()._deliver(log, position, commands)

    def _end_step(self) -> None:
        """Deliver what may be delivered, and have keys go on."""
        places, core = self._places, self._state
        for log, position, commands, strays in places.due():
            self._deliver(log, position, commands)
            self._counters["strays"] += strays
        changed, places.changed = places.changed, {}
        for key, arrived in changed.items():
            self._tenures.pop(key, None)
            self._steps.pop(key, None)
            self._step_on(key)
            if arrived:  # what was asked for where it lived before, and was not delivered there, never will be
                for command in [*self._asked.get(key, {}).values()]:
                    self._route(key, command)
        if any(part.events for part in self._parts):
            core.timer(NEXT_TIMER, core.now)

    def _tick(self) -> None:
        super()._tick()
        self._leads = [part.status().leader == self._state.replica for part in self._parts]
        for key in self._places.moving:
            if self._state.now >= self._steps.get(key, (0.0, 0.0))[0]:
                self._step_on(key)

    # ---------------------------------------------------------------------------------------------------------- moving

    def _accessed(self, by: ReplicaId, commands: tuple[Command, ...]) -> None:
        """Commands have come from the clients of a replica: should their keys live elsewhere?"""
        places, now = self._places, self._state.now
        for command in commands:
            key = key_of(command) if command.count else None
            if key is None:
                continue
            place = places.of(key)
            if place.left or place.ordered > place.moves or not self._leads[place.log]:
                continue
            tenure = self._tenures.get(key)
            if tenure is None:
                if len(self._tenures) >= TRACKED_KEYS_MAX:
                    self._tenures.clear()
                rest = self._options.steal_rest_s if place.moves else 0.0
                tenure = self._tenures[key] = AccessTracker(self._policy(place.log), now + rest)
            wanted = tenure.policy.accessed(self._region_of[by])
            if wanted is None or now < tenure.rests_until or (places.full and not place.moves):
                continue
            to = self._regions.index(wanted)
            if self._parts[to].status().leader is not None:  # else the key would wait there for a leader
                tenure.rests_until = now + BACKOFF_FACTOR_MAX * self._options.retransmit_s
                self._parts[MASTER].events.append(Proposed((to_command(MoveOrder(key, place.moves + 1, to)),)))

    def _step_on(self, key: bytes) -> None:
        """If a key is on its way, and this replica leads the log that should say something, have it said."""
        step = self._places.next_step(key)
        if step is None:
            return
        log, entry = step
        if self._parts[log].status().leader != self._state.replica:
            return
        if isinstance(entry, Arrival) and not self._is_known(entry, log):
            return
        retransmit = self._options.retransmit_s
        patience = min(2 * self._steps.get(key, (0.0, retransmit / 2))[1], BACKOFF_FACTOR_MAX * retransmit)
        self._steps[key] = (self._state.now + patience, patience)
        self._counters["moves"] += isinstance(entry, Arrival)
        self._parts[log].events.append(Proposed((to_command(entry),)))

    def _is_known(self, arrival: Arrival, log: int) -> bool:
        """Would the new log go on if the region that the key comes from were lost now?

        Everybody in the new one waits for what was decided in the old one. Where that may be held by a single region, a
        quorum of the new one has to have it first.
        """
        if self._outlives_regions:
            return True
        standing = self._retention.delivered.items()
        there = {replica for replica, stands in standing if stands and stands[arrival.log] >= arrival.position}
        return self._quorums[log].phase2({self._state.replica, *there})

    def _on_delivery_report(self, sender: ReplicaId, delivered: tuple[int, ...]) -> None:
        """See the base. What a log without a leader has decided is fetched from whoever has it."""
        super()._on_delivery_report(sender, delivered)
        for log, (theirs, own) in enumerate(zip(delivered, self._places.delivered, strict=False)):
            if theirs > own and self._state.now >= self._fetched_at.get(log, 0.0) + self._options.retransmit_s:
                status = self._parts[log].status()
                if status.leader is None and isinstance(status.decided, int) and theirs > status.decided:
                    self._fetched_at[log] = self._state.now
                    self._state.send(sender, LogMessage(log, CatchUp(status.decided + 1)))

    def check(self) -> None:
        """Assert the invariants of all logs, and of the keys."""
        super().check()
        self._places.check()

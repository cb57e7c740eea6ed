"""The base replica of VPaxos and WanKeeper: runs the master's and the regions' logs and migrates keys between them."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterable, Iterator
from functools import partial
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
    Message,
    Proposed,
    Protocol,
    ReplicaId,
    SnapshotTaken,
)
from replica.consensus.logs import PartitionedLogs, key_of
from replica.consensus.logs.messages import LogMessage
from replica.consensus.multipaxos.messages import LOG_TABLE, AcceptedRecord, CatchUp, DecidedRecord, HeartbeatAck
from replica.consensus.option_checks import options_of
from replica.consensus.planting import plant
from replica.consensus.slots.values import Batch, decode_value
from replica.consensus.slots.window import slot_key, slot_of
from replica.consensus.wpaxos.policies import Policy

from .locations import MASTER, Arrival, KeyLocations, MoveOrder, to_command
from .messages import Relay
from .options import (
    PlacementOptions,
    homes_by_log,
    master_log,
    quorums_by_log,
    regions_of,
    survives_region_loss,
    voters_by_log,
)
from .relays import LocalLog, Relays

NEXT_TIMER: Final = "next"
"""Triggers another step when an entry was proposed after the logs were stepped."""

TRACKED_KEYS_MAX: Final = 1 << 16
"""Keys whose accesses are tracked. Beyond it, all statistics are reset."""


class AccessTracker(msgspec.Struct):
    """A log leader's access statistics for one of its keys."""

    policy: Policy
    cooldown_until: float


class RegionalLogs(PartitionedLogs):
    """Logs between which keys migrate. A subclass defines where keys start and when they move."""

    _options: PlacementOptions

    def __init__(self, context: Context, options: PlacementOptions, *, bugs: frozenset[str] = frozenset()) -> None:
        """``bugs`` is for tests only (see `planted`)."""
        configuration = context.configuration
        regions = regions_of(configuration, options)
        self._regions = ["", *regions]
        """The region of each log; empty for the master's."""
        self._region_of = {replica: region for region, members in regions.items() for replica in members}
        names = [f"log {log}" for log in range(len(self._regions))]
        quorums = quorums_by_log(configuration, options)
        super().__init__(context, options, names, homes_by_log(configuration, options), quorums, bugs=bugs)
        self._survives_region_loss = survives_region_loss(configuration, options)
        self._master_log = master_log(configuration, options)
        self._voters = voters_by_log(configuration, options)
        self._relays = Relays(
            self._state, dict(enumerate(regions.values(), 1)), self._leader_of, options.election_timeout_min_s
        )
        self._locations: KeyLocations
        self._trackers: dict[bytes, AccessTracker] = {}
        self._waiting: dict[bytes, dict[tuple[int, int], Command]] = {}
        """The commands whose clients wait here, by key."""
        self._leads: list[bool] = [False] * len(names)
        """For each log, whether this replica led it at the last tick."""
        self._steps: dict[bytes, tuple[float, float]] = {}
        """For each moving key, when to propose its next step again, and the current backoff."""
        self._held_arrivals: dict[bytes, None] = {}
        """Keys whose arrival waits for delivery reports (`_is_history_replicated`)."""
        self._fetched_at: dict[int, float] = {}
        self._load_locations = partial(KeyLocations, self._initial_log, bugs=bugs)
        plant(self, bugs, __package__)

    @abstractmethod
    def _initial_log(self, key: bytes) -> int:
        """Return the log of a key that has never moved."""

    @abstractmethod
    def _policy(self, log: int) -> Policy:
        """Return a migration policy for a key in ``log``. It names a region, or "" for the master."""

    # ---------------------------------------------------------------------------------------------------- the hierarchy

    def _create(self, log: int, context: Context) -> Protocol:
        voters = self._voters[log]
        if len(voters) == len(self._region_of):
            return super()._create(log, context)
        publish = partial(self._relays.publish, log, voters)
        return LocalLog(
            context, self._options, quorums=self._quorums[log], voters=voters, publish=publish, bugs=self._bugs
        )

    def _leader_of(self, log: int) -> ReplicaId | None:
        return self._parts[log].status().leader

    def _on_received(self, sender: ReplicaId, message: Message) -> None:
        if isinstance(message, Relay):
            self._counters["relayed"] += len(message.decided.values)
            message = LogMessage(message.log, message.decided)
            self._relays.pass_on(message)
        elif isinstance(message, LogMessage) and isinstance(message.message, HeartbeatAck):
            self._relays.answered(sender)
        super()._on_received(sender, message)

    # ---------------------------------------------------------------------------------------------------------- restart

    def _begin(self, applied: Frontier, snapshot: Frontier, mark: bytes) -> None:
        """Load the locations from the snapshot's mark, and replay later moves from the logs."""
        covered, positions = self._positions(snapshot), self._positions(applied)
        self._locations = self._load_locations(mark, covered)
        for log, (after, last) in enumerate(zip(covered, positions, strict=True)):
            for position, commands in self._read_applied(log, after + 1, last):
                self._locations.decided(log, position, tuple(each for each in commands if not each.count))
        for _ in self._locations.due():
            pass  # already applied to the state
        assert self._locations.delivered == positions, "the state is past an arrival but not past its departure"
        super()._begin(applied, snapshot, mark)

    def _read_applied(self, log: int, first: int, last: int) -> Iterator[tuple[int, tuple[Command, ...]]]:
        """Yield the commands of slots that have been applied. Raises `CorruptRecord`."""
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
        """Return the keys' locations as of ``frontier``."""
        return self._locations.mark(self._positions(frontier))

    def _check_successor(self, configuration: Configuration) -> None:
        super()._check_successor(configuration)
        quorums_by_log(configuration, options_of(configuration, PlacementOptions))

    def _next_epoch_mark(self, successor: Configuration) -> bytes:
        """Return the next epoch's locations: keys stay in their region if it still exists."""
        logs = {
            region: log
            for log, region in enumerate(["", *regions_of(successor, options_of(successor, PlacementOptions))])
        }
        return self._locations.next_epoch_mark([logs.get(region) for region in self._regions])

    def _on_rare(self, event: Event) -> None:
        super()._on_rare(event)
        if isinstance(event, SnapshotTaken):
            self._locations.forget(self._positions(event.frontier))

    # --------------------------------------------------------------------------------------------------------- commands

    def _route(self, key: bytes, command: Command) -> None:
        self._waiting.setdefault(key, {})[command.session, command.sequence] = command
        location = self._locations.of(key)
        if not location.left:  # otherwise it is submitted when the key arrives
            self._offer(location.log, (command,))

    def _propose(self, commands: tuple[Command, ...]) -> None:
        super()._propose(commands)
        self._accessed(self._state.replica, commands)

    def _on_forward(self, sender: ReplicaId, log: int, commands: tuple[Command, ...]) -> None:
        """Drop known strays, so that they take no slot. Their replica resubmits them when the key arrives."""
        super()._on_forward(
            sender, log, tuple(each for each in commands if not each.count or self._locations.lives_in(each, log))
        )
        self._accessed(sender, commands)

    def _decided(self, log: int, position: int, commands: tuple[Command, ...]) -> None:
        self._locations.decided(log, position, commands)

    def _deliver(self, log: int, position: int, commands: tuple[Command, ...]) -> None:
        for command in commands if self._waiting else ():
            key = key_of(command) or b""
            waiting = self._waiting.get(key, {})
            if waiting.pop((command.session, command.sequence), None) and not waiting:
                del self._waiting[key]
        super()._deliver(log, position, commands)

    def _end_step(self) -> None:
        """Deliver the slots that are due, and advance moving keys."""
        locations, state = self._locations, self._state
        for log, position, commands, strays in locations.due():
            self._deliver(log, position, commands)
            self._counters["strays"] += strays
        changed, locations.changed = locations.changed, {}
        for key, arrived in changed.items():
            self._trackers.pop(key, None)
            self._steps.pop(key, None)
            self._advance_move(key)
            if arrived:  # commands that the old log has not delivered never will be
                for command in [*self._waiting.get(key, {}).values()]:
                    self._route(key, command)
        if changed and not self._survives_region_loss:
            self._report_departures(changed)
        if any(part.events for part in self._parts):
            state.timer(NEXT_TIMER, state.now)

    def _tick(self) -> None:
        super()._tick()
        self._leads = [part.status().leader == self._state.replica for part in self._parts]
        for key in self._locations.moving:
            if self._state.now >= self._steps.get(key, (0.0, 0.0))[0]:
                self._advance_move(key)

    # ---------------------------------------------------------------------------------------------------------- moving

    def _accessed(self, by: ReplicaId, commands: tuple[Command, ...]) -> None:
        """Record accesses by a replica's clients, and propose the moves that the policy calls for."""
        locations, now = self._locations, self._state.now
        for command in commands:
            key = key_of(command) if command.count else None
            if key is None:
                continue
            location = locations.of(key)
            if location.left or location.ordered > location.moves or not self._leads[location.log]:
                continue
            tracker = self._trackers.get(key)
            if tracker is None:
                if len(self._trackers) >= TRACKED_KEYS_MAX:
                    self._trackers.clear()
                cooldown_s = self._options.steal_rest_s if location.moves else 0.0
                tracker = self._trackers[key] = AccessTracker(self._policy(location.log), now + cooldown_s)
            wanted = tracker.policy.accessed(self._region_of[by])
            if wanted is None or now < tracker.cooldown_until or (locations.full and not location.moves):
                continue
            to = self._regions.index(wanted)
            if self._leader_of(to) is not None:  # otherwise the key would wait there for a leader
                tracker.cooldown_until = now + BACKOFF_FACTOR_MAX * self._options.retransmit_s
                self._parts[MASTER].events.append(Proposed((to_command(MoveOrder(key, location.moves + 1, to)),)))

    def _advance_move(self, key: bytes) -> None:
        """Propose the next entry of a key's move, if this replica leads the log that it belongs in."""
        self._held_arrivals.pop(key, None)
        step = self._locations.next_step(key)
        if step is None:
            return
        log, entry = step
        if self._leader_of(log) != self._state.replica:
            return
        if isinstance(entry, Arrival) and not self._is_history_replicated(entry, log):
            self._held_arrivals[key] = None
            return
        retransmit = self._options.retransmit_s
        backoff_s = min(2 * self._steps.get(key, (0.0, retransmit / 2))[1], BACKOFF_FACTOR_MAX * retransmit)
        self._steps[key] = (self._state.now + backoff_s, backoff_s)
        self._counters["moves"] += isinstance(entry, Arrival)
        self._parts[log].events.append(Proposed((to_command(entry),)))

    def _is_history_replicated(self, arrival: Arrival, log: int) -> bool:
        """Return True if the new log could continue even if the key's old region were lost now.

        Every replica of the new log waits for the old log's decisions. If a single region may hold those, a quorum of
        the new log must have them first.
        """
        if self._survives_region_loss:
            return True
        reported = self._retention.delivered.items()
        caught_up = {
            replica for replica, positions in reported if positions and positions[arrival.log] >= arrival.position
        }
        return self._quorums[log].phase2({self._state.replica, *caught_up})

    def _report_departures(self, keys: Iterable[bytes]) -> None:
        """Report at once to the leaders that wait for this replica to have the history of a departed key."""
        replica = self._state.replica
        steps = filter(None, map(self._locations.next_step, keys))
        logs = {log for log, entry in steps if isinstance(entry, Arrival) and replica in self._voters[log]}
        leaders = {leader for leader in map(self._leader_of, logs) if leader is not None and leader != replica}
        for leader in sorted(leaders):
            self._state.send(leader, self._delivery_report())

    def _on_delivery_report(self, sender: ReplicaId, delivered: tuple[int, ...]) -> None:
        """Also propose the arrivals that waited for it, and fetch the decisions of a leaderless log from the peer."""
        super()._on_delivery_report(sender, delivered)
        for key in list(self._held_arrivals):
            self._advance_move(key)
        for log, (theirs, own) in enumerate(zip(delivered, self._locations.delivered, strict=False)):
            if theirs > own and self._state.now >= self._fetched_at.get(log, 0.0) + self._options.retransmit_s:
                status = self._parts[log].status()
                if status.leader is None and isinstance(status.decided, int) and theirs > status.decided:
                    self._fetched_at[log] = self._state.now
                    self._state.send(sender, LogMessage(log, CatchUp(status.decided + 1)))

    def check(self) -> None:
        """Assert the invariants of all logs and of the locations."""
        super().check()
        self._locations.check()

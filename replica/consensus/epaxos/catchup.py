"""EPaxos catch-up and log compaction: gossips progress, fetches missed decisions and discards executed instances.

A commit is sent once. A replica that misses it sees the gap in a peer's next `Progress`, and if the gap persists,
fetches the decisions in chunks. If the peer has discarded them, it requests a snapshot. Instances that all replicas
have executed are dropped from memory; on disk, some are retained before the local snapshot.

A snapshot replaces the whole state, so two replicas that each lack what the other has discarded cannot help each other.
Records that a peer lacks are therefore discarded only if this replica has executed everything that the peer recently
reported, in which case a snapshot helps the peer. Otherwise this replica lacks something too, and the two catch up from
each other's records. A peer that has been silent for long is not waited for.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from replica.consensus.interface import Discard, Frontier, ReplicaId, SnapshotWish

from .execution import Execution
from .instance import Space
from .instances import Instances
from .messages import VALUES_TABLE, VOTES_TABLE, Commit, Dependencies, Entry, Fetch, FetchReply, Progress, instance_key
from .rounds import Rounds
from .state import QUIET_TICKS, EPaxosState

FETCH_INSTANCES_MAX: Final = 1024
"""Instances in one chunk."""

FETCH_AHEAD_MAX: Final = 8192
"""A replica stops fetching a space while it holds this many decided, unexecuted instances of it."""

SILENT_PERIODS: Final = 10
"""After this many times ``QUIET_TICKS`` of silence a peer may be gone, and records are no longer kept for it."""

SNAPSHOT_TIMEOUT_S: Final = 10.0
"""A snapshot request that was neither fulfilled nor refused is repeated after this time."""


class CatchUp:
    """Reports progress, and requests and serves decided instances."""

    def __init__(self, state: EPaxosState, instances: Instances, rounds: Rounds, execution: Execution) -> None:
        self._state = state
        self._instances = instances
        self._rounds = rounds
        self._execution = execution
        self._last_reported: Dependencies = state.no_dependencies
        self._quiet = 0
        self._peers: dict[ReplicaId, Dependencies] = {}
        """What each peer last reported as executed, since this replica started."""
        self._proposed: dict[ReplicaId, int] = {}
        """The highest instance number that each had used at that time."""
        self._reported_at: dict[ReplicaId, float] = {}
        """The time of that report, or this replica's start if there was none."""
        self._stuck: list[tuple[int, float]] = [(0, 0.0)] * len(state.members)
        """By rank: the end of the decided prefix, and since when it has been there."""
        self._asked: list[int] = [0] * len(state.members)
        """By rank: the first number of the last fetch."""
        self._requested_at: float | None = None
        self._requested: list[int] = []

    def start(self) -> None:
        """Start the peers' silence timers."""
        self._reported_at = dict.fromkeys(self._state.others, self._state.now)

    # --------------------------------------------------------------------------------------------------------- progress

    def tick(self) -> None:
        """Report progress, forget what all replicas have executed, and fetch what has been missing for a while."""
        state, instances = self._state, self._instances
        executed = instances.executed
        self._quiet += 1
        if executed != self._last_reported or self._quiet >= QUIET_TICKS:
            self._last_reported = executed
            self._quiet = 0
            state.post_all(Progress(executed, instances.proposed))
        self._trim_history(executed)
        # A peer that has not reported may have executed nothing; then only the key limit bounds memory.
        reported = (self._peers.get(peer, state.no_dependencies) for peer in state.others)
        instances.conflicts.forget([min(column) for column in zip(executed, *reported, strict=True)])
        for rank, space in enumerate(instances.spaces):
            mark, since = self._stuck[rank]
            if space.decided != mark:
                self._stuck[rank] = (space.decided, state.now)
            elif state.now >= since + state.options.retransmit_s:
                ahead = [
                    peer for peer in state.others if self._peers.get(peer, state.no_dependencies)[rank] > space.decided
                ]
                if ahead and space.decided - space.executed < FETCH_AHEAD_MAX and not self._awaits_snapshot:
                    self._stuck[rank] = (space.decided, state.now)
                    peer = ahead[state.randomness.randrange(0, len(ahead))]
                    self._fetch(peer, space)

    def _trim_history(self, executed: Dependencies) -> None:
        state, instances = self._state, self._instances
        everywhere: Dependencies | None = None
        proposed = state.no_dependencies
        if all(peer in self._proposed for peer in state.others):
            reported = (self._peers[peer] for peer in state.others)
            everywhere = tuple(min(column) for column in zip(executed, *reported, strict=True))
            used = {**self._proposed, state.replica: instances.proposed}
            proposed = tuple(used[member] for member in state.members)
        instances.history.tick(executed, everywhere, proposed)

    def on_progress(self, sender: ReplicaId, message: Progress) -> None:
        """Record a peer's progress. It can move backwards, so the latest report wins."""
        self._peers[sender] = message.executed
        self._reported_at[sender] = self._state.now
        self._proposed[sender] = message.proposed

    # -------------------------------------------------------------------------------------------------------- fetching

    @property
    def _awaits_snapshot(self) -> bool:
        return (
            self._requested_at is not None
            and self._state.now < self._requested_at + SNAPSHOT_TIMEOUT_S
            and any(needed > done for needed, done in zip(self._requested, self._instances.executed, strict=True))
        )

    def _fetch(self, peer: ReplicaId, space: Space) -> None:
        self._asked[space.rank] = space.decided + 1
        self._state.post(peer, Fetch(space.replica, space.decided + 1))

    def on_fetch(self, sender: ReplicaId, message: Fetch) -> None:
        """Reply with a chunk of decided instances."""
        instances = self._instances
        space = instances.by_member[message.space]
        entries: list[Entry] = []
        size = 0
        floor = tuple(instances.floor)
        for number in range(message.first, min(message.first + FETCH_INSTANCES_MAX, space.highest + 1)):
            if space.has_executed(number):
                instance = instances.archived(message.space, number)
                if instance is None:
                    if not entries:
                        floor = self._snapshot_floor(message.space, number)
                    break
            else:
                instance = space.live.get(number)
                if instance is None or not instance.decided:
                    continue
            value = b"" if instance.noop else instance.value or b""
            size += len(value)
            if entries and size > self._state.options.chunk_bytes_max:
                break
            entries.append(Entry(number, instance.noop, value, instance.dependencies))
        self._state.post(sender, FetchReply(message.space, message.first, tuple(entries), floor))

    def send_executed(self, to: ReplicaId, space: ReplicaId, number: int) -> None:
        """Send the decision of an executed instance, or report that it was discarded."""
        instance = self._instances.archived(space, number)
        if instance is None:
            self._state.post(to, FetchReply(space, number, (), self._snapshot_floor(space, number)))
            return
        value = b"" if instance.noop else instance.value or b""
        self._state.post(to, Commit(space, number, instance.noop, value, instance.dependencies))

    def _snapshot_floor(self, space: ReplicaId, number: int) -> Dependencies:
        """Return what a snapshot must cover for a peer that needs an executed instance whose record is gone."""
        instances = self._instances
        if number <= instances.floor[self._state.rank[space]]:
            return tuple(instances.floor)
        return tuple(map(max, instances.floor, instances.executed))

    def on_fetch_reply(self, sender: ReplicaId, message: FetchReply) -> None:
        """Learn a chunk of decisions, then fetch the next chunk or request a snapshot."""
        state, instances = self._state, self._instances
        space = instances.by_member[message.space]
        for entry in message.entries:
            if space.has_executed(entry.number):
                continue
            instance = instances.obtain(message.space, entry.number)
            if instance.decided:
                continue
            if not entry.noop:
                instances.learn(instance, entry.value)
            self._rounds.learned(instance, entry.noop, entry.dependencies)
        if message.entries:
            known = self._peers.get(sender, state.no_dependencies)[space.rank]
            more = message.first <= space.decided < known and space.decided - space.executed < FETCH_AHEAD_MAX
            # Continue only from the latest request. If every duplicate reply caused a new request, a network that
            # duplicates messages would be flooded.
            if more and message.first == self._asked[space.rank]:
                self._fetch(sender, space)
        elif not space.has_executed(message.first) and message.first <= message.floor[space.rank]:
            self._request_snapshot(sender, message.floor)

    def _request_snapshot(self, peer: ReplicaId, floor: Dependencies) -> None:
        if self._awaits_snapshot:
            return
        self._requested_at, self._requested = self._state.now, list(floor)
        self._state.effects.snapshot_wish = SnapshotWish(peer, self._instances.frontier(floor))

    # -------------------------------------------------------------------------------------------------------- snapshots

    def on_taken(self, frontier: Frontier) -> None:
        """Discard old records that a durable local snapshot at ``frontier`` covers.

        The state may contain more than is known to be executed: single instances that came with a peer's snapshot.
        """
        instances = self._instances
        covered = map(min, instances.numbers(frontier), instances.executed)
        numbers = [retention.floor(number) for retention, number in zip(instances.retention, covered, strict=True)]
        for limit in self._retention_limits():
            numbers = list(map(min, numbers, limit))
        self._discard(numbers)

    def _retention_limits(self) -> Iterator[Dependencies]:
        """Yield the progress of the peers that need records because a snapshot might not help them."""
        state, executed = self._state, self._instances.executed
        for peer in state.others:
            reported = self._peers.get(peer, state.no_dependencies)
            since = state.now - self._reported_at[peer]
            helped = peer in self._peers and since <= state.present_s and all(map(int.__ge__, executed, reported))
            if since < SILENT_PERIODS * state.quiet_s and not helped:
                yield reported

    def on_installed(self, frontier: Frontier, mark: bytes) -> None:
        """Reset to a peer's snapshot that replaced the state. Promises and votes beyond it are kept."""
        instances = self._instances
        instances.reset_to(frontier, mark)
        self._discard(instances.numbers(frontier))
        self._rounds.forget_executed()
        self._execution.restart()
        self.on_unavailable()

    def on_unavailable(self) -> None:
        """End the snapshot request, so that missing instances are fetched again."""
        self._requested_at = None

    def _discard(self, numbers: list[int]) -> None:
        state, instances = self._state, self._instances
        moved = any(map(int.__gt__, instances.reached, instances.executed))
        for space, number in zip(instances.spaces, numbers, strict=True):
            floor = instances.floor[space.rank]
            if number > floor:
                first, last = instance_key(space.replica, floor + 1), instance_key(space.replica, number + 1)
                state.writes.extend((Discard(VALUES_TABLE, first, last), Discard(VOTES_TABLE, first, last)))
                instances.floor[space.rank] = number
                moved = True
        if moved:
            instances.write_floor()

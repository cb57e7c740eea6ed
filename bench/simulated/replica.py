"""A replica in virtual time: models the main loop on one CPU and one disk.

As on a real replica, an iteration drains the inbox, steps the protocol, sends frames, commits its writes and applies
decided commands. Its output leaves once the CPU has done the work. An inline fsync blocks the next iteration; one on
the writer thread does not. Messages to one destination share a frame. Nothing crashes, so records are stored unencoded
and never recovered.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

import msgspec
from sortedcontainers import SortedDict

from bench.simulated.costs import Costs
from replica.consensus.codec import Codec
from replica.consensus.frontiers import covers
from replica.consensus.interface import (
    Command,
    Configuration,
    Event,
    Frontier,
    Proposed,
    ProtocolSpec,
    Put,
    ReadRequested,
    Received,
    Record,
    Reject,
    ReplicaId,
    Write,
    Yield,
    parse_options,
)
from replica.driver.manifest import SnapshotManifest
from replica.driver.protocol_driver import ProtocolDriver, StepResult
from replica.kv.objects.session_ids import SessionIdGenerator
from replica.simulation.controls import Controls
from replica.simulation.environment import frames
from replica.simulation.environment.world import World
from replica.simulation.server.state import Reply, create_state

__all__ = ["SimulatedReplica", "SimulationLimit"]

ITERATION_EVENTS_MAX: Final = 4096
"""Maximum events per iteration, as on a real replica."""

COMMIT_EVERY: Final = 256
"""Deliveries between commits of the state in memory."""


class SimulationLimit(Exception):
    """The simulation timed out, was interrupted, or needs a feature that it does not model."""


class _Tables:
    """In-memory stable storage with unencoded, immediately readable records."""

    def __init__(self) -> None:
        self._tables: dict[str, SortedDict] = {}

    def _table(self, name: str) -> SortedDict:
        return self._tables.setdefault(name, SortedDict())

    def get(self, table: str, key: bytes) -> Record | None:
        result: Record | None = self._table(table).get(key)
        return result

    def scan(self, table: str, first: bytes, last: bytes) -> Iterator[tuple[bytes, Record]]:
        rows = self._table(table)
        for key in list(rows.irange(first, last, inclusive=(True, False))):
            yield key, rows[key]

    def write(self, writes: Sequence[Write]) -> None:
        for write in writes:
            rows = self._table(write.table)
            if isinstance(write, Put):
                rows[write.key] = write.record
            else:
                for key in list(rows.irange(write.first, write.last, inclusive=(True, False))):
                    del rows[key]


class SimulatedReplica:
    """One replica with its own CPU and disk.

    Args:
        send_frame: Sends a frame of a given size to a replica (positive id) or a client (negative id).
        sync_mode: ``inline`` or ``thread``.
        durable: If False, commits take no time.
        one_by_one: Handle one message or command per iteration, which disables batching.
    """

    def __init__(
        self,
        world: World,
        *,
        replica: ReplicaId,
        spec: ProtocolSpec,
        configuration: Configuration,
        costs: Costs,
        send_frame: Callable[[int, int, int, Any], None],
        sync_mode: str,
        durable: bool,
        one_by_one: bool = False,
    ) -> None:
        self.world = world
        self.replica = replica
        self.spec = spec
        self.busy_s = 0.0
        """CPU time used so far."""
        self.sent_bytes = 0
        self.received_bytes = 0
        self.syncs = 0
        self._costs = costs
        self._send = send_frame
        self._inline = sync_mode != "thread"
        self._durable = durable
        self._one_by_one = one_by_one
        self._codec = Codec(spec)
        self._tables = _Tables()
        offered = spec.offers(parse_options(spec, configuration.options))
        self.state = create_state(offered, sessions_max=1 << 16, controls=Controls())
        self._mint = None if self.state.newest_session is None else SessionIdGenerator(replica, 1)
        self.coordinator = ProtocolDriver(
            lambda _name: spec,
            replica=replica,
            manifest=SnapshotManifest(configuration),
            stable=lambda _spec: self._tables,
            randomness=random.Random(f"{world.seed}/protocol/{replica}"),
            incarnation=1,
            applied=self.state.applied,
            voting=True,
            registers=self.state.registers,
            objects=self.state,
        )
        self._inbox: deque[Event] = deque()
        self._commands: list[Command] = []
        self._frames_in = 0
        self._bytes_in = 0
        self._free_at = 0.0
        self._scheduled = False
        self._wake_at = float("inf")
        self._unsynced: list[int] = []
        self._syncing = False
        self._sessions: dict[int, int] = {}
        self._openings: dict[bytes, int] = {}
        self._reads: dict[int, tuple[int, frames.Read]] = {}
        self._granted: list[tuple[Frontier, int]] = []
        self._tokens = 0
        self._deliveries = 0

    def start(self) -> None:
        self._execute(self.coordinator.start(self.world.now), self.world.now)

    # ------------------------------------------------------------------------------------------------------------ input

    def receive(self, sender: int, size: int, content: Any) -> None:
        """Queue a frame from a peer or a client."""
        self._frames_in += 1
        self._bytes_in += size
        self.received_bytes += size if sender > 0 else 0
        if sender > 0:
            self._inbox.extend(Received(sender, message) for message in content)
        else:
            for part in content:
                self._on_client_frame(sender, part)
        self._schedule()

    def hand_over(self, successor: int) -> None:
        """Ask the protocol to transfer leadership to ``successor``."""
        self._inbox.append(Yield(successor))
        self._schedule()

    def _on_client_frame(self, sender: int, part: Any) -> None:
        if isinstance(part, frames.Batch):
            self._sessions[part.session] = sender
            self._commands.extend(self.state.commands(part))
        elif isinstance(part, frames.OpenSession):
            if self._mint is not None:
                self._mint.observe(self.state.newest_session or 0)
                self._send(self.replica, sender, 16, [frames.SessionOpened(part.nonce, self._mint.next_id())])
            else:
                self._openings[part.nonce] = sender
                self._commands.append(Command(self.state.opening(part.nonce)))
        else:
            self._tokens += 1
            self._reads[self._tokens] = (sender, part)
            if part.stale:
                self._granted.append((self.state.applied, self._tokens))
            else:
                self._inbox.append(ReadRequested(self._tokens, self.state.footprint(part.operations)))

    # ------------------------------------------------------------------------------------------------------- iterations

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self.world.at(max(self.world.now, self._free_at), self._iterate)

    def _iterate(self) -> None:
        self._scheduled = False
        if self._free_at > self.world.now:
            self._schedule()
            return
        costs = self._costs
        commands = self._commands[:1] if self._one_by_one else self._commands
        self._commands = self._commands[len(commands) :]
        served = sum(command.count for command in commands)
        if commands:
            self._inbox.append(Proposed(tuple(commands)))
        count = 1 if self._one_by_one else ITERATION_EVENTS_MAX
        events = [self._inbox.popleft() for _ in range(min(len(self._inbox), count))]
        messages = sum(1 for event in events if isinstance(event, Received))
        frames_in = min(self._frames_in, 1) if self._one_by_one else self._frames_in
        spent = costs.turn_s + frames_in * costs.frame_s + self._bytes_in * costs.byte_s
        spent += messages * costs.message_s + served * costs.serve_s
        self._frames_in -= frames_in
        self._bytes_in = 0
        turn = self.coordinator.step(self.world.now, events)
        self._execute(turn, self.world.now + spent, spent=spent)
        if self._inbox or self._commands:
            self._schedule()

    def _execute(self, turn: StepResult, done_at: float, *, spent: float = 0.0) -> None:
        """Schedule a step's effects. The step ends at ``done_at`` and used ``spent`` seconds of CPU."""
        if turn.snapshot_request is not None:
            raise SimulationLimit(f"replica {self.replica} of {self.spec.name} requested a snapshot")
        if turn.sealed is not None:
            raise SimulationLimit(f"{self.spec.name} sealed an epoch")
        frames_out, spent_out = self._frames_of(turn)
        done_at += spent_out
        self._tables.write(turn.writes)
        for target, size, content in frames_out:
            self.world.at(done_at, self._transmit, target, size, content)
        applied_s, answers = self._apply(turn)
        busy_s = spent + spent_out + applied_s
        self.busy_s += busy_s
        self._free_at = max(self._free_at, self.world.now) + busy_s
        for target, size, content in answers:
            self.world.at(done_at + applied_s, self._transmit, target, size, content)
        if turn.group:
            self._commit(turn.group, done_at)
        self._arm()

    def _transmit(self, target: int, size: int, content: Any) -> None:
        if target > 0:
            self.sent_bytes += size
        self._send(self.replica, target, size, content)

    def _frames_of(self, turn: StepResult) -> tuple[list[tuple[int, int, Any]], float]:
        """Return one frame per peer, and the CPU time to build them."""
        costs = self._costs
        sizes: dict[int, int] = {}
        contents: dict[int, list[Any]] = {}
        for send in turn.sends:
            size = len(self._codec.encode(send.message))
            for peer in send.to:
                sizes[peer] = sizes.get(peer, 0) + size
                contents.setdefault(peer, []).append(send.message)
        count = sum(len(content) for content in contents.values())
        spent = len(sizes) * costs.frame_s + count * costs.message_s + sum(sizes.values()) * costs.byte_s
        return [(peer, sizes[peer], contents[peer]) for peer in sizes], spent

    # ---------------------------------------------------------------------------------------------------------- commits

    def _commit(self, group: int, at: float) -> None:
        self._unsynced.append(group)
        if self._inline:
            # The CPU blocks on the disk.
            self.syncs += 1
            self.busy_s += self._costs.commit_s
            self._free_at = max(self._free_at, at) + (self._costs.sync_s if self._durable else 0.0)
            self.world.at(self._free_at, self._synced, group)
        elif not self._syncing:
            self._syncing = True
            self.world.at(at, self._begin_sync)

    def _begin_sync(self) -> None:
        """Start a group commit of all pending writes."""
        last = self._unsynced[-1]
        self.syncs += 1
        self.busy_s += self._costs.commit_s
        self.world.after(self._costs.sync_s if self._durable else 0.0, self._synced, last)

    def _synced(self, group: int) -> None:
        self._unsynced = [each for each in self._unsynced if each > group]
        turn = self.coordinator.durable(self.world.now, group)
        if not self._inline:
            self._syncing = bool(self._unsynced)
            if self._syncing:
                self._begin_sync()
        # A completion is handled as soon as the CPU is free.
        begins = max(self.world.now, self._free_at) if not self._inline else self.world.now
        self._execute(turn, begins)

    # ---------------------------------------------------------------------------------------------------------- outcome

    def _apply(self, turn: StepResult) -> tuple[float, list[tuple[int, int, Any]]]:
        """Apply decided commands. Return the CPU time and the frames to clients."""
        costs = self._costs
        operations = 0
        parts: dict[int, list[Any]] = {}

        def answer(client: int | None, part: Any) -> None:
            if client is not None:
                parts.setdefault(client, []).append(part)

        for install in turn.installs:
            self.state.install(install)
        for delivery in turn.deliveries:
            operations += sum(command.count for command in delivery.commands)
            for reply in self.state.apply(delivery):
                answer(*self._route_reply(reply))
            self._deliveries += 1
            if self._deliveries % COMMIT_EVERY == 0:
                self.state.commit()
        for done in turn.answers:
            command = done.command
            operations += command.count
            answer(*self._route_reply(Reply(command.session, command.sequence, command.count, done.results)))
        for reject in turn.rejections:
            answer(*self._rejected(reject))
        self._granted += [(grant.frontier, grant.token) for grant in turn.reads]
        waiting = []
        for frontier, token in self._granted:
            if not covers(self.state.applied, frontier):
                waiting.append((frontier, token))
                continue
            client, read = self._reads.pop(token)
            operations += read.count
            answer(client, frames.ReadResults(read.id, self.state.read(read.operations)))
        self._granted = waiting
        for refused in turn.refused_reads:
            requested = self._reads.pop(refused.token, None)
            if requested is not None:
                answer(requested[0], frames.ReadRejection(requested[1].id, refused.reason, refused.hint))
        sizes = {client: sum(_size(part) for part in each) for client, each in parts.items()}
        spent = operations * costs.apply_s + len(parts) * costs.frame_s + sum(sizes.values()) * costs.byte_s
        return spent, [(client, sizes[client], each) for client, each in parts.items()]

    def _route_reply(self, reply: Reply) -> tuple[int | None, Any]:
        if reply.nonce:
            return self._openings.pop(reply.nonce, None), frames.SessionOpened(reply.nonce, reply.opened)
        part = frames.Results(reply.session, reply.first_sequence, reply.count, reply.results)
        return self._sessions.get(reply.session), part

    def _rejected(self, reject: Reject) -> tuple[int | None, Any]:
        command = reject.command
        nonce = b"" if command.session else self.state.nonce(command.payload)
        client = self._sessions.get(command.session) if command.session else self._openings.pop(nonce, None)
        part = frames.Rejection(
            command.session, command.sequence, command.count, reject.reason, reject.definite, reject.hint, nonce
        )
        return client, part

    # ----------------------------------------------------------------------------------------------------------- timers

    def _arm(self) -> None:
        deadline = self.coordinator.next_deadline()
        if deadline is not None and (deadline < self._wake_at or self._wake_at <= self.world.now):
            self._wake_at = deadline
            self.world.at(deadline, self._on_timer, deadline)

    def _on_timer(self, deadline: float) -> None:
        if self._wake_at != deadline:
            return
        self._wake_at = float("inf")
        due = self.coordinator.next_deadline()
        if due is not None and due <= self.world.now:
            self._schedule()
        else:
            self._arm()


def _size(part: Any) -> int:
    results = getattr(part, "results", b"")
    return 16 + len(results)


def size_of(part: msgspec.Struct) -> int:
    """Return the size in bytes of a part of a client frame."""
    return 24 + len(getattr(part, "operations", b""))

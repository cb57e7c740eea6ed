"""The state machine and client service of a simulated replica: what the scheduler applies to and reads from."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final

import msgspec

from bench.simulated.costs import Costs
from bench.simulated.hardware import Cpu
from replica.consensus.interface import Answer, Command, Deliver, Install, Reject, RejectRequest, Sealed, SnapshotWish
from replica.kv.objects.session_ids import SessionIdGenerator
from replica.simulation.environment import frames
from replica.simulation.server.state import HostState, Reply

COMMIT_EVERY: Final = 256
"""Deliveries between commits of the state in memory."""


class SimulationLimit(Exception):
    """The simulation timed out, was interrupted, or needs a feature that it does not model."""


class PendingRead(msgspec.Struct):
    """A client's read; see `replica.driver.read_grants.Read`."""

    client: int
    frame: frames.Read
    by_lease: bool
    prepared: bytes = b""
    prepared_at: int = 0

    @property
    def operations(self) -> bytes:
        """The encoded batch."""
        return self.frame.operations


class Responses:
    """The responses of one callback, which leave in one frame per client, or ``one_by_one``."""

    def __init__(self, send: Callable[[int, int, list[Any]], None], *, one_by_one: bool = False) -> None:
        self._send = send
        self._one_by_one = one_by_one
        self._parts: dict[int, list[Any]] = {}

    def add(self, client: int | None, part: Any) -> None:
        """Queue a response, unless its client is not connected here."""
        if client is not None:
            self._parts.setdefault(client, []).append(part)

    def flush(self) -> None:
        """Send the queued responses."""
        for client, parts in self._parts.items():
            for frame in [[part] for part in parts] if self._one_by_one else [parts]:
                self._send(client, sum(16 + len(getattr(part, "results", b"")) for part in frame), frame)
        self._parts.clear()


class ReadService:
    """The benchmark's `replica.driver.read_grants.ReadServer`."""

    def __init__(self, state: HostState, cpu: Cpu, costs: Costs, responses: Responses) -> None:
        self._state, self._cpu, self._costs, self._responses = state, cpu, costs, responses

    def prepare(self, read: PendingRead, applied: int) -> None:
        """Compute a response while its grant is outstanding."""
        read.prepared, read.prepared_at = self._execute(read), applied

    def answer(self, read: PendingRead) -> None:
        """Answer a stale or granted read."""
        self._responses.add(read.client, frames.ReadResults(read.frame.id, read.prepared or self._execute(read)))

    def reject(self, read: PendingRead, refused: RejectRequest) -> None:
        """Forward the rejection of a read to its client."""
        self._responses.add(read.client, frames.ReadRejection(read.frame.id, refused.reason, refused.hint))

    def _execute(self, read: PendingRead) -> bytes:
        self._cpu.spend(read.frame.count * self._costs.apply_s)
        return self._state.read(read.operations)


class WriteService:
    """Turns clients' frames into commands, and is the benchmark's `replica.driver.apply_queue.ApplyTarget`."""

    def __init__(
        self, replica: int, state: HostState, cpu: Cpu, costs: Costs, responses: Responses, *, incarnation: int
    ) -> None:
        self._replica, self._state, self._cpu, self._costs, self._responses = replica, state, cpu, costs, responses
        self._session_ids = None if state.newest_session is None else SessionIdGenerator(replica, incarnation)
        self._deliveries = 0
        self._clients: dict[int, int] = {}  # by session
        self.waiting: dict[tuple[int, int] | bytes, int] = {}
        """The client of each unanswered command, by its session and sequence number, or by its nonce."""

    def commands_of(self, client: int, part: frames.Batch | frames.OpenSession) -> list[Command]:
        """Return the commands to propose for a part of a client's frame."""
        if isinstance(part, frames.Batch):
            self._cpu.spend(part.count * self._costs.serve_s)
            self._clients[part.session] = client
            commands = self._state.commands(part)
            self.waiting.update({(command.session, command.sequence): client for command in commands})
            return commands
        if self._session_ids is None:
            self.waiting[part.nonce] = client
            return [Command(self._state.opening(part.nonce))]
        self._session_ids.observe(self._state.newest_session or 0)
        self._responses.add(client, frames.SessionOpened(part.nonce, self._session_ids.next_id()))
        return []

    def begin_position(self, deliver: Deliver) -> Iterator[int]:
        """Return no steps: `end_position` applies the position whole."""
        return iter(())

    def end_position(self, deliver: Deliver) -> int:
        """Apply a position, answer its clients, and return its cost in records."""
        self._cpu.spend(sum(command.count for command in deliver.commands) * self._costs.apply_s)
        for reply in self._state.apply(deliver):
            self._reply(reply)
        self._deliveries += 1
        if self._deliveries % COMMIT_EVERY == 0:
            self._state.commit()
        return len(deliver.commands)

    def end_slice(self, cost: int) -> None:
        """Do nothing: the replica sends the responses."""

    def apply_objects(self, deliveries: list[Deliver]) -> None:
        """Apply one step's per-object positions."""
        for deliver in deliveries:
            self.end_position(deliver)

    def install(self, installs: list[Install]) -> None:
        """Replace objects with the images that peers have exported."""
        for install in installs:
            self._state.install(install)

    def deliver_answers(self, answers: list[Answer]) -> None:
        """Forward results that a register protocol computed itself."""
        for answer in answers:
            command = answer.command
            self._cpu.spend(command.count * self._costs.apply_s)
            self._reply(Reply(command.session, command.sequence, command.count, answer.results))

    def reject(self, refused: Reject) -> None:
        """Forward the rejection of a command to its client."""
        command = refused.command
        nonce = b"" if command.session else self._state.nonce(command.payload)
        rejection = frames.Rejection(
            command.session, command.sequence, command.count, refused.reason, refused.definite, refused.hint, nonce
        )
        self._responses.add(self.waiting.pop(nonce or (command.session, command.sequence), None), rejection)

    def on_snapshot_request(self, request: SnapshotWish) -> None:
        """Raise `SimulationLimit`."""
        raise SimulationLimit(f"replica {self._replica} requested a snapshot")

    def on_sealed(self, sealed: Sealed) -> None:
        """Raise `SimulationLimit`."""
        raise SimulationLimit(f"replica {self._replica} sealed an epoch")

    def _reply(self, reply: Reply) -> None:
        if reply.nonce:
            self._responses.add(self.waiting.pop(reply.nonce, None), frames.SessionOpened(reply.nonce, reply.opened))
        elif reply.session in self._clients:
            self.waiting.pop((reply.session, reply.first_sequence), None)
            results = frames.Results(reply.session, reply.first_sequence, reply.count, reply.results)
            self._responses.add(self._clients[reply.session], results)

"""Serves client writes: admission control, conversion of batches to commands, and delivery of their results."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from replica.consensus.interface import Command, Reject
from replica.kv import batches
from replica.kv import operations as kv
from replica.kv.features import SUPPORTED_LEVEL
from replica.kv.outcomes import Outcome
from replica.kv.plain_puts import plain_puts_in
from replica.node.config import Limits
from replica.node.telemetry.metrics import NodeMetrics
from replica.wire import typed as wire

from .access import AccessDenied
from .backend import Backend
from .callers import Callers
from .rejections import error_code, frees_space, make_rejection
from .stream import ClientStream

__all__ = ["Writes"]


class Writes:
    """The writes of all clients of a replica. Not thread-safe."""

    def __init__(
        self,
        backend: Backend,
        limits: Limits,
        metrics: NodeMetrics,
        by_session: Mapping[int, ClientStream],
        touched: set[ClientStream],
        *,
        batch_max: int,
        callers: Callers | None,
    ) -> None:
        """``touched`` collects the streams to flush after the iteration. ``callers`` enforces rate limits."""
        self._backend = backend
        self._limits = limits
        self._metrics = metrics
        self._by_session = by_session
        self._touched = touched
        self._batch_max = batch_max
        self._callers = callers
        self.in_flight_operations = 0
        self.in_flight_bytes = 0

    def receive(self, stream: ClientStream, incoming: Any) -> None:
        """Handle the batches of a frame."""
        refusal = self._backend.availability.refusal()
        # A nearly full store may still accept batches that free space.
        removals_pass = refusal is not None and self._backend.availability.refusal(removing=True) is None
        session = stream.session
        limits = self._limits
        for batch in incoming:
            count = batch.count
            if refusal is not None and not (removals_pass and frees_space(batch)):
                self.refuse(stream, batch, *refusal)
            elif not session:
                self.refuse(stream, batch, wire.Code.INVALID, "the stream has no session yet")
            elif count > limits.run_operations_max:
                message = f"a batch has at most {limits.run_operations_max} operations, this one {count}"
                self.refuse(stream, batch, wire.Code.TOO_LARGE, message)
            elif stream.in_flight_operations + count > limits.session_operations_max:
                message = f"{stream.in_flight_operations} operations of this session are in flight"
                self.refuse(stream, batch, wire.Code.OVERLOADED, message)
            elif (
                self.in_flight_operations + count > limits.queued_operations_max
                or self.in_flight_bytes + len(batch.operations) > limits.queued_bytes_max
            ):
                self.refuse(stream, batch, wire.Code.OVERLOADED, "the replica's queue is full")
            elif (
                self._callers is not None
                and self._callers.rate
                and stream.caller is not None
                and not self._callers.allow_writes(stream.caller, count)
            ):
                message = f"{stream.caller.name} writes more than {self._callers.rate:g} operations a second"
                self.refuse(stream, batch, wire.Code.OVERLOADED, message)
            else:
                self._propose_batch(stream, batch)

    def _refuse_if_forbidden(self, stream: ClientStream, batch: wire.Run, operations: list[kv.ClientOperation]) -> bool:
        """Reject the batch and return True if the feature level or the client's permissions forbid it."""
        if (refusal := self._backend.features.check(operations)) is not None:
            self.refuse(stream, batch, *refusal)
            return True
        if stream.caller is None or stream.caller.grant is None:
            return False
        try:
            stream.caller.grant.check(operations)
        except AccessDenied as denied:
            self.refuse(stream, batch, denied.code, str(denied))
            return True
        return False

    def _propose_batch(self, stream: ClientStream, batch: wire.Run) -> None:
        operations, count = batch.operations, batch.count
        payload = batches.pack_payload(batch.acknowledged, operations)
        unrestricted = stream.caller is None or stream.caller.grant is None
        ungated = self._backend.features.level == SUPPORTED_LEVEL
        plain = None
        if unrestricted and ungated and count <= kv.BATCH_OPERATIONS_MAX and len(operations) <= kv.BATCH_BYTES_MAX:
            plain = plain_puts_in(payload)
        if plain is None or len(plain.keys) != count:
            try:
                parsed = batches.validate_batch(operations, count)
            except batches.MalformedOperation as error:
                self.refuse(stream, batch, error_code(error), str(error))
                return
            if self._refuse_if_forbidden(stream, batch, parsed):
                return
        if count <= self._batch_max:
            self._propose(stream, [Command(payload, stream.session, batch.first_sequence, count)], count)
            return
        pieces = batches.split_payload(payload, self._batch_max)
        session, first = stream.session, batch.first_sequence
        self._propose(stream, [Command(piece, session, first + at, part) for at, part, piece in pieces], count)

    def _propose(self, stream: ClientStream, commands: list[Command], operations: int) -> None:
        """Propose the commands of one batch, and count its ``operations`` as in flight."""
        in_flight = stream.in_flight
        size = 0
        for command in commands:
            if command.sequence in in_flight:
                self._subtract(stream, *in_flight.pop(command.sequence))
            length = len(command.payload)
            in_flight[command.sequence] = (command.count, length)
            size += length
        stream.in_flight_operations += operations
        self.in_flight_operations += operations
        self.in_flight_bytes += size
        self._backend.loop.propose(*commands)

    def refuse(self, stream: ClientStream, batch: wire.Run, code: wire.Code, message: str) -> None:
        """Reject a batch definitely, without proposing it."""
        first, count = batch.first_sequence, batch.count
        self._metrics.operations_refused += count
        stream.reject(wire.Rejection(first_sequence=first, count=count, code=code, definite=True, message=message))

    def answer(self, outcome: Outcome) -> None:
        """Queue the result of an applied command for its session's stream."""
        stream = self._by_session[outcome.session]
        if stream.ended:
            return
        sent = stream.in_flight.pop(outcome.sequence, None)
        if sent is not None:
            self._subtract(stream, *sent)
        stream.put_outcome(outcome)
        self._touched.add(stream)

    def reject(self, refused: Reject) -> None:
        """Report that the protocol rejected a session's command."""
        command = refused.command
        stream = self._by_session.get(command.session)
        if stream is None or stream.ended:
            return
        sent = stream.in_flight.pop(command.sequence, None)
        if sent is not None:
            self._subtract(stream, *sent)
        self._metrics.operations_refused += command.count
        rejection = make_rejection(self._backend, refused.reason, refused.definite, refused.hint)
        rejection.first_sequence = command.sequence
        rejection.count = command.count
        stream.reject(rejection)

    def fail_in_flight(self, message: str) -> None:
        """Fail all in-flight commands with an unknown outcome: this replica will not answer them."""
        for stream in list(self._by_session.values()):
            for first, (count, _) in stream.in_flight.items():
                code = wire.Code.UNAVAILABLE
                stream.reject(
                    wire.Rejection(first_sequence=first, count=count, code=code, definite=False, message=message)
                )
            self.forget(stream)

    def _subtract(self, stream: ClientStream, count: int, size: int) -> None:
        stream.in_flight_operations -= count
        self.in_flight_operations -= count
        self.in_flight_bytes -= size

    def forget(self, stream: ClientStream) -> None:
        """Stop counting a stream's commands as in flight."""
        for count, size in stream.in_flight.values():
            self._subtract(stream, count, size)
        stream.in_flight.clear()

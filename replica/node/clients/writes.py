"""Serves client writes: admission control, conversion of batches to commands, and delivery of their results."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from time import monotonic
from typing import Any, Final

from replica.consensus.interface import Command, Reject
from replica.consensus.links import LARGE_BYTES
from replica.kv import batches
from replica.kv import operations as kv
from replica.kv.auth.rights import has_full_access
from replica.kv.features import LEVEL_3
from replica.kv.outcomes import Outcome
from replica.kv.plain_puts import plain_puts_in
from replica.node.config import Limits
from replica.node.telemetry.metrics import NodeMetrics
from replica.wire import typed as wire

from .access_control import WOULD_LOCK_OUT
from .backend import Backend
from .callers import Callers
from .load_shedding import WINDOW_MIN, LoadShedder, WaitingBatch
from .rejections import frees_space, make_rejection, refusal_of
from .stream import ClientStream
from .stream_access import verify_session_owner

__all__ = ["Writes"]

AGE_CHECK_S: Final = 0.1
"""Interval at which the age of the queue is checked while no command completes."""

AGE_SYNCS: Final = 8
"""The age limit is extended by the time of this many syncs: waiting for a slow disk is not overload."""

QUEUE_TOO_OLD: Final = "writes wait longer than limits.queue_age_max_s at this replica; send fewer at a time"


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
        self.shedder = LoadShedder(lambda: limits.queue_age_max_s + AGE_SYNCS * backend.loop.sync_stall_s())
        self._age_timer: asyncio.TimerHandle | None = None

    def receive(self, stream: ClientStream, incoming: Any) -> None:
        """Handle the batches of a frame."""
        refusal = self._backend.availability.refusal(gateway=stream.gateway)
        # A nearly full store may still accept batches that free space.
        removals_pass = (
            refusal is not None and self._backend.availability.refusal(removing=True, gateway=stream.gateway) is None
        )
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
                # The commands of streams that have ended count only here.
                or self._backend.loop.inbox.command_bytes > limits.queued_bytes_max
            ):
                self.refuse(stream, batch, wire.Code.OVERLOADED, "the replica's queue is full")
            elif self.shedder.active and self.shedder.sheds(
                monotonic(), single=stream.in_flight_operations + count == 1
            ):
                self.refuse(stream, batch, wire.Code.OVERLOADED, QUEUE_TOO_OLD)
            elif (
                self._callers is not None
                and self._callers.rate
                and stream.caller is not None
                and not self._callers.allow_writes(stream.caller, count, renewals=batches.only_renews(batch.operations))
            ):
                message = f"{stream.caller.name} writes more than {self._callers.rate:g} operations a second"
                self.refuse(stream, batch, wire.Code.OVERLOADED, message)
            else:
                self._propose_batch(stream, batch)

    def _refuse_if_forbidden(self, stream: ClientStream, batch: wire.Run, operations: list[kv.ClientOperation]) -> bool:
        """Reject the batch and return True if the feature level or the client's permissions forbid it."""
        # A member that sends `OnBehalf` has learned of its feature level, perhaps before this replica.
        received: Sequence[kv.AnyOperation] = operations
        gated = (operation for operation in received if type(operation) is not kv.OnBehalf)
        if (refusal := self._backend.features.check(gated)) is not None:
            self.refuse(stream, batch, *refusal)
            return True
        is_remote = stream.credentials is not None and stream.credentials.remote
        if is_remote and any(type(operation) is kv.DisableAuth for operation in operations):
            self.refuse(stream, batch, wire.Code.PERMISSION_DENIED, WOULD_LOCK_OUT)
            return True
        grant, access = stream.grant, self._backend.access
        # The state machine has the last word. Tokens without a user are checked here too, so that what they may not
        # write does not enter the log.
        if grant is None or (grant.user and access.replicated) or has_full_access(grant.rights, operations):
            return False
        if reason := access.denial(grant, operations, leases=not access.replicated):
            self.refuse(stream, batch, wire.Code.PERMISSION_DENIED, reason)
        return bool(reason)

    def _propose_batch(self, stream: ClientStream, batch: wire.Run) -> None:
        operations, count = batch.operations, batch.count
        ungated = self._backend.features.level >= LEVEL_3  # commands name their principal, and every put is allowed
        principal = stream.principal if ungated else b""
        payload = batches.pack_payload(batch.acknowledged, operations, principal=principal)
        plain = None
        if ungated and count <= kv.BATCH_OPERATIONS_MAX and len(operations) <= kv.BATCH_BYTES_MAX:
            plain = plain_puts_in(payload)
        if (grant := stream.grant) and plain and not (grant.user or grant.rights.writable.contains_all(plain.keys)):
            plain = None
        # Bytes after the client's operations would be read as the principal, so that must be compared too.
        if plain is None or len(plain.keys) != count or plain.principal != principal:
            try:
                parsed = batches.validate_batch(operations, count, gateway=stream.gateway)
            except batches.MalformedOperation as error:
                self.refuse(stream, batch, *refusal_of(error))
                return
            if self._refuse_if_forbidden(stream, batch, parsed):
                return
        if len(operations) >= LARGE_BYTES and self._answer_if_executed(stream, batch):
            return
        if count <= self._batch_max:
            self._propose(stream, [Command(payload, stream.session, batch.first_sequence, count)], count)
            return
        pieces = batches.split_payload(payload, self._batch_max)
        session, first = stream.session, batch.first_sequence
        self._propose(stream, [Command(piece, session, first + at, part) for at, part, piece in pieces], count)

    def _answer_if_executed(self, stream: ClientStream, batch: wire.Run) -> bool:
        """Answer the retry of an executed batch from its session, and return True. That saves replicating it again."""
        machine, first = self._backend.state.ordered, batch.first_sequence
        results = None if machine is None else machine.sessions.recorded_results(stream.session, first, batch.count)
        if results is None:
            return False
        if not stream.ended:  # an earlier batch of the frame may have ended it
            self.answer(Outcome(session=stream.session, sequence=first, count=batch.count, answers=results))
            stream.wake()
        return True

    def _propose(self, stream: ClientStream, commands: list[Command], operations: int) -> None:
        """Propose the commands of one batch, or queue them for the window. Its ``operations`` count as in flight."""
        if stream.requests is not None:
            stream.requests.begin_writes(commands)
        stream.in_flight_operations += operations
        self.in_flight_operations += operations
        shedder = self.shedder
        if not shedder.active or shedder.admits(single=stream.in_flight_operations == 1):
            shedder.proposed += len(commands)
            self._submit(stream, commands)
            if not shedder.active and shedder.proposed - shedder.completed >= WINDOW_MIN:
                self.advance_window()
        else:
            self.in_flight_bytes += _payload_bytes(commands)
            shedder.waiting.append(WaitingBatch(stream, commands, monotonic()))

    def _submit(self, stream: ClientStream, commands: list[Command]) -> None:
        in_flight = stream.in_flight
        size = 0
        for command in commands:
            if command.sequence in in_flight:
                self._subtract(stream, *in_flight.pop(command.sequence))
            length = len(command.payload)
            in_flight[command.sequence] = (command.count, length)
            size += length
        self.in_flight_bytes += size
        self._backend.loop.propose(*commands)

    def advance_window(self) -> None:
        """Propose the waiting batches that the window has space for, and refuse those that have waited too long."""
        shedder = self.shedder
        if shedder.waiting and (reason := self._backend.availability.fault):
            self._refuse_waiting(shedder.take_waiting(), wire.Code.UNAVAILABLE, reason)
        admitted, refused = shedder.advance(monotonic())
        for stream, commands, _ in admitted:
            self.in_flight_bytes -= _payload_bytes(commands)
            self._submit(stream, commands)
        self._refuse_waiting(refused, wire.Code.OVERLOADED, QUEUE_TOO_OLD)
        if shedder.active and self._age_timer is None:
            self._age_timer = asyncio.get_running_loop().call_later(AGE_CHECK_S, self._on_age_timer)

    def _on_age_timer(self) -> None:
        self._age_timer = None
        self.advance_window()

    def _refuse_waiting(self, waiting: list[WaitingBatch], code: wire.Code, message: str) -> None:
        for stream, commands, _ in waiting:
            first, count = min(command.sequence for command in commands), sum(command.count for command in commands)
            self._subtract(stream, count, _payload_bytes(commands), commands=0)
            if not stream.ended:
                self.refuse(stream, wire.Run(first_sequence=first, count=count), code, message)

    def refuse(
        self,
        stream: ClientStream,
        batch: wire.Run,
        code: wire.Code,
        message: str,
        reason_code: int = kv.ReasonCode.OTHER,
    ) -> None:
        """Reject a batch definitely, without proposing it."""
        first, count = batch.first_sequence, batch.count
        self._metrics.operations_refused += count
        stream.reject(
            wire.Rejection(
                first_sequence=first, count=count, code=code, definite=True, message=message, reason_code=reason_code
            )
        )

    def answer(self, outcome: Outcome) -> None:
        """Queue the result of an applied command for its session's stream."""
        stream = self._by_session[outcome.session]
        if stream.ended or (
            stream.session_unverified and not verify_session_owner(self._backend, stream, stream.session)
        ):
            return
        sent = stream.in_flight.pop(outcome.sequence, None)
        if sent is not None:
            self._subtract(stream, *sent)
        if outcome.audited and _was_sent_too_early(stream, outcome):
            batch = wire.Run(first_sequence=outcome.sequence, count=outcome.count)
            self.refuse(stream, batch, wire.Code.UNAVAILABLE, "authentication was enabled: reconnect")
            return
        if stream.requests is not None:
            stream.requests.end_write(outcome.sequence)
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
        self._refuse_waiting(self.shedder.take_waiting(), wire.Code.UNAVAILABLE, message)
        for stream in list(self._by_session.values()):
            for first, (count, _) in stream.in_flight.items():
                code = wire.Code.UNAVAILABLE
                stream.reject(
                    wire.Rejection(first_sequence=first, count=count, code=code, definite=False, message=message)
                )
            self.forget(stream)

    def _subtract(self, stream: ClientStream, count: int, size: int, commands: int = 1) -> None:
        self.shedder.completed += commands
        stream.in_flight_operations -= count
        self.in_flight_operations -= count
        self.in_flight_bytes -= size

    def forget(self, stream: ClientStream) -> None:
        """Stop counting a stream's commands as in flight, and refuse those that were not proposed yet."""
        self._refuse_waiting(self.shedder.forget(stream), wire.Code.UNAVAILABLE, "the stream has ended")
        for count, size in stream.in_flight.values():
            self._subtract(stream, count, size)
        stream.in_flight.clear()


def _was_sent_too_early(stream: ClientStream, outcome: Outcome) -> bool:
    """Return True if a command was denied as anonymous, although its client may have sent credentials.

    Those are ignored until authentication is enabled, which may be ordered just before the command. The session records
    nothing of such a command, so the client can send it again on a stream that has verified them.
    """
    client, first = stream.credentials, outcome.results()[0]
    if client is None or not (client.token or client.certificate or client.forwarded):
        return False
    anonymous = kv.Failure.UNAUTHENTICATED, kv.ReasonCode.ANONYMOUS
    return isinstance(first, kv.Failed) and (first.code, first.detail) == anonymous


def _payload_bytes(commands: list[Command]) -> int:
    return sum([len(command.payload) for command in commands])

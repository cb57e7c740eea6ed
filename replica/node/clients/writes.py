"""Writes: runs become commands, and what was applied goes back to whoever waits for it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from replica.consensus.interface import Command, Reject
from replica.kv import batches
from replica.kv import operations as kv
from replica.kv.features import SUPPORTED_LEVEL
from replica.kv.outcomes import Outcome
from replica.kv.plain_puts import PlainPuts, plain_puts_in
from replica.node.config import Limits
from replica.node.telemetry.metrics import NodeMetrics
from replica.wire import typed as wire

from .access import AccessDenied
from .backend import Backend
from .callers import Callers, check_operations
from .rejections import error_code, frees_space, make_rejection
from .stream import ClientStream

__all__ = ["Writes"]


class Writes:
    """The writes of all clients that are attached to one replica. Called from the loop's thread alone."""

    def __init__(
        self,
        engine: Backend,
        limits: Limits,
        metrics: NodeMetrics,
        by_session: Mapping[int, ClientStream],
        touched: set[ClientStream],
        *,
        batch_max: int,
    ) -> None:
        """``by_session``: the streams that have a session; ``touched``: those that are woken when the turn is over."""
        self._engine = engine
        self._limits = limits
        self._metrics = metrics
        self._by_session = by_session
        self._touched = touched
        self._batch_max = batch_max
        self.callers: Callers | None = None
        """Who bounds what a client may write in a second; None: nobody."""
        self.propose: Callable[..., None]
        """Queues commands for the next turn; there once the replica has a loop."""
        self.in_flight_operations = 0
        self.in_flight_bytes = 0

    def receive(self, attachment: ClientStream, incoming: Any) -> None:
        """The runs of a frame."""
        refusal = self._engine.refusal()
        # Nearly full is not full: what frees space may still have its turn.
        removals_pass = refusal is not None and self._engine.refusal(removing=True) is None
        session = attachment.session
        limits = self._limits
        for run in incoming:
            count = run.count
            if refusal is not None and not (removals_pass and frees_space(run)):
                self.refuse(attachment, run, *refusal)
            elif not session:
                self.refuse(attachment, run, wire.Code.INVALID, "the stream has no session yet")
            elif count > limits.run_operations_max:
                self.refuse(
                    attachment,
                    run,
                    wire.Code.TOO_LARGE,
                    f"a run has at most {limits.run_operations_max} operations, this one {count}",
                )
            elif attachment.in_flight_operations + count > limits.session_operations_max:
                self.refuse(
                    attachment,
                    run,
                    wire.Code.OVERLOADED,
                    f"{attachment.in_flight_operations} operations of this session are in flight",
                )
            elif (
                self.in_flight_operations + count > limits.queued_operations_max
                or self.in_flight_bytes + len(run.operations) > limits.queued_bytes_max
            ):
                self.refuse(attachment, run, wire.Code.OVERLOADED, "the replica's queue is full")
            elif (
                self.callers is not None
                and self.callers.rate
                and attachment.caller is not None
                and not self.callers.room(attachment.caller, count)
            ):
                self.refuse(
                    attachment,
                    run,
                    wire.Code.OVERLOADED,
                    f"{attachment.caller.name} writes more than {self.callers.rate:g} operations a second",
                )
            else:
                self._propose_run(attachment, run)

    def _forbids(self, attachment: ClientStream, run: wire.Run, operations: list[kv.ClientOperation]) -> bool:
        """Refuse the run and return True if the feature level or the client's permissions do not allow it."""
        if (refusal := self._engine.features.check(operations)) is not None:
            self.refuse(attachment, run, *refusal)
            return True
        if attachment.caller is None or attachment.caller.grant is None:
            return False
        try:
            check_operations(attachment.caller, operations)
        except AccessDenied as denied:
            self.refuse(attachment, run, denied.code, str(denied))
            return True
        return False

    def _propose_run(self, attachment: ClientStream, run: wire.Run) -> None:
        operations, count = run.operations, run.count
        payload = batches.pack_payload(run.acknowledged, operations)
        unrestricted = attachment.caller is None or attachment.caller.grant is None
        ungated = self._engine.features.level == SUPPORTED_LEVEL
        plain = None
        if unrestricted and ungated and count <= kv.BATCH_OPERATIONS_MAX and len(operations) <= kv.BATCH_BYTES_MAX:
            plain = plain_puts_in(payload)
        parsed: PlainPuts | list[kv.ClientOperation]
        if plain is not None and len(plain.keys) == count:
            parsed = plain
        else:
            try:
                parsed = batches.validate_batch(operations, count)
            except batches.MalformedOperation as error:
                self.refuse(attachment, run, error_code(error), str(error))
                return
            if self._forbids(attachment, run, parsed):
                return
        if count <= self._batch_max:
            self._engine.foresee(payload, run.acknowledged, parsed)
            self._propose(attachment, [Command(payload, attachment.session, run.first_sequence, count)], count)
            return
        pieces = batches.split_payload(payload, self._batch_max)
        session, first = attachment.session, run.first_sequence
        self._propose(attachment, [Command(piece, session, first + at, part) for at, part, piece in pieces], count)

    def _propose(self, attachment: ClientStream, commands: list[Command], operations: int) -> None:
        """Propose what a run of so many operations was made into."""
        in_flight = attachment.in_flight
        size = 0
        for command in commands:
            if command.sequence in in_flight:
                self._subtract(attachment, *in_flight.pop(command.sequence))
            length = len(command.payload)
            in_flight[command.sequence] = (command.count, length)
            size += length
        attachment.in_flight_operations += operations
        self.in_flight_operations += operations
        self.in_flight_bytes += size
        self.propose(*commands)

    def refuse(self, attachment: ClientStream, run: wire.Run, code: wire.Code, message: str) -> None:
        """The node refuses a run: it was never proposed."""
        self._metrics.operations_refused += run.count
        attachment.put_rejection(
            wire.Rejection(
                first_sequence=run.first_sequence, count=run.count, code=code, definite=True, message=message
            )
        )
        attachment.wake()

    # ----------------------------------------------------------------------------------------------- outgoing

    def answer(self, outcome: Outcome) -> None:
        """A command of a session that is attached here was applied."""
        attachment = self._by_session[outcome.session]
        if attachment.ended:
            return
        sent = attachment.in_flight.pop(outcome.sequence, None)
        if sent is not None:
            self._subtract(attachment, *sent)
        attachment.put_outcome(outcome)
        self._touched.add(attachment)

    def reject(self, refused: Reject) -> None:
        """The protocol refuses a command of a session."""
        command = refused.command
        attachment = self._by_session.get(command.session)
        if attachment is None or attachment.ended:
            return
        sent = attachment.in_flight.pop(command.sequence, None)
        if sent is not None:
            self._subtract(attachment, *sent)
        self._metrics.operations_refused += command.count
        rejection = make_rejection(self._engine, refused.reason, refused.definite, refused.hint)
        rejection.first_sequence = command.sequence
        rejection.count = command.count
        attachment.put_rejection(rejection)
        attachment.wake()

    def lose(self, message: str) -> None:
        """What is in flight will not be answered by this replica, though it may have taken effect."""
        for attachment in list(self._by_session.values()):
            for sequence, (count, _) in attachment.in_flight.items():
                attachment.put_rejection(
                    wire.Rejection(
                        first_sequence=sequence,
                        count=count,
                        code=wire.Code.UNAVAILABLE,
                        definite=False,
                        message=message,
                    )
                )
                attachment.wake()
            self.forget(attachment)

    def _subtract(self, attachment: ClientStream, count: int, size: int) -> None:
        attachment.in_flight_operations -= count
        self.in_flight_operations -= count
        self.in_flight_bytes -= size

    def forget(self, attachment: ClientStream) -> None:
        """Nobody waits there any more for what is in flight."""
        for count, size in attachment.in_flight.values():
            self._subtract(attachment, count, size)
        attachment.in_flight.clear()

"""Reads: answered at once, when the protocol grants them, or through the log."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any, Final

from replica.consensus.interface import Reject, RejectRead
from replica.kv import runs
from replica.kv.features import SUPPORTED_LEVEL
from replica.kv.layout import CorruptState
from replica.node.config import Limits
from replica.node.telemetry.metrics import NodeMetrics
from replica.wire import typed as wire

from .access import Denied
from .attachment import Attachment, PendingRead
from .callers import check_operations
from .engine import Engine
from .refusals import code_of, rejection_of

__all__ = ["Reads"]

READ_PREFERENCE: Final = ("read-index", "lease", "quorum", "log")
"""Ways to a linearizable read; the first that a protocol offers is taken."""

_NAMES: Final = {
    wire.Consistency.READ_INDEX: "read-index",
    wire.Consistency.LOG: "log",
    wire.Consistency.LEASE: "lease",
    wire.Consistency.QUORUM: "quorum",
}


class Reads:
    """The reads of all clients that are attached to one replica. Called from the loop's thread alone."""

    def __init__(self, engine: Engine, limits: Limits, metrics: NodeMetrics, touched: set[Attachment]) -> None:
        """``touched``: the streams that are woken when the turn is over."""
        self._engine = engine
        self._limits = limits
        self._metrics = metrics
        self._touched = touched
        self.request: Callable[[PendingRead], None]
        """Queues a linearizable read for the next turn; there once the replica has a loop."""
        self.offered: Collection[str] = ()
        """The ways to read that the protocol has."""
        self.wanted = "auto"
        """The way for a read that only asks to be linearizable, as the configuration says."""
        self.waiting = 0

    def receive(self, attachment: Attachment, incoming: Any) -> None:
        """The reads of a frame."""
        for read in incoming:
            consistency = read.consistency
            if attachment.caller is not None and attachment.caller.grant is not None:
                try:
                    check_operations(attachment.caller, runs.validate_reads(read.operations, read.count))
                except Denied as denied:
                    self.refuse(attachment, read.id, denied.code, str(denied))
                    continue
                except runs.MalformedOperation as error:
                    self.refuse(attachment, read.id, code_of(error), str(error))
                    continue
            if self._engine.features.level < SUPPORTED_LEVEL and (refusal := self._check_features(read)):
                self.refuse(attachment, read.id, *refusal)
                continue
            if consistency == wire.Consistency.STALE:
                self._read_now(attachment, read.id, read.operations, read.count)
                attachment.wake()
                continue
            if consistency == wire.Consistency.LINEARIZABLE:
                way = self._preferred() if self.wanted == "auto" else self.wanted
            else:
                way = _NAMES.get(consistency, f"consistency {consistency}")
                if way not in self.offered:
                    self.refuse(attachment, read.id, wire.Code.UNSUPPORTED, f"the protocol has no reads by {way}")
                    continue
            if self.waiting >= self._limits.queued_reads_max or attachment.reads >= self._limits.session_operations_max:
                self.refuse(attachment, read.id, wire.Code.OVERLOADED, "too many reads wait already")
                continue
            pending = PendingRead(attachment, read, by_lease=way == "lease")
            attachment.reads += 1
            self.waiting += 1
            self._ask(pending, way)

    def _check_features(self, read: wire.Read) -> tuple[wire.Code, str] | None:
        """Return why the feature level forbids a read, which may reach other replicas through the protocol."""
        try:
            return self._engine.features.check(runs.validate_reads(read.operations, read.count))
        except runs.MalformedOperation as error:
            return code_of(error), str(error)

    def _preferred(self) -> str:
        for way in READ_PREFERENCE:
            if way in self.offered:
                return way
        return "log"

    def _ask(self, pending: PendingRead, way: str) -> None:
        """Have a read answered in that way."""
        if way == "log":
            self._read_by_log(pending)
        else:
            self.request(pending)

    def _read_by_log(self, pending: PendingRead) -> None:
        try:
            runs.validate_reads(pending.operations, pending.count)
        except runs.MalformedOperation as error:
            self.refuse_pending(pending, code_of(error), str(error))
            return

        def done(outcome: bytes | Reject) -> None:
            if isinstance(outcome, Reject):
                self.reject(pending, RejectRead(0, outcome.reason, True, outcome.hint))
            else:
                self.answer_with(pending, outcome)

        self._engine.propose_detached(pending.operations, pending.count, done)

    # --------------------------------------------------------------------------------------------------- answers

    def prepare(self, pending: PendingRead, applied: int) -> None:
        """Work out the answer to a read that waits; the state stands at ``applied``."""
        try:
            pending.prepared = self._look_up(pending.operations, pending.count)
        except runs.MalformedOperation:
            return  # it is told when its turn has come
        pending.prepared_at = applied

    def answer(self, pending: PendingRead) -> None:
        """A read that waited may be answered now, from what has been applied or was prepared."""
        self._release(pending)
        if not pending.attachment.ended:
            self._read_now(pending.attachment, pending.id, pending.operations, pending.count, pending.prepared)

    def answer_with(self, pending: PendingRead, results: bytes) -> None:
        """The log has answered a read."""
        self._release(pending)
        if not pending.attachment.ended:
            pending.attachment.put_read_result(pending.id, results)
            self._metrics.reads_served += 1
            self._touched.add(pending.attachment)

    def _look_up(self, operations: bytes, count: int) -> bytes:
        """Results of read-only operations on what this replica has applied. Raises `MalformedOperation`."""
        reads, machine = runs.validate_reads(operations, count), self._engine.machine
        try:
            results = machine.query(reads)
        except CorruptState as error:
            self._engine.fail(error)  # whoever asked: a read that waited for nothing is no part of a turn
            raise
        return runs.encode_results(self._engine.with_time_left(results) if len(machine.leases) else results)

    def _read_now(self, attachment: Attachment, id_: int, operations: bytes, count: int, prepared: bytes = b"") -> None:
        try:
            results = prepared or self._look_up(operations, count)
        except runs.MalformedOperation as error:
            self.refuse(attachment, id_, code_of(error), str(error))
            return
        attachment.put_read_result(id_, results)
        self._metrics.reads_served += 1
        self._touched.add(attachment)

    # --------------------------------------------------------------------------------------------------- refusals

    def reject(self, pending: PendingRead, refused: RejectRead) -> None:
        """The protocol refuses a read."""
        self._release(pending)
        if not pending.attachment.ended:
            rejection = rejection_of(self._engine, refused.reason, True, refused.hint)
            rejection.read_id = pending.id
            pending.attachment.put_rejection(rejection)
            pending.attachment.wake()

    def refuse_pending(self, pending: PendingRead, code: wire.Code, message: str) -> None:
        """The node refuses a read that waited."""
        self._release(pending)
        if not pending.attachment.ended:
            self.refuse(pending.attachment, pending.id, code, message)

    def refuse(self, attachment: Attachment, id_: int, code: wire.Code, message: str) -> None:
        """The node refuses a read that has just come in."""
        attachment.put_rejection(wire.Rejection(read_id=id_, code=code, definite=True, message=message))
        attachment.wake()

    def _release(self, pending: PendingRead) -> None:
        pending.attachment.reads -= 1
        self.waiting -= 1

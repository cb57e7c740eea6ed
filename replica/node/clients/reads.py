"""Reads: answered at once, when the protocol grants them, or through the log.

A read that does not fit the budget of one slice continues as a task: it waits until its client has taken earlier
answers and the replica has memory for this one, and is then run in slices.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any, Final

from replica.consensus.interface import Reject, RejectRead
from replica.kv import batches
from replica.kv.features import SUPPORTED_LEVEL
from replica.kv.layout import CorruptState
from replica.kv.operations import ReadOperation
from replica.kv.steps import Steps
from replica.node.config import Limits
from replica.node.slices import SLICE_COST, Job, JobInterrupted
from replica.node.telemetry.metrics import NodeMetrics
from replica.wire import typed as wire

from .access import AccessDenied
from .backend import Backend
from .callers import check_operations
from .descriptions import describe_operations
from .legacy_pages import shorten_pages
from .rejections import error_code, make_rejection
from .stream import ClientStream, PendingRead

__all__ = ["Reads"]

READ_PREFERENCE: Final = ("read-index", "lease", "quorum", "log")
"""Ways to a linearizable read; the first that a protocol offers is taken."""

PREPARED_COST_MAX: Final = 64
"""A read that costs more is not answered ahead of its grant."""

UNTAKEN_BYTES_MAX: Final = 4 << 20
"""While a client has not taken this much of its answers, its reads wait."""

_NAMES: Final = {
    wire.Consistency.READ_INDEX: "read-index",
    wire.Consistency.LOG: "log",
    wire.Consistency.LEASE: "lease",
    wire.Consistency.QUORUM: "quorum",
}


class Reads:
    """The reads of all clients that are attached to one replica. Called from the loop's thread alone."""

    def __init__(self, engine: Backend, limits: Limits, metrics: NodeMetrics, touched: set[ClientStream]) -> None:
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

    def receive(self, attachment: ClientStream, incoming: Any) -> None:
        """The reads of a frame."""
        for read in incoming:
            consistency = read.consistency
            if attachment.caller is not None and attachment.caller.grant is not None:
                try:
                    check_operations(attachment.caller, batches.validate_reads(read.operations, read.count))
                except AccessDenied as denied:
                    self.refuse(attachment, read.id, denied.code, str(denied))
                    continue
                except batches.MalformedOperation as error:
                    self.refuse(attachment, read.id, error_code(error), str(error))
                    continue
            if self._engine.features.level < SUPPORTED_LEVEL and (refusal := self._check_features(read)):
                self.refuse(attachment, read.id, *refusal)
                continue
            if self.waiting >= self._limits.queued_reads_max or attachment.reads >= self._limits.session_operations_max:
                self.refuse(attachment, read.id, wire.Code.OVERLOADED, "too many reads wait already")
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
            pending = PendingRead(attachment, read, by_lease=way == "lease")
            attachment.reads += 1
            self.waiting += 1
            self._ask(pending, way)

    def _check_features(self, read: wire.Read) -> tuple[wire.Code, str] | None:
        """Return why the feature level forbids a read, which may reach other replicas through the protocol."""
        try:
            return self._engine.features.check(batches.validate_reads(read.operations, read.count))
        except batches.MalformedOperation as error:
            return error_code(error), str(error)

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
            batches.validate_reads(pending.operations, pending.count)
        except batches.MalformedOperation as error:
            self.refuse_pending(pending, error_code(error), str(error))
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
            job = self._start(batches.validate_reads(pending.operations, pending.count), PREPARED_COST_MAX)
        except (batches.MalformedOperation, JobInterrupted):
            return  # it is told when its turn has come
        if job.finished:
            pending.prepared, pending.prepared_at = job.result, applied
        else:
            job.steps.close()

    def answer(self, pending: PendingRead) -> None:
        """A read that waited may be answered now, from what has been applied or was prepared."""
        self._release(pending)
        if not pending.attachment.ended:
            self._read_now(pending.attachment, pending.id, pending.operations, pending.count, pending.prepared)

    def answer_with(self, pending: PendingRead, results: bytes) -> None:
        """The log has answered a read."""
        self._release(pending)
        if not pending.attachment.ended:
            results = self._adapt(pending.attachment, pending.operations, pending.count, results)
            pending.attachment.put_read_result(pending.id, results)
            self._metrics.reads_served += 1
            self._touched.add(pending.attachment)

    def _adapt(self, attachment: ClientStream, operations: bytes, count: int, results: bytes) -> bytes:
        """Return ``results`` in a form that the client's release handles correctly."""
        return results if attachment.long_keys else shorten_pages(operations, count, results)

    def _start(self, reads: Sequence[ReadOperation], cost_max: int) -> Job[bytes]:
        return self._engine.slicer.start(self._look_up(reads), partial(describe_operations, reads), cost_max)

    def _look_up(self, reads: Sequence[ReadOperation]) -> Steps[bytes]:
        """Encoded results of read-only operations on what this replica has applied."""
        machine = self._engine.machine
        results = yield from machine.query_steps(reads)
        return batches.encode_results(self._engine.with_time_left(results) if len(machine.leases) else results)

    def _read_now(
        self, attachment: ClientStream, id_: int, operations: bytes, count: int, prepared: bytes = b""
    ) -> None:
        if not prepared:
            try:
                reads = batches.validate_reads(operations, count)
                crowded = attachment.outgoing_bytes > UNTAKEN_BYTES_MAX
                job = self._start(reads, 0 if crowded else SLICE_COST)
            except batches.MalformedOperation as error:
                self.refuse(attachment, id_, error_code(error), str(error))
                return
            except JobInterrupted as error:
                self.refuse(attachment, id_, wire.Code.UNAVAILABLE, str(error))
                return
            if not job.finished:
                attachment.reads += 1
                attachment.sliced_reads += 1
                self.waiting += 1
                self._engine.spawn(self._read_sliced(attachment, id_, operations, reads, job))
                return
            prepared = job.result
        attachment.put_read_result(id_, self._adapt(attachment, operations, count, prepared))
        self._metrics.reads_served += 1
        self._touched.add(attachment)

    async def _read_sliced(
        self, attachment: ClientStream, id_: int, operations: bytes, reads: Sequence[ReadOperation], job: Job[bytes]
    ) -> None:
        """Finish a read, and hold its memory until the client has taken the answer."""
        reservation = None
        timeout_s = self._limits.read_timeout_s
        try:
            async with asyncio.timeout(timeout_s), attachment.sliced_slots:
                await attachment.drained(UNTAKEN_BYTES_MAX)
                if attachment.ended:
                    return
                reservation = await self._engine.responses.reserve()
                results = self._adapt(attachment, operations, len(reads), await self._engine.slicer.wait(job))
                reservation.resize(min(len(results), reservation.size))
        except TimeoutError:
            message = (
                f"{describe_operations(reads)} did not finish within {timeout_s:g} s (limits.read_timeout_s); "
                "nothing was changed, read it in smaller pages"
            )
            self.refuse(attachment, id_, wire.Code.TOO_LARGE, message)
        except (JobInterrupted, CorruptState) as error:  # damage has stopped the replica already
            self.refuse(attachment, id_, wire.Code.UNAVAILABLE, str(error))
        else:
            if not attachment.ended:
                attachment.put_read_result(id_, results, reservation)
                reservation = None
                self._metrics.reads_served += 1
                attachment.wake()
        finally:
            job.steps.close()
            if reservation is not None:
                reservation.release()
            attachment.reads -= 1
            attachment.sliced_reads -= 1
            self.waiting -= 1

    # --------------------------------------------------------------------------------------------------- refusals

    def reject(self, pending: PendingRead, refused: RejectRead) -> None:
        """The protocol refuses a read."""
        self._release(pending)
        if not pending.attachment.ended:
            rejection = make_rejection(self._engine, refused.reason, True, refused.hint)
            rejection.read_id = pending.id
            pending.attachment.put_rejection(rejection)
            pending.attachment.wake()

    def refuse_pending(self, pending: PendingRead, code: wire.Code, message: str) -> None:
        """The node refuses a read that waited."""
        self._release(pending)
        if not pending.attachment.ended:
            self.refuse(pending.attachment, pending.id, code, message)

    def refuse(self, attachment: ClientStream, id_: int, code: wire.Code, message: str) -> None:
        """The node refuses a read that has just come in."""
        attachment.put_rejection(wire.Rejection(read_id=id_, code=code, definite=True, message=message))
        attachment.wake()

    def _release(self, pending: PendingRead) -> None:
        pending.attachment.reads -= 1
        self.waiting -= 1

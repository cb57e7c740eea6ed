"""Serves client reads: from the local state at once, after the protocol grants (permits) them, or through the log.

A read that is too large for one time slice (`replica.node.slices`) continues as a task. It waits until the client has
received earlier responses and the replica has memory for this one, and then runs in slices.

A read is authorized when it is executed, which for a linearizable one is after its read barrier.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Final

from replica.consensus.interface import Reason, Reject, RejectRequest
from replica.kv import batches
from replica.kv.auth.rights import stays_within
from replica.kv.features import LEVEL_3
from replica.kv.layout import CorruptState
from replica.kv.operations import (
    AnyResult,
    DescribeLease,
    LeaseDescribed,
    ListFileTokens,
    ListLeases,
    ReadOperation,
    ReasonCode,
    WhoAmI,
)
from replica.kv.steps import Steps
from replica.node.config import Limits
from replica.node.slices import SLICE_COST, Job, JobInterrupted
from replica.node.telemetry.metrics import NodeMetrics
from replica.wire import typed as wire

from .backend import Backend
from .descriptions import describe_operations
from .local_reads import LocalReads, required_revision
from .rejections import make_rejection, refusal_of
from .stream import ClientStream, PendingRead

__all__ = ["Reads"]

READ_PREFERENCE: Final = ("read-index", "lease", "quorum", "log")
"""Linearizable read modes, in order of preference."""

PREPARED_COST_MAX: Final = 64
"""A more expensive read is not computed ahead of its grant."""

UNSENT_BYTES_MAX: Final = 4 << 20
"""Backpressure: a stream's reads wait while it has more unsent responses than this."""

REPLICA_QUERIES: Final = (batches.encode_operations([WhoAmI()]), batches.encode_operations([ListFileTokens()]))
"""The reads that the replica answers in place of the state machine, under every protocol and feature level."""

_MODES: Final = {
    wire.Consistency.READ_INDEX: "read-index",
    wire.Consistency.LOG: "log",
    wire.Consistency.LEASE: "lease",
    wire.Consistency.QUORUM: "quorum",
}


def _describes_leases(pending: PendingRead) -> bool:
    try:
        reads = batches.validate_reads(pending.operations, pending.count)
    except batches.MalformedOperation:
        return False  # reported when the read is executed
    return any(isinstance(read, DescribeLease | ListLeases) for read in reads)


class Reads:
    """The reads of all clients of a replica. Not thread-safe."""

    def __init__(
        self, backend: Backend, limits: Limits, metrics: NodeMetrics, touched: set[ClientStream], *, default_mode: str
    ) -> None:
        """``touched`` collects the streams to flush after the iteration. ``default_mode`` is ``NodeConfig.reads``."""
        self._backend = backend
        self._limits = limits
        self._metrics = metrics
        self._touched = touched
        self._default_mode = default_mode
        self._local = LocalReads(backend, self._answer_early)
        self.waiting = 0
        self._waiting_bytes = 0
        self.fetch_lease_ttls: Callable[[list[AnyResult]], Awaitable[list[AnyResult]]] | None = None
        """Replaces the remaining TTLs in results with the leader's. An embedded store has no use for it."""

    def receive(self, stream: ClientStream, incoming: Any) -> None:
        """Handle the reads of a frame."""
        for read in incoming:
            consistency = read.consistency
            if self._backend.features.level < LEVEL_3 and (refusal := self._check_features(read)):
                self._refuse_unsupported(stream, read, *refusal)
                continue
            if (
                self.waiting >= self._limits.queued_reads_max
                or stream.reads >= self._limits.session_operations_max
                or self._waiting_bytes >= self._limits.queued_bytes_max
            ):
                self.refuse(stream, read.id, wire.Code.OVERLOADED, "too many reads are waiting")
                continue
            if consistency == wire.Consistency.STALE:
                self._read_locally(stream, read, "stale")
                continue
            offered = self._backend.driver.capabilities.reads
            if consistency == wire.Consistency.LINEARIZABLE:
                mode = self._preferred_mode()
            else:
                mode = _MODES.get(consistency, f"consistency {consistency}")
                if mode not in offered:
                    message = f"the protocol has no reads by {mode} (it has: {', '.join(sorted(offered)) or 'none'})"
                    self.refuse(stream, read.id, wire.Code.UNSUPPORTED, message)
                    continue
            self._admit(stream, read, mode)

    def _refuse_unsupported(
        self, stream: ClientStream, read: wire.Read, code: wire.Code, message: str, reason_code: int = ReasonCode.OTHER
    ) -> None:
        """Reject a read that the cluster does not support, unless this replica can answer it alone."""
        if read.operations not in REPLICA_QUERIES:
            self.refuse(stream, read.id, code, message, reason_code)
        elif not self._deny(stream, read.id, batches.decode_reads(read.operations)):
            stream.put_read_result(read.id, self._adapt(stream, read.operations, b""))
            self._touched.add(stream)
            stream.wake()

    def _deny(self, stream: ClientStream, id_: int, reads: Sequence[ReadOperation], results: bytes = b"") -> bool:
        """Reject the reads and return True if the client's rights do not allow them, or their ``results``."""
        if stream.grant is None or stays_within(reads, stream.grant.rights.readable):
            return False
        reason = self._backend.access.denial(stream.grant, reads)
        for result in batches.decode_results(results, len(reads)) if results and not reason else ():
            # A lease may have lost keys since it was read.
            if isinstance(result, LeaseDescribed) and not all(map(stream.grant.rights.readable.contains, result.names)):
                reason = f"lease {result.lease} has keys that {stream.grant.rights.subject} may not read"
                self._backend.access.audit_log.record_denial(
                    stream.grant.label, "DescribeLease", reason, **stream.grant.names
                )
        if reason:
            self.refuse(stream, id_, wire.Code.PERMISSION_DENIED, reason)
        return bool(reason)

    def make_pong(self) -> wire.ServerFrame.Pong:
        """Return the reply to a ping."""
        follower_reads = self._backend.serves_follower_reads and self._preferred_mode() == "read-index"
        return wire.ServerFrame.Pong(
            local_reads=self._local.available,
            follower_reads=follower_reads,
            quorum_free=self._backend.driver.capabilities.local_reads,
        )

    def _admit(self, stream: ClientStream, read: wire.Read, mode: str) -> None:
        """Answer a read locally if it allows that, and otherwise start a linearizable read by ``mode``."""
        revision = required_revision(read) if read.local else None
        grant = stream.grant
        if (
            revision is not None
            and grant
            and not stays_within(batches.decode_reads(read.operations), grant.rights.readable)
        ):
            revision = None  # the right may have been granted just now: decide after a read barrier
        if revision is not None and self._local.can_answer(revision):
            self._read_locally(stream, read, "local")
            return
        pending = PendingRead(stream, read, by_lease=mode == "lease")
        stream.reads += 1
        self.waiting += 1
        self._waiting_bytes += len(pending.operations)
        if stream.follower_reads and not self._local.available:
            self.refuse_pending(pending, wire.Code.UNAVAILABLE, "this replica cannot serve reads now: use another")
        elif self._belongs_at_leader(pending):
            self.reject(pending, RejectRequest(0, Reason.NOT_LEADER))
        else:
            if revision is not None and self._local.available:
                self._local.wait(pending, revision)
            if not stream.gateway:
                self._metrics.reads_by_method[mode] += 1
            self._submit(pending, mode)

    def _belongs_at_leader(self, pending: PendingRead) -> bool:
        """Return True if the protocol would grant the read at this follower, but the client needs the leader."""
        backend = self._backend
        if not backend.serves_follower_reads or backend.is_leader() or backend.driver.capabilities.routing != "leader":
            return False
        if backend.driver.serves_follower_writes:
            return False  # a redirect would move the client's writes too, so this replica fetches leases' TTLs
        return not pending.stream.follower_reads or _describes_leases(pending)

    def _needs_leaders_ttls(self, pending: PendingRead) -> bool:
        backend = self._backend
        if not (backend.driver.capabilities.follower_writes and len(backend.state.machine.leases)):
            return False
        return _describes_leases(pending) and not backend.is_leader()

    def _read_locally(self, stream: ClientStream, read: wire.Read, method: str) -> None:
        self._metrics.reads_by_method[method] += 1
        self._read_now(stream, read.id, read.operations, read.count)
        stream.wake()

    def _answer_early(self, pending: PendingRead) -> None:
        """Answer a local read whose revision was applied before its grant."""
        pending.answered = True
        if not pending.stream.ended:
            self._read_now(pending.stream, pending.id, pending.operations, pending.count)
            pending.stream.wake()

    def _check_features(self, read: wire.Read) -> tuple[wire.Code, str] | tuple[wire.Code, str, int] | None:
        """Return why the feature level forbids a read, which may reach other replicas through the protocol."""
        try:
            return self._backend.features.check(batches.validate_reads(read.operations, read.count))
        except batches.MalformedOperation as error:
            return refusal_of(error)

    def _preferred_mode(self) -> str:
        offered = self._backend.driver.capabilities.reads
        if self._default_mode in offered:  # after a protocol switch, it may not be
            return self._default_mode
        for mode in READ_PREFERENCE:
            if mode in offered:
                return mode
        return "log"

    def _submit(self, pending: PendingRead, mode: str) -> None:
        if mode == "log":
            self._read_by_log(pending)
        else:
            self._backend.loop.request_read(pending)

    def _read_by_log(self, pending: PendingRead) -> None:
        try:
            batches.validate_reads(pending.operations, pending.count)
        except batches.MalformedOperation as error:
            self.refuse_pending(pending, *refusal_of(error))
            return

        def done(outcome: bytes | Reject) -> None:
            if isinstance(outcome, Reject):
                self.reject(pending, RejectRequest(0, outcome.reason, True, outcome.hint))
            else:
                self.answer_with(pending, outcome)

        self._backend.propose_detached(pending.operations, pending.count, done)

    def prepare(self, pending: PendingRead, applied: int) -> None:
        """Speculatively compute the response to a waiting read, at position ``applied``."""
        try:
            reads, grant = batches.validate_reads(pending.operations, pending.count), pending.stream.grant
            if grant is not None and not stays_within(reads, grant.rights.readable):
                return
            job = self._start(reads, PREPARED_COST_MAX)
        except (batches.MalformedOperation, JobInterrupted):
            return  # reported when the read is granted
        if job.finished:
            pending.prepared, pending.prepared_at = job.result, applied
        else:
            job.steps.close()

    def answer(self, pending: PendingRead) -> None:
        """Answer a granted read, from its prepared response or the applied state."""
        if not self._release(pending):
            return
        if self._needs_leaders_ttls(pending):
            self._read_now(pending.stream, pending.id, pending.operations, pending.count, fetch_ttls=True)
        else:
            self._read_now(pending.stream, pending.id, pending.operations, pending.count, pending.prepared)

    def answer_with(self, pending: PendingRead, results: bytes) -> None:
        """Answer a read with its results from the log."""
        if self._needs_leaders_ttls(pending):
            self.answer(pending)
        elif self._release(pending):
            if pending.stream.grant and self._deny(
                pending.stream, pending.id, batches.decode_reads(pending.operations), results
            ):
                return
            if len(self._backend.state.machine.leases) and _describes_leases(pending):
                decoded = list(batches.decode_results(results, pending.count))
                results = batches.encode_results(self._backend.add_lease_ttls(decoded))
            results = self._adapt(pending.stream, pending.operations, results)
            pending.stream.put_read_result(pending.id, results)
            if not pending.stream.gateway:
                self._metrics.reads_served += 1
            self._touched.add(pending.stream)

    def _adapt(self, stream: ClientStream, operations: bytes, results: bytes) -> bytes:
        """Return the replica's own answer if the read is one of `REPLICA_QUERIES`, and else ``results``."""
        if operations in REPLICA_QUERIES:
            (query,) = batches.decode_reads(operations)
            return batches.encode_results([self._backend.access.answer(stream.grant, query)])
        return results

    def _start(self, reads: Sequence[ReadOperation], cost_max: int) -> Job[bytes]:
        return self._backend.slicer.start(self._look_up(reads), partial(describe_operations, reads), cost_max)

    def _look_up(self, reads: Sequence[ReadOperation]) -> Steps[bytes]:
        """Execute read-only operations on the applied state, and return the encoded results."""
        machine = self._backend.state.machine
        results = yield from machine.query_steps(reads)
        return batches.encode_results(self._backend.add_lease_ttls(results) if len(machine.leases) else results)

    def _read_now(
        self,
        stream: ClientStream,
        id_: int,
        operations: bytes,
        count: int,
        prepared: bytes = b"",
        *,
        fetch_ttls: bool = False,
    ) -> None:
        if not prepared:
            try:
                reads = batches.validate_reads(operations, count)
                if stream.grant is not None and self._deny(stream, id_, reads):
                    return
                congested = stream.outgoing_bytes > UNSENT_BYTES_MAX
                job = self._start(reads, 0 if congested or fetch_ttls else SLICE_COST)
            except batches.MalformedOperation as error:
                self.refuse(stream, id_, *refusal_of(error))
                return
            except JobInterrupted as error:
                self.refuse(stream, id_, wire.Code.UNAVAILABLE, str(error))
                return
            if fetch_ttls or not job.finished:
                stream.reads += 1
                stream.sliced_reads += 1
                self.waiting += 1
                self._waiting_bytes += len(operations)
                self._backend.spawn(self._read_sliced(stream, id_, operations, reads, job, fetch_ttls=fetch_ttls))
                return
            prepared = job.result
        stream.put_read_result(id_, self._adapt(stream, operations, prepared))
        if not stream.gateway:  # a gateway counts its callers' reads, and sends others for its read barrier
            self._metrics.reads_served += 1
        self._touched.add(stream)

    async def _read_sliced(
        self,
        stream: ClientStream,
        id_: int,
        operations: bytes,
        reads: Sequence[ReadOperation],
        job: Job[bytes],
        *,
        fetch_ttls: bool,
    ) -> None:
        """Finish a read, and hold its memory until the response is sent."""
        reservation = None
        timeout_s = self._limits.read_timeout_s
        try:
            async with asyncio.timeout(timeout_s), stream.sliced_slots:
                await stream.drained(UNSENT_BYTES_MAX)
                if stream.ended:
                    return
                reservation = await self._backend.responses.reserve()
                results = self._adapt(stream, operations, await self._backend.slicer.wait(job))
                reservation.resize(min(len(results), reservation.size))
            if fetch_ttls and self.fetch_lease_ttls is not None:
                decoded = list(batches.decode_results(results, len(reads)))
                results = batches.encode_results(await self.fetch_lease_ttls(decoded))
        except TimeoutError:
            message = (
                f"{describe_operations(reads)} did not finish within {timeout_s:g} s (limits.read_timeout_s); "
                "nothing was changed, read it in smaller pages"
            )
            self.refuse(stream, id_, wire.Code.TOO_LARGE, message)
        except (JobInterrupted, CorruptState) as error:  # corruption has already stopped the replica
            self.refuse(stream, id_, wire.Code.UNAVAILABLE, str(error))
        else:
            if not (self._deny(stream, id_, reads, results) or stream.ended):  # later slices saw later writes
                stream.put_read_result(id_, results, reservation)
                reservation = None
                if not stream.gateway:
                    self._metrics.reads_served += 1
                stream.wake()
        finally:
            job.steps.close()
            if reservation is not None:
                reservation.release()
            stream.reads -= 1
            stream.sliced_reads -= 1
            self._waiting_bytes -= len(operations)
            self.waiting -= 1

    def reject(self, pending: PendingRead, refused: RejectRequest) -> None:
        """Report that the protocol rejected a read."""
        if self._release(pending):
            rejection = make_rejection(self._backend, refused.reason, True, refused.hint)
            rejection.read_id = pending.id
            pending.stream.reject(rejection)

    def refuse_pending(
        self, pending: PendingRead, code: wire.Code, message: str, reason_code: int = ReasonCode.OTHER
    ) -> None:
        """Reject a waiting read for a reason of the replica, not of the protocol."""
        if self._release(pending):
            self.refuse(pending.stream, pending.id, code, message, reason_code)

    def refuse(
        self, stream: ClientStream, id_: int, code: wire.Code, message: str, reason_code: int = ReasonCode.OTHER
    ) -> None:
        """Reject a read that has just arrived."""
        stream.reject(wire.Rejection(read_id=id_, code=code, definite=True, message=message, reason_code=reason_code))

    def _release(self, pending: PendingRead) -> bool:
        """Stop tracking a waiting read. Return True if its client still expects a response."""
        pending.stream.reads -= 1
        self._waiting_bytes -= len(pending.operations)
        self.waiting -= 1
        self._local.discard(pending)
        return not (pending.answered or pending.stream.ended)

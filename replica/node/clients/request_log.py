"""Counts clients' requests by method, and logs the slow ones.

A request is a gRPC or JSON call, or a batch on a native client's stream. It counts at the replica that serves it: the
writes that a gateway passes on to the leader do not count again there.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from time import monotonic
from typing import Any, Final

from replica.consensus.interface import Command
from replica.node.telemetry.logs import Logger
from replica.node.telemetry.rate_limit import RateLimitedLine
from replica.node.telemetry.request_metrics import UNKNOWN_METHOD, RequestMetrics
from replica.node.telemetry.waits import WaitHistory, to_fields
from replica.rpc import Call, Status
from replica.wire import typed as wire

from .callers import name_caller
from .descriptions import describe_command, describe_message, describe_reads
from .refusals import RefusalLog

SLOW_S: Final = 0.5
"""A request that takes longer is logged. A write across continents takes less."""

WRITE: Final = "/synod.v1.Session/Write"
READ: Final = "/synod.v1.Session/Read"
"""The names of the batches on a native stream."""

ATTACH: Final = "/synod.v1.Session/Attach"
WATCH: Final = "/synod.v1.Session/Watch"

_REFUSALS: Final = frozenset({wire.Code.OVERLOADED, wire.Code.STORAGE_FULL})

_WAITING_BY_DESIGN: Final = ("/v3lockpb.Lock/Lock", "/v3electionpb.Election/Campaign", "/synod.v1.Admin/")
_REPLICATED: Final = (WRITE, READ, "/etcdserverpb.KV/", "/etcdserverpb.Lease/")
"""When this replica holds none of these up, they wait for the leader, a quorum or the client's link."""


class RequestLog:
    """The requests of one replica."""

    def __init__(self, log: Logger, metrics: RequestMetrics, waits: WaitHistory, refusals: RefusalLog) -> None:
        self.refusals = refusals
        self._metrics = metrics
        self.methods = metrics.methods
        self._waits = waits
        self._slow = RateLimitedLine(log, "slow request")

    def call_ended(self, call: Call) -> None:
        """Implement `replica.rpc.Server.on_call_ended`."""
        if call.request is not None:
            self.record_unary(call.path, call.request, call, call.began_at, call.status)
        else:
            self.record_untimed(call.path if call.is_known else UNKNOWN_METHOD, call.status)

    def stream_opened(self, path: str) -> None:
        """Implement `replica.rpc.Server.on_stream_opened`."""
        self.methods[path].streams_opened += 1

    def record_untimed(self, path: str, status: Status) -> None:
        """Record the end of a stream, or of a call without a valid request."""
        method = self.methods[path]
        if status:
            method.errors[status.name] += 1
        method.untimed += 1

    def record_unary(self, path: str, request: Any, caller: Any, began: float, status: Status) -> None:
        """Record the end of a call with one protobuf ``request``. ``caller`` has the client's address as ``peer``."""
        method, seconds = self.methods[path], monotonic() - began
        if status:
            method.errors[status.name] += 1
        method.seconds.observe(seconds)
        if seconds > SLOW_S and not path.startswith(_WAITING_BY_DESIGN):
            self.log_slow(
                path,
                began,
                partial(describe_message, request),
                client=caller.peer,
                bytes=request.ByteSize(),
                code=status.name,
            )

    def log_slow(self, path: str, began: float, describe: Callable[[], str], **facts: object) -> None:
        """Log a request that has just ended, subject to the rate limit."""
        ended = monotonic()

        def fields() -> dict[str, object]:
            ms, waits = round((ended - began) * 1000), to_fields(self._waits.split(began, ended))
            waits["remote_ms" if path.startswith(_REPLICATED) else "handler_ms"] = max(0, ms - sum(waits.values()))
            return {"method": path.removeprefix("/"), "ms": ms, **facts, "request": describe(), **waits}

        self._slow.offer(ended - began, fields)

    def flush(self, *, force: bool = False) -> None:
        """Log what the rate limit has held back, and fold the samples. Call this periodically."""
        self._metrics.fold()
        self._slow.flush(force=force)


class StreamRequests:
    """The unanswered batches of one native stream. A write batch that is split counts once for each command."""

    __slots__ = ("_client", "_log", "_reads", "_writes", "caller")

    def __init__(self, log: RequestLog, client: str) -> None:
        self._log = log
        self._client = client
        self.caller = name_caller({}, client, None)
        """The client's name in the log of refusals."""
        self._writes: dict[int, tuple[float, Command]] = {}
        self._reads: dict[int, tuple[float, bytes]] = {}

    def begin_writes(self, commands: Iterable[Command]) -> None:
        """Start timing the commands of a batch that was admitted."""
        now = monotonic()
        for command in commands:
            self._writes[command.sequence] = now, command

    def begin_reads(self, reads: Iterable[wire.Read]) -> None:
        """Start timing the reads of a frame."""
        now = monotonic()
        for read in reads:
            self._reads[read.id] = now, read.operations

    def end_write(self, sequence: int, error: str = "") -> None:
        """Record the outcome of a command, unless it was sent on an earlier stream."""
        if (entry := self._writes.pop(sequence, None)) is None:
            return
        seconds = monotonic() - entry[0]
        if error or seconds > SLOW_S:
            self._record(WRITE, entry[0], entry[1].payload, error)
        else:
            self._log.methods[WRITE].seconds.observe(seconds)

    def end_read(self, id_: int, error: str = "") -> None:
        """Record the outcome of a read."""
        if (entry := self._reads.pop(id_, None)) is not None:
            self._record(READ, *entry, error)

    def record_refusal(self, path: str, code: wire.Code, message: str) -> None:
        """Record an error, if it is a refusal."""
        if code in _REFUSALS:
            self._log.refusals.record(self.caller, path, message)

    def on_rejection(self, rejection: wire.Rejection) -> None:
        """Record the failure of what ``rejection`` covers, which may have been refused before it was timed."""
        path = WRITE if rejection.count else READ if rejection.read_id else ATTACH
        self.record_refusal(path, rejection.code, rejection.message)
        error, sequence = wire.Code.Name(rejection.code), rejection.first_sequence
        if rejection.count and sequence in self._writes:
            while sequence < rejection.first_sequence + rejection.count and sequence in self._writes:
                count = self._writes[sequence][1].count
                self.end_write(sequence, error)
                sequence += count
        elif not rejection.count and rejection.read_id in self._reads:
            self.end_read(rejection.read_id, error)
        elif path != ATTACH:
            method = self._log.methods[path]
            method.untimed += 1
            method.errors[error] += 1

    def close(self) -> None:
        """Record the requests that the stream's end leaves unanswered. The slowest ones end that way."""
        for sequence in list(self._writes):
            self.end_write(sequence, Status.CANCELLED.name)
        for id_ in list(self._reads):
            self.end_read(id_, Status.CANCELLED.name)

    def _record(self, path: str, began: float, data: bytes, error: str) -> None:
        method, seconds = self._log.methods[path], monotonic() - began
        method.seconds.observe(seconds)
        if error:
            method.errors[error] += 1
        if seconds > SLOW_S:
            describe = partial(describe_command if path == WRITE else describe_reads, data)
            self._log.log_slow(path, began, describe, client=self._client, bytes=len(data), code=error or "OK")

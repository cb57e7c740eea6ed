"""Simulated client sessions and load generators for benchmarks in virtual time.

As in the client library, operations that accumulate while the client's CPU is busy leave in one frame: writes as
batches of consecutive sequence numbers, along with the reads. A definitely rejected operation is retried at the leader
that the rejection names. Under faults, so is a write with an unknown outcome, if the protocol deduplicates it.
Operations have no timeout.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Any, Final

import msgspec

from bench.load.closed_loop import PAUSE_AFTER_FAILURE_S
from bench.load.driver import intended_times
from bench.load.generator import GeneratorSpec
from bench.load.history import Recorder
from bench.load.measurements import BACKLOG_S, LatencyCollector
from bench.load.spreading import Rotation
from bench.simulated.costs import Costs
from bench.simulated.replica import size_of
from bench.simulated.routing import FollowerChoice, FollowerRead
from bench.workloads.operations import OperationStream, PlannedOperation
from replica.consensus.options import COMMAND_BYTES_MAX, COMMAND_OVERHEAD_BYTES
from replica.kv.batches import decode_results, encode_operations
from replica.kv.operations import Failed, Failure, Get, Range
from replica.simulation.environment import frames
from replica.simulation.environment.world import World

Callback = Callable[[str, Any], None]
"""Receives ``ok`` and the result, or ``fail`` or ``unknown`` and the error."""

RETRY_S: Final = 0.005
"""Delay before a definitely rejected operation is retried."""

BATCH_BYTES_MAX: Final = COMMAND_BYTES_MAX - COMMAND_OVERHEAD_BYTES - 64
"""The largest encoded batch that fits in a command, with space for the session's header."""

OPEN_LOOP_MAX: Final = 4096
"""Maximum outstanding operations of an open loop."""


class OperationFailed(Exception):
    """A simulated operation failed, or its outcome is unknown."""


class _PendingWrite(msgspec.Struct):
    sequence: int
    operation: Any
    done: Callback


class SimulatedClient:
    """One client session in virtual time.

    ``route`` picks the replica, given the last leader hint (0 for none). With ``reads_in_log``, reads are proposed like
    writes. ``read_route`` picks another replica for all reads, and ``followers`` one that they fall back from. With
    ``one_by_one``, each request has a frame of its own.
    """

    def __init__(
        self,
        world: World,
        number: int,
        *,
        costs: Costs,
        batch_max: int,
        reads_in_log: bool,
        stale: bool,
        route: Callable[[int], int],
        send_frame: Callable[[int, int, int, Any], None],
        read_route: Callable[[], int] | None = None,
        followers: FollowerChoice | None = None,
        one_by_one: bool = False,
    ) -> None:
        self.world = world
        self.endpoint = -1 - number
        self.busy_s = 0.0
        self.answered_by: Counter[int] = Counter()
        """The operations that each replica has answered."""
        self.session = 0
        self.resends_writes = False
        self.avoided: list[int] = []
        """The replicas that it has left for their silence, the latest last."""
        self._writer = self._reader = self._reads_answered = 0
        self._costs = costs
        self._batch_max = batch_max
        self._one_by_one = one_by_one
        self._reads_in_log = reads_in_log
        self._stale = stale
        self._route = route
        self._read_route = read_route
        self._followers = followers
        self._at_followers: dict[int, int] = {}
        """The follower of each read that is in flight at one."""
        self._send = send_frame
        self._hint = 0
        self._contacted: set[int] = set()
        self._free_at = 0.0
        self._scheduled = False
        self._writes: list[_PendingWrite] = []
        self._reads: list[tuple[int, Any, Callback]] = []
        self._in_flight: dict[int, _PendingWrite] = {}
        self._reading: dict[int, tuple[Any, Callback]] = {}
        self._next_sequence = 1
        self._next_read = 1
        self._acknowledged = 0
        self._finished: set[int] = set()

    def open(self) -> None:
        """Request a session. It is open once `session` is set."""
        self._post([frames.OpenSession(b"%16d" % -self.endpoint)])

    def issue(self, operation: Any, done: Callback) -> None:
        """Queue an operation, to be sent when the CPU is free."""
        if isinstance(operation, Get | Range) and not self._reads_in_log:
            self._reads.append((self._next_read, operation, done))
            self._next_read += 1
        else:
            self._writes.append(_PendingWrite(self._next_sequence, operation, done))
            self._next_sequence += 1
        self._schedule()

    # ---------------------------------------------------------------------------------------------------------- sending

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self.world.at(max(self.world.now, self._free_at), self._flush)

    def _spend(self, seconds: float) -> float:
        """Occupy the CPU for ``seconds``, and return when it is free again."""
        self.busy_s += seconds
        self._free_at = max(self._free_at, self.world.now) + seconds
        return self._free_at

    def _flush(self) -> None:
        self._scheduled = False
        writes, self._writes = self._writes, []
        reads, self._reads = self._reads, []
        parts: list[Any] = []
        for begin, end in _batch_ranges(writes, self._batch_max):
            for batch, encoded in _encode_within_limit(writes[begin:end]):
                for each in batch:
                    self._in_flight[each.sequence] = each
                parts.append(frames.Batch(self.session, batch[0].sequence, len(batch), self._acknowledged, encoded))
        for number, operation, done in reads:
            self._reading[number] = (operation, done)
            parts.append(frames.Read(number, 1, encode_operations([operation]), self._stale))
        if self._one_by_one:
            for part in parts:
                self._post_when_encoded([part], part.count)
        elif parts:
            self._post_when_encoded(parts, len(writes) + len(reads))

    def _post_when_encoded(self, parts: list[Any], operations: int) -> None:
        at = self._spend(self._costs.client_frame_s + operations * self._costs.client_operation_s)
        self.world.at(at, self._post, parts)

    def _post(self, parts: list[Any]) -> None:
        replica = self._hint = self._route(self._hint)  # a client stays until it is redirected or fails over
        reader = replica if self._read_route is None else self._read_route()
        self._writer, self._reader = replica, reader
        by_target: dict[int, list[Any]] = {}
        for part in self._post_follower_reads(parts, replica):
            by_target.setdefault(reader if isinstance(part, frames.Read) else replica, []).append(part)
        for target, frame in by_target.items():
            self._contacted.add(target)
            self._send(self.endpoint, target, sum(map(size_of, frame)), frame)

    def _post_follower_reads(self, parts: list[Any], leader: int) -> list[Any]:
        """Send the reads to a nearer follower if there is one, and return the parts that remain."""
        if self._followers is None or not (follower := self._followers.choose(leader, self.world.now)):
            return parts
        reads = [FollowerRead(part.id, part.count, part.operations) for part in parts if isinstance(part, frames.Read)]
        if numbers := [read.id for read in reads if read.id in self._reading]:
            self._at_followers.update(dict.fromkeys(numbers, follower))
            self._send(self.endpoint, follower, sum(map(size_of, reads)), reads)
            self.world.after(self._followers.timeout_s(leader), self._fall_back, numbers)
        return [part for part in parts if not isinstance(part, frames.Read)]

    def _fall_back(self, numbers: Iterable[int]) -> None:
        """Send elsewhere those of the numbered reads that a follower has not answered."""
        for number in numbers:
            if self._followers is not None and number in self._at_followers:
                self._followers.avoid(self._at_followers.pop(number), self.world.now)
                self.issue(*self._reading.pop(number))

    def fail_over(self, replica: int, *, exactly_once: bool) -> None:
        """Leave a replica that no longer serves. Reads are sent again, and writes too if they are deduplicated."""
        self._fall_back([number for number, follower in self._at_followers.items() if follower == replica])
        if replica not in self._contacted or self._route(0) == replica:
            return
        self._contacted.remove(replica)
        self._resend(exactly_once=exactly_once)

    def reconnect(self, lost: Collection[int]) -> None:
        """Send again what is in flight at the ``lost`` replicas, whose processes ended. Another one now listens."""
        if any(replica in lost for _, replica, _ in self.awaited()):
            self._resend(exactly_once=self.resends_writes)

    def awaited(self) -> Iterator[tuple[str, int, int]]:
        """Yield each kind of request that is in flight, with its replica and the number answered so far."""
        if self._in_flight:
            yield "write", self._writer, self._acknowledged + len(self._finished)
        if len(self._reading) > len(self._at_followers):
            yield "read", self._reader, self._reads_answered

    def leave(self, replica: int) -> None:
        """Send the outstanding operations again, preferably to another replica."""
        self.avoided = [*(other for other in self.avoided if other != replica), replica]
        self._hint = 0
        self._resend(exactly_once=self.resends_writes)

    def _resend(self, *, exactly_once: bool) -> None:
        if not self.session:
            self.open()
        for number in [number for number in self._reading if number not in self._at_followers]:
            self.issue(*self._reading.pop(number))
        writes, self._in_flight = list(self._in_flight.values()), {}
        if exactly_once:
            self._retry(writes)
        else:
            self._give_up(writes, "the replica stopped serving")

    # -------------------------------------------------------------------------------------------------------- receiving

    def receive(self, sender: int, _size: int, parts: list[Any]) -> None:
        """Handle a frame from a replica."""
        for part in parts:
            if isinstance(part, frames.Results | frames.ReadResults):
                self.answered_by[sender] += part.count if isinstance(part, frames.Results) else 1
        self.world.at(self._spend(self._costs.client_frame_s), self._handle_replies, parts)

    def _handle_replies(self, parts: list[Any]) -> None:
        for part in parts:
            match part:
                case frames.Results():
                    for index, result in enumerate(decode_results(part.results, part.count)):
                        self._complete(part.first_sequence + index, result)
                case frames.ReadResults() if part.id in self._reading:
                    _, done = self._reading.pop(part.id)
                    self._reads_answered += self._at_followers.pop(part.id, None) is None
                    (result,) = decode_results(part.results, 1)
                    done("ok", result)
                case frames.SessionOpened():
                    self.session = self.session or part.session
                case frames.Rejection():
                    self._rejected(part)
                case frames.ReadRejection() if part.id in self._at_followers:
                    self._fall_back([part.id])
                case frames.ReadRejection() if part.id in self._reading:
                    self._hint = part.hint or 0
                    operation, done = self._reading.pop(part.id)
                    self.world.after(RETRY_S, self.issue, operation, done)
        if self._writes or self._reads:
            self._schedule()

    def _complete(self, sequence: int, result: Any) -> None:
        written = self._in_flight.pop(sequence, None)
        if written is None:
            return
        self._finish(sequence)
        if isinstance(result, Failed):
            is_forgotten = result.code in {Failure.RESULT_FORGOTTEN, Failure.SESSION_UNKNOWN}
            written.done("unknown" if is_forgotten else "fail", OperationFailed(result.message))
        else:
            written.done("ok", result)

    def _finish(self, sequence: int) -> None:
        self._finished.add(sequence)
        while self._acknowledged + 1 in self._finished:
            self._acknowledged += 1
            self._finished.remove(self._acknowledged)

    def _rejected(self, part: frames.Rejection) -> None:
        self._hint = part.hint or 0
        if not part.session:
            self.world.after(RETRY_S, self.open)
            return
        lost = [self._in_flight.pop(n) for n in range(part.first_sequence, part.first_sequence + part.count)
                if n in self._in_flight]  # fmt: skip
        if part.definite or self.resends_writes:
            self.world.after(RETRY_S, self._retry, lost)
        else:
            self._give_up(lost, part.reason)

    def _give_up(self, lost: list[_PendingWrite], reason: str) -> None:
        for written in lost:
            self._finish(written.sequence)
            written.done("unknown", OperationFailed(reason))

    def _retry(self, written: list[_PendingWrite]) -> None:
        self._writes = sorted([*written, *self._writes], key=lambda each: each.sequence)
        self._schedule()


def _encode_within_limit(batch: list[_PendingWrite]) -> Iterator[tuple[list[_PendingWrite], bytes]]:
    """Yield a batch with its encoding, or its parts if a protocol would reject it for its size on every retry."""
    encoded = encode_operations([write.operation for write in batch])
    if len(batch) == 1 or len(encoded) <= BATCH_BYTES_MAX:
        yield batch, encoded
    else:
        yield from _encode_within_limit(batch[: len(batch) // 2])
        yield from _encode_within_limit(batch[len(batch) // 2 :])


def _batch_ranges(writes: list[_PendingWrite], count_max: int) -> Iterator[tuple[int, int]]:
    """Yield the index ranges of consecutive sequence numbers, each at most ``count_max`` long."""
    begin = 0
    for index in range(1, len(writes) + 1):
        ends = index == len(writes) or writes[index].sequence != writes[index - 1].sequence + 1
        if ends or index - begin >= count_max:
            yield begin, index
            begin = index


class SimulatedLoad:
    """The counterpart of `bench.load.driver.LoadDriver` in virtual time."""

    def __init__(
        self,
        rotation: Rotation[SimulatedClient],
        spec: GeneratorSpec,
        stream: OperationStream,
        collector: LatencyCollector,
        recorder: Recorder,
    ) -> None:
        self._choose = rotation.choose
        self._world = rotation.sessions[0].world
        self._spec = spec
        self._stream = stream
        self._operations = iter(stream)
        self._collector = collector
        self._recorder = recorder
        self.outstanding = 0
        self._waiting: list[float] = []
        self._end = self._interval_s = 0.0

    def start(self, start: float, end: float, *, throttle: float = 0.0) -> None:
        """Begin at ``start``, issue nothing after ``end``. ``throttle`` limits each closed-loop caller's rate."""
        self._interval_s = 1 / throttle if throttle else 0.0
        self._end = end
        spec = self._spec
        if spec.load.loop == "closed":
            for _ in range(spec.in_flight):
                self._world.at(start, self._next)
            return
        self._arrivals = intended_times(
            self._stream, spec.rate, spec.load.arrivals, seed=spec.seed * 31 + spec.client, start=start
        )
        self._await_arrival()

    def _await_arrival(self) -> None:
        intended = next(self._arrivals, self._end)
        if intended < self._end:
            self._world.at(intended, self._arrive, intended)

    def _arrive(self, intended: float) -> None:
        self._collector.offer(intended)
        if self.outstanding < OPEN_LOOP_MAX // self._spec.clients:
            self._issue(next(self._operations), intended)
        else:
            self._waiting.append(intended)
        self._await_arrival()

    def _next(self) -> None:
        """Issue the next operation of a closed-loop caller."""
        if self._world.now < self._end:
            self._issue(next(self._operations), None)

    def _issue(self, planned: PlannedOperation, intended: float | None) -> None:
        started = self._world.now
        recorded = planned.recorded and self._recorder.admit(started, planned.operation)
        self.outstanding += 1

        def done(outcome: str, answer: Any) -> None:
            now = self._world.now
            if recorded:
                self._recorder.add(planned.operation, started, now, outcome=outcome, answer=answer, intended=intended)
            if outcome == "ok" and planned.after is not None:
                self._write_back(planned, started, intended)
            else:
                self._complete(planned, started, intended, outcome, answer)

        self._choose(planned.operation).issue(planned.operation, done)

    def _write_back(self, planned: PlannedOperation, started: float, intended: float | None) -> None:
        """Issue the write of an update."""
        invoked = self._world.now
        recorded = planned.recorded and self._recorder.admit(invoked, planned.after)

        def done(outcome: str, answer: Any) -> None:
            if recorded:
                self._recorder.add(
                    planned.after, invoked, self._world.now, outcome=outcome, answer=answer, intended=intended
                )
            self._complete(planned, started, intended, outcome, answer)

        self._choose(planned.after).issue(planned.after, done)

    def _complete(
        self, planned: PlannedOperation, started: float, intended: float | None, outcome: str, answer: Any
    ) -> None:
        now = self._world.now
        self.outstanding -= 1
        if outcome != "ok":
            began = started if intended is None else intended
            self._collector.failure(now, answer, unknown=outcome == "unknown", started=began)
        elif intended is not None:
            self._collector.record_open(planned.kind, intended, started, now)
        else:
            self._collector.record(planned.kind, started, now)
        if intended is None:
            if outcome == "ok" and now < started + self._interval_s:
                self._world.at(started + self._interval_s, self._next)
            elif outcome == "ok":
                self._next()
            else:
                self._world.after(PAUSE_AFTER_FAILURE_S, self._next)
        elif now > self._end + BACKLOG_S:
            while self._waiting:
                self._collector.abandon(self._waiting.pop(), now)
        elif self._waiting:
            self._issue(next(self._operations), self._waiting.pop(0))

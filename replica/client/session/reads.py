"""Tracks a client's queued and in-flight reads. Reads are idempotent, so they are resent freely."""

from __future__ import annotations

from collections import defaultdict
from typing import Any, Final, Generic, TypeVar

from replica.client.errors import NotCommitted, Overloaded, Unavailable
from replica.client.session.batching import BatchingPolicy
from replica.client.session.frames import (
    ENCODER,
    QUEUE_OPERATIONS_MAX,
    RAW_DECODER,
    FrameBuilder,
    OperationQueue,
    decode_results,
    spans,
    split_marks,
)
from replica.client.session.rejections import PER_OPERATION
from replica.kv.operations import Failed
from replica.wire.typed import ClientFrame, Consistency

T = TypeVar("T")

READS_OUTSTANDING_MAX: Final = 4096
"""Maximum number of reads in flight."""

READ_OPERATIONS_FIRST: Final = 16
"""Initial read batch size; the results of a batch must fit one frame."""

READ_RESULT_BYTES: Final = 1 << 20
"""Target response size, to which the batch size adapts."""

LOCAL: Final = 1 << 8
"""Flag on a consistency level: a replica that has applied the read's revision may answer without a quorum."""

MONOTONIC: Final = 1 << 9
"""Flag in addition to `LOCAL`: the replica must also have applied `ReadTracker.min_revision`."""


class ReadBatch(Generic[T]):
    """Reads that are sent and answered together."""

    __slots__ = ("consistency", "frame", "marks", "payload", "sent", "tokens")

    def __init__(
        self, consistency: int, tokens: list[T | None], marks: list[tuple[int, float]], payload: bytes
    ) -> None:
        self.consistency = consistency
        self.tokens = tokens
        self.marks = marks
        self.payload = payload
        self.sent = False
        self.frame = 0
        """The frame it was sent in; 0 if the batching policy does not track it."""

    def split(self) -> list[ReadBatch[T]]:
        """Return a single-read batch for each uncompleted read."""
        operations = RAW_DECODER.decode(self.payload)
        return [
            ReadBatch(self.consistency, [token], split_marks(self.marks, index)[1][:1], ENCODER.encode([operation]))
            for index, (token, operation) in enumerate(zip(self.tokens, operations, strict=True))
            if token is not None
        ]


class ReadTracker(Generic[T]):
    """The reads of one client."""

    def __init__(self, frames: FrameBuilder[T]) -> None:
        self._frames = frames
        self.queues: dict[tuple[int, bool], OperationQueue[T]] = {}
        """Keyed by consistency level and by whether each read is sent alone."""
        self.batches: dict[int, ReadBatch[T]] = {}
        """Outstanding batches by id."""
        self.now = 0.0
        """Initial time of a new queue."""
        self.unsent = False
        """True if an outstanding batch must be sent on the current stream."""
        self.batching: defaultdict[int, BatchingPolicy] = defaultdict(BatchingPolicy)
        """By consistency level."""
        self.min_revision = 0
        """The highest revision that the client has seen."""
        self._next_id = 1
        self._outstanding = 0
        self._batch_size = READ_OPERATIONS_FIRST

    def add(self, operation: Any, token: T, timeout_s: float, consistency: int, *, alone: bool = False) -> None:
        """Queue a read; pass ``alone`` if its result may be large. Raises `Overloaded` if the queue is full."""
        queue = self.queues.get((consistency, alone))
        if queue is None:
            queue = self.queues[consistency, alone] = OperationQueue()
            queue.tick(self.now)
        if len(queue.operations) >= QUEUE_OPERATIONS_MAX:
            raise Overloaded(f"{QUEUE_OPERATIONS_MAX} reads wait to be sent")
        queue.add(operation, token, timeout_s)

    # ---------------------------------------------------------------------------------------------------- sending

    def send(self, frame: ClientFrame, capacity: int) -> int:
        """Add queued reads that need not linger to ``frame``, and return the remaining capacity."""
        for (consistency, alone), queue in self.queues.items():
            if not queue.operations:
                continue
            is_local = consistency == Consistency.STALE or consistency & LOCAL
            batching = None if alone or is_local or not self._frames.limits.batching else self.batching[consistency]
            # Local and large reads are answered individually, so lingering gains nothing.
            if batching is None or not batching.should_linger(self._frames.now):
                capacity = self._send(frame, capacity, consistency, queue, batching, alone=alone)
        return capacity

    def _send(
        self,
        frame: ClientFrame,
        capacity: int,
        consistency: int,
        queue: OperationQueue[T],
        batching: BatchingPolicy | None,
        *,
        alone: bool,
    ) -> int:
        frames = self._frames
        batch_size = 1 if alone else min(frames.limits.run_operations_max, self._batch_size)
        while queue.operations and self._outstanding < READS_OUTSTANDING_MAX:
            if not frames.limits.batching and (frame.runs or frame.reads):
                break
            slots = min(batch_size, READS_OUTSTANDING_MAX - self._outstanding)
            taken = frames.without_abandoned(queue.take(slots))
            if not taken.operations:
                continue
            payload = frames.encode(taken, queue, capacity, frame_empty=not (frame.runs or frame.reads))
            if payload is None:
                break
            if not taken.operations:
                continue
            batch = ReadBatch(consistency, taken.tokens, taken.marks, payload)
            _put(frame, self._register(batch), batch, self.min_revision)
            if batching is not None:
                batch.frame = frames.number
                batching.sent(batch.frame, frames.now)
            self._outstanding += len(taken.operations)
            capacity -= len(payload)
        if batching is not None:
            batching.full = bool(queue.operations)
        return capacity

    def resend(self, frame: ClientFrame, capacity: int) -> int:
        """Add unsent outstanding batches to ``frame``, clear `unsent` if all fit, and return the remaining capacity."""
        for read_id, batch in self.batches.items():
            if batch.sent:
                continue
            if len(batch.payload) > capacity and (frame.runs or frame.reads):
                return capacity
            _put(frame, read_id, batch, self.min_revision)
            capacity -= len(batch.payload)
        self.unsent = False
        return capacity

    def _register(self, batch: ReadBatch[T]) -> int:
        read_id = self._next_id
        self._next_id += 1
        self.batches[read_id] = batch
        return read_id

    # --------------------------------------------------------------------------------------------------- receiving

    def answered(self, read_id: int, results: bytes, now: float) -> None:
        """Handle the response to an outstanding batch. Raises `ValueError` if it is invalid."""
        batch = self.batches.pop(read_id)
        self._close(batch, now)
        count = len(batch.tokens)
        self._outstanding -= count
        decoded = decode_results(results, count)
        if count > 1 and isinstance(decoded[-1], Failed):
            # A batch's results share one size limit; retry those that exceeded it individually.
            answered = next(index for index, result in enumerate(decoded) if isinstance(result, Failed))
            failed = [None] * answered + batch.tokens[answered:]
            single = ReadBatch(batch.consistency, failed, batch.marks, batch.payload)
            self._outstanding += count
            self._add_singles(single)
            batch.tokens, decoded = batch.tokens[:answered], decoded[:answered]
        self._frames.completed.append((batch.tokens, decoded))
        fitting = READ_RESULT_BYTES * count // (len(results) + 1)
        self._batch_size = max(1, min(fitting, 4 * max(count, self._batch_size)))

    def rejected(self, read_id: int, code: int, permanent: NotCommitted | None) -> None:
        """Handle a rejected batch. ``permanent`` is the error if a retry would be rejected too."""
        batch = self.batches.get(read_id)
        if batch is None:
            return
        self._close(batch)
        if permanent is None:
            batch.sent = False
            self.unsent = True
            return
        del self.batches[read_id]
        if code in PER_OPERATION and len(batch.tokens) > 1:
            self._add_singles(batch)
            return
        self._outstanding -= len(batch.tokens)
        self._frames.completed.append((batch.tokens, permanent))

    def _add_singles(self, batch: ReadBatch[T]) -> None:
        """Resend the uncompleted reads of ``batch`` individually."""
        singles = batch.split()
        self._outstanding -= len(batch.tokens) - len(singles)
        for single in singles:
            self._register(single)
        self.unsent = True

    # ------------------------------------------------------------------------------------------- failures and deadlines

    def detached(self) -> None:
        """Handle the end of the stream: all outstanding reads are resent on the next."""
        self.forget_frames()
        for read_id, batch in list(self.batches.items()):
            batch.sent = False
            if len(batch.tokens) > 1:
                # The combined results may have exceeded a frame, which would break the next stream too.
                del self.batches[read_id]
                self._add_singles(batch)
        self.unsent = bool(self.batches)

    def expire(self, now: float, diagnosis: str) -> bool:
        """Fail reads past their deadline. Return True if any of them was in flight."""
        timed_out = False
        for read_id, batch in list(self.batches.items()):
            timed_out = self._expire(read_id, batch, now, diagnosis) or timed_out
        return timed_out

    def _expire(self, read_id: int, batch: ReadBatch[T], now: float, diagnosis: str) -> bool:
        late: list[T] = []
        for start, end, deadline in spans(batch.marks, len(batch.tokens)):
            if deadline <= now:
                late += [token for token in batch.tokens[start:end] if token is not None]
                batch.tokens[start:end] = [None] * (end - start)
        if late:
            error = Unavailable(f"the deadline passed before the answer came ({diagnosis})")
            self._frames.completed.append((list(late), error))
        if all(token is None for token in batch.tokens):
            del self.batches[read_id]
            self._close(batch)
            self._outstanding -= len(batch.tokens)
        return bool(late) and batch.sent

    def fail_outstanding(self, error: NotCommitted) -> None:
        for batch in self.batches.values():
            self._frames.completed.append((batch.tokens, error))
        self.batches.clear()
        self._outstanding = 0

    def _close(self, batch: ReadBatch[T], now: float | None = None) -> None:
        """Stop tracking the batch in the batching policy. Pass ``now`` if it was answered."""
        if batch.frame:
            self.batching[batch.consistency].closed(batch.frame, now)
            batch.frame = 0

    def forget_frames(self) -> None:
        """Reset the batching policies."""
        self.batching.clear()
        for batch in self.batches.values():
            batch.frame = 0


def _put(frame: ClientFrame, read_id: int, batch: ReadBatch[T], min_revision: int) -> None:
    batch.sent = True
    level = batch.consistency & ~(LOCAL | MONOTONIC)
    read = frame.reads.add(id=read_id, consistency=level, count=len(batch.tokens), operations=batch.payload)
    if batch.consistency & LOCAL:
        read.local = True
        read.min_revision = min_revision if batch.consistency & MONOTONIC else 0

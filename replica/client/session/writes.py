"""Tracks a client's queued and in-flight writes, and assigns their session sequence numbers.

`replica.client.session.engine` defines batches, the watermark and "in doubt".
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable
from itertools import groupby
from math import inf
from typing import Any, Final, Generic, TypeVar

from replica.client.errors import (
    Indefinite,
    MaybeCommitted,
    NotCommitted,
    Overloaded,
    OverloadTimeout,
    SynodError,
    Unavailable,
)
from replica.client.session.batching import BatchingPolicy
from replica.client.session.frames import (
    ENCODER,
    QUEUE_OPERATIONS_MAX,
    RAW_DECODER,
    FrameBuilder,
    OperationQueue,
    slide_marks,
    spans,
    split_marks,
)
from replica.client.session.rejections import CLUSTER_WIDE, NOT_RECORDED, PER_OPERATION, PERMANENT, permanent_error
from replica.client.session.window import SendWindow
from replica.kv.operations import AnyResult, Failed, KeepAlive
from replica.wire.typed import ClientFrame, Code, Rejection

T = TypeVar("T")

OUTSTANDING_BYTES_MAX: Final = 32 << 20
"""No new batch is sent while this many encoded bytes are kept for retransmission."""

BATCH_OVERHEAD_BYTES: Final = 40
"""The size of a batch in a frame besides its operations, at most."""

RETRY_MARGIN_S: Final = 3.0
"""A write that is refused for overload is not retried this close to its deadline, unless over half its time is left."""


class WriteBatch(Generic[T]):
    """Writes with consecutive sequence numbers, of which at least one has not completed."""

    __slots__ = (
        "count",
        "in_doubt",
        "first",
        "first_sent_at",
        "frame",
        "marks",
        "open",
        "overload_reason",
        "payload",
        "rejected_offsets",
        "sent",
        "tokens",
    )

    def __init__(
        self, first: int, tokens: list[T | None], marks: list[tuple[int, float]], payload: bytes, first_sent_at: float
    ) -> None:
        self.first = first
        self.first_sent_at = first_sent_at
        self.count = len(tokens)
        self.tokens = tokens
        self.marks = marks
        self.payload = payload
        self.open = len(tokens) - tokens.count(None)
        self.sent = False
        self.frame = 0
        """The frame it was sent in."""
        self.in_doubt = False
        self.overload_reason = ""
        """Why the last transmission was refused, if it was for overload."""
        self.rejected_offsets: set[int] = set()
        """Offsets definitely rejected since the last transmission. A replica splits a long batch into commands, and may
        reject one while another is in flight.
        """

    @property
    def may_commit(self) -> bool:
        """True if a transmission of any of its operations lacks a definite response."""
        if self.sent or self.in_doubt:
            return True
        return bool(self.rejected_offsets) and any(
            token is not None and offset not in self.rejected_offsets for offset, token in enumerate(self.tokens)
        )

    def without_completed(self) -> list[WriteBatch[T]]:
        """Return a batch for each stretch of uncompleted operations. One that has failed must not be sent again."""
        groups = groupby(range(self.count), lambda offset: self.tokens[offset] is not None)
        stretches = [list(offsets) for uncompleted, offsets in groups if uncompleted]
        return self._parts([(offsets[0], offsets[-1] + 1) for offsets in stretches], in_doubt=self.may_commit)

    def split(self) -> list[WriteBatch[T]]:
        """Return a single-write batch for each uncompleted operation."""
        bounds = [(offset, offset + 1) for offset, token in enumerate(self.tokens) if token is not None]
        return self._parts(bounds, in_doubt=self.in_doubt)

    def _parts(self, bounds: list[tuple[int, int]], *, in_doubt: bool) -> list[WriteBatch[T]]:
        operations = RAW_DECODER.decode(self.payload)
        parts = []
        for start, end in bounds:
            marks = split_marks(split_marks(self.marks, start)[1], end - start)[0]
            payload = ENCODER.encode(operations[start:end])
            part = WriteBatch(self.first + start, self.tokens[start:end], marks, payload, self.first_sent_at)
            part.in_doubt = in_doubt
            parts.append(part)
        return parts


class WriteTracker(Generic[T]):
    """The writes of one client."""

    def __init__(self, frames: FrameBuilder[T], caller_of: Callable[[T], T]) -> None:
        self._caller_of = caller_of
        self._frames = frames
        self.queue: OperationQueue[T] = OperationQueue()
        self.renewals: OperationQueue[T] = OperationQueue()
        """Renewals of leases, which are sent before `queue` and regardless of `window`. Nothing else overtakes."""
        self.grants: dict[int, T] = {}
        """The grants of leases with a chosen id that may be in `queue`, by id."""
        self.window = SendWindow()
        self.progress_at = -inf
        """When the oldest outstanding batch was last answered, or was reported to be under way."""
        self.transfer_at = -inf
        """When a large amount of data was last seen to move."""
        self._slid_to = -inf
        self.batches: dict[int, WriteBatch[T]] = {}
        """Outstanding batches by first sequence number, in ascending order."""
        self.exactly_once = True
        """True if the cluster deduplicates resent batches."""
        self.unsent = False
        """True if an outstanding batch must be sent on the current stream."""
        self.batching = BatchingPolicy()
        self._next_sequence = 1
        self._outstanding_bytes = 0

    def add(self, operation: Any, token: T, timeout_s: float) -> None:
        """Queue a write. Raises `Overloaded` when the queue is full."""
        if len(self.queue.operations) >= QUEUE_OPERATIONS_MAX:
            raise Overloaded(f"{QUEUE_OPERATIONS_MAX} writes wait to be sent")
        self.queue.add(operation, token, timeout_s)

    def add_renewal(self, operation: KeepAlive, token: T, timeout_s: float) -> None:
        """Queue a renewal ahead of the other writes, unless its lease's grant is among them. Raises `Overloaded`."""
        grant = self.grants.get(operation.lease) if operation.lease.__class__ is int else None
        if (grant is not None and grant in self.queue.tokens) or len(self.renewals) >= QUEUE_OPERATIONS_MAX:
            self.add(operation, token, timeout_s)
        else:
            self.renewals.tick(self.queue.now)
            self.renewals.add(operation, token, timeout_s)

    @property
    def queued(self) -> int:
        """Number of writes that have no sequence number yet."""
        return len(self.queue.operations) + len(self.renewals.operations)

    @property
    def outstanding(self) -> int:
        """Number of uncompleted writes that have a sequence number."""
        return sum(batch.open for batch in self.batches.values())

    @property
    def acknowledged(self) -> int:
        """The watermark: every sequence number up to it has completed."""
        if not self.batches:
            return self._next_sequence - 1
        batch = next(iter(self.batches.values()))
        return batch.first - 1 + next(index for index, token in enumerate(batch.tokens) if token is not None)

    def begin_session(self) -> None:
        """Restart the sequence numbers."""
        self._next_sequence = 1

    # ---------------------------------------------------------------------------------------------------- sending

    def send(self, frame: ClientFrame, capacity: int) -> int:
        """Add queued writes to ``frame`` as far as it and the windows allow, and return the remaining capacity."""
        first = self._next_sequence
        if self.renewals.operations:
            capacity = self._send(frame, capacity, self.renewals, 0)
        # After a renewal, other writes take the next frame: a replica handles a frame only when all of it has arrived.
        target = self.window.frame_bytes(self._frames.now) if self._next_sequence == first else 0
        if target and self._outstanding_bytes < OUTSTANDING_BYTES_MAX:
            capacity = self._send(frame, capacity, self.queue, target)
        self.batching.full = bool(self.queue.operations)
        if self.grants and not self.queue.operations:
            self.grants.clear()
        return capacity

    def _send(self, frame: ClientFrame, capacity: int, queue: OperationQueue[T], target: int) -> int:
        """Add about ``target`` bytes of ``queue`` to ``frame``; with 0, as much as fits."""
        acknowledged = self.acknowledged
        frames = self._frames
        limits = frames.limits
        window_end = acknowledged + limits.session_window
        enough_at = capacity - target // 2 if target else -inf
        while queue.operations and capacity > enough_at and (limits.batching or not frame.runs):
            slots = min(window_end - self._next_sequence + 1, limits.run_operations_max)
            if slots <= 0:
                break
            # A small remainder would cost the replica a frame of its own, so a batch may exceed the estimate by half.
            if target and 2 * len(queue.operations) > 3 * frames.batch_operations:
                slots = min(slots, frames.batch_operations)
            taken = frames.without_abandoned(queue.take(slots))
            if not taken.operations:
                continue
            payload = frames.encode(taken, queue, capacity, frame_empty=not (frame.runs or frame.reads), target=target)
            if payload is None:
                break
            if not taken.operations:
                continue
            batch = WriteBatch(self._next_sequence, taken.tokens, taken.marks, payload, frames.now)
            self._next_sequence += batch.count
            self.batches[batch.first] = batch
            self._outstanding_bytes += len(payload)
            capacity -= len(payload) + BATCH_OVERHEAD_BYTES
            self._put(frame, batch, acknowledged)
        return capacity

    def resend(self, frame: ClientFrame, capacity: int) -> int:
        """Add unsent outstanding batches to ``frame``, clear `unsent` if all fit, and return the remaining capacity."""
        for batch in list(self.batches.values()):
            if batch.overload_reason and not batch.may_commit:
                self._give_up_late(batch)
            if not batch.sent:
                self._drop_abandoned(batch)
            if not batch.sent and 0 < batch.open < batch.count:
                self._replace(batch, batch.without_completed())
        acknowledged = self.acknowledged
        for batch in self.batches.values():
            if batch.sent:
                continue
            if len(batch.payload) > capacity and frame.runs:
                return capacity
            self._put(frame, batch, acknowledged)
            capacity -= len(batch.payload) + BATCH_OVERHEAD_BYTES
        self.unsent = False
        return capacity

    def _drop_abandoned(self, batch: WriteBatch[T]) -> None:
        """Do not resend the writes whose callers have given up: a cancelled call sends nothing more."""
        for offset, token in enumerate(batch.tokens):
            if token is not None and self._frames.is_abandoned(token):
                batch.tokens[offset] = None
                batch.open -= 1
        self._drop_if_complete(batch)

    def _put(self, frame: ClientFrame, batch: WriteBatch[T], acknowledged: int) -> None:
        if batch.rejected_offsets:
            batch.in_doubt = batch.may_commit
            batch.rejected_offsets.clear()
        batch.sent = True
        batch.frame = self._frames.number
        self.batching.sent(batch.frame, self._frames.now)
        self.window.sent(batch.first, len(batch.payload), self._frames.now)
        frame.runs.add(
            first_sequence=batch.first, count=batch.count, acknowledged=acknowledged, operations=batch.payload
        )

    # ---------------------------------------------------------------------------------------------------- results

    def answered(self, first: int, count: int, results: list[AnyResult], now: float) -> None:
        """Handle the results of ``count`` operations starting at sequence ``first``."""
        if self.window.answered(first, now):
            self.transfer_at = now
        self._note_response(first, count, now)
        batch = self.batches.get(first)
        if batch is not None and batch.count == count:
            # Common case: the response covers exactly one batch.
            del self.batches[first]
            self._outstanding_bytes -= len(batch.payload)
            self.batching.closed(batch.frame, now)
            self._complete(batch, batch.tokens, results)
            return
        for part, start, end in self._overlapping(first, count):
            self.window.release(part.first)
            tokens = part.tokens[start:end]
            part.tokens[start:end] = [None] * (end - start)
            part.open -= sum(token is not None for token in tokens)
            offset = part.first + start - first
            self._complete(part, tokens, results[offset : offset + end - start])
            self._drop_if_complete(part)

    def _note_response(self, first: int, count: int, now: float) -> None:
        """Only the oldest batch counts as progress. Else renewals would keep a write that is always refused alive."""
        for oldest in self.batches.values():
            if first < oldest.first + oldest.count and oldest.first < first + count:
                self.progress_at = now
            return

    def keep_alive_received(self, now: float) -> None:
        """Handle the report that a large frame is under way, or that the replica works through a backlog."""
        self.transfer_at = now
        oldest = next(iter(self.batches.values()), None)
        if oldest is not None and oldest.sent:
            self.progress_at = now

    def _complete(self, batch: WriteBatch[T], tokens: list[T | None], results: list[AnyResult]) -> None:
        completed = self._frames.completed
        if batch.in_doubt:
            # This may answer one attempt while another has yet to execute.
            for index, result in enumerate(results):
                token = tokens[index]
                if token is not None and isinstance(result, Failed) and result.code in NOT_RECORDED:
                    tokens[index] = None
                    completed.append(([token], MaybeCommitted(f"sent twice, and rejected once: {result.message}")))
        completed.append((tokens, results))

    def requeue(self, first: int, count: int) -> None:
        """Requeue operations that failed with an unknown session, unless they are in doubt."""
        for batch, start, end in reversed(self._overlapping(first, count)):
            if batch.in_doubt:
                continue
            operations = RAW_DECODER.decode(batch.payload)
            again: OperationQueue[T] = OperationQueue()
            for span_start, span_end, deadline in spans(batch.marks, batch.count):
                span = slice(max(start, span_start), min(end, span_end))
                pairs = zip(operations[span], batch.tokens[span], strict=True)
                wanted = [(operation, token) for operation, token in pairs if token is not None]
                again.extend([operation for operation, _ in wanted], [token for _, token in wanted], deadline)
            batch.open -= len(again)
            batch.tokens[start:end] = [None] * (end - start)
            self._drop_if_complete(batch)
            self.queue.put_back(again.take(len(again)))

    # ------------------------------------------------------------------------------------------------------- rejections

    def rejected(self, rejection: Rejection, reason: str, now: float) -> None:
        """Handle a rejection, which may span several batches."""
        self.window.release(rejection.first_sequence)
        if rejection.definite and rejection.code in PERMANENT:
            self._note_response(rejection.first_sequence, rejection.count, now)
        for batch, start, end in self._overlapping(rejection.first_sequence, rejection.count):
            self.window.release(batch.first)
            self._reject(batch, start, end, rejection, reason)

    def _give_up_late(self, batch: WriteBatch[T]) -> None:
        """Fail refused writes that are near their deadline: a retry would likely end with an unknown outcome."""
        now = self._frames.now
        slide_marks(batch.marks, self.progress_at)
        for start, end, deadline in spans(batch.marks, batch.count):
            if deadline - now < min(RETRY_MARGIN_S, now - batch.first_sent_at):
                self._fail(batch, start, end, OverloadTimeout(batch.overload_reason))

    def _reject(self, batch: WriteBatch[T], start: int, end: int, rejection: Rejection, reason: str) -> None:
        whole = start == 0 and end == batch.count
        if not rejection.definite:
            self._mark_in_doubt(batch, reason)
        elif rejection.code in PERMANENT:
            if whole and rejection.code in PER_OPERATION and batch.count > 1:
                self._replace(batch, batch.split())  # to isolate the invalid operation
            elif batch.in_doubt and rejection.code not in CLUSTER_WIDE:
                self._fail(
                    batch, start, end, MaybeCommitted(f"an earlier attempt has an unknown outcome, then: {reason}")
                )
            else:
                self._fail(batch, start, end, permanent_error(rejection, reason))
        elif self.exactly_once or (whole and batch.open == batch.count):
            batch.rejected_offsets.update(range(start, end))
            batch.overload_reason = reason if rejection.code == Code.OVERLOADED else ""
            batch.sent = False
            self._close(batch)
            self.unsent = True
        else:
            # One part was rejected and another may have committed, so the batch cannot be resent.
            self._fail(batch, start, end, Unavailable(reason))

    def _replace(self, batch: WriteBatch[T], parts: list[WriteBatch[T]]) -> None:
        """Resend ``parts`` instead of ``batch``."""
        self._close(batch)
        outstanding: dict[int, WriteBatch[T]] = {}
        for first, other in self.batches.items():
            if other is batch:
                outstanding.update((part.first, part) for part in parts)
            else:
                outstanding[first] = other
        self.batches = outstanding
        self._outstanding_bytes += sum(len(part.payload) for part in parts) - len(batch.payload)
        self.unsent = True

    # ------------------------------------------------------------------------------------------- failures and deadlines

    def detached(self, reason: str) -> None:
        """Handle the end of the stream. Unanswered batches are now in doubt."""
        self.forget_frames()
        self.window = SendWindow()
        for batch in list(self.batches.values()):
            if batch.sent:
                self._mark_in_doubt(batch, reason)
        self.unsent = bool(self.batches)

    def slide_deadlines(self) -> None:
        """Move each `SlidingDeadline` on, if there was progress since the last call."""
        if self.progress_at > self._slid_to:
            self._slid_to = self.progress_at
            self.queue.slide(self.progress_at)
            for batch in self.batches.values():
                slide_marks(batch.marks, self.progress_at)

    def expire(self, now: float, diagnosis: str, unavailable: str) -> bool:
        """Fail writes past their deadline. Return True if any of them was in flight.

        ``unavailable`` is the message for those that certainly had no effect.
        """
        timed_out = False
        for batch in list(self.batches.values()):
            for start, end, deadline in spans(batch.marks, batch.count):
                if deadline > now or not any(token is not None for token in batch.tokens[start:end]):
                    continue
                timed_out = timed_out or batch.sent
                if batch.may_commit:
                    error = MaybeCommitted(f"the deadline passed before the answer came ({diagnosis})")
                    self._fail_callers(batch, start, end, error)
                else:
                    self._fail(batch, start, end, Unavailable(unavailable))
        return timed_out

    def _fail_callers(self, batch: WriteBatch[T], start: int, end: int, error: MaybeCommitted) -> None:
        """Like `_fail`, but tracked writes stay outstanding. Their callers ignore all failures after the first."""
        callers: list[T | None] = []
        for offset, token in enumerate(batch.tokens[start:end], start):
            if token is None:
                continue
            caller = self._caller_of(token)
            callers.append(caller)
            if caller is token:
                batch.tokens[offset] = None
                batch.open -= 1
        self._frames.completed.append((callers, error))
        self._drop_if_complete(batch)

    def fail_outstanding(self, definite: NotCommitted | None, indefinite: Indefinite) -> None:
        """Fail all outstanding writes; with ``definite``, if given, those that certainly had no effect."""
        for batch in list(self.batches.values()):
            self._fail(batch, 0, batch.count, indefinite if definite is None or batch.may_commit else definite)

    def _mark_in_doubt(self, batch: WriteBatch[T], reason: str) -> None:
        batch.in_doubt = True
        batch.sent = False
        self._close(batch)
        if self.exactly_once:
            self.unsent = True
        else:
            self._fail(batch, 0, batch.count, MaybeCommitted(reason))

    def _fail(self, batch: WriteBatch[T], start: int, end: int, error: SynodError) -> None:
        tokens = [token for token in batch.tokens[start:end] if token is not None]
        if tokens:
            batch.tokens[start:end] = [None] * (end - start)
            batch.open -= len(tokens)
            self._frames.completed.append((list(tokens), error))
        self._drop_if_complete(batch)

    def _drop_if_complete(self, batch: WriteBatch[T]) -> None:
        if batch.open == 0 and self.batches.pop(batch.first, None) is not None:
            self._outstanding_bytes -= len(batch.payload)
            self._close(batch)

    def _close(self, batch: WriteBatch[T]) -> None:
        """Stop tracking the batch in the batching policy."""
        self.batching.closed(batch.frame)
        batch.frame = 0

    def forget_frames(self) -> None:
        """Reset the batching policy."""
        self.batching.clear()
        for batch in self.batches.values():
            batch.frame = 0

    def _overlapping(self, first: int, count: int) -> list[tuple[WriteBatch[T], int, int]]:
        """Return the outstanding batches that overlap sequences [first, first + count), each with the overlapping
        offsets.
        """
        head = next(iter(self.batches.values()), None)
        if head is None or first + count <= head.first:
            return []
        if head.first <= first and first + count <= head.first + head.count:
            return [(head, first - head.first, first + count - head.first)]
        firsts = list(self.batches)
        found = []
        for key in firsts[max(0, bisect_right(firsts, first) - 1) :]:
            batch = self.batches[key]
            if batch.first >= first + count:
                break
            start, end = max(0, first - batch.first), min(batch.count, first + count - batch.first)
            if start < end:
                found.append((batch, start, end))
        return found

"""Operation queue with deadlines, and encoding of batches into size-limited frames.

Deadlines are stored as *marks*: consecutive operations with the same timeout in the same clock tick share one (start
index, deadline) pair. A queue of thousands of operations holds only a few marks.
"""

from __future__ import annotations

from asyncio import CancelledError
from collections.abc import Callable, Sequence
from typing import Any, Final, Generic, TypeAlias, TypeVar, cast

import msgspec

from replica.client.arguments import encoding_error, to_encodable
from replica.client.errors import SynodError, TooLarge
from replica.kv.operations import (
    BATCH_BYTES_MAX,
    BATCH_OPERATIONS_MAX,
    KEY_BYTES_MAX,
    SESSION_WINDOW,
    VALUE_BYTES_MAX,
    AnyResult,
)

T = TypeVar("T")

QUEUE_OPERATIONS_MAX: Final = 1 << 16
"""Capacity of each send queue; writes and reads have separate queues."""

NO_TIMEOUT: Final = -1.0
"""Sentinel timeout that makes the next operation start a new mark."""

BATCH_OPERATIONS_FIRST: Final = 64
"""Initial estimate of the operations per frame; later estimates use observed sizes."""

ENCODER: Final = msgspec.msgpack.Encoder(enc_hook=to_encodable)
RAW_DECODER: Final[msgspec.msgpack.Decoder[list[msgspec.Raw]]] = msgspec.msgpack.Decoder(list[msgspec.Raw])
_RESULTS_DECODER: Final[msgspec.msgpack.Decoder[list[AnyResult]]] = msgspec.msgpack.Decoder(list[AnyResult])

_CALLBACK_ERRORS: Final = (Exception, CancelledError)

Completion: TypeAlias = tuple[list[T | None], Sequence[AnyResult] | SynodError]
"""Tokens with one result each, in order, or with one shared error. A token is None if already completed."""


class SlidingDeadline(float):
    """A deadline that moves on whenever the client's writes make progress (`WriteTracker.progress_at`)."""

    __slots__ = ("timeout_s",)

    timeout_s: float

    @classmethod
    def starting(cls, now: float, timeout_s: float) -> SlidingDeadline:
        """Return the deadline ``timeout_s`` after ``now``."""
        deadline = cls(now + timeout_s)
        deadline.timeout_s = timeout_s
        return deadline

    def after(self, progress_at: float) -> SlidingDeadline:
        """Return this deadline, given the time of the last progress."""
        return max(self, self.starting(progress_at, self.timeout_s))


def slide_marks(marks: list[tuple[int, float]], progress_at: float) -> None:
    """Move the sliding deadlines among ``marks``, in place."""
    for position, (start, deadline) in enumerate(marks):
        if isinstance(deadline, SlidingDeadline):
            marks[position] = (start, deadline.after(progress_at))


class Batch(Generic[T]):
    """Operations taken from a queue together. A token is None once its operation has completed."""

    __slots__ = ("marks", "operations", "tokens")

    def __init__(self, operations: list[Any], tokens: list[T | None], marks: list[tuple[int, float]]) -> None:
        self.operations = operations
        self.tokens = tokens
        self.marks = marks
        """Pairs of start index and deadline."""


class OperationQueue(Generic[T]):
    """FIFO queue of unsent operations. Only `add` runs per operation; all other methods work on batches."""

    __slots__ = ("mark_timeout_s", "_marks", "now", "operations", "tokens")

    def __init__(self) -> None:
        self.operations: list[Any] = []
        self.tokens: list[T | None] = []
        self.now = 0.0
        self._marks: list[tuple[int, float]] = []
        self.mark_timeout_s = NO_TIMEOUT
        """The timeout of the last mark."""

    def __len__(self) -> int:
        return len(self.operations)

    def tick(self, now: float) -> None:
        """Set the time from which the timeouts of new operations count."""
        self.now = now
        self.mark_timeout_s = NO_TIMEOUT

    def add(self, operation: Any, token: T, timeout_s: float) -> None:
        """Append an operation whose deadline is ``timeout_s`` after the last `tick`."""
        if timeout_s != self.mark_timeout_s:
            self.mark(timeout_s)
        self.operations.append(operation)
        self.tokens.append(token)

    def extend(self, operations: Sequence[Any], tokens: Sequence[T], deadline: float) -> None:
        """Append operations that share a deadline."""
        if operations:
            self._marks.append((len(self.operations), deadline))
            self.mark_timeout_s = NO_TIMEOUT
            self.operations += operations
            self.tokens += tokens

    def slide(self, progress_at: float) -> None:
        """Move the sliding deadlines."""
        slide_marks(self._marks, progress_at)

    def mark(self, timeout_s: float) -> None:
        """Start a mark whose deadline is ``timeout_s`` after the last `tick`."""
        self.mark_timeout_s = timeout_s
        self._marks.append((len(self.operations), self.now + timeout_s))

    def take(self, count: int) -> Batch[T]:
        """Remove and return up to ``count`` operations from the front."""
        if count >= len(self.operations):
            batch = Batch(self.operations, self.tokens, self._marks)
            self.operations, self.tokens, self._marks = [], [], []
            self.mark_timeout_s = NO_TIMEOUT
            return batch
        marks, rest = split_marks(self._marks, count)
        batch = Batch(self.operations[:count], self.tokens[:count], marks)
        self.operations, self.tokens, self._marks = self.operations[count:], self.tokens[count:], rest
        return batch

    def put_back(self, batch: Batch[T]) -> None:
        """Return ``batch`` to the front of the queue."""
        taken = len(batch.operations)
        self._marks = batch.marks + [(taken + start, deadline) for start, deadline in self._marks]
        self.operations = batch.operations + self.operations
        self.tokens = batch.tokens + self.tokens

    def remove_expired(self, now: float) -> list[T]:
        """Remove operations past their deadline and return their tokens."""
        if not any(deadline <= now for _, deadline in self._marks):
            return []
        batch = self.take(len(self.operations))
        expired: list[T] = []
        for start, end, deadline in spans(batch.marks, len(batch.operations)):
            if deadline <= now:
                expired += [token for token in batch.tokens[start:end] if token is not None]
                continue
            self._marks.append((len(self.operations), deadline))
            self.operations += batch.operations[start:end]
            self.tokens += batch.tokens[start:end]
        return expired

    def clear(self) -> list[T]:
        """Remove everything and return the tokens."""
        return [token for token in self.take(len(self.operations)).tokens if token is not None]


def spans(marks: list[tuple[int, float]], count: int) -> list[tuple[int, int, float]]:
    """Expand the marks of ``count`` operations to (start, end, deadline)."""
    ends = [start for start, _ in marks[1:]] + [count] if marks else []
    return [(start, end, deadline) for (start, deadline), end in zip(marks, ends, strict=True)]


def split_marks(marks: list[tuple[int, float]], index: int) -> tuple[list[tuple[int, float]], list[tuple[int, float]]]:
    """Split marks at ``index``; the second part is renumbered from 0."""
    before = [mark for mark in marks if mark[0] < index]
    after = [(start - index, deadline) for start, deadline in marks if start >= index]
    if before and (not after or after[0][0] > 0):
        after.insert(0, (0, before[-1][1]))
    return before, after


class Limits(msgspec.Struct, frozen=True):
    """The replica's limits, from its handshake reply; until then, this release's defaults."""

    key_bytes_max: int = KEY_BYTES_MAX
    value_bytes_max: int = VALUE_BYTES_MAX
    run_operations_max: int = BATCH_OPERATIONS_MAX
    frame_bytes_max: int = 4 << 20
    session_window: int = SESSION_WINDOW

    @property
    def batching(self) -> bool:
        """False if the replica takes one operation per batch. Each then leaves at once, in a frame of its own."""
        return self.run_operations_max > 1


class FrameBuilder(Generic[T]):
    """State shared by writes and reads: the frame being built, its limits, and the list of completions."""

    def __init__(self, abandoned: Callable[[T], bool]) -> None:
        self._abandoned = abandoned
        self.limits = Limits()
        self.number = 1
        """Number of the frame being built."""
        self.now = 0.0
        self.batch_operations = BATCH_OPERATIONS_FIRST
        """Estimated number of writes that fit a batch."""
        self.completed: list[Completion[T]] = []

    def encode(
        self, batch: Batch[T], queue: OperationQueue[T], capacity: int, *, frame_empty: bool, target: int = 0
    ) -> bytes | None:
        """Encode as much of ``batch`` as fits ``capacity`` bytes, and return the rest to the queue.

        For writes, ``target`` is the size to aim at. Only a single operation may have more than twice that.

        Returns None if nothing fits this frame. A single operation that fits no frame fails with `TooLarge`, and one
        that cannot be encoded with `InvalidArgument`; the batch is then left empty.
        """
        size_max = min(capacity, BATCH_BYTES_MAX, 2 * target or capacity)
        while True:
            count = len(batch.operations)
            try:
                payload = ENCODER.encode(batch.operations)
            except Exception as error:  # noqa: BLE001 - reported to the operation's caller
                # Bisect to isolate the invalid operation, so that the others are not affected.
                if count == 1:
                    self.completed.append((batch.tokens, encoding_error(batch.operations[0], error, ENCODER)))
                    batch.operations, batch.tokens = [], []
                    return b""
                _put_back_from(count // 2, batch, queue)
                continue
            if target:
                # Adapt the batch size, so that large values are not encoded only to be put back.
                fitting = min(self.limits.frame_bytes_max, BATCH_BYTES_MAX, target) * count // (len(payload) + 1)
                self.batch_operations = max(1, min(fitting, 4 * max(count, self.batch_operations)))
            if len(payload) <= size_max or (count == 1 and len(payload) <= capacity):
                return payload
            if count == 1 and not frame_empty:
                queue.put_back(batch)
                return None
            if count == 1:
                text = f"the operation has {len(payload)} bytes, a frame holds {self.limits.frame_bytes_max}"
                self.completed.append((batch.tokens, TooLarge(text)))
                batch.operations, batch.tokens = [], []
                return payload
            half = max(1, count * max(size_max, 0) // (2 * len(payload)))
            _put_back_from(half, batch, queue)

    def without_abandoned(self, batch: Batch[T]) -> Batch[T]:
        """Drop the unsent operations whose callers have given up."""
        # Queued tokens are never None: `WriteTracker.requeue` filters them out.
        tokens = cast("list[T]", batch.tokens)
        try:
            abandoned = list(map(self._abandoned, tokens))
        except _CALLBACK_ERRORS:
            abandoned = list(map(self.is_abandoned, tokens))
        if not any(abandoned):
            return batch
        kept: OperationQueue[T] = OperationQueue()
        for start, end, deadline in spans(batch.marks, len(batch.operations)):
            wanted = [index for index in range(start, end) if not abandoned[index]]
            kept.extend([batch.operations[index] for index in wanted], [tokens[index] for index in wanted], deadline)
        return kept.take(len(kept))

    def is_abandoned(self, token: T) -> bool:
        """Return True if the caller has given up. A waiter's exception recurs on completion, and is reported then."""
        try:
            return self._abandoned(token)
        except _CALLBACK_ERRORS:
            return False


def _put_back_from(index: int, batch: Batch[T], queue: OperationQueue[T]) -> None:
    """Return the operations from ``index`` on to the queue."""
    before, after = split_marks(batch.marks, index)
    queue.put_back(Batch(batch.operations[index:], batch.tokens[index:], after))
    batch.operations, batch.tokens, batch.marks = batch.operations[:index], batch.tokens[:index], before


def decode_results(results: bytes, count: int) -> list[AnyResult]:
    """Decode a list of ``count`` results. Raises `ValueError`."""
    try:
        decoded = _RESULTS_DECODER.decode(results)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise ValueError(f"cannot decode results: {error}") from None
    if len(decoded) != count:
        raise ValueError(f"{len(decoded)} results where {count} were announced")
    return decoded

"""From the queue into a frame: operations wait, are taken in batches, and go back where a frame has no room.

Deadlines are kept by *mark*: the first operation of a mark writes down the deadline, and those that follow with the
same timeout within the same tick of the clock share it. So a queue of thousands holds a handful of marks.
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
"""Operations that may wait to be sent, writes and reads apart."""

NO_TIMEOUT: Final = -1.0
"""No operation has this timeout: a queue whose mark has it begins a new mark with the next operation."""

BATCH_OPERATIONS_FIRST: Final = 64
"""The first guess of how many operations fit a frame; from then on the sizes seen so far decide."""

ENCODER: Final = msgspec.msgpack.Encoder(enc_hook=to_encodable)
RAW_DECODER: Final[msgspec.msgpack.Decoder[list[msgspec.Raw]]] = msgspec.msgpack.Decoder(list[msgspec.Raw])
_RESULTS_DECODER: Final[msgspec.msgpack.Decoder[list[AnyResult]]] = msgspec.msgpack.Decoder(list[AnyResult])

_FAULTS: Final = (Exception, CancelledError)

Completion: TypeAlias = tuple[list[T | None], Sequence[AnyResult] | SynodError]
"""Tokens with their results, one each in the same order, or with the error that all of them share. A token that is
None was settled before."""


class Batch(Generic[T]):
    """Operations taken together. A token is None once its operation has been settled."""

    __slots__ = ("marks", "operations", "tokens")

    def __init__(self, operations: list[Any], tokens: list[T | None], marks: list[tuple[int, float]]) -> None:
        self.operations = operations
        self.tokens = tokens
        self.marks = marks
        """Where a deadline begins to hold, and the deadline."""


class OperationQueue(Generic[T]):
    """First in, first out. `add` is the one function here that runs once an operation."""

    __slots__ = ("mark_timeout_s", "_marks", "now", "operations", "tokens")

    def __init__(self) -> None:
        self.operations: list[Any] = []
        self.tokens: list[T | None] = []
        self.now = 0.0
        self._marks: list[tuple[int, float]] = []
        self.mark_timeout_s = NO_TIMEOUT
        """The timeout that the last mark stands for."""

    def __len__(self) -> int:
        return len(self.operations)

    def tick(self, now: float) -> None:
        """Operations added from now on count their timeout from ``now``."""
        self.now = now
        self.mark_timeout_s = NO_TIMEOUT

    def add(self, operation: Any, token: T, timeout_s: float) -> None:
        """Append an operation that must be settled ``timeout_s`` after the last `tick`."""
        if timeout_s != self.mark_timeout_s:
            self.mark(timeout_s)
        self.operations.append(operation)
        self.tokens.append(token)

    def mark(self, timeout_s: float) -> None:
        """What is appended from here on must be settled ``timeout_s`` after the last `tick`."""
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
        """Undo a `take`: ``batch`` goes to the front again."""
        taken = len(batch.operations)
        self._marks = batch.marks + [(taken + start, deadline) for start, deadline in self._marks]
        self.operations = batch.operations + self.operations
        self.tokens = batch.tokens + self.tokens

    def remove_expired(self, now: float) -> list[T]:
        """Remove what is past its deadline and return the tokens."""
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
    """Marks of ``count`` operations as (start, end, deadline)."""
    ends = [start for start, _ in marks[1:]] + [count] if marks else []
    return [(start, end, deadline) for (start, deadline), end in zip(marks, ends, strict=True)]


def split_marks(marks: list[tuple[int, float]], index: int) -> tuple[list[tuple[int, float]], list[tuple[int, float]]]:
    """The marks of the operations before ``index`` and of those from there on (counted from 0 again)."""
    before = [mark for mark in marks if mark[0] < index]
    behind = [(start - index, deadline) for start, deadline in marks if start >= index]
    if before and (not behind or behind[0][0] > 0):
        behind.insert(0, (0, before[-1][1]))
    return before, behind


class Limits(msgspec.Struct, frozen=True):
    """What replicas accept, as the welcome states it; until then, the defaults of this version."""

    key_bytes_max: int = KEY_BYTES_MAX
    value_bytes_max: int = VALUE_BYTES_MAX
    run_operations_max: int = BATCH_OPERATIONS_MAX
    frame_bytes_max: int = 4 << 20
    session_window: int = SESSION_WINDOW


class FrameBuilder(Generic[T]):
    """What writes and reads have in common: they leave in the same frames, and are settled in one list."""

    def __init__(self, abandoned: Callable[[T], bool]) -> None:
        self._abandoned = abandoned
        self.limits = Limits()
        self.number = 1
        """Of the frame that is being made."""
        self.now = 0.0
        """When that is."""
        self.run_operations = BATCH_OPERATIONS_FIRST
        """How many operations are about to fit a frame."""
        self.settled: list[Completion[T]] = []
        """Since they were last taken."""

    def encode(self, batch: Batch[T], queue: OperationQueue[T], room: int, *, nothing_yet: bool) -> bytes | None:
        """The operations as bytes that fit ``room``; what does not fit goes back to the queue.

        None when nothing fits this frame. A single operation that fits no frame is settled as `TooLarge`, one that
        cannot be encoded as `InvalidArgument`, and the batch comes back empty.
        """
        while True:
            count = len(batch.operations)
            try:
                payload = ENCODER.encode(batch.operations)
            except Exception as error:  # noqa: BLE001 - it is told to whoever asked for the operation
                # One of them is no operation at all, whatever a program took it for; the others must not suffer by it.
                if count == 1:
                    self.settled.append((batch.tokens, encoding_error(batch.operations[0], error, ENCODER)))
                    batch.operations, batch.tokens = [], []
                    return b""
                _put_back_from(count // 2, batch, queue)
                continue
            # Let the sizes seen decide how much is encoded at once, so that large values are not encoded in vain.
            fitting = min(self.limits.frame_bytes_max, BATCH_BYTES_MAX) * count // (len(payload) + 1)
            self.run_operations = max(1, min(fitting, 4 * max(count, self.run_operations)))
            if len(payload) <= min(room, BATCH_BYTES_MAX) or (count == 1 and len(payload) <= room):
                return payload
            if count == 1 and not nothing_yet:
                queue.put_back(batch)
                return None
            if count == 1:
                self.settled.append(
                    (
                        batch.tokens,
                        TooLarge(
                            f"the operation has {len(payload)} bytes, a frame takes {self.limits.frame_bytes_max}"
                        ),
                    )
                )
                batch.operations, batch.tokens = [], []
                return payload
            half = max(1, count * min(max(room, 0), BATCH_BYTES_MAX) // (2 * len(payload)))
            _put_back_from(half, batch, queue)

    def without_abandoned(self, batch: Batch[T]) -> Batch[T]:
        """What nobody waits for any more has not been sent and need not be."""
        # Tokens in the queue are never None: those of a run that was taken back are picked out there.
        tokens = cast("list[T]", batch.tokens)
        try:
            abandoned = list(map(self._abandoned, tokens))
        except _FAULTS:
            abandoned = list(map(self._surely_abandoned, tokens))
        if not any(abandoned):
            return batch
        kept: OperationQueue[T] = OperationQueue()
        for start, end, deadline in spans(batch.marks, len(batch.operations)):
            kept.tick(0.0)
            for index in range(start, end):
                if not abandoned[index]:
                    kept.add(batch.operations[index], tokens[index], deadline)
        return kept.take(len(kept))

    def _surely_abandoned(self, token: T) -> bool:
        """A token is anybody's. One that fails here does so again when it is settled, and is reported then."""
        try:
            return self._abandoned(token)
        except _FAULTS:
            return False


def _put_back_from(index: int, batch: Batch[T], queue: OperationQueue[T]) -> None:
    """Leave the operations from ``index`` on for later."""
    before, behind = split_marks(batch.marks, index)
    queue.put_back(Batch(batch.operations[index:], batch.tokens[index:], behind))
    batch.operations, batch.tokens, batch.marks = batch.operations[:index], batch.tokens[:index], before


def decode_results(results: bytes, count: int) -> list[AnyResult]:
    """Raises `ValueError` for what is no list of ``count`` results."""
    try:
        decoded = _RESULTS_DECODER.decode(results)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise ValueError(f"results that cannot be read: {error}") from None
    if len(decoded) != count:
        raise ValueError(f"{len(decoded)} results where {count} were announced")
    return decoded

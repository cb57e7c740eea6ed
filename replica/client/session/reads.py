"""Reads: those that wait for their turn, and those that are unanswered. They change nothing, so they are sent again at
will and never fail as indefinite.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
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
"""Reads that may be sent and unanswered."""

READ_OPERATIONS_FIRST: Final = 16
"""The first guess of how many reads travel together: their answers have to fit a frame."""

READ_RESULT_BYTES: Final = 1 << 20
"""The size of an answer that the guess aims at."""


class ReadBatch(Generic[T]):
    """Reads that travel together."""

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
        """The frame that it left in; 0 for one that no other waits for."""

    def singles(self) -> list[ReadBatch[T]]:
        """A query for each read that is not settled."""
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
        """By consistency, and whether each read travels alone because its answer may be large."""
        self.queries: dict[int, ReadBatch[T]] = {}
        """Outstanding ones by id."""
        self.now = 0.0
        """Timeouts of reads in a new queue count from here."""
        self.unsent = False
        """Some outstanding query has to be sent on this attachment."""
        self.gathered: defaultdict[int, BatchingPolicy] = defaultdict(BatchingPolicy)
        """By consistency."""
        self._next_query = 1
        self._outstanding = 0
        self._operations = READ_OPERATIONS_FIRST

    def add(self, operation: Any, token: T, timeout_s: float, consistency: int, *, alone: bool = False) -> None:
        """Queue a read-only operation; ``alone`` when its answer may be large. Raises `Overloaded` when too many
        wait."""
        queue = self.queues.get((consistency, alone))
        if queue is None:
            queue = self.queues[consistency, alone] = OperationQueue()
            queue.tick(self.now)
        if len(queue.operations) >= QUEUE_OPERATIONS_MAX:
            raise Overloaded(f"{QUEUE_OPERATIONS_MAX} reads wait to be sent")
        queue.add(operation, token, timeout_s)

    # ---------------------------------------------------------------------------------------------------- sending

    def send(self, frame: ClientFrame, room: int) -> int:
        """Put what waits, and need not gather, into ``frame``, as far as it fits; returns the room that is left."""
        for (consistency, alone), queue in self.queues.items():
            if not queue.operations:
                continue
            gathered = None if alone or consistency == Consistency.STALE else self.gathered[consistency]
            # Stale reads and large ones are answered each by itself, so that they have nobody to wait for.
            if gathered is None or not gathered.holds(self._frames.now):
                room = self._send(frame, room, consistency, queue, gathered, alone=alone)
        return room

    def _send(
        self,
        frame: ClientFrame,
        room: int,
        consistency: int,
        queue: OperationQueue[T],
        gathered: BatchingPolicy | None,
        *,
        alone: bool,
    ) -> int:
        frames = self._frames
        at_once = 1 if alone else min(frames.limits.run_operations_max, self._operations)
        while queue.operations and self._outstanding < READS_OUTSTANDING_MAX:
            slots = min(at_once, READS_OUTSTANDING_MAX - self._outstanding)
            batch = frames.without_abandoned(queue.take(slots))
            if not batch.operations:
                continue
            payload = frames.encode(batch, queue, room, nothing_yet=not (frame.runs or frame.reads))
            if payload is None:
                break
            if not batch.operations:
                continue
            query = ReadBatch(consistency, batch.tokens, batch.marks, payload)
            _put(frame, self._new(query), query)
            if gathered is not None:
                query.frame = frames.number
                gathered.sent(query.frame, frames.now)
            self._outstanding += len(batch.operations)
            room -= len(payload)
        if gathered is not None:
            gathered.full = bool(queue.operations)
        return room

    def send_again(self, frame: ClientFrame, room: int) -> int:
        """Put what has to be sent on this attachment into ``frame``, and say so in `unsent` if that is all of it."""
        for number, query in self.queries.items():
            if query.sent:
                continue
            if len(query.payload) > room and (frame.runs or frame.reads):
                return room
            _put(frame, number, query)
            room -= len(query.payload)
        self.unsent = False
        return room

    def _new(self, query: ReadBatch[T]) -> int:
        number = self._next_query
        self._next_query += 1
        self.queries[number] = query
        return number

    # --------------------------------------------------------------------------------------------------- receiving

    def answered(self, number: int, results: bytes, now: float) -> None:
        """The answer to an outstanding query. Raises `ValueError` for one that makes no sense."""
        query = self.queries.pop(number)
        self._close(query, now)
        count = len(query.tokens)
        self._outstanding -= count
        decoded = decode_results(results, count)
        if count > 1 and isinstance(decoded[-1], Failed):
            # The answers to one query are bounded together; those that found no room are asked for one by one.
            answered = next(index for index, result in enumerate(decoded) if isinstance(result, Failed))
            refused = [None] * answered + query.tokens[answered:]
            single = ReadBatch(query.consistency, refused, query.marks, query.payload)
            self._outstanding += count
            self._add_singles(single)
            query.tokens, decoded = query.tokens[:answered], decoded[:answered]
        self._frames.settled.append((query.tokens, decoded))
        fitting = READ_RESULT_BYTES * count // (len(results) + 1)
        self._operations = max(1, min(fitting, 4 * max(count, self._operations)))

    def rejected(self, number: int, code: int, final: Callable[[str], NotCommitted] | None, reason: str) -> None:
        """A replica refuses a query; with ``final``, another attempt would meet the same."""
        query = self.queries.get(number)
        if query is None:
            return
        self._close(query)
        if final is None:
            query.sent = False
            self.unsent = True
            return
        del self.queries[number]
        if code in PER_OPERATION and len(query.tokens) > 1:
            self._add_singles(query)
            return
        self._outstanding -= len(query.tokens)
        self._frames.settled.append((query.tokens, final(reason)))

    def _add_singles(self, query: ReadBatch[T]) -> None:
        """Send what is left of ``query`` one by one."""
        singles = query.singles()
        self._outstanding -= len(query.tokens) - len(singles)
        for single in singles:
            self._new(single)
        self.unsent = True

    # ------------------------------------------------------------------------------------------ losing and expiring

    def detached(self) -> None:
        """The attachment ended: all that is unanswered is asked again on the next one."""
        self.forget_frames()
        for number, query in list(self.queries.items()):
            query.sent = False
            if len(query.tokens) > 1:
                # Their answers may have been too much for one frame, which would break the next stream, too.
                del self.queries[number]
                self._add_singles(query)
        self.unsent = bool(self.queries)

    def expire(self, now: float, account: str) -> bool:
        """Settle what is past its deadline; was any of that on its way?"""
        suspicious = False
        for number, query in list(self.queries.items()):
            suspicious = self._expire(number, query, now, account) or suspicious
        return suspicious

    def _expire(self, number: int, query: ReadBatch[T], now: float, account: str) -> bool:
        late: list[T] = []
        for start, end, deadline in spans(query.marks, len(query.tokens)):
            if deadline <= now:
                late += [token for token in query.tokens[start:end] if token is not None]
                query.tokens[start:end] = [None] * (end - start)
        if late:
            error = Unavailable(f"the deadline passed before the answer came ({account})")
            self._frames.settled.append((list(late), error))
        if all(token is None for token in query.tokens):
            del self.queries[number]
            self._close(query)
            self._outstanding -= len(query.tokens)
        return bool(late) and query.sent

    def give_up(self, error: NotCommitted) -> None:
        """Settle all that is outstanding."""
        for query in self.queries.values():
            self._frames.settled.append((query.tokens, error))
        self.queries.clear()
        self._outstanding = 0

    def _close(self, query: ReadBatch[T], now: float | None = None) -> None:
        """It is no longer waited for in the frame that it left in; ``now`` if it was answered."""
        if query.frame:
            self.gathered[query.consistency].closed(query.frame, now)
            query.frame = 0

    def forget_frames(self) -> None:
        """Nothing is waited for on this attachment any more."""
        self.gathered.clear()
        for query in self.queries.values():
            query.frame = 0


def _put(frame: ClientFrame, number: int, query: ReadBatch[T]) -> None:
    query.sent = True
    frame.reads.add(id=number, consistency=query.consistency, count=len(query.tokens), operations=query.payload)

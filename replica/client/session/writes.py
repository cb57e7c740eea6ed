"""Writes: those that wait for their turn, and those that are on their way under sequences of the session.

What a run is, and when it is doubtful, stands in `replica.client.session.engine`.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import Any, Final, Generic, TypeVar

from replica.client.errors import Indefinite, MaybeCommitted, NotCommitted, Overloaded, SynodError, Unavailable
from replica.client.session.batching import BatchingPolicy
from replica.client.session.frames import (
    ENCODER,
    QUEUE_OPERATIONS_MAX,
    RAW_DECODER,
    FrameBuilder,
    OperationQueue,
    spans,
    split_marks,
)
from replica.client.session.rejections import CLUSTER_WIDE, NOT_RECORDED, PER_OPERATION, PERMANENT
from replica.kv.operations import AnyResult, Failed
from replica.wire.typed import ClientFrame, Rejection

T = TypeVar("T")

INFLIGHT_BYTES_MAX: Final = 32 << 20
"""Encoded operations that may be sent and unanswered, as far as one run of the frame's limit allows."""


class WriteBatch(Generic[T]):
    """Writes with consecutive sequences that are not all settled."""

    __slots__ = ("count", "doubtful", "first", "frame", "marks", "open", "payload", "refused", "sent", "tokens")

    def __init__(self, first: int, tokens: list[T | None], marks: list[tuple[int, float]], payload: bytes) -> None:
        self.first = first
        self.count = len(tokens)
        self.tokens = tokens
        self.marks = marks
        self.payload = payload
        self.open = len(tokens) - tokens.count(None)
        self.sent = False
        self.frame = 0
        """The frame that it left in."""
        self.doubtful = False
        self.refused: set[int] = set()
        """Offsets that were refused definitely since the last transmission. A replica cuts a long run into commands
        and may refuse one of them while another is on its way."""

    @property
    def may_happen(self) -> bool:
        """Is a transmission of any of it without a definite answer?"""
        if self.sent or self.doubtful:
            return True
        return bool(self.refused) and any(
            token is not None and offset not in self.refused for offset, token in enumerate(self.tokens)
        )

    def trim(self) -> None:
        """Forget the settled operations at the front: they lie at or below the watermark."""
        settled = 0
        while self.tokens[settled] is None:
            settled += 1
        if settled == 0:
            return
        operations = RAW_DECODER.decode(self.payload)
        self.payload = ENCODER.encode(operations[settled:])
        self.first += settled
        self.count -= settled
        self.tokens = self.tokens[settled:]
        self.refused = {offset - settled for offset in self.refused if offset >= settled}
        self.marks = split_marks(self.marks, settled)[1]

    def singles(self) -> list[WriteBatch[T]]:
        """A run for each operation that is not settled."""
        operations = RAW_DECODER.decode(self.payload)
        return [
            WriteBatch(self.first + index, [token], split_marks(self.marks, index)[1][:1], ENCODER.encode([operation]))
            for index, (token, operation) in enumerate(zip(self.tokens, operations, strict=True))
            if token is not None
        ]


class WriteTracker(Generic[T]):
    """The writes of one client."""

    def __init__(self, frames: FrameBuilder[T]) -> None:
        self._frames = frames
        self.queue: OperationQueue[T] = OperationQueue()
        self.runs: dict[int, WriteBatch[T]] = {}
        """Outstanding ones by first sequence, in ascending order."""
        self.exactly_once = True
        """Does the cluster see to it that a run which is sent again takes effect once?"""
        self.unsent = False
        """Some outstanding run has to be sent on this attachment."""
        self.gathered = BatchingPolicy()
        self._next_sequence = 1
        self._inflight_bytes = 0

    def add(self, operation: Any, token: T, timeout_s: float) -> None:
        """Queue a write. Raises `Overloaded` when the queue is full."""
        if len(self.queue.operations) >= QUEUE_OPERATIONS_MAX:
            raise Overloaded(f"{QUEUE_OPERATIONS_MAX} writes wait to be sent")
        self.queue.add(operation, token, timeout_s)

    @property
    def outstanding(self) -> int:
        """Writes that were given a sequence and are not settled."""
        return sum(run.open for run in self.runs.values())

    @property
    def acknowledged(self) -> int:
        """The watermark: every sequence up to it is settled."""
        if not self.runs:
            return self._next_sequence - 1
        run = next(iter(self.runs.values()))
        return run.first - 1 + next(index for index, token in enumerate(run.tokens) if token is not None)

    def begin_session(self) -> None:
        """Sequences begin anew."""
        self._next_sequence = 1

    # ---------------------------------------------------------------------------------------------------- sending

    def send(self, frame: ClientFrame, room: int) -> int:
        """Put what waits into ``frame``, as far as it and the window allow; returns the room that is left."""
        acknowledged = self.acknowledged
        frames, queue = self._frames, self.queue
        limits = frames.limits
        window_end = acknowledged + limits.session_window
        while queue.operations:
            slots = min(window_end - self._next_sequence + 1, limits.run_operations_max, frames.run_operations)
            if slots <= 0 or (self._inflight_bytes >= INFLIGHT_BYTES_MAX and self.runs):
                break
            batch = frames.without_abandoned(queue.take(slots))
            if not batch.operations:
                continue
            payload = frames.encode(batch, queue, room, nothing_yet=not (frame.runs or frame.reads))
            if payload is None:
                break
            if not batch.operations:
                continue
            run = WriteBatch(self._next_sequence, batch.tokens, batch.marks, payload)
            self._next_sequence += run.count
            self.runs[run.first] = run
            self._inflight_bytes += len(payload)
            room -= len(payload)
            self._put(frame, run, acknowledged)
        self.gathered.full = bool(queue.operations)
        return room

    def send_again(self, frame: ClientFrame, room: int) -> int:
        """Put what has to be sent on this attachment into ``frame``, and say so in `unsent` if that is all of it."""
        acknowledged = self.acknowledged
        for run in list(self.runs.values()):
            if run.sent:
                continue
            if len(run.payload) > room and frame.runs:
                return room
            if run.tokens[0] is None:
                self._inflight_bytes -= len(run.payload)
                run.trim()
                self._inflight_bytes += len(run.payload)
                self.runs = {other.first: other for other in self.runs.values()}
            self._put(frame, run, acknowledged)
            room -= len(run.payload)
        self.unsent = False
        return room

    def _put(self, frame: ClientFrame, run: WriteBatch[T], acknowledged: int) -> None:
        if run.refused:
            run.doubtful = run.may_happen
            run.refused.clear()
        run.sent = True
        run.frame = self._frames.number
        self.gathered.sent(run.frame, self._frames.now)
        frame.runs.add(first_sequence=run.first, count=run.count, acknowledged=acknowledged, operations=run.payload)

    # ---------------------------------------------------------------------------------------------------- results

    def answered(self, first: int, count: int, results: list[AnyResult], now: float) -> None:
        """The results of ``count`` operations from sequence ``first`` on."""
        run = self.runs.get(first)
        if run is not None and run.count == count:
            # What nearly always happens: a run is answered as it was sent.
            del self.runs[first]
            self._inflight_bytes -= len(run.payload)
            self.gathered.closed(run.frame, now)
            self._settle(run, run.tokens, results)
            return
        for part, start, end in self._overlapping(first, count):
            tokens = part.tokens[start:end]
            part.tokens[start:end] = [None] * (end - start)
            part.open -= sum(token is not None for token in tokens)
            offset = part.first + start - first
            self._settle(part, tokens, results[offset : offset + end - start])
            self._drop_if_settled(part)

    def _settle(self, run: WriteBatch[T], tokens: list[T | None], results: list[AnyResult]) -> None:
        settled = self._frames.settled
        if run.doubtful:
            # This may be the answer to one attempt while another is still to be executed.
            for index, result in enumerate(results):
                token = tokens[index]
                if token is not None and isinstance(result, Failed) and result.code in NOT_RECORDED:
                    tokens[index] = None
                    settled.append(([token], MaybeCommitted(f"attempted twice, and refused once: {result.message}")))
        settled.append((tokens, results))

    def take_back(self, first: int, count: int) -> None:
        """The operations were refused where they would have been applied: if that was their only attempt, queue them
        again, to be sent under another session."""
        for run, start, end in reversed(self._overlapping(first, count)):
            if run.doubtful:
                continue
            operations = RAW_DECODER.decode(run.payload)
            again: OperationQueue[T] = OperationQueue()
            for span_start, span_end, deadline in spans(run.marks, run.count):
                for index in range(max(start, span_start), min(end, span_end)):
                    token = run.tokens[index]
                    if token is not None:
                        again.add(operations[index], token, deadline)
            run.open -= len(again)
            run.tokens[start:end] = [None] * (end - start)
            self._drop_if_settled(run)
            self.queue.put_back(again.take(len(again)))

    # --------------------------------------------------------------------------------------------------- refusals

    def rejected(self, rejection: Rejection, reason: str) -> None:
        """A replica refuses operations of one or more runs."""
        for run, start, end in self._overlapping(rejection.first_sequence, rejection.count):
            self._reject(run, start, end, rejection, reason)

    def _reject(self, run: WriteBatch[T], start: int, end: int, rejection: Rejection, reason: str) -> None:
        whole = start == 0 and end == run.count
        if not rejection.definite:
            self._doubt(run, reason)
        elif rejection.code in PERMANENT:
            if whole and rejection.code in PER_OPERATION and run.count > 1:
                self._split(run)
            elif run.doubtful and rejection.code not in CLUSTER_WIDE:
                self._give_up(run, start, end, MaybeCommitted(f"an earlier attempt was left open, then: {reason}"))
            else:
                self._give_up(run, start, end, PERMANENT[rejection.code](reason))
        elif self.exactly_once or (whole and run.open == run.count):
            run.refused.update(range(start, end))
            run.sent = False
            self._close(run)
            self.unsent = True
        else:
            # A part was refused, another part may have happened: the run cannot be sent again as it is.
            self._give_up(run, start, end, Unavailable(reason))

    def _split(self, run: WriteBatch[T]) -> None:
        """Send the operations of ``run`` one by one: one of them is to blame."""
        singles = run.singles()
        self._close(run)
        for single in singles:
            single.doubtful = run.doubtful
        outstanding: dict[int, WriteBatch[T]] = {}
        for first, other in self.runs.items():
            if other is run:
                outstanding.update((single.first, single) for single in singles)
            else:
                outstanding[first] = other
        self.runs = outstanding
        self._inflight_bytes += sum(len(single.payload) for single in singles) - len(run.payload)
        self.unsent = True

    # ------------------------------------------------------------------------------------------ losing and expiring

    def detached(self, reason: str) -> None:
        """The attachment ended. What was sent on it and not answered has become doubtful."""
        self.forget_frames()
        for run in list(self.runs.values()):
            if run.sent:
                self._doubt(run, reason)
        self.unsent = bool(self.runs)

    def expire(self, now: float, account: str, unavailable: str) -> bool:
        """Settle what is past its deadline; was any of that on its way? What certainly had no effect is told
        ``unavailable``."""
        suspicious = False
        for run in list(self.runs.values()):
            for start, end, deadline in spans(run.marks, run.count):
                if deadline > now or not any(token is not None for token in run.tokens[start:end]):
                    continue
                suspicious = suspicious or run.sent
                error: SynodError = (
                    MaybeCommitted(f"the deadline passed before the answer came ({account})")
                    if run.may_happen
                    else Unavailable(unavailable)
                )
                self._give_up(run, start, end, error)
        return suspicious

    def give_up(self, definite: NotCommitted | None, indefinite: Indefinite) -> None:
        """Settle all that is outstanding; ``definite`` is for what certainly had no effect, if that is to be told."""
        for run in list(self.runs.values()):
            self._give_up(run, 0, run.count, indefinite if definite is None or run.may_happen else definite)

    def _doubt(self, run: WriteBatch[T], reason: str) -> None:
        run.doubtful = True
        run.sent = False
        self._close(run)
        if self.exactly_once:
            self.unsent = True
        else:
            self._give_up(run, 0, run.count, MaybeCommitted(reason))

    def _give_up(self, run: WriteBatch[T], start: int, end: int, error: SynodError) -> None:
        tokens = [token for token in run.tokens[start:end] if token is not None]
        if tokens:
            run.tokens[start:end] = [None] * (end - start)
            run.open -= len(tokens)
            self._frames.settled.append((list(tokens), error))
        self._drop_if_settled(run)

    def _drop_if_settled(self, run: WriteBatch[T]) -> None:
        if run.open == 0 and self.runs.pop(run.first, None) is not None:
            self._inflight_bytes -= len(run.payload)
            self._close(run)

    def _close(self, run: WriteBatch[T]) -> None:
        """It is no longer waited for in the frame that it left in."""
        self.gathered.closed(run.frame)
        run.frame = 0

    def forget_frames(self) -> None:
        """Nothing is waited for on this attachment any more."""
        self.gathered.clear()
        for run in self.runs.values():
            run.frame = 0

    def _overlapping(self, first: int, count: int) -> list[tuple[WriteBatch[T], int, int]]:
        """Outstanding runs that share sequences with [first, first + count), with the shared part of each."""
        head = next(iter(self.runs.values()), None)
        if head is None or first + count <= head.first:
            return []
        if head.first <= first and first + count <= head.first + head.count:
            return [(head, first - head.first, first + count - head.first)]
        firsts = list(self.runs)
        found = []
        for key in firsts[max(0, bisect_right(firsts, first) - 1) :]:
            run = self.runs[key]
            if run.first >= first + count:
                break
            start, end = max(0, first - run.first), min(run.count, first + count - run.first)
            if start < end:
                found.append((run, start, end))
        return found

"""Client-side batching policy: when to send queued operations, and when to linger.

Each frame costs a replica one main loop iteration: a slot and a sync for its writes, a quorum round for its reads. Many
small frames queue behind each other where one large frame would not. A closed loop of many callers degrades to that on
its own: callers that are answered at different times send separate frames and are answered separately again, until
every frame is nearly empty.

Operations of one kind (writes, or reads of one consistency level) are sent at once if:

- no frame is in flight, so a lone request never waits; or
- at least `LARGE_BATCH` are queued and one frame is in flight, so that client and replicas each work on one half; or
- the last frame was full, so the next is large too; or
- latency is high: one more frame may be in flight per `FRAME_SPACING_S` of the shortest response time, because frames
  in transit do not queue.

Otherwise they linger until a frame is fully answered, for at most `LINGER_S`. Kinds are independent: a slow scan does
not delay writes.
"""

from __future__ import annotations

from math import inf
from typing import Final

FRAME_SPACING_S: Final = 0.005
"""One more frame may be in flight per this much of the shortest response time."""

LINGER_S: Final = 0.02
"""Maximum linger time: a response may be late for reasons that do not affect other operations."""

LARGE_BATCH: Final = 256
"""Batch size at which the per-frame overhead is negligible."""


class BatchingPolicy:
    """Tracks the frames in flight for one kind of operation."""

    __slots__ = ("_answer_s", "_frames", "full", "linger_until")

    def __init__(self) -> None:
        self._frames: dict[int, tuple[int, float]] = {}
        """By frame number: its count of unanswered batches, and its send time."""
        self._answer_s = inf
        """The shortest response time observed."""
        self.linger_until = inf
        """When lingering ends; infinite if nothing lingers."""
        self.full = False
        """True if the last frame could not hold all queued operations."""

    def should_linger(self, now: float, waiting: int = 0) -> bool:
        """Return True if the ``waiting`` queued operations should not be sent yet."""
        frames = len(self._frames)
        spaced = frames <= self._answer_s / FRAME_SPACING_S < inf
        if not frames or self.full or spaced or (frames == 1 and waiting >= LARGE_BATCH):
            self.linger_until = inf
            return False
        self.linger_until = min(self.linger_until, now + LINGER_S)
        if now < self.linger_until:
            return True
        self.linger_until = inf
        return False

    def sent(self, frame: int, now: float) -> None:
        """Record that a batch is sent in ``frame``."""
        pieces, _ = self._frames.get(frame, (0, now))
        self._frames[frame] = (pieces + 1, now)

    def closed(self, frame: int, now: float | None = None) -> None:
        """Record that a batch of ``frame`` is no longer in flight. Pass ``now`` if it was answered."""
        open_frame = self._frames.get(frame)
        if open_frame is None:
            return
        pieces, sent_at = open_frame
        if pieces > 1:
            self._frames[frame] = (pieces - 1, sent_at)
            return
        del self._frames[frame]
        if now is not None:
            self._answer_s = min(self._answer_s, now - sent_at)

    def clear(self) -> None:
        """Reset when the stream ends; the next stream may have a different latency."""
        self._frames.clear()
        self.full = False
        self._answer_s = self.linger_until = inf

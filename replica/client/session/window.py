"""The send window: bounds the bytes of writes that a stream has sent and its replica has not answered.

Whatever is sent next, a lease's renewal above all, waits behind those bytes, wherever they are: in this process, in a
socket's buffer, at a proxy or in the replica's queue. Only a response proves that they have left all of these, so the
window counts transmissions until they are answered, even if their callers have timed out.

The window is what the path delivers in its shortest response time plus `QUEUE_DELAY_S`. That keeps a link of any rate
and latency busy, and adds only that delay. The last batch may overshoot the window, so an operation of any size passes.
"""

from __future__ import annotations

from math import inf
from typing import Final

WINDOW_BYTES_MIN: Final = 256 << 10
"""The first window, and the smallest. It holds a whole session window of small writes."""

WINDOW_BYTES_MAX: Final = 8 << 20
"""The receive window of an HTTP/2 stream, beyond which a larger window would gain nothing."""

QUEUE_DELAY_S: Final = 0.25
"""How long a write should wait behind earlier ones."""

UNLOADED_DELAY_S: Final = QUEUE_DELAY_S / 4
"""Below this delay the path has spare capacity, and the window grows as fast as it may."""

LATENCY_MAX_S: Final = 1.0
"""No more of the shortest response time is taken for latency: after only large values, it is mostly their transfer."""

GROWTH_MAX: Final = 2
"""The window grows to at most this multiple of the bytes that were seen in flight."""

VALID_S: Final = 2.0
"""A window that is not used for this long is reset, because the path may have changed (as in RFC 7661)."""

FRAMES_PER_WINDOW: Final = 4
"""The window is sent in this many frames, so that responses keep arriving and the link never idles."""


class SendWindow:
    """The send window of one stream."""

    __slots__ = ("_answered", "_latency_s", "_sent", "_transmissions", "_valid_until", "size")

    def __init__(self) -> None:
        self.size = WINDOW_BYTES_MIN
        self._sent = 0
        self._answered = 0
        """The stream delivers in order, so a response covers all bytes up to the end of its batch."""
        self._transmissions: dict[int, tuple[int, int, float]] = {}
        """By first sequence number, in the order of sending: `_sent` and `in_flight` with the batch, and the time."""
        self._latency_s = LATENCY_MAX_S
        self._valid_until = inf

    @property
    def in_flight(self) -> int:
        """The unanswered bytes."""
        return self._sent - self._answered

    @property
    def is_full(self) -> bool:
        """True if further writes must wait for a response."""
        return self._sent - self._answered >= self.size

    def frame_bytes(self, now: float) -> int:
        """Return about how many bytes of writes the next frame should carry; 0 if the window is full."""
        if now > self._valid_until:
            self.size, self._valid_until = WINDOW_BYTES_MIN, inf
        return 0 if self._sent - self._answered >= self.size else self.size // FRAMES_PER_WINDOW

    def sent(self, first: int, size: int, now: float) -> None:
        """Record the transmission of a batch of ``size`` bytes."""
        self._sent += size
        self._transmissions.pop(first, None)  # a retransmission goes to the end
        self._transmissions[first] = (self._sent, self._sent - self._answered, now)

    def answered(self, first: int, now: float) -> bool:
        """Record the response to a batch, and adapt the window. Return True if the window was in use."""
        transmission = self._transmissions.get(first)
        if transmission is None:
            return False
        self.release(first)
        _, in_flight, sent_at = transmission
        response_s = now - sent_at
        self._latency_s = min(self._latency_s, response_s)
        target_s = self._latency_s + QUEUE_DELAY_S
        if response_s <= target_s and in_flight * FRAMES_PER_WINDOW < self.size:
            return False  # the callers have set the pace, which says nothing about the path
        if response_s <= max(self._latency_s + UNLOADED_DELAY_S, target_s / GROWTH_MAX):
            sustained = GROWTH_MAX * in_flight
        else:
            sustained = int(in_flight * target_s / response_s)  # Little's law
        if response_s <= target_s:
            sustained = max(sustained, self.size)
        if sustained < WINDOW_BYTES_MIN and in_flight < 2 * WINDOW_BYTES_MIN:
            # A smaller window cannot remove this delay, so it is the path's own, as after a disk has become slower.
            self._latency_s = min(response_s, LATENCY_MAX_S)
        self.size = min(max(sustained, WINDOW_BYTES_MIN), WINDOW_BYTES_MAX)
        self._valid_until = now + VALID_S
        return in_flight * FRAMES_PER_WINDOW >= WINDOW_BYTES_MIN

    def release(self, first: int) -> None:
        """Stop counting a batch that the replica has received, and all that were sent before it."""
        transmissions = self._transmissions
        while first in transmissions:
            self._answered = transmissions.pop(next(iter(transmissions)))[0]

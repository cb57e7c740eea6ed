"""Tracks what is in flight on the link to one peer, from the receipts of the peer's process.

Bytes wait in the send queue, in two kernels and in routers, and only the peer can say that they have left all of these.
So the host puts a *probe* behind what it has sent, and the peer returns it as a *receipt*. The link delivers in order,
so a receipt covers everything before its probe, and makes up for earlier receipts that were lost. From them follow:

- **Repeats.** A large message that is identical to one in flight is not sent. Only what the link has accepted counts,
  and only until its receipt, so whatever was dropped at either end can be sent again.
- **The window.** It is what the link delivers in two round trips plus `QUEUE_DELAY_S`. That keeps a link of any rate
  busy, and bounds the delay of what is sent next.
- **The round trip**, and the rest of `LinkHealth`.

Nothing here reads a clock or performs I/O.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from math import ceil, inf
from typing import Final, TypeAlias

import msgspec

from replica.consensus.links import LARGE_BYTES, REPLY_ROUND_TRIPS, STALL_S, LinkHealth

PROBE_INTERVAL_S: Final = 1.0
"""How often a host probes every link, even an idle one."""

SILENT_S: Final = 3.0
"""A peer that has answered none of the probes of this long is silent, although its connection is open."""

PROBE_GAP_S: Final = 0.05
PROBE_GAP_BYTES: Final = 128 << 10
"""A busy link is probed after this time or these bytes. A receipt costs both ends a system call."""

FAST_TRANSIT_S: Final = 0.01
FAST_UNTRACKED_BYTES: Final = 64 << 10
"""While receipts come within that time, small messages are tracked only from this many bytes on. They arrive long
before any timeout, and a probe behind them would cost both ends a wake-up.
"""

PROBES_MAX: Final = 1024
"""The probes that are remembered for a peer that does not answer. A further one replaces the last."""

REMEMBERED_BYTES_MAX: Final = 64 << 20
"""The messages that are kept for such a peer. This is more than a send queue and its socket hold."""

PROGRESS_INTERVAL_S: Final = 0.05
"""How often a replica reports that it is reading a large message."""

SLOW_S: Final = 0.1
"""A transfer that takes this much longer than a round trip holds up other messages."""

REPLY_S: Final = 0.25
"""After a slow transfer, the time that the peer gets to store it and reply. The protocol's timeout is used up."""

QUEUE_DELAY_S: Final = 0.25
"""How long a message should wait behind earlier ones."""

WINDOW_BYTES_MIN: Final = 512 << 10
WINDOW_BYTES_MAX: Final = 8 << 20
"""Half of a send queue, so that the queue to a member of the quorum never overflows."""

UNLOADED_BYTES_MAX: Final = 8 << 10
"""A probe behind no more than this measures the link and not the queue: it fits in TCP's initial window."""

ROUND_TRIP_SAMPLES: Final = 4
"""The round trip is the least of this many samples, because a busy or paused process makes single ones too long."""

PART_S_MIN: Final = 0.005
PARTS_MAX: Final = 4096
"""An emulated link delivers a message in parts if it takes at least that long, and in at most this many."""

_FINGERPRINT_BYTES: Final = 64

_Fingerprint: TypeAlias = tuple[int, bytes, bytes]


class _Probe(msgspec.Struct, gc=False):
    """A probe, and the messages between the previous one and it."""

    stamp: int
    sent_at: float
    size: int
    in_flight: int
    """The bytes that were ahead of it when it was sent."""
    fingerprints: list[_Fingerprint]
    release_at: float = inf


class LinkTracker:
    """The messages to one peer that have no receipt yet. It keeps `health` current."""

    def __init__(self, health: LinkHealth, on_window: Callable[[bool], None]) -> None:
        """``on_window`` is called with True when the window fills, and with False when it opens."""
        self.health = health
        self.connected = False
        self.unprobed_bytes = 0
        """The host adds the size of each message that the link accepts."""
        self.tracked_from_bytes = LARGE_BYTES
        """The host calls `on_sent` for a large message, and for any other once `unprobed_bytes` has reached this."""
        self._on_window = on_window
        self._full = False
        self._window_bytes = WINDOW_BYTES_MIN
        self._probed_bytes = 0
        self._probes: deque[_Probe] = deque()
        self._replying: deque[_Probe] = deque()
        """Probes whose receipt has come, and whose messages the peer may be about to answer."""
        self._messages: dict[_Fingerprint, bytes] = {}
        self._unprobed: list[_Fingerprint] = []
        self._samples: deque[float] = deque(maxlen=ROUND_TRIP_SAMPLES)
        self._probed_at = self._sampled_at = self._moved_at = self._reported_at = -inf
        self._arriving_since = inf
        self._peer_stamp = 0

    def reset(self, *, connected: bool) -> None:
        """Start over, because the outgoing stream has opened or ended."""
        self.connected = connected
        self.unprobed_bytes = self._probed_bytes = 0
        self.tracked_from_bytes = LARGE_BYTES
        self._window_bytes = WINDOW_BYTES_MIN
        self._probes.clear()
        self._replying.clear()
        self._samples.clear()
        self.forget_messages()
        self.health.round_trip_s, self.health.busy_until = 0.0, -inf
        self._update_window()

    def forget_messages(self) -> None:
        """Allow every message to be sent again, because the peer may drop those in flight, as after a new epoch."""
        self._messages.clear()
        self._unprobed.clear()

    # ---------------------------------------------------------------------------------------------------------- sending

    def is_repeat(self, message: bytes, now: float) -> bool:
        """Return True if an identical large message is still on its way."""
        self._release(now)
        return self._messages.get(_fingerprint(message)) == message

    def on_sent(self, message: bytes, now: float) -> bool:
        """Record a message that `unprobed_bytes` includes. Return True if the host should send a probe now."""
        self.health.busy_until, self.tracked_from_bytes = inf, LARGE_BYTES
        if len(message) >= LARGE_BYTES and self._probed_bytes < REMEMBERED_BYTES_MAX:
            fingerprint = _fingerprint(message)
            self._messages[fingerprint] = message
            self._unprobed.append(fingerprint)
            if not self._probes:
                self._moved_at = now
        return self.unprobed_bytes >= PROBE_GAP_BYTES or now >= self._probed_at + PROBE_GAP_S

    def on_probe_sent(self, stamp: int, now: float) -> None:
        """Record a probe, which follows all messages so far. Stamps never decrease."""
        self._probed_bytes += self.unprobed_bytes
        probe = _Probe(stamp, now, self.unprobed_bytes, self._probed_bytes, self._unprobed)
        self.unprobed_bytes, self._unprobed, self._probed_at = 0, [], now
        if len(self._probes) >= PROBES_MAX:
            last = self._probes.pop()
            probe.size += last.size
            self._forget(last)
        self._probes.append(probe)
        self._update_window()

    def on_receipt(self, stamp: int, now: float) -> None:
        """Record that the peer has read everything up to the probe ``stamp``.

        That is no contact, because a replica that has withdrawn from the protocol returns probes too.
        """
        probes, health = self._probes, self.health
        if not probes or probes[0].stamp > stamp:
            return
        while probes and probes[0].stamp <= stamp:
            probe = probes.popleft()
            slow = probe.in_flight >= LARGE_BYTES and self._is_slow(probe, now)
            probe.release_at = now + REPLY_S if slow else now
            self._probed_bytes -= probe.size
            self._replying.append(probe)
        self._moved_at = now
        latest = self._replying[-1]
        self._measure(latest, now)
        self._release(now)
        is_clear = now - latest.sent_at < FAST_TRANSIT_S and not probes and not self._unprobed
        self.tracked_from_bytes = FAST_UNTRACKED_BYTES if is_clear else LARGE_BYTES
        if self._probed_bytes + self.unprobed_bytes < self.tracked_from_bytes:
            health.busy_until = max((each.release_at for each in self._replying), default=now)
        self._update_window()

    def on_progress(self, now: float) -> None:
        """Record the peer's report that it has read part of a message."""
        self.health.contact_at = self._moved_at = now
        if self._probes and self._is_slow(self._probes[0], now):
            self.health.delayed_at = now

    def is_moving(self, now: float) -> bool:
        """Return False if the peer has stopped reading what is in flight."""
        return now < self._moved_at + self.health.timeout_s(STALL_S)

    def is_silent(self) -> bool:
        """Return True if the peer neither answers probes nor reads. Time counts only while this replica probes."""
        probes = self._probes
        return bool(probes) and self.health.is_silent(max(probes[0].sent_at, self._moved_at), self._probed_at, SILENT_S)

    def _is_slow(self, probe: _Probe, now: float) -> bool:
        return now - probe.sent_at > self.health.round_trip_s + SLOW_S

    def _measure(self, probe: _Probe, now: float) -> None:
        health, transit_s = self.health, now - probe.sent_at
        # Probes that overlap share their delay: all those that wait for a paused peer are one sample.
        independent = probe.in_flight <= UNLOADED_BYTES_MAX and probe.sent_at >= self._sampled_at
        if independent or transit_s < health.round_trip_s:
            self._samples.append(transit_s)
            self._sampled_at, health.round_trip_s = now, min(self._samples)
        target_s = REPLY_ROUND_TRIPS * health.round_trip_s + QUEUE_DELAY_S
        if transit_s <= target_s:
            window_bytes = max(self._window_bytes, 2 * probe.in_flight)
        else:
            window_bytes = int(probe.in_flight * target_s / transit_s)  # Little's law
        self._window_bytes = min(max(window_bytes, WINDOW_BYTES_MIN), WINDOW_BYTES_MAX)

    def _release(self, now: float) -> None:
        while self._replying and self._replying[0].release_at <= now:
            probe = self._replying.popleft()
            self.health.read_through = probe.sent_at
            self._forget(probe)

    def _forget(self, probe: _Probe) -> None:
        for fingerprint in probe.fingerprints:
            self._messages.pop(fingerprint, None)

    def _update_window(self) -> None:
        # The oldest bytes do not count, or the link would idle for a round trip after each message above the window.
        full = bool(self._probes) and self._probed_bytes - self._probes[0].size >= self._window_bytes
        if full != self._full:
            self._full = full
            self._on_window(full)

    # -------------------------------------------------------------------------------------------------------- receiving

    def on_part_received(self, now: float) -> bool:
        """Record that part of a message has come from the peer. Return True if a progress report is due."""
        self.health.contact_at = self.health.received_at = now
        self._arriving_since = min(self._arriving_since, now)
        if now > self._arriving_since + SLOW_S:
            self.health.delayed_at = now
        # Without its own stream this replica cannot reply, so the peer must not count on it.
        if now < self._reported_at + PROGRESS_INTERVAL_S or not self.connected:
            return False
        self._reported_at = now
        return True

    def on_probe_received(self, stamp: int) -> None:
        """Record a probe of the peer, whose stamp is its time in microseconds. One ends each of its transfers."""
        if self._arriving_since < inf:  # a gap above the interval means that probes were lost
            self.health.transferred_s += min(abs(stamp - self._peer_stamp) / 1e6, PROBE_INTERVAL_S)
        self._peer_stamp, self._arriving_since = stamp, inf


def part_times(arrival: float, transfer_s: float) -> list[float]:
    """For hosts that emulate a link: return when a receiver would read the parts of a message, earliest first."""
    if transfer_s < PART_S_MIN:
        return []
    parts = min(ceil(transfer_s / PROGRESS_INTERVAL_S), PARTS_MAX)
    return [arrival - transfer_s * remaining / parts for remaining in range(parts, 0, -1)]


def _fingerprint(message: bytes) -> _Fingerprint:
    """Return a key that is cheap for any size. Of two messages that share it, only the later is recognized."""
    return len(message), message[:_FINGERPRINT_BYTES], message[-_FINGERPRINT_BYTES:]

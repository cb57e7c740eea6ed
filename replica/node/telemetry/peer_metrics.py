"""The traffic and the round-trip times of the link to one peer."""

from __future__ import annotations

from typing import TYPE_CHECKING

from .histogram import Histogram
from .request_metrics import SECONDS

if TYPE_CHECKING:
    from replica.transport.transport import PeerState


class PeerMetrics:
    """A periodic sample of one link."""

    def __init__(self) -> None:
        self.sent_bytes = 0
        self.dropped_messages = 0
        self.round_trip_seconds = Histogram(SECONDS)
        self._measured = 0

    def sample(self, peer: PeerState) -> None:
        """Take the link's counters, and the round trips that it has measured since the last sample."""
        counters = peer.counters
        self.sent_bytes, self.dropped_messages = counters.bytes, counters.dropped_down + counters.dropped_full
        if (new := counters.round_trips - self._measured) > 0:
            for seconds in list(peer.round_trips_s)[-new:]:
                self.round_trip_seconds.observe(seconds)
            self.round_trip_seconds.fold()
        self._measured = counters.round_trips

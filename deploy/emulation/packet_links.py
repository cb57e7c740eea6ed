"""The packet relay's model of a network: when each IP packet arrives, or that it is dropped.

Every ordered pair of hosts has a FIFO link with the settings and the queue limit that `deploy.emulation.netem` would
give it. The model is pure: the caller passes the time and the randomness.
"""

from __future__ import annotations

import heapq
import math
import socket
from collections import Counter
from collections.abc import Mapping
from itertools import count, permutations
from typing import TYPE_CHECKING, Final

import msgspec

from deploy.emulation.netem import queue_packets
from deploy.emulation.topology import OneWayLink, Topology

if TYPE_CHECKING:
    from replica.transport.faults import Randomness, Shaper

ETHERNET_HEADER_BYTES: Final = 14
"""netem counts this header against a link's rate, but a TUN device does not deliver it."""

LAG_TOLERANCE_S: Final = 0.002
LAG_TOLERANCE: Final = 0.1
"""A packet is late if the relay added more than both `LAG_TOLERANCE_S` and this share of its link's delay."""

LATE_SHARE_MAX: Final = 0.01
"""More late packets than this can move the 99th percentile of a latency."""

_ADDRESSES: Final = slice(12, 20)
"""The source and the destination in an IPv4 header."""


class LinkTable(msgspec.Struct, frozen=True, kw_only=True):
    """The relay's configuration."""

    regions: dict[str, str]
    """The region of each host, by address."""
    links: dict[str, dict[str, OneWayLink]]
    """By the source's region, and then by the destination's."""

    @classmethod
    def of(cls, topology: Topology, regions: Mapping[str, str]) -> LinkTable:
        """Return the links of a topology between the hosts in ``regions``."""
        used = sorted(set(regions.values()))
        links = {one: {other: topology.link_between(one, other) for other in used} for one in used}
        return cls(regions=dict(regions), links=links)


class LinkCounters(msgspec.Struct, kw_only=True):
    """The traffic from one host to another."""

    packets: int = 0
    sent_bytes: int = 0
    """All that the source sent, with IP and TCP headers, retransmissions and the packets that were then dropped."""
    lost: int = 0
    """Packets that the link's random loss dropped."""
    overflowed: int = 0
    """Packets that were dropped because the link's queue was full."""


class RelayCounters(msgspec.Struct, kw_only=True):
    """What a relay has done since it started."""

    links: dict[str, dict[str, LinkCounters]] = {}
    """By the source's address, and then by the destination's."""
    delivered: int = 0
    late: int = 0
    """Delivered packets that the relay itself held up, by more than `LAG_TOLERANCE`."""
    unread: int = 0
    """Packets that the kernel dropped because the relay did not read them in time."""
    late_by_ms: dict[int, int] = {}
    """The late packets, by the time that the relay added. It is rounded up to a power of two."""

    def describe_lag(self, since: RelayCounters | None = None) -> str:
        """Return a warning if the relay fell behind after the counters ``since`` were read; otherwise ""."""
        since = since or RelayCounters()
        delivered, late, unread = self.delivered - since.delivered, self.late - since.late, self.unread - since.unread
        if late <= LATE_SHARE_MAX * delivered and not unread:
            return ""
        return (
            f"the packet relay fell behind, so the links were worse than declared: {late} of {delivered} packets were "
            f"late{self._describe_delays(since)}, and {unread} more were dropped; lower the load, or free a core"
        )

    def _describe_delays(self, since: RelayCounters) -> str:
        counts = Counter(self.late_by_ms) - Counter(since.late_by_ms)
        passed = 0
        for bound_ms in sorted(counts):
            passed += counts[bound_ms]
            if 2 * passed >= counts.total():
                return f" (half of them by at most {bound_ms} ms, and all by at most {max(counts)} ms)"
        return ""


class _Link(msgspec.Struct):
    shaper: Shaper
    counters: LinkCounters
    queued: int = 0
    queued_max: int = 0
    lag_max_s: float = 0.0


class PacketLinks:
    """The packets in flight on all links."""

    def __init__(self, randomness: Randomness) -> None:
        self.counters = RelayCounters()
        self._randomness = randomness
        self._links: dict[bytes, _Link] = {}
        self._sequence = count()
        self._in_flight: list[tuple[float, int, float, _Link, bytes]] = []
        """A heap of arrival time, sequence number, time spent unread, link and packet."""

    def configure(self, table: LinkTable) -> None:
        """Add or change links. Packets in flight and counters are kept."""
        from replica.transport.faults import NO_FAULT, LinkFault, Shaper  # only the relay needs the whole transport

        for source, destination in permutations(table.regions, 2):
            declared = table.links[table.regions[source]][table.regions[destination]]
            counters = self.counters.links.setdefault(source, {}).setdefault(destination, LinkCounters())
            addresses = socket.inet_aton(source) + socket.inet_aton(destination)
            link = self._links.setdefault(addresses, _Link(Shaper(NO_FAULT, self._randomness), counters))
            link.shaper.fault = LinkFault(
                delay_s=declared.delay_ms / 1000,
                jitter_s=declared.jitter_ms / 1000,
                jitter_shape=declared.jitter_shape,
                loss=declared.loss,
                rate_bytes_s=declared.rate_bytes_s,
            )
            link.queued_max = queue_packets(declared)
            link.lag_max_s = max(LAG_TOLERANCE_S, LAG_TOLERANCE * link.shaper.fault.delay_s)

    def send(self, packet: bytes, now: float, unread_s: float = 0.0) -> None:
        """Put a packet on its link, after it has waited up to ``unread_s`` for the relay."""
        link = self._links.get(packet[_ADDRESSES])
        if link is None:  # not between two hosts, such as the kernel's own router solicitation
            return
        link.counters.packets += 1
        link.counters.sent_bytes += len(packet)
        if link.queued >= link.queued_max:
            link.counters.overflowed += 1
            return
        arrival = link.shaper.arrival(now, len(packet) + ETHERNET_HEADER_BYTES)
        if arrival is None:
            link.counters.lost += 1
            return
        link.queued += 1
        heapq.heappush(self._in_flight, (arrival, next(self._sequence), unread_s, link, packet))

    @property
    def next_arrival(self) -> float:
        """The time at which the next packet is due; infinite if none is in flight."""
        return self._in_flight[0][0] if self._in_flight else math.inf

    def receive(self, now: float) -> bytes | None:
        """Remove and return the next packet if it is due."""
        if self.next_arrival > now:
            return None
        arrival, _, unread_s, link, packet = heapq.heappop(self._in_flight)
        link.queued -= 1
        self.counters.delivered += 1
        if (lag_s := unread_s + now - arrival) > link.lag_max_s:
            self.counters.late += 1
            bound_ms = 2 ** math.ceil(math.log2(1000 * lag_s))
            self.counters.late_by_ms[bound_ms] = self.counters.late_by_ms.get(bound_ms, 0) + 1
        return packet

"""Builds ``tc``/netem scripts that shape network links, and parses their output.

Each replica shapes its *outgoing* traffic per peer, so every pair is shaped once in each direction. Its device has this
qdisc tree:

    htb 1:            classifies packets; unknown destinations go through class 1:1, unshaped
      class 1:10      traffic to the first peer (a u32 filter on the destination)
        netem 10:     delay, jitter and its distribution, loss, rate
      class 1:11      the second peer, and so on

The htb classes are unlimited; netem enforces the rate, and queues like a real link. A rate is always set, because
without one netem reorders packets under jitter, and a topology's links are FIFO. Loss applies to packets, which TCP
retransmits; transport shaping drops whole messages instead.

The functions are pure; the deployment driver runs the scripts (`deploy.drivers`). Partitions use blackhole routes,
which need neither netem nor a firewall.
"""

from __future__ import annotations

import ipaddress
import json
import math
import re
from collections.abc import Collection, Mapping
from socket import IPPROTO_TCP
from typing import Any, Final

import msgspec

from deploy.emulation.topology import OneWayLink
from replica.text.addresses import split_address

NO_NETEM: Final = "this kernel has no netem"

FIRST_CLASS: Final = 0x10
"""The class of the first peer; 1:1 is the default class."""

OPEN_BYTES_S: Final = 1_250_000_000
"""Rate of an unlimited link: 10 Gbit/s."""

BUFFER_S: Final = 0.1
"""A link buffers as many full packets as it sends in this time."""

FULL_PACKET_BYTES: Final = 1500
SMALL_PACKET_BYTES: Final = 256
"""A typical packet with one protocol message."""

QUEUED_PACKETS_MIN: Final = 32
"""Enough for the initial windows of a few TCP connections."""

QUEUED_PACKETS_MAX: Final = 1_000_000
"""Enough for 10 Gbit/s over a second."""

DELAY_TOLERANCE_MS: Final = 0.01
"""The kernel stores delays in ticks and reports them truncated to microseconds."""

LOSS_TOLERANCE: Final = 1e-4
RATE_TOLERANCE: Final = 0.01

RULE_PRIORITY: Final = 100
"""Identifies the routing rules of a partition."""

_UNUSED_ADDRESS: Final = "192.0.2.0/32"
"""Reserved for documentation (RFC 5737)."""

_MARK: Final = "--filters--"
_MISSING: Final = ("qdisc kind is unknown", "qdisc not found", "No such file or directory", "is unknown")


class LinkShape(msgspec.Struct, frozen=True, kw_only=True):
    """The netem settings that the kernel reports for one peer."""

    delay_ms: float = 0.0
    jitter_ms: float = 0.0
    loss: float = 0.0
    rate_bytes_s: float = 0.0

    def differs(self, wanted: OneWayLink) -> str:
        """Describe the differences from ``wanted``; empty if there are none."""
        found = []
        if abs(self.delay_ms - wanted.delay_ms) > DELAY_TOLERANCE_MS:
            found.append(f"delay {self.delay_ms:g} ms instead of {wanted.delay_ms:g}")
        if abs(self.jitter_ms - wanted.jitter_ms) > DELAY_TOLERANCE_MS:
            found.append(f"jitter {self.jitter_ms:g} ms instead of {wanted.jitter_ms:g}")
        if abs(self.loss - wanted.loss) > LOSS_TOLERANCE:
            found.append(f"loss {self.loss:g} instead of {wanted.loss:g}")
        rate = wanted.rate_bytes_s or OPEN_BYTES_S
        if abs(self.rate_bytes_s - rate) > RATE_TOLERANCE * rate:
            found.append(f"rate {self.rate_bytes_s:g} bytes/s instead of {rate:g}")
        return ", ".join(found)


def probe_script(device: str = "lo") -> str:
    """Return a script that fails, as `is_missing` recognises, if the kernel has no netem."""
    return f"tc qdisc add dev {device} root netem delay 1ms && tc qdisc del dev {device} root"


def is_missing(output: str) -> bool:
    """Return True if this ``tc`` error means that the kernel lacks the feature."""
    return any(part in output for part in _MISSING)


def shape_script(device: str, peers: Mapping[str, OneWayLink]) -> str:
    """Return a script that replaces all shaping of ``device``. Packets in flight are lost."""
    lines = [
        "set -e",
        # netem draws its loss, and counts its limit, for each buffer that it gets. With segmentation offload, one
        # buffer holds up to 64 KB of packets. An open connection notices the setting only after a change of the routes.
        f"ip link set dev {device} gso_max_segs 1",
        f"ip route replace blackhole {_UNUSED_ADDRESS} && ip route del blackhole {_UNUSED_ADDRESS}",
        f"tc qdisc del dev {device} root 2>/dev/null || true",
        f"tc qdisc add dev {device} root handle 1: htb default 1",
        f"tc class add dev {device} parent 1: classid 1:1 htb rate {OPEN_BYTES_S}bps quantum 60000",
    ]
    return "\n".join([*lines, *_peers(device, peers, before=0)])


def extend_script(device: str, peers: Mapping[str, OneWayLink], *, before: int) -> str:
    """Return a script that adds peers after the ``before`` existing ones, without losing packets."""
    return "\n".join(["set -e", *_peers(device, peers, before=before)])


def _peers(device: str, peers: Mapping[str, OneWayLink], *, before: int) -> list[str]:
    lines = []
    for index, (address, link) in enumerate(peers.items(), start=before):
        minor, host = f"{FIRST_CLASS + index:x}", ipaddress.IPv4Address(address)
        # "replace", because an interrupted script may have left a class without its filter.
        lines += [
            f"tc class replace dev {device} parent 1: classid 1:{minor} htb rate {OPEN_BYTES_S}bps quantum 60000",
            f"tc qdisc replace dev {device} parent 1:{minor} handle {minor}: netem {_netem(link)}",
            f"tc filter add dev {device} parent 1: protocol ip prio 1 u32 match ip dst {host}/32 flowid 1:{minor}",
        ]
    return lines


def queue_packets(link: OneWayLink) -> int:
    """Return netem's queue limit: the bandwidth-delay product plus a buffer.

    netem also counts the packets that it is delaying. Those are taken to be small, or else a stream of short messages
    would lose packets far below the link's rate.
    """
    rate = link.rate_bytes_s or OPEN_BYTES_S
    in_flight = rate * (link.delay_ms + 3 * link.jitter_ms) / 1000 / SMALL_PACKET_BYTES
    buffered = rate * BUFFER_S / FULL_PACKET_BYTES
    return math.ceil(min(max(in_flight + buffered, QUEUED_PACKETS_MIN), QUEUED_PACKETS_MAX))


def _netem(link: OneWayLink) -> str:
    words = [f"limit {queue_packets(link)}", f"delay {_ms(link.delay_ms)}"]
    if link.jitter_ms:
        words.append(_ms(link.jitter_ms))
        if link.jitter_shape == "normal":
            words.append("distribution normal")  # without a distribution netem's jitter is uniform
    if link.loss:
        words.append(f"loss {100 * link.loss:.6f}%")
    words.append(f"rate {round(link.rate_bytes_s or OPEN_BYTES_S)}bps")
    return " ".join(words)


def _ms(value: float) -> str:
    return f"{round(1000 * value)}us"


def show_script(device: str) -> str:
    """Return a script whose output `read_back` parses."""
    return f"tc -j qdisc show dev {device} && echo {_MARK} && tc filter show dev {device} parent 1:"


def read_back(output: str) -> dict[str, LinkShape]:
    """Parse the output of `show_script` into settings by destination. Raises `ValueError`."""
    disciplines, mark, filters = output.partition(_MARK)
    if not mark:
        raise ValueError(f"tc showed no filters: {output.strip()[:200]!r}")
    by_class: dict[str, LinkShape] = {}
    for entry in json.loads(disciplines or "[]"):
        if entry.get("kind") == "netem":
            by_class[str(entry["parent"]).lower()] = _parse_shape(entry.get("options", {}))
    found: dict[str, LinkShape] = {}
    flow = ""
    for line in filters.splitlines():
        named = re.search(r"flowid ([0-9a-f]+:[0-9a-f]+)", line)
        if named:
            flow = named.group(1)
        matched = re.search(r"match ([0-9a-f]{8})/ffffffff at 16", line)
        if matched and flow in by_class:
            found[str(ipaddress.IPv4Address(int(matched.group(1), 16)))] = by_class[flow]
    return found


def _parse_shape(options: Mapping[str, Any]) -> LinkShape:
    delay = options.get("delay") or {}
    loss = options.get("loss-random") or {}
    rate = options.get("rate") or {}
    return LinkShape(
        delay_ms=round(1000 * float(delay.get("delay", 0.0)), 6),
        jitter_ms=round(1000 * float(delay.get("jitter", 0.0)), 6),
        loss=float(loss.get("loss", 0.0)),
        rate_bytes_s=float(rate.get("rate", 0.0)),
    )


def block_script(blocked: Collection[str], others: Collection[str]) -> str:
    """Return a script that unblocks the addresses in ``others``, then blocks those in ``blocked``."""
    lines = ["set -e"]
    lines += [f"ip route del blackhole {address}/32 2>/dev/null || true" for address in sorted(others)]
    lines += [f"ip route replace blackhole {address}/32" for address in sorted(blocked)]
    return "\n".join(lines)


def block_ports_script(endpoints: Collection[str], hosts: Collection[str], own_port: int) -> str:
    """Return a script that blocks TCP to ``endpoints``, and from ``own_port`` to ``hosts``, and unblocks all else.

    This is for peers that share their addresses with clients. It needs Linux 4.17. The protocol is given by number,
    because slim images have no ``/etc/protocols``.
    """
    rules = [f"to {host}/32 ipproto {IPPROTO_TCP} sport {own_port}" for host in sorted(hosts)]
    rules += [f"to {host}/32 ipproto {IPPROTO_TCP} dport {port}" for host, port in map(split_address, endpoints)]
    lines = ["set -e", f"while ip rule del priority {RULE_PRIORITY} 2>/dev/null; do :; done"]
    return "\n".join([*lines, *(f"ip rule add priority {RULE_PRIORITY} {rule} blackhole" for rule in rules)])

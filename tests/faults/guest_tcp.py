"""Guest program that sends one TCP stream over a lossy link of netem, and over one of the packet relay.

Prints one JSON object for each method. The packets are counted by the kernels at both ends, not by the shaper.
"""

import socket
import struct
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from deploy import Cluster
from deploy.drivers.namespace import NamespaceDriver
from deploy.emulation.topology import load_topology
from deploy.local_cluster import shaping
from tests.faults.guest_cluster import report
from tests.faults.guest_network import MODULES, report_leftovers
from tests.faults.guest_relay import SO_RCVBUFFORCE
from tests.support.links import call_in, socket_in, write_topology

ROUND_TRIP_MS = 50.0
LOSS = 0.01
STREAM_BYTES = 30_000_000

ETH_P_IP = 0x0800
DATA_SEGS_OUT = struct.Struct("156xI")
"""The field of ``struct tcp_info`` that counts the packets with data, retransmissions included."""


def receive(connection):
    left = STREAM_BYTES
    while left:
        left -= len(connection.recv(1 << 20))


def captured_segments(tap):
    """Yield the sequence number and the length of each captured TCP segment with data."""
    tap.setblocking(False)
    with suppress(BlockingIOError):
        while packet := tap.recv(40):
            size, protocol, sequence, offset = struct.unpack_from("!2xH5xB14xI4xB", packet)
            if protocol == socket.IPPROTO_TCP and (length := size - 20 - 4 * (offset >> 4)):
                yield sequence, length


def count_gaps(segments):
    """Return how often the stream skipped ahead. A lost burst is one gap, as it is one loss to TCP."""
    gaps, reached = 0, 0
    for sequence, length in segments:
        start = (sequence - segments[0][0] + 2**31) % 2**32 - 2**31
        gaps += start > reached
        reached = max(reached, start + length)
    return gaps


def measure(method, directory):
    topology = write_topology(directory, ROUND_TRIP_MS, loss=LOSS)
    cluster = Cluster.create(directory / method, replicas=2, driver="namespace", topology=topology, shaping=method)
    layout, driver = cluster.layout, NamespaceDriver()
    layout.shaped_by = method
    for replica in layout.replicas:
        driver.make_network(layout, replica)
    one, other = layout.replicas
    tap = call_in(other.unit, lambda: socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ETH_P_IP)))
    with tap, socket_in(one.unit) as sender, socket_in(other.unit) as listener, ThreadPoolExecutor(1) as pool:
        tap.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 256 << 20)
        listener.bind((other.address, 0))
        listener.listen()
        sender.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"cubic")
        if layout.relayed:
            shaping.shape(driver, cluster.folder, layout, load_topology(topology), layout.replicas)
        sender.connect(listener.getsockname())  # replicas in namespaces also connect before netem is set up
        shaping.shape(driver, cluster.folder, layout, load_topology(topology), layout.replicas)
        with listener.accept()[0] as connection:
            began, sending = time.monotonic(), pool.submit(sender.sendall, bytes(STREAM_BYTES))
            receive(connection)
            seconds = time.monotonic() - began
            sending.result()
        (sent,) = DATA_SEGS_OUT.unpack(sender.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, DATA_SEGS_OUT.size))
        segments = list(captured_segments(tap))
    cluster.remove()
    return {
        "packets": sent,
        "loss": 1 - len(segments) / sent,
        "gaps_per_packet": count_gaps(segments) / sent,
        "largest_bytes": max(length for _, length in segments),
        "mbit_s": 8e-6 * STREAM_BYTES / seconds,
    }


if __name__ == "__main__":
    subprocess.run(["modprobe", "--all", "tun", *MODULES], check=True)
    for name in ("netem", "relay"):
        report({name: measure(name, Path("/data"))})
    report_leftovers()

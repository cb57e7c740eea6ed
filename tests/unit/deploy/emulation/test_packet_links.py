"""The packet relay's model of links, in virtual time."""

import math
import random
import socket
import statistics

import pytest

from deploy import Cluster, ClusterError
from deploy.emulation.netem import queue_packets
from deploy.emulation.packet_links import LinkTable, PacketLinks, RelayCounters
from deploy.emulation.topology import Link, Regions, Topology

A, B, C = "10.0.0.11", "10.0.0.12", "10.0.0.13"


def table(**link):
    topology = Topology(Regions(("a", "b")), {"a.b": 100, "b.a": 300}, Link(**link))
    return LinkTable.of(topology, {A: "a", B: "b", C: "b"})


def links_of(**link):
    links = PacketLinks(random.Random(1))
    links.configure(table(**link))
    return links


def packet(source=A, destination=B, number=0):
    """Return a packet that takes 1250 bytes on Ethernet."""
    return (bytes(12) + socket.inet_aton(source) + socket.inet_aton(destination) + b"%d" % number).ljust(1236)


def drain(links):
    arrivals = {}
    while (now := links.next_arrival) < math.inf:
        assert links.receive(now - 1e-6) is None
        arrivals[links.receive(now)] = now
    return arrivals


def test_each_direction_has_its_own_delay_and_each_pair_its_own_bandwidth():
    links = links_of(bandwidth_mbit_s=1)
    expected = {packet(): 0.06, packet(number=1): 0.07, packet(A, C): 0.06, packet(B, A): 0.16, packet(B, C): 0.0}
    for each in (*expected, packet(A, "10.0.0.99"), b""):
        links.send(each, 0.0)
    assert drain(links) == pytest.approx(expected)


def test_a_full_queue_drops_packets_until_it_drains():
    links, limit = links_of(bandwidth_mbit_s=1), queue_packets(table(bandwidth_mbit_s=1).links["a"]["b"])
    for now in (0.0, 10.0):
        for number in range(limit + 5):
            links.send(packet(number=number), now)
        assert list(drain(links)) == [packet(number=number) for number in range(limit)]
    counters = links.counters.links[A][B]
    assert (counters.overflowed, counters.lost, counters.sent_bytes) == (10, 0, 2 * (limit + 5) * len(packet()))


@pytest.mark.parametrize("gap_s", [0.0001, 1.0])
def test_loss_and_jitter_follow_the_topology_and_never_reorder(gap_s):
    links = links_of(loss=0.1, jitter_ms=5)
    for number in range(2000):
        links.send(packet(number=number), number * gap_s)
    arrivals = {int(each[20:]): at for each, at in drain(links).items()}
    assert list(arrivals) == sorted(arrivals)
    assert links.counters.links[A][B].lost == 2000 - len(arrivals) == pytest.approx(200, abs=40)
    if gap_s == 1.0:
        assert statistics.stdev(at - number for number, at in arrivals.items()) == pytest.approx(0.005, rel=0.1)


def test_a_new_table_keeps_the_packets_in_flight_and_the_counters():
    links = links_of()
    links.send(packet(), 0.0)
    links.configure(table(loss=1.0))
    links.send(packet(number=1), 0.0)
    assert list(drain(links)) == [packet()]
    assert links.counters.links[A][B].packets == 2


@pytest.mark.parametrize(("unread_s", "overdue_s", "late"), [(0.002, 0.002, False), (0.006, 0, True), (0, 0.006, True)])
def test_the_relay_is_behind_if_it_reads_or_writes_late(unread_s, overdue_s, late):
    links = links_of()
    links.send(packet(), 0.0, unread_s)
    links.receive(0.05 + overdue_s)
    assert ("fell behind" in links.counters.describe_lag()) == late


def test_lag_counts_from_the_earlier_reading_and_includes_the_kernels_drops():
    before = RelayCounters(delivered=100, late=100, unread=7)
    assert not RelayCounters(delivered=1100, late=105, unread=7).describe_lag(before)
    assert "1 more were dropped" in RelayCounters(delivered=1100, late=100, unread=8).describe_lag(before)


@pytest.mark.parametrize("options", [{"shaping": "relay"}, {"congestion_control": "cubic"}])
def test_processes_on_loopback_get_neither_a_relay_nor_a_congestion_control(tmp_path, options):
    with pytest.raises(ClusterError, match="--shaping relay with --driver namespace or docker"):
        Cluster.create(tmp_path, topology="wan3", **options)
    assert not Cluster.exists(tmp_path)

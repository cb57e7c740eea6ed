"""The packet relay between real network namespaces and containers."""

import os
import select
import signal
import socket
import subprocess
import time

import pytest

from deploy import Cluster, ClusterError
from deploy.drivers import find_driver, relay_control
from tests.integration.deploy.drivers_support import SLOW_ELECTIONS, survives, synod
from tests.support.containers import engine
from tests.support.links import relay_skip_reason, socket_in, write_topology
from tests.support.marks import slow

pytestmark = [
    pytest.mark.heavy,
    pytest.mark.skipif(bool(relay_skip_reason()), reason=relay_skip_reason()),
    pytest.mark.timeout(900),
]

ROUND_TRIP_MS = 20
# Every kernel has Reno, and none has it as its default.
RELAYED = {"shaping": "relay", "congestion_control": "reno"}


@pytest.fixture
def hosts(tmp_path):
    """A cluster of which only the namespaces and the relay exist."""
    topology = write_topology(tmp_path, ROUND_TRIP_MS, loss=0.05)
    cluster = Cluster.create(tmp_path / "cluster", replicas=2, driver="namespace", topology=topology, **RELAYED)
    try:
        for replica in cluster.layout.replicas:
            find_driver("namespace").make_network(cluster.layout, replica)
        cluster.apply_topology()
        yield cluster
    finally:
        cluster.abandon()


def relay_process(cluster):
    return int(subprocess.check_output(["ip", "netns", "pids", relay_control.relay_host(cluster.layout).unit]))


def test_tcp_retransmits_what_the_relay_drops_under_the_chosen_congestion_control(hosts):
    (one, other), payload = hosts.layout.replicas, os.urandom(10_000)
    with socket_in(one.unit) as sender, socket_in(other.unit) as listener:
        listener.bind((other.address, 0))
        listener.listen()
        began = time.monotonic()
        sender.connect(listener.getsockname())
        assert time.monotonic() - began >= ROUND_TRIP_MS / 1000
        with listener.accept()[0] as receiver:
            while hosts.relay_counters().links[one.address][other.address].lost < 3:
                sender.sendall(payload)
                assert receiver.recv(len(payload), socket.MSG_WAITALL) == payload
            for end in (sender, receiver):
                assert end.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, 16).startswith(b"reno")


def test_a_stalled_relay_is_flagged_and_a_dead_one_is_reported_and_replaced(hosts):
    (one, other), relay = hosts.layout.replicas, relay_process(hosts)
    with socket_in(one.unit, socket.SOCK_DGRAM) as sender, socket_in(other.unit, socket.SOCK_DGRAM) as receiver:
        receiver.bind((other.address, 0))
        os.kill(relay, signal.SIGSTOP)
        for _ in range(20):
            sender.sendto(b"x", receiver.getsockname())
        assert not select.select([receiver], [], [], 0.2)[0], "no packet bypasses the relay"
        os.kill(relay, signal.SIGCONT)
        receiver.recv(1)
    assert "fell behind" in hosts.relay_counters().describe_lag()
    os.kill(relay, signal.SIGKILL)
    with pytest.raises(ClusterError, match="relay does not answer"):
        hosts.relay_counters()
    hosts.apply_topology()
    with socket_in(one.unit) as probe, pytest.raises(ConnectionRefusedError):
        probe.connect((other.address, 1))


def test_an_unknown_congestion_control_is_refused_with_the_known_ones(tmp_path):
    options = ("--driver=namespace", "--topology=wan3", "--shaping=relay", "--congestion-control=no such")
    result = synod("cluster", "up", *options, f"--folder={tmp_path}")
    assert (result.exit_code, Cluster.exists(tmp_path)) == (1, False)
    assert "'no such' cannot be used: this kernel has reno" in result.output


@pytest.mark.parametrize("driver", [slow("namespace"), pytest.param("docker", marks=pytest.mark.docker)])
def test_links_stay_shaped_through_kills_partitions_and_a_new_member(tmp_path, request, driver):
    cluster = Cluster.create(
        tmp_path / "cluster",
        driver=driver,
        image=request.getfixturevalue("image") if driver == "docker" else "",
        topology=write_topology(tmp_path, ROUND_TRIP_MS),
        options=SLOW_ELECTIONS,
        base_port=0,
        **RELAYED,
    )
    try:
        cluster.up(timeout_s=180)
        survives(cluster)
        cluster.replace(3, timeout_s=180)
        if driver == "docker":
            engine("restart", cluster.layout.replica(1).unit)
            cluster.wait_ready(timeout_s=180)
        assert [link.achieved_ms >= ROUND_TRIP_MS for link in cluster.round_trips()] == [True] * 3
        one, other, _ = cluster.layout.replicas
        assert " reno " in find_driver(driver).in_network(tmp_path, cluster.layout, one, f"ss -ti dst {other.address}")
        assert "relay, congestion control: reno" in synod("cluster", "network", f"--folder={cluster.folder}").output
    finally:
        cluster.abandon()
    listing = ["docker", "ps", "--all"] if driver == "docker" else ["ip", "netns"]
    assert cluster.layout.cluster[:8] not in subprocess.check_output(listing, text=True)

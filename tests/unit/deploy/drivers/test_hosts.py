"""Tests of the hosts file, and of placement, shaping and partitions on several hosts."""

from __future__ import annotations

import contextlib
from pathlib import Path

import pytest
from click.testing import CliRunner
from hypothesis import given, settings
from hypothesis import strategies as st

from deploy import Cluster, ClusterError
from deploy.configuration.hosts import HostsError, load_hosts
from deploy.configuration.layout import PlaceLayout, ReplicaLayout
from deploy.drivers import EngineUnreachable, engine
from deploy.drivers import hosts as hosts_driver
from deploy.drivers.hosts import HostsDriver
from deploy.emulation.topology import load_topology
from synod.cli import main
from tests.unit.deploy.drivers.hosts_support import write_hosts


@pytest.fixture
def published(monkeypatch) -> dict[str, str]:
    """Replace the engines: each lists these published ports, or is unreachable if they are None."""
    ports: dict[str, str] = {}

    def docker(*arguments, engine):
        assert arguments[0] == "ps"
        if ports.get(engine, "") is None:
            raise EngineUnreachable(f"{engine} is unreachable")
        return ports.get(engine, "")

    monkeypatch.setattr(hosts_driver, "docker", docker)
    return ports


@pytest.mark.parametrize(
    ("changes", "said"),
    [
        ([], "no host runs replicas"),
        ([{"runs": ["clients"]}], "no host runs replicas"),
        ([{"runs": []}], r"hosts\[0\].runs"),
        ([{"colour": "red"}], "colour"),
        ([{}, {"docker": "h2"}], r"hosts\[1\].docker"),
        ([{"docker": "ssh://-oOption"}], "docker"),
        ([{"docker": "ssh://h:port"}], "docker"),
        ([{"address": "east"}], "not an IPv4 address"),
        ([{"address": "127.0.0.1"}], "cannot reach"),
        ([{"address": "192.88.99.1"}], "is public.*allow_public"),
        ([{"base_port": 65_400}], "base_port"),
        ([{}, {"address": "10.0.0.1"}], "more than once"),
        ([{}, {"region": "ohio"}], "all hosts or for none"),
    ],
)
def test_a_bad_hosts_file_is_rejected_by_field(tmp_path, changes, said):
    with pytest.raises(HostsError, match=f"hosts.toml: .*{said}"):
        load_hosts(write_hosts(tmp_path, *changes))


def test_a_hosts_file_may_allow_public_addresses(tmp_path):
    path = Path(write_hosts(tmp_path, {"address": "192.88.99.1"}))
    path.write_text(f"allow_public = true\n{path.read_text()}")
    assert [host.address for host in load_hosts(path)] == ["192.88.99.1"]


@settings(max_examples=40, deadline=None)
@given(st.sampled_from(["docker", "address", "name", "runs"]), st.sampled_from(["", "ssh://", "tcp://["]), st.text())
def test_any_text_in_a_hosts_file_loads_or_is_a_hosts_error(tmp_path_factory, field, prefix, text):
    with contextlib.suppress(HostsError):
        (host,) = load_hosts(write_hosts(tmp_path_factory.getbasetemp(), {field: prefix + text}))
        assert (host.name + host.docker).isprintable()


def test_a_topology_needs_a_host_in_each_region(tmp_path):
    wan3 = load_topology("wan3")
    hosts = load_hosts(write_hosts(tmp_path, {}, {"runs": ["clients"]}, {}, {}), wan3)
    assert [host.region for host in hosts] == ["ohio", "ohio", "virginia", "california"]
    with pytest.raises(HostsError, match="no host runs replicas in california"):
        load_hosts(write_hosts(tmp_path, {}, {}), wan3)


def test_replicas_are_spread_over_hosts_and_avoid_published_ports(tmp_path, published):
    published["ssh://h2"] = "10.0.0.2:7101-7102->7101-7102/tcp, 7201/tcp\n"
    file = write_hosts(tmp_path, {"region": "a"}, {"region": "b"}, {"region": "b", "runs": ["clients"]})
    Cluster.create(tmp_path / "c", hosts=file)
    layout = Cluster.open(tmp_path / "c").layout
    assert [(each.client, each.peer, each.region) for each in layout.replicas] == [
        ("10.0.0.1:7001", "10.0.0.1:7101", "a"),
        ("10.0.0.2:7003", "10.0.0.2:7103", "b"),
        ("10.0.0.1:7002", "10.0.0.1:7102", "a"),
    ]


def test_only_a_joining_replica_avoids_an_unreachable_host(tmp_path, published):
    file = write_hosts(tmp_path, {}, {}, {}, {})
    layout = Cluster.create(tmp_path / "c", hosts=file).layout
    published["ssh://h4"] = published["ssh://h1"] = None
    joining = ReplicaLayout(replica=4, client="", peer="", joining=True)
    HostsDriver().place(layout, joining, base_port=0, metrics=False)
    assert joining.client == "10.0.0.2:7002"
    with pytest.raises(ClusterError, match="ssh://h1 is unreachable"):
        Cluster.create(tmp_path / "d", hosts=file)
    assert not (tmp_path / "d").exists()


def test_a_partition_blocks_peer_ports_and_never_a_whole_host(tmp_path, published):
    layout = Cluster.create(tmp_path / "c", hosts=write_hosts(tmp_path, {}, {}, {}), replicas=4).layout
    layout.groups = [[1, 2], [3, 4]]  # replicas 1 and 4 share a host
    rules = [line.partition(" to ")[2] for line in HostsDriver().block_script(layout, layout.replica(2)).splitlines()]
    assert set(filter(None, rules)) == {
        "10.0.0.3/32 ipproto 6 dport 7101 blackhole",
        "10.0.0.3/32 ipproto 6 sport 7101 blackhole",
        "10.0.0.1/32 ipproto 6 dport 7102 blackhole",
    }


def test_links_are_shaped_at_the_addresses_that_packets_are_sent_to(tmp_path, published):
    layout = Cluster.create(tmp_path / "c", hosts=write_hosts(tmp_path, {}, {}, {})).layout
    near, far = layout.replicas[:2]
    place = PlaceLayout(region="", address=f"{layout.subnet}.254", unit="clients", engine=near.engine)
    for replica in (near, far):
        assert HostsDriver().destinations(layout, place, replica) == [replica.client_from(place).partition(":")[0]]
    assert HostsDriver().destinations(layout, near, place) == [place.address]
    assert HostsDriver().destinations(layout, far, place) == ["10.0.0.1"]


@pytest.mark.parametrize(
    ("output", "said"),
    [
        ("has exited with exit status 127: stderr=sh: 1: docker: not found", "Docker is not installed there"),
        ("has exited with exit status 255: stderr=Host key verification failed.", "Host key verification failed"),
        ("has exited with exit status 1: stderr=failed to open the raw stream", "no Docker engine runs there"),
    ],
)
def test_a_connection_failure_is_one_clear_line(tmp_path, monkeypatch, output, said):
    (tmp_path / "docker").write_text(f"#!/bin/sh\necho 'error during connect: command [ssh] {output}' >&2\nexit 1\n")
    (tmp_path / "docker").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(EngineUnreachable, match=f"^ssh://h1 is unreachable: {said}"):
        engine.docker("ps", engine="ssh://h1")


@pytest.mark.parametrize("other", [("--driver", "namespace"), ("--base-port", "9000")])
def test_options_that_a_hosts_file_replaces_are_rejected(tmp_path, other):
    arguments = ["cluster", "up", "--folder", str(tmp_path / "c"), "--hosts", str(tmp_path / "none.toml"), *other]
    done = CliRunner().invoke(main, arguments)
    assert (done.exit_code, other[0] in done.output) == (2, True)

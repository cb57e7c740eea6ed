"""Tests of link shaping by netem. They run in the emulated machine, because few test hosts have netem."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner

from bench.cli import bench
from bench.report.target_names import display_name
from bench.results import merged_latencies, percentile_ms, read_results
from deploy.emulation.topology import Topology, load_topology
from tests.faults import guest_relay, guest_tcp
from tests.faults.guest_network import LEADER, TOLERANCE
from tests.support.emulator import Disk, Emulator, MachineEnded

pytestmark = [pytest.mark.emulator, pytest.mark.timeout(3_600)]

PROJECT = Path(__file__).parents[2]
DISK_BYTES = 1 << 30
LIFETIME_S = 3_500.0
EARLY = 0.01
"""Relative shortfall allowed in a measurement, because figures are rounded."""

FAR = str(Path(__file__).with_name("guest_topology.toml"))


@pytest.fixture(autouse=True)
def _emulator() -> None:
    if (reason := Emulator.available()) is not None:
        pytest.skip(f"no emulated machine: {reason}")


def boot(directory: Path, *arguments: str, program: str = "guest_network") -> list[dict[str, Any]]:
    """Run the guest program and return its reports."""
    disk = Disk.create(directory / "disk", DISK_BYTES)
    command = [sys.executable, "-m", f"tests.faults.{program}", *arguments]
    with Emulator.boot(
        disk,
        command,
        timeout_s=LIFETIME_S,
        records=directory / "boot",
        working_directory=PROJECT,
        instruction_clock=True,
    ) as machine:
        try:
            outcome = machine.wait(timeout_s=LIFETIME_S)
        except MachineEnded as ended:
            pytest.fail(str(ended))
        lines: list[dict[str, Any]] = [msgspec.json.decode(line) for line in machine.lines()]
        assert outcome.exit_status == 0, machine.errors()
    sys.stdout.write("\n" + "\n".join(map(str, lines)) + "\n")
    return lines


def reported(lines: list[dict[str, Any]], field: str) -> Any:
    return next(line[field] for line in lines if field in line)


def commit_ms(topology: Topology, region: str, leader: str) -> float:
    """Return the network latency of a put: the round trip to the leader, plus the leader's to its nearest peer."""
    nearest_ms = min(topology.round_trip(leader, name) for name in topology.regions.names if name != leader)
    return topology.round_trip(region, leader) + nearest_ms


def assert_close(achieved_ms: float, declared_ms: float, what: object) -> None:
    """Assert that a latency is at least the declared one, and exceeds it only by the emulation's overhead."""
    assert (1 - EARLY) * declared_ms <= achieved_ms <= (1 + TOLERANCE) * declared_ms, what


def test_kernel_round_trips_match_the_topology(tmp_path: Path) -> None:
    lines = boot(tmp_path, "links", FAR)
    topology = load_topology(FAR)
    assert reported(lines, "lost") == [], "reshaping unchanged links drops no packets"
    pings = reported(lines, "pings")
    assert len(pings) == 5, "three between replicas, two from clients"
    for pair, achieved_ms in pings.items():
        declared_ms = topology.round_trip(*pair.split(".")[:2])
        assert_close(achieved_ms, declared_ms, pair)
    assert reported(lines, "left") == []


def test_the_packet_relay_shapes_a_link_as_netem_does(tmp_path: Path) -> None:
    lines = boot(tmp_path, program="guest_relay")
    netem, relay = reported(lines, "netem"), reported(lines, "relay")
    for measured in (netem, relay):
        assert_close(measured["delay_ms"], guest_relay.DELAY_MS, measured)
        assert measured["mbit_s"] == pytest.approx(guest_relay.MBIT_S, rel=TOLERANCE)
        # Both are random samples. The bounds are more than four of their standard errors.
        assert measured["loss"] == pytest.approx(guest_relay.LOSS, rel=0.3)
        assert measured["jitter_ms"] == pytest.approx(guest_relay.JITTER_MS, rel=0.3)
    assert relay["queue_packets"] == pytest.approx(netem["queue_packets"], abs=2)
    assert relay["queue_packets"] < guest_relay.BURST_PACKETS
    assert reported(lines, "left") == []


def test_netem_and_the_relay_lose_the_declared_share_of_a_tcp_stream(tmp_path: Path) -> None:
    lines = boot(tmp_path, program="guest_tcp")
    for measured in (reported(lines, "netem"), reported(lines, "relay")):
        assert measured["largest_bytes"] < 1500
        # About 200 packets are lost, so the bounds are more than four standard errors.
        assert measured["loss"] == pytest.approx(guest_tcp.LOSS, rel=0.3)
        assert measured["gaps_per_packet"] == pytest.approx(guest_tcp.LOSS, rel=0.3)
    assert reported(lines, "left") == []


def test_cluster_latencies_under_netem_match_the_topology(tmp_path: Path) -> None:
    lines = boot(tmp_path, "cluster", FAR)
    topology = load_topology(FAR)
    assert reported(lines, "shaping") == "netem"
    links = reported(lines, "links")
    assert len(links) == 3
    for link in links:
        assert_close(link["achieved_ms"], link["declared_ms"], link)
    puts = [line for line in lines if "region" in line]
    assert {put["region"] for put in puts} == set(topology.regions.names)
    for put in puts:
        assert_close(put["put_ms"], commit_ms(topology, put["region"], put["leader"]), put)
    assert reported(lines, "left") == []


def test_benchmark_latencies_under_netem_match_the_topology(tmp_path: Path) -> None:
    lines = boot(tmp_path, "benchmark", FAR)
    topology = load_topology(FAR)
    run = reported(lines, "run")
    assert run["shaping"] == "netem"
    assert run["leaders"] == [LEADER, LEADER]
    assert len(run["links"]) == 3 + 9, "between replicas, and from the clients of each region to each replica"
    for link in run["links"]:
        if link["declared_ms"]:
            assert_close(link["achieved_ms"], link["declared_ms"], link)
    assert set(run["put_ms"]) == set(topology.regions.names)
    for region, put_ms in run["put_ms"].items():
        assert_close(put_ms, commit_ms(topology, region, LEADER), region)
        assert run["slow_ms"][region] <= (1 + 2 * TOLERANCE) * commit_ms(topology, region, LEADER), region
    assert run["verdict"] == ["ok", "agree"]
    assert reported(lines, "left") == []


@pytest.mark.skipif(shutil.which("etcd") is None, reason="etcd is not installed")
def test_multipaxos_epaxos_and_etcd_share_a_report_under_netem(tmp_path: Path) -> None:
    lines = boot(tmp_path, "compare", "wan3")
    topology, directory = load_topology("wan3"), tmp_path / "boot" / "exchange" / "results"
    runs = read_results(directory).runs
    assert [run.failure for run in runs] == [None] * 3
    assert (reported(lines, "status"), reported(lines, "left")) == (0, [])
    assert CliRunner().invoke(bench, ["report", str(directory)]).exit_code == 0
    for run in runs:
        assert display_name(run.deployment) in (directory / "report.html").read_text()
        assert (run.verdict.answer, run.verdict.digests) == ("ok", "agree")
        assert run.network is not None
        assert (run.network.shaper, len(run.network.links)) == ("netem", 3 + 9)
        assert all((link.achieved_ms or 0) >= (1 - EARLY) * link.declared_ms for link in run.network.links)
        leaderless = run.deployment.protocol == "epaxos"
        assert leaderless or run.leader == LEADER
        for region in topology.regions.names:
            least_ms = commit_ms(topology, region, region if leaderless else LEADER)
            assert percentile_ms(merged_latencies(run, region=region), 50) >= (1 - EARLY) * least_ms, (run.id, region)

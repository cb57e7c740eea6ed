"""Tests of clusters and benchmarks on three hosts, each with its own network, clock, sshd and dockerd."""

from __future__ import annotations

import json
import os
import re
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
import tomli_w
from click.testing import CliRunner, Result

from bench.load.generator_pool import GeneratorPool
from bench.results import read_results
from bench.verdicts.summary import WRONG
from deploy import Cluster
from deploy.containers import etcd_image
from deploy.drivers import find_driver
from deploy.emulation import netem
from deploy.emulation.topology import load_topology
from deploy.local_cluster.claims import Claim
from replica.client import connect
from synod.cli import main
from tests.support.hosts import CLOCK_OFFSETS_S, Hosts, hosts_skip_reason, running_hosts

pytestmark = [pytest.mark.docker, pytest.mark.timeout(3600)]

SLOW_ELECTIONS = {"election_timeout_min_s": 1.0, "election_timeout_max_s": 2.0}


@pytest.fixture(scope="module")
def hosts() -> Iterator[Hosts]:
    if reason := hosts_skip_reason():
        pytest.skip(reason)
    with tempfile.TemporaryDirectory(prefix="hosts-") as directory, running_hosts(Path(directory)) as running:
        yield running


def synod(*arguments: object) -> Result:
    return CliRunner().invoke(main, list(map(str, arguments)), prog_name="synod", catch_exceptions=False)


def assert_clean(hosts: Hosts, *names: str) -> None:
    names = names or tuple(CLOCK_OFFSETS_S)
    assert {name: hosts.resources(name) for name in names} == {name: [] for name in names}


def run_suite(hosts: Hosts, image: str, directory: Path, targets: list[dict], **experiment: object) -> Result:
    """Run one experiment with three clients on a few keys, and record every operation."""
    load = {"in_flight": 3, "seconds": 5.0, "timeout_s": 30.0} | experiment.pop("load", {})
    table = {"name": "hosts", "changes": {"keys": 4}, "load": load, "history": {"fraction": 1.0}, **experiment}
    suite = directory / "suite.toml"
    suite.write_text(tomli_w.dumps({"repetitions": 1, "targets": targets, "experiments": [table]}))
    return synod("bench", "suite", suite, "--hosts", hosts.file, "--image", image, "--into", directory / "results")


@pytest.mark.skipif(shutil.which("etcd") is None, reason="etcd is not installed")
def test_a_suite_with_synod_and_etcd_and_a_leader_kill_runs_to_a_report(hosts, image, tmp_path):
    targets = [{"protocol": "multipaxos", "label": "paxos", "cluster": {"options": SLOW_ELECTIONS}}, {"target": "etcd"}]
    faults = [{"at_s": 3.0, "kind": "kill", "replica": "leader", "for_s": 5.0}]
    done = run_suite(hosts, image, tmp_path, targets, faults=faults, load={"seconds": 30.0})
    assert done.exit_code == 0, done.output
    results = read_results(tmp_path / "results")
    assert [run.deployment.target for run in results.runs].count("etcd") == 1
    assert len(results.runs) == 2
    report = (tmp_path / "results" / "report.html").read_text()
    for run in results.runs:
        assert (run.verdict.answer, run.verdict.digests, run.deployment.driver) == ("ok", "agree", "hosts")
        assert [(event.kind, event.error) for event in run.faults] == [("kill", "")]
        assert run.deployment.label in report
        assert all(sum(run.series.regions[name]) for name in CLOCK_OFFSETS_S)
        assert [clock.host for clock in run.clocks] == list(CLOCK_OFFSETS_S)
        for clock in run.clocks:
            true_ms = 1e3 * CLOCK_OFFSETS_S[clock.host]
            assert abs(clock.offset_before_ms - true_ms) <= clock.uncertainty_before_ms
            assert abs(clock.offset_after_ms - true_ms) <= clock.uncertainty_after_ms
        assert len(list((tmp_path / "results" / "logs" / run.id).glob("replica-*.log"))) == 3
    assert all(f"Host {name} " in report for name in CLOCK_OFFSETS_S)
    assert hosts.docker("ohio", "images", "--quiet", etcd_image.build_etcd_image())
    assert_clean(hosts)


def test_a_planted_stale_read_is_caught_and_the_correct_protocol_is_not_accused(hosts, image, tmp_path):
    planted = f"{Path(__file__).with_name('stale_reads.py')}:PROTOCOL"
    targets = [{"protocol": planted, "label": "planted"}, {"protocol": "mencius"}]
    done = run_suite(hosts, image, tmp_path, targets, cluster={"topology": "wan3"}, load={"seconds": 15.0})
    runs = read_results(tmp_path / "results").runs
    assert {run.deployment.label: (run.verdict.answer, run.verdict.digests) for run in runs} == {
        "planted": ("violation", "agree"),
        "mencius": ("ok", "agree"),
    }, done.output
    assert done.exit_code == WRONG
    assert_clean(hosts)


def test_losing_a_host_ends_the_suite_and_the_next_one_cleans_up(hosts, image, tmp_path, monkeypatch):
    start, claims = GeneratorPool.start, []

    def claim(*arguments):
        claims.append(Claim(*arguments))
        return claims[-1]

    def start_and_unplug(pool, load):
        window = start(pool, load)
        hosts.unplug("california")
        return window

    targets = [{"protocol": "multipaxos"}, {"protocol": "raft"}]
    try:
        with monkeypatch.context() as patch:
            patch.setattr(GeneratorPool, "start", start_and_unplug)
            patch.setattr("deploy.cluster.Claim", claim)
            done = run_suite(hosts, image, tmp_path, targets, load={"timeout_s": 5.0})
    finally:
        hosts.plug("california")
    assert done.exit_code == WRONG, done.output
    assert re.search("Stopped: host california: .*unreachable", done.output), done.output
    assert "the containers on host california were not removed" in done.output
    (run,) = read_results(tmp_path / "results").runs
    assert "replica 3 died" in run.failure.reason
    assert (tmp_path / "results" / "report.html").exists()
    assert_clean(hosts, "ohio", "virginia")
    assert hosts.resources("california")
    os.close(claims[-1]._descriptor)  # as when the first benchmark's process exits
    again = synod("bench", "run", "--seconds", "0.2", "--no-ceilings", "--no-report", "--into", tmp_path / "next")
    assert_clean(hosts)
    assert "california" not in again.output


def test_a_cluster_on_hosts_takes_every_command(hosts, image, tmp_path):
    folder = ("--folder", tmp_path / "cluster")
    options = [word for name, value in SLOW_ELECTIONS.items() for word in ("--option", f"{name}={value}")]
    qdiscs = hosts.run("ohio", "tc", "qdisc", "show", "dev", "eth0")
    done = synod("cluster", "up", *folder, "--hosts", hosts.file, "--image", image, "--timeout", "600", *options)
    assert done.exit_code == 0, done.output
    try:
        cluster = Cluster.open(folder[1])
        assert cluster.endpoints == [f"{place.address}:7001" for place in hosts.places.values()]
        count_packets_by_destination(cluster)
        with connect(",".join(cluster.endpoints), timeout_s=300.0) as store:
            for command in (("partition", "1", "2,3"), ("heal",), ("pause", 2), ("resume", 2), ("kill", 3)):
                done = synod("cluster", *command, *folder)
                assert done.exit_code == 0, done.output
                store.put(command[0], "done")
                if command[0] == "partition":
                    peers = [cluster.layout.replica(1).peer, cluster.layout.replica(3).peer, cluster.endpoints[0]]
                    reached = cluster.connect_times(cluster.layout.replica(2), peers)
                    assert [bool(reached[each]) for each in peers] == [False, True, True]
            assert re.search(r"^3 .* down", synod("cluster", "status", *folder).output, re.MULTILINE)
            assert "listening" in synod("cluster", "logs", 3, "--lines", 500, *folder).output
            assert synod("member", "replace", 3, "--timeout", "600", *folder).exit_code == 0
            assert Cluster.open(folder[1]).layout.replica(4).region == "california"
            assert len(list(store.range(prefix=""))) == 5
        assert all(packets_by_class(cluster)), "traffic to each peer passes through its own class"
        assert hosts.run("ohio", "tc", "qdisc", "show", "dev", "eth0") == qdiscs, "the host's traffic is not shaped"
        assert synod("cluster", "down", *folder).exit_code == 0
        assert "listening" in (folder[1] / "replica-4" / "log").read_text()
    finally:
        assert synod("cluster", "down", "--wipe", *folder).exit_code == 0
    assert_clean(hosts)


def count_packets_by_destination(cluster: Cluster) -> None:
    """Shape replica 1's links as for netem, but with plain queues, which every kernel has."""
    driver, layout = find_driver("hosts"), cluster.layout
    first, *others = layout.replicas
    link = load_topology("wan3").link_between("ohio", "virginia")
    links = {address: link for other in others for address in driver.destinations(layout, first, other)}
    driver.in_network(cluster.folder, layout, first, re.sub(r"netem .*", "pfifo", netem.shape_script("eth0", links)))


def packets_by_class(cluster: Cluster) -> list[int]:
    script = "tc -s qdisc show dev eth0"
    shown = find_driver("hosts").in_network(cluster.folder, cluster.layout, cluster.layout.replica(1), script)
    counts = [int(count) for count in re.findall(r"qdisc pfifo .*\n Sent \d+ bytes (\d+) pkt", shown)]
    assert len(counts) == 2, shown
    return counts


def test_unusable_hosts_are_reported_before_anything_starts(hosts, image, tmp_path):
    def refusal(**changes):
        file = hosts.write(tmp_path / "hosts.toml", **changes)
        done = synod("bench", "run", "--hosts", file, "--image", image, "--into", tmp_path / "results")
        assert (done.exit_code, (tmp_path / "results").exists()) == (1, False), done.output
        return done.output

    subnet = hosts.places["ohio"].address.rpartition(".")[0]
    said = refusal(ohio={"docker": f"{hosts.endpoint('ohio')}:2222"}, virginia={"docker": f"unix://{tmp_path}/none"})
    assert re.search("host ohio: .*Connection refused.*host virginia: .*no Docker engine runs there", said), said
    assert f"host ohio cannot listen on {subnet}.99" in refusal(ohio={"address": f"{subnet}.99"})
    firewall = ("ip", "route", "add", "prohibit", hosts.places["virginia"].address)
    hosts.run("ohio", *firewall)
    try:
        assert "host ohio cannot reach host virginia" in refusal()
    finally:
        hosts.run("ohio", *firewall[:2], "del", *firewall[3:])
    assert_clean(hosts)


def test_the_advisor_measures_the_round_trips_between_hosts(hosts, image, tmp_path):
    done = synod("advise", "--for", "kv", "--hosts", hosts.file, "--image", image, "--place", "--into", tmp_path)
    assert done.exit_code == 0, done.output
    command = json.loads((tmp_path / "advice.json").read_text())["procedures"][0]["commands"][0].split()
    topology = load_topology(command[command.index("--topology") + 1])
    assert sorted(topology.regions.replicas) == sorted(CLOCK_OFFSETS_S)
    assert len(topology.round_trip_ms) == 3
    assert min(topology.round_trip_ms.values()) > 0
    assert_clean(hosts)

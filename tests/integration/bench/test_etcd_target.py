"""Tests of etcd as a target: the same drivers, faults and membership changes as Synod."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner

from bench.cli import bench
from bench.results import read_results
from deploy import Cluster
from deploy.administration import etcd
from deploy.drivers.docker import LABEL
from tests.support.containers import engine, namespaces_skip_reason

pytestmark = pytest.mark.skipif(shutil.which("etcd") is None, reason="etcd is not installed")

FAULTS = ("2s pause follower for 1s", "4s partition 1 for 3s", "12s kill leader for 2s")


def run(directory: Path, *arguments: str):
    brief = ("--in-flight", "3", "--no-ceilings", "--into", str(directory))
    done = CliRunner().invoke(bench, ["run", *brief, *arguments], catch_exceptions=False)
    assert done.exit_code == 0, done.output
    return read_results(directory)


def with_faults(*faults: str) -> list[str]:
    return [word for fault in faults for word in ("--fault", fault)]


def assert_survived(result, faults: int) -> None:
    assert result.failure is None, result.failure
    assert [(event.error, event.until_s is not None) for event in result.faults] == [("", True)] * faults
    assert (result.verdict.answer, result.verdict.digests) == ("ok", "agree"), result.verdict


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_etcd_in_namespaces_survives_a_pause_a_partition_and_a_leader_kill(tmp_path):
    if reason := namespaces_skip_reason():
        pytest.skip(reason)
    options = ("--target", "etcd", "--driver", "namespace", "--seconds", "20", "--no-report")
    (result,) = run(tmp_path, *options, *with_faults(*FAULTS)).runs
    assert_survived(result, len(FAULTS))
    assert result.deployment.placed
    assert {each.name for each in result.resources} >= {"replica 1", "replica 2", "replica 3"}


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_a_partition_deposes_etcds_leader_and_a_heal_reaches_a_member_that_was_down(tmp_path):
    if reason := namespaces_skip_reason():
        pytest.skip(reason)
    cluster = Cluster.create(tmp_path / "c", system="etcd", protocol="raft", driver="namespace")
    try:
        cluster.up()
        leader = cluster.leader()
        others = [each.replica for each in cluster.layout.replicas if each.replica != leader]
        cluster.partition([[leader], others])
        while cluster.leader() not in others:
            cluster.wait_ready(others)
        cluster.kill(leader)
        cluster.heal()
        cluster.start(leader)
    finally:
        cluster.down(timeout_s=0.0)


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_members_of_etcd_are_replaced_added_and_removed(tmp_path):
    cluster = Cluster.create(tmp_path / "c", system="etcd", protocol="raft", base_port=0)
    try:
        cluster.up()
        assert cluster.replace(cluster.leader()) == 4
        assert cluster.add() == 5
        cluster.kill(4)
        assert cluster.replace(4) == 6
        cluster.remove_member(5)
        members = etcd.call(cluster.endpoints[0], "cluster/member/list")["members"]
        assert {each["name"] for each in members} == {f"replica-{each.replica}" for each in cluster.layout.replicas}
        assert (len(members), any(each.get("isLearner") for each in members)) == (3, False)
    finally:
        cluster.down(timeout_s=0.0)


@pytest.mark.docker
@pytest.mark.timeout(1800)
def test_multipaxos_epaxos_and_etcd_in_containers_share_a_report(image, tmp_path):
    targets = ("--protocol", "multipaxos,epaxos", "--target", "etcd")
    where = ("--driver", "docker", "--image", image, "--topology", "wan3", "--shaping", "none")
    found = run(tmp_path, *targets, *where, "--seconds", "3")
    assert [each.deployment.protocol for each in found.runs if each.deployment.target == "etcd"] == ["raft"]
    assert len(found.runs) == 3
    for result in found.runs:
        assert_survived(result, 0)
        assert (result.deployment.driver, result.deployment.placed, result.network.shaper) == ("docker", True, "none")
        assert len(result.network.links) == 3 + 9
        assert set(result.series.regions) == {"ohio", "virginia", "california"}
        assert result.deployment.label in (tmp_path / "report.html").read_text()


@pytest.mark.docker
@pytest.mark.timeout(1800)
def test_etcd_in_containers_survives_faults_and_leaves_nothing(image, tmp_path):
    options = ("--target", "etcd", "--driver", "docker", "--image", image, "--seconds", "40", "--no-report")
    (result,) = run(tmp_path, *options, "--keep-data", *with_faults(*FAULTS)).runs
    assert_survived(result, len(FAULTS))
    (layout,) = tmp_path.glob(".data-*/*/cluster/cluster.json")
    ours = ("--filter", f"label={LABEL}={Cluster.open(layout.parent).layout.cluster}", "--quiet")
    assert engine("ps", "--all", *ours) + engine("network", "ls", *ours) + engine("volume", "ls", *ours) == ""

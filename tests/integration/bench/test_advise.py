"""`synod advise` on real clusters: it measures their links, and the commands that it prints work."""

import json
import shlex

import pytest
from click.testing import CliRunner

import synod
from deploy import Cluster
from deploy.administration.members import Members
from synod.cli import main

pytestmark = pytest.mark.timeout(900)


@pytest.fixture
def shell(tmp_path, monkeypatch):
    monkeypatch.delenv("SYNOD_CLUSTER", raising=False)
    monkeypatch.setattr("bench.advisor.report.draw", lambda _summary: b"")
    monkeypatch.chdir(tmp_path)

    def run(line):
        result = CliRunner().invoke(main, shlex.split(line)[1:], catch_exceptions=False)
        assert result.exit_code == 0, result.output
        return result.stdout

    yield run
    for directory in filter(Cluster.exists, tmp_path.glob("data/*")):
        Cluster.open(directory).down()


def advise(shell, arguments):
    return json.loads(shell(f"synod advise --for metadata --json {arguments}"))


@pytest.mark.heavy
def test_the_printed_commands_start_switch_and_restore_a_cluster(shell, tmp_path):
    (start,) = advise(shell, "--topology wan3")["procedures"][0]["commands"]
    shell(f"{start} --base-port 0")
    endpoints = Cluster.open(tmp_path / "data/cluster").endpoints
    with synod.connect(",".join(endpoints), timeout_s=60) as store:
        store.put("key", b"value")

    live = f"--endpoints {','.join(endpoints)}"
    advice = advise(shell, f"{live} --protocol raft")
    assert advice["scenario"]["topology"]["round_trip_ms"]["california.virginia"] >= 59
    shell(*advice["procedures"][1]["commands"])
    status = Members(endpoints).current()
    assert (status.protocol, status.options["leader_region"]) == ("raft", advice["recommended"]["leader"])

    for line in advise(shell, f"{live} --protocol craq")["procedures"][1]["commands"]:
        shell(line)
    restored = Cluster.open(tmp_path / "data/restored").endpoints
    status = Members(restored).current()
    assert (status.protocol, status.members[2].region) == ("craq", "california")
    with synod.connect(",".join(restored), timeout_s=60) as store:
        assert store.get("key").value == b"value"


@pytest.mark.slow
def test_the_printed_commands_move_a_cluster_to_its_clients(shell, tmp_path):
    shell("synod cluster up --topology wan5 --base-port 0")
    with synod.connect(f"@{tmp_path}/data/cluster/endpoints", timeout_s=60) as store:
        advice = advise(shell, "--folder data/cluster --place --replicas 3 --clients ireland --protocol multipaxos")
        commands = advice["procedures"][1]["commands"]
        for line in commands:
            shell(line)
            store.add("steps", 1)
        assert store.add("steps", 0).value == len(commands)
    status = Members(Cluster.open(tmp_path / "data/cluster").endpoints).current()
    assert sorted(member.region for member in status.members) == sorted(advice["recommended"]["placement"])
    assert status.options["leader_region"] == "ireland"


@pytest.mark.slow
def test_a_cluster_without_regions_gets_a_leader_transfer(shell, tmp_path):
    shell("synod cluster up --base-port 0")
    for line in advise(shell, "--folder data/cluster --protocol raft --leader replica-2")["procedures"][1]["commands"]:
        shell(line)
    assert Cluster.open(tmp_path / "data/cluster").leader() == 2


@pytest.mark.slow
def test_measuring_includes_a_client_region_and_the_loss_of_a_region(shell):
    arguments = "--topology offices --clients london --workload serving --measure --top 1 --repetitions 2"
    measured = advise(shell, f"{arguments} --driver process")["recommended"]["measured"]
    assert measured["latencies"]["regions_ms"]["london"] >= 15
    assert measured["loss"]["region"] == "frankfurt"
    assert measured["loss"]["mean_ms"] >= 76

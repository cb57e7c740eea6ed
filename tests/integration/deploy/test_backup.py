"""Tests of backup under load, restore, and inspection of a data directory."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from deploy import Cluster, ClusterError
from deploy.commands.restore import restore_cluster
from replica.client import Put, connect
from tests.integration.deploy.backup_support import synod
from tests.support.load import IncrementClient
from tests.support.trainings import wait_until

pytestmark = pytest.mark.heavy

TWO_LOOKS = ("--json", "--count", "2", "--interval", "0.5")


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    found = Cluster.create(tmp_path / "cluster", replicas=3, base_port=0)
    try:
        found.up()
        yield found
    finally:
        found.down(timeout_s=5.0)


def top_shows_load(endpoints: str) -> bool:
    rows = json.loads(synod("top", "--endpoints", endpoints, *TWO_LOOKS).splitlines()[1])
    return (
        [row["replica"] for row in rows] == [1, 2, 3]
        and any(row["writes_per_s"] for row in rows)
        and sum(row["role"] == "leader" for row in rows) == 1
    )


@pytest.mark.timeout(300)
def test_a_backup_under_load_is_restored_with_the_same_keys_and_revisions(cluster: Cluster, tmp_path: Path) -> None:
    endpoints = ",".join(cluster.endpoints)
    with connect(endpoints, timeout_s=60) as store:
        puts = [Put(b"runs/%05d" % number, b"value %d" % number * 3) for number in range(1500)]
        for first in range(0, len(puts), 50):
            store.transaction((), puts[first : first + 50])
    with IncrementClient(cluster, "load", in_flight=8) as client:
        client.wait_acknowledged(100)
        with connect(endpoints) as store:
            store.put("runs/00007", "again")
            lease = store.lease(600)
            store.put("held", "by a lease", lease=lease.id)
            taken = synod("backup", str(tmp_path / "backup"), "--endpoints", endpoints, "--json")
            store.delete("runs/00009")
            wait_until(lambda: top_shows_load(endpoints), "`synod top` shows writes and one leader")
        client.wait_acknowledged(client.acknowledged + 100)
        client.finish()
    assert synod("backup", str(tmp_path / "backup"), "--verify", "--json") == taken

    elsewhere = restore_cluster(
        tmp_path / "backup", tmp_path / "elsewhere", protocol="raft", base_port=0, revision_gap=1000
    )
    assert elsewhere.layout.cluster != cluster.layout.cluster
    try:
        elsewhere.up()
        there = ",".join(elsewhere.endpoints)
        with connect(there) as store:
            item = store.get("runs/00007")
            assert item is not None
            assert (item.value, item.version) == (b"again", 2)
            assert store.get("runs/00009") is not None, "the backup is as of its revision"
            assert [each.ttl_ms for each in store.leases()] == [600_000]
        again = synod("backup", str(tmp_path / "again"), "--endpoints", there, "--json")
        assert (again["revision"], again["keys"], again["digest"]) == (
            taken["revision"] + 1000,
            taken["keys"],
            taken["digest"],
        )
        with connect(there) as store:
            assert store.put("runs/00009", "goes on").revision == taken["revision"] + 1001
        wait_until(lambda: elsewhere.status()[0].revision == taken["revision"] + 1001, "replica 1 applies the put")
        assert synod("inspect", str(elsewhere.folder / "replica-1" / "data"), status=2).startswith("Error")
    finally:
        elsewhere.down()
    found = synod("inspect", str(elsewhere.folder / "replica-1" / "data"), "--json")
    assert found["problems"] == []
    assert found["state"]["revision"] == taken["revision"] + 1001
    assert (found["log"]["protocol"], found["log"]["members"]) == ("raft", [1, 2, 3])


@pytest.mark.timeout(120)
def test_restore_rejects_a_non_empty_directory_and_a_damaged_backup(tmp_path: Path) -> None:
    (tmp_path / "full").mkdir()
    (tmp_path / "full" / "kept").write_text("mine")
    (tmp_path / "bad").write_bytes(b"SYNODBAK and then nothing of the kind")
    with pytest.raises(ClusterError, match="is not empty"):
        restore_cluster(tmp_path / "bad", tmp_path / "full", base_port=0)
    assert (tmp_path / "full" / "kept").read_text() == "mine"
    with pytest.raises(ClusterError, match="is damaged"):
        restore_cluster(tmp_path / "bad", tmp_path / "new", base_port=0)
    assert not (tmp_path / "new").exists()


@pytest.mark.timeout(120)
def test_inspect_reports_damage_per_component_and_changes_nothing(tmp_path: Path) -> None:
    found = Cluster.create(tmp_path / "cluster", replicas=1, base_port=0)
    found.up()
    with connect(found.endpoints[0]) as store:
        for number in range(200):
            store.put(f"k{number}", "v" * 200)
    found.down()
    data = found.folder / "replica-1" / "data"
    files = sorted(path for path in data.rglob("*") if path.is_file())
    before = {path: (path.stat().st_mtime_ns, path.read_bytes()) for path in files}
    assert synod("inspect", str(data), "--json")["state"]["revision"] == 201
    assert sorted(path for path in data.rglob("*") if path.is_file()) == files
    assert {path: (path.stat().st_mtime_ns, path.read_bytes()) for path in files} == before
    log = data / "log" / "data.mdb"
    log.write_bytes(log.read_bytes().replace(b"v" * 200, b"v" * 199 + b"w"))
    told = synod("inspect", str(data), "--json", status=1)
    assert len(told["problems"]) == 1
    assert told["problems"][0].startswith("log: ")
    assert told["state"]["revision"] == 201


def test_inspect_reports_the_revision_of_a_restored_store_before_its_first_write(tmp_path: Path) -> None:
    original, restored, backup = f"file:{tmp_path}/original", f"file:{tmp_path}/restored", str(tmp_path / "backup")
    with connect(original) as store:
        revision = store.put("key", "value").revision
    synod("backup", backup, "--endpoints", original)
    synod("restore", backup, "--endpoints", restored, "--revision-gap", "1000")
    with connect(restored) as store:
        assert store.get("key").value == b"value"
    state = synod("inspect", str(tmp_path / "restored"), "--json")["state"]
    assert (state["revision"], state["compacted"]) == (revision + 1000, revision + 1000)

"""Tests of adding, replacing and removing members while others are down, on real processes."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from deploy import Cluster, ClusterError
from deploy.administration import admin
from deploy.health import serving
from replica.client import connect
from synod.cli import main
from tests.support.clusters import wait_for_all, wait_for_leader
from tests.support.marks import slow


class Clusters:
    """Creates clusters in a directory; the last is taken down at the end."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def up(self, replicas: int = 3, **settings: Any) -> Cluster:
        cluster = Cluster.create(self.folder, replicas=replicas, base_port=0, **settings)
        cluster.up()
        return cluster


@pytest.fixture
def clusters(tmp_path: Path) -> Iterator[Clusters]:
    found = Clusters(tmp_path / "cluster")
    yield found
    if Cluster.exists(found.folder):
        Cluster.open(found.folder).down(timeout_s=5.0)


def synod(*arguments: str) -> Result:
    return CliRunner().invoke(main, arguments, prog_name="synod")


def write(cluster: Cluster, value: str) -> None:
    with connect(",".join(cluster.endpoints), timeout_s=60.0) as store:
        store.put("key", value)


def read(cluster: Cluster) -> str:
    with connect(",".join(cluster.endpoints), timeout_s=60.0) as store:
        item = store.get("key")
        assert item is not None
        return item.value.decode()


@pytest.mark.heavy
@pytest.mark.timeout(240)
@pytest.mark.parametrize(("replicas", "down"), [(3, [3]), slow(5, [4, 5])])
def test_a_live_member_is_replaced_with_the_maximum_number_of_replicas_down(
    clusters: Clusters, replicas: int, down: list[int]
) -> None:
    cluster = clusters.up(replicas)
    write(cluster, "before")
    for replica in down:
        cluster.kill(replica)
    new = replicas + 1
    assert cluster.replace(2) == new
    write(cluster, "after")
    # A replica that was down during the first change rejoins the new members.
    for replica in down:
        cluster.start(replica)
    cluster.stop(1)
    assert read(cluster) == "after"
    assert {status.replica for status in cluster.status()} == {*range(1, new + 1)} - {2}


@pytest.mark.timeout(240)
def test_a_change_that_would_lose_the_election_quorum_is_rejected(clusters: Clusters) -> None:
    cluster = clusters.up(protocol="fpaxos", options={"q1": 3, "q2": 1})
    leader = wait_for_leader(cluster)
    down, live = (replica for replica in (1, 2, 3) if replica != leader)
    cluster.kill(down)
    with pytest.raises(ClusterError, match=f"bring replica {down} up first.*nothing was changed"):
        cluster.replace(live, timeout_s=20.0)
    write(cluster, "still")
    cluster.replace(down)
    write(cluster, "again")


@pytest.mark.timeout(240)
@pytest.mark.heavy
def test_explicit_quorum_sizes_follow_the_membership_and_can_be_set(clusters: Clusters) -> None:
    cluster = clusters.up(protocol="fpaxos", options={"q1": 2, "q2": 2})
    write(cluster, "of three")
    assert cluster.replace(1) == 4
    assert cluster.layout.options == {"q1": 2, "q2": 2}
    assert cluster.add() == 5
    assert cluster.layout.options == {"q1": 3, "q2": 2}
    with pytest.raises(ClusterError, match=r"need not intersect.*nothing was changed"):
        cluster.add(options={"q1": 2, "q2": 2})
    assert cluster.add(options={"q1": 5, "q2": 1}) == 7
    assert cluster.layout.options == {"q1": 5, "q2": 1}
    write(cluster, "of five")
    # Configuration files and data directories from any epoch can be started.
    cluster.down()
    cluster.up()
    assert read(cluster) == "of five"


@pytest.mark.heavy
@pytest.mark.timeout(240)
def test_a_member_is_removed_with_another_down_and_the_exit_status_says_so(clusters: Clusters) -> None:
    cluster = clusters.up(5)
    cluster.kill(5)
    done = synod("member", "remove", "4", "--folder", str(clusters.folder))
    assert done.exit_code == 0, done.output
    assert "replica 4 is no longer a member; there are 4" in done.output
    assert f"endpoints: {','.join(Cluster.open(clusters.folder).endpoints)}" in done.output
    refused = synod("member", "remove", "3", "--folder", str(clusters.folder))
    assert refused.exit_code == 0, refused.output
    refused = synod("member", "remove", "2", "--folder", str(clusters.folder))
    assert refused.exit_code == 1
    assert "bring replica 5 up first" in refused.output
    assert "replica 2 is still a member" in refused.output


@pytest.mark.heavy
@pytest.mark.timeout(240)
def test_a_member_is_removed_through_its_own_address(clusters: Clusters, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = clusters.up()
    *remaining, leaving = cluster.endpoints
    replace_member = admin.replace_member

    def remove_and_stop(address, request, **options):  # the replica stops by itself, but a moment later
        reply = replace_member(address, request, **options)
        cluster.stop(3)
        return reply

    monkeypatch.setattr(admin, "replace_member", remove_and_stop)
    done = synod("member", "remove", "3", "--endpoints", leaving)
    assert done.exit_code == 0, done.output
    assert done.output == f"replica 3 is no longer a member; there are 2\nendpoints: {','.join(remaining)}\n"


@pytest.mark.heavy
@pytest.mark.timeout(240)
def test_a_replica_that_starts_while_the_partition_ends_is_healed_with_the_others(clusters: Clusters) -> None:
    cluster = clusters.up(node={"enable_fault_injection": True})
    cluster.partition([[1], [2, 3]])
    cluster.kill(1)
    starting = Cluster.open(clusters.folder)  # as another command has read it: with the partition
    starting._supervisor.start(starting.layout.replica(1))
    healed = synod("cluster", "heal", "--folder", str(clusters.folder))
    assert healed.exit_code == 0, healed.output
    starting._network.apply_partition([1])
    starting._directory.save()
    cluster = Cluster.open(clusters.folder)
    assert cluster.layout.groups == []
    cluster.wait_ready()
    assert all(link.achieved_ms is not None for link in cluster.round_trips())


@pytest.mark.timeout(300)
@pytest.mark.heavy
def test_a_client_that_was_idle_finds_members_that_have_all_been_replaced(clusters: Clusters) -> None:
    cluster = clusters.up()
    first = ",".join(cluster.endpoints)
    late = connect(f"@{clusters.folder / 'endpoints'}", timeout_s=60.0)  # has asked for nothing yet
    with late, connect(first, timeout_s=60.0) as idle, connect(first, timeout_s=60.0) as reader:
        idle.put("key", "before")
        reader.get("key", consistency="stale")  # attaches it to a replica
        watch = reader.watch("key")
        watch.begin()
        for founder in (1, 2, 3):
            cluster.replace(founder)
        assert not set(first.split(",")) & set(cluster.endpoints)
        idle.put("key", "after")
        seen = [event.value for event in watch.next(timeout_s=60.0).events]
        if seen == [b"before"]:  # the replica had not applied that write when the watch started
            seen = [event.value for event in watch.next(timeout_s=60.0).events]
        assert seen == [b"after"]
        for store in (reader, late):
            item = store.get("key")
            assert item is not None
            assert item.value == b"after"


@pytest.mark.timeout(240)
@pytest.mark.parametrize("joining", [False, True])
@pytest.mark.replica_failure("data directory was lost or wiped")
@pytest.mark.heavy
def test_a_replica_whose_data_was_deleted_says_so_in_a_line_and_never_serves(clusters: Clusters, joining: bool) -> None:
    cluster = clusters.up()
    write(cluster, "value")
    entry = cluster.layout.replica(3)
    cluster.restart(3)  # its first start is not its last
    cluster.kill(3)
    shutil.rmtree(clusters.folder / "replica-3" / "data")
    entry.formatted, entry.joining = False, joining  # as if an operator passed --bootstrap or --join again
    cluster._supervisor.start(entry)
    with pytest.raises(ClusterError, match=r"data directory was lost or wiped.*`synod member replace 3`"):
        cluster.wait_ready([3])
    assert not any("two processes" in line for peer in (1, 2) for line in cluster.log_tail(peer, 1000))
    assert cluster.replace(3) == 4
    assert read(cluster) == "value"


@pytest.mark.heavy
def test_a_replica_that_waits_for_others_does_not_say_that_it_serves(clusters: Clusters) -> None:
    cluster = Cluster.create(clusters.folder, replicas=3, base_port=0)
    cluster.start(1, wait=False)
    entry = cluster.layout.replica(1)
    cluster._supervisor.wait_responding(entry, 60.0)
    assert not serving(entry.client)


@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("protocol", "snapshot"), [("multipaxos", True), ("raft", False), slow("fpaxos", True), slow("bodega", True)]
)
@pytest.mark.replica_failure("belongs to cluster")
@pytest.mark.heavy
def test_survivors_of_quorum_loss_form_a_new_cluster(clusters: Clusters, protocol: str, snapshot: bool) -> None:
    options = {"q1": 4, "q2": 2} if protocol == "fpaxos" else {}
    cluster = clusters.up(5, protocol=protocol, options=options)
    write(cluster, "before")
    if snapshot:
        for endpoint in cluster.endpoints:
            admin.take_snapshot(endpoint)
    write(cluster, "value")
    frontier = max(status.applied for status in cluster.status())
    for endpoint in cluster.endpoints:
        admin.digest(endpoint, frontier)
    old = cluster.layout.cluster
    for replica in (1, 2, 3):
        cluster.kill(replica)
    asked = synod("cluster", "recover", "4,5", "--folder", str(clusters.folder))
    assert asked.exit_code == 1
    assert "Writes that none of the survivors has on its disk are lost" in asked.output
    assert Cluster.open(clusters.folder).layout.cluster == old
    done = synod("cluster", "recover", "4,5", "--folder", str(clusters.folder), "--accept-loss")
    assert done.exit_code == 0, done.output

    lost, cluster = cluster, Cluster.open(clusters.folder)
    assert cluster.layout.cluster != old
    assert read(cluster) == "value"
    write(cluster, "after")
    assert cluster.add() == 6  # it receives the survivors' state
    # The replicas presumed lost may form a majority, but are rejected as another cluster.
    for replica in (1, 2, 3):
        lost._supervisor.start(lost.layout.replica(replica))
    cluster._directory.save()
    with pytest.raises(ClusterError, match=f"belongs to cluster '{cluster.layout.cluster}', not '{old}'"):
        lost.wait_ready([1, 2, 3])
    for replica in (1, 2, 3):
        lost._supervisor.stop(lost.layout.replica(replica), 5.0)
    assert read(cluster) == "after"
    assert {status.replica for status in cluster.wait_ready()} == {4, 5, 6}


@pytest.mark.heavy
@pytest.mark.timeout(300)
def test_a_replica_that_was_down_while_all_others_were_replaced_finds_them(clusters: Clusters) -> None:
    cluster = clusters.up()
    write(cluster, "before")
    cluster.kill(3)
    assert cluster.replace(1) == 4
    assert cluster.replace(2) == 5
    write(cluster, "after")
    cluster.start(3)
    cluster.stop(4)
    assert read(cluster) == "after"


@pytest.mark.heavy
@pytest.mark.timeout(240)
def test_a_change_follows_a_new_leader(clusters: Clusters, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = clusters.up()
    replace_member, deposed = admin.replace_member, []

    def depose_first(address, request, **options):
        if not deposed:
            deposed.append(admin.status(address).replica)
            with suppress(admin.AdminError):  # an unplanned election will do too
                admin.transfer_leadership(address, 0)
            wait_for_leader(cluster)
        return replace_member(address, request, **options)

    monkeypatch.setattr(admin, "replace_member", depose_first)
    assert cluster.add() == 4
    assert deposed
    wait_for_all(cluster, lambda status: status.epoch == 2, "the epoch with four members")

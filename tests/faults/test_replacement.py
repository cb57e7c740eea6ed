"""Recovery under load: catch-up by state transfer, and replacement of a replica that lost its disk."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.load.increments import Audit, Outcome, audit
from deploy import Cluster, ClusterError
from deploy.administration import admin
from replica.client import connect_async
from tests.faults.kill_support import digests_at_one_position
from tests.support.load import IncrementClient


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    # Retain little log, so that a lagging replica needs a snapshot.
    found = Cluster.create(tmp_path / "cluster", replicas=3, base_port=0, options={"tail_slots": 16})
    try:
        found.up()
        yield found
    finally:
        found.down(timeout_s=5.0)


def follower(cluster: Cluster) -> int:
    """Return a replica that is not the leader."""
    leader = cluster.leader()
    return next(replica.replica for replica in cluster.layout.replicas if replica.replica != leader)


def verify(cluster: Cluster, outcome: Outcome) -> None:
    async def read_back() -> Audit:
        async with connect_async(",".join(cluster.endpoints)) as store:
            return await audit(store, [outcome])

    found = asyncio.run(read_back())
    assert found.clean, found
    assert len(set(digests_at_one_position(cluster))) == 1


@pytest.mark.timeout(300)
@pytest.mark.heavy
def test_a_replica_that_was_down_during_log_truncation_catches_up_by_snapshot(cluster: Cluster) -> None:
    late = follower(cluster)
    with IncrementClient(cluster, "load", in_flight=32) as client:
        client.wait_acknowledged(200)
        cluster.kill(late)
        missed = max(status.applied for status in cluster.status())
        client.wait_acknowledged(client.acknowledged + 4_000)
        for replica in cluster.layout.replicas:
            if replica.replica != late:
                reply = admin.take_snapshot(replica.client)
                assert reply.log_first > missed + 1, "the log still reaches back to what the replica missed"
        client.wait_acknowledged(client.acknowledged + 200)
        cluster.start(late)
        frontier = max(status.applied for status in cluster.status())
        admin.digest(cluster.layout.replica(late).client, frontier)  # it has caught up that far
        (status,) = [status for status in cluster.status() if status.replica == late]
        assert status.snapshot_frontier > missed
        outcome = client.finish()
    verify(cluster, outcome)


@pytest.mark.timeout(300)
@pytest.mark.replica_failure("is not mounted|is on record here with disk")
@pytest.mark.heavy
def test_a_wiped_disk_is_refused_under_its_old_id_and_replaced_with_one_call(cluster: Cluster) -> None:
    victim = follower(cluster)
    layout = cluster.layout.replica(victim)
    with IncrementClient(cluster, "load", in_flight=32) as client:
        client.wait_acknowledged(200)
        cluster.kill(victim)
        shutil.rmtree(cluster.folder.resolve() / f"replica-{victim}" / "data")

        with pytest.raises(ClusterError, match=r"does not exist\. If its volume is not mounted"):
            cluster.start(victim)

        layout.formatted = False  # reformatting under the old id is rejected too
        with pytest.raises(ClusterError, match="is on record here with disk"):
            cluster.start(victim)

        client.wait_acknowledged(client.acknowledged + 200)
        added = cluster.replace(victim)
        assert added == 4
        client.wait_acknowledged(client.acknowledged + 200)
        outcome = client.finish()
    assert sorted(replica.replica for replica in cluster.layout.replicas) == sorted({1, 2, 3, 4} - {victim})
    verify(cluster, outcome)

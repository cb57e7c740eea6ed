"""The helpers that `test_drivers` shares with other tests."""

from __future__ import annotations

import time

import pytest
from click.testing import CliRunner, Result

from deploy import Cluster, ClusterError
from deploy.administration import admin
from replica.client import connect
from synod.cli import main
from tests.support.clusters import wait_for_leader

SLOW_ELECTIONS: dict[str, int | float | str | bool] = {"election_timeout_min_s": 1.0, "election_timeout_max_s": 2.0}
CONVERGE_S = 60.0


def synod(*arguments: str) -> Result:
    return CliRunner().invoke(main, arguments, prog_name="synod")


def digests(cluster: Cluster) -> set[str]:
    """Return the state digests of all replicas once they have applied the same position."""
    deadline = time.monotonic() + CONVERGE_S
    while True:
        frontier = max(status.applied for status in cluster.status())
        found = [admin.digest(replica.client, frontier) for replica in cluster.layout.replicas]
        if len({reply.applied for reply in found}) == 1:
            return {reply.digest for reply in found}
        assert time.monotonic() < deadline, "the replicas did not converge"


def survives(cluster: Cluster) -> None:
    """Write through a leader kill, a restart and a partition, then check that all replicas agree."""
    with connect(",".join(cluster.endpoints), timeout_s=60.0) as store:
        store.put("before", "1")
        killed = wait_for_leader(cluster)
        cluster.kill(killed)
        with pytest.raises(ClusterError, match="not running"):
            cluster.kill(killed)
        store.put("without one", "2")
        cluster.start(killed)
        leader = wait_for_leader(cluster)
        cluster.partition([[leader], [each.replica for each in cluster.layout.replicas if each.replica != leader]])
        store.put("across a cut", "3")
        cluster.heal()
        cluster.wait_ready()
        cluster.pause(killed)
        cluster.resume(killed)
        store.put("after", "4")
        assert len(digests(cluster)) == 1
        assert [item.key for item in store.range(prefix="")] == [b"across a cut", b"after", b"before", b"without one"]
    assert any("listening" in line for line in cluster.log_tail(killed, 200))

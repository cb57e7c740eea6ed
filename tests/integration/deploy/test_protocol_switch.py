"""Protocol switches of a cluster that is kept in a directory."""

import pytest

from deploy import Cluster
from deploy.administration.members import Members
from deploy.local_cluster.directory import ClusterError
from replica.client import connect

pytestmark = pytest.mark.slow

OWN_PROTOCOL = """
from msgspec.structs import replace
from replica.consensus.raft import PROTOCOL as RAFT

PROTOCOL = replace(RAFT, name="mine")
"""


def test_a_switched_cluster_restarts_and_recovers_from_quorum_loss(tmp_path):
    (tmp_path / "mine.py").write_text(OWN_PROTOCOL)
    own = f"{tmp_path / 'mine.py'}:PROTOCOL"
    cluster = Cluster.create(tmp_path / "cluster", replicas=2, protocol=own, base_port=0)
    try:
        cluster.up()
        with connect(",".join(cluster.endpoints), timeout_s=60) as store:
            store.put("key", "value")
        assert cluster.switch_protocol(own, {"batch_max": 9}).changed
        assert cluster.switch_protocol("mencius").previous_protocol == own
        saved = Cluster.open(cluster.folder).layout
        assert (saved.protocol, saved.options) == ("mencius", {"batch_max": 9})
        Members(cluster.endpoints).switch_protocol("multipaxos")  # the layout is stale from here on
        cluster.wait_ready()
        cluster.recover([cluster.leader()])
        cluster.up()
        assert [each.protocol for each in cluster.status()] == [cluster.layout.protocol] == ["multipaxos"]
        with connect(",".join(cluster.endpoints), timeout_s=60) as store:
            assert store.get("key").value == b"value"
    finally:
        cluster.down(timeout_s=5.0)


def test_a_recovery_that_one_survivor_prevents_converts_no_other(tmp_path):
    cluster = Cluster.create(tmp_path / "cluster", replicas=3, base_port=0)
    try:
        cluster.up()
        cluster.switch_protocol("raft")
        cluster.stop(1)
        cluster.switch_protocol("mencius")
        with pytest.raises(ClusterError, match=r"replica 2: protocol 'mencius' cannot go on without a quorum"):
            cluster.recover([1, 2])
        cluster.recover([1])
        cluster.up()
        assert [each.protocol for each in cluster.status()] == ["raft"]
    finally:
        cluster.down(timeout_s=5.0)

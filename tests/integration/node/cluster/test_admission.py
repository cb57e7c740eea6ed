"""Admission to vote under small flexible quorums."""

import shutil

import pytest

from replica.node.errors import WrongIdentity
from tests.support.nodes import eventually, failure_of, nodes

pytestmark = pytest.mark.heavy


@pytest.mark.replica_failure("WrongIdentity")
async def test_a_wiped_replica_does_not_vote_in_a_quorum_that_never_saw_its_disk(tmp_path):
    async with nodes(tmp_path, 4, protocol__name="fpaxos", protocol__options="q1=3,q2=2") as cluster:
        await cluster.start(1, 2, 3)
        await cluster.ready()  # all three are admitted although replica 4 is down
        await cluster.stop()
        shutil.rmtree(cluster.config(1).data)
        await cluster.start(1, 4)  # a phase-2 quorum
        wiped = cluster.running[1]
        await eventually(lambda: "by 2 of the other members (1 so far)" in wiped.links.readiness_problem(), "a record")
        await cluster.start(2)
        assert isinstance(await failure_of(wiped), WrongIdentity)
        assert not wiped.engine.driver.voting

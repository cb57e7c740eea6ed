"""Which consensus protocols can hold a metadata store, and the error on the others."""

import pytest

from replica.client import connect_async
from synod.metadata import AsyncMetadata, NeedsTotalOrder
from tests.support.nodes import nodes

pytestmark = pytest.mark.heavy


@pytest.mark.parametrize("protocol", ["epaxos", "abd"])
async def test_a_protocol_without_a_total_order_cannot_hold_a_metadata_store(tmp_path, protocol):
    async with nodes(tmp_path, 3, protocol__name=protocol) as cluster:
        await cluster.start()
        await cluster.ready()
        async with connect_async(",".join(client for _, client in cluster.members.values()), timeout_s=30) as store:
            with pytest.raises(NeedsTotalOrder, match="total order"):
                await AsyncMetadata(store).put_artifact("Data")


async def test_raft_can_hold_a_metadata_store(tmp_path):
    async with nodes(tmp_path, 1, protocol__name="raft") as cluster:
        await cluster.start()
        await cluster.ready()
        async with connect_async(cluster.members[1][1], timeout_s=30) as store:
            md = AsyncMetadata(store)
            await md.define_type("Data")
            made = await md.put_artifact("Data", name="x")
            assert await md.by_name("Data", "x") == made

"""The record of a store's artifact root: replicated, configured and restored."""

from functools import partial

import pytest

from replica.client import InvalidArgument, connect_async
from replica.client.artifact_roots import RootRecord, read_root, write_root
from replica.consensus.interface import ConfigurationError
from tests.support.nodes import Nodes, nodes
from tests.support.restores import restorable_store

pytestmark = pytest.mark.heavy

RECORD = RootRecord("s3://bucket/team/", ("https://one.invalid", "https://two.invalid:8400/synod"))


async def test_any_replica_leads_to_the_record_which_overrides_the_configuration(tmp_path):
    settings = {"artifact_root__location": "/the root", "artifact_root__consoles": "http://127.0.0.1:1"}
    async with nodes(tmp_path, **settings) as cluster:
        await cluster.start()
        await cluster.ready()
        follower, leader = (await cluster.followers())[0], await cluster.leader()
        async with connect_async(f"127.0.0.1:{follower.client_port}", timeout_s=60) as store:
            assert await read_root(store, "md/") == RootRecord("file:///the%20root/", ("http://127.0.0.1:1",))
            assert await read_root(store, "other/") == RootRecord()
            with pytest.raises(InvalidArgument, match="absolute directory"):
                await write_root(store, "md/", RootRecord("relative/"))
            await write_root(store, "other/", RECORD)
            await write_root(store, "md/", RootRecord())
        await cluster.converge()
        endpoints = f"127.0.0.1:{leader.client_port},127.0.0.1:{follower.client_port}"
        async with connect_async(endpoints, timeout_s=60, drain_s=0) as store:
            await store.get("key")
            await cluster.stop(leader.engine.config.replica)
            assert [await read_root(store, prefix) for prefix in ("md/", "other/")] == [RootRecord(), RECORD]


def test_a_restored_cluster_has_the_record(tmp_path):
    with restorable_store(tmp_path) as store:
        store.connect().call(partial(write_root, prefix="md/", record=RECORD))
        store.restore(store.back_up())
        assert store.connect().call(partial(read_root, prefix="md/")) == RECORD


@pytest.mark.parametrize(
    ("location", "consoles"),
    [("relative", "http://a"), ("/root", ""), ("", "http://a"), ("https://web", ""), ("/root", "a:8400")],
)
def test_a_replica_refuses_an_unusable_default(tmp_path, location, consoles):
    with pytest.raises(ConfigurationError, match="artifact_root"):
        Nodes(tmp_path, 1, {}).config(1, artifact_root__location=location, artifact_root__consoles=consoles)

"""Tests of clients and commands that cannot reach the addresses which the replicas advertise, as behind NAT."""

from __future__ import annotations

import asyncio
import json
import socket

import msgspec
import pytest
from click.testing import CliRunner

from deploy import Cluster
from deploy.configuration import node_config
from deploy.drivers import process
from replica.client import connect, connect_async
from synod.cli import main


@pytest.fixture(scope="module")
def trap():
    """Return a listener that stands for every advertised address. It accepts connections and never answers."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        yield listener


@pytest.fixture(scope="module")
def cluster(trap, tmp_path_factory):
    def render(layout, replica, **options):
        advertised = f"127.0.0.1:{trap.getsockname()[1]}"
        members = [msgspec.structs.replace(each, client=advertised) for each in layout.replicas]
        listen = {"peer": replica.peer, "client": replica.client}
        outside = msgspec.structs.replace(layout, replicas=members)
        return node_config.render(outside, outside.replica(replica.replica), listen=listen, **options)

    options = {"election_timeout_min_s": 3.0, "election_timeout_max_s": 4.0}  # no election under load
    made = Cluster.create(tmp_path_factory.mktemp("nat") / "cluster", base_port=0, options=options)
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(process, "render", render)
            made.up()
        yield made
    finally:
        made.down(timeout_s=0.0)


def leader_last(cluster):
    leader = cluster.leader()
    return ",".join(each.client for each in sorted(cluster.layout.replicas, key=lambda each: each.replica == leader))


def a_follower(cluster):
    return leader_last(cluster).split(",")[0]


def synod(cluster, *arguments):
    result = CliRunner().invoke(main, [*arguments, "--endpoints", leader_last(cluster)])
    assert result.exit_code == 0, result.output
    return result.stdout


@pytest.mark.heavy
def test_reads_writes_and_commands_use_only_the_given_endpoints(cluster, trap):
    synod(cluster, "put", "key", "value", "--timeout", "60")
    assert "value" in synod(cluster, "get", "key", "--timeout", "60")
    assert [each["endpoint"] for each in json.loads(synod(cluster, "status", "--json"))] == cluster.endpoints
    assert synod(cluster, "defrag").count("MiB freed") == 3
    assert "hold the same" in synod(cluster, "verify")
    assert synod(cluster, "top", "--count", "1").count("127.0.0.1:") == 3
    with pytest.raises(BlockingIOError):
        trap.accept()


def test_a_session_follows_the_leader(cluster):
    with connect(leader_last(cluster), timeout_s=60.0) as store:
        store.put("before", "1")
        synod(cluster, "leader", "move")
        store.put("after", "2")
        assert store.get("after").value == b"2"


def test_one_port_to_a_follower_is_enough(cluster):
    value = bytes(900_000)
    with connect(a_follower(cluster), timeout_s=20.0, stall_s=1.0) as store:
        store.put("forwarded", "1")
        with store.watch(key="forwarded", revision=store.get("forwarded").mod_revision) as watch:
            assert len(watch.next().events) == 1
        for _ in range(2):
            synod(cluster, "leader", "move")
            store.add("moves", 1)
        assert store.get("moves").value == b"2"

    async def fill_frames():
        async with connect_async(a_follower(cluster), timeout_s=20.0) as store:
            await asyncio.gather(*(store.put(f"large/{number}", value) for number in range(12)))
            return await asyncio.gather(*(store.get(f"large/{number}") for number in range(12)))

    assert [each.value for each in asyncio.run(fill_frames())] == [value] * 12

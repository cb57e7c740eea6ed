"""Protocol switches of in-process replicas: what carries on, what is refused, and replicas that missed a switch."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
from click.testing import CliRunner

import replica.node.peers.protocols
from deploy.administration.members import ChangeRejected, Members
from replica.client import Unsupported
from replica.consensus.registry import BUILT_IN, available, find_protocol
from replica.node.errors import BadDataDirectory
from replica.rpc import Channel
from replica.storage.quorum_loss import force_new_cluster
from replica.wire import typed as wire
from replica.wire.etcd import rpc_pb2 as pb
from synod.cli import main
from tests.integration.node.administration.protocol_switch_support import (
    all_run,
    all_voting,
    connect,
    endpoints,
    started,
    switch,
)
from tests.integration.node.peers.feature_level_support import imitations, start_as_old
from tests.support.etcd import call
from tests.support.nodes import admin, attach, eventually, free_addresses, nodes

__all__ = ["imitations"]

pytestmark = pytest.mark.heavy

NO_ELECTIONS = {"election_timeout_min_s": 50.0, "election_timeout_max_s": 60.0}
"""Longer than any test waits, so an epoch with these options has a leader only if one campaigns at once."""


async def refusal(cluster, name, options=None):
    epochs = {node.engine.driver.epoch for node in cluster.running.values()}
    with pytest.raises(ChangeRejected, match="nothing was changed") as refused:
        await switch(cluster, name, options)
    assert {node.engine.driver.epoch for node in cluster.running.values()} == epochs
    return str(refused.value)


async def test_a_client_carries_on_through_every_protocol_and_no_election_timeout_passes(tmp_path):
    async with started(tmp_path) as cluster, connect(cluster) as store, store.lock("job", ttl_s=60) as lock:
        watch = store.watch("count", revision=1)
        first = await store.add("count", 1)
        tour = ["raft", "mencius", "pigpaxos", "bodega", "n2paxos", "sdpaxos", "fpaxos", "multipaxos"]
        for number, name in enumerate(tour, 2):
            done = await switch(cluster, name, NO_ELECTIONS)
            assert (done.protocol, done.epoch, done.changed) == (name, number, True)
            added = await store.add("count", 1)
            assert (added.value, added.revision) == (number, first.revision + number - 1)
            assert (await store.get("count")).version == number
        assert [(await watch.next()).revision for _ in range(8)] == list(range(first.revision, first.revision + 8))
        assert lock.held
        await cluster.converge()
        async with admin(await cluster.leader()) as stub:
            status = await stub.Status(wire.StatusRequest())
            metrics = (await stub.Metrics(wire.MetricsRequest())).exposition
        assert (status.protocol, status.switched, status.sessions) == ("multipaxos", True, 1)
        assert all(list(member.protocols) == list(available()) for member in status.members)
        assert 'synod_protocol_info{protocol="multipaxos"} 1.0' in metrics
        assert f"synod_protocol_switches_total {len(tour)}.0" in metrics


async def test_clients_learn_the_read_modes_and_a_configured_mode_gives_way(tmp_path):
    settings = {"protocol__name": "raft", "protocol__options": "lease_s=0.3", "reads": "lease"}
    async with started(tmp_path, 1, **settings) as cluster, connect(cluster) as store:
        await store.put("key", "value")
        assert store.read_modes == ("lease", "log", "read-index")
        done = await switch(cluster, "mencius")
        assert done.options == {}
        await eventually(lambda: store.read_modes == ("log",), "an idle client is told")
        assert (await store.get("key")).value == b"value"
        with pytest.raises(Unsupported, match=r"no reads by lease \(it has: log\)"):
            await store.get("key", consistency="lease")
        await cluster.stop()
        await cluster.start(protocol__name="mencius", protocol__options="")
        assert (await store.get("key")).value == b"value"


async def test_options_are_kept_overridden_or_reset_and_a_repeated_switch_changes_nothing(tmp_path):
    async with started(tmp_path, 1, protocol__name="raft", protocol__options="batch_max=7,lease_s=0.3") as cluster:
        planned = await switch(cluster, "fpaxos", {"q2": 1}, dry_run=True)
        assert (planned.changed, cluster.running[1].engine.driver.epoch) == (True, 1)
        assert (await switch(cluster, "fpaxos", {"q2": 1})).options == planned.options == {"batch_max": 7, "q2": 1}
        again = await switch(cluster, "fpaxos", {"q2": 1, "window_slots": 1024})
        assert (again.changed, again.epoch) == (False, 2)
        done = await switch(cluster, "fpaxos", {"tail_slots": 5}, reset=True)
        assert (done.changed, done.epoch, done.options) == (True, 3, {"tail_slots": 5})


async def test_unsuitable_protocols_and_options_are_refused(tmp_path):
    planted = tmp_path / "planted.py"
    planted.write_text(f"open({str(tmp_path / 'executed')!r}, 'w').close()")
    async with started(tmp_path, 1) as cluster:
        assert "'epaxos' has another kind of order" in await refusal(cluster, "epaxos")
        assert "'chain' cannot end an epoch" in await refusal(cluster, "chain")
        assert "lacks protocol 'zab' (it has: abd," in await refusal(cluster, "zab")
        assert "lacks protocol" in await refusal(cluster, f"{planted}:PROTOCOL")
        assert "no such option" in await refusal(cluster, "raft", {"q1": 1})
        assert "kept from the current options" in await refusal(cluster, "raft", {"heartbeat_s": 0.9})
        assert "queue_max: does not fit in 64 bits" in await refusal(cluster, "raft", {"queue_max": 1 << 64})
        assert "q2: a quorum of 9 is not possible" in await refusal(cluster, "fpaxos", {"q2": 9})
    assert not (tmp_path / "executed").exists()
    async with started(tmp_path / "other", 1, protocol__name="epaxos") as cluster:
        assert "the cluster's protocol 'epaxos' has another kind of order" in await refusal(cluster, "raft")


async def test_an_election_timeout_in_which_no_leader_can_be_elected_is_refused(tmp_path):
    """Without a leader, the cluster could never decide a switch back."""

    def timeouts(seconds):
        return {"heartbeat_s": seconds / 2, "election_timeout_min_s": seconds, "election_timeout_max_s": seconds * 1.1}

    async with started(tmp_path) as cluster:
        with pytest.raises(ChangeRejected, match=r"election_timeout_min_s: .* is too short"):
            await switch(cluster, "raft", timeouts(0.00002), dry_run=True)
        assert (await switch(cluster, "raft", timeouts(0.39), dry_run=True)).changed
        for node in cluster.running.values():
            node.links.transport.measure_round_trips = AsyncMock(return_value={1: [0.3], 2: [0.3], 3: [0.3]})
        assert "is too short" in await refusal(cluster, "mencius", timeouts(0.25))


async def test_a_member_that_is_down_is_checked_against_what_it_last_advertised(tmp_path):
    async with nodes(tmp_path, protocol__name="raft") as cluster:
        await cluster.start(1, 2)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(replica.node.peers.protocols, "available", lambda: ("fpaxos", "raft"))
            await cluster.start(3)
        await all_voting(cluster)
        assert "replica 3 lacks protocol 'mencius'" in await refusal(cluster, "mencius")
        await cluster.stop()
        await cluster.start(1, 2)
        assert "replica 3 lacks protocol 'mencius'" in await refusal(cluster, "mencius")
        problem = await refusal(cluster, "fpaxos", {"q2": 1})
        assert "up and voting (1, 2): it takes 3 to elect a leader and 1 to decide; bring replica 3 up" in problem
        assert (await switch(cluster, "fpaxos")).changed


@pytest.mark.parametrize("name", ["mencius", "sdpaxos"])
async def test_a_member_that_was_down_at_the_switch_gets_its_home_log(tmp_path, name):
    """Its log's first leader is elected before the first tick, and must still transfer the leadership."""
    async with started(tmp_path) as cluster:
        await cluster.stop(3)
        await switch(cluster, name, {"heartbeat_s": 0.2, "election_timeout_min_s": 0.6, "election_timeout_max_s": 0.8})
        await cluster.start(3)
        await all_run(cluster, name)
        await eventually(lambda: cluster.running[3].engine.driver.status().accepting, "replica 3 accepts commands")


async def test_a_member_of_an_earlier_release_prevents_a_switch(tmp_path):
    async with nodes(tmp_path, protocol__name="raft") as cluster:
        await cluster.start(1, 2)
        await start_as_old(cluster, 3)
        await eventually(lambda: all(node.engine.driver.voting for node in cluster.running.values()), "all vote")
        await cluster.stop(3)
        problem = await refusal(cluster, "multipaxos")
        assert "needs feature level 2" in problem
        assert "replica 3 runs an earlier release" in problem


@pytest.mark.parametrize("configured", [pytest.param("raft", marks=pytest.mark.slow), "sdpaxos"])
async def test_a_replica_that_missed_two_switches_returns_and_a_new_one_joins(tmp_path, configured):
    async with started(tmp_path, protocol__name="raft") as cluster, connect(cluster) as store:
        await store.put("key", "first")
        await cluster.stop(3)
        for name in ("mencius", "multipaxos"):
            await switch(cluster, name)
            await store.put("key", name)
        await cluster.start(3, protocol__name=configured)
        await all_run(cluster, "multipaxos")
        await cluster.converge()
        peer, client = free_addresses(2)
        await cluster.join(4, peer, client)
        request = wire.ReplaceMemberRequest(add=4, remove=1, peer_address=peer, client_address=client, in_steps=True)
        await asyncio.to_thread(Members(endpoints(cluster)).change, request, 30)
        await cluster.stop(1)
        await cluster.ready()
        assert (await store.get("key")).version == 3
        await all_run(cluster, "multipaxos")
        assert not any(node.links.transport.inbound.malformed_messages for node in cluster.running.values())


async def test_survivors_on_both_sides_of_a_switch_recover_to_the_same_protocol(tmp_path):
    async with started(tmp_path) as cluster:
        ahead, behind = await cluster.leader(), (await cluster.followers())[0]
        applier = behind.engine.loop.applier
        applier._hooks = applier._hooks._replace(on_sealed=lambda _sealed: None)
        await switch(cluster, "fpaxos", {"q1": 2})
        await eventually(lambda: behind.engine.loop.sealed, "the seal")
        await cluster.stop()
        survivors = [ahead.config.replica, behind.config.replica]
        for node, protocol in ((ahead, "fpaxos"), (behind, "multipaxos")):
            force_new_cluster(Path(node.config.data), "new", find_protocol(protocol), survivors)
        await cluster.start(behind.config.replica, cluster="new")
        driver = cluster.running[behind.config.replica].engine.driver
        await eventually(lambda: driver.epoch == 2, "the seal in its own log takes effect")
        await cluster.start(ahead.config.replica, cluster="new")
        assert driver.configuration == cluster.running[ahead.config.replica].engine.driver.configuration
        await cluster.ready()


async def test_a_replica_that_lacks_the_stored_protocol_says_so(tmp_path, monkeypatch):
    async with started(tmp_path, 1) as cluster:
        await switch(cluster, "raft")
        await cluster.stop()
        monkeypatch.setattr("replica.consensus.registry._references", lambda: {"multipaxos": {BUILT_IN["multipaxos"]}})
        with pytest.raises(BadDataDirectory, match=r"\(epoch 2\) runs protocol 'raft', which is needed here"):
            await cluster.start()


async def test_a_handshake_during_the_switch_is_answered_by_the_new_protocol(tmp_path, monkeypatch):
    monkeypatch.setattr("replica.node.clients.epoch_pause.HOLD_S_MAX", 60.0)
    async with started(tmp_path, 1) as cluster:
        node = cluster.running[1]
        commit, attaching = node.snapshots.commit, []

        async def commit_once_a_client_waits(manifest):
            if manifest.configuration.epoch == 2:
                attaching.append(asyncio.create_task(attach(node)))
                await eventually(lambda: node.engine.pause.held, "the handshake is held")
            await commit(manifest)

        monkeypatch.setattr(node.snapshots, "commit", commit_once_a_client_waits)
        await switch(cluster, "mencius")
        async with await attaching[0] as session:
            assert (session.welcome.protocol, list(session.welcome.read_modes)) == ("mencius", ["log"])
            await session.put(b"key", b"value")


async def test_an_etcd_client_sees_no_error_and_the_switch_is_audited(tmp_path):
    async with started(tmp_path, etcd__enabled=True, protocol__name="raft") as cluster, AsyncExitStack() as stack:
        revisions, terms, logged = [], [], []
        for node in cluster.running.values():
            node.engine.log = Mock(info=lambda event, **fields: logged.append((event, fields.get("action"))))

        async def write(channel):
            while True:
                put = await call(channel, "KV/Put", pb.PutRequest(key=b"key", value=b"value"), pb.PutResponse)
                got = await call(channel, "KV/Range", pb.RangeRequest(key=b"key"), pb.RangeResponse)
                assert got.kvs[0].mod_revision >= put.header.revision
                revisions.append(put.header.revision)
                terms.append(put.header.raft_term >> 32)
                if len(terms) > 30 and terms[-1] == 2:
                    return

        async with asyncio.TaskGroup() as group:
            for address in endpoints(cluster):
                group.create_task(write(await stack.enter_async_context(Channel(address))))
            for name in ("mencius", "multipaxos"):
                await switch(cluster, name)
        assert sorted(revisions) == list(range(2, len(revisions) + 2))
        assert logged.count(("protocol switched", None)) == 6
        assert logged.count(("audit", "SwitchProtocol")) >= 2


async def test_the_command_switches_by_endpoints_and_the_status_shows_it(tmp_path):
    async with started(tmp_path, 1, protocol__name="raft") as cluster:

        async def synod(*arguments):
            arguments = [*arguments, "--endpoints", endpoints(cluster)[0]]
            result = await asyncio.to_thread(CliRunner().invoke, main, arguments)
            return result.exit_code, result.output

        status, output = await synod("protocol", "switch", "fpaxos", "--option", "q2=1")
        assert (status, output.partition(";")[0]) == (0, "switched from raft to fpaxos (q2=1) in epoch 2")
        assert "protocol fpaxos (q2=1, switched in epoch 2)" in (await synod("status"))[1]
        status, output = await synod("protocol", "switch", "abd")
        assert (status, "another kind of order" in output) == (1, True)


async def test_the_command_fails_if_the_new_protocol_does_not_serve(tmp_path, monkeypatch):
    monkeypatch.setattr("replica.node.administration.protocol_switch.SERVING_TIMEOUT_S", 0.05)
    async with started(tmp_path, 2) as cluster:
        monkeypatch.setattr("replica.consensus.raft.election.Election._campaign", Mock())
        arguments = ["protocol", "switch", "raft", "--endpoints", endpoints(cluster)[0]]
        result = await asyncio.to_thread(CliRunner().invoke, main, arguments)
        assert result.exit_code == 1
        assert "switched from multipaxos to raft" in result.stdout
        assert "does not accept commands yet" in result.stderr


def test_the_usage_line_has_one_name():
    result = CliRunner().invoke(main, ["protocol", "switch", "--help"], prog_name="synod")
    assert result.output.startswith("Usage: synod protocol switch [OPTIONS] NAME\n")


async def test_a_switch_to_bodega_is_refused_while_the_previous_release_is_a_member(tmp_path):
    async with nodes(tmp_path) as cluster:
        await cluster.start(1, 2)
        await start_as_old(cluster, 3, 2)
        await all_voting(cluster)
        await cluster.stop(3)
        problem = await refusal(cluster, "bodega")
        assert "protocol 'bodega' needs feature level 3" in problem
        assert "replica 3 runs an earlier release" in problem

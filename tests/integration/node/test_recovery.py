"""Tests of replica recovery: restarts, snapshots, lost disks, member replacement, startup errors and full storage."""

import asyncio
import re
import shutil
import threading
from functools import partial
from pathlib import Path
from typing import Any

import grpc
import pytest

from replica.kv import operations as kv
from replica.kv.batches import encode_operations
from replica.node.errors import (
    EXIT_DAMAGED,
    EXIT_IDENTITY,
    EXIT_NOT_A_MEMBER,
    BadDataDirectory,
    CannotListen,
    DataDamaged,
    NodeFailure,
    NotAMember,
    WrongIdentity,
)
from replica.node.replica import Replica
from replica.storage.errors import StorageFull
from replica.storage.snapshots.transfer import SnapshotSource
from replica.wire import typed as wire
from tests.support.nodes import (
    WAIT_TIMEOUT_S,
    Nodes,
    RawSession,
    RequestRejected,
    admin,
    attach,
    eventually,
    failure_of,
    free_addresses,
    nodes,
    state_of,
)

pytestmark = pytest.mark.heavy


def _caught_up(node: Replica, leader: Replica) -> bool:
    return state_of(node).applied >= state_of(leader).applied


@pytest.mark.parametrize("sync_mode", ["inline", "thread"])
async def test_leader_failover_loses_nothing(tmp_path, sync_mode):
    async with nodes(tmp_path, sync_mode=sync_mode) as cluster:
        await cluster.start()
        first = await cluster.leader()
        async with await attach(first) as session:
            for number in range(20):
                await session.put(b"key%d" % number, b"value%d" % number)
            name, sequence = session.session, session.sequence
        await cluster.stop(first.config.replica)
        second = await cluster.leader()
        assert second is not first
        async with await attach(second, session=name) as session:
            assert [await session.get(b"key%d" % n) for n in range(20)] == [b"value%d" % n for n in range(20)]
            session.sequence = sequence
            await session.put(b"after", b"takeover")
        await cluster.start(first.config.replica)
        await cluster.ready()
        await cluster.converge()


async def test_a_stopped_cluster_restarts_from_its_disks(tmp_path):
    async with nodes(tmp_path) as cluster:
        for round_number in range(3):
            await cluster.start()
            leader = await cluster.leader()
            async with await attach(leader) as session:
                for earlier in range(round_number):
                    assert await session.get(b"round%d" % earlier) == b"done"
                await session.put(b"round%d" % round_number, b"done")
            digest = await cluster.converge()
            await cluster.stop()
        await cluster.start()
        await cluster.leader()
        assert await cluster.converge() == digest
        assert all(node.disk.storage.incarnation == 4 for node in cluster.running.values())
        assert not any(node.disk.storage.state_rebuilt for node in cluster.running.values())


async def test_yielding_hands_leadership_over(tmp_path):
    async with nodes(tmp_path) as cluster:
        await cluster.start()
        await cluster.ready()
        first = await cluster.leader()
        async with admin(first) as operator:
            await operator.Yield(wire.YieldRequest())
        assert first.engine.driver.status().leader != first.config.replica
        await cluster.leader()


async def test_a_snapshot_truncates_the_log_and_a_lagging_replica_catches_up_from_it(tmp_path):
    options = "tail_slots=0,tail_bytes_max=0"
    async with nodes(tmp_path, protocol__options=options) as cluster:
        await cluster.start()
        await cluster.ready()
        leader = await cluster.leader()
        (stopped, _) = await cluster.followers()
        await cluster.stop(stopped.config.replica)
        leader = await cluster.leader()
        async with await attach(leader) as session:
            for number in range(200):
                await session.put(b"key%d" % (number % 20), b"value%d" % number)
        for node in list(cluster.running.values()):
            await node.engine.loop.until(partial(_caught_up, node, leader))
            async with admin(node) as operator:
                reply = await operator.TakeSnapshot(wire.TakeSnapshotRequest())
                assert reply.frontier == state_of(node).applied
                assert 1 < reply.log_first <= reply.frontier + 1
                assert reply.bytes > 0
        await cluster.start(stopped.config.replica)
        restarted = cluster.running[stopped.config.replica]
        await cluster.converge()
        assert restarted.engine.metrics.snapshots_installed == 1
        await cluster.stop()
        await cluster.start()
        async with await cluster.session() as session:
            assert await session.get(b"key19") == b"value199"
        await cluster.converge()


async def test_the_log_after_a_snapshot_is_retained_during_state_transfer(tmp_path, monkeypatch):
    read, begun, released = SnapshotSource.read, threading.Event(), threading.Event()

    def slow(source: SnapshotSource, size: int) -> bytes:
        begun.set()
        released.wait(timeout=WAIT_TIMEOUT_S)
        return read(source, size)

    monkeypatch.setattr(SnapshotSource, "read", slow)
    options = "tail_slots=0,tail_bytes_max=0"
    async with nodes(tmp_path, protocol__options=options, snapshot__every_positions=20) as cluster:
        await cluster.start()
        await cluster.ready()
        (stopped, _) = await cluster.followers()
        await cluster.stop(stopped.config.replica)
        leader = await cluster.leader()
        async with await attach(leader) as session:
            for number in range(100):
                await session.put(b"key%d" % number, b"value")
            await eventually(lambda: leader.engine.metrics.snapshots_taken >= 2, "a truncated log")
            await cluster.start(stopped.config.replica)
            await eventually(begun.is_set, "the start of the state transfer")
            for number in range(100):
                await session.put(b"key%d" % number, b"another")
        released.set()
        await cluster.converge()
        assert cluster.running[stopped.config.replica].engine.metrics.snapshots_installed == 1


async def test_snapshots_are_taken_automatically(tmp_path):
    async with nodes(tmp_path, count=1, snapshot__every_positions=20) as cluster:
        await cluster.start()
        leader = await cluster.leader()
        async with await attach(leader) as session:
            for number in range(100):
                await session.put(b"key%d" % number, b"value")
        await eventually(lambda: leader.engine.metrics.snapshots_taken >= 2, "two snapshots")
        snapshots = Path(leader.config.data) / "snapshots"
        await eventually(lambda: len(list(snapshots.glob("*.snapshot"))) == 1, "only the newest snapshot kept")


@pytest.mark.replica_failure("in the middle of an iteration")
async def test_a_snapshot_request_to_a_failed_replica_does_not_commit_a_partial_iteration(tmp_path):
    async with nodes(tmp_path, count=1) as cluster:
        await cluster.start()
        node = await cluster.leader()
        async with await attach(node) as session:
            await session.put(b"key", b"value")
        node.disk.storage.state.put("left over", b"by", b"a failed iteration")
        node.engine.fail(NodeFailure("in the middle of an iteration"))
        with pytest.raises(NodeFailure, match="has stopped"):
            async with asyncio.timeout(WAIT_TIMEOUT_S):
                await node.snapshots.take()
        await cluster.stop()
        await cluster.start()
        node = await cluster.leader()
        assert node.disk.storage.state.get("left over", b"by") is None
        async with await attach(node) as session:
            assert await session.get(b"key") == b"value"


async def test_a_failed_snapshot_is_not_retried_in_every_iteration(tmp_path, monkeypatch):
    def full(*_arguments: object, **_options: object) -> None:
        raise StorageFull("no space left")

    monkeypatch.setattr("replica.storage.state.layers.write_layer", full)
    monkeypatch.setattr("replica.node.persistence.snapshots.SNAPSHOT_RETRY_S", 3600.0)
    async with nodes(tmp_path, count=1, snapshot__every_positions=5) as cluster:
        await cluster.start()
        node = await cluster.leader()
        async with await attach(node) as session:
            for number in range(100):
                await session.put(b"key%d" % number, b"value")
        assert len(node.disk.storage.state.frozen) == 1


async def test_a_stopping_replica_abandons_the_snapshot_in_progress(tmp_path, monkeypatch):
    monkeypatch.setattr("replica.storage.snapshots.store.PAUSE_S", 0.5)
    async with nodes(tmp_path, count=1) as cluster:
        await cluster.start()
        leader = await cluster.leader()
        async with await attach(leader) as session:
            await session.put(b"key", b"value")
        leader.engine.spawn(leader.snapshots.take())
        snapshots = Path(leader.config.data) / "snapshots"
        await eventually(lambda: list((snapshots / "staging").iterdir()), "a snapshot being written")
        await cluster.stop()
        assert not list((snapshots / "staging").iterdir())
        assert not list(snapshots.glob("*.snapshot"))


async def test_a_snapshot_that_falls_due_during_a_shutdown_does_not_fail_the_replica(tmp_path, monkeypatch):
    monkeypatch.setattr("replica.storage.snapshots.store.PAUSE_S", 0.5)
    async with nodes(tmp_path, count=1, snapshot__every_positions=20) as cluster:
        await cluster.start()
        leader = await cluster.leader()
        engine, scans = leader.engine, leader.snapshots.scans
        cancel_scans = scans.cancel_all

        async def apply_and_cancel_scans():
            for _ in range(30):
                applied = asyncio.get_running_loop().create_future()
                engine.propose_detached(encode_operations([kv.Put(b"key", b"value")]), 1, applied.set_result)
                await applied
            await eventually(lambda: scans.exclusive or not engine._tasks, "a snapshot being written, or no task")
            await cancel_scans()

        monkeypatch.setattr(scans, "cancel_all", apply_and_cancel_scans)
        await cluster.stop()
        assert (engine.failed.done(), engine._tasks) == (False, set())


@pytest.mark.parametrize("begins", ["before the shutdown", "during the shutdown"])
async def test_a_stopping_replica_refuses_a_snapshot_that_a_caller_awaits(tmp_path, monkeypatch, begins):
    """The calls of peers are not the replica's own tasks, and end only with its transport."""
    monkeypatch.setattr("replica.storage.snapshots.store.PAUSE_S", 0.5)
    async with nodes(tmp_path, count=1) as cluster:
        await cluster.start()
        leader = await cluster.leader()
        async with await attach(leader) as session:
            await session.put(b"key", b"value")
        scans, calls = leader.snapshots.scans, []
        cancel_scans = scans.cancel_all

        async def call():
            calls.append(asyncio.create_task(leader.snapshots.take()))
            await eventually(lambda: scans.exclusive or calls[0].done(), "a snapshot being written, or refused")

        async def cancel_scans_and_call():
            await cancel_scans()
            await call()

        if begins == "before the shutdown":
            await call()
        else:
            monkeypatch.setattr(scans, "cancel_all", cancel_scans_and_call)
        await cluster.stop()
        with pytest.raises(NodeFailure, match="shutting down"):
            await calls[0]
        assert not list((Path(leader.config.data) / "snapshots").glob("*.snapshot"))


async def test_a_lost_state_is_rebuilt_from_snapshot_and_log(tmp_path):
    async with nodes(tmp_path, count=1) as cluster:
        await cluster.start()
        leader = await cluster.leader()
        async with await attach(leader) as session:
            await session.put(b"before", b"1")
            async with admin(leader) as operator:
                await operator.TakeSnapshot(wire.TakeSnapshotRequest())
            await session.put(b"behind", b"2")
        digest = state_of(leader).digest()
        await cluster.stop()
        shutil.rmtree(Path(leader.config.data) / "state")
        (Path(leader.config.data) / "state").mkdir()
        await cluster.start()
        leader = await cluster.leader()
        assert leader.disk.storage.state_rebuilt
        await eventually(lambda: state_of(leader).applied >= digest.applied, "the log is replayed")
        assert state_of(leader).digest().digest == digest.digest
        async with await attach(leader) as session:
            assert await session.get(b"before") == b"1"
            assert await session.get(b"behind") == b"2"


@pytest.mark.replica_failure("WrongIdentity")
async def test_a_wiped_disk_is_refused_under_its_old_id(tmp_path):
    async with nodes(tmp_path) as cluster:
        await cluster.start()
        await cluster.ready()
        leader = await cluster.leader()
        async with await attach(leader) as session:
            await session.put(b"key", b"value")
        victim = (await cluster.followers())[0].config.replica
        await cluster.stop(victim)
        shutil.rmtree(tmp_path / f"replica-{victim}")
        await cluster.start(victim)
        wiped = cluster.running[victim]
        failure = await failure_of(wiped)
        assert isinstance(failure, WrongIdentity)
        assert failure.exit_status == EXIT_IDENTITY
        assert "cannot rejoin under this id" in str(failure)
        assert "still exists, start it on that one" in str(failure)
        assert not wiped.disk.storage.log.admitted
        async with await cluster.session() as session:
            assert await session.get(b"key") == b"value"


async def test_a_member_is_replaced_and_the_old_one_retires(tmp_path):
    async with nodes(tmp_path) as cluster:
        await cluster.start()
        await cluster.ready()
        leader = await cluster.leader()
        async with await attach(leader) as session:
            for number in range(30):
                await session.put(b"key%d" % number, b"value")
        old = (await cluster.followers())[0]
        peer, client = free_addresses(2)
        new = await cluster.join(4, peer, client)
        assert new.links.readiness_problem().endswith("to be made a member of the cluster")
        with pytest.raises(RequestRejected) as refused:
            await attach(new, session=1)
        assert (refused.value.code, refused.value.definite) == (wire.Code.UNAVAILABLE, True)
        request = wire.ReplaceMemberRequest(remove=old.config.replica, add=4, peer_address=peer, client_address=client)
        async with admin(leader) as operator:
            reply = await operator.ReplaceMember(request)
        assert reply.epoch == 2
        failure = await failure_of(old)
        assert isinstance(failure, NotAMember)
        assert failure.exit_status == EXIT_NOT_A_MEMBER
        del cluster.running[old.config.replica]
        await old.stop()
        await cluster.ready()
        leader = await cluster.leader()
        async with await attach(leader) as session:
            assert await session.get(b"key29") == b"value"
            assert 4 in {endpoint.replica for endpoint in session.welcome.endpoints}
            await session.put(b"in epoch two", b"yes")
        await cluster.converge()
        assert new.disk.storage.log.admitted
        assert new.engine.driver.configuration.retired == (old.config.replica,), (
            "although the two were never members together"
        )
        # Stop an old member, so that the new one is needed for a majority.
        other = next(node for node in cluster.running.values() if node not in {leader, new})
        await cluster.stop(other.config.replica)
        async with await cluster.session() as session:
            await session.put(b"with the new one", b"yes")
        # After a restart, the retired replica learns again that it is not a member.
        members = dict(cluster.members)
        del cluster.members[4]
        await cluster.start(old.config.replica)
        again = cluster.running[old.config.replica]
        assert isinstance(await failure_of(again), NotAMember)
        cluster.members = members
        del cluster.running[old.config.replica]
        await again.stop()


async def test_the_leader_itself_can_be_replaced(tmp_path):
    async with nodes(tmp_path) as cluster:
        await cluster.start()
        await cluster.ready()
        leader = await cluster.leader()
        async with await attach(leader) as session:
            await session.put(b"key", b"value")
        peer, client = free_addresses(2)
        await cluster.join(4, peer, client)
        async with admin(leader) as operator:
            reply = await operator.ReplaceMember(
                wire.ReplaceMemberRequest(remove=leader.config.replica, add=4, peer_address=peer, client_address=client)
            )
        assert reply.epoch == 2
        assert isinstance(await failure_of(leader), NotAMember)
        await cluster.stop(leader.config.replica)
        await cluster.ready()
        async with await cluster.session() as session:
            assert await session.get(b"key") == b"value"
        await cluster.converge()


async def test_a_replaced_leader_replies_even_if_the_others_enter_the_next_epoch_first(tmp_path, monkeypatch):
    async with nodes(tmp_path) as cluster:
        await cluster.start()
        await cluster.ready()
        leader = await cluster.leader()
        refused = asyncio.Event()
        refuse, write = leader.host._refused, leader.snapshots.write

        def once_refused(*refusal: Any) -> None:
            refuse(*refusal)
            refused.set()

        async def write_slowly(task: Any) -> Any:
            if task.manifest.configuration.epoch == 1:
                return await write(task)  # the learner's snapshot
            await asyncio.wait_for(refused.wait(), WAIT_TIMEOUT_S)
            return await write(task)

        monkeypatch.setattr(leader.host, "_refused", once_refused)
        monkeypatch.setattr(leader.snapshots, "write", write_slowly)
        peer, client = free_addresses(2)
        await cluster.join(4, peer, client)
        async with admin(leader) as operator:
            reply = await operator.ReplaceMember(
                wire.ReplaceMemberRequest(remove=leader.config.replica, add=4, peer_address=peer, client_address=client)
            )
        assert reply.epoch == 2
        assert "is not a member of epoch 2" in str(await failure_of(leader))


async def test_a_replica_that_missed_a_reconfiguration_catches_up_from_a_snapshot(tmp_path):
    async with nodes(tmp_path) as cluster:
        await cluster.start()
        await cluster.ready()
        leader = await cluster.leader()
        stopped = (await cluster.followers())[0].config.replica
        await cluster.stop(stopped)
        peer, client = free_addresses(2)
        await cluster.join(4, peer, client)
        async with admin(leader) as operator:
            await operator.ReplaceMember(wire.ReplaceMemberRequest(add=4, peer_address=peer, client_address=client))
        # Restart it with its old member list, which lacks the new replica.
        members = dict(cluster.members)
        del cluster.members[4]
        await cluster.start(stopped)
        cluster.members = members
        restarted = cluster.running[stopped]
        await eventually(lambda: restarted.engine.started and restarted.engine.driver.epoch == 2, "the later epoch")
        assert restarted.engine.metrics.snapshots_installed == 1
        await cluster.ready()
        async with await cluster.session() as session:
            await session.put(b"key", b"value")
        await cluster.converge()


@pytest.mark.parametrize(
    ("request_of", "words"),
    [
        (lambda node: {"remove": 9, "add": 4}, "replica 9 is not a member"),
        (lambda node: {"remove": 1, "add": 2}, "ids are never used again"),
        (lambda node: {"remove": 1, "add": 4, "peer_address": "nowhere"}, "peer_address: "),
    ],
)
async def test_an_invalid_reconfiguration_is_rejected(tmp_path, request_of, words):
    async with nodes(tmp_path) as cluster:
        await cluster.start()
        await cluster.ready()
        leader = await cluster.leader()
        fields = {"peer_address": "127.0.0.1:1", "client_address": "127.0.0.1:2", **request_of(leader)}
        async with admin(leader) as operator:
            with pytest.raises(grpc.aio.AioRpcError) as refused:
                await operator.ReplaceMember(wire.ReplaceMemberRequest(**fields))
        assert refused.value.code() == grpc.StatusCode.INVALID_ARGUMENT
        assert words in str(refused.value.details())
        (follower, _) = await cluster.followers()
        fields = {"peer_address": "127.0.0.1:1", "client_address": "127.0.0.1:2", "remove": 1, "add": 4}
        async with admin(follower) as operator:
            with pytest.raises(grpc.aio.AioRpcError) as refused:
                await operator.ReplaceMember(wire.ReplaceMemberRequest(**fields))
        assert refused.value.code() == grpc.StatusCode.FAILED_PRECONDITION
        assert f"ask the leader, replica {leader.config.replica}" in str(refused.value.details())
        assert leader.engine.driver.epoch == 1


# ------------------------------------------------------------------------------------------------------- startup errors


async def start_failure(cluster: Nodes, replica: int = 1, /, **settings: Any) -> Exception:
    """Start a replica that must fail with a one-line message, and return the error."""
    with pytest.raises(NodeFailure) as refused:
        await cluster.start(replica, **settings)
    assert "\n" not in str(refused.value)
    return refused.value


@pytest.fixture
async def stopped_cluster(tmp_path):
    """A stopped single-replica cluster that holds some keys."""
    async with nodes(tmp_path, count=1) as cluster:
        await cluster.start()
        async with await cluster.session() as session:
            for number in range(10):
                await session.put(b"key%d" % number, b"value")
        await cluster.stop()
        yield cluster
        # A failed start must leave the data intact.
        if not (tmp_path / "corrupted").exists():
            await cluster.start()
            async with await cluster.session() as session:
                assert await session.get(b"key9") == b"value"


async def test_an_unformatted_directory_is_refused(tmp_path):
    async with nodes(tmp_path, count=1) as cluster:
        failure = await start_failure(cluster, bootstrap=False)
        assert isinstance(failure, BadDataDirectory)
        assert "--bootstrap" in str(failure)
        assert not (tmp_path / "replica-1").exists()


async def test_the_directory_of_another_cluster_is_refused(stopped_cluster):
    failure = await start_failure(stopped_cluster, cluster="other")
    assert isinstance(failure, BadDataDirectory)
    assert "belongs to cluster 'test', not 'other'" in str(failure)
    assert "set `cluster` to 'test'" in str(failure)


async def test_the_directory_of_another_protocol_is_refused(stopped_cluster):
    failure = await start_failure(stopped_cluster, protocol__name="null")
    assert isinstance(failure, BadDataDirectory)
    assert "'null' is not what" in str(failure)
    failure = await start_failure(stopped_cluster, protocol__options="heartbeat_s=0.01")
    assert "heartbeat_s=0.01 is not what" in str(failure)


async def test_the_directory_of_a_later_release_is_refused(stopped_cluster):
    path = Path(stopped_cluster.config(1).data) / "FORMAT"
    content = path.read_bytes()
    path.write_bytes(re.sub(rb'"format":\d+', b'"format":99', content))
    failure = await start_failure(stopped_cluster)
    assert isinstance(failure, BadDataDirectory)
    assert "format 99" in str(failure)
    path.write_bytes(content)


async def test_a_directory_in_use_is_refused(stopped_cluster):
    await stopped_cluster.start()
    failure = await start_failure(stopped_cluster)
    assert isinstance(failure, BadDataDirectory)
    assert "is in use" in str(failure)
    await stopped_cluster.stop()


@pytest.mark.parametrize("field", ["listen.peer", "listen.client", "listen.metrics"])
async def test_a_port_in_use_is_a_one_line_error(stopped_cluster, field):
    (address,) = free_addresses(1)
    host, port = address.split(":")
    server = await asyncio.start_server(lambda *_: None, host, int(port))
    async with server:
        failure = await start_failure(stopped_cluster, **{field.replace(".", "__"): address})
    assert isinstance(failure, CannotListen)
    assert str(failure).startswith(f"{field}: cannot listen on {address}: ")
    assert "in use" in str(failure)


async def test_a_corrupt_log_fails_the_start(stopped_cluster):
    (stopped_cluster.root / "corrupted").touch()
    path = Path(stopped_cluster.config(1).data) / "log" / "data.mdb"
    content = bytearray(path.read_bytes())
    damaged = content.replace(b"key7", b"kex7")
    assert damaged != content
    path.write_bytes(damaged)
    failure = await start_failure(stopped_cluster)
    assert isinstance(failure, DataDamaged)
    assert failure.exit_status == EXIT_DAMAGED
    assert "replace" in str(failure)


@pytest.mark.replica_failure("Input/output error")
async def test_a_failed_sync_stops_the_replica_at_once_and_loses_nothing_acknowledged(tmp_path, monkeypatch):
    async with nodes(tmp_path, count=1, sync_mode="thread") as cluster:
        await cluster.start()
        leader = await cluster.leader()
        async with await attach(leader) as session:
            await session.put(b"acknowledged", b"yes")

            def fails(_groups):
                raise OSError(5, "Input/output error")

            monkeypatch.setattr(leader.disk.storage.log, "commit", fails)
            run = wire.Run(first_sequence=2, count=1, operations=b"\x91\x93\x01\xc4\x01k\xc4\x01v")
            await session.send(wire.ClientFrame(runs=[run]))
            failure = await failure_of(leader)
            assert "Input/output error" in str(failure)
            assert leader.engine.loop.halted
        await cluster.stop()
        await cluster.start()
        async with await cluster.session() as session:
            assert await session.get(b"acknowledged") == b"yes"
            assert await session.read(kv.Get(b"k")) == [kv.Got(1)]


@pytest.mark.replica_failure("something broke")
async def test_partial_writes_are_discarded_after_a_failure(tmp_path):
    async with nodes(tmp_path, count=1) as cluster:
        await cluster.start()
        leader = await cluster.leader()
        async with await attach(leader) as session:
            for number in range(5):
                await session.put(b"key", b"value%d" % number)
            digest = state_of(leader).digest().digest
            # Put the records in the open transaction without the applied position that belongs to them.
            state_of(leader).history.flush()
            leader.engine.fail(OSError("something broke"))
        await cluster.stop()
        await cluster.start()
        leader = await cluster.leader()
        await leader.engine.loop.until(lambda: state_of(leader).revision == 5)
        assert state_of(leader).digest().digest == digest
        async with await attach(leader) as session:
            (got,) = await session.read(kv.Get(b"key"))
            assert (got.item.version, got.item.value) == (5, b"value4")


async def test_the_state_is_committed_early_when_much_has_been_written(tmp_path):
    settings = {"storage__state_commit_ms": 3_600_000.0, "storage__state_commit_bytes": 100_000}
    async with nodes(tmp_path, count=1, **settings) as cluster:
        await cluster.start()
        leader = await cluster.leader()
        async with await attach(leader) as session:
            await session.put(b"key", bytes(10_000))
            assert leader.engine.metrics.checkpoints == 0
            for _ in range(10):
                await session.put(b"key", bytes(10_000))
            assert leader.engine.metrics.checkpoints == 1


async def fill_log(session: RawSession, node: Replica) -> None:
    """Overwrite one key with large values until a put is rejected."""
    for _ in range(100):
        await session.put(b"key", bytes(100_000))
        node.disk.storage.space._fresh_until = 0.0  # expire the cached free space check


async def test_a_nearly_full_log_rejects_writes_until_a_snapshot_frees_space(tmp_path):
    settings = {"protocol__options": "tail_slots=0,tail_bytes_max=0", "storage__log_map_bytes": 4 << 20}
    async with nodes(tmp_path, count=1, **settings) as cluster:
        await cluster.start()
        leader = await cluster.leader()
        async with await attach(leader) as session:
            with pytest.raises(RequestRejected) as refused:
                await fill_log(session, leader)
            assert (refused.value.code, refused.value.definite) == (wire.Code.STORAGE_FULL, True)
            assert "the log uses" in str(refused.value)
            async with admin(leader) as operator:
                await operator.TakeSnapshot(wire.TakeSnapshotRequest())
            await leader.engine.loop.until(lambda: leader.engine.availability.refusal() is None)
            await session.run(kv.Put(b"key", b"again"), first=session.sequence)
            assert await session.get(b"key") == b"again"


async def fill_state(session: RawSession, node: Replica) -> None:
    """Put large values under new keys until a put is rejected."""
    for number in range(1000):
        await session.run(*(kv.Put(b"key%06d/%d" % (number, index), bytes(30_000)) for index in range(10)))
        node.snapshots.checkpointer.commit()
        node.disk.storage.space._fresh_until = 0.0  # expire the cached free space check


async def test_a_state_that_is_nearly_full_can_still_be_emptied(tmp_path):
    async with nodes(tmp_path, count=1, storage__state_map_bytes=16 << 20) as cluster:
        await cluster.start()
        leader = await cluster.leader()
        async with await attach(leader) as session:
            with pytest.raises(RequestRejected) as refused:
                await fill_state(session, leader)
            assert (refused.value.code, refused.value.definite) == (wire.Code.STORAGE_FULL, True)
            assert "the state uses" in str(refused.value)
            for adding in ([kv.Put(b"k", b"v")], [kv.Delete(b"k"), kv.Put(b"k", b"v")], [kv.Add(b"k", 1)]):
                with pytest.raises(RequestRejected) as refused:
                    await session.run(*adding)
                assert (refused.value.code, refused.value.definite) == (wire.Code.STORAGE_FULL, True)
        # A new session must be able to free space too.
        async with await attach(leader) as session:
            (deleted,) = await session.run(kv.DeleteRange(b"key", b"kez"))
            assert deleted.count > 300
            assert leader.engine.availability.refusal() is not None, "the history still holds the deleted values"
            await session.run(kv.Get(b"k"), kv.Compact(deleted.revision))
            await eventually(lambda: leader.engine.availability.refusal() is None, "free space")
            assert leader.disk.storage.state.usage().used_bytes < 1 << 20
            await session.put(b"key", b"again")
            assert await session.get(b"key") == b"again"


async def test_garbage_is_collected_after_a_compaction_without_further_writes(tmp_path):
    async with nodes(tmp_path, count=1) as cluster:
        await cluster.start()
        leader = await cluster.leader()
        async with await attach(leader) as session:
            for _ in range(20):
                await session.run(*(kv.Put(b"key%d" % (index % 10), bytes(100)) for index in range(1000)))
                session.acknowledged = session.sequence
            (compacted,) = await session.run(kv.Compact(20_000))
            assert isinstance(compacted, kv.Compacted)
            await eventually(lambda: not state_of(leader).gc_pending, "garbage collection")
            assert state_of(leader).store.count("history") == 10

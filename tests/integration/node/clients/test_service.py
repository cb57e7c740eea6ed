"""Tests of the Session and Admin services of in-process replicas, through a raw frame-level client."""

import asyncio
import contextlib
import threading
from functools import partial

import grpc
import msgspec
import pytest
import pytest_asyncio
from prometheus_client.parser import text_string_to_metric_families

from replica.kv import batches
from replica.kv import operations as kv
from replica.kv.machine import digest_of
from replica.node.persistence.scans import ScanCancelled
from replica.node.replica import Replica
from replica.node.telemetry.stages import STAGES
from replica.wire import typed as wire
from tests.support.nodes import RawSession, RequestRejected, admin, attach, eventually, nodes, state_of

pytestmark = [pytest.mark.heavy, pytest.mark.asyncio(loop_scope="module")]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory):
    async with nodes(tmp_path_factory.mktemp("cluster")) as cluster:
        await cluster.start()
        yield cluster


@pytest.mark.parametrize("sync_mode", ["inline", "thread"])
async def test_a_put_can_be_read_on_every_replica(tmp_path, sync_mode):
    async with nodes(tmp_path, sync_mode=sync_mode) as cluster:
        await cluster.start()
        leader = await cluster.leader()
        assert leader.disk.writer.mode == sync_mode
        async with await attach(leader) as session:
            revisions = [await session.put(b"key%d" % number, b"value") for number in range(5)]
            assert revisions == sorted(set(revisions))
            assert await session.get(b"key3") == b"value"
            assert await session.get(b"absent") is None
        await cluster.converge()
        for follower in await cluster.followers():
            async with await attach(follower, nonce=b"") as reader:
                assert await reader.get(b"key3", wire.Consistency.STALE) == b"value"


async def test_a_batch_is_answered_in_order_and_is_visible_to_the_next_read(cluster):
    async with await cluster.session() as session:
        results = await session.run(
            kv.Put(b"a", b"1"),
            kv.Put(b"a", b"2", previous=True),
            kv.Add(b"n", 5),
            kv.Put(b"a", b"3", if_revision=99),
            kv.Delete(b"a"),
        )
        kinds = [type(result) for result in results]
        assert kinds == [kv.Written, kv.Written, kv.Added, kv.Failed, kv.Deleted]
        assert results[1].previous.value == b"1"
        assert results[3].code == kv.Failure.CONDITION
        assert await session.get(b"a") is None
        assert await session.get(b"n") == b"5"


async def test_a_retried_sequence_is_applied_exactly_once(cluster):
    leader = await cluster.leader()
    async with await attach(leader) as session:
        (first,) = await session.run(kv.Add(b"counter", 1))
        (again,) = await session.run(kv.Add(b"counter", 1), first=1)
        assert (first, again) == (first, first)
        name = session.session
    async with await attach(leader, session=name) as session:
        assert session.session == name
        (after,) = await session.run(kv.Add(b"counter", 1), first=1)
        assert after == first
        assert await session.get(b"counter") == b"1"


def _knows_a_leader(node: Replica) -> bool:
    return node.engine.leader() != (0, "")


async def test_a_follower_names_the_leader_and_says_that_nothing_was_proposed(cluster):
    leader = await cluster.leader()
    address = f"127.0.0.1:{leader.client_port}"
    async with await attach(leader) as session:
        name = session.session
    for follower in await cluster.followers():
        await follower.engine.loop.until(partial(_knows_a_leader, follower))
        with pytest.raises(RequestRejected) as refused:
            await attach(follower)
        assert (refused.value.code, refused.value.definite) == (wire.Code.NOT_LEADER, True)
        assert refused.value.leader_address == address
        async with await attach(follower, session=name) as session:
            assert session.welcome.leader_address == address
            with pytest.raises(RequestRejected) as refused:
                await session.put(b"refused", b"value")
            assert (refused.value.code, refused.value.definite) == (wire.Code.NOT_LEADER, True)
            with pytest.raises(RequestRejected) as refused:
                await session.get(b"key")
            assert refused.value.code == wire.Code.NOT_LEADER
            assert await session.get(b"refused", wire.Consistency.STALE) is None


async def test_a_read_through_the_log_is_answered_like_any_other(cluster):
    async with await cluster.session() as session:
        await session.put(b"key", b"value")
        assert await session.get(b"key", wire.Consistency.LOG) == b"value"
        assert await session.get(b"key", wire.Consistency.READ_INDEX) == b"value"
        with pytest.raises(RequestRejected) as refused:
            await session.get(b"key", wire.Consistency.QUORUM)
        assert (refused.value.code, refused.value.definite) == (wire.Code.UNSUPPORTED, True)
        with pytest.raises(RequestRejected) as refused:
            await session.read(kv.Put(b"key", b"sneaked in"), consistency=wire.Consistency.LOG)
        assert refused.value.code == wire.Code.INVALID
        assert await session.get(b"key") == b"value"


@pytest.mark.parametrize(
    ("operations", "code"),
    [
        ([kv.Put(b"k" * (kv.KEY_BYTES_MAX + 1), b"v")], wire.Code.TOO_LARGE),
        ([kv.Put(b"k", b"v" * (kv.VALUE_BYTES_MAX + 1))], wire.Code.TOO_LARGE),
        ([kv.Put(b"k%d" % number, b"v" * 1000) for number in range(kv.BATCH_OPERATIONS_MAX + 1)], wire.Code.TOO_LARGE),
        ([kv.Put(b"k%d" % number, bytes(kv.VALUE_BYTES_MAX)) for number in range(3)], wire.Code.TOO_LARGE),
        ([kv.Put(b"", b"v")], wire.Code.INVALID),
        ([kv.OpenSession(b"nonce")], wire.Code.INVALID),
    ],
    ids=["key", "value", "operations in a batch", "bytes in a batch", "empty key", "operation that is not for clients"],
)
async def test_oversized_or_malformed_operations_are_rejected_before_they_are_proposed(cluster, operations, code):
    leader = await cluster.leader()
    async with await attach(leader) as session:
        applied = state_of(leader).applied
        with pytest.raises(RequestRejected) as refused:
            await session.run(*operations)
        assert (refused.value.code, refused.value.definite) == (code, True)
        assert "\n" not in str(refused.value)
        assert state_of(leader).applied == applied
        assert await session.put(b"key", b"the session goes on")


async def test_undecodable_operations_are_rejected_and_the_stream_stays_open(cluster):
    async with await cluster.session() as session:
        for junk in (b"", b"\xc1", b"\x91\x91\x01", b"\x92" * 40, b"\xdd\xff\xff\xff\xff"):
            with pytest.raises(RequestRejected) as refused:
                await session.run_encoded(junk, 1)
            assert (refused.value.code, refused.value.definite) == (wire.Code.INVALID, True)
        assert await session.put(b"key", b"value")


async def test_an_oversized_frame_ends_the_stream_but_not_the_session(cluster):
    leader = await cluster.leader()
    async with await attach(leader) as session:
        name = session.session
        run = wire.Run(first_sequence=1, count=1, operations=bytes(leader.config.limits.frame_bytes_max + (2 << 20)))
        await session.send(wire.ClientFrame(runs=[run]))
        with pytest.raises(grpc.RpcError, match=r"exceeds the limit"):
            await session.ended()
    async with await attach(leader, session=name) as session:
        assert await session.put(b"key", b"value")


async def test_a_client_of_another_wire_version_is_rejected(cluster):
    leader = await cluster.leader()
    with pytest.raises(RequestRejected) as refused:
        await attach(leader, wire_version=99)
    assert refused.value.code == wire.Code.WIRE_VERSION
    assert "version 99" in str(refused.value)
    assert refused.value.definite


async def test_a_client_of_another_cluster_is_rejected(cluster):
    with pytest.raises(RequestRejected) as refused:
        await cluster.session(cluster="elsewhere")
    assert refused.value.code == wire.Code.WRONG_CLUSTER
    async with await cluster.session(cluster="test") as session:
        assert session.welcome.cluster == "test"


async def test_a_stream_without_a_handshake_is_rejected(cluster):
    leader = await cluster.leader()
    async with RawSession(f"127.0.0.1:{leader.client_port}") as session:
        await session.send(wire.ClientFrame(runs=[wire.Run(first_sequence=1, count=1)]))
        frame = await session.receive()
        assert frame.rejections[0].code == wire.Code.INVALID
        assert await session.ended() is None


async def test_an_unknown_session_is_reported_and_never_created(cluster):
    leader = await cluster.leader()
    async with await attach(leader, session=4711) as session:
        (result,) = await session.run(kv.Put(b"unknown session", b"value"))
        assert result.code == kv.Failure.SESSION_UNKNOWN
        assert await session.get(b"unknown session") is None


async def test_opening_a_session_is_idempotent_for_the_same_nonce(cluster):
    leader = await cluster.leader()
    before = len(leader.engine.state.machine.sessions)
    nonce = b"the same client"
    async with await attach(leader, nonce=nonce) as first, await attach(leader, nonce=nonce) as second:
        assert first.session == second.session
        assert await second.put(b"key", b"value")
    assert len(leader.engine.state.machine.sessions) == before + 1


async def test_a_client_that_reconnects_while_its_session_is_opening_gets_that_session(cluster, monkeypatch):
    leader = await cluster.leader()
    before = len(leader.engine.state.machine.sessions)
    held = []
    propose = leader.engine.propose_detached

    def hold(*arguments, **options):
        held.append(lambda: propose(*arguments, **options))

    monkeypatch.setattr(leader.engine, "propose_detached", hold)
    nonce = b"a reconnecting client"
    first_attempt = asyncio.create_task(attach(leader, nonce=nonce))
    await eventually(lambda: held, "the proposal that opens the session")
    again = asyncio.create_task(attach(leader, nonce=nonce))
    await asyncio.gather(first_attempt, return_exceptions=True)
    held[0]()
    async with await again as session:
        assert await session.put(b"key", b"value")
    assert len(held) == 1
    assert len(leader.engine.state.machine.sessions) == before + 1
    if not first_attempt.cancelled() and first_attempt.exception() is None:
        await first_attempt.result().close()


@pytest.mark.parametrize("session", [1 << 63, (1 << 64) - 1])
async def test_an_out_of_range_session_id_is_refused(cluster, session):
    leader = await cluster.leader()
    async with await attach(leader, session=session) as forged:
        assert forged.session == 0, "the handshake must fail"
    async with await attach(leader) as good:
        assert await good.put(b"key", b"value")


async def test_a_second_stream_of_a_session_replaces_the_first(cluster):
    leader = await cluster.leader()
    async with await attach(leader) as first, await attach(leader, session=first.session) as second:
        closing = await first.ended()
        assert closing is not None
        assert "another stream" in closing.message
        assert await second.put(b"key", b"value")


async def test_goodbye_closes_the_session(cluster):
    leader = await cluster.leader()
    async with await attach(leader) as session:
        name = session.session
        assert name in state_of(leader).sessions
        await session.send(wire.ClientFrame(goodbye=True))
        await session.ended()
    await eventually(lambda: name not in state_of(leader).sessions, "the session closed")


async def test_a_batch_max_of_one_preserves_the_order_of_operations(tmp_path):
    async with nodes(tmp_path, batch_max=1) as cluster:
        await cluster.start()
        leader = await cluster.leader()
        async with await attach(leader) as session:
            results = await session.run(*(kv.Add(b"counter", 1) for _ in range(20)))
            assert [result.value for result in results] == list(range(1, 21))
        await cluster.converge()


async def test_a_full_queue_refuses_before_proposing(tmp_path):
    async with nodes(tmp_path, limits__queued_operations_max=10) as cluster:
        await cluster.start()
        leader = await cluster.leader()
        async with await attach(leader) as session:
            with pytest.raises(RequestRejected) as refused:
                await session.run(*(kv.Put(b"k%d" % number, b"v") for number in range(11)))
            assert (refused.value.code, refused.value.definite) == (wire.Code.OVERLOADED, True)
            assert state_of(leader).revision == 0
            assert len(await session.run(*(kv.Put(b"k%d" % number, b"v") for number in range(10)))) == 10


async def test_a_client_that_does_not_read_its_responses_is_disconnected(tmp_path):
    async with nodes(tmp_path, count=1, limits__read_timeout_s=1.0) as cluster:
        await cluster.start()
        leader = await cluster.leader()
        async with await attach(leader) as session:
            await session.put(b"big", bytes(1 << 20))
            encoded = batches.encode_operations([kv.Get(b"big"), kv.Get(b"big")])
            closing = None
            # Sending on an ended stream raises an error, which hides the stream's last frame.
            with contextlib.suppress(grpc.RpcError):
                for number in range(100):
                    if leader.engine.metrics.sessions_closed_slow:
                        break
                    read = wire.Read(id=number + 1, count=2, operations=encoded)
                    await session.send(wire.ClientFrame(reads=[read]))
                await eventually(lambda: leader.engine.metrics.sessions_closed_slow, "the stream is closed")
                closing = await session.ended()
            assert leader.engine.metrics.sessions_closed_slow == 1
            await eventually(
                lambda: not leader.engine.responses.used and not leader.engine.sessions.reads.waiting, "memory is free"
            )
            assert closing is None or closing.code == wire.Code.OVERLOADED


async def test_a_full_disk_rejects_writes_before_proposing_until_space_is_freed(cluster, monkeypatch):
    leader = await cluster.leader()
    async with admin(leader) as operator, await attach(leader) as session:
        await session.put(b"key", b"before")
        for follower in await cluster.followers():
            monkeypatch.setattr(follower.disk.storage.space, "pretend_full", True)  # or it would take over
        await operator.InjectFaults(wire.InjectFaultsRequest(disk_full=True))
        with pytest.raises(RequestRejected) as refused:
            await session.put(b"key", b"never")
        assert (refused.value.code, refused.value.definite) == (wire.Code.STORAGE_FULL, True)
        assert await session.get(b"key") == b"before"
        await operator.InjectFaults(wire.InjectFaultsRequest(disk_full=False))
        session.sequence = 1
        await session.put(b"key", b"after")
        assert await session.get(b"key") == b"after"


async def test_metrics_include_command_stages_and_resource_usage(cluster):
    leader = await cluster.leader()
    async with admin(leader) as operator, await attach(leader) as session:
        for number in range(20):
            await session.put(b"key", b"%d" % number)
        text = (await operator.Metrics(wire.MetricsRequest())).exposition
    found = {sample.name: sample.value for family in text_string_to_metric_families(text) for sample in family.samples}
    for stage in STAGES:
        assert found[f"synod_stage_{stage}_seconds_count"] >= 1, stage
        assert found[f"synod_stage_{stage}_seconds_sum"] >= 0, stage
    assert found["synod_processor_seconds_total"] > 0
    assert found["synod_resident_bytes"] > 1 << 20
    assert found["synod_log_written_bytes_total"] > 0
    assert found["synod_peer_sent_bytes_total"] > 0
    assert found["synod_peer_received_bytes_total"] > 0


async def test_link_shaping_is_independent_of_faults_and_shows_in_round_trips(cluster):
    leader = await cluster.leader()
    peers = [replica for replica in cluster.members if replica != leader.config.replica]
    async with admin(leader) as operator:
        shapes = [wire.LinkFault(peer=peer, delay_ms=30) for peer in peers]
        await operator.InjectFaults(wire.InjectFaultsRequest(shapes=shapes, reshape=True))
        await operator.InjectFaults(wire.InjectFaultsRequest(heal=True))  # does not remove the shaping
        reply = await operator.MeasureLinks(wire.MeasureLinksRequest(samples=2))
        assert sorted(link.peer for link in reply.links) == peers
        assert all(len(link.round_trip_ms) == 2 and min(link.round_trip_ms) >= 29.5 for link in reply.links)
        wrong = wire.LinkFault(peer=peers[0], jitter_shape="square")
        with pytest.raises(grpc.RpcError) as refused:
            await operator.InjectFaults(wire.InjectFaultsRequest(shapes=[wrong], reshape=True))
        assert "jitter_shape" in str(refused.value.details())


async def test_link_shaping_survives_a_restart(tmp_path):
    async with nodes(tmp_path) as cluster:
        await cluster.start()
        await cluster.ready()
        async with admin(cluster.running[1]) as operator:
            shapes = [wire.LinkFault(peer=2, delay_ms=30)]
            await operator.InjectFaults(wire.InjectFaultsRequest(shapes=shapes, reshape=True))
        for enabled, delay_s in ((True, 0.03), (False, 0.0)):
            await cluster.stop(1)
            await cluster.start(1, enable_fault_injection=enabled)
            assert cluster.running[1].links.transport._fault_towards(2).delay_s == delay_s


async def test_a_replica_keeps_serving_while_it_computes_a_digest(tmp_path, monkeypatch):
    begun, release = threading.Event(), threading.Event()

    def slow_digest(reader, *, between):
        begun.set()
        release.wait(60)
        return digest_of(reader, between=between)

    monkeypatch.setattr("replica.node.state.digest_of", slow_digest)
    async with nodes(tmp_path, count=1) as cluster:
        await cluster.start()
        leader = await cluster.leader()
        async with admin(leader) as operator, await attach(leader) as session:
            await session.put(b"key", b"value")
            before = state_of(leader).digest()
            request = asyncio.ensure_future(operator.Digest(wire.DigestRequest(at_least=before.applied)))
            try:
                await eventually(begun.is_set, "the start of the digest")
                await session.put(b"key", b"another")
                assert await session.get(b"key") == b"another"
                assert not request.done()
            finally:
                release.set()
            reply = await request
            assert (reply.applied, reply.revision, reply.keys, reply.digest) == msgspec.structs.astuple(before)
            reply = await operator.Digest(wire.DigestRequest())
            assert reply.digest == state_of(leader).digest().digest != before.digest


async def test_a_stopping_replica_cancels_the_digest_in_progress(tmp_path, monkeypatch):
    cancelled = threading.Event()

    def endless_digest(_reader, *, between):
        try:
            while True:
                between()
        except ScanCancelled:
            cancelled.set()
            raise

    monkeypatch.setattr("replica.node.state.digest_of", endless_digest)
    async with nodes(tmp_path, count=1) as cluster:
        await cluster.start()
        leader = await cluster.leader()
        async with admin(leader) as operator:
            request = asyncio.ensure_future(operator.Digest(wire.DigestRequest()))
            await eventually(lambda: leader.snapshots.scans._concurrent, "the start of the digest")
            await cluster.stop()
            assert cancelled.is_set()
            with pytest.raises(grpc.RpcError):
                await request

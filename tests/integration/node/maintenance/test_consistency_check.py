"""Tests of the consistency check, which finds diverged replicas and the revision at which they diverged."""

import asyncio

import pytest
from msgspec.structs import replace

from replica.consensus.abd.messages import TABLE
from replica.consensus.interface import Put
from replica.kv import operations as kv
from replica.kv.fingerprints import Fingerprint
from replica.kv.layout import HISTORY, prefix_of
from replica.node.availability import Condition
from replica.node.errors import DataDamaged
from replica.node.maintenance.consistency_check import CheckFailed, ConsistencyChecker
from replica.node.replica import Replica
from replica.node.telemetry.health_state import Check
from replica.transport import Unanswered
from replica.wire import typed as wire
from tests.support.nodes import Nodes, admin, attach, eventually, nodes, state_of


def tamper(node: Replica, key: bytes, value: bytes) -> None:
    """Change a stored value and keep its checksum valid, so that only a comparison of replicas finds it."""
    machine = state_of(node)
    machine.commit()
    record_key, data = machine.store.seek(HISTORY, prefix_of(key))
    assert value[:-1] in data
    machine.store.put(HISTORY, record_key, data.replace(value, value[:-1] + b"!"))
    machine.store.commit()
    machine.reload()


async def verify(cluster: Nodes) -> wire.VerifyReply:
    async with admin(await cluster.leader()) as stub:
        return await stub.Verify(wire.VerifyRequest())


async def fill(cluster: Nodes, count: int) -> None:
    async with await cluster.session() as session:
        for first in range(0, count, 250):
            numbers = range(first, min(first + 250, count))
            await session.run(*(kv.Put(b"key%d" % number, b"value-%d" % number) for number in numbers))
    await cluster.converge()


async def test_identical_replicas_pass_the_check(tmp_path):
    async with nodes(tmp_path) as cluster:
        await cluster.start()
        await cluster.ready()
        await fill(cluster, 50)
        reply = await verify(cluster)
        assert not reply.differ
        assert reply.compared == reply.parts
        assert len({(each.position, each.digest) for each in reply.replicas}) == 1
        assert [each.replica for each in reply.replicas] == [1, 2, 3]


@pytest.mark.heavy
async def test_a_diverged_replica_is_named_and_stops_serving(tmp_path):
    async with nodes(tmp_path) as cluster:
        await cluster.start()
        await cluster.ready()
        await fill(cluster, 3000)
        [diverged, other] = await cluster.followers()
        name = diverged.config.replica
        tamper(diverged, b"key1234", b"value-1234")

        reply = await verify(cluster)

        assert reply.differ
        assert reply.finding == "from revision 1235 on"
        problems = {each.replica: each.problem for each in reply.replicas}
        assert problems.pop(name).startswith(f"replica {name} differs from ")
        assert set(problems.values()) == {""}
        await eventually(
            lambda: (Condition.DAMAGED in diverged.engine.availability) and not diverged.housekeeper.ready,
            "the replica stops serving",
        )
        assert f"synod member replace {name}" in diverged.links.readiness_problem()
        async with admin(other) as stub:
            status = await stub.Status(wire.StatusRequest())
        assert {each.replica for each in status.members if each.alarm} == {name}
        other.housekeeper.refresh_gauges()
        assert other.engine.metrics.values()["replicas_differing"] == 1
        async with await cluster.session() as session:
            assert await session.get(b"key1234") == b"value-1234"

        await cluster.stop(name)
        with pytest.raises(DataDamaged, match=r"differs from .* from revision 1235 on"):
            await cluster.start(name)


async def test_two_replicas_that_differ_both_raise_an_alarm_and_keep_serving(tmp_path):
    async with nodes(tmp_path, count=2) as cluster:
        await cluster.start()
        await cluster.ready()
        await fill(cluster, 10)
        [diverged] = await cluster.followers()
        tamper(diverged, b"key3", b"value-3")
        reply = await verify(cluster)
        assert reply.differ
        assert all(each.problem for each in reply.replicas)
        assert not any((Condition.DAMAGED in node.engine.availability) for node in cluster.running.values())
        async with await cluster.session() as session:
            await session.put(b"more", b"is taken")


@pytest.mark.heavy
@pytest.mark.parametrize("protocol", ["multipaxos", "mencius", "chain"])
async def test_the_check_runs_periodically(tmp_path, protocol, monkeypatch):
    """Includes protocols without a leader."""
    # The pause grows with the duration of the last check, to minutes on a busy machine.
    monkeypatch.setattr("replica.node.maintenance.integrity.COMPARING_SHARE_MAX", 1.0)
    async with nodes(tmp_path, protocol__name=protocol, integrity__compare_every_s=0.2) as cluster:
        await cluster.start()
        await cluster.ready()
        await fill(cluster, 10)
        [diverged, _] = await cluster.followers()
        tamper(diverged, b"key7", b"value-7")
        await eventually(lambda: Condition.DAMAGED in diverged.engine.availability, "the divergence is detected")


@pytest.mark.heavy
@pytest.mark.parametrize("failure", ["no decision", "no fingerprint"])
async def test_a_periodic_check_that_fails_is_a_warning_until_one_succeeds(tmp_path, monkeypatch, failure):
    def warnings():
        problems = (each for node in cluster.running.values() for each in node.engine.health.problems)
        return [each.message for each in problems if each.check is Check.COMPARISON and not each.blocking]

    async def fail(*_):
        raise CheckFailed(failure) if failure == "no decision" else Unanswered(failure)

    monkeypatch.setattr("replica.node.maintenance.integrity.COMPARING_SHARE_MAX", 1.0)
    monkeypatch.setattr("replica.node.maintenance.integrity.POLL_S", 0.02)
    async with nodes(tmp_path, integrity__compare_every_s=0.2) as cluster:
        with monkeypatch.context() as patch:
            patch.setattr(ConsistencyChecker, "_propose" if failure == "no decision" else "_collect", fail)
            await cluster.start()
            await cluster.ready()
            await eventually(lambda: any(failure in each for each in warnings()), "a replica warns")
        await eventually(lambda: not warnings(), "the warning ends")


@pytest.mark.heavy
async def test_a_drained_replica_does_not_fail_the_periodic_check(tmp_path):
    async with nodes(tmp_path) as cluster:
        await cluster.start()
        await cluster.ready()
        leader, [drained, _] = await cluster.leader(), await cluster.followers()
        async with admin(drained) as stub:
            await stub.Drain(wire.DrainRequest())
        await leader.integrity._compare()
        assert not leader.engine.health.failed_comparison


@pytest.mark.heavy
async def test_a_stopped_replica_is_listed_without_a_digest(tmp_path):
    async with nodes(tmp_path) as cluster:
        await cluster.start()
        await cluster.ready()
        [stopped, _] = await cluster.followers()
        await cluster.stop(stopped.config.replica)
        reply = await verify(cluster)
        assert not reply.differ
        assert [each.replica for each in reply.replicas if not each.digest] == [stopped.config.replica]


@pytest.mark.heavy
@pytest.mark.parametrize("protocol", ["epaxos", "wpaxos"])
async def test_per_key_protocols_are_compared_key_by_key(tmp_path, protocol):
    async with nodes(tmp_path, protocol__name=protocol) as cluster:
        await cluster.start()
        await cluster.ready()
        node = cluster.running[1]
        async with await attach(node) as session:
            for number in range(50):
                await session.put(b"key%d" % number, b"value-%d" % number)
        diverged = cluster.running[3]
        await eventually(
            lambda: all(
                each.engine.state.machine.progress == node.engine.state.machine.progress
                for each in cluster.running.values()
            ),
            "all replicas have applied everything",
        )

        finding, answers = await node.checker.check()
        assert not finding.differing
        assert finding.compared == finding.parts
        assert {each.keys for each in answers.values()} == {50}

        diverged.engine.state.machine.commit()
        record = diverged.engine.state.machine.change(b"key7")
        record.item = replace(record.item, value=b"value-!")
        finding, _ = await node.checker.check()
        assert finding.diverged == (3,)
        assert Condition.DAMAGED in diverged.engine.availability


@pytest.mark.heavy
async def test_registers_are_compared_where_they_have_the_same_stamp(tmp_path):
    async with nodes(tmp_path, protocol__name="abd") as cluster:
        await cluster.start()
        await cluster.ready()
        node, diverged = cluster.running[1], cluster.running[3]
        async with await attach(node) as session:
            for number in range(30):
                await session.put(b"key%d" % number, b"value-%d" % number)

        async def found():
            finding, answers = await node.checker.check()
            return finding if {each.keys for each in answers.values()} == {30} else None

        while not (finding := await found()):
            pass  # the last writes have not reached every replica yet
        assert not finding.differing

        reader = diverged.disk.storage.log.reader(diverged.engine.driver.spec)
        register = reader.get(TABLE, b"key7")
        await diverged.engine.loop.commit([Put(TABLE, b"key7", replace(register, record=register.record[:-1] + b"!"))])
        assert (await found()).diverged == (3,)
        assert Condition.DAMAGED in diverged.engine.availability


@pytest.mark.heavy
@pytest.mark.parametrize("protocol", ["multipaxos", "epaxos", "wpaxos", "abd"])
async def test_concurrent_writes_never_cause_a_reported_divergence(tmp_path, protocol):
    async with nodes(tmp_path, protocol__name=protocol) as cluster:
        await cluster.start()
        await cluster.ready()
        leader = await cluster.leader()
        writing = [leader] if leader.engine.driver.capabilities.routing == "leader" else list(cluster.running.values())
        stop = asyncio.Event()

        async def write(node: Replica, number: int) -> None:
            async with await attach(node) as session:
                while not stop.is_set():
                    for key in range(20):
                        await session.put(
                            b"key%d" % (key * (number + 1) % 30), b"%d by %d" % (session.sequence, number)
                        )

        writers = [asyncio.ensure_future(write(node, number)) for number, node in enumerate(writing * 2)]
        try:
            for _ in range(5):
                finding, answers = await leader.checker.check()
                assert not finding.differing, finding
                assert all(isinstance(each, Fingerprint) for each in answers.values()), answers
        finally:
            stop.set()
            await asyncio.gather(*writers)

"""The read barrier against a scripted leader: which reads an answer releases, and when."""

import asyncio
from types import SimpleNamespace

import pytest

from replica.client.errors import Closed, Compacted, FutureRevision, Unavailable
from replica.gateways import barrier
from replica.kv.operations import Got


class FakeReplica:
    """A barrier, the state behind it, and the queries it has sent."""

    def __init__(self, timeout_s=60.0):
        self.history = SimpleNamespace(revision=5, compacted=0, at=self.at)
        self.queries = []
        self.halted = False
        self.woken = 0
        self.barrier = barrier.ReadBarrier(SimpleNamespace(loop=self), lambda: self.history, self.send_read, timeout_s)

    def send_read(self, _waiter, get):
        self.queries.append(get)

    def at(self, key, revision):
        if key == b"damaged":
            raise OSError("unreadable")
        return key, revision

    def wake(self):
        self.woken += 1

    async def until(self, _condition):
        await asyncio.sleep(0)

    def read(self, key=b"k", **options):
        future = asyncio.get_running_loop().create_future()
        self.barrier.wait(future, key, **options)
        return future


async def iterations(count=5):
    for _ in range(count):
        await asyncio.sleep(0)


async def test_reads_of_one_iteration_share_a_round_and_later_ones_wait_for_the_next():
    replica = FakeReplica()
    early = [replica.read() for _ in range(10)]
    await iterations()
    late = [replica.read(alone=True) for _ in range(10)]
    await iterations()
    assert len(replica.queries) == 1
    replica.barrier.set_result(Got(5))
    await iterations()
    assert [each.result() for each in early] == [Got(5, (b"k", 5))] * 10
    assert not any(each.done() for each in late)
    assert len(replica.queries) == 2
    replica.barrier.set_result(Got(5))
    await iterations()
    assert all(each.done() for each in late)
    assert len(replica.queries) == 2


async def test_a_read_waits_until_the_leaders_revision_and_compaction_are_applied():
    replica = FakeReplica()
    read = replica.read(alone=True)
    replica.barrier.set_exception(Compacted("gone", 4))
    assert [each.revision for each in replica.queries] == [1, 4]
    replica.barrier.set_result(Got(7))
    assert replica.woken, "a follower would go on deferring what the read waits for"
    for revision, compacted in ((5, 4), (7, 0)):
        replica.history.revision, replica.history.compacted = revision, compacted
        await iterations()
        assert not read.done()
    replica.history.compacted = 4
    assert await read == Got(7, (b"k", 7))


async def test_an_empty_store_is_current():
    replica = FakeReplica()
    read = replica.read(None, alone=True)
    replica.barrier.set_exception(FutureRevision("nothing yet"))
    assert read.result() is None


async def test_a_failed_round_fails_only_its_own_reads():
    replica = FakeReplica(timeout_s=0.0)
    first, second = replica.read(alone=True), replica.read()
    replica.barrier.set_exception(Unavailable("no leader"))
    assert isinstance(first.exception(), Unavailable)
    await iterations()
    third = replica.read()
    replica.barrier.set_result(Got(9))
    with pytest.raises(Unavailable, match="catch up with the leader"):
        await second
    await iterations()
    replica.barrier.set_result(Got(5))
    assert third.result().revision == 5


async def test_a_cancelled_or_failing_read_strands_no_other():
    replica = FakeReplica()
    cancelled, damaged, sound = replica.read(), replica.read(b"damaged"), replica.read()
    await iterations()
    cancelled.cancel()
    replica.barrier.set_result(Got(5))
    assert (await sound).revision == 5
    assert isinstance(damaged.exception(), OSError)


async def test_a_batch_beyond_the_budget_continues_in_later_iterations(monkeypatch):
    monkeypatch.setattr(barrier, "RELEASE_S_MAX", -1.0)
    replica = FakeReplica()
    reads = [replica.read() for _ in range(4)]
    await iterations()
    replica.barrier.set_result(Got(5))
    assert [each.done() for each in reads] == [True, False, False, False]
    await asyncio.gather(*reads)


async def test_closing_fails_waiting_reads():
    replica = FakeReplica()
    reads = [replica.read(alone=True), replica.read()]
    replica.barrier.close()
    assert all(isinstance(each.exception(), Closed) for each in reads)

"""The read barrier against a scripted leader: which reads an answer releases, and when."""

import asyncio
from types import SimpleNamespace

import pytest

from replica.client.errors import Closed, Compacted, FutureRevision, Unavailable
from replica.consensus.interface import Reason, RejectRequest
from replica.gateways import barrier
from replica.gateways.read_rounds import ReadRounds
from replica.kv.operations import AuthStatus, Got


@pytest.fixture(autouse=True)
def no_real_delays(monkeypatch):
    monkeypatch.setattr(barrier, "LINGER_S", 600.0)
    monkeypatch.setattr(barrier, "RETRY_S", 0.0)


class FakeReplica:
    """A barrier, the state behind it, and the queries it has sent."""

    def __init__(self, timeout_s=60.0, *, follower_reads=False, mode="auto", read_timeout_s=60.0):
        self.history = SimpleNamespace(revision=5, compacted=0, at=self.at)
        self.queries = []
        self.waiters = []
        self.halted = False
        self.woken = 0
        self.requests = []
        self.access = SimpleNamespace(replicated=False, state=SimpleNamespace(changes=0))
        engine = SimpleNamespace(
            loop=self,
            access=self.access,
            serves_follower_reads=follower_reads,
            config=SimpleNamespace(reads=mode),
            driver=SimpleNamespace(capabilities=SimpleNamespace(reads={"log", "read-index"})),
        )
        rounds = ReadRounds(engine, lambda: self.history, self.send_read, timeout_s)
        self.barrier = barrier.ReadBarrier(rounds.start, lambda: self.history, read_timeout_s)

    def request(self, _make, answered):
        self.requests.append(answered)

    def send_read(self, waiter, get):
        self.query = waiter
        self.waiters.append(waiter)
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


async def test_a_round_without_a_read_index_also_waits_for_changes_of_users():
    replica = FakeReplica()
    replica.access.replicated = True
    read = replica.read(alone=True)
    for waiter, result in zip(replica.waiters, (Got(5), AuthStatus(5, True, 2, 1)), strict=True):
        waiter.set_result(result)
    await iterations()
    assert not read.done()
    replica.access.state.changes = 1
    assert (await read).revision == 5


async def test_reads_of_one_iteration_share_a_round_and_later_ones_wait_for_the_next():
    replica = FakeReplica()
    early = [replica.read() for _ in range(10)]
    await iterations()
    late = [replica.read(alone=True) for _ in range(10)]
    await iterations()
    assert len(replica.queries) == 1
    replica.query.set_result(Got(5))
    await iterations()
    assert [each.result() for each in early] == [Got(5, (b"k", 5))] * 10
    assert not any(each.done() for each in late)
    assert len(replica.queries) == 2
    replica.query.set_result(Got(5))
    await iterations()
    assert all(each.done() for each in late)
    assert len(replica.queries) == 2


async def test_a_read_waits_until_the_leaders_revision_and_compaction_are_applied():
    replica = FakeReplica()
    read = replica.read(alone=True)
    replica.query.set_exception(Compacted("gone", 4))
    assert [each.revision for each in replica.queries] == [1, 4]
    replica.query.set_result(Got(7))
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
    replica.query.set_exception(FutureRevision("nothing yet"))
    assert read.result() is None


async def test_a_failed_round_fails_only_its_own_reads():
    replica = FakeReplica(timeout_s=0.0)
    first, second = replica.read(alone=True), replica.read()
    replica.query.set_exception(Unavailable("no leader"))
    assert isinstance(first.exception(), Unavailable)
    await iterations()
    third = replica.read()
    replica.query.set_result(Got(9))
    with pytest.raises(Unavailable, match="catch up with the leader"):
        await second
    await iterations()
    replica.query.set_result(Got(5))
    assert third.result().revision == 5


async def test_a_cancelled_or_failing_read_strands_no_other():
    replica = FakeReplica()
    cancelled, damaged, sound = replica.read(), replica.read(b"damaged"), replica.read()
    await iterations()
    cancelled.cancel()
    replica.query.set_result(Got(5))
    assert (await sound).revision == 5
    assert isinstance(damaged.exception(), OSError)


async def test_a_batch_beyond_the_budget_continues_in_later_iterations(monkeypatch):
    monkeypatch.setattr(barrier, "RELEASE_S_MAX", -1.0)
    replica = FakeReplica()
    reads = [replica.read() for _ in range(4)]
    await iterations()
    replica.query.set_result(Got(5))
    assert [each.done() for each in reads] == [True, False, False, False]
    await asyncio.gather(*reads)


async def test_closing_fails_waiting_reads():
    replica = FakeReplica()
    reads = [replica.read(alone=True), replica.read()]
    replica.barrier.close()
    assert all(isinstance(each.exception(), Closed) for each in reads)


@pytest.mark.parametrize(("mode", "requests"), [("auto", 1), ("read-index", 1), ("lease", 1), ("log", 0)])
async def test_the_protocol_is_asked_unless_another_mode_that_it_offers_is_configured(mode, requests):
    replica = FakeReplica(follower_reads=True, mode=mode)
    replica.read(alone=True)
    assert (len(replica.requests), len(replica.queries)) == (requests, 1 - requests)


async def test_rounds_overlap_on_a_long_link_up_to_a_bound_and_release_only_earlier_reads(monkeypatch):
    monkeypatch.setattr(barrier, "LINGER_S", 0.0)
    monkeypatch.setattr(barrier, "ROUNDS_MAX", 3)
    replica = FakeReplica(follower_reads=True)
    reads = []
    for _ in range(4):
        reads.append(replica.read())
        await iterations()
    assert len(replica.requests) == 3
    replica.requests[1](None)
    assert [read.done() for read in reads] == [True, True, False, False]
    await iterations()
    replica.requests[3](None)
    assert all(read.done() for read in reads)


async def test_a_rejected_round_is_repeated():
    replica = FakeReplica(follower_reads=True)
    read = replica.read(alone=True)
    replica.requests[0](RejectRequest(1, Reason.NOT_LEADER))
    await iterations()
    assert not read.done()
    replica.requests[1](None)
    assert read.result().revision == 5


async def test_a_read_times_out_although_its_round_never_ends():
    replica = FakeReplica(follower_reads=True, read_timeout_s=0.0)
    for _ in range(2):
        with pytest.raises(Unavailable, match="reach the leader"):
            await replica.read(alone=True)

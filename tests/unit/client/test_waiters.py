"""Tests of `AsyncStore.submit`, which notifies a waiter instead of returning a future."""

import asyncio

import pytest

from replica.client import Closed, ConditionFailed, Get, InvalidArgument, Put, Unavailable
from replica.client.session.batching import LARGE_BATCH

from .conftest import connected


class RecordingWaiter:
    """Records its outcomes, then calls ``then``."""

    def __init__(self, then=lambda _waiter: None):
        self.outcomes = []
        self.once = asyncio.Event()
        self._then = then

    def done(self):
        return False

    def set_result(self, outcome):
        self.outcomes.append(outcome)
        self.once.set()
        self._then(self)

    set_exception = set_result


async def outcome_of(store, operation, **options):
    waiter = RecordingWaiter()
    store.submit(operation, waiter, **options)
    assert not waiter.outcomes
    await waiter.once.wait()
    (outcome,) = waiter.outcomes
    return outcome


async def test_a_waiter_receives_results_and_failures_of_writes_and_reads(store):
    assert (await outcome_of(store, Put(b"key", b"one"))).revision == 1
    assert (await outcome_of(store, Put(b"key", b"two", previous=True))).previous.value == b"one"
    assert isinstance(await outcome_of(store, Put(b"key", b"three", if_revision=0)), ConditionFailed)
    assert isinstance(await outcome_of(store, Put(b"", b"")), InvalidArgument)
    assert (await outcome_of(store, Get(b"key"))).item.value == b"two"


async def test_puts_submitted_from_a_waiter_are_exactly_once(store):
    finished = asyncio.Semaphore(0)

    def again(waiter):
        if len(waiter.outcomes) < 5:
            store.submit(Put(b"key", b"value"), waiter)
        else:
            finished.release()

    waiters = [RecordingWaiter(again) for _ in range(2 * LARGE_BATCH + 3)]
    for waiter in waiters:
        again(waiter)
    for _ in waiters:
        await finished.acquire()
    revisions = sorted(outcome.revision for waiter in waiters for outcome in waiter.outcomes)
    assert revisions == list(range(1, 5 * len(waiters) + 1))


async def test_no_waiter_is_notified_during_submit_even_if_a_frame_is_sent(store):
    await store.put("key", "the stream stands")
    unfit = RecordingWaiter()
    store.submit(Put(b"key", object()), unfit)
    for _ in range(LARGE_BATCH):
        store.submit(Put(b"key", b""), RecordingWaiter())
    assert not unfit.outcomes
    await unfit.once.wait()
    assert isinstance(unfit.outcomes[0], InvalidArgument)


@pytest.mark.parametrize("fault", [ZeroDivisionError, asyncio.CancelledError])
@pytest.mark.parametrize("method", ["done", "set_result"])
async def test_a_waiter_that_raises_is_reported_and_affects_no_other(store, method, fault):
    reported = []
    asyncio.get_running_loop().set_exception_handler(lambda _loop, context: reported.append(context["exception"]))

    def fail(*_):
        raise fault

    faulty = RecordingWaiter()
    setattr(faulty, method, fail)
    before = store.put("a", "")
    store.put("given up", "").cancel()
    store.submit(Put(b"b", b""), faulty)
    written = await asyncio.wait_for(asyncio.gather(before, store.put("c", "")), 30)
    assert [each.revision for each in written] == [1, 3]
    assert [type(error) for error in reported] == [fault]


@pytest.mark.parametrize("waiter", [None, print, "me"])
async def test_an_invalid_waiter_is_rejected_and_nothing_is_sent(store, waiter):
    with pytest.raises(InvalidArgument, match=r"waiter\.done must be a function"):
        store.submit(Put(b"key", b""), waiter)
    assert (await store.put("other", "")).revision == 1


async def test_a_waiter_that_has_given_up_has_nothing_sent(store):
    gone = RecordingWaiter()
    gone.done = lambda: True
    store.submit(Put(b"key", b""), gone)
    assert (await store.put("other", "")).revision == 1
    assert not gone.outcomes


async def test_a_waiter_is_notified_of_a_timeout(store, monkeypatch):
    monkeypatch.setattr(store.port, "attach", lambda *_: asyncio.Event().wait())
    assert isinstance(await outcome_of(store, Put(b"key", b""), timeout_s=0.01), Unavailable)


async def test_a_closed_store_refuses_at_once(cluster):
    async with connected(cluster) as store:
        await store.put("key", "")
    with pytest.raises(Closed):
        store.submit(Put(b"key", b""), RecordingWaiter())

"""Which requests of a keep-alive stream share a renewal."""

import asyncio
from contextlib import aclosing

from replica.gateways.etcd import renewals
from replica.wire.etcd import rpc_pb2 as pb


async def requests_from(queue):
    while (lease := await queue.get()) is not None:
        yield pb.LeaseKeepAliveRequest(ID=lease)


async def test_only_requests_that_arrive_before_a_renewal_is_proposed_share_it():
    queue, charges = asyncio.Queue(), []
    for lease in (1, 2, 1, 2, 1):
        queue.put_nowait(lease)
    pacer = renewals.RenewalPacer(lambda: charges.append(1) is None, lambda: None)
    async with aclosing(pacer.pace(requests_from(queue))) as paced:
        first = await anext(paced)
        for lease in (1, 2, None):
            queue.put_nowait(lease)
        await asyncio.sleep(0)
        rest = [each async for each in paced]
    assert [each.lease for each in rest] == [2, 1, 2, 1, 1, 2]
    assert [each is first for each in rest] == [False, True, False, True, False, False]
    assert (rest[-1] is rest[0], len(charges)) == (True, 3)


async def test_a_throttled_stream_reads_a_bounded_number_of_requests(monkeypatch):
    monkeypatch.setattr(renewals, "READ_AHEAD_MAX", 10)
    queue, delayed = asyncio.Queue(), asyncio.Event()
    for _ in range(100):
        queue.put_nowait(1)
    waiting = asyncio.ensure_future(anext(renewals.RenewalPacer(lambda: False, delayed.set).pace(requests_from(queue))))
    await delayed.wait()
    waiting.cancel()
    await asyncio.wait([waiting])
    assert queue.qsize() == 90

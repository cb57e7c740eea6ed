"""`RangeStream` returns what `Range` does, in chunks at one revision."""

import itertools

import pytest

from replica.gateways.etcd import range_stream
from replica.gateways.etcd.ranges import is_filtered
from replica.kv import operations as kv
from replica.rpc import Channel, RpcError, Status
from replica.wire.etcd import rpc_pb2 as pb
from tests.integration.gateways.gateway_support import put
from tests.support.etcd import Requests, StreamClient, call, comparable, try_call
from tests.support.nodes import eventually, nodes

pytestmark = pytest.mark.heavy

PATH = "/etcdserverpb.KV/RangeStream"
EVERYTHING = pb.RangeRequest(key=b"\x00", range_end=b"\x00")
VALUE = bytes(600_000)


async def merge(channel, request):
    """Return the merged response or the error, and the number of chunks."""
    stream, merged, chunks = StreamClient(channel, PATH, pb.RangeStreamResponse), pb.RangeResponse(), 0
    stream.send(request)
    while not isinstance(response := await stream.next(), Status):
        assert merged == pb.RangeResponse(kvs=merged.kvs), "only the last chunk has more than keys"
        merged.MergeFrom(response.range_response)
        chunks += 1
    return (merged if response is Status.OK else RpcError(response, stream.details)), chunks


@pytest.fixture
async def alone(tmp_path):
    async with nodes(tmp_path, 1, protocol__name="null", etcd__enabled=True) as cluster:
        await cluster.start()
        await cluster.ready()
        async with Channel(cluster.members[1][1], message_bytes_max=1 << 26) as channel:
            yield cluster.running[1], channel


async def test_the_merged_chunks_equal_the_response_of_range(alone, monkeypatch):
    node, channel = alone
    monkeypatch.setattr(range_stream, "CHUNK_BYTES", 1)
    monkeypatch.setattr(node.engine.state.history.meter, "step_records", 2)
    requests, most_chunks, limited = Requests(seed=7), 0, 0
    for rpc in itertools.islice(requests, 3000):
        expected, request = await try_call(channel, rpc), rpc.request
        if not isinstance(expected, RpcError):
            requests.revision = expected.header.revision
        if isinstance(request, pb.RangeRequest):
            actual, chunks = await merge(channel, request)
            if request.key and (request.sort_target or request.sort_order == request.DESCEND or is_filtered(request)):
                assert actual.status is Status.UNIMPLEMENTED
            else:
                assert comparable(actual) == comparable(expected), request
                most_chunks, limited = max(most_chunks, chunks), limited + getattr(actual, "more", 0)
    assert most_chunks > 2
    assert limited > 5


async def test_large_values_that_were_just_written_do_not_share_a_chunk(alone):
    """A page ends early only at the large values that it reads from the store, and these are still in memory."""
    node, channel = alone
    puts = (kv.Put(key, bytes(1_450_000)) for key in (b"a", b"b", b"c"))
    node.engine.state.history.put_plain(list(puts), 0)  # without a command, so that no checkpoint follows
    stream, sizes = StreamClient(channel, PATH, pb.RangeStreamResponse), []
    stream.send(EVERYTHING)
    while not isinstance(response := await stream.next(), Status):
        sizes.append(response.ByteSize())
    assert max(sizes) < 1_500_000 < 4 << 20 < sum(sizes)


class SlowReader(StreamClient):
    """Reads nothing until it is resumed."""

    def __init__(self, channel):
        super().__init__(channel, PATH, pb.RangeStreamResponse)
        self._call.pause()
        self.send(EVERYTHING)

    async def finish(self):
        self._call.resume()
        keys = []
        while not isinstance(response := await self.next(), Status):
            keys += [(each.key, len(each.value)) for each in response.range_response.kvs]
        return response, keys


async def stalled_stream(node, channel):
    for number in range(40):
        await put(channel, b"%02d" % number, VALUE)
    reader = SlowReader(channel)
    await eventually(lambda: node.engine.responses.used, "the stream waits for its reader")
    return reader


async def test_a_slow_reader_holds_one_chunk_and_sees_one_revision(alone):
    node, channel = alone
    reader = await stalled_stream(node, channel)
    await put(channel, b"39", b"changed")
    await put(channel, b"40", b"new")
    assert node.engine.responses.used <= 4 << 20
    assert await reader.finish() == (Status.OK, [(b"%02d" % number, len(VALUE)) for number in range(40)])
    assert not node.engine.responses.used


async def test_a_stream_whose_revision_is_collected_fails(alone):
    node, channel = alone
    reader = await stalled_stream(node, channel)
    await put(channel, b"39", b"changed")
    found = await call(channel, "KV/Range", pb.RangeRequest(key=b"39"), pb.RangeResponse)
    compaction = pb.CompactionRequest(revision=found.header.revision, physical=True)
    await call(channel, "KV/Compact", compaction, pb.CompactionResponse)
    assert (await reader.finish())[0] is Status.OUT_OF_RANGE
    assert "compacted" in reader.details


async def test_a_stream_that_is_not_read_gives_its_memory_back(tmp_path):
    async with nodes(tmp_path, 1, protocol__name="null", etcd__enabled=True, limits__read_timeout_s=1) as cluster:
        await cluster.start()
        await cluster.ready()
        async with Channel(cluster.members[1][1]) as channel:
            reader = await stalled_stream(cluster.running[1], channel)
            await eventually(lambda: not cluster.running[1].engine.responses.used, "the stream ends")
            assert (await reader.finish())[0] is Status.CANCELLED

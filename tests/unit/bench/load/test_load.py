"""Tests of load generators: measurements, recorded histories, the etcd client and generator processes."""

import asyncio
import sys
from itertools import islice
from types import SimpleNamespace
from typing import Any

import pytest

from bench import results
from bench.load import etcd_methods
from bench.load.clients import EtcdClient
from bench.load.driver import LoadDriver, arrival_times
from bench.load.generator import GeneratorSpec
from bench.load.generator_pool import GeneratorPool, LoadError
from bench.load.history import RecordedOperation, Recorder, Recording, to_history
from bench.load.measurements import LatencyCollector, Measurements, Window, merge
from bench.load.stub_server import METHODS, StubUnary, serve
from bench.suites.config import Load
from bench.workloads.config import parse_workload
from bench.workloads.operations import OperationStream
from replica.kv.operations import Got, KeyValue, Put, Range, Ranged, Transacted, Transaction, Written
from replica.rpc import RpcError, Status
from replica.verification.checker import check
from replica.verification.verdict import Verdict
from replica.wire.etcd import rpc_pb2 as etcd

WINDOW = Window(start=100.0, measured_from=101.0, measured_to=103.0, end=104.0)


def test_the_summary_covers_the_measurement_interval_and_the_series_the_whole_run():
    collector = LatencyCollector(WINDOW, 1.0, open_loop=False)
    for ended in (100.5, 101.5, 102.5, 102.75, 103.5):
        collector.record(0, ended - 0.010, ended)
    collector.failure(102.0, ValueError("x"), unknown=True)
    measured = collector.finish()
    assert measured.completed == [1, 1, 2, 1]
    assert measured.unknown == [0, 0, 1, 0]
    assert (measured.operations, measured.uncertain, measured.total) == (3, 1, 5)
    assert merge([("", measured)], WINDOW, open_loop=False)[0].gap_s == pytest.approx(1.0)
    assert measured.errors == {"ValueError": 1}


def test_an_open_loop_counts_from_the_intended_start():
    collector = LatencyCollector(WINDOW, 1.0, open_loop=True)
    collector.record_open(0, 101.0, 101.5, 101.6)
    measured = collector.finish()
    intended = results.decode_histogram(measured.histograms["read"]["intended"])
    sent = results.decode_histogram(measured.histograms["read"]["sent"])
    assert results.percentile_ms(intended, 50) == pytest.approx(600, rel=0.01)
    assert results.percentile_ms(sent, 50) == pytest.approx(100, rel=0.01)
    assert measured.late_ms == pytest.approx(500, rel=0.01)


def test_measurements_are_merged_by_region():
    def part(latency_s: float) -> Measurements:
        collector = LatencyCollector(WINDOW, 1.0, open_loop=False)
        collector.record(0, 102.0 - latency_s, 102.0)
        return collector.finish()

    summary, series, latencies = merge([("va", part(0.001)), ("oh", part(0.003))], WINDOW, open_loop=False)
    assert summary.operations == 2
    assert summary.throughput == 1.0
    assert series.regions == {"va": [0, 0, 1, 0], "oh": [0, 0, 1, 0]}
    assert series.region_mean_ms["va"] == [None, None, pytest.approx(1.0, rel=0.01), None]
    assert series.mean_ms("oh", 0.0, 4.0) == pytest.approx(3.0, rel=0.01)
    assert series.mean_ms("oh", 0.0, 2.0) is None
    assert series.mean_ms("nowhere", 0.0, 4.0) is None
    assert [(each.region, each.kind, each.origin) for each in latencies] == [
        ("oh", "read", "sent"),
        ("va", "read", "sent"),
    ]
    assert summary.max_ms == pytest.approx(3.0, rel=0.01)


def test_arrivals_are_deterministic_and_have_the_requested_rate():
    one = list(islice(arrival_times(1000.0, "poisson", seed=4, start=10.0), 5000))
    assert one == list(islice(arrival_times(1000.0, "poisson", seed=4, start=10.0), 5000))
    assert one != list(islice(arrival_times(1000.0, "poisson", seed=5, start=10.0), 5000))
    assert one[-1] - 10.0 == pytest.approx(5.0, rel=0.1)
    even = list(islice(arrival_times(1000.0, "constant", seed=4, start=10.0), 3000))
    assert even[2999] == pytest.approx(13.0)


class SlowClient:
    """Stalls once, as a system under test may."""

    def __init__(self) -> None:
        self.asked = 0

    def issue(self, operation: Any) -> asyncio.Future[Any]:
        self.asked += 1
        loop = asyncio.get_running_loop()
        future = loop.create_future()
        loop.call_later(0.3 if self.asked == 1 else 0.0, future.set_result, b"")
        return future

    def outcome(self, error: Exception) -> str:
        return "unknown"


async def test_an_open_loop_keeps_sending_during_a_stall():
    loop = asyncio.get_running_loop()
    start = loop.time() + 0.05
    window = Window(start=start, measured_from=start, measured_to=start + 0.5, end=start + 0.5)
    stream = OperationStream(parse_workload({}), seed=1)
    collector = LatencyCollector(window, 0.1, open_loop=True)
    client: Any = SlowClient()
    driver = LoadDriver(client, stream, collector, Recorder(stream, 0), window)
    await driver.open(200.0, "constant", seed=1, in_flight_max=1000)
    measured = collector.finish()
    assert client.asked == measured.offered == measured.total


@pytest.mark.parametrize(("regions", "expected"), [(None, range(50)), ((0, 3), [*range(10), *range(30, 40)]), ((), [])])
async def test_a_client_preloads_the_keys_of_its_regions(regions, expected):
    loaded = []

    async def issue(operation: Any) -> bytes:
        loaded.append(int(operation.key))
        return b""

    window = Window(start=0.0, measured_from=0.0, measured_to=1.0, end=1.0)
    stream = OperationStream(parse_workload({"keys": 50, "locality": {"deviation": 0.1}}), seed=1, regions=5)
    client: Any = SimpleNamespace(issue=issue)
    driver = LoadDriver(client, stream, LatencyCollector(window, 0.1, open_loop=True), Recorder(stream, 0), window)
    await driver.load(regions)
    assert sorted(loaded) == list(expected)


# ---------------------------------------------------------------------------------------------------------- histories


def put(value: str, invoked: float, completed: float | None, revision: int) -> RecordedOperation:
    outcome = "unknown" if completed is None else "ok"
    result = {} if completed is None else {"revision": revision}
    return RecordedOperation(
        operation="put",
        key="k",
        arguments={"value": value},
        invoked=invoked,
        completed=completed,
        outcome=outcome,
        result=result,
    )


def get(value: str, invoked: float, completed: float, revision: int) -> RecordedOperation:
    item = {"value": value, "mod": revision}
    return RecordedOperation(
        operation="get",
        key="k",
        invoked=invoked,
        completed=completed,
        outcome="ok",
        result={"revision": revision, "item": item},
    )


def verdict(*recordings: Recording) -> Verdict:
    named = [(f"client {number}", each) for number, each in enumerate(recordings)]
    return check(to_history(named, start=100.0, stale=False, attributes={})).verdict


def test_a_recorded_history_is_checked():
    assert verdict(Recording(operations=[put("a", 101, 102, 1), get("a", 103, 104, 1)])) is Verdict.OK
    stale = [put("a", 101, 102, 1), put("b", 103, 104, 2), get("a", 105, 106, 1)]
    assert verdict(Recording(operations=stale)) is Verdict.VIOLATION


def test_a_full_recording_cuts_the_history_for_all_clients():
    # The second client reads a write made after the first recording filled up. Without the cut, it would have no
    # writer.
    first = Recording(operations=[put("a", 101, 102, 1)], until=103.0)
    second = Recording(operations=[get("a", 101.5, 102.5, 1), get("b", 102.9, 105, 2), get("b", 104, 105, 2)])
    history = to_history([("1", first), ("2", second)], start=100.0, stale=False, attributes={})
    assert len(history.operations) == 3
    assert check(history).verdict is Verdict.OK


def test_a_recorder_is_bounded_and_reports_when_it_filled_up():
    recorder = Recorder(OperationStream(parse_workload({}), seed=1), 2)
    assert [recorder.admit(time) for time in (1.0, 2.0, 3.0, 4.0)] == [True, True, False, False]
    assert recorder.until == 3.0


def test_a_recorded_scan_is_clipped_to_its_group_and_its_response():
    stream = OperationStream(parse_workload({"keys": 64, "group": 8, "mix": {"scan": 1.0}}), seed=1, prefix=b"p/")
    recorder = Recorder(stream, 10)
    items = tuple(KeyValue(stream.key(number), b"v", 1, 1, 1) for number in (5, 6, 7, 8, 9))
    scan = Range(stream.key(5), stream.end, 5)
    recorder.add(scan, 1.0, 2.0, outcome="ok", answer=Ranged(3, items, 5, True), intended=None)
    cut = Range(stream.key(1), stream.end, 2)
    recorder.add(cut, 1.0, 2.0, outcome="ok", answer=Ranged(3, items[:2], 2, True), intended=None)
    whole, part = recorder.finish(lambda _, answer: answer).operations
    assert whole.arguments == {"first": "p/0000000005", "last": "p/0000000008"}
    assert [item["key"] for item in whole.result["items"]] == ["p/0000000005", "p/0000000006", "p/0000000007"]
    assert part.arguments["last"] == "p/0000000006\x00"


def test_long_values_are_recorded_by_their_fingerprint():
    recorder = Recorder(OperationStream(parse_workload({}), seed=1), 10)
    recorder.add(Put(b"k", b"x" * 5000), 1.0, 2.0, outcome="ok", answer=Written(1), intended=None)
    (result,) = recorder.finish(lambda _, answer: answer).operations
    assert result.arguments["value"].startswith("#")
    assert len(result.arguments["value"]) < 64


# --------------------------------------------------------------------------------------------------------- unary calls


async def client_of(port: int, timeout_s: float = 5.0, in_flight: int = 1) -> EtcdClient:
    client = EtcdClient(f"127.0.0.1:{port}", consistency="linearizable", timeout_s=timeout_s, in_flight=in_flight)
    await client.open()
    return client


async def test_concurrent_calls_share_a_connection():
    server, port = await serve(METHODS["etcd"])
    client = await client_of(port, in_flight=128)
    # This also exceeds the connection's initial flow-control window.
    puts = [Put(b"k", b"x" * 200) for _ in range(2000)] + [Put(b"k", b"y" * 100_000)]
    answers = await asyncio.gather(*(client.issue(put) for put in puts))
    assert {client.result(puts[0], answer).revision for answer in answers} == {1}
    await client.close()
    await server.stop()


async def test_an_error_status_raises_with_its_message():
    class RejectingStub(StubUnary):
        def message(self, _data: bytes, /) -> None:
            self._call.end(Status.RESOURCE_EXHAUSTED, "too many requests")

    server, port = await serve(METHODS["etcd"] | {etcd_methods.PUT: RejectingStub})
    client = await client_of(port)
    with pytest.raises(RpcError, match="resource exhausted: too many requests") as caught:
        await client.issue(Put(b"k", b"v"))
    assert client.outcome(caught.value) == "fail"
    await client.close()
    await server.stop()


async def test_a_lost_connection_gives_an_unknown_outcome():
    class DisconnectingStub(StubUnary):
        def message(self, _data: bytes, /) -> None:
            self._call.link.abort("on purpose")

    server, port = await serve(METHODS["etcd"] | {etcd_methods.PUT: DisconnectingStub})
    client = await client_of(port)
    with pytest.raises(RpcError) as caught:
        await client.issue(Put(b"k", b"v" * 200))
    assert client.outcome(caught.value) == "unknown"
    await client.close()
    await server.stop()


async def test_an_unanswered_call_fails_at_its_deadline():
    class SilentStub(StubUnary):
        def message(self, _data: bytes, /) -> None: ...

        def half_closed(self) -> None: ...

    server, port = await serve(METHODS["etcd"] | {etcd_methods.PUT: SilentStub})
    client = await client_of(port, timeout_s=0.2)
    with pytest.raises(RpcError, match="deadline"):
        await client.issue(Put(b"k", b"v"))
    await client.close()
    await server.stop()


def test_etcd_responses_are_decoded_to_results():
    client = EtcdClient("127.0.0.1:1", consistency="linearizable", timeout_s=1.0, in_flight=1)
    item = {"key": b"k", "value": b"v", "create_revision": 3, "mod_revision": 5, "version": 2}
    ranged = etcd.RangeResponse(header={"revision": 9}, kvs=[item], count=1)
    got = client.result(Range(b"k", b"l"), ranged.SerializeToString())
    assert got == Ranged(9, (KeyValue(b"k", b"v", 3, 5, 2),), 1, False)
    reply = etcd.TxnResponse(
        header={"revision": 10},
        succeeded=True,
        responses=[{"response_range": {"header": {"revision": 9}}}, {"response_put": {}}],
    )
    from replica.kv.operations import Get

    transaction = Transaction((), (Get(b"a"), Put(b"b", b"v")), ())
    result = client.result(transaction, reply.SerializeToString())
    assert result == Transacted(10, True, (Got(9, None), Written(10)))


def test_revisions_without_a_total_order_are_dropped_from_the_history():
    # Two keys with separate revisions, which would be impossible in a total order.
    item = {"key": "b", "value": "y", "create": 1, "mod": 1, "version": 1}
    nested = {"succeeded": True, "results": [{"revision": 1, "item": item}], "revision": 1}
    read = RecordedOperation(
        operation="transaction",
        arguments={"then": [{"operation": "get", "key": "b"}]},
        invoked=105.0,
        completed=106.0,
        outcome="ok",
        result=nested,
    )
    other = RecordedOperation(
        operation="put",
        key="b",
        arguments={"value": "y"},
        invoked=103,
        completed=104,
        outcome="ok",
        result={"revision": 1},
    )
    recording = Recording(operations=[put("a", 101, 102, 1), other, read])
    named = [("client", recording)]
    assert check(to_history(named, start=100.0, stale=False, attributes={})).verdict is Verdict.VIOLATION
    apart = to_history(named, start=100.0, stale=False, revisions=False, attributes={})
    assert check(apart).verdict is Verdict.OK
    assert apart.operations[-1].result == {"succeeded": True, "results": [{"item": {"key": "b", "value": "y"}}]}


A_GENERATOR = """
import sys
import msgspec
from bench.load.generator import GeneratorResult, Progress, _report
from bench.load.measurements import LatencyCollector, Window
from bench.load.history import Recorder
from bench.workloads.operations import OperationStream
from bench.workloads.config import parse_workload

stream = OperationStream(parse_workload({"name": "writes", "writes": 1.0}), seed=1, client=0, clients=1)
nothing = Recorder(stream, 0).finish(lambda *_: None)
sys.stdin.readline()
_report(Progress(state="ready"))
sys.stdin.readline()
window = Window(start=0.0, measured_from=0.0, measured_to=1.0, end=1.0)
measured = LatencyCollector(window, 1.0, open_loop=False).finish()
measured.errors = {sys.argv[1]: 3}
result = GeneratorResult(
    measured=measured, recording=nothing, loaded=nothing, cpu_user_s=1.0, cpu_system_s=0.0, memory_bytes=1 << 20
)
packed = msgspec.msgpack.encode(result)
_report(Progress(state="done", size_bytes=len(packed)), packed)
"""


def a_spec(region: str) -> GeneratorSpec:
    return GeneratorSpec(
        rpc="session", url="nowhere:1", workload=parse_workload({"name": "writes", "writes": 1.0}), region=region,
        load=Load(seconds=0.01, warm_up_s=0.0, cool_down_s=0.0), seed=1, client=0, clients=1, in_flight=1, rate=0.0,
    )  # fmt: skip


@pytest.mark.heavy
async def test_generators_start_through_the_launcher_and_return_results():
    async with GeneratorPool(
        [a_spec("ohio"), a_spec("japan")], lambda spec, *_: [sys.executable, "-c", A_GENERATOR, spec.region]
    ) as fleet:
        await fleet.ready()
        fleet.start(Load(seconds=0.01, warm_up_s=0.0, cool_down_s=0.0))
        result = await fleet.finish(timeout_s=60.0)
    assert [each.measured.errors for each in result] == [{"ohio": 3}, {"japan": 3}]


async def test_a_dead_generator_is_reported_with_its_last_output_and_a_hint():
    async with GeneratorPool(
        [a_spec("ohio")], lambda *_: [sys.executable, "-c", "import nothing_of_that_name"], hint=" (rebuild it)"
    ) as fleet:
        with pytest.raises(LoadError, match=r"No module named 'nothing_of_that_name' \(rebuild it\)"):
            await fleet.ready()


async def test_a_generator_whose_host_is_lost_gets_no_hint_about_the_image():
    lost = [sys.executable, "-c", "raise SystemExit('error during connect: connection reset by peer')"]
    async with GeneratorPool([a_spec("ohio")], lambda *_: lost, hint=" (rebuild it)") as fleet:
        with pytest.raises(LoadError, match=r"connection reset by peer$"):
            await fleet.ready()


@pytest.mark.heavy
async def test_a_truncated_result_is_an_error():
    broken = A_GENERATOR.replace("len(packed)), packed)", "len(packed)), packed[:-1])")
    async with GeneratorPool([a_spec("ohio")], lambda *_: [sys.executable, "-c", broken, "ohio"]) as fleet:
        await fleet.ready()
        fleet.start(Load(seconds=0.01, warm_up_s=0.0, cool_down_s=0.0))
        with pytest.raises(LoadError, match="its result did not arrive"):
            await fleet.finish(timeout_s=60.0)


@pytest.mark.parametrize(
    ("details", "outcome"),
    [("etcdserver: mvcc: database space exceeded", "unknown"), ("etcdserver: too many requests", "fail")],
)
def test_a_put_that_exceeds_etcds_quota_may_have_been_applied(details, outcome):
    client = EtcdClient("127.0.0.1:1", consistency="linearizable", timeout_s=1.0, in_flight=1)
    assert client.outcome(RpcError(Status.RESOURCE_EXHAUSTED, details)) == outcome

"""Tests of the closed-loop load generator."""

import asyncio
from itertools import islice

import pytest

from bench.load import closed_loop
from bench.load.clients import Client
from bench.load.history import Recorder
from bench.load.measurements import LatencyCollector, Window
from bench.workloads.config import parse_workload
from bench.workloads.operations import OperationStream
from replica.kv.operations import Get, Got, Put, Written

ANSWERS = 300


class CountingClient(Client):
    """Replies in the next iteration, and fails every ``failing``-th call. Its clock is the number of replies."""

    def __init__(self, failing=0, *, at_once=False):
        self.asked, self.answered, self.outstanding_max = [], 0, 0
        self._failing, self._at_once = failing, at_once

    async def open(self): ...

    async def close(self): ...

    def issue(self, operation):
        self.asked.append(operation)
        self.outstanding_max = max(self.outstanding_max, len(self.asked) - self.answered)
        fails = self._failing and len(self.asked) % self._failing == 0
        if fails and self._at_once:
            self.answered += 1
            raise OSError("refused")
        future = asyncio.get_running_loop().create_future()
        future.get_loop().call_soon(self._answer, future, fails)
        return future

    def _answer(self, future, fails):
        self.answered += 1
        if fails:
            future.set_exception(OSError("lost"))
        else:
            future.set_result(self.answered)

    def result(self, operation, answer):
        return Written(answer) if isinstance(operation, Put) else Got(answer)

    def outcome(self, error):
        return "unknown"


async def drive(monkeypatch, client, workload, operations=None):
    monkeypatch.setattr(closed_loop, "monotonic", lambda: float(client.answered))
    monkeypatch.setattr(closed_loop, "PAUSE_AFTER_FAILURE_S", 0)
    stream = OperationStream(parse_workload(workload), seed=1, fraction=0.5)
    collector = LatencyCollector(
        Window(start=0, measured_from=0, measured_to=2 * ANSWERS, end=2 * ANSWERS), ANSWERS, open_loop=False
    )
    recorder = Recorder(stream, 10_000)
    await closed_loop.keep_outstanding(7, operations or iter(stream), client, collector, recorder, end=ANSWERS)
    return stream, collector.finish(), recorder.finish(client.result).operations


@pytest.mark.parametrize(("failing", "at_once"), [(0, False), (10, False), (10, True)])
async def test_each_operation_is_sent_once_in_order_and_counted_by_its_outcome(monkeypatch, failing, at_once):
    client = CountingClient(failing, at_once=at_once)
    stream, measured, recorded = await drive(monkeypatch, client, {"writes": 1.0})
    planned = list(islice(stream, len(client.asked)))
    assert client.asked == [each.operation for each in planned]
    assert client.outstanding_max == 7
    assert client.answered == len(planned) >= ANSWERS
    assert measured.uncertain == (len(planned) // failing if failing else 0)
    assert measured.total + measured.uncertain == len(planned)
    assert 0 < len(recorded) == sum(each.recorded for each in planned) < len(planned)
    assert all(each.invoked <= each.completed for each in recorded)


async def test_an_update_is_a_read_and_then_a_write_and_counts_once(monkeypatch):
    client = CountingClient()
    stream, measured, recorded = await drive(monkeypatch, client, {"mix": {"update": 1.0}})
    planned = list(islice(stream, measured.total))
    assert [each for each in client.asked if isinstance(each, Get)] == [each.operation for each in planned]
    assert [each for each in client.asked if isinstance(each, Put)] == [each.after for each in planned]
    assert len(recorded) == 2 * sum(each.recorded for each in planned)
    assert client.outstanding_max == 7


async def test_a_generator_error_ends_the_loop_and_is_not_a_system_failure(monkeypatch):
    def operations():
        yield from islice(OperationStream(parse_workload({}), seed=1), 20)
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        await drive(monkeypatch, CountingClient(), {}, operations())


@pytest.mark.parametrize(
    ("owner", "method"), [(LatencyCollector, "record"), (LatencyCollector, "failure"), (Recorder, "add")]
)
async def test_an_accounting_error_ends_the_loop_too(monkeypatch, owner, method):
    monkeypatch.setattr(owner, method, lambda *_, **__: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        await asyncio.wait_for(drive(monkeypatch, CountingClient(10), {}), 30)


@pytest.mark.parametrize(
    "workload",
    [
        {"writes": 1.0},
        {"writes": 0.0},
        {"writes": 0.003},
        {"writes": 0.5, "keys": 100_000},
        {"value": {"bytes": 16}},
        {"value": {"bytes": 5000}},
        {"value": {"kind": "uniform"}},
    ],
    ids=str,
)
def test_vectorized_and_single_operation_generation_agree(workload):
    one, other = (OperationStream(parse_workload(workload), seed=3, prefix=b"100%/", fraction=0.1) for _ in range(2))
    assert list(islice(one, 1500)) == [other.operation(number) for number in reversed(range(1500))][::-1]

"""Recorded traces as workloads: their formats, and their replay in virtual time."""

import random
import tracemalloc

import pytest

from bench.report.views import experiments_of
from bench.results import read_results
from bench.runs.planning import resolve
from bench.suites.config import ClusterShape, Experiment, Load, SuiteError, Sweep, TargetEntry
from bench.workloads.config import WorkloadError, load_workload, workload_fields
from bench.workloads.traces import index
from bench.workloads.traces.formats import TraceError
from bench.workloads.traces.share import divide_trace
from replica.verification import read_history
from tests.unit.bench.simulated.simulated_faults_support import simulate

HEADER = "time,operation,key,value_size,region\n"
HISTORY = """{"type":"header","attributes":{"run":"old"}}
{"type":"invoke","id":1,"client":"a","operation":"put","key":"x","arguments":{"value":"1"},"time":0.5}
{"type":"ok","id":1,"time":0.6}
{"type":"end","events":2}
"""


def write(directory, text, name="trace.csv"):
    (directory / name).write_text(text)
    return str(directory / name)


def rows(count):
    kinds, regions = ("put", "get", "put", "delete", "increment"), ("ohio", "ohio", "california")
    return "".join(f"{100 + n / 100},{kinds[n % 5]},k{n % 7},{100 + n % 2},{regions[n % 3]}\n" for n in range(count))


async def replay(directory, path, changes=None, **fields):
    run = await simulate(directory, workload=str(path), changes=changes or {}, load={}, **fields)
    assert run.verdict.good
    operations = read_history(directory / run.verdict.history).operations
    return run, [operation for operation in operations if operation.client.startswith("client")]


async def test_each_call_is_replayed_at_its_time_from_its_region_and_so_is_the_history(tmp_path):
    path, speed = write(tmp_path, HEADER + rows(400)), 2
    for name in ("table", "history"):
        run, calls = await replay(tmp_path / name, path, {"trace.speed": speed}, cluster={"topology": "wan3"})
        assert [call.intended for call in calls] == pytest.approx([n / 200 for n in range(400)], abs=1e-9)
        assert [call.operation for call in calls] == ["put", "get", "put", "delete", "add"] * 80
        assert [run.regions[int(call.client[-1])] == "ohio" for call in calls] == [n % 3 < 2 for n in range(400)]
        assert len({(n % 7, call.key) for n, call in enumerate(calls)}) == len({call.key for call in calls}) == 14
        values = {call.arguments["value"]: n for n, call in enumerate(calls) if call.operation == "put"}
        assert len(values) == 160
        assert all(value.endswith(f":{100 + n % 2}") for value, n in values.items())
        assert not run.partial_trace
        path, speed = tmp_path / name / run.verdict.history, 1


async def test_the_replay_of_a_sampled_and_cut_history_says_so(tmp_path):
    history = {"fraction": 0.5, "operations_max": 30}
    first = await simulate(tmp_path / "a", changes={"keys": 20, "preload": True}, history=history)
    run, calls = await replay(tmp_path / "b", tmp_path / "a" / first.verdict.history, history={})
    assert len(calls) == first.verdict.checked
    assert run.workload["preload"]
    assert "was sampled" in run.notes[0]
    assert "was cut" in run.notes[1]
    assert "partial trace" in experiments_of(read_results(tmp_path / "b"))[0].points[0].flags()


def test_an_old_or_truncated_history_says_so(tmp_path):
    old, cut = load_workload(write(tmp_path, HISTORY[:-9], "h.jsonl")).trace.index().omissions
    assert "may have been sampled" in old
    assert "end marker is missing" in cut


@pytest.mark.parametrize(
    "row",
    [
        "1,get,k",
        "nan,get,k,,a",
        "0,get,k,,a",
        "1,add,k,1,a",
        "1,put,k,,a",
        "1,put,k,2000000,a",
        "1,get,,,a",
        '1,get,"k',
    ],
)
def test_a_malformed_row_is_named(tmp_path, row):
    with pytest.raises(WorkloadError, match=r"trace\.csv, line 3: "):
        load_workload(write(tmp_path, f"{HEADER}1,get,k,,a\n{row}\n"))


def test_skipped_calls_are_counted_and_coarse_times_are_spread(tmp_path):
    calls = ((0, "GET"), (0, "cas"), (0, "SET"), (3, "get"))
    text = HEADER + "".join(f"2020-03-01T00:00:0{second}Z,{name},k,0,a\n" for second, name in calls)
    trace = load_workload(write(tmp_path, text), {"trace.skip_unsupported": True, "trace.tick_s": 1}).trace
    assert trace.index().omissions == ["unsupported calls were skipped: 1 ('cas')"]
    assert [(record[0], record[2]) for record in divide_trace(trace, [("", 1)])[0]] == [(0, 0), (0.5, 16), (3, 0)]


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"sweep": Sweep(axis="load.rate", values=[5])}, "own calls and timing"),
        ({"changes": {"keys": 5}}, "cannot be combined"),
        ({"changes": {"trace.speed": 0}}, "not a positive"),
        ({"changes": {"trace.speed": 1e-9}}, "would take"),
        ({"cluster": ClusterShape(topology="wan3"), "load": Load(regions=1)}, "its own regions"),
    ],
)
def test_settings_that_contradict_the_trace_are_refused(tmp_path, fields, message):
    experiment = Experiment(name="x", workload=write(tmp_path, HEADER + rows(5)), **fields)
    with pytest.raises(SuiteError, match=message):
        resolve(experiment, TargetEntry(), 5, repetition=0, seed=1)


def test_a_trace_is_identified_by_its_calls(tmp_path):
    one, copy = (load_workload(write(tmp_path, HEADER + rows(5), name)) for name in ("a.csv", "b.csv"))
    assert workload_fields(one) == workload_fields(copy)
    assert "trace" not in workload_fields(load_workload("uniform"))
    write(tmp_path, HEADER + rows(6), "a.csv")
    with pytest.raises(WorkloadError, match="has changed"):
        one.trace.index()


@pytest.mark.heavy
def test_memory_does_not_grow_with_the_calls(tmp_path):
    peaks = []
    for count in (10_000, 30_000):
        path = write(tmp_path, HEADER + rows(count))
        tracemalloc.start()
        shares = divide_trace(load_workload(path).trace, [("a", 3), ("b", 1)])
        peaks.append(tracemalloc.get_traced_memory()[1])
        tracemalloc.stop()
        assert shares[0].size_bytes / shares[1].size_bytes == pytest.approx(3, rel=0.01)
    assert peaks[1] < 1.3 * peaks[0]


@pytest.mark.parametrize("text", [HEADER + rows(4), HISTORY], ids=["table", "history"])
def test_a_damaged_file_is_loaded_or_refused(tmp_path, text):
    draw, refused = random.Random(1), 0
    for number in range(400):
        data, at = bytearray(text.encode()), draw.randrange(len(text))
        data[at : at + draw.choice([0, 1, 4, 999])] = draw.choices(b'\0\xff\r\n",{}-e9 ', k=draw.randrange(3))
        (tmp_path / f"{number}.csv").write_bytes(data)
        try:
            assert load_workload(str(tmp_path / f"{number}.csv")).keys
        except WorkloadError:
            refused += 1
    assert 100 < refused < 400


async def test_a_final_burst_is_no_overload(tmp_path):
    await replay(tmp_path / "out", write(tmp_path, HEADER + rows(50) + "101,put,k,20,ohio\n" * 200))
    (view,) = experiments_of(read_results(tmp_path / "out"))
    assert view.points[0].served_share < 0.5
    assert view.ranked_by == "mean latency"


async def test_a_burst_of_large_values_is_split_into_commands_that_fit(tmp_path):
    _, calls = await replay(tmp_path / "out", write(tmp_path, HEADER + "0,put,k,500000,a\n" * 10 + "1,get,k,,a\n"))
    assert [call.outcome for call in calls] == ["ok"] * 11


@pytest.mark.parametrize("is_history", [False, True])
def test_too_many_keys_are_refused_before_any_is_indexed(tmp_path, monkeypatch, is_history):
    def trace(name, count):
        calls = [("put", f"k{n % count}") for n in range(300)] + [("scan", f"other{n}") for n in range(50)]
        invoke = '{{"type":"invoke","id":1,"client":"a","operation":"{}","key":"{}","arguments":{{}},"time":1}}\n'
        header, line = (HISTORY.splitlines(True)[0], invoke) if is_history else (HEADER, "1,{},{},20,ohio\n")
        return write(tmp_path, header + "".join(line.format(*call) for call in calls), name)

    monkeypatch.setattr(index, "KEYS_MAX", 100)
    assert index.index_trace(trace("fits", 100), range(16, 99), skip_unsupported=True).keys == 100
    monkeypatch.delattr(index, "TraceIndex")
    with pytest.raises(TraceError, match="has more than 100 distinct keys"):
        index.index_trace(trace("exceeds", 101), range(16, 99), skip_unsupported=True)

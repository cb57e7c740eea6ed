"""The figures before, during and after a fault are those of the run's whole history."""

import json
from statistics import fmean

import msgspec
import numpy as np
import pytest
import tomli_w
from click.testing import CliRunner

from bench.cli import bench
from bench.load.measurements import LatencyCollector, Window, decode_ticks
from bench.results import FaultEvent
from bench.runs.fault_phases import measure_phases

pytestmark = pytest.mark.heavy


def operations_of(path):
    """Return when each completed operation was due or began, and when it ended."""
    events = [json.loads(line) for line in path.read_text().splitlines()]
    canaries = {each["id"] for each in events if "canary" in each.get("key", "")}
    began = {each["id"]: each.get("intended", each["time"]) for each in events if each["type"] == "invoke"}
    began = {number: at_s for number, at_s in began.items() if number not in canaries}
    return [(began[each["id"]], each["time"]) for each in events if each["type"] == "ok" and each["id"] in began]


@pytest.mark.parametrize("load", [{"loop": "open", "rate": 200}, {"in_flight": 4, "processes": 2}])
@pytest.mark.parametrize(
    ("protocol", "fault", "elections"),
    [
        ("raft", {"kind": "kill", "replica": "leader"}, [0, 1, 0]),
        ("raft", {"kind": "slow", "replica": "leader", "delay_ms": 30}, [0, 0, 0]),
        ("epaxos", {"kind": "kill", "replica": 1}, [None] * 3),
    ],
)
def test_each_phase_has_the_throughput_and_latency_of_the_history(tmp_path, load, protocol, fault, elections):
    experiment = {"name": "x", "workload": "writes", "changes": {"keys": 500}, "cluster": {"topology": "wan3"}}
    experiment |= {"load": load | {"seconds": 3.5, "regions": 1}, "history": {"fraction": 1.0}}
    experiment["faults"] = [fault | {"at_s": 1.73, "for_s": 2.0}]
    suite = {"repetitions": 1, "targets": [{"target": "simulated", "protocol": protocol}], "experiments": [experiment]}
    (tmp_path / "suite.toml").write_text(tomli_w.dumps(suite))
    result = CliRunner().invoke(bench, ["suite", str(tmp_path / "suite.toml"), "--into", str(tmp_path / "results")])
    assert result.exit_code == 0, result.output
    [run] = [json.loads(path.read_text()) for path in tmp_path.glob("results/runs/*.json")]
    operations, kind = operations_of(next(tmp_path.glob("results/histories/*"))), fault["kind"]
    phases = run["phases"]
    assert [(each["name"], each["from_s"], each["to_s"], each["elections"]) for each in phases] == list(
        zip(["before", f"during {kind}", f"after {kind}"], [1, 1.73, 3.73], [1.73, 3.73, 4.5], elections, strict=True)
    )
    for phase in phases:
        first, last = phase["from_s"], phase["to_s"]
        ended = sum(first <= end < last for _, end in operations)
        assert phase["throughput"] == pytest.approx(ended / (last - first))
        assert phase["mean_ms"] == pytest.approx(fmean(1e3 * (b - a) for a, b in operations if first <= a < last))
    assert f"during {kind}" in result.output
    assert f"<td>after {kind}</td>" in (tmp_path / "results/report.html").read_text()


@pytest.mark.parametrize(
    ("fields", "names"),
    [
        ({"error": "there is no leader"}, ["before", "during pause"]),
        ({"error": "healing failed", "applied": True}, ["before", "during kill", "during kill and pause"]),
    ],
)
def test_only_a_fault_that_was_injected_has_a_phase(fields, names):
    collector = LatencyCollector(Window(start=0.0, measured_from=0.0, measured_to=3.0, end=3.0), 1.0, open_loop=False)
    faults = [FaultEvent(at_s=1.0, kind="kill", **fields), FaultEvent(at_s=2.0, kind="pause")]
    assert [phase.name for phase in measure_phases([("", collector.finish())], faults, (0.0, 3.0), {})] == names


def test_phases_can_be_stored_whatever_type_fmean_returns(monkeypatch):
    # Since Python 3.12, a weighted `fmean` of NumPy's scalars is one too, which msgspec does not encode.
    monkeypatch.setattr("bench.runs.fault_phases.fmean", lambda values, _weights: sum(values))
    collector = LatencyCollector(Window(start=0.0, measured_from=0.0, measured_to=3.0, end=3.0), 1.0, open_loop=False)
    ticks = np.ones((len(decode_ticks(collector.finish().ticks)), 300))
    monkeypatch.setattr("bench.runs.fault_phases.decode_ticks", lambda _encoded: ticks)
    phases = measure_phases([("", collector.finish())], [FaultEvent(at_s=1.0, kind="kill")], (0.0, 3.0), {})
    assert [phase["mean_ms"] for phase in json.loads(msgspec.json.encode(phases))] == [1.0, 1.0]

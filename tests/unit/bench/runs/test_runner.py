"""Tests of the suite runner: saturation search, resuming, ceilings, calibration and the summary."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path
from types import SimpleNamespace
from typing import Any, ClassVar

import msgspec
import pytest

from bench import results
from bench.cli import _run_interruptibly
from bench.load.measurements import Window
from bench.model.calibration_files import load, store
from bench.results import (
    Ceiling,
    Deployment,
    Failure,
    Manifest,
    Point,
    Resources,
    ResultSet,
    RunResult,
    RunVerdict,
    Stage,
    Summary,
    write_run,
)
from bench.runs.ceilings import ceiling_of, missing_ceilings, record_null_baseline
from bench.runs.planning import plan_suite
from bench.runs.progress import SilentProgress
from bench.runs.routes import Route
from bench.runs.runner import CALIBRATION_S, Settings, SuiteInterrupted, _SuiteRunner
from bench.runs.single_run import Probe, generate
from bench.suites.config import ClusterShape, SuiteError, TargetEntry, parse_suite
from bench.targets.synod import SynodTarget
from bench.verdicts.summary import summarize
from tests.unit.bench.model.synod_model_support import MACHINE


def a_runner(directory: Any, saturation: dict[str, Any]) -> _SuiteRunner:
    suite = parse_suite(
        {
            "name": "test",
            "targets": [{"protocol": "multipaxos"}],
            "experiments": [{"name": "one", "load": {"saturation": saturation}}],
        }
    )
    return _SuiteRunner(suite, plan_suite(suite), Settings(directory=directory), SilentProgress())


def a_run(throughput: float = 1.0, p99_ms: float = 1.0, **fields: Any) -> RunResult:
    return RunResult(
        id="run",
        experiment="one",
        deployment=Deployment(target="synod", label="multipaxos"),
        point=Point(axis="load.in_flight", value=1),
        summary=Summary(operations=1, throughput=throughput, p99_ms=p99_ms),
        **fields,
    )


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("throughputs", "ended"),
    [
        ([100, 200, 400, 800], [False, False, False, False]),
        ([100, 200, 150, 400], [False, False, False, False]),
        ([100, 200, 203, 204], [False, False, False, True]),
    ],
)
def test_a_saturation_search_ends_after_two_steps_without_gain(tmp_path, throughputs, ended):
    bench = a_runner(tmp_path, {})
    seen = []
    for throughput in throughputs:
        bench._track_saturation(a_run(throughput))
        seen.append(bool(bench._saturated))
    assert seen == ended


@pytest.mark.heavy
def test_a_saturation_search_ends_at_the_latency_bound(tmp_path):
    bench = a_runner(tmp_path, {"p99_ms": 50.0})
    bench._track_saturation(a_run(100, 49.0))
    assert not bench._saturated
    bench._track_saturation(a_run(200, 51.0))
    assert bench._saturated


@pytest.mark.heavy
def test_closed_loop_runs_get_the_null_baseline_of_their_point(tmp_path):
    bench = a_runner(tmp_path, {})

    def stored(name: str, protocol: str, throughput: float, **fields: Any) -> None:
        deployment = Deployment(target=fields.pop("target", "synod"), label=name, protocol=protocol)
        load = {"loop": fields.pop("loop", "closed"), "in_flight": 1}
        run = a_run(throughput, load=load)
        write_run(tmp_path, msgspec.structs.replace(run, id=name, deployment=deployment, **fields))

    stored("alone", "null", 300.0)
    stored("alone-again", "null", 500.0)
    stored("near", "raft", 300.0)
    stored("far", "epaxos", 100.0)
    stored("elsewhere", "raft", 300.0, point=Point(axis="load.in_flight", value=2))
    stored("simulated", "raft", 300.0, target="simulated")
    stored("open", "raft", 300.0, loop="open")
    manifest = bench._manifest
    results.write_manifest(tmp_path, manifest)
    record_null_baseline(tmp_path, manifest)
    result = {run.id: run for run in results.read_results(tmp_path).runs}
    assert {name: run.null for name, run in result.items() if run.null} == {"near": 400.0, "far": 400.0}
    assert result["near"].near_null
    assert not result["far"].near_null
    assert [(each.responder, each.throughput) for each in manifest.ceilings] == [("null", 400.0)]


@pytest.mark.heavy
def test_results_stored_before_a_field_existed_can_be_resumed(tmp_path):
    stored = a_runner(tmp_path, {})._manifest
    stored.suite["experiments"][0]["load"].pop("preload_at")
    results.write_manifest(tmp_path, stored)
    assert a_runner(tmp_path, {})._manifest.created == stored.created
    stored.suite["experiments"][0]["load"]["preload_at"] = "farthest"
    results.write_manifest(tmp_path, stored)
    with pytest.raises(SuiteError, match="another suite"):
        a_runner(tmp_path, {})
    stored.suite["moons"] = 1
    results.write_manifest(tmp_path, stored)
    with pytest.raises(SuiteError, match="another suite"):
        a_runner(tmp_path, {})


@pytest.mark.heavy
def test_results_stored_with_other_titles_can_be_resumed(tmp_path):
    stored = a_runner(tmp_path, {})._manifest
    stored.suite["summary"] = stored.suite["experiments"][0]["title"] = "as an earlier release worded it"
    results.write_manifest(tmp_path, stored)
    assert a_runner(tmp_path, {})._manifest.created == stored.created


@pytest.mark.heavy
async def test_a_probe_that_outlasts_the_load_is_awaited(tmp_path, monkeypatch):
    over = asyncio.Event()

    class SlowProbe:
        leader = "ohio"
        counters: ClassVar[dict[str, int]] = {}

        async def begin(self) -> None:
            return

        async def end(self) -> tuple[list[Stage], list[Resources]]:
            await over.wait()
            await asyncio.sleep(0)
            return [Stage(name="total", count=7)], []

    class FakePool:
        def __init__(self, specs: Any) -> None:
            assert specs

        async def __aenter__(self) -> Any:
            return self

        async def __aexit__(self, *_: object) -> None:
            return

        async def ready(self) -> None:
            return

        def start(self, _: Any) -> Window:
            return Window(start=0.0, measured_from=0.0, measured_to=0.0, end=0.0)

        async def finish(self, _: float) -> list[Any]:
            over.set()
            return []

    monkeypatch.setattr("bench.runs.single_run.GeneratorPool", FakePool)
    monkeypatch.setattr("bench.runs.single_run.Observer", lambda *_: SlowProbe())
    plan = a_runner(tmp_path, {})._plans[0]
    target: Any = SimpleNamespace(
        simulated=False,
        cluster=SimpleNamespace(layout=SimpleNamespace(places=[])),
        emulated_hosts=None,
        rpc="session",
        capabilities=None,
        processes=dict,
        prepare=list,
        preloaded=list,
        url=lambda _: "memory:",
    )
    probe = Probe(target)
    async with AsyncExitStack() as stack:
        await generate(stack, plan, target, None, routes=[Route("memory:")], probe=probe)
    assert [stage.count for stage in probe.stages] == [7]


def test_a_ceiling_matches_load_and_value_size():
    table = {
        "name": "test",
        "targets": [{"protocol": "multipaxos"}, {"protocol": "raft"}, {"target": "etcd"}],
        "experiments": [
            {"name": "small", "workload": "writes", "load": {"in_flight": 4}},
            {"name": "large", "workload": "writes", "changes": {"value.bytes": 4000}, "load": {"in_flight": 4}},
            {"name": "far", "workload": "writes", "cluster": {"topology": "wan3"}},
        ],
    }
    plans, ceilings = plan_suite(parse_suite(table)).plans, []
    wanted = [(each.experiment.name, each.entry.target) for each in missing_ceilings(plans, ceilings)]
    assert [each for each in wanted if each[1] == "synod"] == [("small", "synod"), ("large", "synod")]
    ceilings.append(Ceiling(rpc="session", in_flight=4, value_bytes=4000, throughput=9.0))
    result = {plan.experiment.name: ceiling_of(plan, ceilings) for plan in plans if plan.entry.protocol == "multipaxos"}
    assert result == {"small": 0.0, "large": 9.0, "far": 0.0}
    assert len(missing_ceilings(plans, ceilings)) == len(wanted) - 1


def test_an_internal_cancellation_is_not_an_interrupt():
    async def itself() -> None:
        raise asyncio.CancelledError

    with pytest.raises(RuntimeError, match="cancelled unexpectedly"):
        _run_interruptibly(itself())


@pytest.fixture
def fake_calibration(tmp_path, monkeypatch):
    """Replace the interpreter with a script that writes a calibration and counts its invocations."""
    created, count = tmp_path / "made.json", tmp_path / "count"
    store(created, MACHINE)
    program = tmp_path / "program"
    program.write_text(
        f'#!/bin/sh\necho called >> {count}\nwhile [ "$1" != --out ]; do shift; done\n'
        f'[ -s {created} ] || {{ echo "no such disk" >&2; exit 1; }}\nmkdir -p "$(dirname "$2")"\ncp {created} "$2"\n'
    )
    program.chmod(0o755)
    monkeypatch.setattr("sys.executable", str(program))
    return created, lambda: len(count.read_text().splitlines())


@pytest.mark.heavy
def test_a_calibrating_suite_stores_each_pass_once_and_combines_them(tmp_path, fake_calibration):
    bench = a_runner(tmp_path / "results", {})
    bench._scratch = tmp_path
    for name in ("one", "one", "end"):
        asyncio.run(bench._calibrate(name))
    _, calls = fake_calibration
    assert calls() == 2
    assert sorted(path.name for path in (tmp_path / "results" / "calibrations").iterdir()) == ["end.json", "one.json"]
    assert load(tmp_path / "results" / "calibration.json").passes == 2


@pytest.mark.heavy
def test_a_failed_calibration_is_reported_and_the_suite_continues(tmp_path, fake_calibration):
    bench = a_runner(tmp_path / "results", {})
    bench._scratch = tmp_path
    message: list[str] = []
    bench._progress.message = message.append  # type: ignore[method-assign,assignment]
    fake_calibration[0].write_text("")
    asyncio.run(bench._calibrate("one"))
    assert message[-1] == "the model could not be calibrated: no such disk"


@pytest.mark.heavy
def test_no_calibration_starts_past_the_time_limit(tmp_path, fake_calibration):
    bench = a_runner(tmp_path / "results", {})
    bench._settings = Settings(directory=tmp_path / "results", seconds_max=CALIBRATION_S / 2)
    with pytest.raises(SuiteInterrupted):
        asyncio.run(bench._calibrate("one"))


def summary_of(*runs: RunResult) -> tuple[str, bool]:
    sentence, status = summarize(
        ResultSet(path=Path(), manifest=Manifest(name="x"), runs=list(runs), missing=[], problems=[])
    )
    return sentence, not status


def test_the_summary_is_good_only_without_violations_and_failures():
    fine = a_run(verdict=RunVerdict(answer="ok", digests="agree"))
    assert summary_of(fine)[1]
    sentence, good = summary_of(fine, a_run(verdict=RunVerdict(answer="violation", reason="lost")))
    assert not good
    assert "VIOLATION in 1 of 2 runs" in sentence
    assert not summary_of(fine, a_run(verdict=RunVerdict(answer="ok", digests="differ")))[1]
    assert not summary_of(fine, a_run(failure=Failure(reason="gone")))[1]


def test_undecided_and_inapplicable_runs_are_not_called_linearizable():
    sentence, _ = summary_of(
        a_run(verdict=RunVerdict(answer="unknown")), a_run(verdict=RunVerdict(answer="not applicable"))
    )
    assert "1 undecided, 1 not applicable" in sentence
    assert "linearizable" not in sentence


def test_a_single_replica_gets_the_topology(tmp_path):
    target = SynodTarget(TargetEntry(), ClusterShape(replicas=1, topology="wan3"))
    assert target._create(tmp_path, "process").layout.topology == "wan3"

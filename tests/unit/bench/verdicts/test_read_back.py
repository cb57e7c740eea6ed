"""A run with one lost or repeated write, or with stale reads, is red, although its workload reads nothing."""

import json

import msgspec
import pytest
from click.testing import CliRunner

from bench.cli import bench
from bench.load.history import WHOLE_MAX, WHOLE_WITH_FAULTS_MAX, RecordedOperation, Recording
from bench.results import MANIFEST, RunVerdict, read_results
from bench.runs.planning import resolve
from bench.runs.progress import SilentProgress
from bench.runs.runner import Settings, run_suite
from bench.runs.verification import whole_max
from bench.suites.config import Experiment, HistoryOptions, Load, Sweep, TargetEntry, parse_suite
from bench.verdicts.linearizability import check_history
from bench.verdicts.read_back import written_keys
from bench.verdicts.summary import summarize
from replica.kv.operations import Get, Put, Transaction
from replica.kv.transcript import describe_operation
from tests.support.marks import slow
from tests.unit.bench.simulated import faulty_failovers

FAULTY = f"{faulty_failovers.__file__}:LOSES_A_WRITE"
STALE = f"{faulty_failovers.__file__}:READS_WHEN_DEPOSED"
ISOLATED_LEADER = {
    "cluster": {"topology": "wan3"},
    "faults": [{"at_s": 0.5, "kind": "partition", "region": "ohio", "for_s": 2}],
}


async def fail_over(directory, protocol, *, rate=100, repetitions=1, **settings):
    experiment = {
        "name": "failover",
        "workload": "writes",
        "load": {"loop": "open", "rate": rate, "seconds": 3, "warm_up_s": 0, "cool_down_s": 0},
        "faults": [{"at_s": 0.5, "kind": "kill", "replica": "leader", "for_s": 1}],
    }
    targets = [{"target": "simulated", "protocol": protocol}]
    suite = parse_suite({"repetitions": repetitions, "targets": targets, "experiments": [experiment | settings]})
    await run_suite(suite, Settings(directory=directory, ceilings=False), SilentProgress())
    return read_results(directory)


@pytest.mark.parametrize("keys", [3, 100_000], ids=["overwritten", "written once"])
@pytest.mark.parametrize("repetitions", [1, slow(20)])
@pytest.mark.parametrize("bug", ["LOSES_A_WRITE", "APPLIES_TWICE"])
async def test_one_faulty_write_is_a_violation(tmp_path, bug, keys, repetitions):
    protocol = f"{faulty_failovers.__file__}:{bug}"
    results = await fail_over(tmp_path, protocol, repetitions=repetitions, changes={"keys": keys})
    assert [run.verdict.answer for run in results.runs] == ["violation"] * repetitions


@pytest.mark.parametrize("repetitions", [1, slow(20)])
@pytest.mark.parametrize(("protocol", "answer"), [("multipaxos", "ok"), (STALE, "violation")], ids=["right", "faulty"])
async def test_the_canaries_see_stale_reads_at_a_deposed_leader(tmp_path, protocol, answer, repetitions):
    results = await fail_over(tmp_path, protocol, rate=20, repetitions=repetitions, **ISOLATED_LEADER)
    assert [(run.verdict.answer, run.verdict.caveat) for run in results.runs] == [(answer, "")] * repetitions
    assert results.runs[0].verdict.checked < 100 < results.runs[0].verdict.operations, "they are not part of the load"


async def test_the_canaries_are_checked_with_the_sample_if_the_whole_history_is_too_hard(tmp_path, monkeypatch):
    def decide_only_samples(recordings, *, whole_max=WHOLE_MAX, **options):
        return RunVerdict(answer="unknown") if whole_max > WHOLE_MAX else check_history(recordings, **options)

    monkeypatch.setattr("bench.runs.verification.WHOLE_MAX", 10)
    monkeypatch.setattr("bench.runs.verification.check_history", decide_only_samples)
    (run,) = (await fail_over(tmp_path, STALE, rate=20, **ISOLATED_LEADER)).runs
    assert run.verdict.answer == "violation"


async def test_a_run_that_records_no_history_has_no_canaries(tmp_path):
    (run,) = (await fail_over(tmp_path, STALE, rate=20, history={"fraction": 0}, **ISOLATED_LEADER)).runs
    assert (run.verdict.answer, run.verdict.operations) == ("unknown", 0)


@pytest.mark.heavy
@pytest.mark.parametrize(("protocol", "answer"), [("multipaxos", "ok"), (FAULTY, "violation")], ids=["right", "faulty"])
async def test_a_longer_run_with_faults_is_checked_whole(tmp_path, protocol, answer):
    (run,) = (await fail_over(tmp_path, protocol, rate=2000, history={"seconds_max": 600})).runs
    assert (run.verdict.answer, run.verdict.sampled, run.verdict.caveat) == (answer, 1, "")
    assert run.verdict.checked > 5000


async def test_without_the_final_reads_the_verdict_stands_and_says_so(tmp_path, monkeypatch):
    monkeypatch.setattr("bench.targets.simulated.SimulatedTarget.simulate_reads", lambda *_: ([], "no quorum"))
    sentence, status = summarize(await fail_over(tmp_path, FAULTY))
    assert status == 0
    assert sentence.endswith("not all written keys were read back: no quorum")


def test_the_keys_that_a_transaction_writes_are_read_back():
    name, key, arguments = describe_operation(Transaction((), (Get(b"a"), Put(b"b", b"")), (Put(b"c", b""),)))
    recording = Recording(operations=[RecordedOperation(operation=name, invoked=0, key=key, arguments=arguments)])
    assert list(written_keys([recording])) == [b"b", b"c"]


def bound_under_faults(experiment, value=""):
    experiment = msgspec.structs.replace(experiment, faults=[{"at_s": 2, "kind": "kill", "replica": "leader"}])
    return whole_max(resolve(experiment, TargetEntry(), value, repetition=0, seed=1))


@pytest.mark.parametrize(
    ("name", "value", "bound"),
    [("fraction", 0.02, WHOLE_MAX), ("operations_max", 20_000, WHOLE_MAX), ("seconds_max", 9, WHOLE_WITH_FAULTS_MAX)],
)
def test_an_explicit_sample_holds_under_faults_even_at_the_default_size(name, value, bound):
    (parsed,) = parse_suite({"experiments": [{"name": "run", "history": {name: value}}]}).experiments
    built = Experiment(name="run", history=HistoryOptions(**{name: value}))
    stored = msgspec.json.decode(msgspec.json.encode(built), type=Experiment)
    swept = Experiment(name="run", sweep=Sweep(axis=f"history.{name}", values=[value]))
    assert [bound_under_faults(each, value) for each in (parsed, built, stored, swept)] == [bound] * 4
    assert (built.history.fraction, built.history.operations_max) == (0.02, 20_000)


@pytest.mark.parametrize(("flags", "bound"), [([], WHOLE_WITH_FAULTS_MAX), (["--sample", "0.02"], WHOLE_MAX)])
def test_the_sample_flag_counts_only_if_it_is_given(monkeypatch, flags, bound):
    suites = []

    def record(suite, *_):
        suites.append(suite)
        raise SystemExit(0)

    monkeypatch.setattr("bench.cli._run", record)
    CliRunner().invoke(bench, ["run", *flags], catch_exceptions=False)
    assert bound_under_faults(suites[0].experiments[0], 1) == bound


@pytest.mark.parametrize("history", [{}, {"fraction": 0.02}])
async def test_results_that_do_not_say_whether_the_sample_was_explicit_are_resumed(tmp_path, history):
    first = await fail_over(tmp_path, "multipaxos", history=history)
    manifest = json.loads((tmp_path / MANIFEST).read_text())
    manifest["suite"]["experiments"][0]["history"].pop("explicit", None)
    (tmp_path / MANIFEST).write_text(json.dumps(manifest))
    assert (await fail_over(tmp_path, "multipaxos", history=history)).runs == first.runs


def test_a_value_that_is_copied_from_the_defaults_counts_as_given():
    assert (HistoryOptions().explicit, Load().explicit_rate) == (False, False)
    assert HistoryOptions(fraction=HistoryOptions().fraction).explicit
    assert Load(rate=Load().rate).explicit_rate
    assert not msgspec.json.decode(msgspec.json.encode(Load()), type=Load).explicit_rate

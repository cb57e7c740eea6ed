"""Tests of the `synod simulate` command."""

import json
import shlex
from contextlib import nullcontext
from importlib import import_module

import msgspec
import pytest
from click.testing import CliRunner

from replica.consensus.epaxos.planted import planted
from replica.consensus.interface import ConfigurationError
from replica.consensus.registry import BUILT_IN, find_protocol
from replica.simulation import Controls, SimulationFailure, plan_of, run
from replica.simulation.invariants.registry import default_checker_name
from replica.simulation.plan import PROFILES
from replica.simulation.replay import protocol_arguments, with_planted_bugs
from synod.cli import main
from synod.cli.simulate import FAULT_PROFILES


@pytest.fixture
def synod():
    return lambda *arguments, **options: CliRunner().invoke(main, ["simulate", *arguments], **options)


def test_every_fault_profile_can_be_chosen():
    assert set(FAULT_PROFILES) == set(PROFILES)


def test_clean_seeds_exit_with_zero_and_a_summary(synod):
    result = synod("--protocol", "null", "--replicas", "1", "--seeds", "0:3", "--operations", "30", "--json")
    assert result.exit_code == 0, result.output
    summary = json.loads(result.stdout)
    assert summary["runs"] == 3
    assert summary["operations"] >= 90
    assert summary["failures"] == []


@pytest.mark.parametrize(("seeds", "replicas"), [("0:3", 3), ("3:4", 5), ("0:4", None)])
def test_the_summary_names_a_cluster_size_only_if_all_seeds_had_it(synod, monkeypatch, seeds, replicas):
    monkeypatch.setattr("synod.cli.simulate._run_seed", lambda task: (task[1], None, "agreement", "violated"))
    assert json.loads(synod("--protocol", "raft", "--seeds", seeds, "--json").stdout)["replicas"] == replicas


@pytest.mark.parametrize(("seeds", "tried"), [("0:3", 3), ("0:20", 10)])
def test_clean_runs_and_failures_add_up_to_the_seeds_tried(synod, monkeypatch, seeds, tried):
    monkeypatch.setattr("synod.cli.simulate._run_seed", lambda task: (task[1], None, "agreement", "violated"))
    summary = json.loads(synod("--protocol", "null", "--replicas", "1", "--seeds", seeds, "--json").stdout)
    assert (summary["runs"], len(summary["failures"])) == (0, tried)
    assert "No seed is tried after 10 failures" in " ".join(synod("--help").stdout.split())


@pytest.mark.heavy
def test_a_failing_seed_is_named_with_its_replay_and_the_replay_fails_the_same_way(synod, tmp_path):
    protocol = tmp_path / "broken.py"
    protocol.write_text(
        "from replica.consensus.multipaxos.planted import planted\nPROTOCOL = planted('vote counted before its sync')\n"
    )
    name = f"{protocol}:PROTOCOL"
    result = synod("--protocol", name, "--seeds", "0:4", "--json")
    assert result.exit_code == 1
    failure = json.loads(result.stdout)["failures"][0]
    assert f"--replay {failure['seed']} --trace" in failure["text"]
    again = synod("--protocol", name, "--replay", str(failure["seed"]), "--trace")
    assert again.exit_code == 1
    assert again.stderr.strip() == failure["text"].strip()
    assert "-> r2" in again.stdout


@pytest.mark.heavy
def test_a_failing_seed_is_shrunk_to_a_plan_that_fails_the_same_way(synod, tmp_path):
    protocol = tmp_path / "broken.py"
    protocol.write_text(
        "from replica.consensus.multipaxos.planted import planted\nPROTOCOL = planted('vote counted before its sync')\n"
    )
    name = f"{protocol}:PROTOCOL"
    plan = tmp_path / "plan.json"
    found = synod("--protocol", name, "--seeds", "1:4", "--operations", "60", "--json")
    failure = json.loads(found.stdout)["failures"][0]
    seed = str(failure["seed"])
    shrunk = synod("--protocol", name, "--operations", "60", "--replay", seed, "--shrink", "--plan", str(plan))
    assert shrunk.exit_code == 1
    assert failure["check"] in shrunk.stderr
    again = synod("--protocol", name, "--plan", str(plan), "--trace")
    assert again.exit_code == 1
    assert failure["check"] in again.stderr
    assert len(json.loads(plan.read_text())["faults"]) <= 3


@pytest.mark.parametrize(
    ("arguments", "status", "message"),
    [
        ("--option batch_max=7", 2, "--option batch_max differs from the plan"),
        ("--replay 4", 2, "--replay 4 differs from the plan"),
        ("--replay 3 --option batch_max=5", 0, ""),
        ("--faults crashes", 2, "--faults has no effect"),
        ("--operations 9", 2, "--operations has no effect"),
    ],
)
def test_a_plan_overrides_no_argument_silently(synod, tmp_path, arguments, status, message):
    plan = plan_of(3, find_protocol("multipaxos"), 1, "none", operations=5, options={"batch_max": 5})
    path = tmp_path / "plan.json"
    path.write_bytes(msgspec.json.encode(plan))
    result = synod("--protocol", "multipaxos", "--replicas", "1", "--plan", str(path), *arguments.split())
    assert result.exit_code == status, result.output
    assert message in result.stderr if message else not result.stderr


@pytest.mark.heavy
def test_undecided_histories_are_reported_and_fail_the_command(synod, monkeypatch):
    monkeypatch.setattr("replica.simulation.oracles.registers.STATES_MAX", 1)
    monkeypatch.setattr("replica.verification.checker.is_surely_linearizable", lambda _part: False)
    arguments = ("--protocol", "abd", "--seeds", "0:2", "--operations", "60")
    result = synod(*arguments)
    assert result.exit_code == 1
    assert "2 of 2 histories undecided" in result.stdout
    assert "search ran out of budget" in result.stderr
    monkeypatch.undo()
    result = synod(*arguments)
    assert result.exit_code == 0, result.output
    assert "0 of 2 histories undecided" in result.stdout


def test_a_replay_prints_its_digest(synod):
    one, other = (
        synod("--protocol", "null", "--replicas", "1", "--replay", "5", "--operations", "30") for _ in range(2)
    )
    assert one.exit_code == 0
    assert "digest " in one.stdout
    assert one.stdout == other.stdout


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (["--protocol", "nope"], "multipaxos"),
        (["--protocol", "null", "--seeds", "5:5"], "is empty"),
        (["--protocol", "null", "--seeds", "five"], "form A:B"),
        (["--protocol", "null", "--trace"], "--replay"),
        (["--protocol", "null", "--shrink"], "--replay"),
        (["--protocol", "null", "--plan", "/nowhere/plan.json"], "No such file"),
        (["--protocol", "multipaxos", "--option", "windows=3"], "no such option"),
        (["--protocol", "null", "--faults", "rain"], "crashes"),
    ],
)
def test_wrong_usage_is_explained(synod, arguments, reason):
    result = synod(*arguments)
    assert result.exit_code == 2
    assert reason in result.stderr


def replayed(synod, text: str):
    """Run the replay command that a failure printed, and return the result."""
    [command] = [line for line in text.splitlines() if "replay with: " in line]
    program, name, *arguments = shlex.split(command.partition("replay with: ")[2])
    assert (program, name) == ("synod", "simulate")
    return synod(*arguments)


@pytest.mark.heavy
@pytest.mark.parametrize(
    "arguments",
    [
        ("--protocol", "epaxos", "--bug", "executes ignoring dependencies"),
        ("--protocol", "raft", "--without", "gates"),
        ("--protocol", "fpaxos", "--option", "q1=2", "--without", "gates"),
        ("--protocol", "{directory}/own one.py:PROTOCOL", "--witness", "{directory}/own one.py:RejectAll"),
    ],
)
def test_the_printed_replay_command_reproduces_the_failure(synod, tmp_path, arguments):
    (tmp_path / "own one.py").write_text(
        "from replica.consensus.raft import PROTOCOL\n"
        "from replica.simulation import InvariantChecker, Violation\n"
        "class RejectAll(InvariantChecker):\n"
        "    def sent(self, replica, send, epoch):\n"
        "        raise Violation('silence', f'r{replica} speaks')\n"
    )
    given = [each.format(directory=tmp_path) for each in arguments]
    result = synod(*given, "--seeds", "0:4", "--operations", "100", "--json")
    assert result.exit_code == 1, result.output
    failure = json.loads(result.stdout)["failures"][0]
    again = replayed(synod, failure["text"])
    assert again.exit_code == 1
    assert again.stderr.strip() == failure["text"].strip()


def test_a_failure_from_python_names_planted_bugs_and_disabled_guarantees(synod):
    with pytest.raises(SimulationFailure) as found:
        run(0, planted("executes ignoring dependencies"), operations=100, controls=Controls(gates=False))
    assert "--bug 'executes ignoring dependencies'" in found.value.replay
    assert "--without gates" in found.value.replay
    again = replayed(synod, str(found.value))
    assert again.stderr.strip() == str(found.value).strip()


def test_a_protocol_that_the_cli_cannot_name_gets_no_replay_command():
    nameless = msgspec.structs.replace(planted("executes ignoring dependencies"), name="mine", summary="Mine.")
    with pytest.raises(SimulationFailure) as found:
        run(0, nameless, operations=100)
    assert "synod simulate" not in found.value.replay
    assert "PROTOCOL" in found.value.replay


@pytest.mark.parametrize("name", [name for name in BUILT_IN if name != "null"])
def test_every_planted_bug_can_be_named_on_the_command_line(name):
    bugs = import_module(f"{BUILT_IN[name].partition(':')[0]}.planted").BUGS
    for bug in bugs:
        assert protocol_arguments(with_planted_bugs(name, [bug])) == ["--protocol", name, "--bug", bug]
    assert protocol_arguments(find_protocol(name)) == ["--protocol", name]


def test_a_protocol_that_raises_is_shown_with_file_and_line(synod, tmp_path):
    own = tmp_path / "own.py"
    own.write_text(
        "from msgspec.structs import replace\n"
        "from replica.consensus.multipaxos import PROTOCOL as BASE\n"
        "from replica.consensus.multipaxos.protocol import MultiPaxos\n"
        "class Mine(MultiPaxos):\n"
        "    def step(self, now, events):\n"
        "        return {}['gone']\n"
        "PROTOCOL = replace(BASE, name='mine', create=Mine)\n"
    )
    result = synod("--protocol", f"{own}:PROTOCOL", "--seeds", "0:1", "--operations", "30")
    assert result.exit_code == 1
    assert f"at {own}:6 in step: return {{}}['gone']" in result.stderr
    own.with_name("half.py").write_text("PROTOCOL = (\n")
    result = synod("--protocol", f"{own.with_name('half.py')}:PROTOCOL")
    assert result.exit_code == 2
    assert f"at {own.with_name('half.py')}:1" in result.stderr


@pytest.mark.parametrize(
    ("step", "message"),
    [
        ("super().step(now, events)", "Mine returned None, where its effects are wanted"),
        ("sys.exit('bye')", "SystemExit: bye"),
        ("raise ValueError('esc\\x1b[31m')", "ValueError: esc\\x1b[31m"),
    ],
)
def test_a_step_that_returns_none_exits_or_raises_is_a_replayable_failure(synod, tmp_path, step, message):
    (tmp_path / "own.py").write_text(
        "import sys\n"
        "from msgspec.structs import replace\n"
        "from replica.consensus.multipaxos import PROTOCOL as BASE\n"
        "from replica.consensus.multipaxos.protocol import MultiPaxos\n"
        "class Mine(MultiPaxos):\n"
        f"    def step(self, now, events):\n        {step}\n"
        "PROTOCOL = replace(BASE, name='mine', create=Mine)\n"
    )
    result = synod("--protocol", f"{tmp_path}/own.py:PROTOCOL", "--seeds", "0:1", "--operations", "30", color=True)
    assert result.exit_code == 1
    assert message in result.stderr
    assert "--replay 0" in result.stderr
    assert "0 runs" not in result.stdout


def test_a_protocol_that_wraps_another_uses_its_invariant_checker():
    for name, checker in (("raft", "raft"), ("multipaxos", "multipaxos"), ("epaxos", "epaxos"), ("abd", "abd")):
        assert default_checker_name(msgspec.structs.replace(find_protocol(name), name="mine")) == checker
    report = run(1, msgspec.structs.replace(find_protocol("fpaxos"), name="mine"), operations=60, options={"q1": 3})
    assert "promises are kept" in report.checks
    assert not report.skipped


def test_clock_jumps_are_not_expected_once_an_option_turns_leases_on(synod, monkeypatch):
    monkeypatch.setattr("synod.cli.simulate.COVERAGE_RUNS", 1)
    done = synod("--protocol", "craq", "--option", "view_lease_s=1", "--seeds", "0:1", "--operations", "30")
    assert "never covered" in done.output
    assert "clock jump" not in done.output


def test_options_that_contradict_a_plan_are_refused_in_python_too():
    spec = find_protocol("multipaxos")
    plan = plan_of(3, spec, 1, "none", operations=5, options={"batch_max": 5})
    run(3, spec, 1, plan=plan, options={"batch_max": 5})
    with pytest.raises(ConfigurationError, match="batch_max differs from the plan"):
        run(3, spec, 1, plan=plan, options={"batch_max": 7})


@pytest.mark.heavy
def test_a_plan_runs_with_the_replicas_for_which_it_was_drawn(synod, tmp_path, caplog):
    spec, path = find_protocol("multipaxos"), tmp_path / "plan.json"
    plan = plan_of(3, spec, 1, "none", operations=5)
    path.write_bytes(msgspec.json.encode(plan))
    arguments = ("--protocol", "multipaxos", "--plan", str(path), "--json")
    assert json.loads(synod(*arguments).stdout)["digest"] == run(3, spec, 1, plan=plan).digest
    assert not caplog.text
    of_three = run(3, spec, plan=plan).digest
    assert "drawn for replicas=1, but runs with replicas=3" in caplog.text
    assert json.loads(synod(*arguments, "--replicas", "3").stdout)["digest"] == of_three
    earlier = {name: value for name, value in json.loads(path.read_text()).items() if name != "replicas"}
    path.write_text(json.dumps(earlier))
    assert json.loads(synod(*arguments).stdout)["digest"] == of_three


def test_a_failing_replay_prints_json(synod, monkeypatch):
    monkeypatch.setattr("replica.simulation.runner.Simulation.run", lambda _: 1 / 0)
    result = synod("--protocol", "multipaxos", "--replay", "4", "--json")
    (failure,) = json.loads(result.stdout)["failures"]
    assert (result.exit_code, failure["seed"], failure["check"]) == (1, 4, "invariants of the protocol")
    assert "ZeroDivisionError" in failure["text"]


def test_the_replay_command_names_the_file_of_the_plan(synod, monkeypatch, tmp_path):
    monkeypatch.setattr("replica.simulation.runner.Simulation.run", lambda _: 1 / 0)
    path = tmp_path / "my plan.json"
    path.write_bytes(msgspec.json.encode(plan_of(3, find_protocol("multipaxos"), 1, "none", operations=5)))
    failure = synod("--protocol", "multipaxos", "--plan", str(path)).stderr
    assert f"synod simulate --protocol multipaxos --plan '{path}' --replicas 1 --trace\n" in failure


@pytest.mark.parametrize(("option", "value"), [("--seeds", "0:9"), ("--jobs", "2")])
def test_a_single_run_refuses_the_options_of_a_sweep(synod, option, value):
    result = synod("--protocol", "null", "--replicas", "1", "--operations", "5", "--replay", "1", option, value)
    assert (result.exit_code, f"{option} has no effect" in result.stderr) == (2, True)


def test_no_rate_is_printed_if_every_seed_fails(synod, monkeypatch):
    outcomes = nullcontext(([(0, None, "agreement", "seed 0 failed")], 1))
    monkeypatch.setattr(import_module("synod.cli.simulate"), "_results", lambda *_: outcomes)
    result = synod("--protocol", "raft", "--seeds", "0:1")
    assert result.exit_code == 1
    assert "1 of 1 run failed" in result.stderr
    assert result.stdout.endswith(" s with 1 job\n")


def test_failures_come_first_and_counters_only_on_request(synod):
    arguments = ("--protocol", "raft", "--seeds", "0:4", "--operations", "30", "--faults", "crashes")
    assert "starts " not in synod(*arguments).output
    assert "\n  starts " in synod(*arguments, "--counters").output
    output = synod(*arguments, "--bug", "vote counted before its sync", "--faults", "all").output
    assert output.index("replay with") < output.index(" s with 1 job")

"""Invariant checkers work on a copy of a protocol's package, and report only the invariants that they evaluated."""

import re
import shutil
from importlib import import_module
from pathlib import Path

import pytest
from msgspec.structs import replace

from replica.consensus.interface import Configuration, Member
from replica.consensus.quorums import Flexible
from replica.consensus.registry import BUILT_IN, find_protocol
from replica.plugin_files import import_file
from replica.simulation import FaultProfile, SimulationFailure, plan_of, run
from replica.simulation.declarations import replicas_for
from replica.simulation.invariants.coverage import UNKNOWN_QUORUMS
from replica.simulation.invariants.raft import RaftChecker
from replica.simulation.invariants.registry import CHECKERS, create_checker, default_checker_name
from replica.simulation.runner import Simulation
from replica.simulation.survey import Survey
from tests.support.marks import slow
from tests.support.releases import PREVIOUS, released_sources

pytestmark = pytest.mark.heavy

NAMES = sorted(CHECKERS.keys() - {"null"})
DURABLE = "decided implies durable"


def copy_package(directory, name, pattern="", replacement=""):
    """Copy and import a built-in protocol's package, with a substitution in its source."""
    source = Path(import_module(BUILT_IN[name].partition(":")[0]).__path__[0])
    copy = shutil.copytree(source, directory / "forked", ignore=shutil.ignore_patterns("__pycache__"))
    for file in copy.glob("*.py") if pattern else ():
        file.write_text(re.sub(pattern, replacement, file.read_text()))
    (directory / "fork.py").write_text("import forked.planted\n")
    return import_file(directory / "fork.py").forked


def run_briefly(spec, *, elections=False, witness=None):
    plan = replace(plan_of(0, spec, 3, "none", operations=20), chaos_s=2.0, demand=2, stale_messages=elections)
    return run(0, spec, plan=replace(plan, transfers=True), witness=witness)


def summarize(*reports):
    survey = Survey()
    for report in reports:
        survey.add(report)
    return "\n".join(survey.lines())


@pytest.mark.parametrize("name", NAMES)
def test_a_copy_is_checked_like_the_original(tmp_path, name):
    spec = getattr(copy_package(tmp_path, name), BUILT_IN[name].partition(":")[2])
    assert spec is not find_protocol(name)
    assert CHECKERS[default_checker_name(replace(spec, name="mine"))] is CHECKERS[name]
    original, copy = run_briefly(find_protocol(name)), run_briefly(spec)
    assert copy.checks == original.checks
    assert not copy.unrecognized


@pytest.mark.parametrize(
    "name", ["raft", "fpaxos", "wpaxos", *map(slow, sorted({*NAMES} - {"raft", "fpaxos", "wpaxos"}))]
)
def test_a_renamed_copy_runs_exactly_like_the_original(tmp_path, name, sweep):
    original = find_protocol(name)
    copy = replace(getattr(copy_package(tmp_path, name), BUILT_IN[name].partition(":")[2]), name="a longer name")
    for seed in sweep(20):
        plan = plan_of(seed, original, replicas_for(seed, original, {}), operations=40)
        assert plan == plan_of(seed, copy, replicas_for(seed, copy, {}), operations=40)
        plan = replace(plan, search=None, lasting_faults=False, slow_links=False)
        first, second = (run(seed, spec, plan.replicas, plan=plan) for spec in (original, copy))
        assert (first.digest, first.checks) == (second.digest, second.checks)


@pytest.mark.parametrize("name", NAMES)
def test_a_checker_claims_nothing_about_the_messages_of_another_protocol(name):
    checker = create_checker(name)
    report = run_briefly(find_protocol("caspaxos"), witness=checker)
    assert tuple(report.unchecked) == checker.checks
    assert not set(report.checks) & set(checker.checks)


@pytest.mark.parametrize("edit", [(), (r"\b(Append|Vote|LogEntry)\b", r"My\1"), (r"tag=(\d+)", r"tag=100\1")])
def test_a_bug_is_found_in_a_copy_with_other_names_or_tags(tmp_path, edit):
    package = copy_package(tmp_path, "raft", *edit)
    assert list(run_briefly(replace(package.PROTOCOL, name="mine"), elections=True).unchecked) == []
    with pytest.raises(SimulationFailure, match="one leader a term"):
        run_briefly(package.planted.planted("vote of an earlier term counted"), elections=True)


@pytest.mark.parametrize(
    ("name", "message", "invariant"),
    [
        ("raft", "Vote", "one vote a term"),
        ("raft", "RequestVote", "one vote a term"),
        ("multipaxos", "Prepare", "promises are kept"),
    ],
)
def test_a_message_with_another_field_is_reported_with_its_invariant(tmp_path, name, message, invariant):
    package = copy_package(tmp_path, name, rf"(?s)(class {message}\(.*?\n)\n\n", r"\1    extra: int = 0\n\n\n")
    report = run_briefly(package.PROTOCOL, elections=True)
    assert invariant not in report.checks
    assert DURABLE in report.checks
    readable = run_briefly(find_protocol(name), elections=True)
    summary = summarize(readable, report, readable)
    assert re.search(f"could not read every message: .*{invariant}", summary)
    assert summary.count(invariant) == 1
    assert f"do not cover: {message}\n" in summary


def test_a_copy_that_declares_nothing_may_have_other_quorums(tmp_path):
    edit = r"(?s)import Majority(.*)Majority\((.*?)\)", r"import Flexible\1Flexible(\2, q1=3, q2=2)"
    package = copy_package(tmp_path, "raft", *edit)
    spec = replace(package.PROTOCOL, name="flex", simulation=None)
    assert DURABLE in run(1, spec, 4, "crashes", operations=60).unchecked
    with pytest.raises(SimulationFailure, match=DURABLE):
        run(1, spec, 4, "crashes", operations=60, witness=RaftChecker())
    declared = replace(package.PROTOCOL, quorums=lambda configuration, _: Flexible(configuration.replicas, q1=3, q2=2))
    assert DURABLE in run(1, declared, 4, FaultProfile(changes=False, losses=False), operations=60).checks


@pytest.mark.parametrize("name", ["multipaxos", "chain", "dynamo", "vpaxos", "wpaxos"])
def test_an_inferred_checker_reads_no_quorums_from_the_options(tmp_path, name):
    spec = replace(copy_package(tmp_path, name).PROTOCOL, name="mine", simulation=None)
    assert UNKNOWN_QUORUMS in run_briefly(spec).unchecked.values()
    members = tuple(map(Member, (1, 2, 3)))
    configuration = Configuration(epoch=1, members=members, protocol="mine", options={"q1": "most", "fz": "none"})
    assert Simulation(plan_of(0, spec, 3), spec, 3).witness.suffices(configuration, {1, 2})


@pytest.mark.parametrize("name", ["raft", "pigpaxos", "m2paxos"])
def test_a_wrapper_keeps_the_quorums_of_its_inner_protocol(name):
    assert DURABLE in run_briefly(replace(find_protocol(name), name="mine")).checks


@pytest.mark.parametrize("name", ["raft", "bodega", "chain", "dynamo", "mencius"])
def test_a_subclass_may_use_any_name_for_its_own_attributes(name):
    names = ("coverage", "recognize", "tracked_checks", "message_protocols", "_require_durable")
    checker = type("Mine", (CHECKERS[name],), dict.fromkeys(names, 0))()
    assert set(run_briefly(find_protocol(name), witness=checker).checks) & set(checker.checks)


def test_an_invariant_is_checked_if_any_run_evaluated_it():
    calm, rough = (run_briefly(find_protocol("raft"), elections=elections) for elections in (False, True))
    assert "not checked" in summarize(calm)
    assert "not checked" not in summarize(calm, rough, calm)


def test_the_untracked_invariant_of_a_subclass_stays_listed():
    class Extended(RaftChecker):
        checks = (*RaftChecker.checks, "mine")

    assert "mine" in run_briefly(find_protocol("raft"), witness=Extended()).checks


@pytest.mark.parametrize("name", ["multipaxos", "raft"])
def test_a_copy_of_the_last_releases_protocol_runs_as_a_plug_in(tmp_path, name):
    package = released_sources(tmp_path / "release", PREVIOUS) / "replica/consensus" / name
    shutil.copytree(package, tmp_path / "released", ignore=shutil.ignore_patterns("__pycache__"))
    (tmp_path / "mine.py").write_text("import released\n")
    spec = getattr(import_file(tmp_path / "mine.py").released, BUILT_IN[name].partition(":")[2])
    assert spec is not find_protocol(name)
    for seed in range(2):  # with all faults, so that the copy's election timer expires
        assert run(seed, spec, operations=100).checks

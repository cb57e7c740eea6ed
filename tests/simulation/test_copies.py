"""Invariant checkers work on a copy of a protocol's package, and report only the invariants that they evaluated."""

import re
import shutil
from importlib import import_module
from pathlib import Path

import pytest
from msgspec.structs import replace

from replica.consensus.registry import BUILT_IN, find_protocol
from replica.plugin_files import import_file
from replica.simulation import SimulationFailure, plan_of, run
from replica.simulation.invariants.raft import RaftChecker
from replica.simulation.invariants.registry import CHECKERS, create_checker, default_checker_name
from replica.simulation.survey import Survey

pytestmark = pytest.mark.heavy

NAMES = sorted(CHECKERS.keys() - {"null"})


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
    return run(0, spec, plan=plan, witness=witness)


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


@pytest.mark.parametrize("name", NAMES)
def test_a_checker_claims_nothing_about_the_messages_of_another_protocol(name):
    checker = create_checker(name)
    report = run_briefly(find_protocol("caspaxos"), witness=checker)
    assert report.unchecked == checker.checks
    assert not set(report.checks) & set(checker.checks)


@pytest.mark.parametrize("edit", [(), (r"\b(Append|Vote|LogEntry)\b", r"My\1"), (r"tag=(\d+)", r"tag=100\1")])
def test_a_bug_is_found_in_a_copy_with_other_names_or_tags(tmp_path, edit):
    package = copy_package(tmp_path, "raft", *edit)
    assert not run_briefly(replace(package.PROTOCOL, name="mine"), elections=True).unchecked
    with pytest.raises(SimulationFailure, match="one leader a term"):
        run_briefly(package.planted.planted("vote of an earlier term counted"), elections=True)


def test_a_message_with_another_field_is_reported_with_its_invariant(tmp_path):
    package = copy_package(tmp_path, "raft", r"(?s)(class Vote\(.*?term: int\n)", r"\1    granted: bool = True\n")
    summary = summarize(run_briefly(package.PROTOCOL, elections=True))
    assert "saw nothing to check: one vote a term\n" in summary
    assert summary.count("one vote a term") == 1
    assert "do not cover: Vote\n" in summary


def test_an_invariant_is_checked_if_any_run_evaluated_it():
    calm, rough = (run_briefly(find_protocol("raft"), elections=elections) for elections in (False, True))
    assert "not checked" in summarize(calm)
    assert "not checked" not in summarize(calm, rough, calm)


def test_the_untracked_invariant_of_a_subclass_stays_listed():
    class Extended(RaftChecker):
        checks = (*RaftChecker.checks, "mine")

    assert "mine" in run_briefly(find_protocol("raft"), witness=Extended()).checks

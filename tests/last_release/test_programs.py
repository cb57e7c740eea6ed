"""The same programs under the last release and the current code: what they return, store and cost."""

import json
import os
import shutil
import subprocess
import sys
from fnmatch import fnmatchcase
from pathlib import Path

import pytest

from tests.last_release.__main__ import ROOT
from tests.last_release.changes import CHANGES, Difference, read_changes
from tests.support.releases import PREVIOUS, extract_commit, released_sources

ABSENT = "(absent)"


def run_under_both(tmp_path, module):
    """Return the results of a module of this package under the last release, and under the current code."""
    results, released = [], released_sources(tmp_path / "sources", PREVIOUS)
    # The helpers use private names, so each side has its own.
    extract_commit(
        released, PREVIOUS, *(f"tests/{name}" for name in ("__init__.py", "last_release", "laws", "model", "support"))
    )
    shutil.copy(ROOT / f"tests/last_release/{module}.py", released / "tests/last_release")
    for name, sources in (("old", released), ("new", ROOT)):
        (directory := tmp_path / name).mkdir()
        environment = os.environ | {"PYTHONPATH": str(sources)}
        command = [sys.executable, "-m", f"tests.last_release.{module}", "results.json"]
        subprocess.run(command, cwd=directory, env=environment, check=True)
        results.append(json.loads((directory / "results.json").read_bytes()))
        assert Path(results[-1].pop("package")).parents[1] == sources
    return results


def differences(old, new, path=()):
    """Yield the path and both values of each place where two JSON values differ."""
    if isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        old, new = dict(enumerate(old)), dict(enumerate(new))
    if isinstance(old, dict) and isinstance(new, dict):
        for key in old | new:
            yield from differences(old.get(key, ABSENT), new.get(key, ABSENT), (*path, str(key)))
    elif repr(old) != repr(new):
        yield "/".join(path), old, new


def complaints(old, new, stated):
    """Describe each difference without a reason, and each reason without a difference."""
    found = {path: f"{path}: was {before!r}, is {now!r}" for path, before, now in differences(old, new)}
    patterns = [pattern for entry in stated for pattern in entry.paths]
    unexplained = [text for path, text in found.items() if not any(fnmatchcase(path, each) for each in patterns)]
    unused = [each for each in patterns if not any(fnmatchcase(path, each) for path in found)]
    return unexplained + [f"{pattern} does not differ" for pattern in unused]


@pytest.mark.heavy
def test_each_difference_from_the_last_release_has_a_reason(tmp_path):
    found = complaints(*run_under_both(tmp_path, "programs"), read_changes().differences)
    assert not found, "\n".join([f"Correct the code, or the differences in {CHANGES.name}:", *found])


def test_an_unexplained_difference_and_an_unused_reason_are_noticed():
    old, new = {"a": [1, 0], "b": {"c": 1}}, {"a": [1, False], "b": {}}
    stated = [Difference(["b/*", "d"], "a reason")]
    assert complaints(old, new, stated) == ["a/1: was 0, is False", "d does not differ"]


@pytest.mark.heavy
def test_logging_takes_no_more_rounds_or_bytes_than_in_the_last_release(tmp_path):
    old, new = run_under_both(tmp_path, "costs")
    assert all(cost["rounds"] and cost["bytes"] for costs in new.values() for cost in costs.values())
    added, grown = read_changes().added_costs, []
    for path, before, now in differences(old, new):
        limit = before + sum(each.amount for each in added if fnmatchcase(path, each.path))
        if now > limit:
            grown.append(f"{path}: {now} exceeds {limit}")
    assert not grown, "\n".join(grown)

"""The nightly run: its rotation, its budget and its summary."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from tests.support.nightly import rotated

pytestmark = pytest.mark.heavy

ROOT = Path(__file__).parents[2]
MODULE = f"""
import pytest
from tests.support.nightly import within_budget
pytestmark = pytest.mark.{"peers"}
def test_plain(): pass
def test_sweep(): list(within_budget(range(1000)))
"""


@pytest.mark.parametrize(("tests", "shard"), [(1, 1), (7, 1), (100, 1), (1000, 30), (1000, 500)])
def test_shards_of_any_size_reach_every_test(monkeypatch, tests, shard):
    reached = set()
    for night in range(20_000, 20_000 + 2 * tests // shard):
        monkeypatch.setenv("NIGHT", str(night))
        reached.update(rotated(range(tests))[:shard])
    assert len(reached) == tests


@pytest.mark.parametrize(
    ("night", "options", "summary"),
    [
        ("0", "", "ran 1 of 5 tests; 0 skipped, 0 cut short, 4 not started"),
        ("2", "-p xdist.plugin -n 1 --dist loadfile", "ran 0 of 5 tests; 0 skipped, 1 cut short, 4 not started"),
    ],
)
def test_a_spent_budget_fails_nothing_and_reports_what_is_left(tmp_path, night, options, summary):
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers = peers\n")
    (tmp_path / "test_a.py").write_text(MODULE)
    (tmp_path / "test_larger.py").write_text(f"{MODULE}def test_third(): pass")
    command = [sys.executable, *f"-m pytest -p tests.support.nightly -p tests.support.peers --peers {options}".split()]
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(ROOT)}
    environment |= {"NIGHT": night, "NIGHTLY_BUDGET_S": "0"}
    output = subprocess.check_output(command, cwd=tmp_path, env=environment, text=True)
    assert f"not started: 3 in test_larger.py\n{summary}\n" in output


def test_a_night_goes_on_after_a_failure_and_has_the_parts_of_the_hosted_workflow(tmp_path):
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    for program in ("make", ".venv/bin/python", "tests/support/base_image.sh"):
        stub = tmp_path / program
        stub.parent.mkdir(parents=True, exist_ok=True)
        stub.write_text(
            '#!/bin/sh\ncase "$*" in zoo*) exit 1;; *nightly*|*--budget*|*everyday*) echo "ran $NIGHT of 9";; esac'
        )
        stub.chmod(0o755)
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "NIGHT": "7"}
    night = subprocess.run([tmp_path / ".ci/nightly", "all"], env=environment, capture_output=True, check=False)
    rows = re.findall(r"^(\S+) +(\w+) +\d+ s  (.*)", night.stdout.decode(), re.MULTILINE)
    workflow = yaml.safe_load((ROOT / ".github/workflows/nightly.yml").read_text())
    expected = dict.fromkeys(workflow["jobs"]["nightly"]["strategy"]["matrix"]["part"], ("passed", "ran 7 of 9"))
    assert {row[0]: row[1:] for row in rows} == expected | {"zoo": ("FAILED", "no count")}
    assert night.returncode == 1

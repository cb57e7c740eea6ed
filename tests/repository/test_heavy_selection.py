"""`make test` and `make test-heavy` import only the modules that they need, and lose no test that way."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.selection import is_deselected

MODULES = {
    "marked": "@pytest.mark.heavy\ndef test(): pass",
    "hidden": "pytestmark = getattr(pytest.mark, 'heavy')\ndef test(): pass",
}


def run_pytest(directory, markers):
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.selection", "-m", markers]
    environment = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(Path(__file__).parents[2])}
    return subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, check=False).stdout


@pytest.mark.heavy
def test_a_module_that_hides_the_marker_fails_the_other_suite(tmp_path):
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers =\n  heavy\n  slow\n")
    for name, source in MODULES.items():
        (tmp_path / f"test_{name}.py").write_text(f"import pytest\n{source}\n")
    assert "= 1 passed in" in run_pytest(tmp_path, "heavy and not slow")
    assert "so that `make test-heavy` finds it" in run_pytest(tmp_path, "not heavy and not slow")


@pytest.mark.parametrize(
    ("source", "expression", "deselected"),
    [
        ("pytestmark = pytest.mark.heavy", "not heavy and not slow", True),
        ("pytestmark = [\n    pytest.mark.heavy,\n    pytest.mark.slow,\n]", "heavy and not slow", True),
        ("def test(): pass", "heavy", True),
        ("pytestmark = pytest.mark.heavy", "heavy and not slow", False),
        ("pytestmark = pytest.mark.heavy", "", False),
        ("pytestmark = pytest.mark.heavy", "not heavy and not slow or counts", False),
        ("pytestmark = pytest.mark.slow if LONG else []", "not slow", False),
        ("pytestmark = [TIMEOUT]\n@pytest.mark.heavy\ndef test(): pass", "not heavy", False),
        ("SEEDS = [1, pytest.param(2, marks=pytest.mark.heavy)]", "heavy", False),
    ],
)
def test_a_module_is_left_out_only_if_none_of_its_tests_can_match(source, expression, deselected):
    assert is_deselected(source, expression) == deselected

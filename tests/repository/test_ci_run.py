"""`.ci/run` with a stand-in for make: its jobs run every step, and hide no failure."""

import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.trainings import wait_until

pytestmark = pytest.mark.heavy

ROOT = Path(__file__).resolve().parents[2]
STEPS = [
    "check",
    "check-newest-types",
    "docs",
    "test",
    "test-heavy",
    "test-peers",
    "test-last-release",
    "test-make-bench",
]
LONG_TESTS = [line for line in (ROOT / ".ci/long-tests").read_text().splitlines() if line and line[0] != "#"]

MAKE = """
import os, signal, sys
signal.signal(signal.SIGINT, signal.SIG_DFL)
step = sys.argv[-1]
os.write(1, f"ran {step}\\n".encode())  # one write, since two jobs share the output
open(f"{step}.arguments", "w").write(os.environ.get("PYTEST_ARGS", ""))
if step in os.environ.get("HANG", "").split():
    open(f"{step}.started", "w").close()
    signal.pause()
sys.exit(step == os.environ.get("FAIL"))
"""


@pytest.fixture
def start_ci(tmp_path):
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    # The installer of peers fails, which alone must not fail the run.
    for program, text in {"make": f"#!{sys.executable} -S\n{MAKE}", ".venv/bin/python": "#!/bin/sh\nexit 1"}.items():
        stub = tmp_path / program
        stub.parent.mkdir(parents=True, exist_ok=True)
        stub.write_text(text)
        stub.chmod(0o755)

    def start(**variables):
        environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", **variables}
        return subprocess.Popen(
            [tmp_path / ".ci/run"], env=environment, stdout=subprocess.PIPE, text=True, start_new_session=True
        )

    return start


def finish(process):
    """Return the exit status, the steps whose output was printed, and the last line."""
    output, _ = process.communicate()
    return process.returncode, sorted(re.findall(r"^ran (\S+)", output, re.MULTILINE)), output.splitlines()[-1]


def test_each_step_runs_once_and_the_tests_have_the_last_line(start_ci):
    assert finish(start_ci()) == (0, sorted(["install-all", *STEPS]), "ran test-heavy")


def test_only_the_heavy_tests_and_those_against_peers_leave_out_the_long_ones(start_ci, tmp_path):
    finish(start_ci())
    arguments = {step: text for step in STEPS if (text := (tmp_path / f"{step}.arguments").read_text())}
    assert arguments == dict.fromkeys(["test-heavy", "test-peers"], "@build/ci-deselections")
    assert (tmp_path / "build/ci-deselections").read_text().split() == [f"--deselect={test}" for test in LONG_TESTS]


def test_each_long_test_names_exactly_one_function():
    """`--deselect` takes a prefix, and ignores one that matches nothing."""
    for test in LONG_TESTS:
        path, name = test.split("::")
        assert re.findall(rf"def ({name}\w*)\(", (ROOT / path).read_text()) == [name], test


@pytest.mark.parametrize("step", STEPS)
def test_a_failed_step_fails_the_run_and_hides_no_other(start_ci, step):
    status, steps, last_line = finish(start_ci(FAIL=step))
    assert (status, steps) == (1, sorted(["install-all", *STEPS]))
    assert last_line.split()[:3] == ["make", step, "FAILED"]


def test_no_step_runs_after_a_failed_installation(start_ci):
    assert finish(start_ci(FAIL="install-all"))[:2] == (1, ["install-all"])


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_stops_all_jobs_and_their_output_is_printed(start_ci, tmp_path, number):
    first_steps = ["check-newest-types", "test-peers", "test-make-bench"]
    process = start_ci(HANG=" ".join(first_steps))
    wait_until(lambda: len(list(tmp_path.glob("*.started"))) == len(first_steps), "all jobs run")
    os.killpg(process.pid, number)
    assert finish(process)[:2] == (-number, sorted(["install-all", *first_steps]))

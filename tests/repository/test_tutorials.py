"""The tutorials for ML engineers and researchers, and the guide to Optuna, work as written."""

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.repository.tutorials_support import blocks
from tests.support.docs import DOCS, examples, is_shown
from tests.support.local_store import lasting_tmp_path  # noqa: F401 - a fixture


@pytest.fixture
def run(tmp_path):
    """Run a command in an empty directory and an environment of its own, and return its standard output."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("SYNOD_")}
    environment["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{environment['PATH']}"
    environment |= {"SYNOD_HOME": str(tmp_path / "home"), "SYNOD_LOCAL_IDLE_S": "1"}

    def run(*command, status=0):
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout

    return run


@pytest.mark.timeout(600)
def test_the_ml_engineer_logs_a_sweep_and_promotes_its_best_checkpoint(run):
    run(sys.executable, "-c", "".join(blocks("ml-engineer.md", "python")))
    (listing,) = examples("tutorials/ml-engineer.md")
    printed = run(*shlex.split(listing.command), "--endpoints", "local:", "--timeout", "60")
    assert is_shown(printed, listing.output, [r"\b\d{13}\b"]), printed  # apart from the runs' ids
    assert printed.count("COMPLETE") == 18
    assert "6 passed" in run(sys.executable, "-m", "doctest", "-v", DOCS / "tutorials/ml-engineer.md")


@pytest.mark.heavy
def test_the_optuna_guide_shares_a_study_and_tracks_its_trials(run):
    pytest.importorskip("optuna")
    program = "".join(blocks("../how-to/optuna.md", "python")) + "print(len(study.trials), len(synod.runs('parabola')))"
    assert run(sys.executable, "-c", program).split() == ["12", "2"]


@pytest.mark.heavy
@pytest.mark.parametrize("heading", ["Compare in virtual time", "Inject a fault"])
@pytest.mark.timeout(600)
def test_the_researchers_benchmark_begins_with_the_answer(heading, run, tmp_path):
    (benchmark,) = [each for each in examples("tutorials/researcher.md") if each.heading == heading]
    answer = benchmark.output.removesuffix("...\n").split()  # words, because the terminal's width decides the lines
    printed = run("sh", "-c", benchmark.command)
    assert printed[printed.index("Workload") :].split()[: len(answer)] == answer
    assert len(list(tmp_path.glob("results/*/report.html"))) == 1


@pytest.mark.timeout(600)
def test_the_researcher_finds_a_planted_bug(run):
    simulation = examples("tutorials/researcher.md")[-1]
    printed = run("sh", "-c", f"{simulation.command} 2>&1", status=1)
    assert is_shown(printed, simulation.output, [r"\d+"]), printed  # what a seed does changes with the simulator


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_the_researcher_measures_real_processes_and_finds_no_bug_in_raft(run, tmp_path):
    run("sh", "-ec", "".join(blocks("researcher.md", "sh")))
    assert (tmp_path / "results/real/report.html").is_file()

"""Tests that a third-party protocol package is found by its entry point, and runs in the simulator and benchmarks.

`tests/integration/consensus/test_per_key_protocols.py` runs the same package on in-process replicas, and
`tests/faults/test_kill_keyed.py` on replicas that are killed.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from bench.results import read_results
from synod.cli import main
from tests.support.marks import slow
from tests.support.packages import PACKAGES, install

ROOT = Path(__file__).resolve().parents[2]


@pytest.fixture
def environment(tmp_path):
    """The environment of a process that can also import the package `partitioned`."""
    site = install("partitioned", tmp_path / "site")
    return {**os.environ, "PYTHONPATH": os.pathsep.join((str(site), str(ROOT)))}


def run(environment: dict[str, str], *command: str) -> str:
    """Run a Python module that must succeed, and return its standard output."""
    done = subprocess.run(
        [sys.executable, "-m", *command], capture_output=True, text=True, env=environment, cwd=ROOT, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.heavy
def test_the_simulator_finds_the_protocol_and_lists_its_checks(environment):
    output = run(
        environment, *("synod.cli", "simulate", "--protocol", "partitioned", "--seeds", "0:2", "--faults", "crashes")
    )
    assert "2 runs" in output
    assert "one order per key" in output


@pytest.mark.heavy
def test_the_throughput_benchmark_measures_the_protocol(environment, tmp_path):
    output = run(
        environment,
        *("bench.micro.throughput", "--protocol", "partitioned", "--no-pipeline", "--in-flight", "8"),
        *("--repetitions", "1", "--seconds", "0.5", "--folder", str(tmp_path)),
    )
    row = output.splitlines()[-1].split()
    assert row[0] == "8"
    assert float(row[1].replace(",", "")) > 0


SUITE = """
repetitions = 1

[[targets]]
protocol = "multipaxos"

[[experiments]]
name = "writes"
workload = "writes"

[experiments.load]
in_flight = 8
seconds = 0.5
warm_up_s = 0.2

[experiments.history]
fraction = 0.5
"""


@pytest.mark.parametrize("protocol", [slow("partitioned"), f"{PACKAGES}/partitioned/partitioned/__init__.py:PROTOCOL"])
@pytest.mark.heavy
def test_a_suite_measures_and_verifies_the_protocol_by_entry_point_and_by_path(environment, tmp_path, protocol):
    (tmp_path / "own.toml").write_text(SUITE)
    output = run(
        environment if protocol == "partitioned" else dict(os.environ),
        *("synod.cli", "bench", "suite", str(tmp_path / "own.toml"), "--protocol", protocol),
        *("--no-ceilings", "--into", str(tmp_path / "results")),
    )
    results = read_results(tmp_path / "results")
    assert results.complete
    (result,) = results.runs
    assert result.deployment.label == "partitioned"
    assert result.usable, result.failure
    assert result.verdict.answer == "ok", result.verdict
    assert "partitioned" in (tmp_path / "results" / "report.html").read_text()
    assert "VERDICT: of 1 run 1 linearizable" in output


def test_without_the_package_there_is_no_such_protocol():
    done = CliRunner().invoke(main, ["simulate", "--protocol", "partitioned", "--seeds", "1"])
    assert done.exit_code == 2
    assert "partitioned" in done.stderr

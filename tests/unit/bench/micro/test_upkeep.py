"""The benchmark of upkeep on a large store."""

import json
import subprocess

import pytest

from bench.micro.harness import running_cluster
from bench.micro.micro_metadata.upkeep import STEPS, find_violations
from bench.micro.micro_metadata.upkeep_load import StepReport
from replica.system.children import python_command


def test_violations_are_named():
    assert find_violations("restart", StepReport(elections=1, heap_mb={1: 1000})) == []
    assert find_violations("restart", StepReport(elections=2)) == ["restart: 2 elections"]
    assert find_violations("gc", StepReport(elections=1, failures=["Timeout"], heap_mb={2: 1001})) == [
        "gc: Timeout",
        "gc: 1 elections",
        "gc: replica 2 had a heap of 1001 MB",
    ]


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_copied_runs_go_through_all_steps_and_stay_consistent(tmp_path):
    options = ["--runs", "100", "--trainings", "1", "--pause", "2", "--keep", str(tmp_path), "--json"]
    command = python_command("-m", "bench.micro.micro_metadata", "upkeep", *options)
    done = subprocess.run(command, stdout=subprocess.PIPE, check=False)
    results = json.loads(done.stdout)
    assert done.returncode == bool(results["violations"])  # a slow machine may cause an election
    assert {step: report["failures"] for step, report in results["steps"].items()} == {step: [] for step in STEPS}
    assert sum(report["elections"] for report in results["steps"].values()) >= 2
    assert results["steps"]["replace"]["heap_mb"]["4"] > 0
    assert results["keys"] > 36_000
    with running_cluster(tmp_path / "cluster") as cluster:
        check = python_command("-m", "synod.cli", "md", "check", "--files")
        subprocess.run([*check, "--endpoints", ",".join(cluster.endpoints)], check=True)

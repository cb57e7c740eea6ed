"""The suite's own guarantee: a replica's failure fails the test, and a failing test keeps its replicas' logs."""

import shutil
import subprocess
import sys
import xml.etree.ElementTree as ET
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]

FAILURES = {  # the scenario: what its report says, and what its kept logs say
    "test_assertion": ("planned", "[info] replica 1: below the configured level"),
    "test_traceback": ("failed to handle a client frame", "ValueError: planned"),
    "test_standard_logger": ("the handler failed", "ValueError: planned"),
    "test_callback": ("Exception in callback", "TypeError"),
    "test_fatal_error": ("replica 1 stopped with DataDamaged", "planned"),
    "test_teardown": ("failed to handle a client frame", "ValueError: planned"),
    "test_foreign_kill": ("died, and no test had signalled it", "test_before"),
    "test_grandchild_with_deleted_directory": ("ValueError: planned", "Traceback"),
    "test_exit_status": ("exited with status 2", "No such option"),
    "test_grpcio_handler": ("ValueError: planned", "in handle"),
    "test_local_store": ("Fatal Python error", "local.py"),
    "test_container": ("test-1.log: Error: planned", "Error: planned"),
}


@pytest.mark.timeout(600)
@pytest.mark.heavy
def test_a_failed_replica_fails_its_test_alone_and_its_log_is_kept(tmp_path):
    shutil.copy(ROOT / "tests/support/replica_logs/scenarios.py", tmp_path / "test_scenarios.py")
    (tmp_path / "pytest.ini").write_text("[pytest]\nasyncio_mode = auto\nmarkers = docker\n")
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.replica_logs.plugin", tmp_path]
    command += [f"--basetemp={tmp_path}/temp", f"--junitxml={tmp_path}/report.xml"]
    output = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout

    cases = ET.parse(tmp_path / "report.xml").iter("testcase")
    reports = {case.get("name"): "".join(case.itertext()) for case in cases}
    passed = {name for name, report in reports.items() if not report}
    assert passed == {"test_opt_out", "test_before", "test_planned_kill", "test_grpcio_shutdown"}, output
    kept = {directory.name.rpartition("-")[0]: directory for directory in (tmp_path / "build/test-logs").iterdir()}
    assert kept.keys() == FAILURES.keys(), output
    for name, (reported, logged) in FAILURES.items():
        assert reported in reports[name]
        assert logged in "".join(log.read_text() for log in kept[name].iterdir())
        assert f"logs are kept in {kept[name]}" in output

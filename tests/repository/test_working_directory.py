"""Tests that files in the user's working directory are never imported by Synod's child processes."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from deploy import Cluster
from replica.system.children import python_command
from tests.support.containers import PROJECT

pytestmark = pytest.mark.heavy


@pytest.fixture(autouse=True)
def traps(tmp_path, monkeypatch):
    """Enter a directory with modules that are named like Synod's own, a dependency's and the standard library's."""
    monkeypatch.chdir(tmp_path)
    Path("bench").mkdir()
    for name in ("bench/__init__.py", "replica.py", "deploy.py", "click.py", "signal.py"):
        Path(name).write_text(f"open({str(tmp_path / 'executed')!r}, 'a').write({name!r})\n")
    yield
    assert not Path("executed").exists(), Path("executed").read_text()


def synod(*arguments):
    done = subprocess.run(python_command("-m", "synod.cli", *arguments), capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_a_replica_and_its_verifier_start():
    cluster = Cluster.create("cluster", replicas=1, base_port=0)
    try:
        cluster.up()
        cluster.kill(1)  # the next start verifies the files in a child process
        cluster.start(1)
    finally:
        cluster.down()


@pytest.mark.slow
def test_a_benchmark_runs():
    synod("bench", "run", "--seconds", "0.5", "--in-flight", "4", "--no-report")


@pytest.mark.slow
def test_the_workers_of_a_simulation_run():
    program = Path(sys.executable).with_name("synod")  # unlike `python -P`, it passes no flag on to its workers
    simulate = ["simulate", "--protocol", "raft", "--seeds", "0:2", "--operations", "20", "--jobs", "2"]
    subprocess.run([program, *simulate], check=True, capture_output=True, timeout=100)


def test_a_checkout_that_is_run_in_place_is_found_by_its_children(monkeypatch):
    with monkeypatch.context() as patch:
        patch.chdir(PROJECT)
        patch.syspath_prepend(PROJECT)
        assert python_command("-m", "x") == [sys.executable, "-m", "x"]
        assert "-P" in python_command("-m", "x", cwd=PROJECT / "docs")


def test_no_module_starts_the_interpreter_by_itself():
    sources = [
        path for package in ("synod", "replica", "bench", "deploy") for path in (PROJECT / package).rglob("*.py")
    ]
    direct = {path.name for path in sources if re.search(r"[\[(,]\s*sys\.executable,", path.read_text())}
    # A Dask worker may lack Synod, so the code that is sent to it passes -P itself.
    assert '[sys.executable, "-P", ' in (PROJECT / "replica/system/dask_pool.py").read_text()
    assert direct == {"children.py", "extras.py", "dask_pool.py"}, "use replica.system.children.python_command"

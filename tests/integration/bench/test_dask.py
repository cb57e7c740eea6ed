"""Tests of `--scheduler` against a real Dask scheduler with two worker processes."""

import json
import subprocess
import sys
from contextlib import ExitStack

import pytest
from click.testing import CliRunner

from bench.cli import bench
from bench.results import read_results
from replica.system import dask_pool
from synod.cli.simulate import simulate
from tests.support.nodes import free_addresses

distributed = pytest.importorskip("distributed", reason="the extra `dask` is not installed")

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]


@pytest.fixture(scope="module")
def workers_directory(tmp_path_factory):
    return tmp_path_factory.mktemp("workers")


@pytest.fixture(scope="module")
def scheduler(workers_directory):
    (address,) = free_addresses(1)
    host, port = address.split(":")
    dashboard = ("--no-dashboard", "--dashboard-address", "127.0.0.1:0", "--host", host)
    worker = ("worker", address, "--nthreads", "1", "--no-nanny", "--death-timeout", "600", *dashboard)
    with ExitStack() as stack:
        for arguments in (("scheduler", "--port", port, *dashboard), worker, worker):
            process = subprocess.Popen(
                [sys.executable, "-m", "dask", *arguments], cwd=workers_directory, start_new_session=True
            )
            stack.enter_context(process)
            stack.callback(process.kill)
        with distributed.Client(address, timeout=600, set_as_default=False) as client:
            client.wait_for_workers(2, timeout=600)
        yield address


def run_seeds(*arguments):
    return CliRunner().invoke(simulate, ["--json", "--operations", "10", *arguments], catch_exceptions=False)


def without_times(done):
    return done.exit_code, json.loads(done.stdout) | {"seconds": 0, "events_per_second": 0}


def test_200_seeds_on_two_workers_give_the_digests_of_a_local_run(scheduler):
    arguments = ("--protocol", "multipaxos", "--seeds", "0:200", "--faults", "crashes")
    status, remote = without_times(run_seeds(*arguments, "--scheduler", scheduler))
    assert len(set(remote["digests"].values())) == 200
    assert (status, remote) == without_times(run_seeds(*arguments))


def test_a_study_on_workers_gives_the_results_of_a_local_one(scheduler, tmp_path):
    (tmp_path / "costs.json").write_text('{"turn_s": 0.0002}')
    arguments = ["study", "--figure", "conflict", "--series", "EPaxos", "--at", "40", "--scale", "0.1"]
    arguments += ["--setting", "none", "--setting", "committed", "--costs", str(tmp_path / "costs.json")]
    found = []
    for name, where in (("remote", ["--scheduler", scheduler]), ("local", [])):
        done = CliRunner().invoke(bench, [*arguments, "--into", str(tmp_path / name), *where], catch_exceptions=False)
        assert done.exit_code == 0, done.output
        result_set = read_results(tmp_path / name)
        for run in result_set.runs:
            run.started = ""
        histories = [(tmp_path / name / run.verdict.history).read_bytes() for run in result_set.runs]
        found.append((result_set.runs, histories, result_set.manifest.notes))
    assert len(found[0][0]) == 2
    assert found[0] == found[1]


def test_workers_need_the_same_protocol_file(scheduler, workers_directory, tmp_path, monkeypatch):
    source = "from replica.consensus.multipaxos import PROTOCOL\n"
    monkeypatch.chdir(tmp_path)
    (tmp_path / "on_dask.py").write_text(source)
    arguments = ("--protocol", "on_dask.py:PROTOCOL", "--seeds", "1", "--scheduler", scheduler)
    done = run_seeds(*arguments)
    assert (done.exit_code, "it lacks on_dask.py:PROTOCOL" in done.stderr) == (2, True)
    (workers_directory / "on_dask.py").write_text(source + "# an earlier edit\n")
    assert "results would differ" in run_seeds(*arguments).stderr
    (workers_directory / "on_dask.py").write_text(source)
    assert run_seeds(*arguments).exit_code == 0


def test_workers_with_another_release_are_refused(scheduler, monkeypatch):
    monkeypatch.setattr(dask_pool, "__version__", "99.0")
    done = run_seeds("--protocol", "raft", "--scheduler", scheduler)
    assert (done.exit_code, "and this machine 99.0" in done.stderr) == (2, True)


def test_an_unreachable_scheduler_is_reported(monkeypatch):
    monkeypatch.setattr(dask_pool, "CONNECT_TIMEOUT_S", 0.5)
    done = run_seeds("--protocol", "raft", "--scheduler", free_addresses(1)[0])
    assert (done.exit_code, "no Dask scheduler answers at" in done.stderr) == (2, True)

"""Tests of a benchmark whose terminal is closed, that runs under `nohup`, or that is killed."""

from __future__ import annotations

import asyncio
import os
import pty
import select
import shutil
import signal
import subprocess
import threading
import time
from contextlib import contextmanager

import psutil
import pytest

from bench.cli import INTERRUPTED
from bench.results import read_results
from deploy import Cluster
from deploy.configuration.layout import FILE_NAME, load
from deploy.drivers.docker import LABEL
from deploy.local_cluster.leftovers import remove_leftovers
from replica.system.children import python_command
from replica.system.threads import run_to_completion
from tests.support.containers import engine

TIMEOUT_S = 400.0
pytestmark = pytest.mark.timeout(900)


@pytest.fixture(
    params=[pytest.param("process", marks=pytest.mark.slow), pytest.param("docker", marks=pytest.mark.docker)]
)
def driver(request, tmp_path, monkeypatch):
    """Return the options that select a driver."""
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path / "home"))
    yield ["--driver", "docker", "--image", request.getfixturevalue("image")] if request.param == "docker" else []
    list(remove_leftovers())


def bench(directory, driver, seconds):
    run = ["bench", "run", "--seconds", seconds, "--in-flight", "1", "--no-ceilings", "--no-report"]
    return python_command("-m", "synod.cli", *run, "--into", str(directory), *driver)


@contextmanager
def started(command, directory, replicas, terminal=None, **streams):
    """Run a benchmark, and yield it with its cluster's layout once that many replicas have been started."""
    with subprocess.Popen(command, start_new_session=True, **streams) as process:
        try:
            deadline = time.monotonic() + TIMEOUT_S
            while True:
                layouts = [load(path.parent) for path in directory.glob(f".data-*/*/cluster/{FILE_NAME}")]
                if layouts and sum(each.formatted for each in layouts[0].replicas) >= replicas:
                    break
                assert process.poll() is None
                assert time.monotonic() < deadline
                if select.select([] if terminal is None else [terminal], [], [], 0.02)[0]:
                    os.read(terminal, 1 << 16)  # a full terminal would block the benchmark
            yield process, layouts[0]
        finally:
            process.kill()


def resources(layout, directory):
    if layout.driver == "docker":
        ours = ("--quiet", "--filter", f"label={LABEL}={layout.cluster}")
        return " ".join(engine(*kind, *ours) for kind in (("ps", "--all"), ("network", "ls"), ("volume", "ls"))).split()
    lines = (" ".join(each.info["cmdline"] or ()) for each in psutil.process_iter(["cmdline"]))
    return [line for line in lines if f"serve --config {directory}" in line]


@pytest.mark.parametrize("replicas", [1, 3], ids=["while starting", "once started"])
def test_closing_the_terminal_leaves_nothing(tmp_path, driver, replicas):
    terminal, line = pty.openpty()
    command = bench(tmp_path, driver, "600")
    with started(command, tmp_path, replicas, terminal, stdout=line, stderr=line) as (process, layout):
        os.close(line)
        os.close(terminal)
        for _ in range(2):  # one from the shell, one from the kernel
            os.killpg(process.pid, signal.SIGHUP)
        assert process.wait(TIMEOUT_S) == INTERRUPTED
    assert resources(layout, tmp_path) == []
    assert list(remove_leftovers()) == []


def test_under_nohup_a_benchmark_goes_on(tmp_path, driver):
    command = ["nohup", *bench(tmp_path, driver, "1")]
    with started(command, tmp_path, 1, stdout=subprocess.DEVNULL) as (process, _):
        os.killpg(process.pid, signal.SIGHUP)
        assert process.wait(TIMEOUT_S) == 0
    assert read_results(tmp_path).complete


@pytest.mark.replica_failure("No such file or directory")  # the test deletes the directory of running replicas
def test_the_next_benchmark_removes_what_a_killed_one_left(tmp_path, driver):
    first = tmp_path / "first"
    with started(bench(first, driver, "600"), first, 3) as (process, layout):
        kept = Cluster.create(tmp_path / "kept", replicas=1, base_port=0, driver=layout.driver, image=layout.image)
        kept.up(wait=False)
        try:
            assert list(remove_leftovers()) == [], "a live run is no leftover"
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
            assert len(resources(layout, first)) >= 3
            shutil.rmtree(first, ignore_errors=True)
            second = subprocess.run(bench(tmp_path / "second", [], "0.5"), capture_output=True, text=True, check=False)
            assert f"removed cluster {layout.cluster[:8]}" in second.stdout
            assert resources(layout, first) == []
            kept.wait_ready(timeout_s=TIMEOUT_S)
        finally:
            kept.abandon()


async def test_cancellation_waits_for_a_call_that_creates_resources():
    began, proceed, ended = threading.Event(), threading.Event(), threading.Event()
    task = asyncio.ensure_future(run_to_completion(lambda: (began.set(), proceed.wait(TIMEOUT_S), ended.set())))
    await asyncio.to_thread(began.wait)
    task.cancel()
    await asyncio.wait([task], timeout=0.01)
    assert not task.done()
    proceed.set()
    await asyncio.wait([task])
    assert task.cancelled()
    assert ended.is_set()

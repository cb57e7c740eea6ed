"""Counts the requests of the benchmark's metadata calls. As a program, it prints their times for the advisor."""

import socket
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from statistics import median, median_low

import pytest
import uvicorn

from bench.advisor.call_costs import CallCost
from bench.load.metadata.catalog import Site
from bench.load.metadata.driver import MetadataDriver
from bench.workloads.calls import CALLS
from bench.workloads.config import Workload
from deploy import Cluster
from replica.client import AsyncStore
from synod.console import Settings
from synod.console.app import create_app
from tests.support.rounds import Meter, stop_timers

ORDER = sorted(CALLS, key=lambda call: call.endswith("end_run"))


@contextmanager
def _console(url, directory):
    app = create_app(Settings(endpoints=url, prefix="costs/", artifacts=str(directory / "artifacts")))
    server = uvicorn.Server(uvicorn.Config(app, log_config=None, ws="none"))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        thread = threading.Thread(target=server.run, args=([listener],))
        thread.start()
        try:
            yield listener.getsockname()[1]
        finally:
            server.should_exit = True
            thread.join()


_submit = ThreadPoolExecutor.submit


def _submit_and_wait(executor, *arguments, **options):
    """The meter takes a caller that waits for a thread to be idle, so the thread's speed would change the counts."""
    future = _submit(executor, *arguments, **options)
    wait([future])
    return future


@contextmanager
def _user(directory, meter=None):
    """Yield a user of a single replica. All stores in this process, including the console's, go through ``meter``."""
    construct = AsyncStore.__init__

    def metered(store, *arguments, **options):
        construct(store, *arguments, **options)
        meter.attach(store)

    cluster = Cluster.create(
        directory / "cluster", replicas=1, protocol="null", base_port=0, node={"durability": "none"}
    )
    with pytest.MonkeyPatch.context() as patch, ExitStack() as stack:
        patch.setenv("SYNOD_HOME", str(directory))
        stop_timers(patch)
        if meter:
            patch.setattr(AsyncStore, "__init__", metered)
            patch.setattr(ThreadPoolExecutor, "submit", _submit_and_wait)
        stack.callback(cluster.down)
        cluster.up()
        (url,) = cluster.endpoints
        port = stack.enter_context(_console(url, directory))
        site = Site(url=url, prefix="costs/", directory=directory, timeout_s=120, console_port=port)
        driver = stack.enter_context(closing(MetadataDriver(Workload(calls={"get_run": 1}), site, operations_max=1)))
        driver.prepare(["user"], seed=1, preload=True)
        yield driver.users[0]


def count_requests(directory, passes=5):
    """Return each call's median requests. The median hides cold caches."""
    meter, samples = Meter(), {call: [] for call in CALLS}
    with _user(directory, meter) as user:
        for call in ORDER * passes:
            with meter.measure() as cost:
                user.perform(call)
            samples[call].append((cost.writes, cost.rounds - cost.writes, cost.trips - cost.rounds))
    return {call: CallCost(*map(median_low, zip(*counts, strict=True))) for call, counts in samples.items()}


def time_calls(directory, passes=15):
    """Return each call's median time in ms. A pause before each call lets the CPU's caches cool, as between regions."""
    samples = {call: [] for call in CALLS}
    with _user(directory) as user:
        for call in ORDER * passes:
            time.sleep(0.02)
            began = time.perf_counter()
            user.perform(call)
            samples[call].append(1e3 * (time.perf_counter() - began))
    return {call: median(times) for call, times in samples.items()}


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        for name, time_ms in time_calls(Path(scratch)).items():
            sys.stdout.write(f"{name}: {time_ms:.1f} ms\n")

"""Load generator based on etcd's Go client: builds `etcd_client.go`, runs it, and converts its report.

A Python generator spends more CPU on a unary gRPC call than the server does, and is not the client that etcd's users
run. The Go program checks each response for its shape (length, count, outcome of a comparison), but records no history.
"""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import AsyncIterator
from functools import lru_cache
from importlib.resources import files
from pathlib import Path
from typing import Final

import msgspec

from bench.load.generator import window_of
from bench.load.generator_pool import GRACE_S, READY_TIMEOUT_S, LoadError
from bench.load.measurements import LatencyCollector, Measurements, Window
from bench.suites.config import Load
from bench.workloads.config import Workload
from bench.workloads.distributions import KINDS

PACKAGE: Final = "go.etcd.io/etcd/clientv3"
SYSTEM_GOPATH: Final = "/usr/share/gocode"
BUILD_TIMEOUT_S: Final = 600.0

_KINDS: Final = {
    "put": "write",
    "get": "read",
    "cas": "transaction",
    "batch": "transaction",
    "page": "scan",
    "count": "scan",
}
"""The kind of operation under which results list a request."""


class RequestFailed(Exception):
    """etcd's client returned an error; a write may have taken effect."""


class _Report(msgspec.Struct):
    """The program's output; times in seconds from the start of the load."""

    started: list[float] = []
    ended: list[float] = []
    failed: list[float] = []
    reasons: list[str] = []


def _gopath() -> list[str]:
    return [*filter(None, os.environ.get("GOPATH", "").split(os.pathsep)), SYSTEM_GOPATH]


def unavailable_reason() -> str:
    """Return why the generator cannot be built here, or an empty string if it can."""
    if shutil.which("go") and any(Path(root, "src", PACKAGE).is_dir() for root in _gopath()):
        return ""
    return f"needs Go and {PACKAGE} in GOPATH (Debian 12: apt-get install golang-go golang-etcd-server-dev)"


@lru_cache(maxsize=1)
def _build() -> Path:
    """Compile the generator into a temporary directory, once per process. Raises `LoadError`."""
    directory = Path(tempfile.mkdtemp(prefix="synod-etcd-client-"))
    atexit.register(shutil.rmtree, directory, ignore_errors=True)
    program = directory / "etcd_client"
    try:
        done = subprocess.run(
            ["go", "build", "-o", str(program), str(files("bench.load") / "etcd_client.go")],
            env={**os.environ, "GO111MODULE": "off", "GOPATH": os.pathsep.join(_gopath())},
            capture_output=True,
            text=True,
            check=False,
            timeout=BUILD_TIMEOUT_S,
        )
    except subprocess.TimeoutExpired:
        raise LoadError(f"the Go load generator was not built within {BUILD_TIMEOUT_S:g} s") from None
    if done.returncode:
        raise LoadError(f"the Go load generator cannot be built: {done.stderr.strip()}")
    return program


class GoGenerator:
    """A Go generator process that has connected and preloaded its keys."""

    def __init__(self, process: asyncio.subprocess.Process, load: Load) -> None:
        self._process = process
        self._load = load
        self.pid = process.pid

    def start(self) -> Window:
        """Start the load now."""
        assert self._process.stdin is not None
        self._process.stdin.write(b"start\n")
        return window_of(self._load, time.monotonic())

    async def finish(self, window: Window) -> Measurements:
        """Wait for the end of the load. Raises `LoadError`, also if the store gave a wrong response."""
        timeout_s = max(0.0, window.end - time.monotonic()) + self._load.timeout_s + GRACE_S
        report = msgspec.json.decode(await _read_line(self._process, "done", timeout_s), type=_Report)
        collector = LatencyCollector(window, self._load.window_s, open_loop=False)
        kind = KINDS.index(_KINDS[self._load.request])
        for started, ended in zip(report.started, report.ended, strict=True):
            collector.record(kind, window.start + started, window.start + ended)
        for ended, reason in zip(report.failed, report.reasons, strict=True):
            collector.failure(window.start + ended, RequestFailed(reason), unknown=True)
        return collector.finish()


@contextlib.asynccontextmanager
async def run_generator(endpoints: str, workload: Workload, load: Load, seed: int) -> AsyncIterator[GoGenerator]:
    """Run a generator for ``load.request`` for the duration of the block. Raises `LoadError`."""
    flags = {
        "endpoints": endpoints,
        "request": load.request,
        # Runs on one deployment share their keys, so that these are loaded once.
        "prefix": f"/registry/{workload.keys}x{workload.value.bytes}/",
        "keys": workload.keys,
        "value-bytes": workload.value.bytes,
        "page": workload.scans.length,
        "callers": load.in_flight,
        "seed": seed,
        "duration": f"{load.warm_up_s + load.seconds + load.cool_down_s:f}s",
        "timeout": f"{load.timeout_s:f}s",
    }
    process = await asyncio.create_subprocess_exec(
        await asyncio.to_thread(_build),
        *(f"-{name}={value}" for name, value in flags.items()),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
        limit=1 << 30,  # the report is one line
        start_new_session=True,
    )
    try:
        await _read_line(process, "ready", READY_TIMEOUT_S)
        yield GoGenerator(process, load)
    finally:
        assert process.stdin is not None
        process.stdin.close()  # which ends the program
        await process.communicate()


async def _read_line(process: asyncio.subprocess.Process, state: str, timeout_s: float) -> bytes:
    """Return the line that announces ``state``, skipping the log lines of etcd's client. Raises `LoadError`."""
    assert process.stdout is not None
    expected = (b"ready\n",) if state == "ready" else (b'{"started":', b'{"failed":', b"{}")
    last = b"it printed nothing"
    try:
        async with asyncio.timeout(timeout_s):
            while line := await process.stdout.readline():
                if line.startswith(expected):
                    return line
                last = line
    except TimeoutError:
        raise LoadError(f"the Go load generator was not {state} after {timeout_s:.0f} s") from None
    raise LoadError(f"the Go load generator failed: {last.decode(errors='replace').strip()}")

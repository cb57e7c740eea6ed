"""Starts, synchronizes and stops the load generator processes of one run.

`GeneratorPool` starts one or more processes per region, waits until all have connected, gives them a common start time,
and collects their results. Each exits when its standard input closes, so none outlives this process. They run locally
or wherever a `Launcher` starts them. If they have their own clocks, the pool converts all times to and from this
machine's (`bench.load.clocks`).
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Final, Self, TypeAlias

import msgspec

from bench.load import clocks
from bench.load.generator import CLOCK_REQUEST, GeneratorResult, GeneratorSpec, Progress, Start, trace_shares, window_of
from bench.load.measurements import BACKLOG_S, Window
from bench.suites.config import Load
from bench.workloads.traces.index import RecordFile
from replica.last_release import LAST_RELEASE, release_number
from replica.system.children import python_command

READY_TIMEOUT_S: Final = 120.0
"""Timeout for connecting and preloading keys."""

PRELOAD_KEY_S: Final = 0.002
"""Added to that timeout for each preloaded key."""

PRELOAD_RUN_S: Final = 1.0
"""Added for each preloaded run or model of a metadata mix."""

WARM_UP_CALL_S: Final = 0.25
"""Added for each call that each user of a metadata mix makes before the load."""

START_DELAY_S: Final = 0.3
"""Time for the start message to reach every generator."""

GRACE_S: Final = 30.0
"""Extra time for the last responses and for a generator's post-processing."""

STDERR_BYTES_MAX: Final = 16_384

CLOCK_EXCHANGES: Final = 20
"""Readings of a generator's clock per measurement; the fastest counts."""

_PYTHON_ERRORS: Final = ("Traceback (most recent call last)", "No module named")
"""Output which shows that the generator's own code failed, and not the connection to its host."""

_PROGRAM: Final = f"""
import replica, runpy, sys
if tuple(map(int, replica.__version__.split(".")[:2])) < {release_number(LAST_RELEASE)}:
    sys.exit("its Synod is older than {LAST_RELEASE}: upgrade that, or rebuild the image with `synod cluster image`")
runpy.run_module("bench.load.generator", run_name="__main__", alter_sys=True)
"""
"""Runs a generator, unless its image or host has an outdated release, which no line from a generator would show."""

Launcher: TypeAlias = Callable[[GeneratorSpec, Sequence[str], Mapping[str, str]], list[str]]
"""Builds a generator's command line from its spec, the Python arguments and extra environment variables."""


def launch_locally(_: GeneratorSpec, arguments: Sequence[str], environment: Mapping[str, str]) -> list[str]:
    """Return the command for a local process that inherits this environment."""
    return python_command(*arguments)


class LoadError(Exception):
    """The load could not be generated or measured."""


class GeneratorPool:
    """The generators of one run. As an async context manager, it kills them all on exit."""

    def __init__(
        self, specs: list[GeneratorSpec], launch: Launcher = launch_locally, *, hint: str = "", own_clocks: bool = False
    ) -> None:
        """``hint`` is appended to the message if a generator's code fails. ``own_clocks``: they run on other hosts."""
        self._own_clocks = own_clocks
        self._before: list[clocks.Offset] = []
        self.offsets: list[tuple[clocks.Offset, clocks.Offset]] = []
        """Each generator's clock offset before and after the run; empty unless they have their own clocks."""
        self._specs = specs
        self._launch = launch
        self._hint = hint
        self._processes: list[asyncio.subprocess.Process] = []
        self.window: Window | None = None

    async def __aenter__(self) -> Self:
        for spec in self._specs:
            process = await asyncio.create_subprocess_exec(
                *self._launch(spec, ("-c", _PROGRAM), {}),
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.PIPE,
                start_new_session=True,
            )
            self._processes.append(process)
        return self

    async def __aexit__(self, *_: object) -> None:
        for process in self._processes:
            if process.returncode is None:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(process.pid, signal.SIGKILL)  # `process.kill` may reap the child before asyncio does
        for process in self._processes:
            await process.wait()
            transport = getattr(process, "_transport", None)
            if transport is not None:
                transport.close()  # avoids a ResourceWarning for the pipes of a killed child

    async def ready(self) -> None:
        """Send the specs, and wait until all generators have connected and preloaded. Raises `LoadError`."""
        self._before = await self._measure_clocks(READY_TIMEOUT_S)  # first, because preloading is recorded too
        shares = await asyncio.to_thread(trace_shares, self._specs)
        for process, spec, share in zip(self._processes, self._specs, shares, strict=True):
            self._send(process, msgspec.json.encode(spec))
            if share is not None:
                await self._send_trace(process, share)
        timeout_s = READY_TIMEOUT_S + PRELOAD_KEY_S * max(
            spec.workload.keys * bool(spec.preload) for spec in self._specs
        )
        if (workload := self._specs[0].workload).calls:
            timeout_s += PRELOAD_RUN_S * (workload.tracking.runs + workload.tracking.models)
            timeout_s += WARM_UP_CALL_S * len(workload.shares) * max(spec.in_flight for spec in self._specs)
        await asyncio.gather(*(self._expect(process, "ready", timeout_s) for process in self._processes))

    def start(self, load: Load) -> Window:
        """Schedule the start of the load, and return its window."""
        at = time.monotonic() + START_DELAY_S + 2 * max((each.uncertainty for each in self._before), default=0.0)
        for index, process in enumerate(self._processes):
            offset = self._before[index].middle if self._before else 0.0
            self._send(process, msgspec.json.encode(Start(at=at + offset)))
        self.window = window_of(load, at)
        return self.window

    async def finish(self, timeout_s: float) -> list[GeneratorResult]:
        """Wait for the end of the window and return the results. ``timeout_s`` is the per-operation timeout."""
        assert self.window is not None
        timeout = max(0.0, self.window.end - time.monotonic()) + timeout_s + GRACE_S
        if self._specs[0].load.loop == "open":  # its last operation may wait a timeout before it is sent
            timeout += BACKLOG_S + timeout_s
        found = list(await asyncio.gather(*(self._collect(process, timeout) for process in self._processes)))
        self.offsets = list(zip(self._before, await self._measure_clocks(GRACE_S), strict=True))
        for result, (before, after) in zip(found, self.offsets, strict=False):
            offset = clocks.during(before, after)
            result.recording, result.loaded, result.canaries = (
                clocks.widen(each, offset) for each in (result.recording, result.loaded, result.canaries)
            )
        return found

    async def _measure_clocks(self, timeout_s: float) -> list[clocks.Offset]:
        """Return each generator's clock offset, or nothing if they share this machine's clock."""

        async def exchange(process: asyncio.subprocess.Process) -> clocks.Exchange:
            sent = time.monotonic()
            self._send(process, CLOCK_REQUEST)
            reply = await self._expect(process, "clock", timeout_s)
            return clocks.Exchange(sent, reply.now, time.monotonic())

        async def measure(process: asyncio.subprocess.Process) -> clocks.Offset:
            return clocks.estimate([await exchange(process) for _ in range(CLOCK_EXCHANGES)])

        return list(await asyncio.gather(*map(measure, self._processes))) if self._own_clocks else []

    def _send(self, process: asyncio.subprocess.Process, line: bytes) -> None:
        assert process.stdin is not None
        process.stdin.write(line + b"\n")

    async def _send_trace(self, process: asyncio.subprocess.Process, share: RecordFile) -> None:
        assert process.stdin is not None
        self._send(process, b"%d" % share.size_bytes)
        # If the generator has died or hangs, waiting until it is ready gives the reason.
        with contextlib.suppress(ConnectionError, TimeoutError):
            for chunk in share.chunks():
                process.stdin.write(chunk)
                await asyncio.wait_for(process.stdin.drain(), READY_TIMEOUT_S)

    async def _collect(self, process: asyncio.subprocess.Process, timeout_s: float) -> GeneratorResult:
        progress = await self._expect(process, "done", timeout_s)
        assert process.stdout is not None
        try:
            packed = await asyncio.wait_for(process.stdout.readexactly(progress.size_bytes), GRACE_S)
        except (TimeoutError, asyncio.IncompleteReadError):
            raise LoadError("a generator finished, but its result did not arrive") from None
        return msgspec.msgpack.decode(packed, type=GeneratorResult)

    async def _expect(self, process: asyncio.subprocess.Process, state: str, timeout_s: float) -> Progress:
        assert process.stdout is not None
        try:
            line = await asyncio.wait_for(process.stdout.readline(), timeout_s)
        except TimeoutError:
            raise LoadError(f"a generator did not report {state!r} within {timeout_s:.0f} s") from None
        if not line:
            assert process.stderr is not None
            message = (await process.stderr.read(STDERR_BYTES_MAX)).decode(errors="replace").strip().splitlines()
            hint = self._hint if any(sign in line for line in message for sign in _PYTHON_ERRORS) else ""
            raise LoadError(f"a generator died: {message[-1] if message else 'no output'}{hint}")
        progress = msgspec.json.decode(line, type=Progress)
        if progress.state != state:
            raise LoadError(f"a generator failed: {progress.error}")
        return progress

"""Starts, synchronizes and stops the load generator processes of one run.

`GeneratorPool` starts one or more processes per region, waits until all have connected, gives them a common start time,
and collects their results. Each exits when its standard input closes, so none outlives this process. They run locally
or wherever a `Launcher` starts them, and all use this kernel's monotonic clock.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Final, Self, TypeAlias

import msgspec

from bench.load.generator import GeneratorResult, GeneratorSpec, Progress, Start, window_of
from bench.load.measurements import Window
from bench.suites.config import Load
from replica.children import python_command

READY_TIMEOUT_S: Final = 120.0
"""Timeout for connecting and preloading keys."""

START_DELAY_S: Final = 0.3
"""Time for the start message to reach every generator."""

GRACE_S: Final = 30.0
"""Extra time for the last responses and for a generator's post-processing."""

STDERR_BYTES_MAX: Final = 16_384


MODULE: Final = ("-m", "bench.load.generator")

Launcher: TypeAlias = Callable[[GeneratorSpec, Sequence[str], Mapping[str, str]], list[str]]
"""Builds a generator's command line from its spec, the Python arguments and extra environment variables."""


def launch_locally(_: GeneratorSpec, arguments: Sequence[str], environment: Mapping[str, str]) -> list[str]:
    """Return the command for a local process that inherits this environment."""
    return python_command(*arguments)


class LoadError(Exception):
    """The load could not be generated or measured."""


class GeneratorPool:
    """The generators of one run. As an async context manager, it kills them all on exit."""

    def __init__(self, specs: list[GeneratorSpec], launch: Launcher = launch_locally, *, hint: str = "") -> None:
        """``hint`` is appended to the error message if a generator dies."""
        self._specs = specs
        self._launch = launch
        self._hint = hint
        self._processes: list[asyncio.subprocess.Process] = []
        self.window: Window | None = None

    async def __aenter__(self) -> Self:
        for spec in self._specs:
            process = await asyncio.create_subprocess_exec(
                *self._launch(spec, MODULE, {}),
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
                    process.kill()
        for process in self._processes:
            await process.wait()
            transport = getattr(process, "_transport", None)
            if transport is not None:
                transport.close()  # avoids a ResourceWarning for the pipes of a killed child

    async def ready(self) -> None:
        """Send the specs, and wait until all generators have connected and preloaded. Raises `LoadError`."""
        for process, spec in zip(self._processes, self._specs, strict=True):
            self._send(process, msgspec.json.encode(spec))
        await asyncio.gather(*(self._expect(process, "ready", READY_TIMEOUT_S) for process in self._processes))

    def start(self, load: Load) -> Window:
        """Schedule the start of the load, and return its window."""
        at = time.monotonic() + START_DELAY_S
        for process in self._processes:
            self._send(process, msgspec.json.encode(Start(at=at)))
        self.window = window_of(load, at)
        return self.window

    async def finish(self, timeout_s: float) -> list[GeneratorResult]:
        """Wait for the end of the window and return the results. ``timeout_s`` is the per-operation timeout."""
        assert self.window is not None
        timeout = max(0.0, self.window.end - time.monotonic()) + timeout_s + GRACE_S
        return list(await asyncio.gather(*(self._collect(process, timeout) for process in self._processes)))

    def _send(self, process: asyncio.subprocess.Process, line: bytes) -> None:
        assert process.stdin is not None
        process.stdin.write(line + b"\n")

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
            raise LoadError(f"a generator was not {state} after {timeout_s:.0f} s") from None
        if not line:
            assert process.stderr is not None
            message = (await process.stderr.read(STDERR_BYTES_MAX)).decode(errors="replace").strip().splitlines()
            raise LoadError(f"a generator died: {message[-1] if message else 'no output'}{self._hint}")
        progress = msgspec.json.decode(line, type=Progress)
        if progress.state != state:
            raise LoadError(f"a generator failed: {progress.error}")
        return progress

"""System metrics of a run: CPU, memory and GPU usage, sampled periodically.

The step is the number of seconds since the execution was created, so a resumed run continues its curves.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Any, Final

from replica.client.errors import SynodError
from replica.extras import install_command
from synod.metadata.model import now_ms
from synod.metadata.model.errors import MissingLibrary

INTERVAL_S: Final = 10.0
MEGABYTE: Final = 1 << 20

Log = Callable[[int, Mapping[str, float]], Awaitable[None]]


class SystemMonitor:
    """Samples resource usage every `INTERVAL_S`. Raises `MissingLibrary` without psutil."""

    def __init__(self) -> None:
        try:
            import psutil
        except ImportError:
            raise MissingLibrary(f"machine=True needs psutil: {install_command('machine')}") from None
        self._psutil = psutil
        self._process = psutil.Process()
        self._gpus = _gpus()
        self._task: asyncio.Task[None] | None = None

    def start(self, began_ms: int, log: Log) -> None:
        """Start sampling for a run that was created at ``began_ms``."""
        self._sample()  # CPU usage is measured since the previous sample
        self._task = asyncio.get_running_loop().create_task(self._run(began_ms, log))

    async def stop(self) -> None:
        """Stop sampling."""
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task

    async def _run(self, began_ms: int, log: Log) -> None:
        while True:
            await asyncio.sleep(INTERVAL_S)
            # A failure to log system metrics must not end the run.
            with suppress(SynodError):
                await log(max(0, now_ms() - began_ms) // 1000, self._sample())

    def _sample(self) -> dict[str, float]:
        found = {
            "machine/cpu percent": self._psutil.cpu_percent(),
            "machine/memory percent": self._psutil.virtual_memory().percent,
            "program/cpu percent": self._process.cpu_percent(),
            "program/memory MB": self._process.memory_info().rss / MEGABYTE,
        }
        for number, gpu in enumerate(self._gpus):
            found |= {f"gpu {number}/{name}": value for name, value in gpu().items()}
        return found


def _gpus() -> list[Callable[[], dict[str, float]]]:
    """Return a sampler for each NVIDIA GPU, if pynvml and a driver are installed."""
    try:
        import pynvml
    except ImportError:
        return []
    try:
        pynvml.nvmlInit()
        handles = [pynvml.nvmlDeviceGetHandleByIndex(each) for each in range(pynvml.nvmlDeviceGetCount())]
    except pynvml.NVMLError:
        return []  # no driver

    def sample(handle: Any) -> dict[str, float]:
        memory = pynvml.nvmlDeviceGetMemoryInfo(handle)
        return {"percent": float(pynvml.nvmlDeviceGetUtilizationRates(handle).gpu), "memory MB": memory.used / MEGABYTE}

    return [lambda handle=handle: sample(handle) for handle in handles]  # type: ignore[misc]

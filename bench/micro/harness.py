"""The cluster set-up, the put loads and the process readings that the microbenchmarks share."""

from __future__ import annotations

import asyncio
import os
import random
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from bench.load.event_loop import run
from bench.load.pipeline import KEYS, measure_puts
from deploy import Cluster
from replica.client import connect_async

TIMEOUT_S: Final = 120.0
PRELOAD_IN_FLIGHT: Final = 512
VALUE_BYTES: Final = 128


@contextmanager
def running_cluster(directory: Path, *, wait: bool = True, **settings: Any) -> Iterator[Cluster]:
    """Run the cluster in ``directory``. If there is none, create it on free ports with `Cluster.create`'s settings."""
    exists = Cluster.exists(directory)
    cluster = Cluster.open(directory) if exists else Cluster.create(directory, base_port=0, **settings)
    try:
        cluster.up(wait=wait)
        yield cluster
    finally:
        Cluster.open(directory).down()  # another process may have changed the members


@contextmanager
def scratch_cluster(parent: str | None = None, **settings: Any) -> Iterator[Cluster]:
    """Run a new cluster in a temporary directory under ``parent``, in which the caller may keep files too."""
    with (
        tempfile.TemporaryDirectory(prefix="synod-micro-", dir=parent) as directory,
        running_cluster(Path(directory, "cluster"), **settings) as cluster,
    ):
        yield cluster


def put_load(
    cluster: Cluster,
    in_flight: int,
    seconds: float,
    value_bytes: int = VALUE_BYTES,
    *,
    prefix: bytes = b"key-",
    **credentials: Any,
) -> dict[str, float]:
    """Overwrite keys under ``prefix`` in a closed loop, and return the throughput and latencies of `measure_puts`."""
    keys, value = [prefix + b"%06d" % index for index in range(KEYS)], os.urandom(value_bytes)

    async def load() -> dict[str, float]:
        async with connect_async(",".join(cluster.endpoints), timeout_s=TIMEOUT_S, **credentials) as store:
            await store.put(keys[0], value)  # open the session before measuring
            return await measure_puts(store.put, keys, value, in_flight, seconds)

    return run(load())


def preload(cluster: Cluster, keys: Iterator[bytes], value_bytes: int = VALUE_BYTES) -> None:
    """Put each key once, with an incompressible value."""
    values = random.Random(value_bytes)

    async def load() -> None:
        async with connect_async(",".join(cluster.endpoints), timeout_s=TIMEOUT_S) as store:

            async def worker() -> None:
                for key in keys:
                    await store.put(key, values.randbytes(value_bytes))

            await asyncio.gather(*(worker() for _ in range(PRELOAD_IN_FLIGHT)))

    run(load())


def process_family(pid: int) -> list[int]:
    """Return the ids of a process and of its descendants."""
    import psutil  # an extra

    return [pid, *(each.pid for each in psutil.Process(pid).children(recursive=True))]


def peak_bytes(pid: int) -> int:
    """Return the peak resident size of a process on Linux; 0 if it has ended."""
    with suppress(FileNotFoundError, ProcessLookupError):
        lines = Path(f"/proc/{pid}/status").read_text(encoding="utf-8").splitlines()
        return sum(1024 * int(line.split()[1]) for line in lines if line.startswith("VmHWM:"))
    return 0

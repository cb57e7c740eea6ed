"""Measures the cost constants of simulated runs by least-squares fit: ``synod bench calibrate``.

Two costs are measured in isolation. A frame is timed between two transports (`components`), because in a cluster an
iteration and its frames always occur together. A log commit is timed alone, because on shared cores it would include
the wait for a core. Then clusters of `SIZES` replicas run under light load, heavy load and large values, and their
metrics are read. The remaining costs are the non-negative least-squares solution of

    CPU time - frames * frame = iterations * iteration + messages * message + commits * commit
                                + applied * apply + served * serve + bytes * byte + idle

over all replicas and loads. Each equation is scaled by its CPU time, so light and heavy loads weigh the same. *idle* is
what a replica uses without requests. The CPU time of a commit is part of ``sync_s``. A cost that the data cannot
separate from others comes out as 0 and is absorbed by them; `Costs.misfit` says how well the sum fits. Background load
inflates all costs.
"""

from __future__ import annotations

import asyncio
import statistics
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec
import numpy as np

from bench.calibration.components import measure_frames
from bench.micro.micro_log import CommitSeries
from bench.results import this_machine, timestamp
from bench.runs.attribution import Reading, read
from bench.simulated.costs import Costs
from deploy import Cluster, ClusterError
from replica import __version__
from replica.client import connect_async

LOADS: Final = ((1, 128), (16, 128), (256, 128), (32, 4096))
"""Operations in flight and value size in bytes."""

SIZES: Final = (1, 3, 5)
"""Cluster sizes to measure."""

SECONDS: Final = 1.5
"""Duration of each load."""

KEYS: Final = 1000

COMMIT: Final = (16, 128)
"""Record count and value size of the isolated log commit."""


class ReplicaSample(msgspec.Struct, frozen=True, kw_only=True):
    """One replica's counters for one load."""

    cpu_s: float
    iterations: float
    frames: float
    messages: float
    applied: float
    served: float
    bytes: float
    commits: float = 0.0


class ClientSample(msgspec.Struct, frozen=True, kw_only=True):
    """The client's counters for one load. Its frames are estimated by the leader's iterations."""

    cpu_s: float
    frames: float
    operations: float


def fit(
    samples: Sequence[ReplicaSample], clients: Sequence[ClientSample], syncs_s: Sequence[float], frame_s: float
) -> Costs:
    """Fit the costs to the samples. Raises `ValueError` if there are none."""
    if not samples or not clients or not syncs_s:
        raise ValueError("nothing was measured")
    names = ("iterations", "messages", "applied", "served", "bytes", "commits")
    rows = [[*(float(getattr(each, name)) for name in names), 1.0] for each in samples]
    # Frames were timed in isolation; cap their share of the CPU time.
    rest = [max(each.cpu_s - each.frames * frame_s, each.cpu_s / 10) for each in samples]
    result, misfit = _solve(rows, rest)
    at_client, _ = _solve([[each.frames, each.operations, 1.0] for each in clients], [each.cpu_s for each in clients])
    turn, message, apply, serve, byte, commit, _idle = result
    return Costs(
        turn_s=turn,
        frame_s=frame_s,
        message_s=message,
        apply_s=apply,
        serve_s=serve,
        byte_s=byte,
        client_frame_s=at_client[0],
        client_operation_s=at_client[1],
        sync_s=statistics.median(syncs_s),
        commit_s=commit,
        misfit=misfit,
        measured=timestamp(),
        machine=this_machine(),
        version=__version__,
    )


def _solve(rows: list[list[float]], totals: list[float]) -> tuple[list[float], float]:
    from scipy.optimize import nnls  # slow to import

    scale = np.array(totals)[:, None]
    matrix = np.array(rows) / scale
    # Normalize the columns, to suit the solver's tolerances.
    sizes = np.maximum(np.abs(matrix).max(axis=0), 1e-12)
    solution, residual = nnls(matrix / sizes, np.ones(len(totals)))
    return (solution / sizes).tolist(), float(residual) / len(totals) ** 0.5


async def calibrate(seconds: float = SECONDS) -> Costs:
    """Measure the costs on this machine, in about twenty times ``seconds``. Raises `ClusterError`."""
    frame_s = sum(await asyncio.to_thread(measure_frames, seconds)) / 2e6
    sync_s = await asyncio.to_thread(_measure_commit, seconds)
    samples: list[ReplicaSample] = []
    clients: list[ClientSample] = []
    for replicas in SIZES:
        with tempfile.TemporaryDirectory(prefix="synod-calibrate-") as directory:
            cluster = await asyncio.to_thread(
                Cluster.create,
                Path(directory) / "cluster",
                replicas=replicas,
                base_port=0,
                node={"sync_mode": "inline"},
            )
            try:
                await asyncio.to_thread(cluster.up)
                for in_flight, size in LOADS:
                    part, client = await _measure_load(cluster, in_flight, size, seconds)
                    samples += part
                    clients.append(client)
            finally:
                await asyncio.to_thread(cluster.down)
    return fit(samples, clients, [sync_s], frame_s)


def _measure_commit(seconds: float) -> float:
    """Return the 10th percentile of the log commit time; background load only ever adds to it."""
    records, size = COMMIT
    with tempfile.TemporaryDirectory(prefix="synod-calibrate-") as directory:
        log = CommitSeries(Path(directory), "sync", records, size)
        end = time.monotonic() + seconds
        times = [log.commit()]
        while time.monotonic() < end:
            times.append(log.commit())
        log.finish()
    return sorted(times)[len(times) // 10]


async def _measure_load(
    cluster: Cluster, in_flight: int, size: int, seconds: float
) -> tuple[list[ReplicaSample], ClientSample]:
    value = bytes(size)
    count = 0
    async with connect_async(",".join(cluster.endpoints)) as store:
        await store.put("calibrate", "the session is open")
        start = [await asyncio.to_thread(read, entry) for entry in cluster.layout.replicas]
        used = time.process_time()
        end = time.monotonic() + seconds

        async def worker(number: int) -> None:
            nonlocal count
            while time.monotonic() < end:
                number = (number * 31 + 7) % KEYS
                await store.put(b"calibrate/%d" % number, value)
                count += 1

        await asyncio.gather(*(worker(number) for number in range(in_flight)))
        used = time.process_time() - used
        ended = [await asyncio.to_thread(read, entry) for entry in cluster.layout.replicas]
    samples: list[ReplicaSample] = []
    leader: ReplicaSample | None = None
    for before, after in zip(start, ended, strict=True):
        if before is None or after is None:
            raise ClusterError("a replica's metrics could not be read")
        sample = sample_between(before, after)
        samples.append(sample)
        if sample.served:
            leader = sample
    if leader is None:
        raise ClusterError("no replica served the load")
    return samples, ClientSample(cpu_s=used, frames=leader.iterations, operations=count)


def sample_between(before: Reading, after: Reading) -> ReplicaSample:
    """Return the difference between two readings of a replica's metrics."""

    def delta(name: str) -> float:
        return after.values.get(f"synod_{name}", 0.0) - before.values.get(f"synod_{name}", 0.0)

    served = delta("operations_proposed_total")
    # Client frames have no counter: a serving replica receives and sends one in most iterations.
    of_clients = delta("turns_total") if served else 0.0
    return ReplicaSample(
        cpu_s=(after.cpu_user_s + after.cpu_system_s) - (before.cpu_user_s + before.cpu_system_s),
        iterations=delta("turns_total"),
        frames=delta("peer_sent_frames_total") + delta("peer_received_frames_total") + of_clients,
        messages=delta("peer_sent_messages_total") + delta("peer_received_messages_total"),
        applied=delta("operations_applied_total"),
        served=served,
        bytes=delta("peer_sent_bytes_total") + delta("peer_received_bytes_total"),
        commits=delta("log_flushes_total"),
    )

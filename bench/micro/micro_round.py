"""Microbenchmark of a replication round with real transports and synced logs, but no protocol.

In ``python -m bench.micro.micro_round``, a leader process sends a frame to two or four peers and syncs it to its own
log. Each peer syncs it and replies. It reports the time until the first, second, ... reply, the CPU time on both sides,
and the time of a commit without peers. All processes share this machine's cores and disk, so wake-ups are a large part
of the cost.

Rounds are `PAUSE_S` apart, about a client's turnaround time. `bench.micro.micro_transport` measures the same round
without pauses or disks. Times are means in µs.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import statistics
import sys
import tempfile
import time
from collections.abc import Sequence
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, Final

import msgspec

from bench.load.event_loop import run
from bench.micro.micro_log import CommitSeries
from bench.micro.micro_transport import BOUNCER, DRIVER, connect, cpu_time_s, peer_processes

PAUSE_S: Final = 0.0004

SIZES: Final = (144, 512 * 144)
"""Replicated bytes for 1 and for 512 operations with 128-byte values."""

WARM: Final = 5
"""Warm-up rounds."""


class SyncedRound(msgspec.Struct, frozen=True, kw_only=True):
    """Results in µs for one number of peers (0 for a local commit) and one value size."""

    peers: int
    value_bytes: int
    answered_us: tuple[float, ...]
    """Time until the leader's log is synced and the first, second, ... peer has replied."""
    leading_us: float
    following_us: float
    """CPU time per round at each peer; ``leading_us`` is the leader's."""


async def _vote(pipe: Connection, replica: int) -> None:
    """Run a peer, which replies once a message is durable in its log."""
    transport, host = await connect(replica, pipe)
    directory, sizes = await asyncio.to_thread(pipe.recv)
    series = {size: _log(Path(directory), replica, size) for size in sizes}

    def on_messages(messages: list[Any]) -> None:
        for message in messages:
            series[len(message)].commit()  # blocks the loop, as an inline commit does
            transport.send((DRIVER,), b"durable")

    host.on_messages = on_messages
    pipe.send("ready")
    while (await asyncio.to_thread(pipe.recv)) != "stop":
        pipe.send(cpu_time_s())
    await transport.stop()
    for each in series.values():
        each.finish()


def _voting_process(pipe: Connection, replica: int) -> None:
    run(_vote(pipe, replica))


def _log(directory: Path, replica: int, size: int) -> CommitSeries:
    directory = directory / f"replica-{replica}-{size}"
    directory.mkdir()
    series = CommitSeries(directory, "sync", 1, size)
    series.commit()
    return series


async def _lead(pipes: Sequence[Connection], directory: Path, sizes: Sequence[int], rounds: int) -> list[SyncedRound]:
    """Run the leader."""
    transport, host = await connect(DRIVER, *pipes)
    peers = tuple(range(BOUNCER, BOUNCER + len(pipes)))
    for pipe in pipes:
        pipe.send((str(directory), list(sizes)))
    for pipe in pipes:
        await asyncio.to_thread(pipe.recv)
    series = {size: _log(directory, DRIVER, size) for size in sizes}
    loop = asyncio.get_running_loop()
    arrived: list[float] = []
    back = loop.create_future()

    def on_messages(frame: list[Any]) -> None:
        arrived.extend(time.perf_counter() for _ in frame)
        if len(arrived) == len(peers):
            back.set_result(None)

    host.on_messages = on_messages

    async def peer_cpu_s() -> float:
        for pipe in pipes:
            pipe.send("report")
        return statistics.fmean([await asyncio.to_thread(pipe.recv) for pipe in pipes]) if pipes else 0.0

    async def one(size: int) -> list[float]:
        nonlocal arrived, back
        time.sleep(PAUSE_S)  # noqa: ASYNC251 - a leader is idle while it waits for its client
        arrived, back = [], loop.create_future()
        began = time.perf_counter()
        if peers:
            transport.send(peers, bytes(size))
            await transport.flush()
        series[size].commit()
        if not peers:
            return [time.perf_counter() - began]
        await back
        return [at - began for at in arrived]

    result = []
    for size in sizes:
        for _ in range(WARM):
            await one(size)
        others_before, own_before = await peer_cpu_s(), cpu_time_s()
        times = [await one(size) for _ in range(rounds)]
        own, other = cpu_time_s() - own_before, await peer_cpu_s() - others_before
        result.append(
            SyncedRound(
                peers=len(peers),
                value_bytes=size,
                answered_us=tuple(statistics.fmean(each) * 1e6 for each in zip(*times, strict=True)),
                leading_us=own / rounds * 1e6,
                following_us=other / rounds * 1e6,
            )
        )
    for pipe in pipes:
        pipe.send("stop")
    await transport.stop()
    for each in series.values():
        each.finish()
    return result


def measure_synced_round(
    directory: Path, peers: int, *, rounds: int, sizes: Sequence[int] = SIZES
) -> list[SyncedRound]:
    """Measure ``rounds`` rounds per size, with logs in a temporary directory under ``directory``."""
    with (
        tempfile.TemporaryDirectory(prefix="rounds-", dir=directory) as name,
        peer_processes(peers, _voting_process) as pipes,
    ):
        result: list[SyncedRound] = run(_lead(pipes, Path(name), sizes, rounds))
    return result


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n", 1)[0])
    parser.add_argument(
        "--folder", dest="directory", type=Path, help="a directory on the disk to measure (default: /tmp)"
    )
    parser.add_argument("--rounds", type=int, default=300, help="rounds per measurement (default: %(default)s)")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="synod-round-", dir=options.directory) as directory:
        for peers in (0, 2, 4):
            for result in measure_synced_round(Path(directory), peers, rounds=options.rounds):
                sys.stdout.write(json.dumps(msgspec.to_builtins(result)) + "\n")


if __name__ == "__main__":
    main()

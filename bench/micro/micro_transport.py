"""Microbenchmark of the replica-to-replica transport: round trips, message rate and CPU time.

Processes on loopback use the real `replica.transport.Transport`; the peers echo every frame. Each measurement prints
one line of JSON:

- ``bounce``: one frame at a time. Median and 99th percentile round trip in µs, and CPU time of both sides per frame.
- ``round``: a frame to each of several peers, as in a consensus round. Median time until the first, second, ... reply,
  and CPU time on both sides.
- ``window``: a fixed number of single messages in flight, which the links batch into frames.
- ``blocked``: the sender blocks its event loop after sending, as an inline fsync does. Time until the message arrives,
  with and without a ``flush`` first.

``python -m bench.micro.micro_transport`` takes about ten seconds. Times vary between runs; compare within one.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import multiprocessing
import resource
import statistics
import sys
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from multiprocessing.connection import Connection
from typing import Any

import msgspec

from bench.load.event_loop import run
from replica.system.children import safe_path
from replica.transport import (
    Accept,
    CatchUpSource,
    Identity,
    LinkEvent,
    LinkUp,
    PeerHandshake,
    SnapshotQuery,
    SnapshotSource,
    SnapshotUnserved,
    Transport,
    Unanswered,
    Verdict,
)

DRIVER, BOUNCER = 1, 2
BLOCK_S = 0.02
BLOCKED_ROUNDS = 50

Received = Callable[[list[Any]], None]


class Host:
    """The minimal host that a transport needs."""

    def __init__(self) -> None:
        self.up = asyncio.Event()
        self.linked: set[int] = set()
        self.on_messages: Received = lambda _: None

    def epoch(self) -> int:
        return 1

    def protocol(self) -> str:
        return "bench"

    def admitted(self) -> bool:
        return True

    def decode(self, data: bytes, /) -> bytes:
        return data

    def received(self, _sender: int, messages: list[Any], /) -> Awaitable[None] | None:
        self.on_messages(messages)
        return None

    def notified(self, event: LinkEvent, /) -> None:
        if isinstance(event, LinkUp):
            self.linked.add(event.peer)
            self.up.set()

    async def check_handshake(self, _handshake: PeerHandshake, /) -> Verdict:
        return Accept()

    async def open_snapshot(self, _query: SnapshotQuery, /) -> SnapshotSource:
        raise SnapshotUnserved("snapshots are not supported")

    async def open_catch_up(self, _query: SnapshotQuery, /) -> CatchUpSource:
        raise SnapshotUnserved("state transfer is not supported")

    async def asked(self, _peer: int, _disk: str, _question: bytes, /) -> bytes:
        raise Unanswered("queries are not supported")


class Round(msgspec.Struct, frozen=True, kw_only=True):
    """Results in µs of sending a frame to each peer and awaiting the replies."""

    peers: int
    answered_us: tuple[float, ...]
    """Median time from sending until the first, second, ... reply."""
    leading_us: float
    following_us: float
    """CPU time at each peer; ``leading_us`` is the sender's."""


def cpu_time_s() -> float:
    """Return the CPU time of this process, over all threads."""
    usage = resource.getrusage(resource.RUSAGE_SELF)
    return usage.ru_utime + usage.ru_stime


async def connect(replica: int, *pipes: Connection) -> tuple[Transport, Host]:
    """Start a transport, and connect it to the processes at the other ends of ``pipes``.

    Bouncers are numbered from `BOUNCER` on, in the order of the driver's pipes.
    """
    host = Host()
    transport = Transport(
        Identity(cluster="bench", replica=replica, disk=f"disk-{replica}", incarnation=1), host, listen="127.0.0.1:0"
    )
    await transport.start()
    peers = {}
    for number, pipe in enumerate(pipes):
        pipe.send(transport.port)
        port = await asyncio.to_thread(pipe.recv)
        peers[BOUNCER + number if replica == DRIVER else DRIVER] = f"127.0.0.1:{port}"
    transport.set_peers(peers)
    while len(host.linked) < len(peers):
        await host.up.wait()
        host.up.clear()
    return transport, host


async def bounce_back(pipe: Connection, replica: int) -> None:
    """Echo every frame, and report the CPU time and the arrival times on request."""
    transport, host = await connect(replica, pipe)
    arrivals: list[int] = []

    def on_messages(messages: list[Any]) -> None:
        arrivals.append(time.monotonic_ns())
        for message in messages:
            transport.send((DRIVER,), message)

    host.on_messages = on_messages
    while (await asyncio.to_thread(pipe.recv)) != "stop":
        pipe.send((cpu_time_s(), arrivals[:]))
        arrivals.clear()
    await transport.stop()


async def drive(pipe: Connection, seconds: float, sizes: list[int]) -> list[dict[str, Any]]:
    """The measuring process."""
    transport, host = await connect(DRIVER, pipe)
    results: list[dict[str, Any]] = []

    async def other() -> tuple[float, list[int]]:
        pipe.send("report")
        answer: tuple[float, list[int]] = await asyncio.to_thread(pipe.recv)
        return answer

    await other()  # it replies once its link is up
    for size in sizes:
        for messages in (1, 16):
            await bounce(transport, host, messages, size, seconds / 10)
            before = (await other())[0] + cpu_time_s()
            times = await bounce(transport, host, messages, size, seconds)
            after = cpu_time_s() + (await other())[0]
            results.append(
                {
                    "measurement": "bounce",
                    "messages_per_frame": messages,
                    "message_bytes": size,
                    "round_trip_us": statistics.median(times) * 1e6,
                    "round_trip_p99_us": statistics.quantiles(times, n=100)[98] * 1e6,
                    "messages_per_s": 2 * messages * len(times) / sum(times),
                    "processor_us_per_frame": (after - before) / (2 * len(times)) * 1e6,
                }
            )
        for window in (16, 256):
            counters = transport.peers()[BOUNCER].counters
            frames, before = counters.frames, (await other())[0] + cpu_time_s()
            count = await keep_in_flight(transport, host, window, size, seconds)
            after = cpu_time_s() + (await other())[0]
            results.append(
                {
                    "measurement": "window",
                    "in_flight": window,
                    "message_bytes": size,
                    "messages_per_s": 2 * count / seconds,
                    "messages_per_frame": count / max(1, counters.frames - frames),
                    "processor_us_per_message": (after - before) / (2 * count) * 1e6,
                }
            )
    for flush in (False, True):
        await other()
        handed = []
        for _ in range(BLOCKED_ROUNDS):
            handed.append(time.monotonic_ns())
            transport.send((BOUNCER,), b"before the disk")
            if flush:
                await transport.flush()
            time.sleep(BLOCK_S)  # noqa: ASYNC251 - blocking the loop is what is measured
            await asyncio.sleep(BLOCK_S / 2)
        delays = [arrived - sent for sent, arrived in zip(handed, (await other())[1], strict=True)]
        results.append(
            {
                "measurement": "blocked",
                "flush": flush,
                "blocked_us": BLOCK_S * 1e6,
                "arrived_after_us": statistics.median(delays) / 1e3,
                "arrived_while_blocked": sum(delay < BLOCK_S * 1e9 for delay in delays) / len(delays),
            }
        )
    pipe.send("stop")
    await transport.stop()
    return results


async def bounce(transport: Transport, host: Host, messages: int, size: int, seconds: float) -> list[float]:
    """Round trips of one frame at a time, in seconds."""
    loop = asyncio.get_running_loop()
    data, times = bytes(size), []
    missing, back = 0, loop.create_future()

    def on_messages(frame: list[Any]) -> None:
        nonlocal missing
        missing -= len(frame)
        if not missing:
            back.set_result(None)

    host.on_messages = on_messages
    end = time.perf_counter() + seconds
    while (start := time.perf_counter()) < end:
        missing, back = messages, loop.create_future()
        for _ in range(messages):
            transport.send((BOUNCER,), data)
        await back
        times.append(time.perf_counter() - start)
    return times


async def drive_rounds(pipes: Sequence[Connection], seconds: float, size: int) -> Round:
    """The measuring process of `measure_round`."""
    transport, host = await connect(DRIVER, *pipes)
    peers = tuple(range(BOUNCER, BOUNCER + len(pipes)))

    async def peer_cpu_s() -> list[float]:
        for pipe in pipes:
            pipe.send("report")
        return [(await asyncio.to_thread(pipe.recv))[0] for pipe in pipes]

    loop = asyncio.get_running_loop()
    data = bytes(size)
    rounds: list[list[float]] = []
    times: list[float] = []
    back = loop.create_future()

    def on_messages(_frame: list[Any]) -> None:
        times.append(time.perf_counter())
        if len(times) == len(peers):
            back.set_result(None)

    host.on_messages = on_messages
    await peer_cpu_s()  # they reply once their links are up
    before: list[float] = []
    spent = 0.0
    warm, end = time.perf_counter() + seconds / 5, time.perf_counter() + seconds * 6 / 5
    while (start := time.perf_counter()) < end:
        if not before and start >= warm:
            before, spent = await peer_cpu_s(), cpu_time_s()
            rounds.clear()
            start = time.perf_counter()
        times, back = [], loop.create_future()
        transport.send(peers, data)
        await back
        rounds.append([at - start for at in times])
    spent = cpu_time_s() - spent
    taken = [after - earlier for after, earlier in zip(await peer_cpu_s(), before, strict=True)]
    for pipe in pipes:
        pipe.send("stop")
    await transport.stop()
    return Round(
        peers=len(peers),
        answered_us=tuple(statistics.median(each) * 1e6 for each in zip(*rounds, strict=True)),
        leading_us=spent / len(rounds) * 1e6,
        following_us=statistics.fmean(taken) / len(rounds) * 1e6,
    )


async def keep_in_flight(transport: Transport, host: Host, window: int, size: int, seconds: float) -> int:
    """Send a new message for each echo, and return the number of echoes."""
    done = asyncio.get_running_loop().create_future()
    data, echoes, missing = bytes(size), 0, window
    end = time.perf_counter() + seconds

    def on_messages(frame: list[Any]) -> None:
        nonlocal echoes, missing
        echoes += len(frame)
        if time.perf_counter() < end:
            for _ in frame:
                transport.send((BOUNCER,), data)
        else:
            missing -= len(frame)
            if not missing:
                done.set_result(None)

    host.on_messages = on_messages
    for _ in range(window):
        transport.send((BOUNCER,), data)
    await done
    return echoes


def bouncing_process(pipe: Connection, replica: int = BOUNCER) -> None:
    """Entry point of an echo process."""
    run(bounce_back(pipe, replica))


@contextlib.contextmanager
def peer_processes(
    count: int, target: Callable[[Connection, int], None] = bouncing_process
) -> Iterator[list[Connection]]:
    """Run ``count`` processes for the duration of the block, and yield a pipe to each."""
    context = multiprocessing.get_context("spawn")
    pipes, processes = [], []
    try:
        for number in range(count):
            ours, theirs = context.Pipe()
            process = context.Process(target=target, args=(theirs, BOUNCER + number), daemon=True)
            with safe_path():
                process.start()
            pipes.append(ours)
            processes.append(process)
        yield pipes
        for process in processes:
            process.join(10)
    finally:
        for process in processes:
            process.kill()


def measure_round(peers: int, *, seconds: float, size: int = 128) -> Round:
    """Measure consecutive rounds with ``peers`` peers and messages of ``size`` bytes."""
    with peer_processes(peers) as pipes:
        result: Round = run(drive_rounds(pipes, seconds, size))
    return result


def measure(seconds: float, sizes: list[int]) -> list[dict[str, Any]]:
    """Run each measurement for ``seconds``, for each message size."""
    with peer_processes(1) as pipes:
        results: list[dict[str, Any]] = run(drive(pipes[0], seconds, sizes))
    results.extend(
        {"measurement": "round", **msgspec.structs.asdict(measure_round(peers, seconds=seconds))} for peers in (2, 4)
    )
    return results


def main() -> None:
    parser = argparse.ArgumentParser(description="benchmark the transport between replicas")
    parser.add_argument("--seconds", type=float, default=1.0, help="for each measurement")
    parser.add_argument("--message-bytes", type=int, nargs="+", default=[128, 4096])
    options = parser.parse_args()
    for result in measure(options.seconds, options.message_bytes):
        rounded = {
            name: [round(each, 2) for each in value]
            if isinstance(value, tuple)
            else round(value, 2)
            if isinstance(value, float)
            else value
            for name, value in result.items()
        }
        sys.stdout.write(json.dumps(rounded) + "\n")


if __name__ == "__main__":
    main()

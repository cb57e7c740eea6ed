"""Benchmark of the overhead that watches and leases impose on writers.

``python -m bench.micro.micro_watch [--in-flight 64] [--watchers 1000] [--streams 10] [--leases 10000] [--seconds 4]
[--repetitions 3] [--json]`` starts three replicas and interleaves four conditions: no background load; watches on the
written prefix, in a process that discards the events; leases that another process renews three times per ``--ttl``; and
no background load again, as a control. It also reports the watch events delivered (revisions times watches) and the
renewals acknowledged. With a multiple of four repetitions, no condition gains from its place in the order.

The background processes share this machine; compare within one run.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import statistics
import subprocess
import sys
import time
from typing import Any, Final

import msgspec

from bench.load.event_loop import run
from bench.micro.harness import put_load, scratch_cluster
from replica.client import connect_async
from replica.client.port import PortOptions
from replica.client.transport.grpc import GrpcPort
from replica.kv.operations import prefix_end
from replica.system.children import python_command
from replica.wire.typed import WIRE_VERSION, ClientFrame, Hello, Watch

PREFIX: Final = b"watched/"
ORDERS: Final = ((0, 1, 3, 2), (1, 2, 0, 3), (2, 3, 1, 0), (3, 0, 2, 1))
"""A balanced Latin square: each condition takes each position once, and follows each other condition once. The store
grows from run to run, and a run inherits work from the one before, such as the checkpoint of its revoked leases.
"""

_batches: Final = msgspec.msgpack.Decoder(list[msgspec.Raw])


# ------------------------------------------------------------------------------------------------------ background load


async def watch(endpoints: str, watchers: int, streams: int) -> None:
    """Watch until a line arrives on standard input, and then print the event rate."""
    port = GrpcPort(endpoints, PortOptions())
    events = ended = 0

    async def one(number: int) -> None:
        nonlocal events, ended
        stream = await port.attach(port.endpoints[number % len(port.endpoints)], Hello(wire_version=WIRE_VERSION))
        share = range(number, watchers, streams)
        await stream.send(
            ClientFrame(watches=[Watch(id=id_ + 1, first=PREFIX, last=prefix_end(PREFIX)) for id_ in share])
        )
        started = 0
        while True:
            for update in (await stream.receive()).watch_news:
                match update.WhichOneof("content"):
                    case "started":
                        started += len(update.ids)
                        if started == len(share):
                            ready.release()
                    case "batches":
                        events += len(update.ids) * len(_batches.decode(update.batches))
                    case "ended":
                        ended += len(update.ids)

    ready = asyncio.Semaphore(0)
    tasks = [asyncio.create_task(one(number)) for number in range(streams)]
    for _ in range(streams):
        await ready.acquire()
    await _count_until_stopped({"ready": watchers}, lambda: {"told": events, "ended": ended}, tasks)


async def keep(endpoints: str, leases: int, ttl_s: float) -> None:
    """Renew leases until a line arrives on standard input, and then print the renewal rate."""
    renewals = 0
    async with connect_async(endpoints, timeout_s=60) as store:
        ids = [
            lease.id for lease in await asyncio.gather(*(store.lease(ttl_s, keep_alive=False) for _ in range(leases)))
        ]

        async def one(part: list[int], delay_s: float) -> None:
            nonlocal renewals
            await asyncio.sleep(delay_s)
            while True:
                began = time.monotonic()
                await asyncio.gather(*(store.renew_lease(id_) for id_ in part))
                renewals += len(part)
                await asyncio.sleep(max(0.0, ttl_s / 3 - (time.monotonic() - began)))

        parts = [ids[start : start + 100] for start in range(0, leases, 100)]
        tasks = [asyncio.create_task(one(part, ttl_s / 3 * i / len(parts))) for i, part in enumerate(parts)]
        await _count_until_stopped({"ready": leases}, lambda: {"renewals": renewals}, tasks)
        await asyncio.gather(*(store.revoke_lease(id_) for id_ in ids))


async def _count_until_stopped(ready: dict[str, int], counted: Any, tasks: list[asyncio.Task[None]]) -> None:
    sys.stdout.write(json.dumps(ready) + "\n")
    sys.stdout.flush()
    begin, before = time.perf_counter(), counted()
    await asyncio.to_thread(sys.stdin.readline)
    seconds = time.perf_counter() - begin
    after = counted()
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    rates = {name: (after[name] - before[name]) / seconds for name in after}
    sys.stdout.write(json.dumps(rates) + "\n")
    sys.stdout.flush()


class BackgroundLoad:
    """A child process that watches keys or renews leases."""

    def __init__(self, *arguments: str) -> None:
        self._process = subprocess.Popen(
            python_command("-m", "bench.micro.micro_watch", *arguments),
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
        )  # fmt: skip
        self._read_line()

    def _read_line(self) -> Any:
        assert self._process.stdout is not None
        return json.loads(self._process.stdout.readline())

    def end(self) -> dict[str, float]:
        """Stop the process, and return its counts per second."""
        assert self._process.stdin is not None
        self._process.stdin.write("\n")
        self._process.stdin.flush()
        counted: dict[str, float] = self._read_line()
        self._process.communicate()
        return counted


# ------------------------------------------------------------------------------------------------------------- the run


def main() -> None:
    parser = argparse.ArgumentParser(description="benchmark the overhead of watches and leases for writers")
    parser.add_argument("--in-flight", type=int, default=64)
    parser.add_argument("--watchers", type=int, default=1000)
    parser.add_argument("--streams", type=int, default=10)
    parser.add_argument("--leases", type=int, default=10_000)
    parser.add_argument("--ttl", type=float, default=30.0)
    parser.add_argument("--seconds", type=float, default=4.0)
    parser.add_argument("--repetitions", type=int, default=3)
    parser.add_argument("--value-bytes", type=int, default=128)
    parser.add_argument("--folder", dest="directory", default=".", help="data directory; use a disk, not memory")
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--beside", choices=["watch", "keep"], help=argparse.SUPPRESS)
    parser.add_argument("--endpoints", default="", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.beside == "watch":
        run(watch(options.endpoints, options.watchers, options.streams))
    elif options.beside == "keep":
        run(keep(options.endpoints, options.leases, options.ttl))
    else:
        _measure(options)


def _measure(options: argparse.Namespace) -> None:
    with scratch_cluster(options.directory, node={"sync_mode": "inline"}) as cluster:
        shared = ("--endpoints", ",".join(cluster.endpoints))
        conditions: dict[str, tuple[str, ...]] = {
            "nobody": (),
            f"{options.watchers} watches, {options.streams} streams": (
                "--beside", "watch", *shared,
                "--watchers", str(options.watchers), "--streams", str(options.streams),
            ),
            f"{options.leases} leases of {options.ttl:g} s": (
                "--beside", "keep", *shared, "--leases", str(options.leases), "--ttl", str(options.ttl),
            ),
            "control: no background load": (),
        }  # fmt: skip
        result: dict[str, list[dict[str, float]]] = {name: [] for name in conditions}
        put_load(cluster, options.in_flight, options.seconds, options.value_bytes, prefix=PREFIX)  # a new store is cold
        for repetition in range(options.repetitions):
            for index in ORDERS[repetition % len(ORDERS)]:
                name, arguments = list(conditions.items())[index]
                beside = BackgroundLoad(*arguments) if arguments else None
                measured = put_load(cluster, options.in_flight, options.seconds, options.value_bytes, prefix=PREFIX)
                result[name].append(measured | (beside.end() if beside is not None else {}))
    _report(result, as_json=options.json)


def _report(result: dict[str, list[dict[str, float]]], *, as_json: bool) -> None:
    medians = {
        name: {key: statistics.median(each[key] for each in results) for key in results[0]}
        for name, results in result.items()
    }
    if as_json:
        with_runs = {name: {**medians[name], "runs": runs} for name, runs in result.items()}
        sys.stdout.write(json.dumps(with_runs, indent=2) + "\n")
        return
    base = medians["nobody"]["puts_per_s"]
    sys.stdout.write(f"{'background load':28}  {'puts/s':>9}  {'ratio':>5}  {'p50 ms':>6}  {'p99 ms':>6}\n")
    for name, row in medians.items():
        label = "none" if name == "nobody" else name
        reported = ", ".join(
            f"{value:,.0f} {key.replace('told', 'events')}/s"
            for key, value in row.items()
            if key in {"told", "renewals", "ended"}
        )
        sys.stdout.write(
            f"{label:28}  {row['puts_per_s']:9,.0f}  {row['puts_per_s'] / base:5.2f}  {row['p50_ms']:6.2f}  "
            f"{row['p99_ms']:6.2f}  {reported}\n"
        )


if __name__ == "__main__":
    main()

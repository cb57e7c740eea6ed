"""Benchmark of the pause that a protocol switch causes, beside that of a leader election.

``python -m bench.micro.micro_switch`` loads a million keys into a new MultiPaxos cluster. While a client overwrites
random keys, it switches through all eligible protocols, or those of ``--tour``, and then kills the leader.

A pause is the longest time between two acknowledged puts during one of these events.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import random
import statistics
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from bench.load.event_loop import run
from bench.micro.harness import TIMEOUT_S, VALUE_BYTES, preload, scratch_cluster
from deploy import Cluster
from replica.client import AsyncStore, connect_async

TOUR: Final = ("raft", "pigpaxos", "bodega", "fpaxos", "mencius", "sdpaxos", "multipaxos")

AROUND_S: Final = 1.0
"""Load continues for this long before and after each event."""


def key_of(number: int) -> bytes:
    """Return the key with this number."""
    return b"key/%09d" % number


class PauseMeter:
    """Writes continuously, and tracks the longest time between two acknowledgements."""

    def __init__(self, store: AsyncStore, keys: int) -> None:
        self._store = store
        self._keys = keys
        self._last = time.monotonic()
        self._longest_s = 0.0

    async def write(self) -> None:
        """Put random keys, one at a time, until cancelled."""
        while True:
            await self._store.put(key_of(random.randrange(self._keys)), random.randbytes(VALUE_BYTES))
            now = time.monotonic()
            self._longest_s, self._last = max(self._longest_s, now - self._last), now

    async def pause_during(self, event: Callable[[], object]) -> float:
        """Run the blocking ``event``, and return the pause in seconds."""
        await asyncio.sleep(AROUND_S)
        self._longest_s = 0.0
        await asyncio.to_thread(event)
        await self._store.put(key_of(0), b"")  # an election outlasts the kill
        await asyncio.sleep(AROUND_S)
        return self._longest_s


async def measure(
    cluster: Cluster, keys: int, in_flight: int, repetitions: int, tour: Sequence[str] = TOUR
) -> dict[str, list[float]]:
    """Return the pauses in seconds, by event."""
    pauses: dict[str, list[float]] = {}
    async with connect_async(",".join(cluster.endpoints), timeout_s=TIMEOUT_S) as store:
        meter = PauseMeter(store, keys)
        async with asyncio.TaskGroup() as group:
            writers = [group.create_task(meter.write()) for _ in range(in_flight)]
            for _ in range(repetitions):
                pauses.setdefault("nothing", []).append(await meter.pause_during(lambda: None))
                for name in tour:
                    event = f"{cluster.layout.protocol} to {name}"
                    pause = await meter.pause_during(partial(cluster.switch_protocol, name))
                    pauses.setdefault(event, []).append(pause)
                leader = await asyncio.to_thread(cluster.leader) or 1
                pauses.setdefault("leader killed", []).append(await meter.pause_during(partial(cluster.kill, leader)))
                await asyncio.to_thread(cluster.start, leader, timeout_s=TIMEOUT_S)
            for writer in writers:
                writer.cancel()
    return pauses


def main() -> None:
    """Run the benchmark and print the median and longest pause of each event."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--replicas", type=int, default=3)
    parser.add_argument("--in-flight", type=int, default=16)
    parser.add_argument("--repetitions", type=int, default=3)
    parser.add_argument("--tour", nargs="+", choices=TOUR, default=TOUR, metavar="PROTOCOL")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    if min(options.keys, options.in_flight, options.repetitions) < 1 or options.replicas < 3:
        parser.error("--keys, --in-flight and --repetitions must be positive, and --replicas at least 3")
    with scratch_cluster(replicas=options.replicas) as cluster:
        preload(cluster, map(key_of, range(options.keys)))
        pauses = run(measure(cluster, options.keys, options.in_flight, options.repetitions, options.tour))
    if options.json:
        sys.stdout.write(json.dumps(pauses) + "\n")
        return
    sys.stdout.write(f"{'event':<24}{'median':>10}{'longest':>10}\n")
    for event, seconds in pauses.items():
        sys.stdout.write(f"{event:<24}{1000 * statistics.median(seconds):>7.0f} ms{1000 * max(seconds):>7.0f} ms\n")


if __name__ == "__main__":
    main()

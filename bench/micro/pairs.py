"""A/B benchmark of two source trees: CPU time per put, compared in paired runs.

``python -m bench.micro.pairs ../other --keys 1000000`` starts one preloaded cluster from each tree, and a client writes
to them alternately. CPU time is less sensitive to background load than elapsed time, and pairing cancels most of the
rest, so the result is the median ratio within pairs. Each cluster is created and run entirely by its own tree's code.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from bench.load.event_loop import run
from bench.micro.throughput import cpu_times_s
from deploy import Cluster
from replica.children import python_command
from replica.client import connect_async
from replica.kv.operations import KeyValue
from replica.storage.snapshots.backup import BACKUP_VERSION, BackupHeader, write_backup

HERE: Final = Path(__file__).resolve().parents[2]


def key_of(number: int) -> bytes:
    return b"key/%012d" % number


def items(keys: int, value_bytes: int) -> Iterator[KeyValue]:
    """Yield the initial contents of both clusters."""
    draw = random.Random(keys)
    for number in range(keys):
        yield KeyValue(key_of(number), draw.randbytes(value_bytes), number + 1, number + 1, 1)


class Side:
    """A cluster that runs the code of one tree."""

    def __init__(self, name: str, tree: Path, scratch: Path, backup: Path, settings: dict[str, object]) -> None:
        """``settings`` are fields of every replica's configuration."""
        self.name = name
        self._tree = tree
        self._scratch = scratch
        self._directory = scratch / name
        self._synod("restore", str(backup), "--folder", str(self._directory), "--base-port", "0")
        if settings:
            layout = self._directory / "cluster.json"
            result = json.loads(layout.read_bytes())
            layout.write_text(json.dumps({**result, "node": {**result.get("node", {}), **settings}}))
        self._synod("cluster", "up", "--folder", str(self._directory))
        cluster = Cluster.open(self._directory)
        self.endpoints = ",".join(cluster.endpoints)
        self._processes = [replica.process for replica in cluster.layout.replicas]

    def _synod(self, *arguments: str) -> None:
        environment = {**os.environ, "PYTHONPATH": str(self._tree)}
        subprocess.run(
            python_command("-m", "replica.cli", *arguments, cwd=self._scratch),
            cwd=self._scratch,
            env=environment,
            check=True,
        )

    def cpu_s(self) -> float:
        """Return the replicas' total CPU time so far."""
        return sum(sum(cpu_times_s(process)) for process in self._processes)

    def down(self) -> None:
        """Stop the replicas."""
        self._synod("cluster", "down", "--folder", str(self._directory))


async def write(endpoints: str, *, keys: int, in_flight: int, seconds: float, value_bytes: int, seed: int) -> int:
    """Keep ``in_flight`` puts to random keys outstanding, and return how many completed."""
    draw = random.Random(seed)
    value = draw.randbytes(value_bytes)
    puts = 0
    async with connect_async(endpoints) as store:
        end = time.perf_counter() + seconds

        async def worker() -> None:
            nonlocal puts
            while time.perf_counter() < end:
                await store.put(key_of(draw.randrange(keys)), value)
                puts += 1

        await asyncio.gather(*(worker() for _ in range(in_flight)))
    return puts


def main() -> None:
    parser = argparse.ArgumentParser(description=str(__doc__).partition("\n")[0])
    parser.add_argument("other", type=Path, help="the source tree to compare with")
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--value-bytes", type=int, default=128)
    parser.add_argument("--in-flight", type=int, default=64)
    parser.add_argument("--pairs", type=int, default=10)
    parser.add_argument("--seconds", type=float, default=3.0, help="duration of each run")
    parser.add_argument("--node", type=json.loads, default={}, help="JSON: fields of every replica's configuration")
    parser.add_argument("--folder", dest="directory", type=Path, default=Path(), help="data directory")
    options = parser.parse_args()
    emit = sys.stdout.write
    with tempfile.TemporaryDirectory(dir=options.directory.resolve(), prefix="pairs-") as directory:
        scratch = Path(directory)
        backup = scratch / "backup"
        write_backup(
            backup, BackupHeader(BACKUP_VERSION, "pairs", options.keys), items(options.keys, options.value_bytes)
        )
        sides: list[Side] = []
        try:
            for name, tree in (("this", HERE), ("other", options.other.resolve())):
                sides.append(Side(name, tree, scratch, backup, options.node))
            costs: dict[str, list[float]] = {"this": [], "other": []}
            for pair in range(-1, options.pairs):
                for side in sides if pair % 2 else reversed(sides):
                    before = side.cpu_s()
                    load = write(
                        side.endpoints,
                        keys=options.keys,
                        in_flight=options.in_flight,
                        seconds=options.seconds,
                        value_bytes=options.value_bytes,
                        seed=pair,
                    )
                    puts = run(load)
                    if pair >= 0:  # the first pair warms both up
                        costs[side.name].append((side.cpu_s() - before) / puts * 1e6)
                if pair >= 0:
                    emit(
                        f"pair {pair + 1}: this {costs['this'][-1]:.1f} µs per put, other {costs['other'][-1]:.1f} µs\n"
                    )
                    sys.stdout.flush()
            ratios = [this / other for this, other in zip(costs["this"], costs["other"], strict=True)]
            result = {
                "this_us": statistics.median(costs["this"]),
                "other_us": statistics.median(costs["other"]),
                "ratio": statistics.median(ratios),
                "ratios": sorted(round(ratio, 3) for ratio in ratios),
            }
            emit(json.dumps(result) + "\n")
        finally:
            for side in sides:
                side.down()


if __name__ == "__main__":
    main()

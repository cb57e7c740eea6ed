"""A/B benchmark of two source trees: CPU time per put, compared in paired runs.

``python -m bench.micro.pairs ../other --keys 1000000`` starts one preloaded cluster from each tree, and a client writes
the same puts to both, in alternating bursts. CPU time is less sensitive to background load than elapsed time, and
pairing cancels most of the rest, so the result is the median ratio within pairs. Each cluster is created and run
entirely by its own tree's code.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

from bench.load.event_loop import run
from bench.micro.throughput import cpu_times_s
from deploy import Cluster
from replica.client import AsyncStore, connect_async
from replica.kv.operations import KeyValue
from replica.storage.snapshots.backup import BackupHeader, write_backup
from replica.system.children import python_command

HERE: Final = Path(__file__).resolve().parents[2]

PORTABLE_BACKUP_VERSION: Final = 1
"""The format of the preloaded backup, which every release restores."""

BURST_ROUNDS: Final = 16
"""A burst has this many times the puts in flight. Short bursts expose both sides to the same background load."""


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
        # `cluster up` chooses its cluster as the default store, which must not replace the user's choice.
        environment = {**os.environ, "PYTHONPATH": str(self._tree), "SYNOD_HOME": str(self._scratch / "home")}
        subprocess.run(
            python_command("-m", "synod.cli", *arguments, cwd=self._scratch),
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


async def write(store: AsyncStore, keys: Iterable[bytes], value: bytes, in_flight: int) -> None:
    """Put ``value`` to each key, with ``in_flight`` puts outstanding."""
    left = iter(keys)

    async def worker() -> None:
        for key in left:
            await store.put(key, value)

    await asyncio.gather(*(worker() for _ in range(in_flight)))


async def measure_pair(sides: Sequence[Side], options: argparse.Namespace, in_flight: int, seed: int) -> list[float]:
    """Send the same puts to both sides in alternating bursts, and return each one's CPU time per put in µs."""
    draw = random.Random(f"{in_flight}/{seed}")
    value = draw.randbytes(options.value_bytes)
    key_space = 10**12 if options.new_keys else options.keys
    async with contextlib.AsyncExitStack() as stack:
        stores = [await stack.enter_async_context(connect_async(side.endpoints)) for side in sides]
        before = [side.cpu_s() for side in sides]
        puts, end = 0, time.perf_counter() + len(sides) * options.seconds
        while time.perf_counter() < end:
            keys = [key_of(draw.randrange(key_space)) for _ in range(BURST_ROUNDS * in_flight)]
            for store in draw.sample(stores, len(stores)):
                await write(store, keys, value, in_flight)
            puts += len(keys)
        return [(side.cpu_s() - start) / puts * 1e6 for side, start in zip(sides, before, strict=True)]


def compare(sides: Sequence[Side], options: argparse.Namespace, in_flight: int) -> None:
    """Print each pair of runs, and then the summary as JSON."""
    run(measure_pair(sides, options, in_flight, -1))  # warms both up
    pairs = []
    for number in range(options.pairs):
        this, other = run(measure_pair(sides, options, in_flight, number))
        pairs.append((this, other))
        sys.stdout.write(f"pair {number + 1}: this {this:.1f} µs per put, other {other:.1f} µs\n")
        sys.stdout.flush()
    ratios = [this / other for this, other in pairs]
    result = {
        "in_flight": in_flight,
        "this_us": statistics.median(this for this, _ in pairs),
        "other_us": statistics.median(other for _, other in pairs),
        "ratio": statistics.median(ratios),
        "ratios": sorted(round(ratio, 3) for ratio in ratios),
    }
    sys.stdout.write(json.dumps(result) + "\n")


def main() -> None:
    parser = argparse.ArgumentParser(description=str(__doc__).partition("\n")[0])
    parser.add_argument("other", type=Path, help="the source tree to compare with")
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--new-keys", action="store_true", help="create keys instead of overwriting them")
    parser.add_argument("--value-bytes", type=int, default=128)
    parser.add_argument("--in-flight", type=int, nargs="+", default=[64])
    parser.add_argument("--pairs", type=int, default=10)
    parser.add_argument("--seconds", type=float, default=3.0, help="duration of each run")
    parser.add_argument("--node", type=json.loads, default={}, help="JSON: fields of every replica's configuration")
    parser.add_argument("--folder", dest="directory", type=Path, default=Path(), help="data directory")
    options = parser.parse_args()
    if not (options.other / "replica" / "node").exists():
        parser.error(f"{options.other} is not a source tree of Synod")
    with (
        tempfile.TemporaryDirectory(dir=options.directory.resolve(), prefix="pairs-") as directory,
        contextlib.ExitStack() as stack,
    ):
        scratch = Path(directory)
        backup = scratch / "backup"
        header = BackupHeader(PORTABLE_BACKUP_VERSION, "pairs", options.keys)
        write_backup(backup, header, items(options.keys, options.value_bytes))
        sides: list[Side] = []
        for name, tree in (("this", HERE), ("other", options.other.resolve())):
            sides.append(Side(name, tree, scratch, backup, options.node))
            stack.callback(sides[-1].down)
        for in_flight in options.in_flight:
            compare(sides, options, in_flight)


if __name__ == "__main__":
    main()

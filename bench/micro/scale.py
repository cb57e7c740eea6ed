"""Benchmark of operations on a large store: restart, member replacement, backup and disk usage.

``python -m bench.micro.scale --keys 1000000`` loads three replicas from one client, and then measures:

- *restart*: from starting a replica after ``kill -9`` until it serves;
- *replace*: the duration of ``synod member replace``;
- *backup*: the median duration of several runs of ``synod backup``;
- *disk*: the largest data directory, including log and snapshots, relative to the size of all keys and values. It is
  larger while a snapshot is being written;
- *memory*, if ``--only`` names it: the largest resident size of a replica, with mapped files.

Values are random, and so incompressible. With ``--cluster DIR`` the cluster is kept, and later calls skip the loading.
``--keys 2000`` is enough for a smoke test.
"""

from __future__ import annotations

import argparse
import json
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from bench.micro.harness import preload, running_cluster
from deploy import Cluster
from replica.system.children import python_command

POLL_S = 0.2

BACKUPS = 5
"""The first backup after loading competes with the replicas' snapshots and merges, and can take three times as long."""

PARTS = ("restart", "replace", "backup", "disk")


def keys(count: int, *, shuffled: bool) -> Iterator[bytes]:
    """The keys in the order in which they are written."""
    numbers = list(range(count))
    if shuffled:
        random.Random(count).shuffle(numbers)
    return (b"key-%010d" % number for number in numbers)


def disk_usage(directory: Path) -> dict[str, int]:
    """Return the allocated bytes of each top-level entry of a data directory. Holes are not counted."""
    sizes: dict[str, int] = {}
    for file in directory.rglob("*"):
        if file.is_file():
            part = file.relative_to(directory).parts[0]
            sizes[part] = sizes.get(part, 0) + file.stat().st_blocks * 512
    return sizes


def timed(action: Callable[[], object]) -> float:
    """Return the seconds that ``action`` takes."""
    begin = time.perf_counter()
    action()
    return time.perf_counter() - begin


class LoadedCluster:
    """Measures operations on a loaded cluster."""

    def __init__(self, cluster: Cluster, data_bytes: int) -> None:
        self._cluster = cluster
        self._data_bytes = data_bytes

    def _data(self, replica: int) -> Path:
        return self._cluster.folder / f"replica-{replica}" / "data"

    def disk(self) -> tuple[float, str]:
        """Return the largest replica's bytes on disk per byte of data."""
        directories = [self._data(replica.replica) for replica in self._cluster.layout.replicas]
        while any(any((directory / "snapshots" / "staging").iterdir()) for directory in directories):
            time.sleep(POLL_S)
        largest = max(
            (disk_usage(directory) for directory in directories), key=lambda directory: sum(directory.values())
        )
        parts = ", ".join(
            f"{name} {size / self._data_bytes:.2f}" for name, size in sorted(largest.items()) if size > 1e6
        )
        return sum(largest.values()) / self._data_bytes, parts

    def memory(self) -> tuple[float, str]:
        """Return the largest replica's resident size in MB."""
        import psutil  # an extra

        sizes = [psutil.Process(replica.process).memory_info().rss for replica in self._cluster.layout.replicas]
        return max(sizes) / 1e6, "with mapped files"

    def restart(self) -> tuple[float, str]:
        """Seconds until a follower that was killed serves again."""
        leader = self._cluster.leader()
        follower = next(each.replica for each in self._cluster.layout.replicas if each.replica != leader)
        self._cluster.kill(follower)
        return timed(lambda: self._cluster.start(follower)), f"replica {follower}, a follower"

    def replace(self) -> tuple[float, str]:
        """Seconds that ``synod member replace`` takes for a follower."""
        leader = self._cluster.leader()
        follower = next(each.replica for each in self._cluster.layout.replicas if each.replica != leader)
        command = python_command("-m", "synod.cli", "member", "replace", str(follower))
        command += ["--folder", str(self._cluster.folder)]
        seconds = timed(lambda: subprocess.run(command, check=True, stdout=subprocess.DEVNULL))
        self._cluster = Cluster.open(self._cluster.folder)
        return seconds, f"replica {follower}, a follower"

    def backup(self) -> tuple[float, str]:
        """The median of the seconds that ``synod backup`` takes."""
        with tempfile.TemporaryDirectory(dir=self._cluster.folder) as directory:
            file = Path(directory) / "all.backup"
            command = python_command("-m", "synod.cli", "backup", str(file))
            command += ["--endpoints", ",".join(self._cluster.endpoints)]
            durations = []
            for _ in range(BACKUPS):
                file.unlink(missing_ok=True)
                durations.append(timed(lambda: subprocess.run(command, check=True, stdout=subprocess.DEVNULL)))
            return statistics.median(durations), f"{file.stat().st_size >> 20} MiB"


def main() -> None:
    parser = argparse.ArgumentParser(description="benchmark operations on a large store")
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--value-bytes", type=int, default=128)
    parser.add_argument("--shuffled", action="store_true", help="write the keys in random order")
    parser.add_argument("--only", nargs="+", choices=("memory", *PARTS), default=PARTS)
    parser.add_argument("--cluster", type=Path, help="keep the cluster here, or use the one that is here")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=".", prefix="scale-") as scratch:
        directory = options.cluster or Path(scratch) / "cluster"
        loaded = Cluster.exists(directory)
        results: dict[str, float] = {}
        with running_cluster(directory) as cluster:
            if not loaded:
                order = keys(options.keys, shuffled=options.shuffled)
                results["load"] = timed(lambda: preload(cluster, order, options.value_bytes))
                _print_result(options, "load", results["load"], f"{options.keys / results['load']:,.0f} puts/s")
            one = next(keys(1, shuffled=False))
            measured = LoadedCluster(cluster, options.keys * (len(one) + options.value_bytes))
            for part in options.only:
                results[part], remark = getattr(measured, part)()
                _print_result(options, part, results[part], remark)
        if options.json:
            sys.stdout.write(json.dumps(results) + "\n")


def _print_result(options: argparse.Namespace, part: str, figure: float, remark: str) -> None:
    if not options.json:
        unit = {"disk": "times the data", "memory": "MB"}.get(part, "s")
        sys.stdout.write(f"{part:8} {figure:6.2f} {unit}  ({remark})\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main()

"""Microbenchmark of log commits: latency, CPU time and throughput by record count, size and durability.

``python -m bench.micro.micro_log [--folder DIR] [--seconds 0.5] [--json]`` times `LogEnvironment.commit` on one thread,
appending as a protocol does and discarding old records so that the file stays small. Each combination is measured
through the write-ahead log (``tail``: one fsync per commit, including checkpoints) and directly in LMDB (``tables``:
two fsyncs). Disk speed varies over time, so the combinations are interleaved; compare within one run.
"""

from __future__ import annotations

import argparse
import json
import os
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

import msgspec

from replica.consensus.interface import Configuration, Discard, Member, Put, Record, Write
from replica.driver.manifest import SnapshotManifest
from replica.storage.data_directory import new_identity
from replica.storage.log.log import Durability, LogEnvironment
from replica.storage.log.wal import WAL_BYTES

DURABILITIES: Final[tuple[Durability, ...]] = ("sync", "none")
RECORDS: Final = (1, 16, 256)
SIZES: Final = (128, 4096, 65_536)
KEPT_RECORDS: Final = 2_048
"""Records kept in the log. Older ones are discarded every few commits."""


class Entry(Record, frozen=True, tag=1):
    """A record like those of a log protocol: a ballot and a value."""

    ballot: int
    value: bytes


class Result(msgspec.Struct, frozen=True):
    """One combination; times in µs."""

    durability: str
    way: str
    """``tail`` for the write-ahead log, or ``tables`` for direct LMDB commits."""
    records: int
    value_bytes: int
    commits: int
    median_us: float
    tail_us: float
    """The 95th percentile."""
    cpu_us: float
    """CPU time of the process per commit, including checkpoints."""
    commits_per_s: float
    records_per_s: float
    megabytes_per_s: float


class CommitSeries:
    """Times the commits of one combination, on its own log."""

    def __init__(
        self, directory: Path, durability: Durability, records: int, value_bytes: int, *, way: str = "tail"
    ) -> None:
        path = directory / f"{durability}-{way}-{records}-{value_bytes}"
        path.mkdir()
        identity = new_identity("bench", 1)
        LogEnvironment.create(path, identity, SnapshotManifest(Configuration(1, (Member(1),), "bench")))
        wal_bytes = WAL_BYTES if way == "tail" else 0
        self._log = LogEnvironment(path, identity, durability=durability, wal_bytes=wal_bytes)
        self._durability = durability
        self._way = way
        self._cpu_s = 0.0
        self._records = records
        self._value = os.urandom(value_bytes)
        self._next = 0
        self._first = 0
        self._seconds: list[float] = []

    def run(self, seconds: float) -> None:
        """Commit repeatedly for ``seconds``."""
        until = time.perf_counter() + seconds
        began = time.process_time()
        while time.perf_counter() < until:
            self.commit()
        self._cpu_s += time.process_time() - began

    def commit(self) -> float:
        """Commit once, and return the seconds it took."""
        writes: list[Write] = [
            Put("log", number.to_bytes(8, "big"), Entry(1, self._value))
            for number in range(self._next, self._next + self._records)
        ]
        self._next += self._records
        if self._next - self._first > 2 * KEPT_RECORDS:
            first = self._next - KEPT_RECORDS
            writes.append(Discard("log", self._first.to_bytes(8, "big"), first.to_bytes(8, "big")))
            self._first = first
        began = time.perf_counter()
        self._log.commit((writes,))
        seconds = time.perf_counter() - began
        self._seconds.append(seconds)
        return seconds

    def finish(self) -> Result:
        """Close the log, and return the statistics."""
        self._log.close()
        times = sorted(self._seconds)
        total = sum(times)
        return Result(
            durability=self._durability,
            way=self._way,
            records=self._records,
            value_bytes=len(self._value),
            commits=len(times),
            median_us=round(times[len(times) // 2] * 1e6, 1),
            tail_us=round(times[int(len(times) * 0.95)] * 1e6, 1),
            cpu_us=round(self._cpu_s / len(times) * 1e6, 1),
            commits_per_s=round(len(times) / total, 1),
            records_per_s=round(len(times) * self._records / total, 1),
            megabytes_per_s=round(len(times) * self._records * len(self._value) / total / 1e6, 1),
        )


def measure(directory: Path, *, seconds: float, rounds: int = 4) -> list[Result]:
    """Measure each combination for ``seconds``, split into ``rounds`` interleaved slices."""
    series = [
        CommitSeries(directory, durability, records, size, way=way)
        for durability in DURABILITIES
        for records in RECORDS
        for size in SIZES
        for way in ("tail", "tables")
    ]
    for _ in range(rounds):
        for each in series:
            each.run(seconds / rounds)
    return [each.finish() for each in series]


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n", 1)[0])
    parser.add_argument(
        "--folder", dest="directory", type=Path, help="a directory on the disk to measure (default: /tmp)"
    )
    parser.add_argument("--seconds", type=float, default=0.5, help="for each combination (default: %(default)s)")
    parser.add_argument("--json", action="store_true", help="one JSON object a line")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="synod-log-", dir=arguments.directory) as directory:
        results = measure(Path(directory), seconds=arguments.seconds)
    if not arguments.json:
        sys.stdout.write(
            "durability  way     records  bytes  median µs  95 % µs  CPU µs  commits/s  records/s    MB/s\n"
        )
    for result in results:
        if arguments.json:
            line = json.dumps(msgspec.to_builtins(result))
        else:
            line = (
                f"{result.durability:<10}  {result.way:<6}  {result.records:>7}  {result.value_bytes:>5}"
                f"  {result.median_us:>9.1f}  {result.tail_us:>7.0f}  {result.cpu_us:>6.0f}"
                f"  {result.commits_per_s:>9.0f}  {result.records_per_s:>9.0f}  {result.megabytes_per_s:>6.0f}"
            )
        sys.stdout.write(line + "\n")


if __name__ == "__main__":
    main()

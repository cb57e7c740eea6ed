"""The live trainings and searches of the ``upkeep`` benchmark, and what they and the replicas show during one step."""

from __future__ import annotations

import itertools
import random
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
import psutil

from bench.micro.micro_metadata.copied_runs import PREFIX, experiment_name, train
from bench.micro.micro_metadata.paced_calls import call_api
from bench.micro.micro_metadata.scale import log
from bench.micro.micro_metadata.stored_runs import WIDE_METRICS
from deploy import Cluster
from replica.client import Store
from synod.metadata import Metadata
from synod.metadata.model import RUN_TYPE

SECOND_PREFIX: Final = "lab/"
"""A small store beside the large one."""

PUT_INTERVAL_S: Final = 0.05
SAMPLE_INTERVAL_S: Final = 0.5
CALL_INTERVAL_S: Final = 1.0


class StepReport(msgspec.Struct):
    """The observations of one step. A call counts for the step in which it ends."""

    seconds: float = 0.0
    write_pause_s: float = 0.0
    """The longest put."""
    search_s: float = 0.0
    """The longest search."""
    calls: int = 0
    failures: list[str] = []
    elections: int = 0
    heap_mb: dict[int, int] = {}
    """The highest sample of each replica."""
    command_heap_mb: int = 0


def heap_mb(pid: int) -> int:
    """Return the resident memory of a process and its children, without mapped files; 0 if it has ended."""
    size = 0
    with suppress(psutil.NoSuchProcess):
        parent = psutil.Process(pid)
        for process in (parent, *parent.children(recursive=True)):
            memory = process.memory_info()
            size += memory.rss - memory.shared
    return size // 10**6


class LiveLoad:
    """Threads that use and observe a cluster, and add to ``report``. Its store has runs with these ``seeds``."""

    def __init__(self, cluster: Path, store: Store, console: str, artifacts: Path, seeds: range) -> None:
        self._cluster, self._store, self._console = cluster, store, console
        self._artifacts, self._seeds = artifacts, seeds
        self._metadata = Metadata(store)
        self._new_seeds = itertools.count(seeds.stop)
        self._ballots: set[tuple[int, str]] = set()
        self._stopping = threading.Event()
        self.report = StepReport()

    @contextmanager
    def running(self, trainings: int) -> Iterator[None]:
        """Run the load, with this many trainings in the large store and one in a second."""
        self._sample()
        self.report = StepReport()  # the first leader is no election
        tasks: list[tuple[Callable[[], None], float]] = [
            (self._sample, SAMPLE_INTERVAL_S),
            (self._put, PUT_INTERVAL_S),
            (self._find_best, CALL_INTERVAL_S),
            (self._search_seed, CALL_INTERVAL_S),
        ]
        tasks += [(partial(self._train, prefix), CALL_INTERVAL_S) for prefix in [SECOND_PREFIX] + [PREFIX] * trainings]
        with ThreadPoolExecutor(len(tasks)) as pool:
            for task in tasks:
                pool.submit(self._repeat, *task)
            try:
                yield
            finally:
                self._stopping.set()

    def _repeat(self, call: Callable[[], None], interval_s: float) -> None:
        while not self._stopping.wait(interval_s):
            try:
                call()
            except Exception as error:  # noqa: BLE001 - every failure is a result
                self.report.failures.append(repr(error))
                log(f"failed: {error!r}")

    def _sample(self) -> None:
        cluster = Cluster.open(self._cluster)  # its members change
        for status in cluster.status():
            if status.leader == status.replica and (status.epoch, status.ballot) not in self._ballots:
                self._ballots.add((status.epoch, status.ballot))
                self.report.elections += 1
        heaps = self.report.heap_mb
        for member in cluster.layout.replicas:
            if member.process:
                heaps[member.replica] = max(heaps.get(member.replica, 0), heap_mb(member.process))

    def _put(self) -> None:
        began = time.monotonic()
        try:
            self._store.put("probe", "")
        finally:
            self.report.calls += 1
            self.report.write_pause_s = max(self.report.write_pause_s, time.monotonic() - began)

    def _train(self, prefix: str) -> None:
        endpoints = ",".join(Cluster.open(self._cluster).endpoints)
        for _ in train(next(self._new_seeds), endpoints=endpoints, artifacts=self._artifacts, prefix=prefix):
            self.report.calls += 1
            self._stopping.wait(CALL_INTERVAL_S)

    @contextmanager
    def _timed_search(self) -> Iterator[None]:
        began = time.monotonic()
        yield
        self.report.calls += 1
        self.report.search_s = max(self.report.search_s, time.monotonic() - began)

    def _find_best(self) -> None:
        with self._timed_search():
            page = self._metadata.find(RUN_TYPE, order_by=f"-metrics.{WIDE_METRICS[0]}", limit=10)
        if len(page.items) != 10:
            raise LookupError(f"the search for the best 10 runs found {len(page.items)}")

    def _search_seed(self) -> None:
        seed = random.choice(self._seeds)
        found = call_api(self._console, f"experiments/get-by-name?experiment_name={experiment_name(seed)}")
        query = {
            "experiment_ids": [found["experiment"]["experiment_id"]],
            "filter": f"params.seed = '{seed}'",
        }
        with self._timed_search():
            runs = call_api(self._console, "runs/search", query).get("runs", [])
        if len(runs) != 1:
            raise LookupError(f"the search for the run with seed {seed} found {len(runs)}")

"""Drives the users of one generator process, in a closed or an open loop, and times their calls."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from itertools import cycle
from random import Random
from typing import Final

from msgspec.structs import replace

from bench.load.closed_loop import PAUSE_AFTER_FAILURE_S
from bench.load.measurements import BACKLOG_S, LatencyCollector, Measurements, Window
from bench.load.metadata.aliases import AliasRecorder
from bench.load.metadata.calls import UserState
from bench.load.metadata.catalog import VERSIONS, Site, model_names, read_catalog, write_catalog
from bench.load.metadata.console import ConsoleProcess
from bench.load.metadata.ledger import RunLedger
from bench.load.metadata.user import User
from bench.workloads.calls import CALLS, WRITING_CALLS, call_sequence, needs_console
from bench.workloads.config import Workload
from synod.metadata import Metadata
from synod.metadata.api.fluent import connect

WARM_UP_THREADS: Final = 4
"""Users that connect at once. More would time out on a small machine."""


class MetadataDriver:
    """The users and the console of one generator. Its methods block; setting ``stop`` makes them return soon."""

    def __init__(self, workload: Workload, site: Site, *, operations_max: int) -> None:
        self._workload, self._site = workload, site
        self.stop = threading.Event()
        self.aliases = AliasRecorder(operations_max)
        self.preloaded = AliasRecorder(workload.tracking.models)
        self.users: list[User] = []
        self._preloaded_runs: list[RunLedger] = []
        self._console: ConsoleProcess | None = None
        self._lock = threading.Lock()
        """Guards the collector and the arrivals."""

    def prepare(self, names: list[str], *, seed: int, preload: bool, urls: Sequence[str] = ()) -> None:
        """Start the console, write the catalog or wait for it, and connect the named users to ``urls`` in turn."""
        site, tracking = self._site, self._workload.tracking
        if needs_console(self._workload.shares):
            self._console = ConsoleProcess(site)
        with connect(site.url) as store:
            metadata = Metadata(store, prefix=site.prefix)
            if preload:
                for model in model_names(tracking):  # no user reads an alias before the catalog is complete
                    self.preloaded.write(model, VERSIONS, lambda: None)
                self._preloaded_runs = write_catalog(metadata, site, tracking)
            catalog = read_catalog(metadata, tracking, self.stop)
        if self._console is not None:
            site = replace(site, console_port=self._console.wait_for_port())
        for name, url in zip(names, cycle(urls or [site.url])):
            random = Random(f"{seed}/{name}")
            state = UserState(
                name=name,
                site=replace(site, url=url),
                tracking=tracking,
                catalog=catalog,
                random=random,
                aliases=self.aliases,
            )
            self.users.append(User(state))
        self._for_all_users(lambda user: user.warm_up(self._workload.shares), WARM_UP_THREADS)

    def drive(self, window: Window, window_s: float, arrivals: Iterator[float] | None) -> Measurements:
        """Make calls until the window's end. In an open loop, the first idle user takes the next of ``arrivals``."""
        collector = LatencyCollector(window, window_s, open_loop=arrivals is not None, kinds=CALLS)
        earlier = [user.count_failovers() for user in self.users]
        self._for_all_users(lambda user: self._loop(user, window, collector, arrivals))
        for intended in arrivals or ():  # those that found no idle user
            if intended >= window.end:
                break
            collector.offer(intended)
            collector.abandon(intended, time.monotonic())
        measured = collector.finish()
        for user, (failovers_before, probes_before) in zip(self.users, earlier, strict=True):
            failovers, probes = user.count_failovers()
            measured.failovers += failovers - failovers_before
            measured.leader_probes += probes - probes_before
        return measured

    def console_cpu_s(self) -> float:
        return 0.0 if self._console is None else self._console.cpu_s()

    def ledgers(self) -> list[RunLedger]:
        return [ledger for user in self.users for ledger in user.state.ledgers] + self._preloaded_runs

    def close(self) -> None:
        """End the users' runs, and stop the console."""
        self.stop.set()
        with ExitStack() as stack:
            if self._console is not None:
                stack.enter_context(closing(self._console))
            self._for_all_users(User.close)

    def _for_all_users(self, work: Callable[[User], None], threads: int = 0) -> None:
        with ThreadPoolExecutor(threads or max(1, len(self.users))) as pool:
            list(pool.map(work, self.users))

    def _loop(self, user: User, window: Window, collector: LatencyCollector, arrivals: Iterator[float] | None) -> None:
        random = user.state.random
        for call in call_sequence(self._workload.calls, random):
            if arrivals is None:
                # A run follows the last one at once, or another user would take the connection that it left idle.
                pause_s = 0.0 if call == "start_run" else random.uniform(0, 2 * self._workload.tracking.pause_s)
                due = max(window.start, time.monotonic()) + pause_s
            elif time.monotonic() > window.end + BACKLOG_S:
                return
            else:
                with self._lock:
                    collector.offer(due := next(arrivals))
            now = time.monotonic()
            is_measured = arrivals is not None and due < window.measured_to  # it is made however late
            if (max(due, now) >= window.end and not is_measured) or self.stop.wait(max(0.0, due - now)):
                return
            started = time.monotonic()
            try:
                user.perform(call)
            except Exception as error:  # noqa: BLE001 - any client error counts as an outcome
                with self._lock:
                    began = started if arrivals is None else due
                    collector.failure(time.monotonic(), error, unknown=call in WRITING_CALLS, started=began)
                self.stop.wait(PAUSE_AFTER_FAILURE_S)
                continue
            with self._lock:
                if arrivals is None:
                    collector.record(CALLS.index(call), started, time.monotonic())
                else:
                    collector.record_open(CALLS.index(call), due, started, time.monotonic())

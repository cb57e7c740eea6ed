"""The log writer of a simulated process: group commit, sync latency and failed syncs."""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from replica.simulation.environment.disk import EncodedWrite
from replica.simulation.server.component import Component
from replica.simulation.server.event_loop import EventLoop
from replica.simulation.server.host import Host
from replica.simulation.server.process_interface import ProcessInterface


class LogWriter(Component):
    """Commits write groups to the simulated disk. Groups that arrive during a sync share the next transaction."""

    def __init__(
        self, process: ProcessInterface, host: Host, events: EventLoop, on_committed: Callable[[int], None]
    ) -> None:
        """``on_committed`` receives the last group of each transaction."""
        super().__init__(process, host)
        self.inline = self.profile.sync_mode == "inline"
        self._events = events
        self._on_committed = on_committed
        self._waiting: list[Callable[[], None]] = []
        self._last_sync_s = 0.0
        self._syncing_since = inf

    @property
    def stall_s(self) -> float:
        """The age of the commit in progress or the duration of the last one, whichever is longer."""
        return max(self._last_sync_s, self.world.now - self._syncing_since)

    def submit(self, group: int, writes: list[EncodedWrite], completion: Callable[[], None] | None = None) -> None:
        """Submit a write group. ``completion`` is called once it is durable, after ``on_committed``."""
        self.disk.submit(group, writes)
        if completion is not None:
            self._waiting.append(completion)
        if not self.disk.busy:
            self._begin()

    def _begin(self) -> None:
        count = self.disk.begin()
        self._syncing_since = self.world.now
        completions, self._waiting = self._waiting, []
        if count > 1:
            self.world.count("groups merged into one transaction", count)
        if self.inline:
            self._events.block()
        self.world.after(self._sync_time(), self.process.enter, self._finish, completions)

    def _sync_time(self) -> float:
        profile, host = self.profile, self.host
        draw = host.disk_draw
        seconds = profile.sync_s + draw.expovariate(1.0) * profile.sync_jitter_s
        if profile.sync_tail and not host.healed and draw.random() < profile.sync_tail:
            self.world.count("slow syncs")
            seconds += draw.uniform(0.0, 2.0) * profile.sync_tail_s
        return min(seconds * host.sync_factor, profile.sync_max_s)

    def _finish(self, completions: list[Callable[[], None]]) -> None:
        host = self.host
        seconds = self.world.now - self._syncing_since
        if seconds < host.sync_delay_s:  # polled, because the fault may be lifted
            self.world.after(self.profile.sync_max_s / 8, self.process.enter, self._finish, completions)
            return
        self._last_sync_s, self._syncing_since = seconds, inf
        if self.process.driver is not None:
            self.process.driver.disk.sync_s = seconds
        host.boundary("before a commit is reported")
        failed, host.fail_next_sync = host.fail_next_sync, False
        if failed:
            self.world.count("failed syncs")
            if host.controls.sync_failures_fatal:
                # It is unknown which of the writes reached the disk.
                host.crash(power=host.crash_draw.random() < 0.5, why="a sync failed")
                self.world.after(self.profile.boot_s * 10, host.start)
                return
        last = self.disk.drop() if failed else self.disk.finish()
        if not host.controls.own_completions:
            last = max(last, self.disk.last_submitted)
        if self.disk.waiting:
            self._begin()
        else:
            self._events.unblock()
        host.boundary("after a commit")
        self._on_committed(last)
        for completion in completions:
            completion()

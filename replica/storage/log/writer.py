"""Group commit: makes the main loop's write groups durable, inline or on a writer thread.

*Inline*, the caller's thread commits and syncs before `submit` returns: on few cores, switching threads costs more than
a short sync. On the *thread*, groups that arrive during a sync are merged into the next commit, which gives group
commit without a timer. Groups complete in submission order, and one completion may cover several.

A failed commit is fatal. It is reported once, and nothing submitted after it is reported durable.

A commit releases the GIL for its write and for its flush. Beside a busy main loop, reacquiring it can take a whole
switch interval, 5 ms by default. A process that uses the thread should call `sys.setswitchinterval` with
`SWITCH_INTERVAL_S`; that is not a library's decision.
"""

from __future__ import annotations

import queue
import shutil
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from pathlib import Path
from typing import Final, Literal, TypeAlias

import msgspec

from replica.consensus.interface import Write
from replica.storage.disk.environment import explain
from replica.storage.disk.files import DIRECTORY_MODE

from .log import LogEnvironment
from .records import WalCheckpoint
from .wal import HEAD_BYTES, SALT_BYTES, WalFile, wal_path

SyncMode: TypeAlias = Literal["inline", "thread", "auto"]

INLINE_MEDIAN_S_MAX: Final = 0.001
"""The highest median sync time for inline mode: short compared with a round trip between replicas."""

INLINE_P95_S_MAX: Final = 0.010
"""The highest 95th percentile for inline mode: longer syncs delay heartbeats and reads."""

MEASURED_COMMITS_MAX: Final = 64  # all fit into the scratch file
MEASURED_SECONDS_MAX: Final = 0.5
MEASURED_BYTES: Final = 4096

SLOW_SYNC_S: Final = 0.050
"""In mode auto, a sync that takes longer counts as slow."""

SLOW_SYNCS_MAX: Final = 3
"""This many slow syncs in the last `SLOW_WINDOW` commits move commits to the thread."""

SLOW_WINDOW: Final = 256

STALLED_SYNC_S: Final = 0.5
"""One sync of this length moves commits to the thread: a blocked event loop can neither step down nor report why."""

SWITCH_INTERVAL_S: Final = 0.0005
"""The recommended GIL switch interval for a process that uses the writer thread."""

MERGED_GROUPS_MAX: Final = 1024
"""Groups in one commit of the writer thread."""


class SyncMeasurement(msgspec.Struct, frozen=True):
    """The measured commit latency of a disk, in seconds."""

    median_s: float
    p95_s: float
    commits: int


class WriterStatistics(msgspec.Struct):
    """Totals over a writer's commits so far."""

    commits: int = 0
    groups: int = 0
    bytes: int = 0
    """The encoded size of the committed writes."""
    seconds: float = 0.0
    slowest_s: float = 0.0


def measure_sync(path: Path) -> SyncMeasurement:
    """Measure commit latency by appending to and flushing a scratch WAL in ``path``.

    Takes at most `MEASURED_SECONDS_MAX` or so. Raises `StorageFull`, `SyncFailed`.
    """
    scratch = path / "sync-measurement"
    shutil.rmtree(scratch, ignore_errors=True)
    scratch.mkdir(DIRECTORY_MODE)
    samples: list[float] = []
    try:
        file = wal_path(scratch)
        file.write_bytes(bytes(MEASURED_COMMITS_MAX * MEASURED_BYTES))
        wal = WalFile(file, WalCheckpoint(bytes(SALT_BYTES), 0, 0), sync=True)
        try:
            wal.sync()
            records = bytes(MEASURED_BYTES - HEAD_BYTES)
            began = time.perf_counter()
            while len(samples) < MEASURED_COMMITS_MAX and time.perf_counter() - began < MEASURED_SECONDS_MAX:
                before = time.perf_counter()
                wal.append(records)
                samples.append(time.perf_counter() - before)
        finally:
            wal.close()
    except OSError as error:
        raise explain(path, error, "measure the disk") from error
    finally:
        shutil.rmtree(scratch, ignore_errors=True)
    samples = sorted(samples[len(samples) // 8 :])  # drop the warm-up samples
    return SyncMeasurement(
        median_s=samples[len(samples) // 2], p95_s=samples[int(len(samples) * 0.95)], commits=len(samples)
    )


def choose_mode(measured: SyncMeasurement) -> Literal["inline", "thread"]:
    """Choose inline mode if syncs are short and steady."""
    steady = measured.median_s <= INLINE_MEDIAN_S_MAX and measured.p95_s <= INLINE_P95_S_MAX
    return "inline" if steady else "thread"


class GroupWriter:
    """Commits write groups to the log. All methods and callbacks run on the owner's thread.

    ``deliver`` schedules a function on that thread (`loop.call_soon_threadsafe`). ``on_durable`` receives the last
    durable group. ``on_failure`` is called once if a commit fails on the writer thread; an inline failure is raised
    from `submit`. ``observe`` receives each commit's duration in seconds.
    """

    def __init__(
        self,
        log: LogEnvironment,
        *,
        mode: SyncMode,
        deliver: Callable[[Callable[[], None]], object],
        on_durable: Callable[[int], None],
        on_failure: Callable[[BaseException], None],
        observe: Callable[[float], None] | None = None,
        measured: SyncMeasurement | None = None,
    ) -> None:
        """Mode ``auto`` measures the disk unless ``measured`` is given, and may raise `StorageError`."""
        self._log = log
        self._deliver = deliver
        self._on_durable = on_durable
        self._on_failure = on_failure
        self._observe = observe
        self.statistics = WriterStatistics()
        self.measured = measured
        self._adaptive = mode == "auto"
        if mode == "auto":
            if log.durability == "none":
                mode = "inline"
            else:
                self.measured = measured or measure_sync(log.path)
                mode = choose_mode(self.measured)
        self.mode: Literal["inline", "thread"] = mode
        """The current mode."""
        self.sync_delay_s = 0.0
        """Every sync takes this much longer, for experiments."""
        self.failure: BaseException | None = None
        self.last_sync_s = 0.0
        """The duration of the last commit."""
        self._syncing_since = inf
        self._submitted = 0
        self._completed_count = 0
        self._slow_commits: list[int] = []
        self._notifications: dict[int, Callable[[], None]] = {}
        self._queue: queue.SimpleQueue[tuple[int, int, Sequence[Write]] | None] = queue.SimpleQueue()
        self._thread: threading.Thread | None = None

    @property
    def in_flight(self) -> int:
        """Groups that were submitted and not yet reported."""
        return self._submitted - self._completed_count

    @property
    def stall_s(self) -> float:
        """The age of the commit in progress or the duration of the last one, whichever is longer."""
        return max(self.last_sync_s, time.perf_counter() - self._syncing_since)

    @property
    def pending_s(self) -> float:
        """The age of the commit in progress; 0 if there is none. Any thread may read it."""
        return max(0.0, time.perf_counter() - self._syncing_since)

    def submit(self, group: int, writes: Sequence[Write], notify: Callable[[], None] | None = None) -> int:
        """Commit ``writes`` after everything submitted earlier. Return ``group`` if it is already durable, else 0.

        Inline, the group is durable on return and ``on_durable`` is not called. On the thread, ``on_durable`` is called
        later. Group 0 is for writes outside the protocol driver's groups, such as a manifest or an admission.
        ``notify`` is called in both modes once the writes are durable. Raises `StorageError`, which is fatal, if an
        inline commit or any earlier commit failed.
        """
        if self.failure is not None:
            raise self.failure
        self._submitted += 1
        if self.mode == "inline":  # the mode never returns to inline, so nothing is in flight
            self._syncing_since = began = time.perf_counter()
            try:
                size = self._log.commit((writes,))
            except BaseException as error:
                self.failure = error
                raise
            if self.sync_delay_s > 0.0:
                time.sleep(self.sync_delay_s)
            self._syncing_since = inf
            self._completed_count = self._submitted
            self.last_sync_s = time.perf_counter() - began
            self._account(self.last_sync_s, 1, size)
            if notify is not None:
                notify()
            return group
        if notify is not None:
            self._notifications[self._submitted] = notify
        self._log.expect(self._submitted, writes)
        if self._thread is None:
            # A daemon thread, so that it cannot keep a failed process alive.
            self._thread = threading.Thread(target=self._run, name="synod-log-writer", daemon=True)
            self._thread.start()
        self._queue.put((self._submitted, group, writes))
        return 0

    def close(self) -> None:
        """Wait until everything submitted has been committed, or has failed, and stop the thread.

        Completions are still delivered, so the owner's loop must keep running. The log stays open.
        """
        if self._thread is not None:
            self._queue.put(None)
            self._thread.join()
            self._thread = None

    # --------------------------------------------------------------------------------------------- the writer thread

    def _run(self) -> None:
        closing = False
        while not closing:
            item = self._queue.get()
            if item is None:
                return
            numbers, groups = [item[0]], [item[1]]
            merged = [item[2]]
            while len(merged) < MERGED_GROUPS_MAX:
                try:
                    item = self._queue.get_nowait()
                except queue.Empty:
                    break
                if item is None:
                    closing = True
                    break
                numbers.append(item[0])
                groups.append(item[1])
                merged.append(item[2])
            # Timed on this thread, so that a busy event loop is not mistaken for a slow disk.
            self._syncing_since = began = time.perf_counter()
            try:
                size = self._log.commit(merged)
            except BaseException as error:  # noqa: BLE001 - any error is fatal, and the owner handles it
                self._deliver(partial(self._failed, error))
                return
            if self.sync_delay_s > 0.0:
                time.sleep(self.sync_delay_s)
            self.last_sync_s = seconds = time.perf_counter() - began
            self._syncing_since = inf
            self._deliver(partial(self._completed, numbers[-1], max(groups), seconds, len(merged), size))

    def _completed(self, number: int, group: int, seconds: float, groups: int, size: int) -> None:
        """Handle, on the owner's thread, the completion of all submissions up to ``number``."""
        self._log.confirm(number)
        first, self._completed_count = self._completed_count + 1, number
        self._account(seconds, groups, size)
        if group:
            self._on_durable(group)
        if self._notifications:
            for submission in range(first, number + 1):
                notify = self._notifications.pop(submission, None)
                if notify is not None:
                    notify()

    def _failed(self, error: BaseException) -> None:
        self.failure = error
        self._on_failure(error)

    # ------------------------------------------------------------------------------------------------------ internal

    def _account(self, seconds: float, groups: int, size: int) -> None:
        statistics = self.statistics
        statistics.commits += 1
        statistics.groups += groups
        statistics.bytes += size
        statistics.seconds += seconds
        statistics.slowest_s = max(statistics.slowest_s, seconds)
        if self._observe is not None:
            self._observe(seconds)
        if self._adaptive and self.mode == "inline" and seconds > SLOW_SYNC_S:
            # The disk has become erratic. Nothing is in flight in inline mode, so switching preserves the order.
            slow = [commit for commit in self._slow_commits if statistics.commits - commit < SLOW_WINDOW]
            slow.append(statistics.commits)
            self._slow_commits = slow
            if len(slow) >= SLOW_SYNCS_MAX or seconds > STALLED_SYNC_S:
                self.mode = "thread"

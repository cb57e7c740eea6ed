"""A worker of a run: a forked child, a process that unpickled the run, or another rank. It logs, but owns nothing.

While the owner lives on the same host, it uploads the worker's log, so the worker needs no connection and may exit in
any way, ``os._exit`` included. Otherwise the worker uploads its own log, every second and at exit.
"""

from __future__ import annotations

import asyncio
import atexit
import os
import socket
import sys
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import CancelledError
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

from msgspec.structs import replace

from replica.client import AsyncStore, Store
from replica.client.errors import SynodError
from replica.client.port import scheme_of
from replica.ownership.process import Liveness
from replica.system.platforms import now
from synod.metadata.backend import Backend
from synod.metadata.model import RUNNING, Artifact, Execution, now_ms
from synod.metadata.model.errors import RunLost
from synod.metadata.runs.attempts.resume import read_fence
from synod.metadata.runs.lifecycle.records import Header
from synod.metadata.tracking.artifacts.files import UploadFailed
from synod.metadata.tracking.capture.output_capture import OutputCapture
from synod.metadata.tracking.connections import CONNECTIONS
from synod.metadata.tracking.processes.failures import end_for, failure_traceback
from synod.metadata.tracking.processes.independent import resumes_by_id
from synod.metadata.tracking.processes.signals import SIGTERM, TERMINATION_TIMEOUT_S
from synod.metadata.tracking.recorder import Recorder, RunConfig
from synod.metadata.tracking.settings import spool_root
from synod.metadata.tracking.spooling.records import Cursor
from synod.metadata.tracking.spooling.spool import logs_in
from synod.metadata.tracking.upload.flusher import UPLOAD_EVERY_S, Flusher
from synod.metadata.tracking.upload.handover import upload_own_attempts

R = TypeVar("R")

IDLE_S: Final = 10.0
"""A worker that is idle for this long checks whether its run has ended, and if so releases its resources."""


class RunHandle(NamedTuple):
    """The pickled state of a run."""

    header: Header
    config: RunConfig
    host: str
    directory: str


def is_embedded(url: str) -> bool:
    """Return True for a store that only the connection which opened it can reach."""
    return scheme_of(url) in {"memory", "file"}


class Worker:
    """One process's writer for one run; get it with `Participant.worker`."""

    def __init__(self, handle: RunHandle, *, is_guest: bool = False) -> None:
        header, self._config, host, directory = handle
        here = socket.gethostname()
        # On a network file system the owner might see this log late, so other hosts keep theirs apart.
        shared = host == here and os.path.isdir(directory)
        self._directory = Path(directory) if shared else spool_root() / f"{header.key}.{os.getpid()}.{here}"
        self.recorder = Recorder(self._directory, "worker", header, self._config)
        self._is_guest = is_guest
        self._connects = is_guest or not (self._config.offline or is_embedded(header.url))
        if is_guest:
            self._store = CONNECTIONS.acquire(header.url, self._config.options, lambda store: store)
        else:
            self._store = Store(header.url, self._config.options)
        self._flusher: Flusher | None = None
        self._stopped = threading.Event()
        self.pid = os.getpid()
        self.used_at = now()
        self.terminated = False
        self.pending = False
        """True once it is closed with records left in the spool."""
        if self._connects:
            self.recorder.files.execute = lambda work: self.call(lambda flusher: flusher.run_file_work(work))
            self.recorder.find_root = lambda: self.call(Flusher.find_root)
            self.recorder.read_revision = lambda: self.call(Flusher.read_revision)
            if not self._owner_uploads():
                self.call(lambda _flusher: asyncio.sleep(0))  # no thread can be started once the interpreter exits
            threading.Thread(target=self._keep_uploading, name="synod-worker", daemon=True).start()
        SIGTERM.add(self)
        atexit.register(self.close)
        if (multiprocessing := sys.modules.get("multiprocessing.util")) is not None:
            multiprocessing.Finalize(None, _close_all, exitpriority=0)  # its children skip atexit

    def is_reachable(self) -> bool:
        """Return True if the worker has joined its run, and its last upload did not fail."""
        return self._connects and bool(self.recorder.header.id) and not (self._flusher and self._flusher.unreachable)

    def flush(self) -> None:
        """Upload this worker's log and files, unless only the owner can reach the store. Raises the store's errors."""
        self.call(Flusher.upload)
        self.call(lambda _flusher: self.recorder.files.flush())

    def published(self, external_id: str) -> Artifact | None:
        """See `Flusher.published`."""
        with suppress(SynodError):
            return self.call(lambda flusher: flusher.published(external_id))
        return None

    def call(self, work: Callable[[Flusher], Awaitable[R]], timeout_s: float | None = None) -> R | None:
        """Run ``work`` on the worker's connection. Returns None if it has none. Raises `TimeoutError`."""

        async def run(store: AsyncStore) -> R:
            if self._flusher is None:
                header = self.recorder.header
                self._flusher = Flusher(Backend(store, prefix=header.prefix, actor=header.actor), self.recorder)
            async with asyncio.timeout(timeout_s):
                while True:
                    fence = self._flusher.uploader.header.turn
                    try:
                        return await work(self._flusher)
                    except RunLost:
                        if not self._is_guest or await _follow_resume(self._flusher) == fence:
                            raise

        return self._store.call(run) if self._connects else None

    def _owner_uploads(self) -> bool:
        return self.recorder.log.on_disk and any(
            log.kind == "owner" and log.liveness() is Liveness.ALIVE for log in logs_in(self._directory)
        )

    def _keep_uploading(self) -> None:
        while not self._stopped.wait(UPLOAD_EVERY_S):
            try:
                if not self._owner_uploads() or (self._flusher is not None and self._flusher.unreachable):
                    self.call(Flusher.upload)
                    if now() - self.used_at > IDLE_S and not (self.recorder.transfers or self.recorder.files):
                        self.used_at = now()
                        if not self._is_guest and self.call(_has_ended):
                            self._retire()
            except RunLost as error:
                self._warn_lost(error)
                self._retire()
            except (SynodError, UploadFailed, OSError, RuntimeError, asyncio.CancelledError, CancelledError):
                continue

    def _warn_lost(self, error: RunLost) -> None:
        self.recorder.warn_once("lost", f"what this worker logs does not show in the run: {error.reason}")

    def _retire(self) -> None:
        """Free the threads, files and connection, or a long-lived pool would keep them for every run it has served."""
        _WORKERS.pop((self.pid, self.recorder.header.key), None)
        # A call that already holds this worker finishes first; later ones get a new worker.
        while not self._stopped.wait(UPLOAD_EVERY_S) and self.recorder.transfers:
            pass
        self.release()

    def release(self) -> None:
        """Like `close`, and also free the connection."""
        key = self.pid, self.recorder.header.key
        if _WORKERS.get(key) is self:
            _WORKERS.pop(key, None)
        self.close()
        atexit.unregister(self.close)
        self._store.close()

    def close(self, timeout_s: float | None = None) -> None:
        """Hand the log over to the owner, or upload it within a bounded time."""
        if self.pid != os.getpid() or self._stopped.is_set():
            return
        self._stopped.set()
        SIGTERM.remove(self)
        self.recorder.note_dropped()
        if self._owner_uploads() and not self.recorder.files:
            self.recorder.log.close()
            return
        started = now()
        uploaded = self._connects and self._flush_within(timeout_s or self._config.exit_timeout_s)
        if uploaded:
            self.recorder.files.retry()
            self.recorder.files.wait(None if timeout_s is None else started + timeout_s - now())
        self.pending = not (uploaded or self._config.disabled)
        self.recorder.close(uploaded=uploaded)

    def _flush_within(self, timeout_s: float) -> bool:
        try:
            try:
                return self.call(lambda flusher: flusher.retrying(flusher.upload), timeout_s) is not None
            except RunLost as error:
                self._warn_lost(error)
                return bool(self.call(Flusher.hide_unsent_points, timeout_s))
        except (SynodError, OSError, RuntimeError):
            return False

    def on_sigterm(self) -> None:
        """Only the owner records the signal: a pool terminates its workers as a matter of course."""
        self.terminated = True

    def before_death(self) -> None:
        """Upload from within the signal handler."""
        self.close(min(self._config.exit_timeout_s, TERMINATION_TIMEOUT_S))


_WORKERS: Final[dict[tuple[int, str], Worker]] = {}


class Participant:
    """The role of a process that does not own a run. Its `Worker` is created on demand, and retires when it is idle.

    Args:
        is_rank: this process has started the run as a rank, and has to `leave` it.
        is_guest: this process belongs to no attempt, so a resume does not fence it. It may log to an ended run.
    """

    def __init__(
        self, handle: RunHandle, execution: Execution | None, *, is_rank: bool = False, is_guest: bool = False
    ) -> None:
        self._handle, self.execution, self._is_rank = handle, execution, is_rank
        self._is_guest = is_guest
        self.pid = os.getpid()
        self.pending = False

    @property
    def handle(self) -> RunHandle:
        """What a worker needs to log to the run."""
        worker = _WORKERS.get((self.pid, self._handle.header.key))
        if worker is not None and (not self._handle.header.id or worker.recorder.header.restored_ms):
            self._handle = self._handle._replace(header=worker.recorder.header)
        return self._handle

    @property
    def header(self) -> Header:
        """The run's header, with its id once this process has joined."""
        return self.handle.header

    @property
    def may_take_over(self) -> bool:
        """True for a rank that still waits for rank 0, and may resume the run without it."""
        return self._is_rank and not self.header.id and resumes_by_id(self.header)

    def worker(self) -> Worker:
        """Return this process's worker. A pool unpickles the run for every task; all copies share one log."""
        key = self.pid, self.header.key
        worker = _WORKERS.get(key)
        if worker is None:
            worker = _WORKERS[key] = Worker(self._handle, is_guest=self._is_guest)
        worker.used_at = now()
        return worker

    def live_recorder(self) -> Recorder:
        """Return the worker's recorder."""
        recorder = self.worker().recorder
        SIGTERM.install()
        return recorder

    def capture_output(self) -> OutputCapture | None:
        """Start to capture the output of a rank. That of a child passes through its parent's capture."""
        if not (self._is_rank or self._is_guest):
            return None
        return OutputCapture(self.worker().recorder, self.worker().is_reachable)

    async def flush(self) -> None:
        """See `Run.flush`."""
        await asyncio.to_thread(self.worker().flush)

    def leave(self, error: BaseException | None) -> bool:
        """Upload this rank's log, and release its worker. Returns False in other processes, or if repeated."""
        if not self._is_rank:
            return False
        self._is_rank = False
        if (worker := _WORKERS.get((self.pid, self.header.key))) is not None:
            if not (header := worker.recorder.header).id and header.attempt is not None:
                end = end_for(error, terminated=worker.terminated, mask=worker.recorder.mask)
                end = replace(end, time_ms=now_ms())
                worker.recorder.identify(replace(header, attempt=replace(header.attempt, end=end)))
            worker.recorder.note_failure(failure_traceback(error, worker.recorder.mask))
            worker.release()
            self._handle, self.pending = self._handle._replace(header=worker.recorder.header), worker.pending
        return True

    async def upload_if_independent(self, backend: Backend) -> None:
        """After `leave`: start the attempt of a task whose rank 0 never came, and upload its spool."""
        header, config, _, _ = self.handle
        if header.attempt is None or header.id or config.offline:
            return
        if resumes_by_id(header) or not (header.attempt.launch.explicit or header.attempt.launch.distributed):
            identity = await upload_own_attempts(backend, header, config.storage_options)
            self._handle, self.pending = self._handle._replace(header=replace(header, id=identity)), not identity


def _close_all() -> None:
    for worker in list(_WORKERS.values()):
        worker.close()


async def _follow_resume(flusher: Flusher) -> int:
    """Continue under the run's current fencing token, and return that."""
    uploader = flusher.uploader
    fence = await read_fence(uploader.backend, uploader.header.id)
    uploader.run.header = replace(uploader.header, turn=fence)
    uploader.move_to(uploader.backend)
    return fence


async def _has_ended(flusher: Flusher) -> bool:
    run, _ = await flusher.uploader.result(Cursor())
    return run is None or run.state != RUNNING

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

from replica.client import AsyncStore, Store
from replica.client.errors import SynodError
from replica.metadata.backend import Backend
from replica.metadata.errors import RunLost
from replica.metadata.lifecycle.records import Header
from replica.metadata.model import RUNNING, Artifact
from replica.metadata.tracking.file_queue import FileWork
from replica.metadata.tracking.files import UploadFailed
from replica.metadata.tracking.owner import ANSWER_TIMEOUT_S, RETRY_S, UPLOAD_EVERY_S, is_embedded
from replica.metadata.tracking.recorder import Recorder, RunConfig
from replica.metadata.tracking.records import Cursor
from replica.metadata.tracking.settings import spool_root
from replica.metadata.tracking.shutdown import survive_exit
from replica.metadata.tracking.signals import SIGTERM, TERMINATION_TIMEOUT_S
from replica.metadata.tracking.spool import logs_in
from replica.metadata.tracking.uploader import Uploader
from replica.ownership.process import Liveness
from replica.platforms import now

R = TypeVar("R")

IDLE_S: Final = 10.0
"""A worker that is idle for this long checks whether its run has ended, and if so releases its resources."""


class RunHandle(NamedTuple):
    """The pickled state of a run."""

    header: Header
    config: RunConfig
    host: str
    directory: str


class Worker:
    """One process's writer for one run; get it with `worker_for`."""

    def __init__(self, handle: RunHandle) -> None:
        header, self._config, host, directory = handle
        here = socket.gethostname()
        # On a network file system the owner might see this log late, so other hosts keep theirs apart.
        shared = host == here and os.path.isdir(directory)
        self._directory = Path(directory) if shared else spool_root() / f"{header.key}.{os.getpid()}.{here}"
        self.recorder = Recorder(self._directory, "worker", header, self._config)
        self._connects = not self._config.offline and not is_embedded(header.url)
        self._store = Store(header.url, self._config.options)
        self._uploader: Uploader | None = None
        self._uploading = asyncio.Lock()
        self._stopped = threading.Event()
        self._pid = os.getpid()
        self.used_at = now()
        self.terminated = False
        self.pending = False
        """True once it is closed with records left in the spool."""
        if self._connects:
            self.recorder.files.execute = self._execute_file_work
            if not self._owner_uploads():
                self.call(_nothing, None)  # no thread can be started once the interpreter exits
            threading.Thread(target=self._keep_uploading, name="synod-worker", daemon=True).start()
        SIGTERM.add(self)
        atexit.register(self.close)
        if (multiprocessing := sys.modules.get("multiprocessing.util")) is not None:
            multiprocessing.Finalize(None, _close_all, exitpriority=0)  # its children skip atexit

    def flush(self, timeout_s: float | None = None) -> None:
        """Upload this worker's log, unless only the owner can reach the store. Raises the store's errors."""
        self.call(self._upload, timeout_s)

    def flush_all(self) -> None:
        """Like `flush`, and wait for the background uploads too."""
        self.flush()
        self.call(lambda _uploader: self.recorder.files.flush(), None)

    def published(self, external_id: str | None) -> Artifact | None:
        """Wait briefly until a logged file is in the store, and return its artifact."""
        if external_id is None:
            return None

        async def publish(uploader: Uploader) -> Artifact | None:
            await self._upload(uploader)
            return await uploader.artifact(external_id)

        with suppress(SynodError, TimeoutError):
            return self.call(lambda uploader: uploader.while_answered(publish(uploader), ANSWER_TIMEOUT_S), None)
        return None

    def call(self, work: Callable[[Uploader], Awaitable[R]], timeout_s: float | None) -> R | None:
        """Run ``work`` on the worker's connection. Returns None if it has none. Raises `TimeoutError`."""

        async def run(store: AsyncStore) -> R:
            if self._uploader is None:
                await survive_exit(store)
                header = self.recorder.header
                backend = Backend(store, prefix=header.prefix, actor=header.actor)
                self._uploader = Uploader(backend, header, storage_options=self._config.storage_options)
            async with asyncio.timeout(timeout_s):
                return await work(self._uploader)

        return self._store.call(run) if self._connects else None

    async def _upload(self, uploader: Uploader) -> None:
        async with self._uploading:
            await uploader.upload(self.recorder.log.reader)
            self.recorder.identify(uploader.header)

    def _execute_file_work(self, work: FileWork) -> None:
        async def run(uploader: Uploader) -> None:
            timeout_s = max(self._config.exit_timeout_s, ANSWER_TIMEOUT_S)
            await uploader.while_answered(self._upload(uploader), timeout_s)
            await uploader.run_file_work(work, timeout_s)

        self.call(run, None)

    def _owner_uploads(self) -> bool:
        return self.recorder.log.on_disk and any(
            log.kind == "owner" and log.liveness() is Liveness.ALIVE for log in logs_in(self._directory)
        )

    def _keep_uploading(self) -> None:
        while not self._stopped.wait(UPLOAD_EVERY_S):
            try:
                if not self._owner_uploads():
                    self.flush()
                    if now() - self.used_at > IDLE_S and not (self.recorder.transfers or self.recorder.files):
                        self.used_at = now()
                        if self.call(_has_ended, None):
                            self._retire()
            except RunLost as error:
                self._warn_lost(error)
                self._retire()
            except (SynodError, UploadFailed, OSError, RuntimeError, asyncio.CancelledError, CancelledError):
                continue

    def _warn_lost(self, error: RunLost) -> None:
        self.recorder.warn_once("lost", f"what this worker logs is not stored: {error.reason}")

    def _retire(self) -> None:
        """Free the threads, files and connection, or a long-lived pool would keep them for every run it has served."""
        _WORKERS.pop((self._pid, self.recorder.header.key), None)
        # A call that already holds this worker finishes first; later ones get a new worker.
        while not self._stopped.wait(UPLOAD_EVERY_S) and self.recorder.transfers:
            pass
        self.release()

    def release(self) -> None:
        """Like `close`, and also free the connection."""
        key = self._pid, self.recorder.header.key
        if _WORKERS.get(key) is self:
            _WORKERS.pop(key, None)
        self.close()
        atexit.unregister(self.close)
        self._store.close()

    def close(self, timeout_s: float | None = None) -> None:
        """Hand the log over to the owner, or upload it within a bounded time."""
        if self._pid != os.getpid() or self._stopped.is_set():
            return
        self._stopped.set()
        SIGTERM.remove(self)
        self.recorder.note_dropped()
        if self._owner_uploads() and not self.recorder.files:
            self.recorder.log.close()
            return
        uploaded = self._connects and self._flush_within(timeout_s or self._config.exit_timeout_s)
        if uploaded and timeout_s is None:
            self.recorder.files.retry()
            self.recorder.files.wait()
        self.pending = not uploaded
        self.recorder.close(uploaded=uploaded)

    def _flush_within(self, timeout_s: float) -> bool:
        async def retrying(uploader: Uploader) -> None:
            while True:
                try:
                    return await self._upload(uploader)
                except RunLost as error:
                    self._warn_lost(error)
                    return None
                except SynodError:
                    await asyncio.sleep(RETRY_S)

        try:
            self.call(retrying, timeout_s)
        except (SynodError, OSError, RuntimeError):
            return False
        return True

    def on_sigterm(self) -> None:
        """Only the owner records the signal: a pool terminates its workers as a matter of course."""
        self.terminated = True

    def before_death(self) -> None:
        """Upload from within the signal handler."""
        self.close(min(self._config.exit_timeout_s, TERMINATION_TIMEOUT_S))


_WORKERS: Final[dict[tuple[int, str], Worker]] = {}


def worker_for(handle: RunHandle) -> Worker:
    """Return this process's worker for a run. A pool unpickles the run for every task; all copies share one log."""
    key = os.getpid(), handle.header.key
    worker = _WORKERS.get(key)
    if worker is None:
        worker = _WORKERS[key] = Worker(handle)
    worker.used_at = now()
    return worker


def existing_worker(handle: RunHandle) -> Worker | None:
    """Return this process's worker for a run, if it has one."""
    return _WORKERS.get((os.getpid(), handle.header.key))


def _close_all() -> None:
    for worker in list(_WORKERS.values()):
        worker.close()


async def _nothing(_uploader: Uploader) -> None:
    pass


async def _has_ended(uploader: Uploader) -> bool:
    run, _ = await uploader.result(Cursor())
    return run is None or run.state != RUNNING

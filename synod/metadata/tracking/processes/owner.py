"""The owner of a run: the process that started it, which renews its lease, uploads its spool, and alone may end it."""

from __future__ import annotations

import asyncio
import concurrent.futures
import os
import socket
import threading
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from msgspec.structs import replace

from replica.client import AsyncStore, Store
from replica.client.errors import Closed, SynodError
from replica.system.platforms import now
from synod.metadata.backend import Backend
from synod.metadata.model import COMPLETE, RUN_TYPE, RUNNING, Artifact, Execution, now_ms
from synod.metadata.model.errors import RunLost, WrongState
from synod.metadata.runs.lifecycle.records import Begin, End, Header
from synod.metadata.storage.artifact_root import RootAccess, RootLocator
from synod.metadata.tracking.artifacts.file_queue import FileQueue
from synod.metadata.tracking.artifacts.files import UploadFailed
from synod.metadata.tracking.capture.output_capture import OutputCapture
from synod.metadata.tracking.capture.system_metrics import SystemMonitor
from synod.metadata.tracking.processes.failures import Failure, end_for, failure_traceback, is_clean
from synod.metadata.tracking.processes.heartbeat import Heartbeat
from synod.metadata.tracking.processes.signals import SIGTERM, TERMINATION_TIMEOUT_S
from synod.metadata.tracking.processes.worker import RunHandle, is_embedded
from synod.metadata.tracking.recorder import SIGNAL_TAG, Recorder, RunConfig
from synod.metadata.tracking.result import DeclaredResult
from synod.metadata.tracking.settings import logger, spool_root
from synod.metadata.tracking.upload.backfill import can_backfill
from synod.metadata.tracking.upload.flusher import ANSWER_TIMEOUT_S, RETRY_S, UPLOAD_EVERY_S, Flusher

R = TypeVar("R")


class Owner:
    """The owner's role. Created on the store's event loop; its non-async methods may be called from any thread.

    Args:
        begin: has the run's type and contexts.
        execution: the run, unless it starts without the store.
    """

    def __init__(
        self,
        backend: Backend,
        header: Header,
        config: RunConfig,
        heartbeat: Heartbeat,
        *,
        begin: Begin,
        execution: Execution | None,
        machine: SystemMonitor | None,
    ) -> None:
        self.recorder = Recorder(spool_root() / header.key, "owner", header, config)
        self.heartbeat = heartbeat
        self.flusher = Flusher(backend, self.recorder, heartbeat)
        self.flusher.execution = execution
        self.flusher.uploader.cursors.add_new(self.recorder.log.reader)
        self.result = DeclaredResult(self.flusher, begin, self.live_recorder)
        self.pid = os.getpid()
        self.terminated = self.ended = self.pending = False
        self.state = RUNNING
        """As this process has recorded it."""
        self.unfinished: Failure | None = None
        """Set while the run's training has not finished: what an end without an error records, or the last error."""
        self._config, self._machine = config, machine
        self._timed = begin.type == RUN_TYPE
        # The uploader adds up the durations of attempts.
        self._started_at = now() - (0 if header.attempt or not execution else execution.properties.get("duration_s", 0))
        self._loop, self._thread = asyncio.get_running_loop(), threading.current_thread()
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def header(self) -> Header:
        """The run's header, with its id once it has reached the store."""
        return self.flusher.uploader.header

    @property
    def handle(self) -> RunHandle:
        """What a worker needs to log to the run."""
        return RunHandle(self.header, self._config, socket.gethostname(), str(self.recorder.directory))

    @property
    def execution(self) -> Execution | None:
        """The execution, as this process last saw it."""
        return self.flusher.execution

    async def start(self, params: Mapping[str, Any], tags: Mapping[str, str | None]) -> None:
        """Record what the run starts with, start the background tasks, and wait briefly for the store."""
        try:
            self.recorder.params(params)
            if self.header.attempt is not None:
                self.recorder.attempt_tags(tags)
            SIGTERM.add(self)
            if not self._config.offline:
                work = (self._keep_lease(), self._keep_uploading())
                self.recorder.files.execute = lambda work: self._call(partial(self.flusher.run_file_work, work))
                self.recorder.find_root = self._find_root
                self.recorder.read_revision = self._read_revision
                self._tasks = [asyncio.create_task(each, name="synod-run") for each in work]
            if params or not self.header.id:
                await self.flusher.flush_briefly(ANSWER_TIMEOUT_S)
        except BaseException:
            self.close(uploaded=True)
            raise
        if self._machine is not None:
            self._machine.start(self.header.created_ms or now_ms(), self._log_system_metrics)

    def live_recorder(self) -> Recorder:
        """Return the recorder, with a warning if the process was paused beyond its lease. Raises `WrongState`."""
        if self.ended:
            raise WrongState(f"execution {self.header.ref} has ended, so nothing more can be logged to it")
        if self.heartbeat.fenced:
            identity = self.header.id
            self.recorder.warn_once(
                "lost",
                f"run {identity} was paused for longer than its lease. If the lease has ended, the run has failed and "
                f"will not publish its outputs. md.resume({identity}) continues it; reclaim=True prevents this.",
            )
        SIGTERM.install()
        return self.recorder

    def capture_output(self) -> OutputCapture:
        """Start to capture this process's output."""
        return OutputCapture(self.recorder, lambda: not self.flusher.unreachable)

    async def _log_system_metrics(self, seconds: int, values: Mapping[str, float]) -> None:
        self.live_recorder().points(seconds, values, system=True)

    # ------------------------------------------------------------------------------------------------------ uploading

    async def flush(self) -> None:
        """See `Run.flush`."""
        if not self.ended and not self._config.offline:
            await self.flusher.flush()
            await self.recorder.files.flush()

    def _find_root(self) -> RootAccess | None:
        if threading.current_thread() is not self._thread:
            return self._call(self.flusher.find_root)
        # The caller blocks the run's own event loop, as a signal handler does, so this takes another connection.
        prefix, options = self.header.prefix, self._config.storage_options
        with suppress(SynodError), Store(self.header.url, replace(self._config.options, drain_s=0.0)) as store:
            return store.call(lambda inner: RootLocator(inner, prefix).upload_target("", options))
        return None

    def _read_revision(self) -> int | None:
        blocks_own_loop = threading.current_thread() is self._thread
        return None if blocks_own_loop else self._call(self.flusher.read_revision)

    def _call(self, work: Callable[[], Coroutine[Any, Any, R]]) -> R:
        """Run ``work`` on the run's event loop, from another thread. Raises `Closed`."""
        if self._loop.is_running():
            future = asyncio.run_coroutine_threadsafe(work(), self._loop)
            while self._loop.is_running():
                if concurrent.futures.wait([future], RETRY_S).done or future.done():
                    return future.result()
        raise Closed("the run's event loop has stopped")

    async def _keep_uploading(self) -> None:
        while True:
            await asyncio.sleep(UPLOAD_EVERY_S)
            try:
                await self.flusher.upload()
            except RunLost as error:
                self._warn_lost(error)
                return
            except Closed:
                return
            except (SynodError, OSError) as error:
                self.flusher.warn_unreachable(error)

    async def _keep_lease(self) -> None:
        while not self.header.id:  # noqa: ASYNC110 - only while the store is unreachable from the start
            await asyncio.sleep(RETRY_S)
        try:
            await self.heartbeat.keep(self.header)
        except RunLost as error:
            self._warn_lost(error)

    def _warn_lost(self, error: RunLost) -> None:
        if not self.ended:
            self.recorder.warn_once("lost", f"this run will not publish its outputs: {error.reason}")

    # --------------------------------------------------------------------------------------------------------- ending

    def pending_files(self, error: BaseException | None = None) -> FileQueue | None:
        """Return the queue to wait for before the run completes, so that a run killed meanwhile can be resumed."""
        return None if self.ended or self.flusher.unreachable or not is_clean(error) else self.recorder.files

    def record_completion(self) -> None:
        """The half of `Run.complete` that writes the result to the spool."""
        self.live_recorder()
        self.end(self.result.completion())
        self.unfinished = None

    def record_end(self, error: BaseException | None) -> str | None:
        """The half of `Run.finish` that writes the result to the spool. Returns the state, or None if it wrote none."""
        if self.ended:
            return None
        end = end_for(error, terminated=self.terminated, mask=self.recorder.mask)
        traceback = failure_traceback(error, self.recorder.mask)
        if self.unfinished is not None:
            end, traceback = self.unfinished = self.unfinished if end.state == COMPLETE else Failure(end, traceback)
        self.recorder.note_failure(traceback)
        if end.state == COMPLETE:
            self.record_completion()
        elif self.terminated and self.result.outputs.items:
            logger.warning("run %s received SIGTERM, so its outputs are not published", self.header.ref)
        self.end(end)
        return end.state

    def end(self, end: End) -> None:
        """Append the run's result to the spool; nothing is appended after it."""
        if self.ended:
            return
        self.recorder.append_notes()
        self.ended = self.recorder.ended = True
        self.state = end.state
        self.recorder.note_dropped()
        properties = dict(end.properties)
        if self._timed:
            properties["duration_s"] = round(now() - self._started_at, 3)
        fenced = self.heartbeat.fenced
        self.recorder.log.append(replace(end, time_ms=now_ms(), properties=properties, fenced=fenced))

    async def upload_end(self, *, failing: bool = False) -> None:
        """Upload the recorded result. With ``failing``, log errors so as not to mask the application's."""
        if self._machine is not None:
            await self._machine.stop()
        try:
            artifacts = await self._upload_and_close()
        except SynodError as problem:
            if not failing:
                raise
            logger.warning("the end of run %s was not recorded: %s", self.header.ref, problem.reason)
            return
        self.pending = artifacts is None and not self._config.disabled
        for output, artifact in zip(self.result.outputs.items, artifacts or (), strict=False):
            output.artifact, output.id = artifact, 0 if artifact is None else artifact.id

    async def _upload_and_close(self) -> list[Artifact | None] | None:
        """Return the outputs, or None if the result stays in the spool. Raises `RunLost`, or what rejected them."""
        flusher, timeout_s = self.flusher, self._config.exit_timeout_s
        artifacts, uploaded = None, False
        for task in self._tasks[1:]:
            task.cancel()
        try:
            if not self._config.offline:
                artifacts = await flusher.within(flusher.retrying(flusher.flush), timeout_s)
            uploaded = artifacts is not None
            if uploaded:
                # Workers upload for themselves once the lock is gone; this pass takes what they logged before.
                self.recorder.log.close()
                with suppress(SynodError, UploadFailed, OSError):
                    await flusher.within(flusher.upload_workers(), timeout_s)
                    await flusher.upload_files()
        except RunLost:
            has_backlog = flusher.unreachable and can_backfill(self.header)
            uploaded = not has_backlog and await flusher.hide_unsent_points()
            raise
        finally:
            self.close(uploaded=uploaded)
            if uploaded:
                await self.heartbeat.release()
        if flusher.uploader.ending.publish_error is not None:
            raise flusher.uploader.ending.publish_error
        return artifacts

    def close(self, *, uploaded: bool) -> None:
        """Stop the background tasks and release the spool. Does nothing the second time."""
        self.ended = True
        SIGTERM.remove(self)
        tasks, self._tasks = self._tasks, []
        with suppress(RuntimeError):  # the loop may be closed
            for task in tasks:
                self._loop.call_soon_threadsafe(task.cancel)
        self.recorder.close(uploaded=uploaded)

    # -------------------------------------------------------------------------------------------------------- SIGTERM

    def on_sigterm(self) -> None:
        """Record the signal."""
        if not self.terminated and not self.ended:
            self.terminated = True
            self.recorder.set_tags({SIGNAL_TAG: "SIGTERM"})

    def before_death(self) -> None:
        """End the run from within the signal handler."""
        self.end(end_for(None, terminated=True))
        self.recorder.log.persist()
        uploaded = False
        try:
            uploaded = not self._config.offline and self._upload_from_handler()
        except (SynodError, OSError, TimeoutError) as error:
            logger.debug("the run was not uploaded before SIGTERM: %s", error)
        self.close(uploaded=uploaded)

    def _upload_from_handler(self) -> bool:
        timeout_s = min(self._config.exit_timeout_s, TERMINATION_TIMEOUT_S)
        if threading.current_thread() is not self._thread:
            deadline = now() + timeout_s
            flush = self.flusher.within(self.flusher.retrying(self.flusher.flush), timeout_s)
            uploaded = asyncio.run_coroutine_threadsafe(flush, self._loop).result(3 * timeout_s) is not None
            if uploaded:  # a preempted node may take its spool with it
                self.recorder.files.wait(deadline - now())
            return uploaded
        # The handler has interrupted the run's own event loop, so it needs another connection.
        header = self.header
        if is_embedded(header.url):
            return False

        async def upload(store: AsyncStore) -> None:
            flusher = Flusher(Backend(store, prefix=header.prefix, actor=header.actor), self.recorder)
            async with asyncio.timeout(timeout_s):
                await flusher.upload_workers()
                await flusher.upload()

        with Store(header.url, replace(self._config.options, drain_s=0.0)) as store:
            store.call(upload)
        return True

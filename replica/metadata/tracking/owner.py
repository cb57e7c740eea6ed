"""The owner of a run: the process that started it, which renews its lease, uploads its spool, and alone may end it."""

from __future__ import annotations

import asyncio
import concurrent.futures
import os
import threading
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any, Final, TypeVar

import msgspec

from replica.client import AsyncStore, Store
from replica.client.errors import Closed, SynodError
from replica.client.port import scheme_of
from replica.metadata.backend import Backend
from replica.metadata.errors import RunLost
from replica.metadata.lifecycle.records import End, Header
from replica.metadata.model import CANCELED, RUN_TYPE, Artifact, Execution, now_ms
from replica.metadata.tracking.file_queue import FileWork
from replica.metadata.tracking.files import UploadFailed
from replica.metadata.tracking.handover import recover_attempts
from replica.metadata.tracking.heartbeat import Heartbeat
from replica.metadata.tracking.local import LocalStoreRefused
from replica.metadata.tracking.recorder import SIGNAL_TAG, Recorder, RunConfig
from replica.metadata.tracking.records import Cursor
from replica.metadata.tracking.settings import logger, spool_root
from replica.metadata.tracking.signals import SIGTERM, TERMINATION_TIMEOUT_S
from replica.metadata.tracking.spool import logs_in
from replica.metadata.tracking.uploader import Uploader, unless_stalled
from replica.platforms import now

R = TypeVar("R")

UPLOAD_EVERY_S: Final = 1.0
RETRY_S: Final = 0.2

ANSWER_TIMEOUT_S: Final = 5.0
"""How long a call waits for a response before it continues without the store."""

TERMINATED: Final = "terminated by SIGTERM"

Result = tuple[Execution | None, list[Artifact | None]]


def is_embedded(url: str) -> bool:
    """Return True for a store that only the connection which opened it can reach."""
    return scheme_of(url) in {"memory", "file"}


class Owner:
    """The owner of a run. Created on the store's event loop; its non-async methods may be called from any thread."""

    def __init__(
        self,
        backend: Backend,
        header: Header,
        config: RunConfig,
        heartbeat: Heartbeat,
        type_name: str,
        *,
        earlier_s: float,
    ) -> None:
        self.directory = spool_root() / header.key
        self.recorder = Recorder(self.directory, "owner", header, config)
        self.heartbeat = heartbeat
        self.uploader = Uploader(backend, header, heartbeat=heartbeat, storage_options=config.storage_options)
        self.uploader.add_new(self.recorder.log.reader)
        self.pid = os.getpid()
        self.terminated = False
        self.ended = False
        self.unreachable = config.offline
        """The last upload failed: callers should not wait for the store."""
        self._config = config
        self._timed = type_name == RUN_TYPE
        self._started_at = now()
        self._loop, self._thread = asyncio.get_running_loop(), threading.current_thread()
        self._uploading = asyncio.Lock()
        self._tasks: list[asyncio.Task[None]] = []
        self._earlier_s = earlier_s
        """The run's duration before it was resumed."""

    def start(self) -> None:
        """Start the background tasks."""
        SIGTERM.add(self)
        if not self._config.offline:
            work = (self._keep_lease(), self._keep_uploading())
            self.recorder.files.execute = self._execute_file_work
            self._tasks = [asyncio.create_task(each, name="synod-run") for each in work]

    # ------------------------------------------------------------------------------------------------------ uploading

    async def flush(self) -> Result:
        """Upload what this process and its local workers have logged. Raises the store's errors."""
        before = self.uploader.progress_at
        cursor = await self._upload()
        # After a commit, the nearest replica is as recent as this call.
        return await self.uploader.result(cursor, nearby=self.uploader.progress_at != before)

    async def _upload(self) -> Cursor:
        async with self._uploading:
            if self.uploader.header.attempt is not None and not self.uploader.header.id:
                await recover_attempts(
                    self.uploader.backend, self.uploader.header, self._config.storage_options, self.uploader.note_answer
                )
            await self.uploader.register()
            self.recorder.identify(self.uploader.header)
            await self._upload_workers()
            cursor = await self.uploader.upload(self.recorder.log.reader)
            self.unreachable = self.heartbeat.outage  # an empty upload does not contact the store
            return cursor

    async def _upload_workers(self) -> None:
        for log in logs_in(self.directory):
            if log.kind == "worker":
                finished = not log.is_live()
                await self.uploader.upload(log)
                if finished and not log.damage:
                    log.remove()
                    self.uploader.forget(log)

    def _execute_file_work(self, work: FileWork) -> None:
        async def run() -> None:
            timeout_s = max(self._config.exit_timeout_s, ANSWER_TIMEOUT_S)
            await self.uploader.while_answered(self._upload(), timeout_s)
            await self.uploader.run_file_work(work, timeout_s)

        if self._loop.is_running():
            future = asyncio.run_coroutine_threadsafe(run(), self._loop)
            while self._loop.is_running():
                if concurrent.futures.wait([future], RETRY_S).done or future.done():
                    return future.result()
        raise Closed("the run's event loop has stopped")

    async def _upload_files(self) -> None:
        """Upload the files of this process, and those that its local workers have left behind."""
        self.recorder.files.retry()
        await self.recorder.files.wait_async()
        own = {log.path for log in self.recorder.logs}
        for log in logs_in(self.directory):
            if log.kind == "files" and log.path not in own and not log.is_live():
                try:
                    await self.uploader.upload(log)
                except UploadFailed as error:
                    logger.warning("%s. Upload it with: synod md sync %s", error, self.directory)
                else:
                    if not log.damage:
                        log.remove()

    async def within(self, work: Coroutine[Any, Any, R], timeout_s: float) -> R | None:
        """Return the result of ``work``, or None once the store has committed nothing for ``timeout_s``."""
        try:
            return await unless_stalled(work, timeout_s, lambda: self.uploader.progress_at)
        except TimeoutError:
            self.unreachable = True
            return None

    async def _keep_uploading(self) -> None:
        while True:
            await asyncio.sleep(UPLOAD_EVERY_S)
            try:
                await self._upload()
            except RunLost as error:
                self._warn_lost(error)
                return
            except Closed:
                return
            except (SynodError, OSError) as error:
                self.warn_unreachable(getattr(error, "reason", str(error)))

    async def _keep_lease(self) -> None:
        while not self.uploader.header.id:  # noqa: ASYNC110 - only while the store is unreachable from the start
            await asyncio.sleep(RETRY_S)
        try:
            await self.heartbeat.keep(self.uploader.header)
        except RunLost as error:
            self._warn_lost(error)

    def warn_unreachable(self, reason: str) -> None:
        """Warn, once, that the run is being spooled."""
        self.unreachable = True
        self.recorder.warn_once(
            "outage", f"the store cannot be written ({reason}). The run continues, and is spooled in {self.directory}"
        )

    def _warn_lost(self, error: RunLost) -> None:
        if not self.ended:
            self.recorder.warn_once("lost", f"this run will not publish its outputs: {error.reason}")

    def warn_if_fenced(self) -> None:
        """Warn at once if the process has been paused beyond its lease."""
        if self.heartbeat.fenced:
            identity = self.uploader.header.id
            self.recorder.warn_once(
                "lost",
                f"run {identity} was paused for longer than its lease. If the lease has ended, the run has failed and "
                f"will not publish its outputs. md.resume({identity}) continues it; reclaim=True prevents this.",
            )

    # --------------------------------------------------------------------------------------------------------- ending

    def end(self, end: End) -> None:
        """Append the run's result to the spool; nothing is appended after it."""
        if self.ended:
            return
        self.ended = self.recorder.ended = True
        self.recorder.note_dropped()
        properties = dict(end.properties)
        if self._timed:
            properties["duration_s"] = round(self._earlier_s + now() - self._started_at, 3)
        fenced = self.heartbeat.fenced
        self.recorder.log.append(msgspec.structs.replace(end, time_ms=now_ms(), properties=properties, fenced=fenced))

    async def finish(self) -> Result | None:
        """Upload the result and release everything. Returns None if the result is left in the spool.

        Raises:
            RunLost, or the error with which the outputs were rejected.
        """
        result, uploaded = None, False
        timeout_s = self._config.exit_timeout_s
        for task in self._tasks[1:]:
            task.cancel()
        try:
            if not self._config.offline:
                result = await self.within(self._flush_retrying(), timeout_s)
            uploaded = result is not None
            if uploaded:
                # Workers upload for themselves once the lock is gone; this pass takes what they logged before.
                self.recorder.log.close()
                with suppress(SynodError, UploadFailed, OSError):
                    await self.within(self._upload_workers(), timeout_s)
                    await self._upload_files()
        except RunLost:
            # Nothing more can be done with the log, unless it holds an outage's backlog for a backfill.
            uploaded = not (self.unreachable and self.uploader.header.attempt is not None)
            raise
        finally:
            self.close(uploaded=uploaded)
            if uploaded:
                await self.heartbeat.release()
        if self.uploader.publish_error is not None:
            raise self.uploader.publish_error
        return result

    async def _flush_retrying(self) -> Result | None:
        began, persisted = now(), False
        while True:
            try:
                return await self.flush()
            except RunLost:
                raise
            except (Closed, LocalStoreRefused):
                return None
            except (SynodError, OSError):
                if not persisted and now() - began > UPLOAD_EVERY_S:
                    persisted = True
                    self.recorder.log.sync()
                    logger.warning("waiting for the store to accept the result of the run")
                await asyncio.sleep(RETRY_S)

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
            self.recorder.tags({SIGNAL_TAG: "SIGTERM"})

    def before_death(self) -> None:
        """End the run from within the signal handler."""
        self.end(End(CANCELED, TERMINATED))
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
            future = asyncio.run_coroutine_threadsafe(self.within(self._flush_retrying(), timeout_s), self._loop)
            return future.result(3 * timeout_s) is not None
        # The handler has interrupted the run's own event loop, so it needs another connection.
        header = self.uploader.header
        if is_embedded(header.url):
            return False

        async def upload(store: AsyncStore) -> None:
            uploader = Uploader(Backend(store, prefix=header.prefix, actor=header.actor), header)
            async with asyncio.timeout(timeout_s):
                for log in (
                    *(each for each in logs_in(self.directory) if each.kind == "worker"),
                    self.recorder.log.reader,
                ):
                    await uploader.upload(log)

        with Store(header.url, msgspec.structs.replace(self._config.options, drain_s=0.0)) as store:
            store.call(upload)
        return True

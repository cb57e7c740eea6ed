"""The upload of what a live process records, for the owner of a run and for its workers."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any, Final, TypeVar

from replica.client.errors import Closed, Indefinite, Overloaded, StorageFull, SynodError, Unavailable, WrongCluster
from replica.client.store import successor_of
from replica.system.platforms import now
from synod.metadata.backend import Backend
from synod.metadata.model import Artifact, Execution
from synod.metadata.model.errors import AttemptNotStarted, NotFound, RunLost
from synod.metadata.runs.attempts.order import AttemptUnknown
from synod.metadata.runs.attempts.rollback import RestoreUnknown
from synod.metadata.storage.artifact_root import RootAccess
from synod.metadata.tracking.artifacts.file_queue import FileWork
from synod.metadata.tracking.artifacts.files import UploadFailed
from synod.metadata.tracking.local import LocalStoreRefused
from synod.metadata.tracking.processes.heartbeat import Heartbeat
from synod.metadata.tracking.recorder import Recorder
from synod.metadata.tracking.settings import logger
from synod.metadata.tracking.spooling.records import Cursor
from synod.metadata.tracking.spooling.spool import logs_in
from synod.metadata.tracking.upload.handover import recover_attempts
from synod.metadata.tracking.upload.progress import unless_stalled
from synod.metadata.tracking.upload.uploader import Uploader

R = TypeVar("R")

UPLOAD_EVERY_S: Final = 1.0
RETRY_S: Final = 0.2

ANSWER_TIMEOUT_S: Final = 5.0
"""How long a call waits for a response before it continues without the store."""

REVISION_TIMEOUT_S: Final = 1.0
"""How long a background upload with aliases waits for the store's revision before it counts as disconnected."""

OUTAGE: Final = (Unavailable, Indefinite, Overloaded, StorageFull, TimeoutError)


class Flusher:
    """Uploads a recorder's log, on one event loop. With the owner's ``heartbeat``, also those of its local workers."""

    def __init__(self, backend: Backend, recorder: Recorder, heartbeat: Heartbeat | None = None) -> None:
        self._recorder, self._config, self._heartbeat = recorder, recorder.config, heartbeat
        self._lock = asyncio.Lock()
        self.uploader = Uploader(
            backend, recorder.header, heartbeat=heartbeat, storage_options=self._config.storage_options, live=recorder
        )
        recorder.newest_revision = lambda: self.uploader.backend.db.newest_revision
        self.execution: Execution | None = None
        """The run as of the last `flush`."""
        self.unreachable = self._config.offline
        """The last upload failed: callers should not wait for the store."""

    async def upload(self) -> Cursor:
        """Commit everything that has been logged. Raises the store's errors."""
        return await self._across_restore(self._upload)

    async def _across_restore(self, work: Callable[[], Awaitable[R]]) -> R:
        """Run ``work``, and repeat it on a new connection if a restored cluster has replaced the run's own."""
        backend = self.uploader.backend
        try:
            return await work()
        except WrongCluster:
            async with self._lock:
                if backend is self.uploader.backend and not self._reconnect():
                    raise
        return await work()

    def _reconnect(self) -> bool:
        """Move the uploader to a new client, without the serial numbers and caches of the old one."""
        uploader, header = self.uploader, self.uploader.header
        if (store := successor_of(uploader.backend.db.store)) is None:
            return False
        uploader.move_to(Backend(store, prefix=header.prefix, actor=header.actor))
        return True

    async def _upload(self) -> Cursor:
        uploader, heartbeat = self.uploader, self._heartbeat
        async with self._lock:
            if heartbeat is not None and heartbeat.rejected is uploader.backend:
                self._reconnect()
            if heartbeat is not None and uploader.header.attempt is not None and not uploader.header.id:
                await recover_attempts(
                    uploader.backend,
                    uploader.header,
                    self._config.storage_options,
                    uploader.progress.note_answer,
                    connected=uploader.run.connected,
                )
            await uploader.register()
            self._recorder.identify(uploader.header)
            if heartbeat is not None:
                await self.upload_workers()
            self._recorder.append_notes()
            cursor = await uploader.upload(self._recorder.log.reader)
            self.unreachable = heartbeat is not None and heartbeat.outage  # an empty upload does not contact the store
            return cursor

    async def flush(self) -> list[Artifact | None]:
        """Like `upload`, and then read the run. Returns its outputs, once it has published them."""
        return await self._across_restore(self._flush)

    async def _flush(self) -> list[Artifact | None]:
        before = self.uploader.progress.committed_at
        cursor = await self._upload()
        # After a commit, the nearest replica is as recent as this call.
        execution, outputs = await self.uploader.result(cursor, nearby=self.uploader.progress.committed_at != before)
        self.execution = execution or self.execution
        return outputs

    async def hide_unsent_points(self) -> bool:
        """Save what can be saved of a run that this process has lost. Returns False if its log is still needed."""
        uploader = self.uploader
        try:
            async with self._lock:
                return await uploader.while_answered(uploader.points.hide_unsent(self._recorder.log), ANSWER_TIMEOUT_S)
        except (SynodError, OSError):
            return False

    async def flush_briefly(self, timeout_s: float) -> bool:
        """Flush unless the store is unreachable. Returns True if it was flushed."""
        if not self.unreachable:
            try:
                await self.uploader.while_answered(self.flush(), timeout_s)
            except (*OUTAGE, NotFound) as error:
                # A parent that started in an outage may reach the store a moment after its child does.
                begin = self.uploader.header.begin
                awaits_run = isinstance(error, AttemptNotStarted) and self.uploader.header.id
                if isinstance(error, NotFound) and not (awaits_run or (begin and isinstance(begin.parent, str))):
                    raise
                self.warn_unreachable(error)
            else:
                return True
        return False

    async def published(self, external_id: str) -> Artifact | None:
        """Wait briefly until a logged file is in the store, and return its artifact."""
        with suppress(SynodError, TimeoutError):
            if await self.flush_briefly(ANSWER_TIMEOUT_S):
                return await self.uploader.while_answered(self.uploader.artifact(external_id), ANSWER_TIMEOUT_S)
        return None

    async def resolve(self, name: str) -> Artifact | None:
        """Return the artifact that has a name now, or None if the store does not answer."""
        return await self.if_reachable(lambda: self.uploader.backend.resolver.resolve(name))

    async def if_reachable(self, read: Callable[[], Awaitable[R]]) -> R | None:
        """Return the result of a read, or None if the store does not answer."""
        if not self.unreachable:
            try:
                async with asyncio.timeout(ANSWER_TIMEOUT_S):
                    return await self._across_restore(read)
            except OUTAGE as error:
                self.warn_unreachable(error)
        return None

    async def retrying(self, work: Callable[[], Awaitable[R]]) -> R | None:
        """Repeat an upload until it succeeds. Returns None if it never can. Raises `RunLost`."""
        began, persisted = now(), False
        while True:
            try:
                return await work()
            except RunLost:
                raise
            except (Closed, LocalStoreRefused, AttemptUnknown):
                return None
            except RestoreUnknown as error:
                self.warn_unreachable(error)
                return None
            except (SynodError, OSError):
                if not persisted and now() - began > UPLOAD_EVERY_S:
                    persisted = True
                    self._recorder.log.sync()
                    logger.warning("waiting for the store to accept the last records of the run")
                await asyncio.sleep(RETRY_S)

    async def within(self, work: Coroutine[Any, Any, R], timeout_s: float) -> R | None:
        """Return the result of ``work``, or None once the store has committed nothing for ``timeout_s``."""
        try:
            return await unless_stalled(work, timeout_s, lambda: self.uploader.progress.committed_at)
        except TimeoutError:
            self.unreachable = True
            return None

    async def run_file_work(self, work: FileWork) -> None:
        """Upload the earlier records, and then the files that wait in the queue."""
        timeout_s = max(self._config.exit_timeout_s, ANSWER_TIMEOUT_S)

        async def upload() -> None:
            await self.uploader.while_answered(self.upload(), timeout_s)
            await self.uploader.run_file_work(work, timeout_s)

        await self._across_restore(upload)

    async def find_root(self) -> RootAccess | None:
        """Return where the run's files go, or None if the store has never said so and does not answer now."""
        locator = self.uploader.backend.db.artifact_root
        if not self.unreachable:
            with suppress(SynodError, TimeoutError):
                async with asyncio.timeout(ANSWER_TIMEOUT_S):
                    await locator.recorded()
        if not locator.is_known:
            return None
        return await locator.upload_target("", self._config.storage_options, refresh=False)

    async def read_revision(self) -> int | None:
        """Return the newest revision, or None if the cluster does not answer.

        That of a replica that lags would place a model before a promotion that has already been acknowledged.
        """
        db = self.uploader.backend.db
        if not self.unreachable:
            with suppress(SynodError, TimeoutError):
                async with asyncio.timeout(REVISION_TIMEOUT_S):
                    return await db.revision()
        return None

    async def upload_workers(self) -> None:
        """Upload the logs of the local workers, and remove those that are complete."""
        for log in logs_in(self._recorder.directory):
            if log.kind == "worker":
                finished = not log.is_live()
                await self.uploader.upload(log)
                if finished and not log.damage:
                    log.remove()
                    self.uploader.cursors.forget(log)

    async def upload_files(self) -> None:
        """Upload the files of this process, and those that its local workers have left behind."""
        recorder = self._recorder
        recorder.files.retry()
        await recorder.files.wait_async()
        own = {log.path for log in recorder.logs}
        for log in logs_in(recorder.directory):
            if log.kind == "files" and log.path not in own and not log.is_live():
                try:
                    await self.uploader.upload(log)
                except UploadFailed as error:
                    logger.warning("%s. Upload it with: synod md sync %s", error, recorder.directory)
                else:
                    if not log.damage:
                        log.remove()

    def warn_unreachable(self, error: Exception) -> None:
        """Warn, once, that the run is being spooled."""
        self.unreachable, self.uploader.run.connected = True, False
        reason = getattr(error, "reason", str(error)) or f"no answer from {self.uploader.header.url}"
        self._recorder.warn_once(
            "outage",
            f"the store cannot be written ({reason}). The run continues, and is spooled in {self._recorder.directory}",
        )

"""The queue of a process's files that await upload: on request, offline, or after a failure. A thread drains it."""

from __future__ import annotations

import asyncio
import concurrent.futures.thread
import os
import threading
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, TypeAlias
from weakref import WeakSet

from replica.client.errors import Unavailable
from replica.system.platforms import now
from synod.metadata.maintenance.space.checkpoints import checkpoint_directory
from synod.metadata.runs.lifecycle.records import MEDIA_FORMAT, SCORES_FORMAT
from synod.metadata.runs.scores.retention import best_index
from synod.metadata.tracking.artifacts.file_copies import FileCopies
from synod.metadata.tracking.artifacts.file_uploader import (
    FileRegistrar,
    FileUploader,
    WaitingFile,
    same_series,
    waiting_files,
)
from synod.metadata.tracking.artifacts.files import StorageUnreachable, UploadFailed
from synod.metadata.tracking.settings import logger
from synod.metadata.tracking.spooling.records import Cursor, LoggedFile
from synod.metadata.tracking.spooling.spool import Log, LogWriter

BACKLOG_FILES: Final = 2
BACKLOG_BYTES: Final = 64 << 20
"""Backpressure: a background upload waits while the backlog has reached both."""

RETRY_S: Final = 30.0
RETRY_MAX_S: Final = 600.0
POLL_S: Final = 0.02

LINGER_S: Final = 1.0
"""Media wait this long for more, unless a caller waits for them: each pass also uploads the run's points."""

FileWork: TypeAlias = Callable[[FileRegistrar], Coroutine[Any, Any, None]]


@dataclass(slots=True)
class _Schedule:
    size: int
    background: bool
    due_at: float = 0.0
    """0 while an upload is requested or in progress."""
    backoff_s: float = 0.0


class FileQueue:
    """Thread-safe. Its log is created for the first file, and removed whenever it is drained."""

    def __init__(
        self,
        create_log: Callable[[], LogWriter],
        warn_once: Callable[[str, str], None],
        current_metrics: Callable[[str], dict[str, dict[str, float]]] = lambda _: {},
    ) -> None:
        self._current_metrics = current_metrics
        self.log: LogWriter | None = None
        self.execute: Callable[[FileWork], None] | None = None
        """Uploads the process's earlier records, and then runs the work. None if the process has no connection."""
        self.outage = False
        """The storage or the store did not answer, so callers should not wait for the queue."""
        self._create_log, self._warn_once = create_log, warn_once
        self._files: dict[WaitingFile, _Schedule] = {}
        self._end = Cursor()
        self._copying = 0
        self._in_flight: WaitingFile | None = None
        self._changed = threading.Condition()
        self._running = self._closed = False
        self._pid = os.getpid()
        self._linger_until = self._retry_at = 0.0
        self._media_failing = False

    def __len__(self) -> int:
        return len(self._files)

    def has_series(self, record: LoggedFile) -> bool:
        """Return True if a file waits that must be registered before this one."""
        with self._changed:
            return any(same_series(file.record, record) for file in self._files)

    def add(
        self, record: LoggedFile, path: Path, *, background: bool = False, failure: UploadFailed | None = None
    ) -> WaitingFile | None:
        """Copy a file into the spool and enqueue it. Returns None if the queue is closed. Raises `UploadFailed`."""
        with self._changed:
            self._changed.wait_for(lambda: not background or self._has_capacity())
            already_closed = self._closed  # another thread may close the queue during the copy
            if already_closed:
                return None
            if self.log is None:
                self.log, self._end = self._create_log(), Cursor()
            log = self.log
            self._copying += 1
        try:
            record, size = FileCopies(log.path).add(record, path)
            with self._changed:
                return None if self._closed else self._append(log, record, _Schedule(size, background), failure)
        except UploadFailed:
            if self._closed:  # which has removed the log's directory
                return None
            raise
        finally:
            with self._changed:
                self._copying -= 1
                self._remove_drained_log()

    def add_media(self, record: LoggedFile, content: bytes) -> None:
        """Write media to the spool and enqueue it, in constant time whatever the backlog. Raises `UploadFailed`."""
        with self._changed:
            if self._closed:
                raise UploadFailed("the run has ended")
            if self.log is None:
                self.log, self._end = self._create_log(), Cursor()
            schedule = _Schedule(0, background=True)
            if self.outage or self._media_failing:  # they are retried together
                self._retry_at = schedule.due_at = self._next_media_retry()
            self._copying += 1  # a signal handler's `wait` releases the lock, and the log must stay open meanwhile
            try:
                self.log.require_format(MEDIA_FORMAT)
                self._enqueue(self.log, FileCopies(self.log.path).add_content(record, content), schedule)
            finally:
                self._copying -= 1
            if not (schedule.due_at or self._linger_until):
                self._linger_until = now() + LINGER_S
                self._changed.notify_all()

    def _append(
        self, log: LogWriter, record: LoggedFile, schedule: _Schedule, failure: UploadFailed | None
    ) -> WaitingFile:
        if record.checkpoint.keep_best:
            log.require_format(SCORES_FORMAT)
        file = self._enqueue(log, record, schedule)
        if failure is not None:
            file.error, schedule.due_at = str(failure), now() + RETRY_S
            self.outage = isinstance(failure, StorageUnreachable)
        if schedule.background and record.keep:
            self._drop_superseded(log, record)
        self._wake()
        return file

    def _enqueue(self, log: LogWriter, record: LoggedFile, schedule: _Schedule) -> WaitingFile:
        log.append(record)
        for file in waiting_files(log.reader, self._end):
            self._files[file], self._end = schedule, Cursor(file.batch.segment, file.batch.end)
        if self.execute is not None and not self._running:
            with suppress(RuntimeError):  # the interpreter is exiting, so the file is left for `synod md sync`
                threading.Thread(target=self._drain, name="synod-files", daemon=True).start()
                self._running = True
                _QUEUES.add(self)
        return file

    def _wake(self) -> None:
        with self._changed:
            self._linger_until = 0.0
            self._changed.notify_all()

    def _next_media_retry(self) -> float:
        return self._retry_at if self._retry_at > now() else now() + RETRY_S

    def _has_capacity(self) -> bool:
        sizes = [schedule.size for schedule in self._files.values() if schedule.size and not schedule.due_at]
        return self.outage or self._is_idle() or len(sizes) < BACKLOG_FILES or sum(sizes) < BACKLOG_BYTES

    def _drop_superseded(self, log: LogWriter, newest: LoggedFile) -> None:
        """Delete the stuck copies that ``keep=`` would delete after their upload, so that an outage fills no disk."""
        if not newest.model and checkpoint_directory(newest.name, newest.pattern):  # several files form one checkpoint
            series = [file for file in self._files if (file.record.name, file.record.model) == (newest.name, False)]
        else:
            series = [file for file in self._files if same_series(file.record, newest)]
        spared = self._find_spared(series, newest.name)
        moved: set[str] = set()
        for age, file in enumerate(reversed(series)):
            is_stuck = self._files[file].background and (self.outage or file.error) and file is not self._in_flight
            if age >= newest.keep and is_stuck and file not in spared and moved.issuperset(file.record.aliases):
                FileCopies(log.path).mark(file.record, "done")
                del self._files[file]
                self._warn_once("superseded", f"waiting checkpoints of {newest.name} beyond keep= are not uploaded")
            moved.update(file.record.aliases)

    def _find_spared(self, series: list[WaitingFile], model: str) -> list[WaitingFile]:
        """Return the waiting checkpoints that may be the best."""
        spared = [file for file in series if file.record.checkpoint.is_best][-1:]
        keep_best = {name: best for file in series for name, best in file.record.checkpoint.keep_best.items()}
        current = self._current_metrics(model) if keep_best else {}
        metrics = [current.get(file.record.external_id, file.record.checkpoint.metrics) for file in series]
        for name, direction in keep_best.items():
            best = best_index(metrics, name, direction)
            spared += [file for index, file in enumerate(series) if index == best or name not in metrics[index]]
        return spared

    # --------------------------------------------------------------------------------------------------------- waiting

    def retry(self, *, background_only: bool = False) -> None:
        """Request another upload of the files that have failed."""
        with self._changed:
            for schedule in self._files.values():
                if schedule.background or not background_only:
                    schedule.due_at = 0.0
            self._wake()

    def wait(self, timeout_s: float | None = None) -> None:
        """Block until every file is in the store or has failed, or until the timeout."""
        if self._pid == os.getpid():
            with self._changed:
                self._wake()
                self._changed.wait_for(self._is_idle, timeout_s)

    async def wait_async(self) -> None:
        """Like `wait`. It polls, because no thread is available at exit."""
        self._wake()
        while not self._is_idle():  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)

    async def flush(self) -> None:
        """Wait for the background uploads, and retry those that have failed. Raises `Unavailable` if one fails."""
        if any(schedule.background for schedule in self._files.copy().values()):
            self.retry(background_only=True)
            await self.wait_async()
        for file, schedule in self._files.copy().items():
            if schedule.background and file.error:
                raise Unavailable(f"{file.error}. It stays in the spool and is retried")

    def _is_idle(self) -> bool:
        with self._changed:
            return self._closed or not self._running or all(schedule.due_at for schedule in self._files.values())

    def close(self) -> None:
        """Start no further upload. The caller closes the log."""
        with self._changed:
            self._closed = True
            self._changed.notify_all()

    # ------------------------------------------------------------------------------------------------------- uploading

    def _drain(self) -> None:
        while True:
            with self._changed:
                if self._closed or not self._files or self.log is None:
                    self._running = False
                    return
                if (delay_s := self._linger_until - now()) <= 0:
                    self._linger_until = 0.0
                    delay_s = min(schedule.due_at for schedule in self._files.values()) - now()
                if delay_s > 0:
                    self._changed.wait(delay_s)
                    continue
                log, files = self.log.reader, list(self._files)
            self._upload(log, files)

    def _upload(self, log: Log, files: list[WaitingFile]) -> None:
        assert self.execute is not None
        try:
            self.execute(
                lambda registrar: FileUploader(registrar, log, self._on_result).upload(files, self._begin_if_due)
            )
        except (Exception, asyncio.CancelledError, concurrent.futures.CancelledError) as error:  # noqa: BLE001 - retried
            logger.debug("files were not uploaded", exc_info=True)
            reason = getattr(error, "reason", str(error)) or "the store does not answer"
            if not self._closed:  # outside the lock, as in `_on_result`
                self._warn_once("storage", f"{reason}. Artifacts are kept in the spool until it can be written.")
            with self._changed:
                self.outage, self._in_flight, self._retry_at = True, None, now() + RETRY_S
                for file in files:
                    if (schedule := self._files.get(file)) is not None:
                        file.error, schedule.due_at = reason, self._retry_at
                self._changed.notify_all()

    def _begin_if_due(self, file: WaitingFile) -> bool:
        with self._changed:
            schedule = self._files.get(file)
            is_due = not self._closed and (schedule is None or self.outage or schedule.due_at <= now())
            self._in_flight = file if is_due else None
            return is_due

    def _on_result(self, file: WaitingFile) -> None:
        is_media = file.record.step is not None
        # Warn outside the lock: a signal handler needs it, and may have interrupted a thread that holds logging's lock.
        if not file.done and (schedule := self._files.get(file)) is not None:
            if is_media:
                self._warn_once("media", f"{file.error}. Media are kept in the spool and retried.")
            elif schedule.background:
                self._warn_once(f"file {file.record.name}", f"{file.error}. It is kept in the spool and retried.")
        with self._changed:
            if file is self._in_flight:
                self._in_flight = None
            if (schedule := self._files.get(file)) is None:
                return
            if self.outage:
                self.outage = False
                self.retry()
            self._media_failing = not file.done if is_media else self._media_failing
            if file.done:
                del self._files[file]
                self._remove_drained_log()
            elif is_media:
                self._retry_at = schedule.due_at = self._next_media_retry()
            else:
                schedule.backoff_s = min(max(RETRY_S, 2 * schedule.backoff_s), RETRY_MAX_S)
                schedule.due_at = now() + schedule.backoff_s
            self._changed.notify_all()

    def _remove_drained_log(self) -> None:
        if self.log is not None and not (self._files or self._copying or self._closed):
            self.log.close()
            self.log.reader.remove()
            self.log = None


_QUEUES: Final[WeakSet[FileQueue]] = WeakSet()


def _wait_at_exit() -> None:
    for queue in list(_QUEUES):
        queue.wait()


# Uploads need thread pools, which `concurrent.futures.thread` shuts down before `atexit` handlers run. It uses this
# hook, whose functions are called in reverse order.
with suppress(AttributeError, RuntimeError):
    threading._register_atexit(_wait_at_exit)  # type: ignore[attr-defined]

"""The capture of a process's output as a file of its run, ``logs/START-rankN.log``, which is replaced as it grows.

A current copy waits in a files log of the spool, like any file that is not uploaded yet. After a crash, the next
attempt or ``synod md sync`` therefore uploads it. The log is removed once the final text is stored.
"""

from __future__ import annotations

import glob
import os
import re
import threading
import uuid
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

from replica.client.errors import SynodError
from replica.system.platforms import now
from synod.metadata.tracking.artifacts.files import UploadFailed
from synod.metadata.tracking.capture.output_tap import OUTPUT_TAP, flush_streams
from synod.metadata.tracking.capture.output_text import OutputText
from synod.metadata.tracking.processes.cells import CELLS
from synod.metadata.tracking.processes.signals import SIGTERM
from synod.metadata.tracking.processes.uncaught import ipython_shell
from synod.metadata.tracking.recorder import Recorder
from synod.metadata.tracking.settings import logger
from synod.metadata.tracking.spooling.records import LoggedFile
from synod.metadata.tracking.spooling.spool import LogWriter, make_log_directory

OUTPUT_DIRECTORY: Final = "logs"
OUTPUT_FILE: Final = re.compile(r"\d{8}T\d{6}\.\d{3}Z-rank(\d{1,9})\.log")

SAVE_EVERY_S: Final = 1.0
UPLOAD_EVERY_MAX_S: Final = 30.0
UPLOAD_AGE_RATIO: Final = 0.1
"""The pause between uploads is this share of the capture's age, so a young run is read promptly."""

STOP_TIMEOUT_S: Final = 5.0
"""How long the default action of SIGTERM waits for the last upload."""

_FLUSHING: Final = threading.RLock()
"""A fork waits for it: the child would inherit a stream's lock from the flushing thread, and hang when it prints."""

if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_FLUSHING.acquire, after_in_parent=_FLUSHING.release, after_in_child=_FLUSHING.release)


class OutputCapture:
    """Captures from its creation until `stop`, or until the recorder has ended.

    A notebook's cell may print before it uses a run, so its output is provisional: it stays if the run is current at
    the cell's end.
    """

    def __init__(self, recorder: Recorder, is_reachable: Callable[[], bool]) -> None:
        self._recorder, self._is_reachable = recorder, is_reachable
        self.pid = os.getpid()
        self._text = OutputText(recorder.mask)
        self._text_lock, self._file_lock = threading.RLock(), threading.Lock()
        self._writes = self._saved = self._uploaded = 0
        """How many writes the text, its copy in the spool and the store have."""
        self._stopped = threading.Event()
        started = datetime.now(UTC).strftime("%Y%m%dT%H%M%S.%f")[:-3]
        rank = recorder.header.attempt.launch.rank if recorder.header.attempt else 0
        self._name = f"{OUTPUT_DIRECTORY}/{started}Z-rank{rank}.log"
        self._log: LogWriter | None = None
        self._before_cell: OutputText | None = None
        """The text without the running cell's output, if that has any."""
        self._shows_cell = True
        self._shell = ipython_shell()
        if self._shell is not None:
            self._shell.events.register("pre_run_cell", self._begin_cell)
        OUTPUT_TAP.add(self._write)
        SIGTERM.add(self)
        threading.Thread(target=self._keep_saving, name="synod-output", daemon=True).start()

    def _write(self, stream: int, text: str) -> None:
        with self._text_lock:
            if self._shell is not None and self._before_cell is None:
                self._before_cell = self._text.snapshot()
            self._text.write(stream, text)
            if self._shows_cell:
                self._writes += 1

    def _visible_text(self) -> OutputText:
        """Return the text to store. Showing or hiding the cell's output counts as a write."""
        with self._text_lock:
            showed_cell, self._shows_cell = self._shows_cell, CELLS.is_current(self._recorder)
            if self._before_cell is None:
                return self._text
            if showed_cell != self._shows_cell:
                self._writes += 1
            return self._text if self._shows_cell else self._before_cell

    def _begin_cell(self, _cell: object) -> None:
        OUTPUT_TAP.drain()
        with self._text_lock:
            self._text, self._before_cell = self._visible_text(), None

    def _keep_saving(self) -> None:
        started = uploaded_at = now()
        while not self._stopped.wait(SAVE_EVERY_S):
            if self._recorder.ended:
                self.stop()
                return
            with _FLUSHING:
                flush_streams()
            is_due = now() - uploaded_at >= min(UPLOAD_EVERY_MAX_S, UPLOAD_AGE_RATIO * (now() - started))
            with self._file_lock:
                if not self._stopped.is_set() and self._save(upload=is_due):
                    uploaded_at = now()

    def _record(self, copy: str = "") -> LoggedFile:
        location, pattern = self._recorder.config.location, glob.escape(self._name)
        return LoggedFile(self._name, f"f-{uuid.uuid4().hex}", copy=copy, location=location, keep=1, pattern=pattern)

    def _save(self, *, upload: bool) -> bool:
        """Update the copy in the spool, and perhaps the store's. Returns True if it tried to upload."""
        with self._text_lock:
            recorder, text, writes = self._recorder, self._visible_text(), self._writes
        if writes == self._uploaded:
            return False
        self._log = log = self._log or LogWriter(recorder.directory, "files", recorder.header)
        path = log.path / "output" / self._name.rpartition("/")[2]
        upload = upload and not recorder.ended and self._is_reachable()
        try:
            if writes != self._saved:
                with self._text_lock:
                    content = text.render()
                log.identify(recorder.header)
                make_log_directory(log.path)
                path.parent.mkdir(exist_ok=True)
                path.with_suffix(".new").write_bytes(content)
                path.with_suffix(".new").replace(path)
                if not self._saved:
                    log.append(self._record(path.relative_to(log.path).as_posix()))
                self._saved = writes
            if upload and recorder.store_now(self._record(), path):
                self._uploaded = writes
        except (OSError, UploadFailed, SynodError) as error:
            recorder.warn_once("output", f"the output is not stored at present: {error}")
        return upload

    def stop(self) -> None:
        """Store the final text, or else leave it in the spool. Does nothing the second time, or in a forked child."""
        if self.pid != os.getpid() or self._stopped.is_set():
            return
        self._stopped.set()
        SIGTERM.remove(self)
        OUTPUT_TAP.remove(self._write)
        if self._shell is not None:
            with suppress(ValueError):  # two threads may stop it
                self._shell.events.unregister("pre_run_cell", self._begin_cell)
        with self._file_lock:
            self._save(upload=True)
            if (log := self._log) is None:
                return
            is_waiting = self._saved != self._uploaded
            if is_waiting:
                log.identify(self._recorder.header)
                log.persist()
            log.close()
            if not is_waiting:
                log.reader.remove()
            elif self._recorder.log.reader.kind == "worker":  # an owner tries again, and warns
                logger.warning("the output is not in the store yet. Upload it with: synod md sync %s", log.path.parent)

    def on_sigterm(self) -> None:
        """The process may continue, and so does the capture."""

    def before_death(self) -> None:
        """Stop on another thread: the signal may have interrupted this one while it held a stream's lock."""
        with suppress(RuntimeError):
            (thread := threading.Thread(target=self.stop, daemon=True)).start()
            thread.join(STOP_TIMEOUT_S)

"""The log of the replicas in the test's own process, embedded ones included."""

import logging
import re
import sys
import traceback
import weakref
from collections import deque
from datetime import UTC, datetime
from functools import partialmethod

from replica.node.engine import Engine
from replica.node.errors import NotAMember

LINES_MAX = 20_000

LOGGERS = ("asyncio", "replica.gateways", "replica.node", "replica.rpc", "replica.transport")
"""The standard loggers that are part of a replica's log."""

_SERVER_FRAME = re.compile(r'File ".*/replica/(consensus|driver|gateways|kv|node|storage|transport)/')


class RecordingLogger:
    """A replica's logger that also records events from ``info`` up, whatever the configured level."""

    def __init__(self, logger, source, log):
        self._logger, self._source, self._log = logger, source, log

    def __getattr__(self, name):
        return getattr(self._logger, name)

    def _emit(self, level, event, /, **fields):
        details = (f"{name}={value}" for name, value in fields.items() if name != "exc_info")
        error = sys.exception() if fields.get("exc_info") is True else fields.get("exc_info")
        self._log.append(" ".join((f"[{level}] {self._source}: {event}", *details)), error)
        getattr(self._logger, level)(event, **fields)

    info = partialmethod(_emit, "info")
    warning = partialmethod(_emit, "warning")
    error = partialmethod(_emit, "error")


class InProcessLog(logging.Handler):
    """One interleaved log in memory, which spans several tests for as long as they share a replica."""

    def __init__(self, patch):
        super().__init__()
        self._lines = deque(maxlen=LINES_MAX)
        self._failures = deque()
        self._engines = weakref.WeakSet()
        create, fail, cancel_tasks = Engine.__init__, Engine.fail, Engine.cancel_tasks

        def create_and_record(engine, config, logger, **options):
            create(engine, config, RecordingLogger(logger, f"replica {config.replica}", self), **options)
            self._engines.add(engine)

        def fail_and_record(engine, error):
            failed_before = engine.failed.done()
            fail(engine, error)
            if engine.failed.done() and not failed_before:
                failure = engine.failed.result()
                line = f"replica {engine.config.replica} stopped with {type(failure).__name__}: {failure}"
                self.append(line)
                if not isinstance(failure, NotAMember):
                    self._failures.append(line)

        def stop_recording(engine):
            self._engines.discard(engine)
            return cancel_tasks(engine)

        patch.setattr(Engine, "__init__", create_and_record)
        patch.setattr(Engine, "fail", fail_and_record)
        patch.setattr(Engine, "cancel_tasks", stop_recording)
        for logger in map(logging.getLogger, LOGGERS):
            patch.setattr(logger, "handlers", [*logger.handlers, self])

    def emit(self, record):
        """Record an event of a standard logger."""
        if record.name == "replica.node.embedded":  # forwarded by a `RecordingLogger`
            return
        error = record.exc_info[1] if record.exc_info else None
        # The event loop is shared with clients and with the test itself.
        if record.name == "asyncio" and not _SERVER_FRAME.search("".join(traceback.format_exception(error))):
            return
        self.append(f"[{record.levelname.lower()}] {record.name}: {record.getMessage()}", error)

    def append(self, line, error=None):
        """Add a line. One with an exception is a failure."""
        if error:
            line += "\n" + "".join(traceback.format_exception(error)).rstrip()
            self._failures.append(line)
        self._lines.append(f"{datetime.now(UTC).isoformat()} {line}\n")

    def begin_test(self, item):
        """Start a new log, unless a replica is still running."""
        if self._engines:
            self.append(f"--- {item.nodeid}")
        else:
            self._lines.clear()

    def take_failures(self):
        """Return the failures since the last call."""
        return [self._failures.popleft() for _ in range(len(self._failures))]

    def texts(self):
        """Return the log by file name."""
        return {"in-process.log": "".join(self._lines.copy())} if self._lines else {}

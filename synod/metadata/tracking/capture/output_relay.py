"""A program that stands between a process's standard streams and their destinations, and reports what passes.

    python -I -S output_relay.py SOURCE:DESTINATION ...

It is a process of its own for three reasons: it reads while the training holds the interpreter's lock, it forwards the
last words of a crash, and it goes on for children that outlive the training. It imports only the standard library.

Its standard output has a `FRAME` before each piece of text. For each byte on its standard input, it forwards all that
has been written, and then reports an empty frame.
"""

from __future__ import annotations

import errno
import os
import select
import signal
import struct
import sys
from collections import deque
from contextlib import suppress

FRAME = struct.Struct("<II")
"""The source's descriptor, and the length of the text."""

READ_BYTES = 64 << 10
READS_PER_REQUEST_MAX = 64
"""More than a pipe or a terminal holds, so only a writer that never pauses reaches it."""

BACKLOG_BYTES_MAX = 16 << 20
"""If the training reads no reports for this long, the oldest are dropped. Its destinations lose nothing."""

DROPPED = b"\n[synod: output was dropped, because it came too fast]\n"


class Relay:
    """Forwards until every source is closed."""

    def __init__(self, destinations: dict[int, int]) -> None:
        self._destinations = destinations
        self._reports: deque[tuple[int, bytes]] = deque()
        self._backlog_bytes = 0
        self._sending = b""
        self._is_heard = True

    def run(self) -> None:
        """Forward and report."""
        os.set_blocking(1, False)
        while self._destinations or (self._is_heard and (self._reports or self._sending)):
            readable = _wait(
                [*self._destinations, *([0] if self._is_heard else [])],
                [1] if self._is_heard and (self._reports or self._sending) else [],
            )
            for source in readable & self._destinations.keys():
                self._forward(source)
            if 0 in readable:
                self._answer(os.read(0, 1))
            self._send()

    def _answer(self, request: bytes) -> None:
        self._is_heard = bool(request)
        for _ in range(READS_PER_REQUEST_MAX):
            for source in _wait([*self._destinations], [], 0):
                self._forward(source)
        self._reports.append((0, b""))

    def _forward(self, source: int) -> None:
        text = b""
        try:
            left = text = os.read(source, READ_BYTES)
            while left:
                _wait([], [self._destinations[source]])  # another process may have made it non-blocking
                with suppress(BlockingIOError):
                    left = left[os.write(self._destinations[source], left) :]
        except OSError as error:
            # A terminal without writers, or a destination that is gone: the writer then gets its own broken pipe.
            text = text if error.errno == errno.ENOSPC else b""
        if not text:
            os.close(source)
            os.close(self._destinations.pop(source))
        elif self._is_heard:
            self._report(source, text)

    def _report(self, source: int, text: bytes) -> None:
        if self._backlog_bytes > BACKLOG_BYTES_MAX:
            answers = [report for report in self._reports if not report[1]]
            self._reports, self._backlog_bytes = deque([*answers, (source, DROPPED)]), len(DROPPED)
            text = text.partition(b"\n")[2] or b"\n"  # a secret whose name was dropped could not be masked
        self._reports.append((source, text))
        self._backlog_bytes += len(text)

    def _send(self) -> None:
        try:
            while self._is_heard and (self._sending or self._reports):
                if not self._sending:
                    source, text = self._reports.popleft()
                    self._sending = FRAME.pack(source, len(text)) + text
                    self._backlog_bytes -= len(text)
                self._sending = self._sending[os.write(1, self._sending) :]
        except BlockingIOError:
            pass
        except OSError:
            self._is_heard = False


def _wait(readable: list[int], writable: list[int], timeout_ms: int | None = None) -> set[int]:
    """Return the descriptors that are ready. `select.select` cannot take high ones, and macOS cannot poll terminals."""
    if sys.platform == "darwin":
        return {each for ready in select.select(readable, writable, [], timeout_ms) for each in ready}
    poll = select.poll()
    for descriptors, event in ((readable, select.POLLIN), (writable, select.POLLOUT)):
        for descriptor in descriptors:
            poll.register(descriptor, event)
    return {descriptor for descriptor, _ in poll.poll(timeout_ms)}


if __name__ == "__main__":
    # A scheduler signals all processes of a job, and the training still has something to say then.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(number, signal.SIG_IGN)
    if not os.fork():  # so that the training has no child to wait for
        Relay({int(each.partition(":")[0]): int(each.partition(":")[2]) for each in sys.argv[1:]}).run()

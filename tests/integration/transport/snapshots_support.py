"""The helpers that `test_snapshots` shares with other tests."""

import threading

from tests.support.transports import TIMEOUT_S


class Source:
    """A snapshot in memory that may be slow, short or broken."""

    def __init__(self, content: bytes, *, total_bytes: int | None = None, error_at: int | None = None) -> None:
        self.total_bytes = len(content) if total_bytes is None else total_bytes
        self.proceed = threading.Event()
        self.proceed.set()
        self.closed = 0
        self.reads = 0
        self._content = content
        self._at = 0
        self._error_at = error_at

    def read(self, size: int, /) -> bytes:
        assert not self.closed
        self.proceed.wait(TIMEOUT_S)
        self.reads += 1
        if self._error_at is not None and self._at >= self._error_at:
            raise OSError(5, "Input/output error")
        data = self._content[self._at : self._at + size]
        self._at += len(data)
        return data

    def close(self) -> None:
        self.closed += 1


class Sink:
    def __init__(self) -> None:
        self.content = b""

    def write(self, data: bytes, /) -> int:
        self.content += data
        return len(data)

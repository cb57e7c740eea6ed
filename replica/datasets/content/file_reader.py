"""A file of a version as programs read files: seekable, its blocks fetched as needed, and the next ones ahead."""

from __future__ import annotations

import io
import os
import threading
from bisect import bisect_right
from collections import OrderedDict
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Final

from replica.datasets.content.block_fetcher import Fetcher

FETCHERS: Final = 4
"""Blocks of one file that are on their way at once."""

AHEAD_BYTES: Final = 64 << 20
"""So much is fetched before a reader has asked for it, at least one block."""

SIGNATURE_BYTES_MAX: Final = 16
"""A read within a file's first bytes starts no read-ahead: a reader of Parquet goes on to the footer."""


class Reader(io.RawIOBase):
    """A file, open. For one thread at a time; blocks come on other threads."""

    def __init__(self, fetcher: Fetcher) -> None:
        self._fetcher = fetcher
        self._starts = [each.start for each in fetcher.blocks]
        self._size = fetcher.file.size
        self._position = 0
        self._expected = 0
        """Where a reader that goes on reads next."""
        self._blocks: OrderedDict[int, Future[bytes]] = OrderedDict()
        self._pool: ThreadPoolExecutor | None = None
        self._owner = os.getpid()
        self._lock = threading.Lock()
        largest = max((each.size for each in fetcher.blocks), default=1)
        self._ahead = max(1, AHEAD_BYTES // largest)

    @property
    def name(self) -> str:
        """What the file is called."""
        return self._fetcher.file.name

    def readable(self) -> bool:
        """Yes."""
        return True

    def seekable(self) -> bool:
        """Yes."""
        return True

    def tell(self) -> int:
        """Where it is read next."""
        return self._position

    def size(self) -> int:
        """Bytes of the file."""
        return self._size

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        """See `io.IOBase.seek`."""
        base = {os.SEEK_SET: 0, os.SEEK_CUR: self._position, os.SEEK_END: self._size}[whence]
        if base + offset < 0:
            raise ValueError(f"there is nothing {-base - offset} bytes before the beginning of a file")
        self._position = base + offset
        return self._position

    def read(self, size: int | None = -1, /) -> bytes:
        """See `io.RawIOBase.read`; answers all that was asked for, unless the file ends."""
        if self.closed:
            raise ValueError("the file is closed")
        end = self._size if size is None or size < 0 else min(self._position + size, self._size)
        if end <= self._position:
            return b""
        begin = self._position
        first, last = bisect_right(self._starts, begin) - 1, bisect_right(self._starts, end - 1) - 1
        with self._lock:
            ahead = self._ahead if begin == self._expected and end > SIGNATURE_BYTES_MAX else 0
            wanted = self._wanted(first, last, ahead)
        parts = []
        for number, waiting in zip(range(first, last + 1), wanted, strict=True):
            start = self._starts[number]
            content = waiting.result()
            if start >= begin and start + len(content) <= end:
                parts.append(content)
            else:
                parts.append(content[max(begin - start, 0) : end - start])
        self._position = self._expected = end
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def _wanted(self, first: int, last: int, ahead: int) -> list[Future[bytes]]:
        """Blocks on their way: those of the range, and so many behind them."""
        if len(self._starts) == 1:  # nothing to prefetch, so no threads: a version may have a million such files
            if not self._blocks:
                content = self._fetcher.load(0)
                self._blocks[0] = Future()
                self._blocks[0].set_result(content)
            return [self._blocks[0]]
        if self._pool is None or self._owner != os.getpid():
            # A child has none of its parent's threads, and what they were to bring does not come.
            self._pool, self._owner = ThreadPoolExecutor(FETCHERS, "synod-data"), os.getpid()
            self._blocks.clear()
        until = min(last + ahead, len(self._starts) - 1)
        for number in range(first, until + 1):
            if number not in self._blocks:
                self._blocks[number] = self._pool.submit(self._fetcher.load, number)
            self._blocks.move_to_end(number)
        wanted = [self._blocks[number] for number in range(first, last + 1)]
        while len(self._blocks) > until - first + 1:
            _, forgotten = self._blocks.popitem(last=False)
            forgotten.cancel()
        return wanted

    def readinto(self, buffer: Any, /) -> int:
        """See `io.RawIOBase.readinto`."""
        view = memoryview(buffer).cast("B")
        content = self.read(len(view))
        view[: len(content)] = content
        return len(content)

    def readall(self) -> bytes:
        """The rest of the file."""
        return self.read(-1)

    def close(self) -> None:
        """Fetch nothing more."""
        if not self.closed and self._pool is not None and self._owner == os.getpid():
            self._pool.shutdown(wait=False, cancel_futures=True)
            self._blocks.clear()
        super().close()

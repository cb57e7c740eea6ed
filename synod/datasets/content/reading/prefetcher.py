"""Prefetching across the files of a remote version, so that a reader does not wait for each in turn."""

from __future__ import annotations

import os
import threading
from collections import OrderedDict
from collections.abc import Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Final

from synod.datasets.content.reading.block_fetcher import BlockFetcher
from synod.datasets.content.reading.file_reader import FileReader
from synod.datasets.content.reading.fileset import FileSet
from synod.filestore.files import File

THREADS: Final = 16
FILES_MAX: Final = 64
BYTES_MAX: Final = 64 << 20
"""The content that one prefetcher holds or is fetching."""

FILE_BYTES_MAX: Final = 16 << 20
"""A larger file is not prefetched: its reader has a read-ahead of its own."""

_Fetch = tuple[File, Future[BlockFetcher]]


class Prefetcher:
    """Opens files, and fetches those that are expected next. It can be pickled, forked and shared by threads.

    A failed fetch raises when its file is opened, and never if it is not.
    """

    def __init__(self, fileset: FileSet) -> None:
        self._fileset = fileset
        self._reset()

    def __reduce__(self) -> tuple[Any, ...]:
        return Prefetcher, (self._fileset,)

    def _reset(self) -> None:
        self._pid, self._lock = os.getpid(), threading.RLock()  # a scan may be finalized while it is held
        self._pool = ThreadPoolExecutor(THREADS, "synod-prefetch")
        self._expected: Iterator[File] = iter(())
        self._next: File | None = None
        """The first expected file, if it did not fit."""
        self._fetches: OrderedDict[str, _Fetch] = OrderedDict()
        self._abandoned: list[_Fetch] = []
        """Fetches that are no longer needed and still use memory."""

    def _locked(self) -> threading.RLock:
        if self._pid != os.getpid():  # a forked child has none of its parent's threads
            self._reset()
        return self._lock

    def expect(self, files: Iterable[File]) -> None:
        """Replace the files that will be opened next, in order. They are consumed lazily."""
        if self._fileset.is_local:
            return
        with self._locked():
            self._expected = (file for file in files if 0 < file.size <= FILE_BYTES_MAX)
            self._next = None
            earlier, self._fetches = self._fetches, OrderedDict()
            while (file := next(self._expected, None)) is not None and file.name in earlier:
                self._fetches[file.name] = earlier.pop(file.name)
            self._next = file
            for fetch in earlier.values():
                self._abandon(fetch)
            self._fill()

    def open(self, file: File) -> FileReader:
        """Open a file. Expected files before it were skipped, and are dropped."""
        found = None
        with self._locked():
            while file.name in self._fetches:
                name, fetch = self._fetches.popitem(last=False)
                if name == file.name:
                    found = fetch[1]
                else:
                    self._abandon(fetch)
            if self._next is not None and self._next.name == file.name:
                self._next = None
            self._fill()
        return self._fileset.open(file) if found is None else FileReader(found.result())

    def _abandon(self, fetch: _Fetch) -> None:
        if not fetch[1].cancel():
            self._abandoned.append(fetch)

    def _fill(self) -> None:
        self._abandoned = [fetch for fetch in self._abandoned if not fetch[1].done()]
        free = BYTES_MAX - sum(file.size for file, _ in (*self._fetches.values(), *self._abandoned))
        while len(self._fetches) < FILES_MAX and (file := self._next or next(self._expected, None)) is not None:
            self._next = file if file.size > free else None
            if self._next is not None:
                return
            if file.name not in self._fetches:
                self._fetches[file.name] = file, self._pool.submit(self._fileset.fetcher(file).preload)
                free -= file.size

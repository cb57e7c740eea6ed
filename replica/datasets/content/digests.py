"""Digests of files and their blocks, and the loop that processes many files."""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final, TypeVar

from replica.datasets.content.cache import Cache
from replica.datasets.content.chunker import blocks_of, usual_size
from replica.datasets.content.manifest import File, packed
from replica.datasets.content.sources import Source

T = TypeVar("T")
R = TypeVar("R")

Progress = Callable[[int, int], None]
"""Called with the bytes done and the total; never from two threads at once."""

TRANSFERS: Final = 8
"""Remote files in flight at once."""

_WINDOW: Final = 256


class Meter:
    """Counts transferred bytes for a `Progress` callback."""

    def __init__(self, progress: Progress | None, total: int) -> None:
        self._progress, self._total, self._done = progress, total, 0
        self._lock = threading.Lock()
        self.add(0)

    def add(self, size: int) -> None:
        """Count more bytes."""
        if self._progress is not None:
            with self._lock:
                self._done += size
                self._progress(min(self._done, self._total), self._total)


def for_each(act: Callable[[T], R], items: Sequence[T], *, remote: bool) -> list[R]:
    """Apply ``act`` to each item; concurrently for remote files, where latency dominates."""
    if not remote or len(items) < 2:
        return [act(each) for each in items]
    results: list[R] = []
    with ThreadPoolExecutor(TRANSFERS, "synod-data") as pool:
        for start in range(0, len(items), _WINDOW):
            results += pool.map(act, items[start : start + _WINDOW])
    return results


def digest_file(source: Source, name: str, *, content_defined: bool, cache: Cache | None = None) -> File:
    """Read a file once and describe it. Blocks of a remote file are kept in ``cache`` on the way."""
    whole, blocks = hashlib.sha256(), []
    for block, content in blocks_of(source.stream(), usual_size(source.size()), content_defined=content_defined):
        whole.update(content)
        blocks.append(block)
        if cache is not None and source.path is None:
            cache.put(block.digest, content)
    return File(name, sum(each.size for each in blocks), f"sha256:{whole.hexdigest()}", packed(blocks))


def matches(source: Source, file: File) -> bool:
    """Return True if the source has the file's digest."""
    whole = hashlib.new(file.digest.partition(":")[0])
    for piece in source.stream():
        whole.update(piece)
    return whole.hexdigest() == file.digest.partition(":")[2]


def metered(pieces: Iterable[bytes], meter: Meter) -> Iterator[bytes]:
    """The same pieces, counted."""
    for piece in pieces:
        yield piece
        meter.add(len(piece))

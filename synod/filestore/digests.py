"""File and block digests, progress reporting, and a concurrent map over files."""

from __future__ import annotations

import hashlib
import os
import stat
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final, Protocol, TypeVar

from synod.filestore.chunker import split_into_blocks, target_block_size
from synod.filestore.files import File, pack_blocks
from synod.filestore.sources import REQUEST_BYTES, Source

T = TypeVar("T")
R = TypeVar("R")

Progress = Callable[[int, int], None]
"""Called with the bytes done and the total; never from two threads at once."""

TRANSFERS: Final = 8
"""Remote files in flight at once."""

BUFFER_BYTES_MAX: Final = 96 << 20
"""What the concurrent steps of one transfer may hold in memory together."""

_WINDOW: Final = 256


class ProgressMeter:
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


def for_each(function: Callable[[T], R], items: Sequence[T], *, remote: bool, item_bytes: int = 0) -> list[R]:
    """Apply ``function`` to each item; concurrently for remote files, where latency dominates.

    ``item_bytes`` is the memory that one call may take, which limits the concurrency.
    """
    threads = min(TRANSFERS, len(items), BUFFER_BYTES_MAX // max(item_bytes, 1))
    if not remote or threads < 2:
        return [function(each) for each in items]
    results: list[R] = []
    with ThreadPoolExecutor(threads, "synod-data") as pool:
        for start in range(0, len(items), _WINDOW):
            results += pool.map(function, items[start : start + _WINDOW])
    return results


class BlockSink(Protocol):
    """Keeps blocks for later reads."""

    def put(self, digest: str, content: bytes, /) -> object:
        """Store a block under its digest."""


def digest_file(source: Source, name: str, *, content_defined: bool, cache: BlockSink | None = None) -> File:
    """Compute the digests of a file and its blocks in one pass. Blocks of a remote file are added to ``cache``."""
    whole, blocks = hashlib.sha256(), []
    for block, content in split_into_blocks(
        source.stream(),
        target_block_size(source.size(), content_defined=content_defined),
        content_defined=content_defined,
    ):
        whole.update(content)
        blocks.append(block)
        if cache is not None and source.path is None:
            cache.put(block.digest, content)
        del content  # before the next block is allocated
    size = sum(block.size for block in blocks)
    executable = source.path is not None and bool(os.stat(source.path).st_mode & stat.S_IXUSR)
    return File(name, size, f"sha256:{whole.hexdigest()}", pack_blocks(blocks), executable)


def digest_memory(file_bytes: int) -> int:
    """Return an estimate of the bytes that `digest_file` holds for a remote file."""
    return 3 * min(file_bytes, REQUEST_BYTES) + 6 * target_block_size(file_bytes)


def matches(source: Source, file: File) -> bool:
    """Return True if the source has the file's digest."""
    whole = hashlib.new(file.digest.partition(":")[0])
    for chunk in source.stream():
        whole.update(chunk)
    return whole.hexdigest() == file.digest.partition(":")[2]


def metered(chunks: Iterable[bytes], meter: ProgressMeter) -> Iterator[bytes]:
    """Yield the chunks, reporting their sizes to ``meter``."""
    for chunk in chunks:
        yield chunk
        meter.add(len(chunk))

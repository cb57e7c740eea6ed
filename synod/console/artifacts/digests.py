"""Verifies stored files for MLflow's clients, which check no digest."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from typing import Any, Final, TypeVar
from weakref import WeakValueDictionary

from cachetools import TTLCache

from synod.filestore.sources import Source
from synod.metadata.assets.stored_files import hash_file, stat

R = TypeVar("R")

VERIFIED_FILES_MAX: Final = 100_000

VERIFIED_FOR_S: Final = 3600.0
"""A disk can damage a file without changing its times, so a result expires."""

_CHANGE_FIELDS: Final = ("size", "mtime", "ETag", "etag", "LastModified", "last_modified")

_THREADS: Final = ThreadPoolExecutor(256, "digests")
"""Not the default executor: a few servers that load a large model would take all its threads for minutes."""


async def run_verification(verify: Callable[..., R], *arguments: Any) -> R:
    """Like `asyncio.to_thread`, for a function that may wait for the digests of large files."""
    return await asyncio.wrap_future(_THREADS.submit(copy_context().run, verify, *arguments))


class DigestCache:
    """The digests of files, each valid while the file's size and times stay the same. Thread-safe.

    One download asks several times, and a client that has timed out on a large model asks again.
    """

    def __init__(self) -> None:
        self._digests = TTLCache[tuple[str, str], str](VERIFIED_FILES_MAX, VERIFIED_FOR_S)
        self._lock = threading.Lock()
        self._readers: WeakValueDictionary[tuple[str, str], threading.Lock] = WeakValueDictionary()
        """The lock of each file that is being asked for, so that only one thread reads it."""

    def has_digest(self, source: Source, expected: str) -> bool:
        """Return True if a file has that digest. Blocks, and raises `ContentError`."""
        info = stat(source)
        # Where times have whole seconds, only the expected digest tells a replacement of the same size.
        key = source.uri, repr([expected, *map(info.get, _CHANGE_FIELDS)])
        with self._lock:
            reader = self._readers.setdefault(key, threading.Lock())
        with reader:
            with self._lock:
                digest = self._digests.get(key)
            if digest is None:
                digest = hash_file(source)
                with self._lock:
                    self._digests[key] = digest
        return digest == expected

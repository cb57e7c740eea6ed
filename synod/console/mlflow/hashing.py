"""The digests of files that pass through the console, and of those that it has to read back."""

from __future__ import annotations

import asyncio
import hashlib
import logging
from collections.abc import Coroutine
from typing import Any, Final

from synod.filestore.chunker import TARGET_BYTES_MAX, target_block_size
from synod.filestore.files import Block, pack_blocks
from synod.metadata.objects.file_registry import Content

BLOCK_BYTES_MIN: Final = 8 << 20
"""A file up to this size is one block, and so is hashed only once."""

_LOG: Final = logging.getLogger(__name__)


class BlockHasher:
    """Computes the block digests with which native clients verify a large file in bounded memory."""

    def __init__(self, size: int | None) -> None:
        self._block_bytes = TARGET_BYTES_MAX if size is None else max(target_block_size(size), BLOCK_BYTES_MIN)
        self._is_needed = size is None or size > self._block_bytes
        self._blocks: list[Block] = []
        self._hash, self._size = hashlib.sha256(), 0

    def update(self, chunk: bytes | bytearray) -> None:
        """Add the next bytes."""
        if not self._is_needed:
            self._size += len(chunk)
            return
        rest = memoryview(chunk)
        while rest:
            part = rest[: self._block_bytes - self._size % self._block_bytes]
            self._hash.update(part)
            self._size, rest = self._size + len(part), rest[len(part) :]
            if not self._size % self._block_bytes:
                self._end_block()

    def content(self, digest: str) -> Content:
        """Return the content of the file, given its digest."""
        if self._is_needed and self._size % self._block_bytes:
            self._end_block()
        return Content(self._size, digest, pack_blocks(self._blocks))

    def _end_block(self) -> None:
        start = len(self._blocks) * self._block_bytes
        self._blocks.append(Block(start, self._size - start, self._hash.hexdigest()))
        self._hash = hashlib.sha256()


class DigestTasks:
    """The tasks that read stored files for their digests, and may outlast their requests."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[None]] = set()

    async def run(self, work: Coroutine[Any, Any, None], subject: str, wait_s: float | None) -> None:
        """Start a task, and wait for it at most this long. Its failure is only logged."""

        async def logged() -> None:
            try:
                await work
            except Exception:  # noqa: BLE001 - no request is left to receive it
                _LOG.exception("the digests of %r were not recorded", subject)

        task = asyncio.create_task(logged())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        await asyncio.wait([task], timeout=wait_s)

    async def close(self) -> None:
        """Cancel the tasks."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

"""Allocation of serial numbers, in blocks from an atomic counter."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from replica.kv.operations import Added
from synod.metadata.model import SERIAL_BITS

BLOCK_SERIALS: Final = 256
"""Serial numbers allocated at once. Those that a client does not use are wasted."""

REFILL_AT: Final = BLOCK_SERIALS // 2
"""Serial numbers left when the next block is requested, so that no call has to wait for it."""

SERIAL_MAX: Final = (1 << SERIAL_BITS) - 1


class SerialAllocator:
    """One client's serial numbers. ``add`` increments the store's counter."""

    def __init__(self, add: Callable[[int], Awaitable[Added]]) -> None:
        self._add = add
        self._block = range(0)
        self._refill: asyncio.Future[Added] | None = None

    async def reserve(self) -> None:
        """Wait until a number is available. May be repeated after an error: a lost response only wastes a block."""
        while not self._block:
            refill = self._refill
            if refill is None or refill.get_loop() is not asyncio.get_running_loop():
                refill = self._request_block()
            added = await asyncio.shield(refill)
            if self._refill is refill:  # of concurrent callers, the first installs the block
                self._block, self._refill = range(added.value - BLOCK_SERIALS + 1, added.value + 1), None

    async def allocate(self) -> int:
        """Return a number that is unique in the store, and greater than this client's earlier ones."""
        await self.reserve()
        number, self._block = self._block[0], self._block[1:]
        assert number <= SERIAL_MAX, "a store has at most 2**40 objects"
        if len(self._block) == REFILL_AT:
            self._request_block()
        return number

    def _request_block(self) -> asyncio.Future[Added]:
        refill = self._refill = asyncio.ensure_future(self._add(BLOCK_SERIALS))
        refill.add_done_callback(self._forget_if_failed)
        return refill

    def _forget_if_failed(self, refill: asyncio.Future[Added]) -> None:
        if (refill.cancelled() or refill.exception() is not None) and self._refill is refill:
            self._refill = None

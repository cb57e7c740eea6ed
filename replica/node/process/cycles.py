"""When the replica process collects reference cycles.

Frames and commands are numerous and have no cycles, so Python's collector is set to run rarely. But it counts net
allocations, of which a replica in a steady state has few: it would reach the middle generation after hours, and the
oldest after weeks. Meanwhile closed connections and the protocols of earlier epochs, which do have cycles, would pile
up with their buffers. So a timer collects too.
"""

from __future__ import annotations

import asyncio
import gc
import sys
from typing import Final

THRESHOLD: Final = 50_000
"""Net allocations between two collections of the youngest generation."""

INTERVAL_S: Final = 1.0
"""Time between collections of the youngest generation. They take the new tuples of the key cache off the collector's
lists, so that a full collection need not visit them.
"""

INTERVALS_PER_FULL_COLLECTION: Final = 120

BLOCKS_MAX: Final = 1_000_000
"""A full collection blocks the main loop. In a heap of more allocated blocks, the timer skips the oldest generation."""


def configure_collector() -> None:
    """Make collections rare, and exclude the objects of imports, which live as long as the process."""
    gc.freeze()
    gc.set_threshold(THRESHOLD, 20, 100)


async def collect_periodically() -> None:
    """Collect garbage until cancelled."""
    while True:
        for _ in range(INTERVALS_PER_FULL_COLLECTION):
            await asyncio.sleep(INTERVAL_S)
            gc.collect(0)
        gc.collect(2 if sys.getallocatedblocks() <= BLOCKS_MAX else 1)

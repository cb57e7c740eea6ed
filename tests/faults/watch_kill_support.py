"""The helpers that `test_watch_kill` shares with other tests."""

import asyncio
import random

import pytest

from replica.client import AsyncStore, Compacted, WatchBatch
from tests.support.nodes import WAIT_TIMEOUT_S

LAST_KEY = b"the end"
"""The key that is written last. A watch may deliver it before the writer gets its reply."""
FIRST_WRITE = 2
"""A new cluster records its retention policy at revision 1."""


async def follow(store: AsyncStore, seen: dict[int, WatchBatch], rng: random.Random) -> None:
    """Watch from the first write until `LAST_KEY`, with random pauses, and resume after compactions."""
    watch = store.watch(revision=FIRST_WRITE)
    last = FIRST_WRITE - 1
    while last not in seen or seen[last].events[0].key != LAST_KEY:
        try:
            async with asyncio.timeout(WAIT_TIMEOUT_S):
                batch = await watch.next()
        except Compacted as compacted:
            if compacted.revision <= last + 1:
                pytest.fail(f"received revision {last}, but must resume from {compacted.revision}")
            last = compacted.revision - 1
            watch = store.watch(revision=compacted.revision)
            continue
        assert batch.revision == last + 1, "a revision was skipped or repeated"
        last = batch.revision
        seen[last] = batch
        if rng.random() < 0.01:
            await asyncio.sleep(rng.random() * 0.1)
    watch.close()

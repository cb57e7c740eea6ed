"""The pauses of an idle client between attempts to reconnect."""

import asyncio

from replica.client.transport.idle_backoff import PAUSE_FIRST_S, PAUSE_MAX_S, IdleBackoff


async def test_pauses_are_drawn_from_a_range_that_doubles_up_to_the_limit():
    ranges = []

    class NoPause:
        def uniform(self, low, high):
            ranges.append((low, high))
            return 0

    backoff = IdleBackoff(NoPause())
    backoff.reset()
    for _ in range(10):
        assert await backoff.wait(asyncio.Event().wait)
    assert ranges[:2] == [(PAUSE_FIRST_S / 2, PAUSE_FIRST_S), (PAUSE_FIRST_S, 2 * PAUSE_FIRST_S)]
    assert ranges[-1] == (PAUSE_MAX_S / 2, PAUSE_MAX_S)

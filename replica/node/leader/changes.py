"""Answers clients that wait for the successor of a silent leader (`replica.client.transport.failover`)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Final

from replica.wire import typed as wire

HOLD_S: Final = 3.0
"""A query is answered after this long, even if no other leader is known."""


class LeaderChanges:
    """The leader as this replica last saw it. Waiting queries cost nothing until it changes."""

    def __init__(self) -> None:
        self.wait_until_gone: Callable[[int], Coroutine[Any, Any, None]] | None = None
        """See `replica.node.cluster.silent_members`. None without peers."""
        self._leader = (0, "")
        self._changed = asyncio.Event()

    def publish(self, leader: int, address: str) -> None:
        """Record the leader's id and client address; 0 if it is unknown."""
        self._leader = leader, address
        self._changed.set()
        self._changed = asyncio.Event()

    async def wait_for_failover(self, silent: wire.SilentReplica, suspect: int) -> bool:
        """Like `wait_for_successor`, but return True as soon as the member ``suspect``, unless that is 0, is gone."""
        if not suspect or self.wait_until_gone is None:
            await self.wait_for_successor(silent)
            return False
        gone = asyncio.create_task(self.wait_until_gone(suspect))
        elected = asyncio.create_task(self.wait_for_successor(silent))
        try:
            done, _ = await asyncio.wait([gone, elected], return_when=asyncio.FIRST_COMPLETED)
            return gone in done
        finally:
            gone.cancel()
            elected.cancel()

    async def wait_for_successor(self, silent: wire.SilentReplica) -> None:
        """Wait until a replica other than ``silent`` leads, for at most `HOLD_S`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(HOLD_S):
                while self._leader[0] in {0, silent.replica} or (
                    not silent.replica and self._leader[1] == silent.address
                ):
                    await self._changed.wait()

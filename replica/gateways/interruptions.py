"""Ends the waits of a gateway's calls once they are futile here, so that the calls can move to another member.

That is when the replica has a fault, or when it is cut off and has found a member that serves. A replica that is cut
off and has found none lets its calls wait, because it may be as close to a leader as any.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from replica.node.availability import Availability

from .errors import Interrupted


class Interruptions:
    """The waits of one gateway, apart from those in its read barrier and for watch events."""

    def __init__(self, availability: Availability) -> None:
        self._availability = availability
        self._scopes: dict[asyncio.Timeout, str] = {}
        """Each open scope, with the reason for which it was interrupted."""
        self.has_upstream: Callable[[], bool] = lambda: False

    @property
    def reason(self) -> str:
        """Why calls should not wait here; empty if they may."""
        problem = self._availability.watch_problem
        return problem if problem and (self._availability.fault or self.has_upstream()) else ""

    def check(self) -> None:
        """Raise `Interrupted` if a call should not begin to wait here."""
        if reason := self.reason:
            raise Interrupted(reason)

    @asynccontextmanager
    async def scope(self) -> AsyncIterator[None]:
        """Run a block that `interrupt` cancels, after which this raises `Interrupted`."""
        self.check()
        timeout = asyncio.timeout(None)
        self._scopes[timeout] = ""
        try:
            async with timeout:
                yield
        except TimeoutError:
            if timeout.expired():
                raise Interrupted(self._scopes[timeout]) from None
            raise
        finally:
            del self._scopes[timeout]

    def interrupt(self, reason: str) -> None:
        """Cancel the open scopes."""
        for timeout, earlier in self._scopes.items():
            if not earlier:
                self._scopes[timeout] = reason
                timeout.reschedule(0)

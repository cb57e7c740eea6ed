"""A replica's own client session, for logins and for the read barrier on the auth state.

It sends ordinary requests, so it works on every member and under every protocol with a total order.
"""

from __future__ import annotations

import asyncio
from typing import Final

from replica.client.errors import Unavailable
from replica.client.session.connection import Connection
from replica.kv import operations as kv
from replica.node.availability import Condition
from replica.node.clients.forwarding import Peers
from replica.node.engine import Engine
from replica.wire import typed as wire

from .member_port import MemberPort

CATCH_UP_TIMEOUT_S: Final = 1.5
"""For the leader's answer, and again for applying up to it. Clients try another replica after 3 s."""

WRITE_TIMEOUT_S: Final = 7.0

IDLE_S: Final = 2.0
"""An unused connection is closed within this time, because it counts as a client of the leader."""


class AuthClient:
    """Connects on demand. The coroutines raise `SynodError`."""

    def __init__(self, engine: Engine, peers: Peers) -> None:
        self._engine = engine
        self._peers = peers
        self._closed = False
        self._connection: Connection | None = None

    async def catch_up(self) -> None:
        """Wait until this replica has applied every auth change that was acknowledged before the call."""
        status = self._connect().submit_read(kv.GetAuthStatus(), CATCH_UP_TIMEOUT_S, wire.Consistency.LINEARIZABLE)
        await self._wait_applied(await status, CATCH_UP_TIMEOUT_S)

    async def apply(self, operation: kv.AnyOperation) -> None:
        """Submit an auth change, and wait until this replica has applied it."""
        await self._wait_applied(await self._connect().submit(operation, WRITE_TIMEOUT_S), WRITE_TIMEOUT_S)

    async def _wait_applied(self, status: kv.AuthStatus, timeout_s: float) -> None:
        engine = self._engine

        def applied() -> bool:
            return engine.access.state is not None and engine.access.state.changes >= status.changes

        if not applied():
            engine.loop.wake()  # a follower defers applying while nothing waits for it
            await engine.loop.until_timeout(applied, timeout_s)
        if not applied() and engine.loop.sync_stall_s() >= timeout_s / 2 and not engine.availability.fault:
            # The replica will soon either catch up or step down, and then its callers move instead of failing.
            await engine.loop.until_timeout(applied, WRITE_TIMEOUT_S - timeout_s)
        if not applied():
            raise Unavailable("timed out waiting for this replica to catch up with the leader")

    def _connect(self) -> Connection:
        engine = self._engine
        if not engine.running or self._closed or Condition.ISOLATED in engine.availability:
            raise Unavailable("this replica is not in contact with its cluster")
        if self._connection is None:
            self._connection = Connection(MemberPort(engine, self._peers), stall_s=CATCH_UP_TIMEOUT_S)
            engine.spawn(self._close_when_idle(self._connection))
        return self._connection

    async def _close_when_idle(self, connection: Connection) -> None:
        while self._connection is connection:
            await asyncio.sleep(IDLE_S)
            if connection.engine.idle:
                self._connection = None
                await asyncio.shield(connection.close(0.0))

    async def close(self) -> None:
        """Close the session."""
        self._closed = True
        if self._connection is not None:
            await self._connection.close(0.0)

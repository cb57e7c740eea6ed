"""Keeps all of a client's leases alive on one stream, which is opened again after any error."""

import asyncio
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from replica.rpc import RpcError
from tests.store_simulation.world.scheduler import SCHEDULER

TICK_S = 0.5


@dataclass
class Session:
    lease: int
    valid_until: float
    """Until then the lease cannot expire. Unlike in Go, this counts from a renewal's request, and allows for drift."""
    due_at: float = 0.0

    @property
    def valid(self):
        return SCHEDULER.now < self.valid_until


class Lessor:
    def __init__(self, client, fastest_rate):
        self._client, self._fastest_rate = client, fastest_rate
        self._sessions = {}
        self._task = None

    async def grant(self, ttl_s):
        sent_at = SCHEDULER.now
        granted = await self._client.call("Lease/LeaseGrant", TTL=ttl_s)
        return Session(granted.ID, sent_at + granted.TTL / self._fastest_rate)

    @contextmanager
    def keep_alive(self, session):
        self._task = self._task or asyncio.create_task(self._run())
        self._sessions[session.lease] = session
        try:
            yield session
        finally:
            del self._sessions[session.lease]

    async def _run(self):
        while True:
            with suppress(RpcError):
                stream, sent_at = await self._client.stream("Lease/LeaseKeepAlive"), []
                sender = asyncio.create_task(self._send(stream, sent_at))
                try:
                    async for reply in stream:
                        self._receive(reply, sent_at.pop(0))
                finally:
                    sender.cancel()
            await asyncio.sleep(TICK_S)

    async def _send(self, stream, sent_at):
        with suppress(RpcError, asyncio.InvalidStateError):
            while True:
                for session in [each for each in self._sessions.values() if each.due_at <= SCHEDULER.now]:
                    sent_at.append(SCHEDULER.now)
                    await stream.write({"ID": session.lease})
                await asyncio.sleep(TICK_S)

    def _receive(self, reply, sent_at):
        if (session := self._sessions.get(reply.ID)) and reply.TTL > 0:
            session.valid_until = sent_at + reply.TTL / self._fastest_rate
            session.due_at = SCHEDULER.now + reply.TTL / 3

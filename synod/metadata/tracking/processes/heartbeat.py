"""The heartbeat of a run: renews its lease, and *reclaims* the run with a new lease if the old one expires.

If the process kept trying to renew and the store did not answer, that is an *outage*, and the run is always reclaimed.
If the process itself was paused (SIGSTOP, a C call that holds the GIL), other clients may rightly have presumed it
dead, so it reclaims the run only with ``reclaim``.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from replica.client.errors import Closed, LeaseUnknown, SynodError, WrongCluster
from replica.system.platforms import now
from synod.metadata.backend import Backend
from synod.metadata.model.errors import RunLost
from synod.metadata.runs.lifecycle.records import Header
from synod.metadata.runs.lifecycle.states import lease_ended, reclaim_run

RENEWALS: Final = 3
"""Renewals within the lease's time to live."""

RETRY_S: Final = 0.2
REVOKE_TIMEOUT_S: Final = 2.0


class Heartbeat:
    """Keeps one run's lease. Its properties may be read from any thread."""

    def __init__(self, backend: Backend, ttl_s: float, *, reclaim: bool) -> None:
        self._backend = backend
        self._ttl_s = ttl_s
        self._reclaim = reclaim
        self._deadline = 0.0
        self._ever_attached = False
        self._header: Header | None = None
        self._moved = asyncio.Event()
        self.rejected: Backend | None = None
        """The last backend whose cluster was found to be replaced."""
        self.lease = 0
        self.attached = False
        """The run's liveness key was written under the lease."""
        self.outage = False
        """Renewals have been failing since before the lease could have ended."""

    @property
    def held(self) -> bool:
        """True if the lease is known to be valid."""
        return self.attached and now() < self._deadline

    @property
    def may_reclaim(self) -> bool:
        """True if this process may reclaim the run: with ``reclaim``, after an outage, or if it never had a lease."""
        return self._reclaim or self.outage or not self._ever_attached

    @property
    def fenced(self) -> bool:
        """True if the process was paused beyond the lease and may not reclaim the run."""
        return not self.may_reclaim and not self.held

    async def grant(self) -> int:
        """Get a new lease, for the transaction that creates, resumes or reclaims the run."""
        sent = now()
        lease = await self._backend.db.store.lease(self._ttl_s, keep_alive=False)
        lease.abandon()
        self.lease, self._deadline = lease.id, sent + lease.ttl_s
        return lease.id

    def attach(self) -> None:
        """Record that a transaction has put the run under the lease."""
        self.attached = self._ever_attached = True

    def move_to(self, backend: Backend, header: Header) -> None:
        """Continue in a restored store, where the run has to be reclaimed. Does nothing the second time."""
        if backend is not self._backend:
            self.outage = self.outage or self.held
            self._backend, self._header = backend, header if header.id else None
            self.lease, self.attached = 0, False
            self._moved.set()

    async def keep(self, header: Header) -> None:
        """Renew the lease until cancelled, or until the store object is closed. Raises `RunLost`."""
        interval_s = self._ttl_s / RENEWALS
        while True:
            if self.attached:
                self._moved.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout(self._deadline - self._ttl_s + interval_s - now()):
                        await self._moved.wait()
            sent, backend = now(), self._backend
            try:
                await self._renew(self._header or header, interval_s)
            except RunLost:
                self.attached = False
                raise
            except Closed:
                return
            except SynodError as error:
                if isinstance(error, WrongCluster):
                    self.rejected = backend
                # A renewal that far overran its timeout was interrupted by a pause, and says nothing about the store.
                if sent < self._deadline and now() - sent < interval_s + max(interval_s, 1.0):
                    self.outage = True
                await asyncio.sleep(min(RETRY_S, interval_s))

    async def _renew(self, header: Header, timeout_s: float) -> None:
        backend = self._backend
        if self.attached:
            sent = now()
            try:
                await backend.db.store.renew_lease(self.lease, timeout_s=timeout_s)
            except LeaseUnknown:
                self.attached = False
            else:
                self._deadline = sent + self._ttl_s
        if not self.attached:
            if not self.may_reclaim:
                raise lease_ended(header.id)
            await reclaim_run(backend, header, await self.grant())
            self.attach()
        if self.held:
            self.outage = False

    async def release(self) -> None:
        """Revoke the lease. If that fails, it expires."""
        lease, self.lease, self.attached = self.lease, 0, False
        if lease:
            with suppress(SynodError):
                await self._backend.db.store.revoke_lease(lease, timeout_s=REVOKE_TIMEOUT_S)

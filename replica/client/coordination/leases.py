"""Client-side leases with background renewal.

The client considers a lease held until one TTL after its last successful renewal was *sent*. The cluster starts
counting later, so it never expires a lease that the holder still considers valid, provided both clocks run at the same
rate. `check` reads the clock, so a holder that was stopped or suspended detects the loss even before its timers fire.
For safety that does not depend on clocks, use fencing tokens (`replica.client.coordination.locks`).

Once a lease has ended, another client may be granted its id. So renewals and the revocation name the grant that they
mean. Below feature level 8 the cluster ignores that, and a chosen id is revoked only at a renewal known to be ours.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, nullcontext, suppress
from math import inf, isfinite
from typing import Any, Final, Protocol, Self

from replica.client.arguments import SECONDS_MAX, as_bool, as_callable, as_int, as_optional_timeout, as_seconds
from replica.client.coordination.cleanup import Cleanup, WriteStore, confirm
from replica.client.errors import Closed, ConditionFailed, InvalidArgument, LeaseLost, LeaseUnknown, SynodError
from replica.client.options import Options
from replica.kv.operations import LEASE_TTL_MS_MAX, GrantLease, KeepAlive, LeaseGranted, RevokeLease
from replica.system.platforms import now

logger = logging.getLogger("replica.client")

RENEWALS: Final = 3
"""Renewals per TTL."""

RETRY_S: Final = 0.1
"""Delay before retrying a failed renewal."""

TIMER_RESOLUTION_S: Final = 0.001


class LeaseStore(WriteStore, Protocol):
    """The store members that leases need."""

    options: Options
    _closed: bool

    def _cleanup(self) -> Cleanup:
        """Return the pending removals of the running event loop. Raises `Closed`."""

    def _renew(
        self, renewal: KeepAlive, timeout_s: float | None, /, *, is_late: bool = False
    ) -> asyncio.Future[LeaseGranted]:
        """Send a renewal. ``is_late``: the previous one has not been answered in time."""


def keep_block_error(exc_info: tuple[object, ...]) -> AbstractContextManager[None]:
    """Return a context in which a failed release does not replace the exception that has ended a ``with`` block."""
    return suppress(SynodError) if any(exc_info) else nullcontext()


class AsyncLease:
    """A lease held by this process, created by `AsyncStore.lease`. As a context manager it is revoked on exit."""

    def __init__(
        self,
        store: LeaseStore,
        granted: LeaseGranted,
        sent: float,
        *,
        keep_alive: bool,
        on_lost: Callable[[LeaseLost], object] | None,
    ) -> None:
        self._store = store
        self.id = granted.lease
        """The lease id, for `put(..., lease=...)`."""
        self.ttl_s = granted.ttl_ms / 1000
        """Time to live without a renewal, in seconds."""
        self._expires_at = sent + self.ttl_s
        self._grant = self._renewal = granted.renewal
        self._on_lost = on_lost
        self._pid = os.getpid()
        self._lost: LeaseLost | None = None
        self._revoked = False
        self._is_renewed = keep_alive
        self._has_chosen_id = False
        """The caller chose the id, so another client may use it once this lease has expired."""
        self._queues: set[bytes] = set()
        """The prefixes of the locks and elections in which a contender shares this lease."""
        self._waiters: set[asyncio.Future[None]] = set()
        self._renewer = asyncio.get_running_loop().create_task(self._renew_loop(renew=keep_alive), name="synod-lease")

    @property
    def held(self) -> bool:
        """True if the lease is certainly still valid."""
        return self.problem() is None

    def problem(self) -> str | None:
        """Return why the lease may have ended, or None if it is certainly valid."""
        if self._pid != os.getpid():
            return f"lease {self.id} belongs to the process that it was granted to"
        if self._revoked:
            return f"lease {self.id} was revoked"
        if self._lost is not None:
            return self._lost.reason
        if now() >= self._expires_at:
            return f"lease {self.id} was not renewed within its {self.ttl_s:g} s"
        return None

    def check(self) -> None:
        """Raise `LeaseLost` unless the lease is certainly valid."""
        problem = self.problem()
        if problem is not None:
            raise LeaseLost(problem)

    async def wait_lost(self) -> LeaseLost:
        """Wait until the lease is lost or revoked, and return the reason. Safe to cancel."""
        while (problem := self.problem()) is None:
            future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._waiters.add(future)
            try:
                await asyncio.wait([future], timeout=self._expires_at - now())  # an abandoned lease wakes no waiter
            finally:
                self._waiters.discard(future)
        if self._pid == os.getpid():
            self._mark_lost(problem)  # so that the late reply to a renewal does not revive it
        return LeaseLost(problem)

    async def keep_alive(self, *, timeout_s: float | None = None) -> None:
        """Renew the lease now. Raises `LeaseLost` if it has ended."""
        await self._renew(as_optional_timeout(timeout_s))

    async def _renew(self, timeout_s: float | None, *, is_late: bool = False) -> None:
        self.check()
        sent = now()
        try:
            renewed = await self._store._renew(KeepAlive(self.id, self._grant), timeout_s, is_late=is_late)
        except LeaseUnknown as error:
            self._mark_lost(error.reason)
            raise LeaseLost(error.reason) from None
        if self._has_chosen_id:
            self.check()  # after the expiry, it may be a successor that was renewed
        self._renewal = max(self._renewal, renewed.renewal)
        self._expires_at = max(self._expires_at, sent + self.ttl_s)

    async def revoke(self, *, timeout_s: float | None = None) -> None:
        """End the lease and delete its keys. Succeeds if it has already ended; raises `LeaseLost` in a forked child.

        After a cancellation, `Unavailable` or `MaybeCommitted`, the revocation continues in the background.
        """
        timeout_s = as_optional_timeout(timeout_s)
        if self._pid != os.getpid():
            raise LeaseLost(f"lease {self.id} belongs to the process that it was granted to")
        await confirm(self._start_revocation(timeout_s), f"the revocation of lease {self.id}")

    def _start_revocation(self, timeout_s: float | None = None) -> asyncio.Task[None]:
        if timeout_s is None:
            timeout_s = self._store.options.timeout_s
        self._mark_revoked()
        cleanup = self._store._cleanup()
        return cleanup.start(self.id, self._revoke(cleanup, timeout_s))

    def _revocation(self) -> RevokeLease:
        """Return the operation that ends this lease, and spares a later one with the same id."""
        return RevokeLease(self.id, self._renewal if self._has_chosen_id else None, self._grant)

    async def _revoke(self, cleanup: Cleanup, timeout_s: float) -> None:
        while True:
            retry_for_s = self._expires_at - now() if self._has_chosen_id else SECONDS_MAX
            try:
                await cleanup.remove(self.id, self._revocation(), timeout_s, retry_for_s)
            except ConditionFailed as renewed:
                # The unknown renewal is of this lease if that cannot have expired yet. Else it is left to expire.
                if self._lost is None and now() < self._expires_at:
                    self._renewal = renewed.revision
                    continue
            return

    def _mark_revoked(self) -> None:
        self._stop()
        self._revoked = True
        self._wake()

    def abandon(self) -> None:
        """Stop renewing the lease, so that it expires."""
        self._is_renewed = False
        self._stop()

    async def _renew_loop(self, *, renew: bool) -> None:
        """Send a renewal in each interval. Earlier ones stay in flight: an answer is useful until the lease expires."""
        interval_s = self.ttl_s / RENEWALS
        due_at = self._expires_at - self.ttl_s + interval_s if renew else inf
        attempts: list[asyncio.Task[None]] = []
        try:
            while now() < self._expires_at:
                await asyncio.sleep(max(TIMER_RESOLUTION_S, min(due_at, self._expires_at) - now()))
                if due_at <= now() < self._expires_at:
                    due_at = now() + interval_s
                    attempts = [each for each in attempts if not each.done()]
                    attempt = self._attempt_renewal(due_at, is_late=bool(attempts))
                    attempts.append(asyncio.create_task(attempt, name="synod-renewal"))
            self._mark_lost(f"lease {self.id} was not renewed within its {self.ttl_s:g} s")
        finally:
            for each in attempts:
                if not each.get_loop().is_closed():
                    each.cancel()

    async def _attempt_renewal(self, retry_until: float, *, is_late: bool) -> None:
        while now() < retry_until:
            try:
                await self._renew(min(self.ttl_s, SECONDS_MAX), is_late=is_late)
            except LeaseLost as error:
                self._mark_lost(error.reason)
            except Closed:
                self._mark_lost(f"lease {self.id} is no longer renewed: the store was closed")
            except SynodError as error:
                logger.debug("lease %d was not renewed: %s", self.id, error)
                await asyncio.sleep(RETRY_S)
                continue
            return

    def _mark_lost(self, reason: str) -> None:
        if self._lost is not None or self._revoked:
            return
        self._lost = LeaseLost(reason)
        self._stop()
        self._wake()
        if self._on_lost is not None:
            try:
                self._on_lost(self._lost)
            except Exception:
                logger.exception("the on_lost callback of a lease failed")

    def _wake(self) -> None:
        for future in self._waiters:
            if not future.done():
                future.set_result(None)
        self._waiters.clear()

    def _stop(self) -> None:
        if self._renewer is not asyncio.current_task():
            self._renewer.cancel()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        self._warn_if_lost()
        with keep_block_error(exc_info):
            await self.revoke()

    def _warn_if_lost(self) -> None:
        """Warn at the end of a block unless the loss was intended, or the application has a callback for it."""
        is_unnoticed = self._is_renewed and not self._revoked and self._on_lost is None and self._pid == os.getpid()
        if is_unnoticed and not self.held:
            logger.warning("a lease was lost inside its block, and its keys with it: %s", self.problem())

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.id} of {self.ttl_s:g} s{'' if self.held else ', lost'}>"


class LeaseRequest:
    """Result of `AsyncStore.lease`: await it for a lease, or use ``async with`` to revoke the lease on exit."""

    def __init__(
        self,
        store: LeaseStore,
        ttl_s: float,
        lease: int,
        *,
        keep_alive: bool,
        on_lost: Callable[[LeaseLost], object] | None,
        timeout_s: float | None,
    ) -> None:
        self._store = store
        self._operation = GrantLease(ttl_to_ms(ttl_s), as_int(lease, "lease"))
        self._keep_alive = as_bool(keep_alive, "keep_alive")
        self._on_lost = None if on_lost is None else as_callable(on_lost, "on_lost")
        self._timeout_s = as_optional_timeout(timeout_s)
        self._lease: AsyncLease | None = None

    def __await__(self) -> Generator[Any, None, AsyncLease]:
        return self._grant().__await__()

    async def _grant(self) -> AsyncLease:
        sent = now()
        timeout_s = self._store.options.timeout_s if self._timeout_s is None else self._timeout_s
        granted = await self._store._cleanup().create(self._operation.lease, self._operation, _undo_grant, timeout_s)
        assert isinstance(granted, LeaseGranted)
        lease = AsyncLease(self._store, granted, sent, keep_alive=self._keep_alive, on_lost=self._on_lost)
        lease._has_chosen_id = bool(self._operation.lease)
        return lease

    async def __aenter__(self) -> AsyncLease:
        self._lease = await self._grant()
        return self._lease

    async def __aexit__(self, *exc_info: object) -> None:
        assert self._lease is not None
        await self._lease.__aexit__(*exc_info)


def _undo_grant(granted: LeaseGranted | None) -> RevokeLease | None:
    """Return the revocation of exactly this grant, which spares a later lease with the same id."""
    return None if granted is None else RevokeLease(granted.lease, granted.renewal)


def ttl_to_ms(ttl_s: float) -> int:
    """Convert a TTL to milliseconds. Raises `InvalidArgument`."""
    wanted_ms = as_seconds(ttl_s, "ttl_s") * 1000
    ttl_ms = round(wanted_ms) if isfinite(wanted_ms) else 0
    if not 1 <= ttl_ms <= LEASE_TTL_MS_MAX:
        raise InvalidArgument(
            f"a lease's TTL must be from 1 ms to {LEASE_TTL_MS_MAX // 1000} s, not {float(ttl_s):g} s"
        )
    return ttl_ms

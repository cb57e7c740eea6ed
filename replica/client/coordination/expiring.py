"""Keys that expire: a put with ``ttl_s`` attaches its key to a lease that no client renews.

The grant and the put are sent together, so the call takes one round. For that the client chooses the lease's ID, from
`EXPIRY_LEASES`. The lease is key-bound: the store ends it when its key is deleted or replaced.

Below feature level 7 the store does not. There the client revokes a lease with such an ID once a put with ``ttl_s``
replaces its key, so that a key that is refreshed all day holds one lease and not thousands.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final, Protocol

from msgspec.structs import replace

from replica.client.coordination.leases import LeaseStore, ttl_to_ms
from replica.client.errors import Indefinite, InvalidArgument, LeaseUnknown, NotCommitted, SynodError, Unavailable
from replica.client.options import Consistency
from replica.kv.operations import (
    GrantLease,
    KeyBoundLeaseGranted,
    LeaseDescribed,
    Put,
    Range,
    RevokeLease,
    Transacted,
    Transaction,
    Written,
)

EXPIRY_LEASES: Final = range(0x5454 << 48, 0x5455 << 48)


class ExpiryStore(LeaseStore, Protocol):
    """The store methods that an expiring put needs."""

    async def describe_lease(self, lease: int, /, *, consistency: Consistency) -> LeaseDescribed:
        """Return a lease's TTL and the number of its keys."""


def make_expiry_grant(ttl_s: float, lease: int) -> GrantLease:
    """Return the grant for a put with these arguments. Raises `InvalidArgument`."""
    if lease:
        raise InvalidArgument("a put takes a lease or ttl_s, not both")
    return GrantLease(ttl_to_ms(ttl_s), EXPIRY_LEASES.start + secrets.randbits(48), key_bound=True)


async def commit_expiring(
    store: ExpiryStore, transaction: Transaction, grants: Sequence[GrantLease], timeout_s: float | None
) -> Transacted:
    """Grant the leases of a transaction's puts, and then execute it. If it has no effect, revoke them."""
    replies = await asyncio.gather(
        *(store.execute(each, timeout_s=timeout_s) for each in grants), return_exceptions=True
    )
    is_unused = True
    try:
        for reply in replies:
            if isinstance(reply, Indefinite):
                raise Unavailable(f"the transaction was not sent, because a lease was not granted: {reply.reason}")
            if isinstance(reply, BaseException):
                raise reply
        is_unused = False
        result: Transacted = await store.execute(transaction, timeout_s=timeout_s)
        is_unused = not result.succeeded
    except NotCommitted:
        is_unused = True
        raise
    finally:
        for grant in grants if is_unused else ():
            _revoke_later(store, grant.lease)
    return result


def put_expiring(store: ExpiryStore, put: Put, ttl_s: float, timeout_s: float | None) -> asyncio.Future[Written]:
    """Queue ``put`` with a new lease of ``ttl_s``, and return a future for its result."""
    grant = make_expiry_grant(ttl_s, put.lease)
    put = replace(put, lease=grant.lease)
    # In a transaction, so that it is ordered among the writes, before the put.
    find_lease = Transaction((), (Range(put.key, put.key + b"\0", keys_only=True),))
    granted, found, written = (store.execute(each, timeout_s=timeout_s) for each in (grant, find_lease, put))
    replies = asyncio.gather(granted, found, written, return_exceptions=True)
    return asyncio.ensure_future(_finish(store, put, replies, timeout_s))


async def _finish(store: ExpiryStore, put: Put, replies: asyncio.Future[Any], timeout_s: float | None) -> Written:
    granted, found, written = await replies
    if isinstance(written, LeaseUnknown):
        if isinstance(granted, NotCommitted):
            raise granted
        # After a retry, the put may have been ordered before the grant.
        (written,) = await asyncio.gather(store.execute(put, timeout_s=timeout_s), return_exceptions=True)
    if isinstance(written, BaseException):
        if isinstance(written, NotCommitted) and not isinstance(granted, BaseException):
            _revoke_later(store, put.lease)
        raise written
    # A client that may not read the key leaves the old lease to expire.
    if not isinstance(granted, KeyBoundLeaseGranted) and not isinstance(found, BaseException):
        for replaced in found.results[0].items:
            if replaced.lease in EXPIRY_LEASES and replaced.mod_revision < written.revision:
                _revoke_later(store, replaced.lease)
    assert isinstance(written, Written)
    return written


def _revoke_later(store: ExpiryStore, lease: int) -> None:
    """Revoke a lease in the background, unless other keys were attached to it. If that fails, it expires."""

    async def revoke_if_empty() -> None:
        # Whatever the store's default: a lagging replica would still count the key that was just replaced.
        if not (await store.describe_lease(lease, consistency="linearizable")).count:
            await store.execute(RevokeLease(lease))

    with suppress(SynodError):
        store._cleanup().start(lease, revoke_if_empty())

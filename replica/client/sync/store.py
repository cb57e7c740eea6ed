"""The synchronous face: the same store, driven by an event loop in a thread of its own.

The thread starts with the first operation and belongs to the object. Any number of threads may share one object: what
they ask for at the same time travels together. It works where an event loop is already running, as in a notebook: the
caller's loop is not used, and no policy is set.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, TypeVar, Unpack

from replica.client.arguments import as_callable, as_optional_timeout, as_pairs
from replica.client.coordination.locks import ELECTIONS, LOCKS, TTL_S, queue_prefix
from replica.client.errors import Conflict, InvalidArgument, LeaseLost
from replica.client.options import Consistency, OptionFields, make_options
from replica.client.ranges import Text
from replica.client.store import AsyncStore
from replica.client.sync.locks import Election, Lease, Lock
from replica.client.sync.ranges import RangeIterator
from replica.client.sync.thread import Threaded, blocking
from replica.client.sync.transaction import SyncTransaction
from replica.client.sync.watch import Watch
from replica.client.transaction import ATTEMPTS, AsyncTransaction, backoff_delays
from replica.kv.operations import (
    Written,
)

R = TypeVar("R")


class Store(Threaded):
    """A client of one cluster for programs without an event loop. Made by `connect`; nothing is contacted before the
    first operation.

    May be shared by threads, survives a fork (the child begins anew, with a session of its own) and pickling (which
    keeps the URL and the options), and is closed when the interpreter exits. Methods are those of `AsyncStore`, and
    wait for their results.
    """

    # ------------------------------------------------------------------------------------------------------ writing

    put = blocking(AsyncStore.put)

    def put_many(
        self, items: Iterable[tuple[Text, Text]] | Mapping[Any, Text], *, timeout_s: float | None = None
    ) -> list[Written]:
        """Set many keys, each by itself but all on their way together: far quicker than one after the other.

        Waits for all of them. Raises the error of the first that failed; the others may have taken effect.
        If a key or a value cannot be one, nothing is sent.
        """
        given = as_pairs(items, "items")

        async def run(store: AsyncStore) -> list[Written]:
            checked = [(store.key(key), store.value(value)) for key, value in given]
            futures = [store.put(key, value, timeout_s=timeout_s) for key, value in checked]
            outcomes = await asyncio.gather(*futures, return_exceptions=True)
            for outcome in outcomes:
                if isinstance(outcome, BaseException):
                    raise outcome
            return [future.result() for future in futures]

        return self._call(run)

    delete = blocking(AsyncStore.delete)
    delete_range = blocking(AsyncStore.delete_range)
    add = blocking(AsyncStore.add)
    transaction = blocking(AsyncStore.transaction)
    compact = blocking(AsyncStore.compact)
    execute = blocking(AsyncStore.execute)

    # ------------------------------------------------------------------------------------------------------ reading

    get = blocking(AsyncStore.get)

    def range(
        self,
        prefix: Text | None = None,
        *,
        first: Text | None = None,
        last: Text | None = None,
        limit: int = 0,
        reverse: bool = False,
        keys_only: bool = False,
        revision: int = 0,
        changed_since: int = 0,
        consistency: Consistency | None = None,
        timeout_s: float | None = None,
    ) -> RangeIterator:
        """See `AsyncStore.range`: ``for item in store.range("a/")``."""
        pages = self._running().store.range(
            prefix,
            first=first,
            last=last,
            limit=limit,
            reverse=reverse,
            keys_only=keys_only,
            revision=revision,
            changed_since=changed_since,
            consistency=consistency,
            timeout_s=timeout_s,
        )
        return RangeIterator(self, pages)

    count = blocking(AsyncStore.count)
    read = blocking(AsyncStore.read)

    # ------------------------------------------------------------------------------------------------- transactions

    @contextmanager
    def txn(self, *, timeout_s: float | None = None) -> Iterator[SyncTransaction]:
        """A transaction that commits at the end of its block if nothing it read has changed since.

        ::

            with store.txn() as t:
                item = t.get("balance")
                t.put("balance", str(int(item.value) - 10))

        Raises:
            Conflict: from the end of the block; nothing was written. `retry` runs the block again.
        """
        txn = SyncTransaction(self, AsyncTransaction(self._running().store, as_optional_timeout(timeout_s)))
        try:
            yield txn
            if not txn.ended:
                txn.commit()
        finally:
            txn.abandon()

    def retry(self, work: Callable[[SyncTransaction], R], *, attempts: int = ATTEMPTS) -> R:
        """Run ``work`` in a transaction, again after each `Conflict`, up to ``attempts`` times; returns its result.

        ``work`` may run several times, so all its effects should go through the transaction. It runs in this thread.
        """
        as_callable(work, "work")
        for pause_s in backoff_delays(attempts, random.random):
            try:
                with self.txn() as txn:
                    result = work(txn)
            except Conflict:
                if pause_s is None:
                    raise
                time.sleep(pause_s)
            else:
                return result
        raise InvalidArgument("a transaction needs at least one attempt")

    # ------------------------------------------------------------------------------- watches, leases, locks, elections

    def watch(
        self,
        prefix: Text | None = None,
        *,
        key: Text | None = None,
        first: Text | None = None,
        last: Text | None = None,
        revision: int = 0,
        puts: bool = True,
        deletes: bool = True,
        previous: bool = False,
        progress: bool = False,
    ) -> Watch:
        """See `AsyncStore.watch`: ``for batch in store.watch("jobs/")``."""
        arguments: dict[str, Any] = {
            "prefix": prefix,
            "key": key,
            "first": first,
            "last": last,
            "revision": revision,
            "puts": puts,
            "deletes": deletes,
            "previous": previous,
            "progress": progress,
        }
        self._running().store.watch(**arguments)  # what makes no sense is refused where it is given
        return Watch(self, arguments)

    def lease(
        self,
        ttl_s: float = TTL_S,
        *,
        lease: int = 0,
        keep_alive: bool = True,
        on_lost: Callable[[LeaseLost], object] | None = None,
        timeout_s: float | None = None,
    ) -> Lease:
        """See `AsyncStore.lease`; as a block, it is revoked at the end. ``on_lost`` is called on the store's thread."""
        granted = self._call(
            lambda store: store.lease(ttl_s, lease=lease, keep_alive=keep_alive, on_lost=on_lost, timeout_s=timeout_s)
        )
        return Lease(self, granted)

    leases = blocking(AsyncStore.leases)
    describe_lease = blocking(AsyncStore.describe_lease)
    renew_lease = blocking(AsyncStore.renew_lease)
    revoke_lease = blocking(AsyncStore.revoke_lease)

    def lock(self, name: Text, *, ttl_s: float = TTL_S, lease: Lease | None = None) -> Lock:
        """See `AsyncStore.lock`: ``with store.lock("billing") as lock``."""
        queue_prefix(LOCKS, name)  # what makes no sense is refused where it is given
        return Lock(self, name, ttl_s, lease)

    def election(self, name: Text, *, ttl_s: float = TTL_S, lease: Lease | None = None) -> Election:
        """See `AsyncStore.election`."""
        queue_prefix(ELECTIONS, name)
        return Election(self, name, ttl_s, lease)

    # ---------------------------------------------------------------------------------------------- the cluster itself

    status = blocking(AsyncStore.status)


def connect(url: str, **options: Unpack[OptionFields]) -> Store:
    """A store object for programs without an event loop; see `Options` for the options.

    ``url`` is ``host:port,host:port,…`` (one endpoint is enough to find the others), or ``memory:`` and ``file:PATH``
    for one replica in this process. Nothing is contacted before the first operation.

    Raises:
        InvalidArgument: the URL or an option makes no sense.
    """
    return Store(url, make_options(options))

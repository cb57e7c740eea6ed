"""`Store`, the synchronous client API of the key-value store."""

from __future__ import annotations

import functools
import random
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Concatenate, ParamSpec, Self, TypeVar, Unpack

from replica.client.arguments import as_callable, as_optional_timeout, as_pairs
from replica.client.coordination.locks import ELECTIONS, LOCKS, TTL_S, queue_prefix
from replica.client.errors import Closed, Conflict, InvalidArgument, LeaseLost, with_outcomes
from replica.client.options import Consistency, OptionFields, Options, make_options
from replica.client.port import PortFactory, open_port
from replica.client.ranges import Text
from replica.client.store import AsyncStore, _rebuild
from replica.client.sync.auth import Auth
from replica.client.sync.callbacks import LossCallback
from replica.client.sync.locks import Election, Lease, Lock
from replica.client.sync.ranges import RangeIterator
from replica.client.sync.runner import StoreRunner
from replica.client.sync.transaction import SyncTransaction
from replica.client.sync.watch import Watch
from replica.client.transaction import ATTEMPTS, AsyncTransaction, backoff_delays
from replica.kv.operations import Written

P = ParamSpec("P")
R = TypeVar("R")


def blocking(method: Callable[Concatenate[AsyncStore, P], Awaitable[R]]) -> Callable[Concatenate[Store, P], R]:
    """Wrap a method of `AsyncStore` as a method of `Store` that waits for the result."""

    @functools.wraps(method)
    def call(self: Store, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return self._runner.call(lambda store: method(store, *args, **kwargs))

    call.__module__, call.__qualname__ = __name__, f"Store.{method.__name__}"  # for pickle
    return call


class Store:
    """Synchronous, thread-safe client of one cluster, created by `connect`. It connects on first use.

    The methods have the arguments and errors of `AsyncStore`, but block until the result is available.
    `KeyboardInterrupt` cancels a call; a write that has been sent may still take effect. Concurrent calls from several
    threads are batched. The client runs its own event loop on a background thread, so it also works where a loop is
    already running, as in a notebook.

    After a fork the child opens a new session. Pickling keeps the URL and the options. The store is closed by `close`,
    by leaving a ``with`` block, on garbage collection, or at interpreter exit, after all ``atexit`` handlers.
    """

    def __init__(self, url: str, options: Options, *, opener: PortFactory = open_port) -> None:
        self.url = url
        self.options = options
        self._opener = opener
        opener(url, options.port_options())  # validate the URL now
        self._runner = StoreRunner(url, options, opener)

    # ------------------------------------------------------------------------------------------------------ writing

    put = blocking(AsyncStore.put)

    def put_many(
        self, items: Iterable[tuple[Text, Text]] | Mapping[Any, Text], *, timeout_s: float | None = None
    ) -> list[Written]:
        pairs = as_pairs(items, "items")  # on the caller's thread, so that a generator may use the store
        try:
            return self._runner.call(lambda store: store._put_pairs(pairs, timeout_s))
        except Closed as error:
            if not (error.written or error.not_written or error.unknown):  # it was closed before the puts began
                with_outcomes(error, [], [key for key, _ in pairs], [])
            raise

    put_many.__doc__ = AsyncStore.put_many.__doc__

    delete = blocking(AsyncStore.delete)
    delete_range = blocking(AsyncStore.delete_range)
    add = blocking(AsyncStore.add)
    transaction = blocking(AsyncStore.transaction)
    compact = blocking(AsyncStore.compact)
    execute = blocking(AsyncStore.execute)
    set_quota = blocking(AsyncStore.set_quota)
    remove_quota = blocking(AsyncStore.remove_quota)

    # ------------------------------------------------------------------------------------------------------ reading

    get = blocking(AsyncStore.get)
    quotas = blocking(AsyncStore.quotas)
    usage = blocking(AsyncStore.usage)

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
        """Iterate in key order over the items with ``prefix``, or in ``[first, last)``, all at one revision.

        Pages are fetched on demand, so read errors are raised during the iteration.

        Args:
            limit: maximum number of items; 0 means no limit.
            keys_only: omit the values.
            revision: read at this revision; 0 means the latest.
            changed_since: return only items written after this revision. Deletions are not reported; use `watch`.
            timeout_s: deadline of each page.

        Examples:
            >>> _ = store.put_many({"jobs/1": "done", "jobs/2": "queued", "other": ""})
            >>> [(item.key, item.value) for item in store.range("jobs/")]
            [(b'jobs/1', b'done'), (b'jobs/2', b'queued')]
        """
        pages = self._runner.start().store.range(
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
    read_nearby = blocking(AsyncStore.read_nearby)

    # ------------------------------------------------------------------------------------------------- transactions

    @contextmanager
    def txn(self, *, timeout_s: float | None = None) -> Iterator[SyncTransaction]:
        """Return a context manager for an optimistic `SyncTransaction`, which commits when the block ends.

        Raises:
            Conflict: data that the transaction read has changed; nothing was written. See `retry`.

        Examples:
            >>> _ = store.put("balance", "50")
            >>> with store.txn() as t:
            ...     t.put("balance", str(int(t.get("balance").value) - 10))
            >>> store.get("balance").value
            b'40'
        """
        txn = SyncTransaction(self, AsyncTransaction(self._runner.start().store, as_optional_timeout(timeout_s)))
        try:
            yield txn
            if not txn.ended:
                txn.commit()
        finally:
            txn.abandon()

    def retry(self, work: Callable[[SyncTransaction], R], *, attempts: int = ATTEMPTS) -> R:
        """Run ``work`` in a transaction on the calling thread, retrying on `Conflict`. See `AsyncStore.retry`."""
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
        """Watch ``key``, the keys with ``prefix``, or those in ``[first, last)``; by default all keys.

        The watch yields one batch of events for each revision, exactly once and in order, also when replicas fail.
        Without ``revision``, it starts in this call, which waits at most `Options.stall_s` for a quorum. The cluster's
        errors, such as `Compacted`, are raised by the iteration.

        Args:
            revision: first revision to report.
            puts: report puts.
            deletes: report deletions.
            previous: include each key's previous item.
            progress: also yield occasional empty batches that report the current revision.

        Examples:
            >>> with store.watch("jobs/") as watch:
            ...     _ = store.put("jobs/1", "queued")
            ...     [(event.key, event.deleted) for event in watch.next().events]
            [(b'jobs/1', False)]
        """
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
        """Grant a lease, whose end deletes the keys that were put with it. A ``with`` block revokes it at its end.

        Args:
            ttl_s: the lease expires this many seconds after its last renewal.
            lease: the lease id; 0 lets the store choose.
            keep_alive: renew the lease in the background until it is revoked or the store is closed.
            on_lost: called when the lease has ended or may have, on a thread of its own. It may call the store.

        Raises:
            LeaseExists: the id is in use.

        Examples:
            >>> with store.lease(10) as lease:
            ...     _ = store.put("workers/7", "here", lease=lease.id)
            >>> print(store.get("workers/7"))
            None
        """
        callback = None if on_lost is None else LossCallback(on_lost, self._runner.start())
        granted = self._runner.call_or_undo(
            lambda store: store.lease(ttl_s, lease=lease, keep_alive=keep_alive, on_lost=callback, timeout_s=timeout_s),
            lambda granted: granted._start_revocation(),
        )
        return Lease(self, granted, callback)

    leases = blocking(AsyncStore.leases)
    describe_lease = blocking(AsyncStore.describe_lease)
    renew_lease = blocking(AsyncStore.renew_lease)
    revoke_lease = blocking(AsyncStore.revoke_lease)

    def lock(
        self,
        name: Text,
        *,
        ttl_s: float = TTL_S,
        lease: Lease | None = None,
        timeout_s: float | None = None,
        prefix: Text = "",
    ) -> Lock:
        """Return the distributed lock called ``name`` (no slashes). A ``with`` block acquires and releases it.

        Args:
            ttl_s: how long a dead holder blocks the others.
            lease: use this lease instead of granting one.
            timeout_s: how long to wait for the lock before `NotAcquired` is raised; by default indefinitely.
            prefix: keep the lock's keys under ``PREFIXlocks/NAME/``. All contenders must use the same one.

        Examples:
            >>> with store.lock("billing", timeout_s=60) as lock:
            ...     lock.transaction([synod.Put("balance", "7")]).succeeded  # takes effect only while the lock is held
            True
        """
        queue_prefix(LOCKS, name, prefix)  # validate the arguments now
        return Lock(self, name, ttl_s, lease, prefix=prefix, timeout_s=timeout_s)

    def election(self, name: Text, *, ttl_s: float = TTL_S, lease: Lease | None = None, prefix: Text = "") -> Election:
        """Return the leader election called ``name``, without campaigning. It takes the arguments of `lock`.

        Examples:
            >>> election = store.election("scheduler")
            >>> token = election.campaign("node-a:8080")  # waits until this candidate leads
            >>> election.leader().value
            b'node-a:8080'
            >>> election.resign()
        """
        queue_prefix(ELECTIONS, name, prefix)
        return Election(self, name, ttl_s, lease, prefix=prefix)

    # --------------------------------------------------------------------------------------------- status and lifecycle

    status = blocking(AsyncStore.status)

    @property
    def cluster(self) -> str:
        """The identity of the cluster; empty before the first operation. A restored cluster has a new one."""

        async def read(store: AsyncStore) -> str:
            return store.cluster

        return self.call(read)

    @property
    def read_modes(self) -> tuple[str, ...]:
        """The methods for linearizable reads that the cluster's protocol offers, each a valid ``consistency``."""

        async def read(store: AsyncStore) -> tuple[str, ...]:
            return store.read_modes

        return self.call(read)

    @property
    def auth(self) -> Auth:
        """Users, roles and tokens, and this client's own identity."""
        return Auth(self.call)

    def call(self, start: Callable[[AsyncStore], Awaitable[R]]) -> R:
        """Run ``start`` with the underlying `AsyncStore` on the background thread, and return its result.

        Use this to give code written for `AsyncStore` a synchronous API.
        """
        return self._runner.call(start)

    def close(self) -> None:
        """Close the store as `AsyncStore.close` does, and stop the background thread."""
        self._runner.close()

    def begin_anew(self) -> None:
        """Drop the session and thread without closing them, as happens automatically in a forked child."""
        self._runner.reset_after_fork()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exc_info: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.url!r}{' closed' if self._runner.closed else ''}>"

    def __reduce__(self) -> tuple[Any, ...]:
        return _rebuild, (type(self), self.url, self.options, self._opener)


def connect(url: str, **options: Unpack[OptionFields]) -> Store:
    """Return a synchronous client. It connects on first use.

    Args:
        url: ``host:port,host:port,…`` (one endpoint is enough to discover the rest), ``@FILE`` with such a list, or
            ``memory:`` or ``file:PATH`` for an embedded replica.
        **options: fields of `Options`.

    Raises:
        InvalidArgument: the URL or an option is invalid.
    """
    return Store(url, make_options(options))

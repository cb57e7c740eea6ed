"""`AsyncStore`, the asyncio client API of the key-value store."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from math import inf
from threading import get_ident
from typing import TYPE_CHECKING, Any, Self, TypeVar, Unpack

from replica.client import quotas as quota_calls
from replica.client import transaction as transactions
from replica.client.arguments import (
    as_bool,
    as_callable,
    as_int,
    as_optional_int,
    as_optional_timeout,
    as_pairs,
    as_timeout,
    make_transaction,
)
from replica.client.auth import AsyncAuth
from replica.client.coordination.cleanup import TRANSIENT, Cleanup
from replica.client.coordination.expiring import put_expiring
from replica.client.coordination.leases import AsyncLease, LeaseRequest
from replica.client.coordination.locks import ELECTIONS, LOCKS, TTL_S, AsyncElection, AsyncLock, queue_prefix
from replica.client.errors import Closed, InvalidArgument, LeaseLost, SynodError, TooLarge, with_outcomes
from replica.client.forking import GUARD
from replica.client.options import Consistency, OptionFields, Options, make_options, wire_consistency
from replica.client.port import Port, PortFactory, open_port
from replica.client.quotas import PrefixUsage
from replica.client.ranges import FEW_KEYS, AsyncRange, Paginator, Text, as_bytes, interval
from replica.client.session.bulk import BulkWrite, EncodedPut, in_bulk
from replica.client.session.connection import Connection, TrackedWrite, Waiter
from replica.client.session.frames import SlidingDeadline
from replica.client.session.reads import LOCAL, MONOTONIC
from replica.client.session.routing import ReadRouter
from replica.client.status import ReplicaStatus, collect_status
from replica.client.text_operations import encode_text
from replica.client.transaction import ATTEMPTS, AsyncTransaction
from replica.client.transport.discovery import ClusterView
from replica.client.watches.connection import WatchConnection
from replica.client.watches.engine import WatchOptions
from replica.client.watches.watch import AsyncWatch
from replica.kv.operations import (
    KEY_BYTES_MAX,
    READ_ONLY,
    REVISION_MAX,
    VALUE_BYTES_MAX,
    Add,
    Added,
    AnyResult,
    Compact,
    Compacted,
    Condition,
    Delete,
    Deleted,
    DeleteRange,
    DescribeAuth,
    DescribeAuthDetails,
    DescribeLease,
    DescribePeople,
    Get,
    Got,
    GrantLease,
    KeepAlive,
    KeyValue,
    LeaseDescribed,
    LeaseGranted,
    LeaseRevoked,
    LeasesListed,
    ListFileTokens,
    ListLeases,
    ListQuotas,
    MeasureUsage,
    Put,
    Quota,
    Range,
    Ranged,
    ReadOperation,
    ReasonCode,
    RevokeLease,
    Simple,
    Transacted,
    WhoAmI,
    Written,
)

if TYPE_CHECKING:
    from replica.client.transport.admin import AdminCaller

R = TypeVar("R")
Future = asyncio.Future


class AsyncStore:
    """Asyncio client of one cluster, created by `connect_async`. It connects on first use and serves one event loop.

    Any number of tasks may use it concurrently; operations issued while a frame is in flight are batched into the next.
    Writes such as `put` are queued when called and return a future, which `asyncio.gather` and `wait_for` accept
    without `create_task`. Each write takes effect at most once, even across retries.

    Keys (1 to 4,096 bytes) and values (up to 2 MiB) are bytes; strings are encoded as UTF-8. The arguments
    ``timeout_s`` and ``consistency`` override the defaults in `Options`. The examples show the blocking `Store`, whose
    methods have the same arguments; here they are awaited.

    **Errors.** Besides the errors listed for it, any operation may raise `InvalidArgument`, `Unavailable`,
    `Overloaded`, `Unsupported`, `WrongCluster`, `Unauthenticated`, `PermissionDenied` or `Closed`, all of them
    `NotCommitted`. A write may also raise `StorageFull`, `QuotaExceeded`, or `Indefinite` if its outcome is unknown.

    **Cancellation.** Cancelling drops an operation that has not been sent. A write that has been sent may still take
    effect.

    After a fork, or on a new event loop, the store opens a new session. Pickling keeps the URL and the options.
    """

    def __init__(self, url: str, options: Options, *, opener: PortFactory = open_port) -> None:
        self.url = url
        self.options = options
        self._opener = opener
        self._timeout_s = options.timeout_s
        self._consistency = wire_consistency(options.consistency)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._port: Port | None = None
        self._view = ClusterView()
        self._first_local_revision = 1
        """Reads of earlier revisions are linearizable, so that the store sees its own compactions."""
        self._main: Connection | None = None
        self._stale: Connection | None = None
        self._renewals: Connection | None = None
        self._are_renewals_delayed = False
        """A renewal has failed, and the first connection has been busy at each renewal since."""
        self._router: ReadRouter | None = None
        self._watches: WatchConnection | None = None
        self._queue_watches: WatchConnection | None = None
        self._removals: Cleanup | None = None
        self._submit: Callable[..., Future[Any]] = self._not_bound
        self._waiter_class: type = Future
        """The waiter class that was validated last."""
        self._closed = False
        self._successor: AsyncStore | None = None
        self._random = random.Random()
        opener(url, options.port_options())  # validate the URL now
        GUARD.register(self.begin_anew)

    # ------------------------------------------------------------------------------------------------------ writing

    def put(
        self,
        key: Text,
        value: Text,
        *,
        if_revision: int | None = None,
        lease: int = 0,
        ttl_s: float | None = None,
        previous: bool = False,
        timeout_s: float | None = None,
    ) -> Future[Written]:
        """Set ``key`` to ``value``. The result has the revision of the write.

        Args:
            if_revision: write only if this is the key's modification revision; 0 means that the key must not exist.
            lease: id of a lease whose end deletes the key.
            ttl_s: delete the key after this many seconds, through a lease of its own. A later put replaces the TTL.
            previous: include the previous item in the result.

        Raises:
            ConditionFailed: ``if_revision`` did not match.
            LeaseUnknown: the lease does not exist.

        Examples:
            >>> written = store.put("owner", "ada", if_revision=0)  # only if the key does not exist
            >>> store.put("owner", "alan", if_revision=written.revision, previous=True).previous.value
            b'ada'
        """
        if key.__class__ is not bytes:
            key = as_bytes(key)
        if value.__class__ is not bytes:
            value = as_bytes(value)
        if not 0 < len(key) <= KEY_BYTES_MAX:
            raise _bad_key(key)
        if len(value) > VALUE_BYTES_MAX:
            raise _bad_value(value)
        operation: Any
        if if_revision is None and not lease and not previous and ttl_s is None:
            # Encodes as Put(key, value) without defaults. Saves 6 % of a put's CPU time end to end, with 512 in flight.
            operation = (1, key, value)
        else:
            operation = Put(
                key,
                value,
                as_int(lease, "lease"),
                as_optional_int(if_revision, "if_revision"),
                as_bool(previous, "previous"),
            )
            if ttl_s is not None:
                return put_expiring(self, operation, ttl_s, timeout_s)
        if asyncio.get_running_loop() is not self._loop:
            self._bind()
        return self._submit(operation, self._timeout_s if timeout_s is None else as_timeout(timeout_s))

    async def put_many(
        self, items: Iterable[tuple[Text, Text]] | Mapping[Any, Text], *, timeout_s: float | None = None
    ) -> list[Written]:
        """Set any number of keys with independent puts, and return their results in order. Much faster than a loop.

        The puts are sent as fast as the link and the cluster allow, and leases are renewed meanwhile. If a key or value
        is invalid, nothing is sent. The call is not atomic, and the refusal of one item does not stop the others.

        Args:
            timeout_s: deadline of the whole call. Without it, the call lasts until no item has made progress for
                `Options.timeout_s`.

        Raises:
            SynodError: that of the first item that failed. Whatever its class, other items may have been written: its
                ``written``, ``not_written`` and ``unknown`` list the keys. Nothing more is sent after it.

        Examples:
            >>> len(store.put_many({f"rows/{number}": "new" for number in range(100)}))
            100
        """
        return await self._put_pairs(as_pairs(items, "items"), timeout_s)

    async def _put_pairs(self, pairs: list[tuple[Text, Text]], timeout_s: float | None) -> list[Written]:
        loop = asyncio.get_running_loop()
        began, keys = loop.time(), [key for key, _ in pairs]
        puts: list[EncodedPut] = []
        try:
            timeout_s = as_optional_timeout(timeout_s)
            for start in range(0, len(pairs), _CHECKED_AT_ONCE):
                if start:
                    await asyncio.sleep(0)  # renewals go on
                puts += [
                    (1, self.key(key), self.value(value)) for key, value in pairs[start : start + _CHECKED_AT_ONCE]
                ]
            connection = self._connection()
        except SynodError as error:
            with_outcomes(error, [], keys, [])
            raise
        deadline = SlidingDeadline.starting(loop.time(), self._timeout_s) if timeout_s is None else began + timeout_s
        return await BulkWrite(connection, puts, keys, deadline).run()

    def delete(
        self, key: Text, *, if_revision: int | None = None, previous: bool = False, timeout_s: float | None = None
    ) -> Future[Deleted]:
        """Delete ``key``. The result's ``count`` is 0 if it did not exist.

        Args:
            if_revision: delete only if this is the key's modification revision.
            previous: include the deleted item in the result.

        Raises:
            ConditionFailed: ``if_revision`` did not match.

        Examples:
            >>> _ = store.put("message", "hello")
            >>> store.delete("message").count, store.delete("message").count
            (1, 0)
        """
        operation = Delete(self.key(key), as_optional_int(if_revision, "if_revision"), as_bool(previous, "previous"))
        return self.execute(operation, timeout_s=timeout_s)

    def delete_range(
        self,
        prefix: Text | None = None,
        *,
        first: Text | None = None,
        last: Text | None = None,
        previous: bool = False,
        timeout_s: float | None = None,
    ) -> Future[Deleted]:
        """Atomically delete all keys with ``prefix``, or in ``[first, last)``. The result has their ``count``."""
        if prefix is None and first is None and last is None:
            raise InvalidArgument("delete_range needs a prefix or a bound; to delete everything, pass prefix=''")
        operation = DeleteRange(*interval(prefix, first, last), as_bool(previous, "previous"))
        return self.execute(operation, timeout_s=timeout_s)

    def add(self, key: Text, delta: int, *, timeout_s: float | None = None) -> Future[Added]:
        """Atomically add ``delta`` to the decimal integer at ``key`` (0 if absent). The result's ``value`` is the sum.

        Raises:
            NotANumber: the value is not a decimal integer, or the sum is beyond 64 bits.

        Examples:
            >>> store.add("visits", 2).value, store.add("visits", -1).value
            (2, 1)
        """
        return self.execute(Add(self.key(key), as_int(delta, "delta", least=-REVISION_MAX)), timeout_s=timeout_s)

    def transaction(
        self,
        conditions: Sequence[Condition],
        then: Sequence[Simple],
        otherwise: Sequence[Simple] = (),
        *,
        timeout_s: float | None = None,
    ) -> Future[Transacted]:
        """Atomically run ``then`` if all ``conditions`` hold, else ``otherwise``. `txn` is the higher-level API.

        The result has ``succeeded`` and one entry in ``results`` per operation. A false condition is not an error.

        Examples:
            >>> is_free = synod.Compare("seat/7", "exists", "=", 0)
            >>> [store.transaction([is_free], [synod.Put("seat/7", name)]).succeeded for name in ("ada", "alan")]
            [True, False]
        """
        return self.execute(make_transaction(conditions, then, otherwise), timeout_s=timeout_s)

    def compact(self, revision: int, *, timeout_s: float | None = None) -> Future[Compacted]:
        """Discard the history that was superseded at or before ``revision``."""
        future = self.execute(Compact(as_int(revision, "revision")), timeout_s=timeout_s)
        future.add_done_callback(self._record_compaction)
        return future

    def _record_compaction(self, future: Future[Compacted]) -> None:
        if not future.cancelled() and future.exception() is None:
            self._first_local_revision = max(self._first_local_revision, future.result().compacted)

    def execute(self, operation: Any, *, timeout_s: float | None = None) -> Future[Any]:
        """Send any write operation, such as `Put`, and return a future for its result."""
        if asyncio.get_running_loop() is not self._loop:
            self._bind()
        sliding = timeout_s is None and in_bulk.get()
        timeout_s = self._timeout_s if timeout_s is None else as_timeout(timeout_s)
        if operation.__class__ is TrackedWrite:
            tracked: TrackedWrite = operation
            self._submit(tracked.operation, timeout_s, tracked)
            return tracked.reply
        if isinstance(operation, _LEASE_OPERATIONS):
            future = asyncio.get_running_loop().create_future()
            self._connection().submit_lease(operation, timeout_s, future)
            return future
        operation = encode_text(operation)
        if sliding:
            return self._connection().submit_sliding(operation, timeout_s)
        return self._submit(operation, timeout_s)

    # ------------------------------------------------------------------------------------------------------ reading

    async def get(
        self,
        key: Text,
        *,
        revision: int = 0,
        consistency: Consistency | None = None,
        timeout_s: float | None = None,
    ) -> KeyValue | None:
        """Return the item at ``key``, or None if it does not exist. A nonzero ``revision`` reads the past.

        Raises:
            Compacted: ``revision`` has been compacted.
            FutureRevision: ``revision`` does not exist yet.

        Examples:
            >>> _ = store.put("message", "hello")
            >>> store.get("message").value, store.get("missing")
            (b'hello', None)
        """
        operation: Any
        if key.__class__ is bytes and 0 < len(key) <= KEY_BYTES_MAX and revision.__class__ is int and not revision:
            operation = (2, key)  # as in `put`: the encoding of Get(key)
        else:
            operation = Get(self.key(key), as_int(revision, "revision"))
        got = await self.read(operation, consistency=consistency, timeout_s=timeout_s)
        assert isinstance(got, Got)
        return got.item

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
    ) -> AsyncRange:
        """Iterate in key order over the items with ``prefix``, or in ``[first, last)``, all at one revision.

        Pages are fetched on demand, so read errors (as for `get`) are raised during iteration.

        Args:
            limit: maximum number of items; 0 means no limit.
            reverse: iterate in descending order.
            keys_only: omit the values.
            revision: read at this revision; 0 means the latest.
            changed_since: return only items written after this revision. Deletions are not reported; use `watch`.
            timeout_s: deadline of each page.
        """
        start, end = interval(prefix, first, last)
        pages = Paginator(
            Range(
                start,
                end,
                min(as_int(limit, "limit", most=inf), REVISION_MAX),
                as_bool(reverse, "reverse"),
                as_bool(keys_only, "keys_only"),
                revision=as_int(revision, "revision"),
                changed_since=as_int(changed_since, "changed_since"),
            )
        )

        async def fetch(operation: Range) -> Ranged:
            page = await self.read(operation, consistency=consistency, timeout_s=timeout_s)
            assert isinstance(page, Ranged)
            return page

        return AsyncRange(pages, fetch)

    async def count(
        self,
        prefix: Text | None = None,
        *,
        first: Text | None = None,
        last: Text | None = None,
        revision: int = 0,
        consistency: Consistency | None = None,
        timeout_s: float | None = None,
    ) -> int:
        """Return the number of keys with ``prefix``, or in ``[first, last)``. Errors as for `get`.

        Under a protocol with per-key ordering, more than 16,384 keys are counted page by page, not atomically.
        """
        operation = Range(*interval(prefix, first, last), count_only=True, revision=as_int(revision, "revision"))
        try:
            ranged = await self.read(operation, consistency=consistency, timeout_s=timeout_s)
        except InvalidArgument as error:
            if error.reason_code != ReasonCode.RANGE_TOO_WIDE:
                raise
            keys = self.range(
                prefix, first=first, last=last, keys_only=True, consistency=consistency, timeout_s=timeout_s
            )
            total = 0
            while page := await keys.page():
                total += len(page)
            return total
        assert isinstance(ranged, Ranged)
        return ranged.count

    def read(
        self, operation: ReadOperation, *, consistency: Consistency | None = None, timeout_s: float | None = None
    ) -> Future[AnyResult]:
        """Send any read-only operation, such as `Get`, and return a future for its result.

        A read at a nonzero revision needs no quorum. Its result's ``revision`` is that of the replica that answered:
        at least the requested one, but not necessarily the cluster's latest.
        """
        if (loop := asyncio.get_running_loop()) is not self._loop:
            self._bind()
        level = self._consistency if consistency is None else wire_consistency(consistency)
        future: Future[AnyResult] = loop.create_future()
        self._submit_read(future, operation, self._timeout_s if timeout_s is None else as_timeout(timeout_s), level)
        return future

    def read_nearby(self, operation: Get | Range, *, timeout_s: float | None = None) -> Future[AnyResult]:
        """Read the nearest replica's state without a quorum round, and return a future for the result.

        The result may be stale, but is not older than any revision that this store has seen, its own writes included.
        Under protocols without a total order, the read is linearizable.
        """
        if not isinstance(operation, Get | Range):
            raise InvalidArgument(f"read_nearby takes a Get or a Range, not {type(operation).__name__}")
        if (loop := asyncio.get_running_loop()) is not self._loop:
            self._bind()
        future: Future[AnyResult] = loop.create_future()
        self._submit_read(future, operation, self._timeout_s if timeout_s is None else as_timeout(timeout_s), _NEARBY)
        return future

    def _submit_read(self, waiter: Waiter, operation: Any, timeout_s: float, level: int) -> None:
        if operation.__class__ is not tuple:
            operation = encode_text(operation)
        main, router, alone = self._main, self._router, _is_large(operation)
        assert main is not None
        assert router is not None
        if level == _STALE:
            self._stale_reader().submit_read_for(waiter, operation, timeout_s, level, alone=alone)
            return
        revision = getattr(operation, "revision", 0)
        if revision.__class__ is int and revision >= self._first_local_revision:
            level |= LOCAL
        if router.active:
            router.submit(waiter, operation, timeout_s, level, alone=alone)
        else:
            main.submit_read_for(waiter, operation, timeout_s, level, alone=alone)

    # ---------------------------------------------------------------------------------------------- without futures

    def submit(self, operation: Any, waiter: Waiter, *, timeout_s: float | None = None) -> None:
        """Send any operation like `read` or `execute`, but notify ``waiter`` instead of returning a future.

        With hundreds of operations in flight, this saves a future and a task wake-up for each. The waiter is notified
        once, on the event loop and never during this call, and may submit more operations. If this call raises, nothing
        was sent and the waiter is not notified.
        """
        connection = self._main
        # get_running_loop makes a system call; a waiter being notified is already on the connection's loop.
        if (
            connection is None or connection.notifying_thread != get_ident()
        ) and asyncio.get_running_loop() is not self._loop:
            self._bind()
        timeout_s = self._timeout_s if timeout_s is None else as_timeout(timeout_s)
        if waiter.__class__ is not self._waiter_class:
            for name in ("done", "set_result", "set_exception"):
                as_callable(getattr(waiter, name, None), f"waiter.{name}")
            self._waiter_class = waiter.__class__
        if operation.__class__ is Put:
            if operation.key.__class__ is not bytes or operation.value.__class__ is not bytes:
                operation = encode_text(operation)
            lease = operation.lease
            if lease.__class__ is int and not lease and operation.if_revision is None and operation.previous is False:
                operation = (1, operation.key, operation.value)  # as in `put`
        elif isinstance(operation, READ_ONLY):
            self._submit_read(waiter, operation, timeout_s, self._consistency)
            return
        elif isinstance(operation, _LEASE_OPERATIONS):
            self._connection().submit_lease(operation, timeout_s, waiter)
            return
        else:
            operation = encode_text(operation)
        self._submit(operation, timeout_s, waiter)

    # ------------------------------------------------------------------------------------------------- transactions

    def txn(self, *, timeout_s: float | None = None) -> Any:
        """Return a context manager for an optimistic `AsyncTransaction`, which commits when the block ends.

            async with store.txn() as t:
                item = await t.get("balance")
                t.put("balance", str(int(item.value) - 10))

        Nothing is written if the block raises or is cancelled before the commit. ``timeout_s`` applies to each request.

        Raises:
            Conflict: data that the transaction read has changed; nothing was written. See `retry`.
        """
        return transactions.transaction(self, as_optional_timeout(timeout_s))

    async def retry(self, work: Callable[[AsyncTransaction], Awaitable[R]], *, attempts: int = ATTEMPTS) -> R:
        """Run ``work`` in a transaction and return its result, retrying with backoff after each `Conflict`.

        ``work`` may run several times, so it should have no effects outside the transaction.

        Raises:
            Conflict: all ``attempts`` conflicted.
        """
        return await transactions.retry(self, work, attempts, self._random.random)

    # ------------------------------------------------------------------------------------------------------ watching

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
    ) -> AsyncWatch:
        """Watch ``key``, the keys with ``prefix``, or those in ``[first, last)``; by default all keys.

            async with store.watch("jobs/") as watch:
                async for batch in watch:
                    for event in batch.events:
                        print(batch.revision, event.key, event.value, event.deleted)

        The watch yields one batch per revision, exactly once and in order, across replica and connection failures.

        It starts when it is entered or first awaited. Without ``revision``, it reports every write that begins after
        that, and none that was acknowledged before. If no quorum answers within `Options.stall_s`, it starts where its
        replica is, but after every revision that this store has seen.

        Args:
            revision: first revision to report; 0 means the next one.
            puts: report puts.
            deletes: report deletions.
            previous: include each key's previous item.
            progress: also yield occasional empty batches that report the current revision.

        Raises:
            Compacted: during iteration, if the next revision has been compacted. Its ``revision`` is the oldest left.
            Unsupported: during iteration, if the protocol has no total order of changes.
        """
        if key is not None:
            if prefix is not None or first is not None or last is not None:
                raise InvalidArgument("a watch takes a key or a range, not both")
            start = self.key(key)
            end = start + b"\x00"
        else:
            start, end = interval(prefix, first, last)
        puts, deletes = as_bool(puts, "puts"), as_bool(deletes, "deletes")
        if not (puts or deletes):
            raise InvalidArgument("a watch without puts and without deletions would report nothing")
        options = WatchOptions(start, end, puts, deletes, as_bool(previous, "previous"), as_bool(progress, "progress"))
        return AsyncWatch(self, options, as_int(revision, "revision"))

    # ---------------------------------------------------------------------------------- leases, locks and elections

    def lease(
        self,
        ttl_s: float = TTL_S,
        *,
        lease: int = 0,
        keep_alive: bool = True,
        on_lost: Callable[[LeaseLost], object] | None = None,
        timeout_s: float | None = None,
    ) -> LeaseRequest:
        """Grant an `AsyncLease`. Await the result, or use ``async with`` to revoke the lease when the block ends.

            async with store.lease(10) as lease:
                await store.put("workers/7", "here", lease=lease.id)

        Args:
            ttl_s: the lease expires, deleting its keys, this many seconds after its last renewal.
            lease: the lease id; 0 lets the store choose.
            keep_alive: renew the lease in the background until it is revoked or the store is closed.
            on_lost: called on the event loop when the lease has ended or may have.

        Raises:
            LeaseExists: the id is in use.
            Overloaded: there are too many leases.
        """
        return LeaseRequest(self, ttl_s, lease, keep_alive=keep_alive, on_lost=on_lost, timeout_s=timeout_s)

    async def leases(self, *, consistency: Consistency | None = None) -> list[LeaseDescribed]:
        """Return all leases, ordered by id."""
        found: list[LeaseDescribed] = []
        while True:
            listed = await self.read(ListLeases(found[-1].lease if found else 0), consistency=consistency)
            assert isinstance(listed, LeasesListed)
            found += listed.leases
            if not listed.more:
                return found

    async def describe_lease(
        self, lease: int, *, names: bool = False, consistency: Consistency | None = None
    ) -> LeaseDescribed:
        """Return a lease's TTL, its approximate remaining time and, with ``names``, its keys. Raises `LeaseUnknown`."""
        described = await self.read(
            DescribeLease(as_int(lease, "lease"), as_bool(names, "names")), consistency=consistency
        )
        assert isinstance(described, LeaseDescribed)
        return described

    def renew_lease(self, lease: int, *, timeout_s: float | None = None) -> Future[LeaseGranted]:
        """Reset the TTL of the lease with this id. Raises `LeaseUnknown`.

        The response may wait behind the results of this store's reads. If a renewal times out there, the next ones
        take a second connection. So keep ``timeout_s`` to a third of the TTL and try again.
        """
        return self._renew(KeepAlive(as_int(lease, "lease")), timeout_s)

    def _renew(self, renewal: KeepAlive, timeout_s: float | None, /, *, is_late: bool = False) -> Future[LeaseGranted]:
        self._are_renewals_delayed |= is_late
        if (connection := self._connection_for_renewals()) is None:
            renewed = self.execute(renewal, timeout_s=timeout_s)
        else:
            renewed = connection.submit(renewal, self._timeout_s if timeout_s is None else as_timeout(timeout_s))
        renewed.add_done_callback(self._note_renewal)
        return renewed

    def _note_renewal(self, renewed: Future[LeaseGranted]) -> None:
        if not renewed.cancelled() and isinstance(renewed.exception(), TRANSIENT):
            self._are_renewals_delayed = True

    def revoke_lease(self, lease: int, *, timeout_s: float | None = None) -> Future[LeaseRevoked]:
        """End the lease with this id and atomically delete its keys. Raises `LeaseUnknown`."""
        return self.execute(RevokeLease(as_int(lease, "lease")), timeout_s=timeout_s)

    def lock(
        self,
        name: Text,
        *,
        ttl_s: float = TTL_S,
        lease: AsyncLease | None = None,
        timeout_s: float | None = None,
        prefix: Text = "",
    ) -> AsyncLock:
        """Return the distributed lock called ``name`` (no slashes), without acquiring it.

            async with store.lock("billing") as lock:
                await lock.transaction([Put("balance", "7")])   # takes effect only while the lock is held
                send_invoice(fencing_token=lock.token)

        Args:
            ttl_s: TTL of the lock's lease, which is how long a dead holder blocks the others.
            lease: use this lease instead of granting one.
            timeout_s: how long the ``with`` block and `AsyncLock.acquire` wait before they raise `NotAcquired`.
            prefix: keep the lock's keys under ``PREFIXlocks/NAME/``. With ``"app/"``, rights to ``app/`` suffice. Locks
                with different prefixes do not exclude each other.
        """
        lock = AsyncLock(self, queue_prefix(LOCKS, name, prefix), ttl_s, lease, b"")
        lock._timeout_s = as_optional_timeout(timeout_s)
        return lock

    def election(
        self, name: Text, *, ttl_s: float = TTL_S, lease: AsyncLease | None = None, prefix: Text = ""
    ) -> AsyncElection:
        """Return the leader election called ``name``, without campaigning. Arguments as for `lock`."""
        return AsyncElection(self, queue_prefix(ELECTIONS, name, prefix), ttl_s, lease, b"")

    # ------------------------------------------------------------------------------------------------- quotas and usage

    async def set_quota(self, prefix: Text, limit_bytes: int) -> Quota:
        """Limit the bytes of the live keys and values under ``prefix``; an empty one means the whole store.

        A write that would exceed the limit then raises `QuotaExceeded`. This returns once the existing keys are counted
        and the quota is in force. It needs an administrator, a total order and feature level 10.

        Example:
            ```python
            store.set_quota("teams/vision/", 10 << 30)
            ```
        """
        return await quota_calls.set_quota(self, as_bytes(prefix), as_int(limit_bytes, "limit_bytes"))

    async def remove_quota(self, prefix: Text) -> bool:
        """Remove the quota of exactly this prefix. Returns False if there was none."""
        return await quota_calls.remove_quota(self, as_bytes(prefix))

    async def quotas(self) -> list[Quota]:
        """Return the quotas of the prefixes that this client may read entirely, with their usage, ordered by prefix."""
        return await quota_calls.list_quotas(self)

    async def usage(self, prefix: Text = "", *, depth: int = 1) -> list[PrefixUsage]:
        """Return what ``prefix`` takes, and each longer prefix that ends at one of the next ``depth`` slashes.

        Every quota under ``prefix`` has an entry too. Only the keys that this client may read are counted. They are
        read in pages, each at the revision of its time, so this is not a snapshot. It needs a total order.
        """
        return await quota_calls.measure_usage(self, as_bytes(prefix), as_int(depth, "depth", most=KEY_BYTES_MAX))

    # --------------------------------------------------------------------------------------------------- cluster status

    @property
    def cluster(self) -> str:
        """The identity of the cluster; empty before the first operation. A restored cluster has a new one."""
        return self._view.cluster

    @property
    def read_modes(self) -> tuple[str, ...]:
        """The methods for linearizable reads that the cluster's protocol offers, each a valid ``consistency``.

        It is empty before the first operation, and follows a protocol switch.
        """
        return self._view.read_modes

    async def status(self, *, timeout_s: float = 2.0) -> list[ReplicaStatus]:
        """Return the status of every replica. One that does not respond within ``timeout_s`` is marked unreachable."""
        if asyncio.get_running_loop() is not self._loop:
            self._bind()
        assert self._port is not None
        return await collect_status(self._port, as_timeout(timeout_s), self._view.endpoints)

    def _admin(self) -> AdminCaller | None:
        """Return a caller of the replicas' `Admin` service, or None if the transport does not reach it."""
        from replica.client.transport.admin import AdminCaller, AdminPort  # an embedded store needs no gRPC

        if asyncio.get_running_loop() is not self._loop:
            self._bind()
        assert self._port is not None
        seeds = self._port.endpoints
        return AdminCaller(self._port, seeds, self._view) if isinstance(self._port, AdminPort) else None

    # -------------------------------------------------------------------------------------------------------- lifecycle

    async def close(self) -> None:
        """Wait up to `Options.drain_s` for pending operations, then end the session, the watches and the streams.

        Unsent operations fail with `Closed`, and unanswered writes with `MaybeCommitted`. Contenders that wait leave
        their queues. Leases and locks that are still held expire after their TTL.
        """
        self._closed = True
        drain_s = self.options.drain_s
        if self._removals is not None and self._loop is asyncio.get_running_loop():
            drain_s = await self._removals.close(drain_s)
        self._submit = self._not_bound
        if self._successor is not None:
            await self._successor.close()
        if self._loop is not asyncio.get_running_loop():
            self._unbind()
            return
        connections = [each for each in (self._main, self._stale, self._renewals) if each is not None]
        router, watch_connections, port = self._router, (self._watches, self._queue_watches), self._port
        self._unbind()
        if router is not None:
            await router.close()
        for watching in filter(None, watch_connections):
            await watching.close()
        await asyncio.gather(*(connection.close(drain_s) for connection in connections))
        if port is not None:
            await port.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_exc_info: object) -> None:
        await self.close()

    @property
    def auth(self) -> AsyncAuth:
        """Users, roles and tokens, and this client's own identity."""
        return AsyncAuth(self)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.url!r}{' closed' if self._closed else ''}>"

    def __reduce__(self) -> tuple[Any, ...]:
        return _rebuild, (type(self), self.url, self.options, self._opener)

    # --------------------------------------------------------------------------------------------------------- internal

    def key(self, key: Text) -> bytes:
        """Convert a key to bytes and check its length. Raises `InvalidArgument`."""
        name = as_bytes(key)
        if not 0 < len(name) <= KEY_BYTES_MAX:
            raise _bad_key(name)
        return name

    def value(self, value: Text) -> bytes:
        """Convert a value to bytes and check its length. Raises `TooLarge`."""
        content = as_bytes(value)
        if len(content) > VALUE_BYTES_MAX:
            raise _bad_value(content)
        return content

    def _bind(self) -> None:
        """Bind to the running event loop: on first use, after a fork, or on a new loop."""
        if self._closed:
            raise Closed("the store is closed")
        if self._loop is not None and self._loop.is_running():
            raise InvalidArgument("the store is in use on another event loop: connect once for each loop")
        self._unbind()
        self._loop = asyncio.get_running_loop()
        self._port = self._opener(self.url, self.options.port_options())
        self._main = self._connect(follow_leader=True)
        self._router = ReadRouter(self._main)
        self._submit = self._main.submit

    def _connection(self) -> Connection:
        """Return the connection for writes. Raises `Closed`."""
        if asyncio.get_running_loop() is not self._loop:
            self._bind()
        if self._main is None or self._submit == self._not_bound:
            raise Closed("the store is closed")
        return self._main

    def _connection_for_renewals(self) -> Connection | None:
        """Return a second connection if a transfer or a rate limit on the first delays renewals. Raises `Closed`."""
        first, second = self._connection(), self._renewals
        if not (first.is_throttled or (self._are_renewals_delayed and first.is_transferring)):
            self._are_renewals_delayed = False
            return None
        if second is not None and second.is_throttled and not second.engine.attached:
            return None  # the replica refuses this client a further stream
        if self._renewals is None:
            self._renewals = self._connect(follow_leader=True)
        return self._renewals

    def _connect(self, *, follow_leader: bool) -> Connection:
        assert self._port is not None
        options = self.options
        return Connection(
            self._port,
            cluster=options.cluster,
            region=options.region,
            zone=options.zone,
            stall_s=options.stall_s,
            follow_leader=follow_leader,
            view=self._view,
            draws=True,
        )

    def _stale_reader(self) -> Connection:
        """Return the connection for stale reads, which needs no leader and no session."""
        if self._stale is None:
            self._stale = self._connect(follow_leader=False)
        return self._stale

    def _cleanup(self) -> Cleanup:
        if asyncio.get_running_loop() is not self._loop:
            self._bind()
        if self._removals is None:
            self._removals = Cleanup(self)
        return self._removals

    def watching(self) -> WatchConnection:
        """Return the watch connection of the running event loop. For internal use."""
        if asyncio.get_running_loop() is not self._loop:
            self._bind()
        if self._watches is None:
            self._watches = self._connect_watches()
        return self._watches

    def _watching_queues(self) -> WatchConnection:
        """Return the watch connection of locks and elections. Limits apply to a stream, so it is not the user's."""
        if asyncio.get_running_loop() is not self._loop:
            self._bind()
        if self._queue_watches is None:
            self._queue_watches = self._connect_watches()
        return self._queue_watches

    def _connect_watches(self) -> WatchConnection:
        assert self._port is not None
        options = self.options
        return WatchConnection(
            self._port,
            cluster=options.cluster,
            region=options.region,
            zone=options.zone,
            stall_s=options.stall_s,
            view=self._view,
        )

    @property
    def loop(self) -> asyncio.AbstractEventLoop | None:
        """The event loop on which the store is in use."""
        return self._loop

    def _unbind(self) -> None:
        self._loop = self._port = self._main = self._stale = self._router = self._removals = None
        self._watches = self._queue_watches = self._renewals = None

    def begin_anew(self) -> None:
        """Drop the session and connections without closing them. Called automatically in a forked child."""
        self._submit = self._not_bound
        GUARD.retain((self._loop, self._port, self._main, self._stale, self._router, self._removals))
        GUARD.retain((self._watches, self._queue_watches, self._renewals))
        self._unbind()
        self._random = random.Random()

    def _not_bound(self, *_arguments: Any) -> Future[Any]:
        raise Closed("the store is closed")


def connect_async(url: str, **options: Unpack[OptionFields]) -> AsyncStore:
    """Return an asyncio client. It connects on first use.

    Args:
        url: ``host:port,host:port,…`` (one endpoint is enough to discover the rest), ``@FILE`` with such a list, or
            ``memory:`` or ``file:PATH`` for an embedded replica.
        **options: fields of `Options`.

    Raises:
        InvalidArgument: the URL or an option is invalid.
    """
    return AsyncStore(url, make_options(options))


def successor_of(store: AsyncStore) -> AsyncStore | None:
    """Return a client of the cluster that has replaced a store's own, after `WrongCluster`. It closes with ``store``.

    Returns None if connecting again would not help: the store has never reached a cluster, or its options name one.
    """
    if store._successor is None and is_replaceable(store) and not store._closed:
        store._successor = AsyncStore(store.url, store.options, opener=store._opener)
    return store._successor


def is_replaceable(store: AsyncStore) -> bool:
    """Return True if a store is bound to its cluster only because it found that one first."""
    return bool(store.cluster) and not store.options.cluster


def unusable_endpoints(store: AsyncStore) -> frozenset[str]:
    """Return the endpoints of another cluster, unless the store's next operation lets its owner move to that one."""
    view = store._view
    return frozenset() if view.is_replaced and is_replaceable(store) else frozenset(view.foreign)


def count_failovers(store: AsyncStore) -> tuple[int, int]:
    """Return how often a store has left a replica that had served it, and how often it has probed for a new leader."""
    return store._view.failovers, store._view.leader_probes


def seconds_since_transfer(store: AsyncStore) -> float:
    """Return for how long a store has not seen a large amount of its data move; infinite if it never has."""
    if store._main is None or store._loop is None:
        return inf
    return store._loop.time() - store._main.engine.writes.transfer_at


def _rebuild(kind: Callable[..., R], url: str, options: Options, opener: PortFactory) -> R:
    """Unpickle a `Store` or `AsyncStore`. Pickles refer to this function by name."""
    return kind(url, options, opener=opener)


def _is_large(read: Any) -> bool:
    """Return True if the read's result may be large, so that it must be sent alone."""
    return (read.__class__ is Range and not 0 < read.limit <= FEW_KEYS) or read.__class__ in _SENT_ALONE


def _bad_key(key: bytes) -> InvalidArgument:
    if not key:
        return InvalidArgument("a key must not be empty")
    return TooLarge(f"a key has at most {KEY_BYTES_MAX} bytes, not {len(key)}")


def _bad_value(value: bytes) -> TooLarge:
    return TooLarge(f"a value has at most {VALUE_BYTES_MAX} bytes, not {len(value)}")


_SENT_ALONE = frozenset(
    {ListLeases, DescribeAuth, DescribeAuthDetails, DescribePeople, WhoAmI, ListFileTokens, ListQuotas, MeasureUsage}
)
_LEASE_OPERATIONS = (GrantLease, KeepAlive)
_CHECKED_AT_ONCE = 16_384
"""Items of `put_many` that are validated in one event loop iteration."""
_STALE = wire_consistency("stale")
_NEARBY = wire_consistency("linearizable") | LOCAL | MONOTONIC

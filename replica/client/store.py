"""The asynchronous face of the store."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence
from math import inf
from threading import get_ident
from types import TracebackType
from typing import Any, Self, TypeVar, Unpack

from replica.client import transaction as transactions
from replica.client.arguments import (
    as_bool,
    as_callable,
    as_int,
    as_optional_int,
    as_optional_timeout,
    as_timeout,
    make_transaction,
)
from replica.client.coordination.leases import AsyncLease, LeaseRequest
from replica.client.coordination.locks import ELECTIONS, LOCKS, TTL_S, AsyncElection, AsyncLock, queue_prefix
from replica.client.errors import Closed, InvalidArgument, LeaseLost, TooLarge
from replica.client.forking import GUARD
from replica.client.options import Consistency, OptionFields, Options, make_options, wire_consistency
from replica.client.port import Port, PortFactory, open_port
from replica.client.ranges import FEW_KEYS, AsyncRange, Paginator, Text, as_bytes, interval
from replica.client.session.connection import Connection, Waiter
from replica.client.status import ReplicaStatus, collect_status
from replica.client.transaction import ATTEMPTS, AsyncTransaction
from replica.client.transport.discovery import ClusterView
from replica.client.watches.connection import WatchConnection
from replica.client.watches.engine import WatchOptions
from replica.client.watches.watch import AsyncWatch
from replica.kv.operations import (
    KEY_BYTES_MAX,
    RANGE_TOO_WIDE,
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
    DescribeLease,
    Get,
    Got,
    KeepAlive,
    KeyValue,
    LeaseDescribed,
    LeaseGranted,
    LeaseRevoked,
    LeasesListed,
    ListLeases,
    Put,
    Range,
    Ranged,
    ReadOperation,
    RevokeLease,
    Simple,
    Transacted,
    Written,
)

R = TypeVar("R")
Future = asyncio.Future


class AsyncStore:
    """A client of one cluster, for one event loop. Made by `connect_async`; nothing is contacted before the first
    operation.

    Operations may be issued concurrently without bound on tasks; what is issued while a frame is on its way travels
    together in the next. `put`, `delete`, `add` and their like queue the operation at once and return a future:
    awaiting it is how one learns that it is done. `asyncio.gather`, `wait_for` and `ensure_future` take a future;
    `create_task` does not, and is not needed. Giving up on a future does not take the operation back, unless it was not
    sent yet.

    Keys and values are bytes; text is stored in UTF-8. Keys have 1 to 4,096 bytes, values up to 2 MiB.

    Every method may raise the errors of `replica.client.errors`; what an operation raises beyond the ordinary is
    stated with it. After a fork, and in another event loop, the object begins anew, with a session of its own; it can
    be pickled, which keeps the URL and the options.
    """

    def __init__(self, url: str, options: Options, *, opener: PortFactory = open_port) -> None:
        self.url = url
        self.options = options
        self._opener = opener
        self._timeout_s = options.timeout_s
        self._consistency = wire_consistency(options.consistency)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._port: Port | None = None
        self._roster = ClusterView()
        self._main: Connection | None = None
        self._nearby: Connection | None = None
        self._watching: WatchConnection | None = None
        self._submit: Callable[..., Future[Any]] = self._not_bound
        self._waiter_class: type = Future
        """Of the waiter that was last found to be one."""
        self._closed = False
        self._random = random.Random()
        opener(url, options.port_options())  # a URL that makes no sense is refused where it is given
        GUARD.register(self.begin_anew)

    # ------------------------------------------------------------------------------------------------------ writing

    def put(
        self,
        key: Text,
        value: Text,
        *,
        if_revision: int | None = None,
        lease: int = 0,
        previous: bool = False,
        timeout_s: float | None = None,
    ) -> Future[Written]:
        """Set ``key``. The result carries the revision, and with ``previous`` what was there before.

        Args:
            if_revision: only if the key's modification revision is this one; 0: only if there is no such key.
            lease: the lease that the key shall live with.

        Raises:
            ConditionFailed: ``if_revision`` did not hold; nothing was changed.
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
        if if_revision is None and not lease and not previous:
            # The encoding of Put(key, value) without its defaults: shorter, and cheaper to make than the struct.
            operation = (1, key, value)
        else:
            operation = Put(
                key,
                value,
                as_int(lease, "lease"),
                as_optional_int(if_revision, "if_revision"),
                as_bool(previous, "previous"),
            )
        if asyncio.get_running_loop() is not self._loop:
            self._bind()
        return self._submit(operation, self._timeout_s if timeout_s is None else as_timeout(timeout_s))

    def delete(
        self, key: Text, *, if_revision: int | None = None, previous: bool = False, timeout_s: float | None = None
    ) -> Future[Deleted]:
        """Remove ``key``; the result's ``count`` says whether there was one. Conditions as for `put`."""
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
        """Remove all keys with ``prefix``, or in ``[first, last)``; at once, at one revision."""
        if prefix is None and first is None and last is None:
            raise InvalidArgument("delete_range needs a prefix or an end; to remove everything say prefix=''")
        operation = DeleteRange(*interval(prefix, first, last), as_bool(previous, "previous"))
        return self.execute(operation, timeout_s=timeout_s)

    def add(self, key: Text, delta: int, *, timeout_s: float | None = None) -> Future[Added]:
        """Add to the decimal integer at ``key`` (absent counts as 0); the result's ``value`` is the sum.

        Raises:
            NotANumber: the value is not a decimal integer, or the sum is beyond 64 bits.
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
        """If all ``conditions`` hold do ``then``, else ``otherwise``, atomically. `txn` is the friendlier way.

        Which branch ran is in the result's ``succeeded``; that it was the second is not an error.
        """
        return self.execute(make_transaction(conditions, then, otherwise), timeout_s=timeout_s)

    def compact(self, revision: int, *, timeout_s: float | None = None) -> Future[Compacted]:
        """Forget what was superseded at or before ``revision``."""
        return self.execute(Compact(as_int(revision, "revision")), timeout_s=timeout_s)

    def execute(self, operation: Any, *, timeout_s: float | None = None) -> Future[Any]:
        """Send any operation of `replica.kv.operations` that may write; its result comes as it is."""
        if asyncio.get_running_loop() is not self._loop:
            self._bind()
        return self._submit(operation, self._timeout_s if timeout_s is None else as_timeout(timeout_s))

    # ------------------------------------------------------------------------------------------------------ reading

    async def get(
        self,
        key: Text,
        *,
        revision: int = 0,
        consistency: Consistency | None = None,
        timeout_s: float | None = None,
    ) -> KeyValue | None:
        """The key with its value and history, as of ``revision`` if that is given; None when there is none.

        Raises:
            Compacted: ``revision`` is gone.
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
        """Keys with ``prefix``, or in ``[first, last)``, in order: ``async for item in store.range("a/")``.

        Pages are fetched as they are needed, all at one revision; ``timeout_s`` holds for each of them. ``limit`` 0 is
        none. With ``keys_only`` the values stay behind. With ``changed_since`` only those come that were written after
        that revision; what was deleted is not told (`watch` does).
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
        """How many keys have ``prefix``, or lie in ``[first, last)``.

        Under a protocol that orders by key, more than 16,384 keys are counted page by page, and not at one moment.
        """
        operation = Range(*interval(prefix, first, last), count_only=True, revision=as_int(revision, "revision"))
        try:
            ranged = await self.read(operation, consistency=consistency, timeout_s=timeout_s)
        except InvalidArgument as error:
            if RANGE_TOO_WIDE not in str(error):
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
        """Send a read-only operation of `replica.kv.operations`; its result comes as it is."""
        if asyncio.get_running_loop() is not self._loop:
            self._bind()
        way = self._consistency if consistency is None else wire_consistency(consistency)
        connection = self._reader() if way == _STALE else self._main
        assert connection is not None
        timeout_s = self._timeout_s if timeout_s is None else as_timeout(timeout_s)
        return connection.submit_read(operation, timeout_s, way, alone=_is_large(operation))

    # ---------------------------------------------------------------------------------------------- without futures

    def submit(self, operation: Any, waiter: Waiter, *, timeout_s: float | None = None) -> None:
        """Send any operation of `replica.kv.operations`, as `read` or `execute` would, and have ``waiter`` told.

        For programs that keep hundreds of operations in flight: it saves a future, and the waking of a task, for each.
        The waiter is told once, on the event loop and never within this call, and may submit more. If this raises,
        nothing was sent, and the waiter is not told.
        """
        connection = self._main
        # Asking for the running loop is a system call; whoever is being told by the connection is on its loop.
        if (connection is None or connection.telling != get_ident()) and asyncio.get_running_loop() is not self._loop:
            self._bind()
        timeout_s = self._timeout_s if timeout_s is None else as_timeout(timeout_s)
        if waiter.__class__ is not self._waiter_class:
            for name in ("done", "set_result", "set_exception"):
                as_callable(getattr(waiter, name, None), f"waiter.{name}")
            self._waiter_class = waiter.__class__
        if operation.__class__ is Put:
            lease = operation.lease
            if lease.__class__ is int and not lease and operation.if_revision is None and operation.previous is False:
                operation = (1, operation.key, operation.value)  # as in `put`
        elif isinstance(operation, READ_ONLY):
            connection = self._reader() if self._consistency == _STALE else self._main
            assert connection is not None
            connection.submit_read_for(waiter, operation, timeout_s, self._consistency, alone=_is_large(operation))
            return
        self._submit(operation, timeout_s, waiter)

    # ------------------------------------------------------------------------------------------------- transactions

    def txn(self, *, timeout_s: float | None = None) -> Any:
        """A transaction that commits at the end of its block if nothing it read has changed since.

        ::

            async with store.txn() as t:
                item = await t.get("balance")
                t.put("balance", str(int(item.value) - 10))

        Raises:
            Conflict: from the end of the block; nothing was written. `retry` runs the block again.
        """
        return transactions.transaction(self, as_optional_timeout(timeout_s))

    async def retry(self, work: Callable[[AsyncTransaction], Awaitable[R]], *, attempts: int = ATTEMPTS) -> R:
        """Run ``work`` in a transaction, again after each `Conflict`, up to ``attempts`` times; returns its result.

        ``work`` may run several times, so all its effects should go through the transaction.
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
        """Hear of every change of ``key``, of keys with ``prefix``, or in ``[first, last)``; of all keys without any.

        ::

            async with store.watch("jobs/") as watch:
                async for batch in watch:
                    for event in batch.events:
                        print(batch.revision, event.key, event.value, event.deleted)

        One batch a revision, each once and in order, whatever becomes of replicas and connections meanwhile; the
        nearest replica serves it. It begins where it is first awaited: at ``revision``, or with what comes next. To
        read first and lose nothing, watch from the revision of the read plus one.

        Args:
            puts, deletes: leave either out.
            previous: tell what each key was before, too.
            progress: also yield batches without events, now and then, that say how far the watch has come.

        Raises, from the iteration:
            Compacted: the changes at the revision wanted are gone; its ``revision`` is the first that can be told of.
            Unsupported: the protocol has no one order of changes.
        """
        if key is not None:
            if prefix is not None or first is not None or last is not None:
                raise InvalidArgument("a watch is about a key or about an interval, not both")
            start = self.key(key)
            end = start + b"\x00"
        else:
            start, end = interval(prefix, first, last)
        puts, deletes = as_bool(puts, "puts"), as_bool(deletes, "deletes")
        if not (puts or deletes):
            raise InvalidArgument("a watch without puts and without deletions would hear nothing")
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
        """Grant a lease; await it, or enter it as a block at whose end it is revoked.

        ::

            async with store.lease(10) as lease:
                await store.put("workers/7", "here", lease=lease.id)

        Args:
            ttl_s: it ends, with its keys, so long after its last renewal.
            lease: its id; 0 lets the store choose.
            keep_alive: renew it in the background, as long as this object lives.
            on_lost: called, on the event loop, when it has ended or may have.

        Raises:
            LeaseExists: there is a lease with that id.
            Overloaded: there are too many leases.
        """
        return LeaseRequest(self, ttl_s, lease, keep_alive=keep_alive, on_lost=on_lost, timeout_s=timeout_s)

    async def leases(self, *, consistency: Consistency | None = None) -> list[LeaseDescribed]:
        """All leases, by id."""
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
        """A lease: how long it lives, about how much of that is left, and with ``names`` its keys.

        Raises:
            LeaseUnknown: there is no such lease.
        """
        described = await self.read(
            DescribeLease(as_int(lease, "lease"), as_bool(names, "names")), consistency=consistency
        )
        assert isinstance(described, LeaseDescribed)
        return described

    def renew_lease(self, lease: int, *, timeout_s: float | None = None) -> Future[LeaseGranted]:
        """Give a lease its full time again. Raises `LeaseUnknown`."""
        return self.execute(KeepAlive(as_int(lease, "lease")), timeout_s=timeout_s)

    def revoke_lease(self, lease: int, *, timeout_s: float | None = None) -> Future[LeaseRevoked]:
        """End a lease, and its keys with it, all at one revision. Raises `LeaseUnknown`."""
        return self.execute(RevokeLease(as_int(lease, "lease")), timeout_s=timeout_s)

    def lock(self, name: Text, *, ttl_s: float = TTL_S, lease: AsyncLease | None = None) -> AsyncLock:
        """A lock that one program holds at a time, in all the cluster.

        ::

            async with store.lock("billing") as lock:
                await lock.transaction([Put(b"balance", b"7")])   # takes effect only while the lock is held
                send_invoice(fencing_token=lock.token)

        Args:
            ttl_s: a holder that has died keeps others waiting for so long.
            lease: hold it with this lease instead of one of its own.
        """
        return AsyncLock(self, queue_prefix(LOCKS, name), ttl_s, lease, b"")

    def election(self, name: Text, *, ttl_s: float = TTL_S, lease: AsyncLease | None = None) -> AsyncElection:
        """An election, in all the cluster: ``await election.campaign("me")``, `leader`, `observe`, `resign`."""
        return AsyncElection(self, queue_prefix(ELECTIONS, name), ttl_s, lease, b"")

    # ---------------------------------------------------------------------------------------------- the cluster itself

    async def status(self, *, timeout_s: float = 2.0) -> list[ReplicaStatus]:
        """What each replica says of itself; one that does not answer within ``timeout_s`` is in the list as such."""
        if asyncio.get_running_loop() is not self._loop:
            self._bind()
        assert self._port is not None
        return await collect_status(self._port, as_timeout(timeout_s), self._roster.endpoints)

    # ------------------------------------------------------------------------------------------------ life and death

    async def close(self) -> None:
        """End the session and the streams, once what is on its way has been answered (`Options.drain_s` at most).

        What was not sent fails with `Closed`, what was not answered with `MaybeCommitted`.
        """
        self._closed = True
        self._submit = self._not_bound
        if self._loop is not asyncio.get_running_loop():
            self._forget()
            return
        connections = [each for each in (self._main, self._nearby) if each is not None]
        watching, port = self._watching, self._port
        self._forget()
        if watching is not None:
            await watching.close()
        await asyncio.gather(*(connection.close(self.options.drain_s) for connection in connections))
        if port is not None:
            await port.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.url!r}{' closed' if self._closed else ''}>"

    def __reduce__(self) -> tuple[Any, ...]:
        return _rebuild, (type(self), self.url, self.options, self._opener)

    # ------------------------------------------------------------------------------------------------------- inside

    def key(self, key: Text) -> bytes:
        """``key`` as bytes. Raises `InvalidArgument`."""
        name = as_bytes(key)
        if not 0 < len(name) <= KEY_BYTES_MAX:
            raise _bad_key(name)
        return name

    def value(self, value: Text) -> bytes:
        """``value`` as bytes. Raises `TooLarge`."""
        content = as_bytes(value)
        if len(content) > VALUE_BYTES_MAX:
            raise _bad_value(content)
        return content

    def _bind(self) -> None:
        """Begin on the running loop: the first use, or the first after a fork or in another loop."""
        if self._closed:
            raise Closed("the store is closed")
        if self._loop is not None and self._loop.is_running():
            raise InvalidArgument("the store is in use on another event loop: connect once for each loop")
        self._forget()
        self._loop = asyncio.get_running_loop()
        self._port = self._opener(self.url, self.options.port_options())
        self._main = self._connect(follow_leader=True)
        self._submit = self._main.submit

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
            roster=self._roster,
        )

    def _reader(self) -> Connection:
        """The way of stale reads: any replica will do, and no session is needed."""
        if self._nearby is None:
            self._nearby = self._connect(follow_leader=False)
        return self._nearby

    def watching(self) -> WatchConnection:
        """What watches on the running loop."""
        if asyncio.get_running_loop() is not self._loop:
            self._bind()
        if self._watching is None:
            assert self._port is not None
            options = self.options
            self._watching = WatchConnection(
                self._port,
                cluster=options.cluster,
                region=options.region,
                zone=options.zone,
                stall_s=options.stall_s,
                roster=self._roster,
            )
        return self._watching

    @property
    def loop(self) -> asyncio.AbstractEventLoop | None:
        """The event loop on which the store is in use."""
        return self._loop

    async def suspend(self) -> None:
        """Before a fork. Nothing is left to do: a child begins anew whatever its parent is doing."""

    def resume(self) -> None:
        """After `suspend`."""

    def _forget(self) -> None:
        self._loop = self._port = self._main = self._nearby = self._watching = None

    def begin_anew(self) -> None:
        """In a child process: sequences of the parent's session must not be used twice."""
        self._submit = self._not_bound
        GUARD.retain((self._loop, self._port, self._main, self._nearby, self._watching))
        self._forget()
        self._random = random.Random()

    def _not_bound(self, *_arguments: Any) -> Future[Any]:
        raise Closed("the store is closed")


def connect_async(url: str, **options: Unpack[OptionFields]) -> AsyncStore:
    """A store object for ``asyncio``; see `Options` for the options.

    ``url`` is ``host:port,host:port,…`` (one endpoint is enough to find the others), or ``memory:`` and ``file:PATH``
    for one replica in this process. Nothing is contacted before the first operation.

    Raises:
        InvalidArgument: the URL or an option makes no sense.
    """
    return AsyncStore(url, make_options(options))


def _rebuild(kind: type[AsyncStore], url: str, options: Options, opener: PortFactory) -> AsyncStore:
    """What a pickled store is made of."""
    return kind(url, options, opener=opener)


def _is_large(read: Any) -> bool:
    """May the answer to this read be large, so that it travels alone?"""
    return (read.__class__ is Range and not 0 < read.limit <= FEW_KEYS) or read.__class__ is ListLeases


def _bad_key(key: bytes) -> InvalidArgument:
    if not key:
        return InvalidArgument("a key is not empty")
    return TooLarge(f"a key has at most {KEY_BYTES_MAX} bytes, not {len(key)}")


def _bad_value(value: bytes) -> TooLarge:
    return TooLarge(f"a value has at most {VALUE_BYTES_MAX} bytes, not {len(value)}")


_STALE = wire_consistency("stale")

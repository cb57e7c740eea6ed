"""Client adapters that give the load generator one interface to Synod, etcd and the baseline in `pipeline`.

`Client.issue` sends an operation of `replica.kv.operations` and returns a future of the raw RPC response.
`Client.result` decodes a response later, and only for recorded operations.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Literal, cast

import msgspec

from bench.load import etcd_methods
from bench.load.pipeline import BareClient
from replica.client import AsyncStore, Indefinite, SynodError, Waiter, connect_async
from replica.client.options import Consistency
from replica.client.store import count_failovers
from replica.kv.operations import (
    AnyOperation,
    AnyResult,
    Compare,
    Delete,
    Deleted,
    DeleteRange,
    Get,
    Got,
    KeyValue,
    Put,
    Range,
    Ranged,
    Simple,
    Transacted,
    Transaction,
    Written,
)
from replica.rpc import Channel, RpcError, Status
from replica.rpc.tls import TlsFiles
from replica.text.addresses import split_address
from replica.wire.etcd import rpc_pb2 as etcd

Outcome = Literal["fail", "unknown"]

CALLS_PER_CONNECTION = 64
"""The etcd client opens one connection per this many calls in flight."""

CONNECTIONS_MAX = 8

RECONNECT_PAUSE_S = 0.05

SWEEP_S = 0.05
"""Interval between deadline checks."""


class Credentials(msgspec.Struct, frozen=True, kw_only=True):
    """What a client needs to connect to a secured cluster. Never stored with the results."""

    tls_authority: str = ""
    tls_certificate: str = ""
    tls_key: str = ""
    token: str = ""
    """Synod's access token, or the password of ``user``."""
    user: str = ""
    """The etcd user to log in as."""

    def connect(self, url: str, **options: Any) -> AsyncStore:
        """Return Synod's client with these credentials."""
        return connect_async(
            url,
            tls_authority=self.tls_authority,
            tls_certificate=self.tls_certificate,
            tls_key=self.tls_key,
            token=self.token,
            **options,
        )

    @property
    def tls(self) -> TlsFiles | None:
        """The TLS files of a channel, or None for plain text."""
        return (
            TlsFiles(certificate=self.tls_certificate, key=self.tls_key, authority=self.tls_authority)
            if self.tls_authority
            else None
        )


ANONYMOUS = Credentials()


class Client(ABC):
    """A connection to a system under test, bound to one event loop."""

    @abstractmethod
    async def open(self) -> None:
        """Connect, so that the first operation does not pay for it. Raises `OSError` or `SynodError`."""

    @abstractmethod
    def issue(self, operation: Any) -> asyncio.Future[Any]:
        """Send an operation. If the future fails, `outcome` classifies the error."""

    def submitter(self) -> Callable[[Any, Waiter], None]:
        """Return a function that sends an operation and passes the outcome to a waiter."""
        return lambda operation, waiter: self.issue(operation).add_done_callback(partial(_notify, waiter))

    @abstractmethod
    def result(self, operation: Any, answer: Any) -> AnyResult:
        """Decode a raw response into a key-value result."""

    @abstractmethod
    def outcome(self, error: Exception) -> Outcome:
        """Return ``fail`` if the operation definitely did not take effect, else ``unknown``."""

    def count_failovers(self) -> tuple[int, int]:
        """Return how often the client has left a replica so far, and how often it has probed for a new leader."""
        return 0, 0

    @abstractmethod
    async def close(self) -> None:
        """Disconnect."""


def _notify(waiter: Waiter, future: asyncio.Future[Any]) -> None:
    try:
        answer = future.result()
    except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - passed to the waiter
        waiter.set_exception(error)
    else:
        waiter.set_result(answer)


class SessionClient(Client):
    """Synod's client library: one session, with concurrent operations batched."""

    def __init__(
        self,
        url: str,
        *,
        region: str,
        consistency: Consistency,
        timeout_s: float,
        prefix: str = "",
        credentials: Credentials = ANONYMOUS,
    ) -> None:
        self._store = credentials.connect(url, region=region, consistency=consistency, timeout_s=timeout_s)
        self._prefix = prefix.encode()

    async def open(self) -> None:
        # A write that changes nothing, so that the session is open before measuring.
        await self._store.delete(self._prefix + b"open")

    def issue(self, operation: Any) -> asyncio.Future[Any]:
        kind = operation.__class__
        if kind is Put:
            return self._store.put(operation.key, operation.value)
        if kind is Get or kind is Range:
            return self._store.read(operation)
        return self._store.execute(operation)

    def submitter(self) -> Callable[[Any, Waiter], None]:
        return self._store.submit

    def result(self, operation: Any, answer: Any) -> AnyResult:
        return cast("AnyResult", answer)

    def outcome(self, error: Exception) -> Outcome:
        return "unknown" if isinstance(error, Indefinite) or not isinstance(error, SynodError) else "fail"

    def count_failovers(self) -> tuple[int, int]:
        return count_failovers(self._store)

    async def close(self) -> None:
        await self._store.close()


class EtcdClient(Client):
    """A client of etcd's v3 API, with one call per operation.

    The first address is the leader's, to avoid a forwarding hop that is not part of the protocol. If it becomes
    unavailable or a call times out, the client fails over to the next.
    """

    def __init__(
        self, url: str, *, consistency: str, timeout_s: float, in_flight: int, credentials: Credentials = ANONYMOUS
    ) -> None:
        self._credentials = credentials
        self._metadata = (("token", credentials.token),) if credentials.token and not credentials.user else ()
        self._addresses = url.split(",")
        self._serializable = consistency == "stale"
        self._timeout_s = timeout_s
        self._count = min(CONNECTIONS_MAX, max(1, in_flight // CALLS_PER_CONNECTION))
        self._address_index = 0
        self._channels: list[Channel] = []
        self._calls = 0
        self._deadlines: deque[tuple[float, asyncio.Future[Any]]] = deque()
        self._sweeper: asyncio.TimerHandle | None = None
        self._failover: asyncio.Task[None] | None = None

    async def open(self) -> None:
        last: RpcError | None = None
        for _ in self._addresses:
            self._connect()
            try:
                await self._log_in()
                for channel in self._channels:
                    await self._probe(channel)
            except RpcError as error:
                last = error
                await self._fail_over()
                continue
            return
        raise ConnectionError(str(last))

    async def _log_in(self) -> None:
        credentials = self._credentials
        if credentials.user:
            request = etcd.AuthenticateRequest(name=credentials.user, password=credentials.token).SerializeToString()
            reply = await self._channels[0].unary(etcd_methods.AUTHENTICATE, request, timeout_s=self._timeout_s)
            self._metadata = (("token", etcd.AuthenticateResponse.FromString(reply).token),)

    async def _probe(self, channel: Channel) -> None:
        try:
            await channel.unary(etcd_methods.STATUS, b"", metadata=self._metadata, timeout_s=self._timeout_s)
        except RpcError as error:
            if error.status is not Status.PERMISSION_DENIED:  # some releases show their status only to root
                raise

    async def call(self, path: str) -> bytes:
        """Call a method that takes no arguments, and return the encoded response. Raises `RpcError`."""
        return await self._channels[0].unary(path, b"", metadata=self._metadata, timeout_s=self._timeout_s)

    def _connect(self) -> None:
        address = self._addresses[self._address_index % len(self._addresses)]
        # etcd rejects frequent keepalive pings.
        self._channels = [Channel(address, self._credentials.tls, keepalive_s=None) for _ in range(self._count)]

    async def _fail_over(self) -> None:
        channels = self._channels
        self._address_index += 1
        self._connect()
        for channel in channels:
            await channel.close()

    def issue(self, operation: Any) -> asyncio.Future[Any]:
        self._calls += 1
        path, request = _encode(operation, serializable=self._serializable)
        future = self._channels[self._calls % self._count].ask(path, request, metadata=self._metadata)
        loop = future.get_loop()
        self._deadlines.append((loop.time() + self._timeout_s, future))
        if self._sweeper is None:
            self._sweeper = loop.call_later(SWEEP_S, self._sweep)
        return future

    def _sweep(self) -> None:
        """Fail the calls whose deadline has passed, oldest first."""
        loop = asyncio.get_running_loop()
        now, deadlines = loop.time(), self._deadlines
        while deadlines and (deadlines[0][0] <= now or deadlines[0][1].done()):
            _, future = deadlines.popleft()
            if not future.done():
                future.set_exception(RpcError(Status.DEADLINE_EXCEEDED, "deadline exceeded"))
        self._sweeper = loop.call_later(SWEEP_S, self._sweep) if deadlines else None

    async def _log_in_again(self) -> None:
        with suppress(RpcError):  # the next rejected call tries again
            await self._log_in()

    async def _fail_over_soon(self) -> None:
        await asyncio.sleep(RECONNECT_PAUSE_S)
        await self._fail_over()

    def result(self, operation: Any, answer: Any) -> AnyResult:
        return _decode(operation, answer)

    def outcome(self, error: Exception) -> Outcome:
        if not isinstance(error, RpcError):
            return "unknown"
        if self._failover is None or self._failover.done():
            if error.status in _UNRESPONSIVE:
                self._failover = asyncio.ensure_future(self._fail_over_soon())
            elif error.status is Status.UNAUTHENTICATED:  # the login has expired
                self._failover = asyncio.ensure_future(self._log_in_again())
        # etcd applies the writes that take it over its quota, and then reports an error.
        return "fail" if error.status in _NOT_PROPOSED and "space exceeded" not in error.details() else "unknown"

    def count_failovers(self) -> tuple[int, int]:
        return self._address_index, 0

    async def close(self) -> None:
        if self._failover is not None:
            self._failover.cancel()
        if self._sweeper is not None:
            self._sweeper.cancel()
        for channel in self._channels:
            await channel.close()


_UNRESPONSIVE = frozenset({Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED})

_NOT_PROPOSED = frozenset({Status.INVALID_ARGUMENT, Status.RESOURCE_EXHAUSTED, Status.UNIMPLEMENTED})


class PipelineClient(Client):
    """The client of `bench.load.pipeline`, which supports only puts."""

    def __init__(self, url: str) -> None:
        _, self._port = split_address(url)
        self._client: BareClient | None = None

    async def open(self) -> None:
        self._client = BareClient(self._port)
        await self._client.put(b"bench/open", b"")

    def issue(self, operation: Any) -> asyncio.Future[Any]:
        assert self._client is not None
        return self._client.put(operation.key, operation.value)

    def result(self, operation: Any, answer: Any) -> AnyResult:
        return Written(answer)

    def outcome(self, error: Exception) -> Outcome:
        return "unknown"

    async def close(self) -> None:
        if self._client is not None:
            await self._client.close()


def open_client(
    rpc: str,
    url: str,
    *,
    region: str,
    consistency: Consistency,
    timeout_s: float,
    in_flight: int,
    prefix: str = "",
    credentials: Credentials = ANONYMOUS,
) -> Client:
    """Create the client for an RPC interface."""
    makers: dict[str, Callable[[], Client]] = {
        "session": lambda: SessionClient(
            url, region=region, consistency=consistency, timeout_s=timeout_s, prefix=prefix, credentials=credentials
        ),
        "bare": lambda: PipelineClient(url),
        "etcd": lambda: EtcdClient(
            url, consistency=consistency, timeout_s=timeout_s, in_flight=in_flight, credentials=credentials
        ),
    }
    return makers[rpc]()


# -------------------------------------------------------------------------------------------------------- etcd encoding


def _encode(operation: AnyOperation, *, serializable: bool) -> tuple[str, bytes]:
    """Return the method path and the encoded request."""
    match operation:
        case Put():
            return etcd_methods.PUT, etcd.PutRequest(key=operation.key, value=operation.value).SerializeToString()
        case Get() | Range():
            return etcd_methods.RANGE, _encode_range(operation, serializable=serializable).SerializeToString()
        case Delete():
            return etcd_methods.DELETE_RANGE, etcd.DeleteRangeRequest(key=operation.key).SerializeToString()
        case DeleteRange():
            deletion = etcd.DeleteRangeRequest(key=operation.first, range_end=operation.last)
            return etcd_methods.DELETE_RANGE, deletion.SerializeToString()
        case Transaction():
            request = etcd.TxnRequest(
                compare=[_encode_compare(each) for each in operation.conditions if isinstance(each, Compare)],
                success=[_encode_nested(each) for each in operation.then],
                failure=[_encode_nested(each) for each in operation.otherwise],
            )
            return etcd_methods.TXN, request.SerializeToString()
        case _:
            raise TypeError(f"etcd has no counterpart of {type(operation).__name__}")


def _encode_range(operation: Get | Range, *, serializable: bool) -> Any:
    if isinstance(operation, Get):
        return etcd.RangeRequest(key=operation.key, serializable=serializable)
    return etcd.RangeRequest(
        key=operation.first or b"\x00",
        range_end=operation.last or b"\x00",
        limit=operation.limit,
        keys_only=operation.keys_only,
        count_only=operation.count_only,
        sort_order=etcd.RangeRequest.DESCEND if operation.reverse else etcd.RangeRequest.NONE,
        serializable=serializable,
    )


_RELATIONS = {"=": etcd.Compare.EQUAL, ">": etcd.Compare.GREATER, "<": etcd.Compare.LESS, "!=": etcd.Compare.NOT_EQUAL}
_TARGETS = {
    "version": (etcd.Compare.VERSION, "version"),
    "create": (etcd.Compare.CREATE, "create_revision"),
    "mod": (etcd.Compare.MOD, "mod_revision"),
}


def _encode_compare(condition: Compare) -> Any:
    if condition.target == "exists":
        exists = (condition.relation == "=") == bool(condition.operand)
        relation = etcd.Compare.GREATER if exists else etcd.Compare.EQUAL
        return etcd.Compare(key=condition.key, target=etcd.Compare.VERSION, result=relation, version=0)
    target, field = _TARGETS.get(condition.target, (etcd.Compare.VALUE, "value"))
    operand: dict[str, Any] = {field: condition.operand}
    return etcd.Compare(key=condition.key, target=target, result=_RELATIONS[condition.relation], **operand)


def _encode_nested(operation: Simple) -> Any:
    match operation:
        case Put():
            return etcd.RequestOp(request_put=etcd.PutRequest(key=operation.key, value=operation.value))
        case Get() | Range():
            return etcd.RequestOp(request_range=_encode_range(operation, serializable=False))
        case Delete():
            return etcd.RequestOp(request_delete_range=etcd.DeleteRangeRequest(key=operation.key))
        case _:
            raise TypeError(f"etcd has no counterpart of {type(operation).__name__} in a transaction")


def _decode(operation: AnyOperation, answer: bytes) -> AnyResult:
    match operation:
        case Put():
            return Written(etcd.PutResponse.FromString(answer).header.revision)
        case Get() | Range():
            return _decode_range(operation, etcd.RangeResponse.FromString(answer), 0)
        case Delete() | DeleteRange():
            deleted = etcd.DeleteRangeResponse.FromString(answer)
            return Deleted(deleted.header.revision, deleted.deleted)
        case Transaction():
            reply = etcd.TxnResponse.FromString(answer)
            revision = reply.header.revision
            branch = operation.then if reply.succeeded else operation.otherwise
            results: list[AnyResult] = []
            for each, response in zip(branch, reply.responses, strict=True):
                if isinstance(each, Put):
                    results.append(Written(revision))
                elif isinstance(each, Delete):
                    results.append(Deleted(revision, response.response_delete_range.deleted))
                else:
                    assert isinstance(each, Get | Range)
                    results.append(_decode_range(each, response.response_range, revision))
            return Transacted(revision, reply.succeeded, tuple(results))
        case _:
            raise TypeError(f"etcd has no counterpart of {type(operation).__name__}")


def _decode_range(operation: Get | Range, reply: Any, revision: int) -> AnyResult:
    at = reply.header.revision or revision
    items = tuple(
        KeyValue(each.key, each.value, each.create_revision, each.mod_revision, each.version) for each in reply.kvs
    )
    if isinstance(operation, Get):
        return Got(at, items[0] if items else None)
    return Ranged(at, items, reply.count if operation.count_only else len(items), reply.more)

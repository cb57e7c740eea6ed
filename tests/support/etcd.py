"""Helpers for differential tests against etcd: seeded random requests, response comparison, and etcd processes."""

import asyncio
import contextlib
import random
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from deploy.drivers.base import free_ports
from replica.rpc import Channel, RpcError
from replica.wire.etcd import rpc_pb2 as pb

KEYS = [b"\x00", b"a", b"a/1", b"a/2", b"a/3", b"b", b"b\x00", b"b\xff", b"c", b"d/x", b"\xff"]
ENDS = [*KEYS, b"a0", b"b0", b"e"]
VALUES = [b"", b"1", b"2", b"10", b"longer than the others", b"\x00\xff"]
LONG_KEYS = [b"a/" + b"k" * 600, b"a/" + b"k" * 600 + b"\x00", b"b" * 511, b"b" * 4095 + b"a", b"b" * 4096]
"""Up to the limit, with common prefixes that are longer than a key of LMDB."""
LARGE_VALUE_BYTES = [70_000, 1 << 20, 1_500_000]
"""The last is just below etcd's limit of a request."""
RESPONSE_BYTES_MAX = 256 << 20
LEASES = [0, 0, 0, 11, 12, 13]

READY_S = 20.0


class RpcRequest(NamedTuple):
    """A request, with its method path and response type."""

    path: str
    request: Any
    answer: Any


class Requests:
    """Generates random requests, deterministically for a seed and the responses so far."""

    def __init__(self, seed: int, *, large: bool = False) -> None:
        """``large``: with long keys and large values."""
        self._random = random.Random(seed)
        self._large = large
        self._keys = KEYS + LONG_KEYS * large
        self._ends = ENDS + [*LONG_KEYS, b"b" * 5000] * large
        self.revision = 1
        """The revision of the last response."""

    def __iter__(self) -> Iterator[RpcRequest]:
        while True:
            yield self._next()

    def _next(self) -> RpcRequest:
        kinds = [
            (30, "/etcdserverpb.KV/Put", self._single_put, pb.PutResponse),
            (25, "/etcdserverpb.KV/Range", self._range, pb.RangeResponse),
            (10, "/etcdserverpb.KV/DeleteRange", self._delete, pb.DeleteRangeResponse),
            (25, "/etcdserverpb.KV/Txn", self._transaction, pb.TxnResponse),
            (1, "/etcdserverpb.KV/Compact", self._compact, pb.CompactionResponse),
            (4, "/etcdserverpb.Lease/LeaseGrant", self._grant, pb.LeaseGrantResponse),
            (2, "/etcdserverpb.Lease/LeaseRevoke", self._revoke, pb.LeaseRevokeResponse),
            (2, "/etcdserverpb.Lease/LeaseTimeToLive", self._time_to_live, pb.LeaseTimeToLiveResponse),
            (1, "/etcdserverpb.Lease/LeaseLeases", pb.LeaseLeasesRequest, pb.LeaseLeasesResponse),
        ]
        _, path, make, answer = self._random.choices(kinds, [kind[0] for kind in kinds])[0]
        return RpcRequest(path, make(), answer)

    def _maybe(self, share: float) -> bool:
        return self._random.random() < share

    def _key(self) -> bytes:
        return b"" if self._maybe(0.01) else self._random.choice(self._keys)

    def _end(self) -> bytes:
        return self._random.choice(self._ends) if self._maybe(0.5) else b""

    def _some_revision(self) -> int:
        """Return a revision, usually near the current one."""
        return self.revision + self._random.randint(-12, 2)

    def _single_put(self) -> pb.PutRequest:
        request = self._put()
        if self._large and request.value and self._maybe(0.05):
            request.value = self._random.randbytes(self._random.choice(LARGE_VALUE_BYTES))
        return request

    def _put(self) -> pb.PutRequest:
        request = pb.PutRequest(key=self._key(), prev_kv=self._maybe(0.3))
        if self._maybe(0.1):
            request.ignore_value = True
        if self._maybe(0.1):
            request.ignore_lease = True
        if not request.ignore_value or self._maybe(0.1):
            request.value = self._random.choice(VALUES)
        if not request.ignore_lease or self._maybe(0.1):
            request.lease = self._random.choice(LEASES)
        return request

    def _range(self) -> pb.RangeRequest:
        request = pb.RangeRequest(key=self._key(), range_end=self._end(), serializable=self._maybe(0.1))
        if self._maybe(0.2):
            request.revision = self._some_revision()
        if self._maybe(0.3):
            request.limit = self._random.randint(1, 4)
        if self._maybe(0.3):
            request.sort_order = self._random.randint(0, 2)
            request.sort_target = self._random.randint(0, 4)
        request.keys_only = self._maybe(0.1)
        request.count_only = self._maybe(0.1)
        for bound in ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision"):
            if self._maybe(0.05):
                setattr(request, bound, self._some_revision())
        return request

    def _delete(self, *, top_level: bool = True) -> pb.DeleteRangeRequest:
        end = self._end() if self._maybe(0.5) else b""
        if end == b"\x00" and not top_level:
            end = b""  # etcd does not detect a put that overlaps an open-ended delete
        return pb.DeleteRangeRequest(key=self._key(), range_end=end, prev_kv=self._maybe(0.5))

    def _compare(self) -> pb.Compare:
        compare = pb.Compare(key=self._key(), result=self._random.randint(0, 3), target=self._random.randint(0, 4))
        if self._maybe(0.2):
            compare.range_end = self._random.choice(self._ends)
        match compare.target:
            case pb.Compare.VERSION:
                compare.version = self._random.randint(-1, 3)
            case pb.Compare.CREATE:
                compare.create_revision = self._random.choice([0, 1, 2, self._some_revision()])
            case pb.Compare.MOD:
                compare.mod_revision = self._random.choice([0, 1, 2, self._some_revision()])
            case pb.Compare.VALUE:
                compare.value = self._random.choice(VALUES)
            case _:
                compare.lease = self._random.choice(LEASES)
        return compare

    def _transaction(self, depth: int = 0) -> pb.TxnRequest:
        return pb.TxnRequest(
            compare=[self._compare() for _ in range(self._random.choice([0, 1, 1, 2]))],
            success=[self._operation(depth) for _ in range(self._random.randint(0, 4))],
            failure=[self._operation(depth) for _ in range(self._random.randint(0, 3))],
        )

    def _operation(self, depth: int) -> pb.RequestOp:
        kind = self._random.choices(
            ["range", "put", "delete", "txn", "none"], [30, 40, 15, 15 if depth < 2 else 0, 0.3]
        )
        match kind[0]:
            case "range":
                return pb.RequestOp(request_range=self._range())
            case "put":
                return pb.RequestOp(request_put=self._put())
            case "delete":
                return pb.RequestOp(request_delete_range=self._delete(top_level=False))
            case "txn":
                return pb.RequestOp(request_txn=self._transaction(depth + 1))
            case _:
                return pb.RequestOp()

    def _compact(self) -> pb.CompactionRequest:
        return pb.CompactionRequest(revision=self._some_revision())

    def _grant(self) -> pb.LeaseGrantRequest:
        return pb.LeaseGrantRequest(
            TTL=self._random.choice([1000, 2000, 10_000_000_000]), ID=self._random.choice([11, 12, 13])
        )

    def _revoke(self) -> pb.LeaseRevokeRequest:
        return pb.LeaseRevokeRequest(ID=self._random.choice([11, 12, 13, 14]))

    def _time_to_live(self) -> pb.LeaseTimeToLiveRequest:
        return pb.LeaseTimeToLiveRequest(ID=self._random.choice([11, 12, 13, 14]), keys=True)


class SingleKeyRequests(Requests):
    """Gets and compare-and-swaps as Kubernetes sends them, and requests that differ from those in one detail."""

    def _key(self) -> bytes:
        return b"" if self._maybe(0.01) else self._random.choice(KEYS[:3])

    def _range(self, key: bytes | None = None) -> pb.RangeRequest:
        return super()._range() if self._maybe(0.2) else pb.RangeRequest(key=key or self._key())

    def _transaction(self, depth: int = 0) -> pb.TxnRequest:
        key = self._key()
        revision = self._random.choice([0, 0, 1, self.revision, self.revision, self.revision - 1])
        compare = self._random.choice(
            [
                *[pb.Compare(key=key, target=pb.Compare.MOD, mod_revision=revision)] * 4,
                pb.Compare(key=key, target=pb.Compare.CREATE, create_revision=revision),
                pb.Compare(key=key, target=pb.Compare.VERSION, version=self._random.randint(0, 2)),
                self._compare(),
            ]
        )
        if self._maybe(0.6):
            put = pb.PutRequest(key=key, value=self._random.choice(VALUES), lease=self._random.choice(LEASES))
            write = pb.RequestOp(request_put=self._put() if self._maybe(0.2) else put)
        else:
            delete = self._delete() if self._maybe(0.2) else pb.DeleteRangeRequest(key=key)
            write = pb.RequestOp(request_delete_range=delete)
        otherwise = [pb.RequestOp(request_range=self._range(key))] if self._maybe(0.7) else []
        return pb.TxnRequest(compare=[compare], success=[write], failure=otherwise)


def comparable(answer: Any) -> Any:
    """Return a response without the fields that differ between any two clusters."""
    if isinstance(answer, RpcError):
        return answer.status.name, answer.details()
    for header in _headers(answer):
        header.cluster_id = header.member_id = header.raft_term = 0
    if isinstance(answer, pb.LeaseLeasesResponse):
        answer = pb.LeaseLeasesResponse(header=answer.header, leases=sorted(answer.leases, key=lambda each: each.ID))
    if isinstance(answer, pb.LeaseTimeToLiveResponse):
        answer.TTL = min(answer.TTL, 1)
        answer.keys[:] = sorted(answer.keys)
    return answer


def _headers(answer: Any) -> Iterator[pb.ResponseHeader]:
    if answer.HasField("header"):
        yield answer.header
    for response in getattr(answer, "responses", ()):
        yield from _headers(getattr(response, response.WhichOneof("response")))


async def call(channel: Channel, method: str, request: Any, answer: Any, **options: Any) -> Any:
    """Make a unary call to ``Service/Name``."""
    package = {"Lock": "v3lockpb", "Election": "v3electionpb"}.get(method.partition("/")[0], "etcdserverpb")
    return answer.FromString(await channel.unary(f"/{package}.{method}", request.SerializeToString(), **options))


async def try_call(channel: Channel, rpc: RpcRequest) -> Any:
    """Return the response, or the error."""
    try:
        return rpc.answer.FromString(await channel.unary(rpc.path, rpc.request.SerializeToString(), timeout_s=READY_S))
    except RpcError as error:
        return error


class Difference(NamedTuple):
    """A request to which the responses differ."""

    number: int
    request: Any
    theirs: Any
    ours: Any

    def __str__(self) -> str:
        name = type(self.request).__name__
        text = f"request {self.number}: {name} {self.request}\n-- etcd:\n{self.theirs}\n-- here:\n{self.ours}"
        return "\n".join(line if len(line) < 200 else f"{line[:120]}... ({len(line)})" for line in text.splitlines())


async def first_difference(
    theirs: str, ours: list[str], seed: int, count: int, *, large: bool = False, kind: type[Requests] = Requests
) -> Difference | None:
    """Send the same requests to etcd and to any of Synod's replicas, one at a time. Return the first difference.

    Both stores must start empty.
    """
    requests = kind(seed, large=large)
    latest = RpcRequest("/etcdserverpb.KV/Range", pb.RangeRequest(key=b"a"), pb.RangeResponse)
    channel = Channel(theirs, keepalive_s=None, message_bytes_max=RESPONSE_BYTES_MAX)
    others = [Channel(address, message_bytes_max=RESPONSE_BYTES_MAX) for address in ours]
    try:
        for number, rpc in zip(range(count), requests, strict=False):
            other = others[number % len(others)]
            if not isinstance(rpc.request, pb.PutRequest) and "serializable" in str(rpc.request):
                await try_call(other, latest)  # catch up first: a stale read cannot be compared
            expected, actual = await asyncio.gather(try_call(channel, rpc), try_call(other, rpc))
            if not isinstance(expected, RpcError):
                requests.revision = expected.header.revision
            expected, actual = comparable(expected), comparable(actual)
            if expected != actual:
                return Difference(number, rpc.request, expected, actual)
    finally:
        for each in (channel, *others):
            await each.close()
    return None


class StreamClient:
    """The client side of a streaming call, by default `Watch`."""

    def __init__(
        self, channel: Channel, path: str = "/etcdserverpb.Watch/Watch", answer: Any = pb.WatchResponse, **options: Any
    ) -> None:
        self.responses: asyncio.Queue[Any] = asyncio.Queue()
        self.details = ""
        self._answer = answer
        self._call = channel.open(path, self, **options)

    def ask(self, **request: Any) -> None:
        """Send a watch request: create, cancel or progress."""
        self.send(pb.WatchRequest(**request))

    def send(self, request: Any) -> None:
        """Send a complete request message."""
        self._call.send(request.SerializeToString())

    def cancel(self) -> None:
        """End the stream."""
        self._call.cancel()

    async def next(self) -> Any:
        """Return the next response, or the status with which the stream ended."""
        async with asyncio.timeout(READY_S):
            return await self.responses.get()

    def message(self, data: bytes, /) -> None:
        self.responses.put_nowait(self._answer.FromString(data))

    def half_closed(self) -> None: ...
    def writable(self) -> None: ...
    def ended(self, status: Any, details: str, _trailers: Any, /) -> None:
        self.details = details
        self.responses.put_nowait(status)


INTERVALS = [
    (b"a", b"c"),
    (b"b", b""),
    (b"b", b"\x00"),
    (b"\x00", b"\x00"),
    (b"", b"\x00"),
    (b"a/2", b"b\x00"),
    (b"b", b"a"),
]
"""Each interval contains the key that is written last, or is empty."""

LAST = pb.PutRequest(key=b"b", value=b"the last")


def watches(seed: int, revision: int, count: int = 12) -> list[pb.WatchCreateRequest]:
    """Random watches, each with an id, that begin at one of the last revisions."""
    chance = random.Random(seed)
    made = []
    for id_ in range(1, count + 1):
        key, end = chance.choice(INTERVALS)
        create = pb.WatchCreateRequest(watch_id=id_, key=key, range_end=end, start_revision=max(1, revision - id_ * 3))
        create.prev_kv, create.fragment = chance.random() < 0.5, chance.random() < 0.3
        if chance.random() < 0.3:
            create.filters.append(pb.WatchCreateRequest.NODELETE)
        made.append(create)
    return made


async def collect_watch_events(address: str, creates: list[pb.WatchCreateRequest]) -> dict[int, list[Any]]:
    """Return what each watch receives until it sees `LAST` or ends. Rejected watches are under id -1."""
    received: dict[int, list[Any]] = {}
    async with Channel(address, keepalive_s=None, message_bytes_max=RESPONSE_BYTES_MAX) as channel:
        watching = StreamClient(channel)
        for create in creates:
            watching.ask(create_request=create)
        waiting = len(creates)
        while waiting:
            response = await watching.next()
            entries = received.setdefault(response.watch_id, [])
            if response.created or response.canceled:
                entries.append((response.created, response.canceled, response.compact_revision, response.cancel_reason))
            entries += response.events
            waiting -= response.canceled or any(event.kv.value == LAST.value for event in response.events)
    return received


async def compact_and_watch(address: str, seed: int) -> dict[int, list[Any]]:
    """Write and delete, compact at one of those revisions, and watch from around it; as `collect_watch_events`."""
    chance = random.Random(seed)
    keys = chance.sample([key for key in KEYS + LONG_KEYS if key != LAST.key], 4)
    puts = [pb.RequestOp(request_put=pb.PutRequest(key=key, value=b"1")) for key in keys]
    deletes = [pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key)) for key in keys]
    steps = [puts, deletes[:1], [deletes[1], puts[0], deletes[2]], puts[1:3]]
    async with Channel(address, keepalive_s=None) as channel:
        done = [await call(channel, "KV/Txn", pb.TxnRequest(success=step), pb.TxnResponse) for step in steps]
        revision = done[seed % len(steps)].header.revision
        await call(channel, "KV/Put", LAST, pb.PutResponse)
        await call(channel, "KV/Compact", pb.CompactionRequest(revision=revision, physical=True), pb.CompactionResponse)
    creates = watches(seed, 0)
    for create in creates:
        create.start_revision = revision + create.watch_id % 3 - 1
    creates.append(pb.WatchCreateRequest(watch_id=99, key=b"\x00", range_end=b"\x00", start_revision=revision))
    return await collect_watch_events(address, creates)


@contextlib.asynccontextmanager
async def running_etcd(directory: Path) -> AsyncIterator[str]:
    """Run a single-member etcd, which must be installed, and yield its address."""
    async with etcd_cluster(directory, 1) as (address,):
        yield address


@contextlib.asynccontextmanager
async def etcd_cluster(directory: Path, count: int) -> AsyncIterator[dict[str, int]]:
    """Start an etcd cluster and wait for it. Yields the process id of each member by its client address."""
    program = shutil.which("etcd")
    assert program is not None
    addresses = [f"127.0.0.1:{port}" for port in free_ports(2 * count)]
    peers = {f"etcd{number or ''}": f"http://{peer}" for number, peer in enumerate(addresses[count:])}
    initial = ",".join(f"{name}={peer}" for name, peer in peers.items())
    processes = {}
    try:
        for client, (name, peer) in zip(addresses, peers.items(), strict=False):
            with (directory / f"{name}.log").open("wb") as log:
                processes[client] = await asyncio.create_subprocess_exec(
                    *(program, "--name", name, "--data-dir", str(directory / name)),
                    *("--listen-client-urls", f"http://{client}", "--advertise-client-urls", f"http://{client}"),
                    *("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer),
                    *("--initial-cluster", initial, "--logger", "zap", "--log-level", "error", "--bcrypt-cost", "4"),
                    stdout=log,
                    stderr=log,
                )
        for client in processes:
            await until(partial(_is_serving, client))
        yield {client: process.pid for client, process in processes.items()}
    finally:
        for process in processes.values():
            process.terminate()
            await process.wait()


async def _is_serving(address: str) -> bool:
    async with Channel(address, keepalive_s=None) as channel:
        rpc = RpcRequest("/etcdserverpb.Maintenance/Status", pb.StatusRequest(), pb.StatusResponse)
        return not isinstance(await try_call(channel, rpc), RpcError)


async def until(condition: Callable[[], Awaitable[bool]]) -> None:
    """Poll until the condition holds."""
    async with asyncio.timeout(READY_S):
        while not await condition():  # noqa: ASYNC110 - there is no event to wait for
            await asyncio.sleep(0.02)

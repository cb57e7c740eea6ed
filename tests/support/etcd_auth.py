"""A client of etcd's API that acts as any user, and random requests for the differential test of access control."""

import hashlib
import random
from collections.abc import Iterator
from typing import Any

from google.protobuf.message_factory import GetMessageClass

from replica.rpc import Channel, RpcError
from replica.wire.etcd import auth_pb2, election_pb2, lock_pb2
from replica.wire.etcd import rpc_pb2 as pb
from tests.support.etcd import KEYS, READY_S, Requests, StreamClient, comparable

METHODS = {
    method.name: method
    for module in (pb, lock_pb2, election_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}
_METHOD_OF_REQUEST = {method.input_type.name: name for name, method in METHODS.items() if name != "RangeStream"}

READ, WRITE, READWRITE = auth_pb2.Permission.READ, auth_pb2.Permission.WRITE, auth_pb2.Permission.READWRITE


def path_of(name: str) -> str:
    """Return the gRPC path of a method."""
    return f"/{METHODS[name].containing_service.full_name}/{name}"


def request_of(method: str, /, **fields: Any) -> Any:
    """Return a request of a method."""
    return GetMessageClass(METHODS[method].input_type)(**fields)


def cheapen_password_hashes(monkeypatch: Any) -> None:
    """Make scrypt cost microseconds in this process."""
    scrypt = hashlib.scrypt
    monkeypatch.setattr(hashlib, "scrypt", lambda password, **options: scrypt(password, **{**options, "n": 2}))


class UsersClient:
    """Calls methods by name, and keeps the token of each user that logs in."""

    def __init__(self, channel: Channel, tokens: dict[str, str] | None = None) -> None:
        self.channel = channel
        self.tokens = {} if tokens is None else tokens

    async def __call__(self, user: str, method: str, /, **fields: Any) -> Any:
        return await self.send(user, method, request_of(method, **fields))

    async def send(self, user: str, method: str, request: Any) -> Any:
        """Make a unary call. Raises `RpcError`."""
        data = await self.channel.unary(
            path_of(method), request.SerializeToString(), metadata=self._metadata(user), timeout_s=READY_S
        )
        response = GetMessageClass(METHODS[method].output_type).FromString(data)
        if method == "Authenticate":
            self.tokens[request.name], response.token = response.token, ""
        return response

    def stream(self, user: str, method: str, request: Any) -> StreamClient:
        """Open a stream, and send its first request."""
        response_type = GetMessageClass(METHODS[method].output_type)
        stream = StreamClient(self.channel, path_of(method), response_type, metadata=self._metadata(user))
        stream.send(request)
        return stream

    async def outcome(self, user: str, request: Any) -> Any:
        """Return the first response or the error, without what differs between any two clusters."""
        method = _METHOD_OF_REQUEST[type(request).__name__]
        if METHODS[method].server_streaming:
            stream = self.stream(user, method, request)
            response = await stream.next()
            stream.cancel()
        else:
            try:
                response = await self.send(user, method, request)
            except RpcError as error:
                return comparable(error)
        if not hasattr(response, "header"):
            return response  # the status of a stream
        if method not in {"Range", "Put", "DeleteRange", "Txn"}:
            response.ClearField("header")  # the revision of the member that answers, which may lag
        return comparable(response)

    async def add_user(self, name: str, *permissions: tuple[int, bytes, bytes], password: str = "") -> None:
        """As root, add a user and a role of the same name."""
        await self("root", "UserAdd", name=name, password=password, options={"no_password": not password})
        await self("root", "RoleAdd", name=name)
        for kind, key, end in permissions:
            await self("root", "RoleGrantPermission", name=name, perm={"permType": kind, "key": key, "range_end": end})
        await self("root", "UserGrantRole", user=name, role=name)

    async def enable(self, password: str = "secret") -> None:
        """Add root, enable authentication, and log in as root."""
        await self.add_user("root", password=password)
        await self("", "AuthEnable")
        await self("", "Authenticate", name="root", password=password)

    def _metadata(self, user: str) -> tuple[tuple[str, str], ...]:
        return (("token", self.tokens[user]),) if user in self.tokens else ()


USERS = ["ann", "bob", "cy"]
ROLES = ["one", "two", "three"]
PERMITTED = [
    (b"\x00", b"\x00"),
    (b"a", b"b"),
    (b"a/", b"a0"),
    (b"a/2", b""),
    (b"b", b"c"),
    (b"c", b"\x00"),
    (b"d/x", b""),
]
"""No two begin at the same key: etcd would list a permission twice."""


class _CheckedRequests(Requests):
    """Requests whose permissions etcd 3.5.16 checks completely. The manual lists where Synod is stricter."""

    def _put(self) -> pb.PutRequest:
        request = super()._put()
        request.ignore_value = request.ignore_lease = False
        return request

    def _operation(self, depth: int) -> pb.RequestOp:
        operation = super()._operation(depth + 2)  # never a nested transaction
        if operation.HasField("request_put"):
            put = operation.request_put
            put.prev_kv, put.lease = False, 0
        return operation

    def _transaction(self, depth: int = 0) -> pb.TxnRequest:
        request = super()._transaction(depth)
        del request.success[2:], request.failure[1:]  # or nearly all would be denied
        return request

    def checked(self) -> Any:
        """Return a request for keys or leases."""
        while True:
            request = self._next().request
            if not isinstance(request, pb.CompactionRequest | pb.LeaseLeasesRequest) and not _is_inverted(request):
                return request


def _is_inverted(request: Any) -> bool:
    """Return True if a range ends before it begins. etcd's decision then depends on the shape of its interval tree."""
    if isinstance(request, pb.TxnRequest):
        leaves = [leaf for operation in (*request.success, *request.failure) for _, leaf in operation.ListFields()]
        return any(map(_is_inverted, [*request.compare, *leaves]))
    return getattr(request, "range_end", b"") not in {b"", b"\x00"} and request.range_end <= request.key


class AuthRequests:
    """An endless, seeded sequence of callers and requests for an empty store."""

    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)
        self._requests = _CheckedRequests(seed)

    def __iter__(self) -> Iterator[tuple[str, Any]]:
        yield from self._set_up()
        steps = [
            self._use,
            self._lease,
            self._stream,
            self._manage,
            self._replace_credential,
            self._stranger,
            self._toggle,
        ]
        while True:
            yield from self._random.choices(steps, [55, 5, 12, 25, 2, 5, 0.3])[0]()

    def _set_up(self) -> Iterator[tuple[str, Any]]:
        yield "", pb.AuthEnableRequest()
        for name in ("root", *USERS):
            yield "", pb.AuthUserAddRequest(name=name, password="secret")
        yield "", pb.AuthEnableRequest()
        for user, role in zip(("root", *USERS), ("root", *ROLES), strict=True):
            yield "", pb.AuthRoleAddRequest(name=role)
            yield "", pb.AuthUserGrantRoleRequest(user=user, role=role)
        for role in ROLES * 3:
            yield "", pb.AuthRoleGrantPermissionRequest(name=role, perm=self._permission())
        yield from self._toggle()

    def _toggle(self) -> Iterator[tuple[str, Any]]:
        yield "root", pb.AuthDisableRequest()
        yield from self._use()
        yield _login("root")
        yield "", pb.AuthEnableRequest()
        yield from self._stranger("root")
        yield from map(_login, ("root", *USERS))

    def _use(self) -> Iterator[tuple[str, Any]]:
        yield self._random.choice(["root", *USERS]), self._requests.checked()

    def _lease(self) -> Iterator[tuple[str, Any]]:
        choice, lease = self._random.choice, self._random.randint(11, 13)
        yield choice(USERS), pb.LeaseGrantRequest(ID=lease, TTL=1000)
        for user in ("root", choice(USERS)):
            yield user, pb.PutRequest(key=choice(KEYS), lease=lease)
        user = choice(USERS)
        yield user, pb.LeaseTimeToLiveRequest(ID=lease, keys=True)
        yield user, pb.LeaseKeepAliveRequest(ID=lease)
        yield user, pb.LeaseLeasesRequest()
        yield choice(USERS), pb.LeaseRevokeRequest(ID=lease)

    def _stream(self) -> Iterator[tuple[str, Any]]:
        # etcd checks only the first key of a watch without an end, so those begin where such a permission does.
        key, end = self._random.choice([*PERMITTED, (b"a", b"c"), (b"b", b"e"), (b"b", b"")])
        watch = pb.WatchRequest(create_request={"key": key, "range_end": end, "watch_id": self._random.choice([0, 7])})
        renewal = pb.LeaseKeepAliveRequest(ID=self._random.randint(11, 14))
        yield self._random.choice(USERS), self._random.choice([watch, watch, renewal])

    def _stranger(self, user: str = "") -> Iterator[tuple[str, Any]]:
        """Send a request without a token, or with a user's former token."""
        requests = [
            pb.RangeRequest(key=b"a"),
            pb.PutRequest(key=b"a"),
            pb.DeleteRangeRequest(key=b"a"),
            pb.TxnRequest(compare=[{"key": b"a"}]),
            pb.WatchRequest(create_request={"key": b"a"}),
            pb.AuthUserListRequest(),
            pb.AuthRoleAddRequest(name="mine"),
        ]
        yield user, self._random.choice(requests)

    def _replace_credential(self) -> Iterator[tuple[str, Any]]:
        user = self._random.choice(USERS)
        if self._random.random() < 0.5:
            yield "root", pb.AuthUserChangePasswordRequest(name=user, password="secret")
            yield "", pb.AuthenticateRequest(name=user, password="wrong")
        else:
            yield "root", pb.AuthUserDeleteRequest(name=user)
            yield "root", pb.AuthUserAddRequest(name=user, password="secret")
            yield "root", pb.AuthUserGrantRoleRequest(user=user, role=self._random.choice(ROLES))
        yield from self._stranger(user)
        yield _login(user)

    def _manage(self) -> Iterator[tuple[str, Any]]:
        choice, permission = self._random.choice, self._permission()
        user, role = choice([*USERS, *USERS, "missing"]), choice([*ROLES, *ROLES, "missing"])
        invalid = [
            pb.AuthUserAddRequest(name=choice(["", "ann"]), options={"no_password": True}),
            pb.AuthUserDeleteRequest(name=choice(["root", "missing"])),
            pb.AuthUserChangePasswordRequest(name="missing", password="secret"),
            pb.AuthUserRevokeRoleRequest(name="root", role="root"),
            pb.AuthRoleAddRequest(name=""),
            pb.AuthRoleDeleteRequest(role="root"),
            pb.AuthRoleGrantPermissionRequest(name=role, perm=choice([None, {}, {"key": b"b", "range_end": b"a"}])),
        ]
        weighted = [
            (4, pb.AuthUserGrantRoleRequest(user=user, role=role)),
            (2, pb.AuthUserRevokeRoleRequest(name=user, role=role)),
            (2, pb.AuthRoleAddRequest(name=choice(ROLES))),
            (0.5, pb.AuthRoleDeleteRequest(role=role)),
            (6, pb.AuthRoleGrantPermissionRequest(name=role, perm=permission)),
            (4, pb.AuthRoleRevokePermissionRequest(role=role, key=permission.key, range_end=permission.range_end)),
            (2, pb.AuthUserGetRequest(name=user)),
            (3, pb.AuthRoleGetRequest(role=role)),
            (2, choice([pb.AuthUserListRequest(), pb.AuthRoleListRequest(), pb.AuthEnableRequest()])),
            (3, choice(invalid)),
        ]
        weights, requests = zip(*weighted, strict=True)
        yield choice(["root", "root", "root", choice(USERS)]), self._random.choices(requests, weights)[0]

    def _permission(self) -> auth_pb2.Permission:
        key, end = self._random.choice(PERMITTED)
        return auth_pb2.Permission(permType=self._random.choice([READ, WRITE, READWRITE]), key=key, range_end=end)


def _login(user: str) -> tuple[str, Any]:
    return "", pb.AuthenticateRequest(name=user, password="secret")

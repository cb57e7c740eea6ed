"""A running etcd as the source or the target of a migration."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection, Sequence
from typing import Any, Final

from replica.gateways.etcd.ranges import END
from replica.kv.auth.records import AuthRecords, Role, User
from replica.kv.operations import KeyValue
from replica.rpc import Channel, Metadata, RpcError, Status, TlsFiles
from replica.wire.etcd import rpc_pb2 as pb

from .accounts import to_role
from .model import Accounts, MigrationError, from_etcd
from .staging import MISREAD, Stage, batches

PAGE_KEYS_MIN: Final = 16
PAGE_KEYS_MAX: Final = 8192
PAGE_BYTES: Final = 8 << 20
"""Pages grow and shrink towards this size. etcd counts all remaining keys for each page, so large ones are cheaper."""

MESSAGE_BYTES_MAX: Final = 256 << 20

TRANSACTION_READS: Final = 64
"""Reads in one transaction: half of etcd's default limit."""

CALL_TIMEOUT_S: Final = 30.0


class EtcdCallError(MigrationError):
    """etcd answered a call with an error."""

    def __init__(self, address: str, error: RpcError) -> None:
        super().__init__(f"{address}: {error.details()}")
        self.status = error.status


class Etcd:
    """Client of a running etcd, or of any server with its API."""

    how_to_empty = "empty that etcd with `etcdctl del --prefix ''`"
    warning = (
        "etcd has given the keys new revisions: restart every client, or its watches miss events and its conditions "
        "fail. To keep revisions, use `etcdctl snapshot save` on Synod and `etcdutl snapshot restore` instead"
    )

    def __init__(self, addresses: Sequence[str], *, tls: TlsFiles | None = None, user: str = "") -> None:
        """``user`` is ``name:password``. Raises `ValueError` for an address that cannot be parsed."""
        self._addresses = list(addresses)
        self._tls = tls
        self._user = user
        self._metadata: Metadata = ()
        self._channel = self._connect()

    def _connect(self) -> Channel:
        return Channel(self._addresses[0], self._tls, keepalive_s=None, message_bytes_max=MESSAGE_BYTES_MAX)

    async def close(self) -> None:
        """Close the connection."""
        await self._channel.close()

    async def _call(self, method: str, request: Any, answer: type[Any]) -> Any:
        """Call ``Service/Method``, trying each endpoint twice. Raises `MigrationError`."""
        problem = ""
        for _ in range(2 * len(self._addresses)):
            try:
                if self._user and not self._metadata:
                    await self._log_in()
                return answer.FromString(await self._unary(method, request))
            except RpcError as error:
                if error.status is Status.UNAUTHENTICATED and self._metadata:
                    self._metadata = ()  # the token has expired
                elif error.status not in {Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED}:
                    raise EtcdCallError(self._addresses[0], error) from None
                problem = error.details()
            await self._channel.close()
            self._addresses.append(self._addresses.pop(0))
            self._channel = self._connect()
        raise MigrationError(f"etcd does not answer at {', '.join(self._addresses)}: {problem}")

    async def _unary(self, method: str, request: Any) -> bytes:
        return await self._channel.unary(
            f"/etcdserverpb.{method}", request.SerializeToString(), metadata=self._metadata, timeout_s=CALL_TIMEOUT_S
        )

    async def _log_in(self) -> None:
        name, _, password = self._user.partition(":")
        answer = await self._unary("Auth/Authenticate", pb.AuthenticateRequest(name=name, password=password))
        self._metadata = (("token", pb.AuthenticateResponse.FromString(answer).token),)

    async def _range(self, **fields: Any) -> pb.RangeResponse:
        answer: pb.RangeResponse = await self._call("KV/Range", pb.RangeRequest(**fields), pb.RangeResponse)
        return answer

    # ------------------------------------------------------------------------------------------------------- reading

    async def count(self, revision: int = 0) -> int:
        """Return the number of keys, from etcd's own index."""
        return (await self._range(key=END, range_end=END, count_only=True, revision=revision)).count

    async def current_revision(self) -> int:
        """Return the store's current revision."""
        return (await self._range(key=END, count_only=True)).header.revision

    async def scan(self, revision: int) -> AsyncIterator[KeyValue]:
        """Yield all keys at a revision, ascending."""
        first, limit, more = END, PAGE_KEYS_MIN, True
        while more:
            try:
                page = await self._range(key=first, range_end=END, limit=limit, revision=revision)
            except EtcdCallError as error:
                if error.status is not Status.RESOURCE_EXHAUSTED or limit == 1:
                    raise
                limit = max(1, limit // 8)  # the page is too large for one message
                continue
            for each in page.kvs:
                yield from_etcd(each)
            if more := page.more:
                first = page.kvs[-1].key + b"\x00"
                limit = max(1, min(4 * limit, limit * PAGE_BYTES // page.ByteSize(), PAGE_KEYS_MAX))

    async def load(self, stage: Stage, revision: int = 0) -> None:
        """Copy one revision page by page, then the leases."""
        stage.revision = revision or await self.current_revision()
        async for item in self.scan(stage.revision):
            stage.put(item)
        listed = await self._call("Lease/LeaseLeases", pb.LeaseLeasesRequest(), pb.LeaseLeasesResponse)
        # The list comes from one member, which may lag behind the keys.
        for lease in {each.ID for each in listed.leases} | stage.keys_per_lease().keys():
            request = pb.LeaseTimeToLiveRequest(ID=lease)
            found = await self._call("Lease/LeaseTimeToLive", request, pb.LeaseTimeToLiveResponse)
            if found.grantedTTL > 0:
                stage.leases[lease] = found.grantedTTL

    async def verify(self, stage: Stage) -> None:
        """Look up every staged key by name, and have etcd count its keys."""

        async def looked_up() -> AsyncIterator[KeyValue]:
            for batch in batches(stage.by_key(), TRANSACTION_READS, PAGE_BYTES):
                reads = [pb.RangeRequest(key=each.key, revision=stage.revision) for each in batch]
                request = pb.TxnRequest(success=[pb.RequestOp(request_range=each) for each in reads])
                for response in (await self._call("KV/Txn", request, pb.TxnResponse)).responses:
                    for each in response.response_range.kvs:
                        yield from_etcd(each)

        staged = await stage.compare(looked_up(), MISREAD)
        if (counted := await self.count(stage.revision)) != staged:
            raise MigrationError(f"{MISREAD}: etcd counts {counted} keys, and {staged} were read")

    async def accounts(self) -> Accounts:
        """Return the users and roles. With authentication on, only the role ``root`` may list them."""
        try:
            users = await self._call("Auth/UserList", pb.AuthUserListRequest(), pb.AuthUserListResponse)
            roles = await self._call("Auth/RoleList", pb.AuthRoleListRequest(), pb.AuthRoleListResponse)
            records = AuthRecords(
                enabled=await self._requires_authentication(),
                users=tuple([await self._read_user(name) for name in users.users]),
                roles=tuple([await self._read_role(name) for name in roles.roles]),
            )
        except EtcdCallError as error:
            return Accounts(problem=str(error))
        return Accounts.of(records)

    async def _read_user(self, name: str) -> User:
        user = await self._call("Auth/UserGet", pb.AuthUserGetRequest(name=name), pb.AuthUserGetResponse)
        return User(name, roles=tuple(user.roles))

    async def _read_role(self, name: str) -> Role:
        role = await self._call("Auth/RoleGet", pb.AuthRoleGetRequest(role=name), pb.AuthRoleGetResponse)
        return to_role(name, role.perm)

    async def is_protected(self) -> bool:
        """Return True if this client needs a password or presents a certificate."""
        return bool(self._tls and self._tls.certificate) or await self._requires_authentication()

    async def _requires_authentication(self) -> bool:
        try:
            return bool((await self._call("Auth/AuthStatus", pb.AuthStatusRequest(), pb.AuthStatusResponse)).enabled)
        except EtcdCallError:  # etcd 3.4 lacks this call
            return bool(self._user)

    # ------------------------------------------------------------------------------------------------------- writing

    async def accepts(self, item: KeyValue) -> bool:
        """Return True if the key is within this etcd's request size limit. Writes nothing."""
        never = pb.Compare(key=END, target=pb.Compare.VERSION, result=pb.Compare.LESS, version=0)
        request = pb.TxnRequest(compare=[never], success=[pb.RequestOp(request_put=_put_of(item))])
        try:
            await self._call("KV/Txn", request, pb.TxnResponse)
        except EtcdCallError as error:
            if "too large" in str(error) or "larger than max" in str(error):
                return False
            raise
        return True

    async def put(self, items: Sequence[KeyValue]) -> None:
        """Write keys with their leases, one at a time to keep their order."""
        for item in items:
            await self._call("KV/Put", _put_of(item), pb.PutResponse)

    async def grant(self, lease: int, ttl_s: int) -> None:
        """Create a lease under its id, unless an earlier attempt has."""
        try:
            await self._call("Lease/LeaseGrant", pb.LeaseGrantRequest(ID=lease, TTL=ttl_s), pb.LeaseGrantResponse)
        except EtcdCallError as error:
            if "lease already exists" not in str(error):
                raise

    async def renew(self, leases: Collection[int]) -> None:
        """Send one keep-alive for each lease."""
        if not leases:
            return
        responses = _ResponseCounter(len(leases))
        call = self._channel.open("/etcdserverpb.Lease/LeaseKeepAlive", responses, metadata=self._metadata)
        for lease in leases:
            call.send(pb.LeaseKeepAliveRequest(ID=lease).SerializeToString())
        try:
            async with asyncio.timeout(CALL_TIMEOUT_S):
                await responses.complete
        except TimeoutError:
            raise MigrationError(f"{self._addresses[0]}: timed out renewing leases") from None
        finally:
            call.cancel()


def _put_of(item: KeyValue) -> pb.PutRequest:
    return pb.PutRequest(key=item.key, value=item.value, lease=item.lease)


class _ResponseCounter:
    """Counts the responses of a streaming call."""

    def __init__(self, count: int) -> None:
        self._missing = count
        self.complete: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def message(self, _data: bytes, /) -> None:
        self._missing -= 1
        if not self._missing and not self.complete.done():
            self.complete.set_result(None)

    def half_closed(self) -> None: ...

    def writable(self) -> None: ...

    def ended(self, _status: Status, details: str, _trailers: Metadata, /) -> None:
        if not self.complete.done():
            self.complete.set_exception(MigrationError(f"leases cannot be renewed: {details}"))

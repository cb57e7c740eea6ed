"""Calls, their retries and the login."""

import asyncio
from itertools import count

from replica.rpc import RpcError, Status
from replica.wire.etcd import election_pb2, lock_pb2, rpc_pb2
from tests.store_simulation.accounts import PASSWORD
from tests.store_simulation.world.scheduler import SCHEDULER

from .balancer import RoundRobin
from .lessor import Lessor

REPEATABLE = {"Range", "LeaseGrant", "LeaseRevoke", "LeaseTimeToLive", "LeaseLeases", "Authenticate"}
"""These are repeated after `UNAVAILABLE`. No other write is, and no call of the lock and election services."""

ATTEMPTS_MAX = 100
BACKOFF_S = 0.025
INVALID_TOKEN = "etcdserver: invalid auth token"
NO_CONNECTION = "there is no connection available"
"""After this text any call is repeated."""

VERSION = (("client-api-version", "3.5"),)

_MODULES = {"Lock": lock_pb2, "Election": election_pb2}


def _describe(method):
    """Return the path, the request class and the response class of ``Service/Method``."""
    service, name = method.split("/")
    module = _MODULES.get(service, rpc_pb2)
    found = module.DESCRIPTOR.services_by_name[service].methods_by_name[name]
    classes = (getattr(module, each.name) for each in (found.input_type, found.output_type))
    return f"/{module.DESCRIPTOR.package}.{method}", *classes


def _was_not_begun(error):
    """grpc-go itself repeats such a call, once."""
    return "did not begin the call" in error.details() or "REFUSED_STREAM" in error.details()


class GoClient:
    def __init__(self, cluster, random, user="", *, renews_login=True):
        """Without ``renews_login``, a call fails if its token is refused."""
        self._renews_login = renews_login
        self.balancer = RoundRobin(cluster, random.randrange(60))
        self.lessor = Lessor(self, 1 + cluster.plan.drift)
        self._user, self._token = user, ""

    async def call(self, method, node=None, *, timeout_s=2, require_leader=False, **fields):
        """Make a unary call; with ``node``, as a client that knows no other member. Raises `RpcError`."""
        try:
            async with asyncio.timeout(timeout_s) as timeout:
                return await self._call(method, node, timeout.when(), require_leader, fields)
        except TimeoutError:
            raise RpcError(Status.DEADLINE_EXCEEDED, "context deadline exceeded") from None

    async def _call(self, method, node, deadline, require_leader, fields):
        path, request, response = _describe(method)
        is_repeatable, was_refused = method.partition("/")[2] in REPEATABLE, False
        for attempt in count(1):
            metadata = VERSION if method == "Auth/Authenticate" else await self._metadata(node, require_leader)
            channel = await self._pick(node)
            options = {"metadata": metadata, "timeout_s": deadline - asyncio.get_running_loop().time()}
            try:
                return response.FromString(await channel.unary(path, request(**fields).SerializeToString(), **options))
            except RpcError as error:
                if error.code() == Status.INTERNAL:
                    SCHEDULER.fail("exception", error)
                if _was_not_begun(error) and not was_refused:
                    was_refused = True
                    continue
                may_repeat = is_repeatable or error.details() == NO_CONNECTION
                if error.details() == INVALID_TOKEN and self._renews_login:
                    self.forget_token()
                elif not may_repeat or error.code() != Status.UNAVAILABLE or attempt >= ATTEMPTS_MAX:
                    raise
            await asyncio.sleep(BACKOFF_S)
        raise AssertionError

    async def stream(self, method, node=None, *, require_leader=False):
        """Log in, and open a stream. Its requests are dictionaries of fields. Raises `RpcError` if the login fails."""
        self.forget_token()
        path, request, response = _describe(method)
        metadata = await self._metadata(node, require_leader)
        channel = await self._pick(node)
        stub = channel.stream_stream(path, lambda fields: request(**fields).SerializeToString(), response.FromString)
        return stub(metadata=metadata)

    def forget_token(self):
        self._token = ""

    async def _pick(self, node):
        return await self.balancer.pick() if node is None else self.balancer.subchannel(node).channel

    async def _metadata(self, node, require_leader):
        if self._user and not self._token:
            login = await self.call("Auth/Authenticate", node, timeout_s=60, name=self._user, password=PASSWORD)
            self._token = login.token
        return VERSION + (("token", self._token),) * bool(self._user) + (("hasleader", "true"),) * require_leader

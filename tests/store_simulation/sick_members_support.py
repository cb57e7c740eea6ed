"""The helpers that `test_sick_members` shares with other tests."""

import asyncio
from contextlib import asynccontextmanager

from replica.gateways.etcd import errors
from replica.gateways.etcd.admission import REQUIRE_LEADER
from replica.rpc import Channel
from replica.wire.etcd import rpc_pb2 as pb
from tests.support.etcd_auth import UsersClient

from .cluster import eventually
from .sickness import stall

THREADED = {"sync_mode": "thread"}
GO_CLIENT = (errors.GO_CLIENT_FIELD, "3.5")


class Client(UsersClient):
    """A client of one member. It asks for a leader, and repeats nothing."""

    def __init__(self, node, tokens=None, metadata=(REQUIRE_LEADER,)):
        super().__init__(Channel(node.endpoint, message_bytes_max=64 << 20), tokens)
        self._extra = metadata

    def _metadata(self, user):
        return (*super()._metadata(user), *self._extra)

    async def watch(self, user="", **fields):
        stream = self.stream(user, "Watch", pb.WatchRequest(create_request=fields))
        created = await stream.next()
        assert (created.created, created.canceled) == (True, False)
        return stream


def is_forwarding(node):
    return node.replica._gateway.store.forwarding


@asynccontextmanager
async def stalled(node):
    async with stall(None, node):
        yield
    await eventually(lambda: not is_forwarding(node), "the recovery")
    await asyncio.sleep(0.5)  # the streams return

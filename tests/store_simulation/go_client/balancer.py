"""grpc-go's round robin: a connection to every member, and each call on the next one that is ready."""

import asyncio

from replica.rpc import Channel
from tests.store_simulation.world.scheduler import SCHEDULER

RECONNECT_S = 1.0
"""grpc-go's first backoff. Its growth is left out."""

KEEPALIVE_S = 10.0
POLL_S = 0.02


class Subchannel:
    """A connection is ready from the server's first settings until it breaks, or the server sends GOAWAY."""

    def __init__(self, node):
        self.channel = Channel(node.endpoint, keepalive_s=KEEPALIVE_S, keepalive_timeout_s=KEEPALIVE_S)
        self._connected_at = -RECONNECT_S

    def poll(self):
        """Return True if the connection is ready. Otherwise see to it that one is being made."""
        link = self.channel._link
        if link is not None and link.connection.failure is None and not link.connection.going_away:
            return link.connection.opened
        if SCHEDULER.now >= self._connected_at + RECONNECT_S:
            self._connected_at = SCHEDULER.now
            self.channel._connect()
        return False


class RoundRobin:
    """It always knows the members, as with ``AutoSyncInterval``."""

    def __init__(self, cluster, position):
        self._cluster, self._position = cluster, position
        self._subchannels = {}

    def subchannel(self, node):
        if node.id not in self._subchannels:
            self._subchannels[node.id] = Subchannel(node)
        return self._subchannels[node.id]

    def _endpoints(self):
        return [*self._cluster.members, *self._cluster.further_endpoints]

    async def pick(self):
        """Return the next channel. The client asks gRPC to wait until there is one."""
        while not (ready := [each for each in map(self.subchannel, self._endpoints()) if each.poll()]):
            await asyncio.sleep(POLL_S)
        self._position += 1
        return ready[self._position % len(ready)].channel

"""The helpers that `test_nearby_reads` shares with other tests."""

import asyncio

from replica.client import Options
from replica.client.transport.grpc import GrpcPort

FAR_S = 0.04


class DistantPort(GrpcPort):
    """Delays the responses of all replicas but the `near` one, and withholds those of the `paused` one."""

    def __init__(self, url, near):
        super().__init__(url, Options().port_options())
        self.near, self.paused = near, ""
        self.read_streams = 0

    async def attach(self, endpoint, hello):
        self.read_streams += hello.follower_reads
        return DistantStream(self, endpoint, await super().attach(endpoint, hello))


class DistantStream:
    def __init__(self, port, endpoint, stream):
        self._port, self._endpoint, self._stream = port, endpoint, stream
        self.send, self.close = stream.send, stream.close

    async def receive(self):
        frame = await self._stream.receive()
        while self._endpoint == self._port.paused:
            frame = await self._stream.receive()
        await asyncio.sleep(0 if self._endpoint == self._port.near else FAR_S)
        return frame

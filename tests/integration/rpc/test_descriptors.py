"""A server that is short of file descriptors."""

import asyncio
import socket

from replica.rpc import Server
from replica.rpc.frames import PREFACE, settings

from .pairs import on_both_loops


@on_both_loops
async def test_connections_beyond_the_descriptors_are_closed_at_once_and_later_ones_served():
    loop, server = asyncio.get_running_loop(), Server()
    port = await server.listen("127.0.0.1:0")
    try:
        unlimited, server.descriptors_max = server.descriptors_max, 3
        with socket.create_connection(("127.0.0.1", port)) as refused:
            refused.setblocking(False)
            assert await loop.sock_recv(refused, 1) == b""
        server.descriptors_max = unlimited
        with socket.create_connection(("127.0.0.1", port)) as served:
            served.sendall(PREFACE + settings({}))
            served.setblocking(False)
            assert await loop.sock_recv(served, 1)
    finally:
        await server.stop(0)

"""A test service with every call type, which runs unchanged on grpcio's server and ours."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import grpc

SERVICE = "tests.Kinds"


def path(name: str) -> str:
    """Return the request path of a method."""
    return f"/{SERVICE}/{name}"


class EchoService:
    """Handlers on plain bytes."""

    def __init__(self) -> None:
        self.cancelled = asyncio.Event()
        """A handler was cancelled."""
        self.started = asyncio.Event()
        """`hang` has begun."""

    async def echo(self, request: bytes, _context: Any) -> bytes:
        return request

    async def count(self, request: bytes, _context: Any) -> AsyncIterator[bytes]:
        for number in range(int(request)):
            yield b"%d" % number

    async def join(self, requests: AsyncIterator[bytes], _context: Any) -> bytes:
        return b"".join([request async for request in requests])

    async def chat(self, requests: AsyncIterator[bytes], context: Any) -> None:
        async for request in requests:
            await context.write(request)

    async def read(self, _requests: Any, context: Any) -> None:
        """The same as `chat`, with the context alone."""
        while (request := await context.read()) is not grpc.aio.EOF:
            await context.write(request)

    async def fail(self, request: bytes, context: Any) -> bytes:
        context.set_trailing_metadata((("why", "asked"), ("raw-bin", bytes(range(256)))))
        await context.abort(grpc.StatusCode.DATA_LOSS, request.decode())
        raise AssertionError("abort returned")

    async def describe(self, _request: bytes, context: Any) -> bytes:
        """Echo the request metadata in the headers and trailers, and describe the peer and deadline."""
        found = tuple((key, value) for key, value in context.invocation_metadata() if key.startswith("x-"))
        await context.send_initial_metadata((*found, ("first", "hello")))
        context.set_trailing_metadata((*found, ("farewell", "bye")))
        remaining = context.time_remaining()
        return f"{context.peer().partition(':')[0]} {'no end' if remaining is None else 'ends'}".encode()

    async def hang(self, _request: bytes, _context: Any) -> bytes:
        self.started.set()
        try:
            await asyncio.Event().wait()
        finally:
            self.cancelled.set()
        raise AssertionError("it never ends")

    def handler(self) -> grpc.GenericRpcHandler:
        """For ``add_generic_rpc_handlers``."""
        methods: dict[str, Any] = {
            "Echo": grpc.unary_unary_rpc_method_handler(self.echo),
            "Count": grpc.unary_stream_rpc_method_handler(self.count),
            "Join": grpc.stream_unary_rpc_method_handler(self.join),
            "Chat": grpc.stream_stream_rpc_method_handler(self.chat),
            "Read": grpc.stream_stream_rpc_method_handler(self.read),
            "Fail": grpc.unary_unary_rpc_method_handler(self.fail),
            "Describe": grpc.unary_unary_rpc_method_handler(self.describe),
            "Hang": grpc.unary_unary_rpc_method_handler(self.hang),
        }
        return grpc.method_handlers_generic_handler(SERVICE, methods)

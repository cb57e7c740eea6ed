"""Fixtures that pair our gRPC engine with itself and with grpcio, on both event loops."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any

import grpc
import pytest
import uvloop

from replica.rpc import Channel, Server

from .services import EchoService

MESSAGE_BYTES_MAX = 17 << 20
OPTIONS = [("grpc.max_receive_message_length", MESSAGE_BYTES_MAX), ("grpc.max_send_message_length", MESSAGE_BYTES_MAX)]

LOOPS = {"uvloop": uvloop.new_event_loop, "asyncio": asyncio.new_event_loop}

PAIRS = ("ours to ours", "ours to grpcio", "grpcio to ours")
"""The channel's implementation, then the server's."""


@asynccontextmanager
async def our_server(**options: Any) -> AsyncIterator[SimpleNamespace]:
    """Serve `EchoService` with our engine."""
    service = EchoService()
    server = Server(message_bytes_max=MESSAGE_BYTES_MAX, **options)
    server.add_generic_rpc_handlers((service.handler(),))
    port = await server.listen("127.0.0.1:0")
    try:
        yield SimpleNamespace(address=f"127.0.0.1:{port}", service=service, server=server)
    finally:
        await server.stop()


@asynccontextmanager
async def grpcio_server() -> AsyncIterator[SimpleNamespace]:
    """Serve `EchoService` with grpcio."""
    service = EchoService()
    server = grpc.aio.server(options=[*OPTIONS, ("grpc.so_reuseport", 0)])
    server.add_generic_rpc_handlers((service.handler(),))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        yield SimpleNamespace(address=f"127.0.0.1:{port}", service=service, server=server)
    finally:
        await server.stop(None)


@asynccontextmanager
async def connected(pair: str) -> AsyncIterator[SimpleNamespace]:
    """Yield the channel and server of one of `PAIRS`."""
    channel_of, _, server_of = pair.partition(" to ")
    async with our_server() if server_of == "ours" else grpcio_server() as served:
        channel: Any
        if channel_of == "ours":
            channel = Channel(served.address, message_bytes_max=MESSAGE_BYTES_MAX)
        else:
            channel = grpc.aio.insecure_channel(served.address, options=OPTIONS)
        try:
            yield SimpleNamespace(channel=channel, **vars(served))
        finally:
            await channel.close()


def on_both_loops(test: Callable[..., Coroutine[Any, Any, None]]) -> Any:
    """Run a coroutine test on uvloop and on asyncio's own loop."""

    def run(loop: str, **arguments: Any) -> None:
        with asyncio.Runner(loop_factory=LOOPS[loop]) as runner:
            runner.run(test(**arguments))

    return _parametrize(run, test, loop=LOOPS)


def with_each_pair(test: Callable[..., Coroutine[Any, Any, None]]) -> Any:
    """Run a test that takes ``pair`` with each of `PAIRS`, on both loops."""

    async def run(pair: str, **arguments: Any) -> None:
        async with connected(pair) as found:
            await test(pair=found, **arguments)

    return on_both_loops(_parametrize(run, test, pair=PAIRS))


def _parametrize(run: Callable[..., Any], test: Callable[..., Any], **values: Any) -> Any:
    """Give ``run`` the test's name and signature, and parametrize it with ``values``."""
    parameters = dict(inspect.signature(test).parameters)
    for name in values:
        parameters[name] = inspect.Parameter(name, inspect.Parameter.POSITIONAL_OR_KEYWORD)
    run.__name__, run.__doc__, run.__module__ = test.__name__, test.__doc__, test.__module__
    run.__signature__ = inspect.Signature(list(parameters.values()))  # type: ignore[attr-defined]
    run.pytestmark = [*getattr(test, "pytestmark", [])]  # type: ignore[attr-defined]
    for name, each in values.items():
        run = pytest.mark.parametrize(name, list(each))(run)
    return run

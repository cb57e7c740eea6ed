"""The console's HTTP protocol writes a short response at once, and does not buffer a long one."""

import asyncio
from unittest.mock import Mock

import pytest
import uvicorn
from starlette.responses import Response
from uvicorn.server import ServerState

from synod.console.web.coalescing import BUFFER_BYTES_MAX, CoalescingProtocol, CoalescingTransport


def socket_transport():
    transport = Mock(spec=asyncio.Transport)
    transport.is_closing.side_effect = lambda: transport.close.called
    transport.get_extra_info.return_value = None
    return transport


@pytest.mark.parametrize("connection", [b"keep-alive", b"close"])
async def test_the_headers_and_the_body_are_one_write(connection):
    transport, state = socket_transport(), ServerState()
    config = uvicorn.Config(Response(b"{}"), interface="asgi3", log_config=None)
    protocol = CoalescingProtocol(config=config, server_state=state, app_state={})
    protocol.connection_made(transport)
    protocol.data_received(b"GET / HTTP/1.1\r\nHost: localhost\r\nConnection: %s\r\n\r\n" % connection)
    await asyncio.wait(state.tasks)
    protocol.connection_lost(None)
    (written,) = [each.args[0] for each in transport.write.call_args_list]
    assert written.startswith(b"HTTP/1.1 200")
    assert written.endswith(b"\r\n\r\n{}")


async def test_a_long_write_reaches_the_transport_at_once_and_in_order():
    transport, body = socket_transport(), bytes(BUFFER_BYTES_MAX)
    coalescing = CoalescingTransport(transport)
    coalescing.write(b"head")
    coalescing.writelines([b"er", body])
    transport.write.assert_called_once_with(b"header" + body)


async def test_endless_headers_are_refused():
    transport = socket_transport()
    config = uvicorn.Config(Response(b"{}"), interface="asgi3", log_config=None)
    protocol = CoalescingProtocol(config=config, server_state=ServerState(), app_state={})
    protocol.connection_made(transport)
    protocol.data_received(b"GET / HTTP/1.1\r\nHost: localhost\r\nCookie: " + b"a" * (1 << 20))
    assert transport.write.call_args.args[0].startswith(b"HTTP/1.1 400")

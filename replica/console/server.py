"""Runs the console under uvicorn: checks the TLS settings, binds the port, and serves until a signal arrives."""

from __future__ import annotations

import socket
from collections.abc import Callable

import uvicorn

from replica.addresses import join_address
from replica.client.errors import InvalidArgument
from replica.console.app import create_app
from replica.console.coalescing import CoalescingProtocol
from replica.console.settings import Settings, is_loopback


class StartupError(Exception):
    """The console cannot start with these settings."""


def serve(
    settings: Settings, *, certificate: str = "", key: str = "", plain: bool = False, ready: Callable[[str], None]
) -> None:
    """Serve until a signal arrives. ``ready`` is called with the URL once the port is listening."""
    if not (is_loopback(settings.host) or certificate or plain):
        raise StartupError(
            f"serving plain HTTP on {settings.host} would expose visitors' tokens: give --certificate and --key, "
            "or --plain behind a proxy that adds HTTPS"
        )
    try:
        listener = _listen(settings.host, settings.port)
    except OSError as error:
        raise StartupError(f"cannot listen at {settings.host}:{settings.port}: {error.strerror or error}") from None
    with listener:
        try:
            config = uvicorn.Config(
                create_app(settings),
                http=CoalescingProtocol,
                log_level="warning",
                access_log=False,
                server_header=False,
                timeout_graceful_shutdown=1,
                ssl_certfile=certificate or None,
                ssl_keyfile=key or None,
            )
            config.load()
        except InvalidArgument as error:
            raise StartupError(str(error)) from None
        except OSError as error:
            raise StartupError(f"{certificate}, {key or 'no --key'}: {error.strerror or error}") from None
        port = listener.getsockname()[1]
        ready(f"{'https' if certificate else 'http'}://{join_address(settings.host, port)}{settings.base}/")
        uvicorn.Server(config).run(sockets=[listener])


def _listen(host: str, port: int) -> socket.socket:
    family, kind, protocol, _, address = socket.getaddrinfo(
        host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
    )[0]
    listener = socket.socket(family, kind, protocol)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind(address)
        listener.listen(128)
    except OSError:
        listener.close()
        raise
    return listener

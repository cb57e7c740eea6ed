"""Runs the console under uvicorn: checks the TLS settings, binds the ports, serves, and drains after a signal."""

from __future__ import annotations

import asyncio
import signal
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from types import FrameType
from typing import Any, Final, cast

import uvicorn
from prometheus_client import start_http_server

from replica.client.errors import InvalidArgument
from replica.client.port import scheme_of
from replica.text.addresses import join_address, split_address
from synod.console.app import create_app
from synod.console.auth.owner_only import OwnerOnlyProtocol
from synod.console.monitoring.metrics import ConsoleMetrics
from synod.console.monitoring.readiness import Readiness
from synod.console.settings import Settings, is_loopback
from synod.console.web.certificates import expiry_of, reloading_context
from synod.console.web.coalescing import CoalescingProtocol

CHECK_INTERVAL_S: Final = 5.0
"""How often the readiness checks run for the metrics."""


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
    is_private = scheme_of(settings.endpoints) in {"local", "file"} and not settings.allow_other_users
    if is_private and not is_loopback(settings.host):
        raise StartupError(
            f"the local store has no sign-in, so all who reach {settings.host} could read and change it: "
            "pass --allow-other-users if that is intended"
        )
    with ExitStack() as stack:
        try:
            listener = stack.enter_context(_listen(settings.host, settings.port))
        except OSError as error:
            raise StartupError(f"cannot listen at {settings.host}:{settings.port}: {error.strerror or error}") from None
        try:
            app = create_app(settings)
        except InvalidArgument as error:
            raise StartupError(str(error)) from None
        config = uvicorn.Config(
            app,
            http=OwnerOnlyProtocol if is_private else CoalescingProtocol,
            log_level="warning",
            access_log=False,
            server_header=False,
            timeout_graceful_shutdown=cast("Any", settings.drain_timeout_s),  # it is passed on as a float
        )
        config.load()
        try:
            config.ssl = reloading_context(certificate, key) if certificate else None
        except (OSError, ValueError) as error:
            raise StartupError(f"{certificate}, {key or 'no --key'}: {getattr(error, 'strerror', error)}") from None
        if settings.metrics_listen:
            certificates = {"https": certificate, "client": settings.tls_certificate}
            stack.enter_context(_serve_metrics(settings.metrics_listen, app.state.metrics, certificates))
        port = listener.getsockname()[1]
        ready(f"{'https' if certificate else 'http'}://{join_address(settings.host, port)}{settings.base}/")
        _DrainingServer(config, settings, app.state.readiness).run(sockets=[listener])


class _DrainingServer(uvicorn.Server):
    """After SIGTERM, keeps serving while it reports that it is not ready, until load balancers have noticed."""

    def __init__(self, config: uvicorn.Config, settings: Settings, readiness: Readiness) -> None:
        super().__init__(config)
        self._settings = settings
        self._readiness = readiness
        self._is_delayed = False

    def handle_exit(self, sig: int, frame: FrameType | None) -> None:
        self._is_delayed = sig == signal.SIGTERM and not self._readiness.draining  # a second signal ends the delay
        self._readiness.draining = True
        super().handle_exit(sig, frame)

    async def main_loop(self) -> None:
        checking = asyncio.create_task(self._keep_checking())
        try:
            await super().main_loop()
            loop = asyncio.get_running_loop()
            end = loop.time() + self._settings.drain_delay_s
            while self._is_delayed and loop.time() < end:  # noqa: ASYNC110 - a signal handler sets it
                await asyncio.sleep(0.1)
        finally:
            checking.cancel()

    async def _keep_checking(self) -> None:
        while self._settings.metrics_listen:
            await self._readiness.check()
            await asyncio.sleep(CHECK_INTERVAL_S)


@contextmanager
def _serve_metrics(address: str, metrics: ConsoleMetrics, certificates: dict[str, str]) -> Iterator[None]:
    """Serve the metrics on a thread of their own, so that a busy console can still be scraped."""
    for name, path in certificates.items():
        if path:
            metrics.certificate_expiry.labels(name).set_function(partial(expiry_of, path))
    try:
        host, port = split_address(address)
        server, _ = start_http_server(port, host, metrics.registry)
    except (OSError, ValueError) as error:
        raise StartupError(f"cannot serve the metrics at {address}: {getattr(error, 'strerror', error)}") from None
    try:
        yield
    finally:
        server.shutdown()
        server.server_close()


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

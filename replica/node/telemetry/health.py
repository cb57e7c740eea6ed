"""Health for supervisors, reflection for tools, and the exposition of the metrics."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterable
from http import HTTPStatus
from typing import Any, Final, Protocol
from wsgiref.types import StartResponse, WSGIEnvironment

from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection
from prometheus_client import make_wsgi_app, start_http_server

from replica.node.config import split_address
from replica.node.errors import CannotListen
from replica.rpc import Server
from replica.wire import typed as wire

from .metrics import NodeMetrics

__all__ = ["MetricsServer", "HealthService"]

SERVICES: Final = (wire.SESSION, wire.ADMIN)

ALIVE: Final = "alive"
"""What supervisors ask for who want to know whether to restart the process: an open port says little, for the kernel
accepts connections to a process that has stopped."""


PROBE_TIMEOUT_S: Final = 10.0
"""How long the metrics listener waits for the event loop to run a probe."""


class HttpProbes(Protocol):
    """Health probes that are asked for by an HTTP path and query."""

    def serves(self, target: str, /) -> bool:
        """Return True if the target names a probe. Called from any thread."""

    async def run(self, target: str, /) -> tuple[int, bytes, str]:
        """Return the HTTP status, the body and its content type."""


class HealthService:
    """`grpc.health.v1` on the clients' listener.

    Serving means ready: this replica would take linearizable commands itself, or knows a leader that it can
    reach, to whom it sends clients on. Everything else is not serving: waiting to join or to be admitted,
    no leader, stopping. The service `ALIVE` serves for as long as the process can answer at all.
    """

    def __init__(self, server: Server) -> None:
        """Adds the services to ``server``, which must not have been started."""
        self._servicer = health.aio.HealthServicer()
        stock: Any = server  # both libraries are told of grpcio's servers alone
        health_pb2_grpc.add_HealthServicer_to_server(self._servicer, stock)
        names = (*SERVICES, health.SERVICE_NAME, reflection.SERVICE_NAME)
        reflection.enable_server_reflection(names, stock)
        self._pending: Any = None

    async def set(self, ready: bool) -> None:
        """Tell whoever asks or watches."""
        status = health_pb2.HealthCheckResponse.SERVING if ready else health_pb2.HealthCheckResponse.NOT_SERVING
        for name in ("", *SERVICES):
            await self._servicer.set(name, status)
        await self._servicer.set(ALIVE, health_pb2.HealthCheckResponse.SERVING)


class MetricsServer:
    """Metrics over HTTP, in Prometheus' format, from a thread of its own."""

    def __init__(self, address: str, metrics: NodeMetrics, probes: HttpProbes | None = None) -> None:
        """``probes`` are served too, for supervisors that have no client certificate. Raises `CannotListen`."""
        host, port = split_address(address)
        try:
            self._server, self._thread = start_http_server(port, host, metrics.registry)
        except (OSError, socket.gaierror) as error:
            raise CannotListen(f"listen.metrics: cannot listen on {address}: {error.strerror or error}") from error
        if probes is not None:
            self._server.set_app(_ProbingApp(metrics, probes))

    @property
    def port(self) -> int:
        """The port that is listened on."""
        return int(self._server.server_port)

    def close(self) -> None:
        """Stop answering."""
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()


class _ProbingApp:
    """A WSGI application that runs probes on the replica's event loop, and serves the metrics on all other paths."""

    def __init__(self, metrics: NodeMetrics, probes: HttpProbes) -> None:
        self._metrics = make_wsgi_app(metrics.registry)
        self._probes = probes
        self._loop = asyncio.get_running_loop()

    def __call__(self, environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        target = f"{environ['PATH_INFO']}?{environ.get('QUERY_STRING', '')}"
        if not self._probes.serves(target):
            page: Iterable[bytes] = self._metrics(environ, start_response)
            return page
        running = asyncio.run_coroutine_threadsafe(self._probes.run(target), self._loop)
        try:
            status, body, content_type = running.result(PROBE_TIMEOUT_S)
        except TimeoutError:
            running.cancel()
            status, body, content_type = 503, b"the replica's event loop does not respond\n", "text/plain"
        start_response(f"{status} {HTTPStatus(status).phrase}", [("Content-Type", content_type)])
        return [body]

"""gRPC health and reflection services, and the HTTP server for Prometheus metrics and probes."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from http import HTTPStatus
from typing import Any, Final, Protocol
from wsgiref.types import StartResponse, WSGIEnvironment

from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection
from prometheus_client import make_wsgi_app

from replica.node.errors import CannotListen
from replica.rpc import Server
from replica.wire import typed as wire

from .health_state import HealthState
from .metrics import NodeMetrics
from .wsgi_servers import WsgiServers

SERVICES: Final = (wire.SESSION, wire.ADMIN)

ALIVE: Final = "alive"
"""Service name for liveness checks. An open port proves little: the kernel accepts connections for a stopped
process.
"""


PROBE_TIMEOUT_S: Final = 10.0
"""How long the metrics listener waits for the event loop to run a probe."""


class HttpProbes(Protocol):
    """Health probes that are selected by an HTTP path and query."""

    def serves(self, target: str, /) -> bool:
        """Return True if the target names a probe. Called from any thread."""

    async def run(self, target: str, /) -> tuple[int, bytes, str]:
        """Return the HTTP status, the body and its content type."""


class ReadinessProbes:
    """``/livez`` and ``/readyz`` of a replica without a gateway. Both fail if the event loop does not run them."""

    def __init__(self, state: HealthState) -> None:
        self._state = state

    def serves(self, target: str, /) -> bool:
        """See `HttpProbes.serves`."""
        return target.partition("?")[0] in {"/livez", "/readyz"}

    async def run(self, target: str, /) -> tuple[int, bytes, str]:
        """See `HttpProbes.run`."""
        problem = self._state.why_not_ready() if target.startswith("/readyz") else ""
        return 503 if problem else 200, f"{problem or 'ok'}\n".encode(), "text/plain; charset=utf-8"


class HealthService:
    """`grpc.health.v1` on the client listener.

    SERVING means ready: the replica accepts linearizable commands, or can reach a leader to redirect clients to. It is
    NOT_SERVING while a health problem is blocking. The service `ALIVE` is SERVING as long as the process responds.
    """

    def __init__(self) -> None:
        self._servicer = health.aio.HealthServicer()

    def add_to(self, server: Server) -> None:
        """Register health and reflection with ``server``, before it is started."""
        stock: Any = server  # both libraries are typed for grpcio's server only
        health_pb2_grpc.add_HealthServicer_to_server(self._servicer, stock)
        names = (*SERVICES, health.SERVICE_NAME, reflection.SERVICE_NAME)
        reflection.enable_server_reflection(names, stock)

    async def set(self, ready: bool) -> None:
        """Publish the replica's readiness."""
        status = health_pb2.HealthCheckResponse.SERVING if ready else health_pb2.HealthCheckResponse.NOT_SERVING
        for name in ("", *SERVICES):
            await self._servicer.set(name, status)
        await self._servicer.set(ALIVE, health_pb2.HealthCheckResponse.SERVING)


class MetricsServer:
    """Serves Prometheus metrics over HTTP, on threads of its own."""

    def __init__(self, address: str, metrics: NodeMetrics, probes: HttpProbes | None = None) -> None:
        """``probes`` are served too, for supervisors that have no client certificate. Raises `CannotListen`."""
        app = make_wsgi_app(metrics.registry) if probes is None else _ProbingApp(metrics, probes)
        try:
            self._servers = WsgiServers(address, app)
        except OSError as error:
            raise CannotListen(f"listen.metrics: cannot listen on {address}: {error.strerror or error}") from error

    @property
    def port(self) -> int:
        """The port of the first address."""
        return self._servers.port

    def close(self) -> None:
        """Stop the server."""
        self._servers.close()


class _ProbingApp:
    """A WSGI application that runs probes on the replica's event loop, and serves the metrics on all other paths."""

    def __init__(self, metrics: NodeMetrics, probes: HttpProbes) -> None:
        self._metrics = make_wsgi_app(metrics.registry)
        self._health = metrics.health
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
            problems = filter(None, ("the replica's event loop does not respond", self._health.why_not_ready()))
            status, body, content_type = 503, f"{': '.join(problems)}\n".encode(), "text/plain"
        start_response(f"{status} {HTTPStatus(status).phrase}", [("Content-Type", content_type)])
        return [body]

"""HTTP routes on the client listener: etcd's JSON API, health probes and metrics, over HTTP/1.1 and HTTP/2.

Every method is served under `/v3` and `/v3beta`. The probes, `/version` and `/metrics` have the same paths as in etcd.
To protect a store on loopback from cross-site requests and DNS rebinding, a request with an `Origin`, or with a `Host`
that is not the cluster's, is rejected unless the configuration allows it.
"""

from __future__ import annotations

import asyncio
import ipaddress
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from time import monotonic
from typing import Any, Final

from prometheus_client import CONTENT_TYPE_LATEST, generate_latest

from replica.client.errors import SynodError
from replica.gateways.store import Store
from replica.rpc import RpcError, Status
from replica.rpc.headers import Request as RequestHead
from replica.rpc.http import HttpStream
from replica.rpc.link import Link
from replica.text.addresses import host_of

from . import json as messages
from .admission import AdmissionController
from .errors import to_rpc_error
from .http2 import Http2Exchange
from .http_messages import JSON, TEXT, Request, Response
from .maintenance import CLUSTER_VERSION, VERSION
from .probes import CHECKS, Probes
from .services import Admission, CallerInfo, Method

PREFIXES: Final = ("/v3", "/v3beta")

_LOG = logging.getLogger(__name__)

_HTTP_STATUS: Final = {
    Status.OK: 200,
    Status.CANCELLED: 408,
    Status.INVALID_ARGUMENT: 400,
    Status.DEADLINE_EXCEEDED: 504,
    Status.NOT_FOUND: 404,
    Status.ALREADY_EXISTS: 409,
    Status.PERMISSION_DENIED: 403,
    Status.RESOURCE_EXHAUSTED: 429,
    Status.FAILED_PRECONDITION: 400,
    Status.ABORTED: 409,
    Status.OUT_OF_RANGE: 400,
    Status.UNIMPLEMENTED: 501,
    Status.UNAVAILABLE: 503,
    Status.UNAUTHENTICATED: 401,
}


class HttpError(Exception):
    """An error that is returned as an HTTP status and a line of text."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


class HttpRouter:
    """Routes HTTP requests. Calling it creates the asyncio protocol of an HTTP/1.1 connection."""

    def __init__(
        self, store: Store, methods: Iterable[Method], admission: AdmissionController, router: Admission, probes: Probes
    ) -> None:
        self._probes = probes
        self._writer = messages.ResponseWriter()
        self._store = store
        self._admission = admission
        self._router = router
        self._methods = {
            prefix + path: method
            for method in methods
            for path in (method.json, *method.json_aliases)
            if path
            for prefix in PREFIXES
        }
        self.pages: dict[str, Callable[[Request, Response], Awaitable[None]]] = {
            "/version": self._version,
            "/metrics": self._metrics,
        } | dict.fromkeys(("/health", *CHECKS), self._probe)
        """The handlers of GET requests. A probe also serves the paths of its checks."""
        config = store.engine.config.etcd
        self._origins = frozenset(origin.lower() for origin in config.origins)
        self._hosts = frozenset(host.lower() for host in config.hosts)

    def __call__(self) -> asyncio.Protocol:
        from .http1 import Http1Connection  # h11 is an extra

        return Http1Connection(self.respond)

    def accept_http2(self, link: Link, stream: HttpStream, head: RequestHead) -> Http2Exchange:
        """Accept an HTTP/2 request that is not gRPC."""
        return Http2Exchange(self.respond, link, stream, head)

    # ------------------------------------------------------------------------------------------- host and origin checks

    def check_source(self, headers: Mapping[str, str]) -> str:
        """Validate the host and origin. Return the allowed origin, or "" without one. Raises `HttpError`."""
        authority = headers.get("host", "")
        host = host_of(authority) or authority  # a malformed header must not pass for an absent one
        if not self._is_allowed_host(host):
            raise HttpError(403, "the request's host is not allowed: add its name to etcd.hosts to allow it")
        origin = headers.get("origin", "").lower()
        if origin and origin not in self._origins:
            raise HttpError(403, f"origin {origin} is not allowed: add it to etcd.origins to allow it")
        if not origin and headers.get("sec-fetch-site", "none") not in {"none", "same-origin"}:
            raise HttpError(403, "cross-site requests are not allowed")
        return origin

    def _is_allowed_host(self, host: str) -> bool:
        try:
            ipaddress.ip_address(host)
        except ValueError:
            pass
        else:
            return True  # an IP address is not subject to DNS rebinding
        engine = self._store.engine
        if host in {"", "localhost"} or host in self._hosts or engine.listeners.advertises(host):
            return True
        members = engine.driver.configuration.members if engine.started else ()
        return any(host == host_of(engine.address_of(member)[1]) for member in members)

    # ----------------------------------------------------------------------------------------------------------- routes

    async def respond(self, request: Request, response: Response) -> None:
        """Handle a request."""
        try:
            await self._route(request, response)
        except HttpError as error:
            response.text(error.status, str(error))
        except Exception:  # noqa: BLE001 - a failed request must not stop the replica
            _LOG.exception("request for %s failed", request.target)
            if not response.begun:
                response.text(500, "internal error; see the replica's log")

    async def _route(self, request: Request, response: Response) -> None:
        response.origin = self.check_source(request.headers)
        path = request.target.partition("?")[0]
        if request.verb == "OPTIONS" and response.origin:
            response.send(204, b"", TEXT)
        elif (method := self._methods.get(path)) is not None:
            _require_verb(request, "POST")
            await self._call(method, request, response)
        elif path in self.pages or self._probes.serves(path):
            _require_verb(request, "GET", "HEAD")
            await self.pages.get(path, self._probe)(request, response)
        elif path.startswith("/v2/"):
            raise HttpError(404, "synod: etcd's v2 API is not served; use a v3 client")
        else:
            raise HttpError(404, "404 page not found")

    async def _probe(self, request: Request, response: Response) -> None:
        response.send(*await self._probes.run(request.target))

    async def _version(self, _request: Request, response: Response) -> None:
        response.send(200, messages.dump({"etcdserver": VERSION, "etcdcluster": CLUSTER_VERSION}), JSON)

    async def _metrics(self, request: Request, response: Response) -> None:
        if not self._store.engine.config.etcd.public_metrics:
            if reason := self._store.engine.access.undecidable:
                raise HttpError(503, reason)
            try:
                await self._admission.authenticate(_caller_of(request))
            except (RpcError, SynodError) as cause:
                error = to_rpc_error(cause) if isinstance(cause, SynodError) else cause
                raise HttpError(_HTTP_STATUS[error.status], error.details()) from None
        response.send(200, generate_latest(self._store.engine.metrics.registry), CONTENT_TYPE_LATEST)

    # -------------------------------------------------------------------------------------------------- methods

    async def _call(self, method: Method, request: Request, response: Response) -> None:
        caller, began, unary, status = _caller_of(request), monotonic(), None, Status.CANCELLED
        log, path = self._store.engine.requests, f"/{method.service}/{method.name}"
        if method.streams:
            log.stream_opened(path)
        try:
            requests = list(messages.read(request.body, method.request))
            if method.streams:
                await self._stream(method, requests, caller, response)
            else:
                unary = requests[0]
                message = await self._router.run_unary(method, unary, caller)
                response.send(200, await self._writer.write(message), JSON)
            status = Status.OK
        except messages.MalformedRequest as error:
            status = Status.INVALID_ARGUMENT
            response.send(400, _error(str(error), status), JSON)
        except (RpcError, SynodError) as error:
            failure = to_rpc_error(error) if isinstance(error, SynodError) else error
            status = failure.status
            _fail(response, failure)
        finally:
            if unary is None:
                log.record_untimed(path, status)
            else:
                log.record_unary(path, unary, caller, began, status)

    async def _stream(self, method: Method, requests: list[Any], caller: CallerInfo, response: Response) -> None:
        async def request_stream() -> AsyncIterator[Any]:
            for request in requests:
                yield request

        stream = self._router.run_stream(method, request_stream() if method.takes_stream else requests[0], caller)
        try:
            async for message in stream:
                await response.send_chunk(b'{"result":' + await self._writer.write(message) + b"}\n")
        except RpcError as error:
            if not response.begun:
                raise
            fields = {
                "grpc_code": int(error.status),
                "http_code": _HTTP_STATUS.get(error.status, 500),
                "message": error.details(),
            }
            await response.send_chunk(messages.dump({"error": fields}) + b"\n")
        finally:
            await stream.aclose()  # type: ignore[attr-defined]  # it is a generator
        response.end()


def _caller_of(request: Request) -> CallerInfo:
    return CallerInfo(request.headers.items(), request.auth, request.peer, request.local)


def _require_verb(request: Request, *verbs: str) -> None:
    if request.verb not in verbs:
        raise HttpError(405, "Method Not Allowed")


def _fail(response: Response, error: RpcError) -> None:
    response.send(_HTTP_STATUS.get(error.status, 500), _error(error.details(), error.status), JSON)


def _error(text: str, status: Status) -> bytes:
    return messages.dump({"error": text, "message": text, "code": int(status)})

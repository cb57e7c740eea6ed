"""The HTTP routes on the clients' listener: etcd's JSON API, its probes and the metrics, over HTTP/1.1 and HTTP/2.

Scripts and clients without gRPC find every method under ``/v3`` and ``/v3beta``; the probes, ``/version`` and
``/metrics`` are where etcd has them. Who can open a page in a browser must not be able to have it write to a store on
loopback: a request that names the page it comes from, or a host that is none of the cluster's, is refused unless the
configuration allows it.
"""

from __future__ import annotations

import asyncio
import ipaddress
import logging
from collections.abc import AsyncIterator, Iterable, Mapping
from typing import Any, Final
from urllib.parse import urlsplit

from prometheus_client import CONTENT_TYPE_LATEST, generate_latest

from replica.client.errors import SynodError
from replica.gateways.store import Store
from replica.node.clients.access import Role
from replica.rpc import RpcError, Status
from replica.rpc.headers import Request as RequestHead
from replica.rpc.http import HttpStream
from replica.rpc.link import Link

from . import json as messages
from .access import AuthService, require_role
from .errors import to_rpc_error
from .http2 import Http2Exchange
from .http_messages import JSON, TEXT, Request, Response
from .maintenance import CLUSTER_VERSION, VERSION
from .probes import Probes
from .services import Admission, CallerInfo, Method

__all__ = ["HttpRouter"]

PREFIXES: Final = ("/v3", "/v3beta")

_LOG = logging.getLogger(__name__)

_HTTP: Final = {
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


class Refused(Exception):
    """A request that is answered by a status and a line of text."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


class HttpRouter:
    """The routes. Calling it makes the protocol of an HTTP/1.1 connection."""

    def __init__(
        self, store: Store, methods: Iterable[Method], admission: Admission, access: AuthService, probes: Probes
    ) -> None:
        self._probes = probes
        self._store = store
        self._admission = admission
        self._access = access
        self._methods = {
            prefix + path: method
            for method in methods
            for path in (method.json, *method.json_aliases)
            if path
            for prefix in PREFIXES
        }
        config = store.engine.config.etcd
        self._origins = frozenset(origin.lower() for origin in config.origins)
        self._hosts = frozenset(host.lower() for host in config.hosts)

    def __call__(self) -> asyncio.Protocol:
        from .http1 import Http1Connection  # h11 is an extra

        return Http1Connection(self.respond)

    def accept_http2(self, link: Link, stream: HttpStream, head: RequestHead) -> Http2Exchange:
        """Take an HTTP/2 request that is not gRPC."""
        return Http2Exchange(self.respond, link, stream, head)

    # ------------------------------------------------------------------------------------------------ who may ask

    def check_source(self, headers: Mapping[str, str]) -> str:
        """The page that may read the answer, if one asks. Raises `Refused`."""
        host = _host_of(headers.get("host", ""))
        if not self._is_ours(host):
            raise Refused(403, f"this store does not go by the name {host!r}: add it to etcd.hosts if it should")
        origin = headers.get("origin", "").lower()
        if origin and origin not in self._origins:
            raise Refused(403, f"pages of {origin} may not ask here: add it to etcd.origins if they should")
        if not origin and headers.get("sec-fetch-site", "none") not in {"none", "same-origin"}:
            raise Refused(403, "another page may not ask here")
        return origin

    def _is_ours(self, host: str) -> bool:
        try:
            ipaddress.ip_address(host)
        except ValueError:
            pass
        else:
            return True  # no name that somebody else could let point here
        if host in {"", "localhost"} or host in self._hosts:
            return True
        engine = self._store.engine
        members = engine.driver.configuration.members if engine.started else ()
        return any(host == _host_of(engine.address_of(member)[1]) for member in members)

    # ---------------------------------------------------------------------------------------------- what is there

    async def respond(self, request: Request, response: Response) -> None:
        """Answer a request."""
        try:
            await self._route(request, response)
        except Refused as refused:
            response.text(refused.status, str(refused))
        except Exception:  # noqa: BLE001 - one request must not cost the others their replica
            _LOG.exception("failed on a request for %s", request.target)
            if not response.begun:
                response.text(500, "the replica failed on this request; its log says more")

    async def _route(self, request: Request, response: Response) -> None:
        response.origin = self.check_source(request.headers)
        path = request.target.partition("?")[0]
        if request.verb == "OPTIONS" and response.origin:
            response.whole(204, b"", TEXT)
        elif (method := self._methods.get(path)) is not None:
            _require_verb(request, "POST")
            await self._call(method, request, response)
        elif self._probes.serves(path):
            _require_verb(request, "GET", "HEAD")
            response.whole(*await self._probes.run(request.target))
        elif path == "/version":
            _require_verb(request, "GET", "HEAD")
            response.whole(200, messages.dump({"etcdserver": VERSION, "etcdcluster": CLUSTER_VERSION}), JSON)
        elif path == "/metrics":
            _require_verb(request, "GET", "HEAD")
            self._metrics(request, response)
        elif path.startswith("/v2/"):
            raise Refused(404, "synod: etcd's v2 API is not served; use a v3 client")
        else:
            raise Refused(404, "404 page not found")

    def _metrics(self, request: Request, response: Response) -> None:
        try:
            require_role(self._access.admit(request.headers.items()), Role.READ, "metrics")
        except RpcError as error:
            raise Refused(_HTTP[error.status], error.details()) from None
        response.whole(200, generate_latest(self._store.engine.metrics.registry), CONTENT_TYPE_LATEST)

    # -------------------------------------------------------------------------------------------------- methods

    async def _call(self, method: Method, request: Request, answer: Response) -> None:
        try:
            requests = list(messages.read(request.body, method.request))
            caller = CallerInfo(request.headers.items(), request.auth, request.peer)
            if method.stream is not None:
                await self._stream(method, requests, caller, answer)
                return
            grant = self._admission.admit(method, caller)
            assert method.answer is not None
            answer.whole(200, await messages.write_response(await method.answer(requests[0], grant)), JSON)
        except messages.MalformedRequest as error:
            answer.whole(400, _error(str(error), Status.INVALID_ARGUMENT), JSON)
        except SynodError as error:
            _fail(answer, to_rpc_error(error))
        except RpcError as error:
            _fail(answer, error)

    async def _stream(self, method: Method, requests: list[Any], caller: CallerInfo, answer: Response) -> None:
        async def given() -> AsyncIterator[Any]:
            for request in requests:
                yield request

        stream = self._admission.answers(method, given() if method.takes_stream else requests[0], caller)
        try:
            async for message in stream:
                await answer.piece(b'{"result":' + await messages.write_response(message) + b"}\n")
        except RpcError as error:
            if not answer.begun:
                raise
            told = {
                "grpc_code": int(error.status),
                "http_code": _HTTP.get(error.status, 500),
                "message": error.details(),
            }
            await answer.piece(messages.dump({"error": told}) + b"\n")
        finally:
            await stream.aclose()  # type: ignore[attr-defined]  # it is a generator
        answer.end()


def _require_verb(request: Request, *verbs: str) -> None:
    if request.verb not in verbs:
        raise Refused(405, "Method Not Allowed")


def _fail(answer: Response, error: RpcError) -> None:
    answer.whole(_HTTP.get(error.status, 500), _error(error.details(), error.status), JSON)


def _error(text: str, status: Status) -> bytes:
    return messages.dump({"error": text, "message": text, "code": int(status)})


def _host_of(authority: str) -> str:
    """The name in ``name:port`` or ``[address]:port``, or with no port; nobody's when there is none to be read."""
    try:
        return (urlsplit(f"//{authority}").hostname or "").lower()
    except ValueError:
        return "?"

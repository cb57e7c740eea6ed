"""Routing of MLflow's REST API: authenticates a request, calls its handler, and reports errors in MLflow's format."""

from __future__ import annotations

import logging
import re
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Final, TypeAlias

import msgspec
from starlette.requests import ClientDisconnect, Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route, compile_path

from replica.client import errors as client_errors
from synod.console.artifacts import file_api
from synod.console.artifacts.tree import RunTrees
from synod.console.auth.visitors import Visitors
from synod.console.mlflow import codec, logged_models, registry, tracking
from synod.console.mlflow.browsers import check_page_access
from synod.console.mlflow.clients import ApiClients, tokens_of
from synod.console.mlflow.endpoint import Endpoint
from synod.console.mlflow.file_names import listed_names
from synod.console.mlflow.presigned import UNSUPPORTED, PresignedTransfers
from synod.console.mlflow.proxy import ArtifactProxy, to_file_infos
from synod.console.mlflow.traces import routes as trace_routes
from synod.console.mlflow.traces.otlp import export_spans
from synod.console.mlflow.unserved import DISABLED, UI_RESPONSES, unserved_error
from synod.console.stores.callers import CallerPool
from synod.console.web.teams import NATIVE_API, NO_TEAM, lacks_team
from synod.filestore import errors as content_errors
from synod.metadata.mlflow.api.errors import MlflowError, invalid
from synod.metadata.mlflow.api.store import MlflowStore
from synod.metadata.mlflow.api.validation import require
from synod.metadata.model import errors as metadata_errors

MLFLOW_VERSION: Final = "3.18.0"
"""The release of MLflow whose API this follows. Clients choose their calls by it."""

BODY_BYTES_MAX: Final = 20 << 20
"""Of a JSON request. The largest field that MLflow allows, the profile of a data set, has 16 MiB."""

GRAPHQL_BYTES_MAX: Final = 64 << 10

ENDPOINTS: Final[tuple[Endpoint, ...]] = (
    *tracking.ENDPOINTS,
    *logged_models.ENDPOINTS,
    *registry.ENDPOINTS,
    *trace_routes.ENDPOINTS,
)

_PROXY: Final = "/api/2.0/mlflow-artifacts/artifacts"
_MISSPELLED: Final = {"/api/2.0mlflow/experiments/search-datasets": "/api/2.0/mlflow/experiments/search-datasets"}
"""MLflow declares this route without one of its slashes, and serves it so."""

_METHODS: Final = ("GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS")

_ERROR_CODES: Final[tuple[tuple[type[Exception], str], ...]] = (
    (client_errors.Unauthenticated, "UNAUTHENTICATED"),
    (client_errors.PermissionDenied, "PERMISSION_DENIED"),
    (metadata_errors.NotFound, "RESOURCE_DOES_NOT_EXIST"),
    (metadata_errors.AlreadyExists, "RESOURCE_ALREADY_EXISTS"),
    (metadata_errors.Superseded, "RESOURCE_CONFLICT"),
    (client_errors.InvalidArgument, "INVALID_PARAMETER_VALUE"),
    (metadata_errors.StaleRevision, "INVALID_PARAMETER_VALUE"),
    (client_errors.QuotaExceeded, "BAD_REQUEST"),  # after its retries, MLflow's client would not show the message
    (client_errors.Overloaded, "REQUEST_LIMIT_EXCEEDED"),
    (client_errors.Conflict, "TEMPORARILY_UNAVAILABLE"),
    (metadata_errors.MetadataError, "BAD_REQUEST"),
    (client_errors.SynodError, "TEMPORARILY_UNAVAILABLE"),
    (content_errors.UnsafeName, "INVALID_PARAMETER_VALUE"),
    (content_errors.NoData, "RESOURCE_DOES_NOT_EXIST"),
    (content_errors.Unavailable, "TEMPORARILY_UNAVAILABLE"),
)
"""The first match decides. MLflow's clients retry the statuses 429, 500 and 503, and no other of these."""

_LOG: Final = logging.getLogger(__name__)

Handler: TypeAlias = Callable[[MlflowStore, Request, dict[str, str]], Awaitable[object]]


class _RunFiles(msgspec.Struct, frozen=True):
    run_id: str = ""
    run_uuid: str = ""
    path: str = ""


class _ModelFiles(msgspec.Struct, frozen=True):
    model_id: str
    artifact_directory_path: str = ""


class _ModelFile(msgspec.Struct, frozen=True):
    model_id: str
    artifact_file_path: str


class _VersionFile(msgspec.Struct, frozen=True):
    name: str
    version: str
    path: str


class MlflowApi:
    """The API of one console.

    Args:
        callers: the connections to the store.
        visitors: finds the browser session of a request from MLflow's web UI; None if the console serves no such UI.
        more: further routes, such as those of webhooks.
    """

    def __init__(
        self, callers: CallerPool, trees: RunTrees, *, visitors: Visitors | None = None, more: Sequence[Endpoint] = ()
    ) -> None:
        self._visitors, self._more = visitors, more
        self._clients = ApiClients(callers, trees.root)
        self._proxy = ArtifactProxy(trees)
        self._files = file_api.FileApi(trees.root)
        self._presigned = PresignedTransfers(self._proxy, trees.root, trees.root.s3) if trees.root.s3 else None
        self._exact: dict[tuple[str, str], Handler] = {}
        self._patterns: list[tuple[str, str, re.Pattern[str], Handler]] = []
        for method, path, handler in self.handlers():
            if "{" in path:
                self._patterns.append((method, path, re.compile(compile_path(path)[0].pattern, re.DOTALL), handler))
            else:
                self._exact[method, path] = handler

    @property
    def routes(self) -> list[Route]:
        """The routes to add to the console."""
        paths = (
            "/api/{call:path}",
            "/ajax-api/{call:path}",
            "/get-artifact",
            "/v1/traces",
            "/graphql",
            "/model-versions/get-artifact",
            "/gateway/{call:path}",
        )
        return [
            *(Route(path, self._respond, methods=list(_METHODS)) for path in paths),
            Route("/version", _text(MLFLOW_VERSION)),
            Route("/health", _text("OK")),
        ]

    async def close(self) -> None:
        """Stop the work in the background."""
        await self._proxy.close()

    def handlers(self) -> Iterator[tuple[str, str, Handler]]:
        """Yield the method, path and handler of every route that uses the store."""
        for endpoint in self._endpoints():
            yield endpoint.method, f"/api/{endpoint.version}/mlflow/{endpoint.path}", _json_handler(endpoint)
        yield "POST", "/v1/traces", export_spans
        if self._presigned is not None:
            for endpoint in self._presigned.endpoints():
                yield endpoint.method, f"/api/2.0/mlflow-artifacts/{endpoint.path}", _json_handler(endpoint)
        yield "GET", _PROXY, self._list
        yield "GET", _PROXY + "/{path:path}", self._download
        yield "PUT", _PROXY + "/{path:path}", self._upload
        yield "DELETE", _PROXY + "/{path:path}", self._delete
        yield "GET", "/get-artifact", self._download_run_file
        yield "GET", "/api/2.0/mlflow/get-artifact", self._download_run_file
        yield "POST", "/api/2.0/mlflow/upload-artifact", self._upload_run_file
        yield "GET", "/api/2.0/mlflow/logged-models/{model_id}/artifacts/files", self._download_model_file
        yield "GET", "/model-versions/get-artifact", self._download_version_file
        yield "POST", "/graphql", self._graphql
        for method, path, handler in self._files.handlers():
            yield method, path, _native_handler(handler)

    def _endpoints(self) -> tuple[Endpoint, ...]:
        return (
            Endpoint("GET", "artifacts/list", _RunFiles, self._list_run_files),
            Endpoint("GET", "logged-models/{model_id}/artifacts/directories", _ModelFiles, self._list_model_files),
            *self._proxy.endpoints(),
            *ENDPOINTS,
            *self._more,
        )

    async def _respond(self, request: Request) -> Response:
        try:
            result = await self._dispatch(request)
            return result if isinstance(result, Response) else _json(result)
        except ClientDisconnect:
            return Response(status_code=400)
        except Exception as cause:  # noqa: BLE001 - the client needs MLflow's format for every error
            error = _to_mlflow_error(cause)
            response = _json({"error_code": error.error_code, "message": error.message}, error.status)
            if error.status == 401:  # not Basic: a browser would remember the password, and send it unasked
                response.headers["www-authenticate"] = "Bearer"
            return response

    async def _dispatch(self, request: Request) -> object:
        headers = request.headers
        is_from_ui = check_page_access(headers, serves_ui=self._visitors is not None)
        method = "GET" if request.method == "HEAD" else request.method
        path = re.sub(r"^/ajax-api/", "/api/", request.scope["path"])
        path = _MISSPELLED.get(path, path)
        if (method, path) == ("GET", "/api/3.0/mlflow/server-info"):
            request.state.route = path
            return {"store_type": "Synod", "workspaces_enabled": False, "features_enabled": DISABLED}
        if is_from_ui and (method, path) in UI_RESPONSES:
            request.state.route = path
            return UI_RESPONSES[method, path]
        request.state.route, handler, params = self._route(method, path)
        if lacks_team(request):
            if not path.startswith(NATIVE_API):
                raise MlflowError("ENDPOINT_NOT_FOUND", f"{NO_TEAM} in MLFLOW_TRACKING_URI. Nothing was changed.")
            # New teams get the artifact root of the default store, and recording that root asks the console.
            is_default = request.query_params.get("prefix") == request.app.state.settings.prefix
            if not (is_default or path == f"{NATIVE_API}files/team"):
                return _json({"message": "it serves only the stores of teams"}, 421)
        if is_from_ui and self._visitors is not None:
            caller = await self._visitors.caller_of(request)
            return await self._clients.serve_session(caller, request, lambda store: handler(store, request, params))
        tokens = tokens_of(headers.get("authorization", ""))
        return await self._clients.serve(tokens, request, lambda store: handler(store, request, params))

    def _route(self, method: str, path: str) -> tuple[str, Handler, dict[str, str]]:
        """Return the route's template, its handler and the path parameters."""
        if (handler := self._exact.get((method, path))) is not None:
            return path, handler, {}
        for accepted, template, pattern, handler in self._patterns:
            if accepted == method and (match := pattern.fullmatch(path)):
                return template, handler, match.groupdict()
        if path.startswith("/api/2.0/mlflow-artifacts/"):  # this status makes the client fall back to the proxy
            raise MlflowError("NOT_IMPLEMENTED", UNSUPPORTED)
        raise unserved_error(method, path)

    async def _graphql(self, store: MlflowStore, request: Request, _params: dict[str, str]) -> Response:
        from synod.console.mlflow.graphql.execution import execute  # slow to import, and only the web UI needs it

        endpoints = {endpoint.path: endpoint for endpoint in self._endpoints()}
        body = await _read_json(request, GRAPHQL_BYTES_MAX)
        return Response(await execute(store, endpoints, body), media_type="application/json")

    async def _list(self, store: MlflowStore, request: Request, _params: dict[str, str]) -> object:
        wanted = await _decode(_RunFiles, request, {})
        entries = await self._proxy.entries_to_download(store, wanted.path)
        if request.headers.get("user-agent", "").startswith("mlflow-python-client"):
            names = listed_names([entry.name for entry in entries])
            entries = [entry._replace(name=names[entry.name]) for entry in entries]
        return to_file_infos(entries)

    async def _download(self, store: MlflowStore, request: Request, params: dict[str, str]) -> Response:
        return await self._proxy.download(store, params["path"], request.headers.get("range", ""))

    async def _upload(self, store: MlflowStore, request: Request, params: dict[str, str]) -> None:
        length = request.headers.get("content-length", "")
        await self._proxy.upload(store, params["path"], request.stream(), int(length) if length.isdecimal() else None)

    async def _delete(self, store: MlflowStore, _request: Request, params: dict[str, str]) -> None:
        await self._proxy.delete(store, params["path"])

    async def _list_run_files(self, store: MlflowStore, request: _RunFiles) -> object:
        revision = await store.metadata.revision()
        return await self._proxy.listing(store, await _artifact_uri(store, request, revision), request.path, revision)

    async def _list_model_files(self, store: MlflowStore, request: _ModelFiles) -> object:
        revision = await store.metadata.revision()
        model = await store.logged_models.info(request.model_id, revision)
        return await self._proxy.listing(store, model.artifact_uri, request.artifact_directory_path, revision)

    async def _download_run_file(self, store: MlflowStore, request: Request, _params: dict[str, str]) -> Response:
        wanted = await _decode(_RunFiles, request, {})
        revision = await store.metadata.revision()
        path = self._proxy.path_below(await _artifact_uri(store, wanted, revision), wanted.path)
        return await self._proxy.download(store, path, request.headers.get("range", ""), revision)

    async def _upload_run_file(self, store: MlflowStore, request: Request, _params: dict[str, str]) -> None:
        wanted = codec.decode(_RunFiles, b"", request.query_params.multi_items(), {})
        if request.headers.get("content-length") == "0":
            raise invalid("The request has no body, which must hold the file. Nothing was changed.")
        uri = await _artifact_uri(store, wanted, await store.metadata.revision())
        await self._upload(store, request, {"path": self._proxy.path_below(uri, require("path", wanted.path))})

    async def _download_model_file(self, store: MlflowStore, request: Request, params: dict[str, str]) -> Response:
        wanted = await _decode(_ModelFile, request, params)
        revision = await store.metadata.revision()
        model = await store.logged_models.info(wanted.model_id, revision)
        path = self._proxy.path_below(model.artifact_uri, wanted.artifact_file_path)
        return await self._proxy.download(store, path, request.headers.get("range", ""), revision)

    async def _download_version_file(self, store: MlflowStore, request: Request, params: dict[str, str]) -> Response:
        wanted = await _decode(_VersionFile, request, params)
        revision = await store.metadata.revision()
        _, version = await store.registry.reader.find_version(wanted.name, wanted.version, revision)
        path = self._proxy.path_below(
            version.uri and await self._proxy.version_uri(store, version, revision), wanted.path
        )
        return await self._proxy.download(store, path, request.headers.get("range", ""), revision)


async def _artifact_uri(store: MlflowStore, request: _RunFiles, revision: int) -> str:
    if not (run_id := request.run_id or request.run_uuid):
        raise invalid("Missing value for required parameter 'run_id'.")
    return (await store.runs.info(run_id, revision)).artifact_uri or ""


def _json_handler(endpoint: Endpoint) -> Handler:
    async def handle(store: MlflowStore, request: Request, params: dict[str, str]) -> object:
        return await endpoint.handler(store, await _decode(endpoint.request, request, params))

    return handle


def _native_handler(handler: file_api.Handler) -> Handler:
    return lambda store, request, _params: handler(store.metadata.backend, request)


async def _decode(kind: type[codec.Message], request: Request, params: dict[str, str]) -> codec.Message:
    """Decode a request's message. Any method may have a body, also GET."""
    query = request.query_params.multi_items() if request.scope["query_string"] else ()
    return codec.decode(kind, await _read_json(request, BODY_BYTES_MAX), query, params)


async def _read_json(request: Request, bytes_max: int) -> bytes:
    body = bytearray()
    async for chunk in request.stream():
        body += chunk
        if len(body) > bytes_max:
            limit = f"{bytes_max >> 20} MiB" if bytes_max >> 20 else f"{bytes_max >> 10} KiB"
            raise invalid(f"A request has at most {limit}. Nothing was changed: split it.")
    # No web page can send this type to another site without a preflight request, which is refused.
    is_json = request.headers.get("content-type", "").partition(";")[0].strip().lower() == "application/json"
    if not is_json and (body or request.method == "POST"):
        raise invalid("The Content-Type of the request must be application/json. Nothing was changed.")
    return bytes(body)


def _to_mlflow_error(error: Exception) -> MlflowError:
    if isinstance(error, MlflowError):
        return error
    for kind, code in _ERROR_CODES:
        if isinstance(error, kind):
            return MlflowError(code, str(error))
    if isinstance(error, content_errors.ContentError | OSError):
        _LOG.error("the artifact storage failed: %s", error)
        reason = getattr(error, "strerror", None) or error
        return MlflowError("INTERNAL_ERROR", f"The artifact storage failed ({reason}). See the console's log.")
    _LOG.error("a call of MLflow's API failed", exc_info=error)
    return MlflowError("INTERNAL_ERROR", "The request failed, and may have taken effect. See the console's log.")


def _json(message: object, status: int = 200) -> Response:
    return Response(codec.encode(message), status, media_type="application/json")


def _text(text: str) -> Callable[[Request], Awaitable[Response]]:
    async def respond(_request: Request) -> Response:
        return PlainTextResponse(text)

    return respond

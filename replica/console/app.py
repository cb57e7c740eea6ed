"""The console's ASGI application: its routes and error pages."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any, Final

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles

from replica.client import connect_async
from replica.client.errors import (
    Compacted,
    Indefinite,
    InvalidArgument,
    NotCommitted,
    PermissionDenied,
    SynodError,
    Unauthenticated,
    Unavailable,
)
from replica.console import actions, authentication, deletion, live_updates, run_actions
from replica.console.artifacts.data_roots import DataRoots
from replica.console.artifacts.root import ArtifactRoot
from replica.console.artifacts.tree import RunTrees
from replica.console.curves import CurveCache
from replica.console.forms import local_path, referring_path
from replica.console.middleware import SAFE_METHODS, BasePathMiddleware, SecurityMiddleware
from replica.console.mlflow import links
from replica.console.mlflow.api import MlflowApi
from replica.console.mlflow.web_ui import UI_PATH, WebUi, find_build
from replica.console.pages import (
    audit,
    cluster,
    compare,
    curve_data,
    data,
    export,
    files,
    lineage,
    models,
    objects,
    tables,
    versions,
)
from replica.console.plotly_bundle import plotly_script
from replica.console.rendering import HERE, PLURALS, redirect, render_page, requested_path
from replica.console.rights import Caller, ClusterReplaced
from replica.console.settings import Settings
from replica.console.visitors import Connect, Visitors
from replica.datasets.content import ContentError
from replica.metadata import NotFound, WrongLayout
from replica.metadata.storage.addresses import artifact_location

Handler = Callable[[Request], Awaitable[Response]]

ROUTES: Final[tuple[tuple[str, Handler], ...]] = (
    ("/runs", tables.runs),
    ("/runs/{id:int}", objects.show),
    ("/runs/{id:int}/files", files.browse),
    ("/compare", compare.compare),
    ("/curves.json", curve_data.curves),
    ("/means.json", curve_data.mean_curves),
    ("/artifacts", tables.artifacts),
    ("/artifacts/{id:int}", objects.show),
    ("/artifacts/{id:int}/files", files.browse),
    ("/artifacts/{id:int}/data", data.show),
    ("/files/{id:int}", files.download),
    ("/experiments", tables.experiments),
    ("/experiments/{id:int}", objects.show),
    *((f"/{table}.csv", export.export) for table in PLURALS.values()),
    ("/models", models.models),
    ("/models/{name:path}", models.model),
    ("/promotions", models.promotions),
    ("/versions", versions.assets),
    ("/versions/{name:path}", versions.versions),
    ("/lineage/{id:int}", lineage.show),
    ("/mlflow-link", links.follow),
    ("/audit", audit.trail),
    ("/cluster", cluster.replicas),
    ("/live", live_updates.changes),
    ("/live.json", live_updates.poll),
)
"""The read-only pages."""

_UNCONFIRMED: Final = (authentication.sign_in, authentication.sign_out, cluster.replicas)
"""These use no metadata, and must work with a revoked credential or without a quorum."""


def create_app(settings: Settings, *, connect: Connect = connect_async) -> Starlette:
    """Create the console as an ASGI application. ``connect`` opens each visitor's store; replace it to use an
    in-process one.

    Raises `InvalidArgument` if the settings are invalid.
    """
    base = settings.base
    try:
        artifacts = ArtifactRoot(settings.artifacts or artifact_location(), shared=settings.shared_artifacts)
        data_roots = DataRoots(artifacts, settings.data)
    except ContentError as error:
        raise InvalidArgument(str(error)) from None
    ui = None if settings.mlflow_ui is None else WebUi(find_build(settings.mlflow_ui))
    visitors = Visitors(settings, connect)
    trees = RunTrees(artifacts)
    mlflow = MlflowApi(visitors.admit, trees, visitor_of=visitors.of if ui else None)

    @asynccontextmanager
    async def lifespan(app: Starlette) -> AsyncIterator[None]:
        app.state.visitors = visitors
        app.state.artifacts = artifacts
        app.state.data_roots, app.state.analyst = data_roots, data.Analyst()
        app.state.trees = trees
        app.state.curves = CurveCache()
        app.state.settings = settings
        app.state.subscriptions = live_updates.Subscriptions()
        yield
        app.state.subscriptions.close()
        await mlflow.close()
        await visitors.close()

    routes = [
        *mlflow.routes,
        Route("/", _home),
        *(Route(path, _with_visitor(handler)) for path, handler in ROUTES),
        Route("/sign-in", _with_visitor(authentication.sign_in), methods=["GET", "POST"]),
        Route("/sign-out", _with_visitor(authentication.sign_out), methods=["POST"]),
        Route("/change/{id:int}/purge", _with_visitor(deletion.delete_object), methods=["POST"]),
        Route("/change/{id:int}/{what}", _with_visitor(actions.apply_action), methods=["POST"]),
        Route("/change/runs/{what}", _with_visitor(run_actions.change_runs), methods=["POST"]),
        Route("/plotly.js", plotly_script),
        Mount("/static", StaticFiles(directory=HERE / "static")),
    ]
    if ui is not None:
        routes += [Route(UI_PATH, _with_visitor(ui.page)), *ui.public_routes]
    handlers: dict[Any, Any] = {SynodError: _store_error_page, HTTPException: _http_error_page}
    middleware = [Middleware(BasePathMiddleware, base_path=base), Middleware(SecurityMiddleware, hosts=settings.hosts)]
    app = Starlette(routes=routes, middleware=middleware, exception_handlers=handlers, lifespan=lifespan)
    app.router.redirect_slashes = False  # its redirects name the upstream host and omit the base path
    _check_base_path(base, app)
    return app


def _check_base_path(base: str, app: Starlette) -> None:
    """Reject a base path that begins like a route: no request would show whether a proxy has removed it."""
    first = base.split("/")[:2]
    if base and any(getattr(route, "path", "").split("/")[:2] == first for route in app.routes):
        raise InvalidArgument(f"the base path cannot begin with /{first[1]}, which the console uses itself")


async def _home(request: Request) -> Response:
    return redirect(request, "/runs", status=307)


def _with_visitor(handler: Handler) -> Handler:
    async def handle(request: Request) -> Response:
        try:
            return await handle_once(request)
        except ClusterReplaced:
            if request.method not in SAFE_METHODS:
                raise
        return await handle_once(request)

    async def handle_once(request: Request) -> Response:
        request.state.visitor = request.app.state.visitors.of(request)
        if handler in _UNCONFIRMED:
            return await handler(request)
        caller: Caller = request.state.visitor.caller
        return await caller.serve(lambda: handler(request))

    return handle


async def _store_error_page(request: Request, error: SynodError) -> Response:
    """Render a store error with the matching HTTP status. A page that is already open retries by itself."""
    if isinstance(error, Unauthenticated):
        status, title = 401, "Sign in"
    elif isinstance(error, PermissionDenied):
        status, title = 403, "Not allowed"
    elif isinstance(error, Unavailable | Indefinite):
        status, title = 503, "The store is unavailable"
    elif isinstance(error, NotFound):
        status, title = 404, "Not found"
    elif isinstance(error, Compacted):
        status, title = 410, "That revision has been compacted"
    elif isinstance(error, WrongLayout | NotCommitted):
        status, title = 409, "Request rejected"
    else:
        status, title = 500, "Something went wrong"
    if request.url.path.endswith(".json"):
        return JSONResponse({"error": str(error)}, status_code=status)
    if status == 401:
        return authentication.form(request, status=401, problem=error.reason if request.state.visitor.signed_in else "")
    return render_page(request, "problem.html", status=status, title=title, text=str(error), back=back_link(request))


async def _http_error_page(request: Request, error: HTTPException) -> Response:
    path, mark, query = requested_path(request).partition("?")
    if error.status_code == 404 and path.endswith("/") and request.method in SAFE_METHODS:
        return redirect(request, local_path(path.rstrip("/") + mark + query), status=307)
    if request.url.path.endswith(".json"):
        return JSONResponse({"error": error.detail}, status_code=error.status_code)
    request.state.visitor = request.app.state.visitors.of(request)
    return render_page(
        request, "problem.html", status=error.status_code, title=error.detail, text="", back=back_link(request)
    )


def back_link(request: Request) -> str:
    """Return the target of an error page's "Go back" link."""
    return "/runs" if request.method in SAFE_METHODS else referring_path(request)

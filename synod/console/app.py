"""The console's ASGI application: its routes and error pages."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, Final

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
from synod.console.artifacts.data_roots import DataRoots
from synod.console.artifacts.root import ArtifactRoot
from synod.console.artifacts.tree import RunTrees
from synod.console.auth import account, authentication, client_setup, single_sign_on
from synod.console.auth.rights import ClusterReplaced
from synod.console.auth.visitors import Visitors
from synod.console.editing import actions, deletion, run_actions, saved_views
from synod.console.mlflow import links
from synod.console.mlflow.api import MlflowApi
from synod.console.mlflow.index_warmup import IndexWarmer
from synod.console.mlflow.web_ui import UI_PATH, WebUi, find_build
from synod.console.mlflow.webhooks import page as webhook_page
from synod.console.mlflow.webhooks.dispatcher import Dispatcher
from synod.console.mlflow.webhooks.routes import WebhookRoutes
from synod.console.monitoring import readiness
from synod.console.monitoring.metrics import ConsoleMetrics
from synod.console.monitoring.observation import ObservationMiddleware
from synod.console.pages import (
    audit,
    cluster,
    compare,
    curve_data,
    data,
    export,
    files,
    lineage,
    media,
    models,
    objects,
    tables,
    teams,
    versions,
)
from synod.console.plots.curves import CurveCache
from synod.console.plots.figure_frame import figure_frame
from synod.console.plots.plotly_bundle import plotly_script
from synod.console.rendering import HERE, PLURALS, redirect, render_page, requested_path
from synod.console.settings import Settings
from synod.console.stores import live_updates
from synod.console.stores.callers import CallerPool, Connect
from synod.console.stores.sweeps import keep_sweeping
from synod.console.web.certificates import read_certificates
from synod.console.web.disconnects import DisconnectMiddleware
from synod.console.web.forms import local_path, referring_path
from synod.console.web.middleware import SAFE_METHODS, BasePathMiddleware, SecurityMiddleware
from synod.console.web.teams import NO_TEAM, TEAMS_PATH, TeamMiddleware, lacks_team, team_of
from synod.datasets.content import ContentError
from synod.metadata import NotFound, PartlyDeleted, PartlyMoved, PartlyProtected, WrongLayout
from synod.metadata.storage.addresses import artifact_location

if TYPE_CHECKING:
    from synod.console.auth.identity_provider import IdentityProvider

Handler = Callable[[Request], Awaitable[Response]]

ROUTES: Final[tuple[tuple[str, Handler], ...]] = (
    ("/runs", tables.runs),
    ("/runs/{id:int}", objects.show),
    ("/runs/{id:int}/files", files.browse),
    ("/runs/{id:int}/logs", files.show_logs),
    ("/compare", compare.compare),
    ("/curves.json", curve_data.curves),
    ("/metric-names.json", curve_data.metric_names),
    ("/means.json", curve_data.mean_curves),
    ("/artifacts", tables.artifacts),
    ("/artifacts/{id:int}", objects.show),
    ("/artifacts/{id:int}/files", files.browse),
    ("/artifacts/{id:int}/data", data.show),
    ("/files/{id:int}", files.download),
    ("/files/{id:int}/table.json", media.table),
    ("/files/{id:int}/figure.json", media.figure),
    ("/media.json", media.index),
    ("/histograms.json", media.histograms),
    ("/experiments", tables.experiments),
    ("/experiments/{id:int}", objects.show),
    *((f"/{table}.csv", export.export) for table in PLURALS.values()),
    ("/models", models.models),
    ("/models/{name:path}", models.model),
    ("/promotions", models.promotions),
    ("/webhooks", webhook_page.show),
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

_UNCONNECTED: Final = (authentication.sign_in, single_sign_on.begin, single_sign_on.finish, client_setup.download_ca)
"""These ignore the visitor's credential."""

_UNCONFIRMED: Final = (*_UNCONNECTED, authentication.sign_out, cluster.replicas)
"""These use no metadata, and must work with a revoked credential, without a quorum, and without a team."""


def create_app(settings: Settings, *, connect: Connect = connect_async) -> Starlette:
    """Create the console as an ASGI application. ``connect`` opens each visitor's store; replace it to use an
    in-process one.

    Raises `InvalidArgument` if the settings are invalid.
    """
    is_shared = settings.shared_artifacts or settings.teams
    try:
        artifacts = ArtifactRoot(settings.artifacts or artifact_location(), shared=is_shared)
        data_roots = DataRoots(artifacts, settings.data)
    except ContentError as error:
        raise InvalidArgument(str(error)) from None
    ui = None if settings.mlflow_ui is None else WebUi(find_build(settings.mlflow_ui))
    read_certificates(settings.public_ca_file)
    provider = _identity_provider(settings)
    callers = CallerPool(settings, connect, artifacts)
    visitors = Visitors(settings, callers)
    checks = readiness.Readiness(settings, artifacts, callers)
    trees = RunTrees(artifacts)
    webhooks = Dispatcher(settings, lambda token: callers.open_store(token, settings.timeout_s), artifacts.uri)
    mlflow = MlflowApi(callers, trees, visitors=visitors if ui else None, more=WebhookRoutes(webhooks).endpoints())

    @asynccontextmanager
    async def lifespan(app: Starlette) -> AsyncIterator[None]:
        app.state.visitors, app.state.callers = visitors, callers
        app.state.identity_provider = provider
        app.state.artifacts = artifacts
        app.state.data_roots, app.state.analyst = data_roots, data.Analyst()
        app.state.trees, app.state.indexes = trees, callers.indexes
        app.state.curves = CurveCache()
        app.state.settings, app.state.webhooks = settings, webhooks
        app.state.subscriptions = live_updates.Subscriptions()
        tasks = [asyncio.create_task(keep_sweeping(callers)), asyncio.create_task(webhooks.run())]
        if settings.warm_up:
            tasks.append(asyncio.create_task(IndexWarmer(callers, artifacts.uri).run()))
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
            app.state.subscriptions.close()
            if provider is not None:
                provider.close()
            await checks.close()
            await mlflow.close()
            await callers.close()

    routes = [
        *mlflow.routes,
        Route("/", _home),
        Route("/ready", readiness.probe),
        *(Route(path, _with_visitor(handler)) for path, handler in ROUTES),
        Route("/sign-in", _with_visitor(authentication.sign_in), methods=["GET", "POST"]),
        Route("/sign-out", _with_visitor(authentication.sign_out), methods=["POST"]),
        Route("/account", _with_visitor(account.show)),
        Route(client_setup.CA_PATH, _with_visitor(client_setup.download_ca)),
        Route("/account/{what}", _with_visitor(account.change), methods=["GET", "POST"]),
        Route("/change/{id:int}/purge", _with_visitor(deletion.delete_object), methods=["POST"]),
        Route("/change/{id:int}/{what}", _with_visitor(actions.apply_action), methods=["POST"]),
        Route("/change/runs/{what}", _with_visitor(run_actions.change_runs), methods=["POST"]),
        Route("/change/views/save", _with_visitor(saved_views.save_view), methods=["POST"]),
        Route("/change/views/delete", _with_visitor(saved_views.delete_view), methods=["POST"]),
        Route("/plotly.js", plotly_script),
        Route("/figure-frame", figure_frame),
        Mount("/static", StaticFiles(directory=HERE / "static")),
    ]
    if ui is not None:
        routes += [Route(UI_PATH, _with_visitor(ui.page)), *ui.public_routes]
    if provider is not None:
        routes.append(Route(single_sign_on.BEGIN_PATH, _with_visitor(single_sign_on.begin)))
        routes.append(Route(single_sign_on.CALLBACK_PATH, _with_visitor(single_sign_on.finish)))
    handlers: dict[Any, Any] = {SynodError: _store_error_page, HTTPException: _http_error_page}
    middleware = [
        Middleware(BasePathMiddleware, base_path=settings.base),
        *([Middleware(TeamMiddleware)] if settings.teams else []),
        Middleware(ObservationMiddleware, routes=_templates(routes, mlflow), access_log=settings.access_log),
        Middleware(SecurityMiddleware, hosts=settings.hosts),
        Middleware(DisconnectMiddleware),
    ]
    app = Starlette(routes=routes, middleware=middleware, exception_handlers=handlers, lifespan=lifespan)
    app.state.readiness, app.state.metrics = checks, ConsoleMetrics(checks, callers)
    app.state.metrics.add_webhooks(webhooks.outcomes, lambda: len(webhooks.problems))
    app.router.redirect_slashes = False  # its redirects name the upstream host and omit the base path
    _check_base_path(settings, app)
    return app


def _identity_provider(settings: Settings) -> IdentityProvider | None:
    if not (settings.oidc_issuer or settings.oidc_client_id):
        return None
    from synod.console.auth.identity_provider import IdentityProvider  # needs an extra

    return IdentityProvider(settings)


def _templates(routes: Sequence[Any], mlflow: MlflowApi) -> dict[object, str]:
    """Return the path of each endpoint. MLflow's API is one endpoint, and names its routes itself."""
    paths = {route.app if isinstance(route, Mount) else route.endpoint: route.path for route in routes}
    return {endpoint: path for endpoint, path in paths.items() if getattr(endpoint, "__self__", None) is not mlflow}


def _check_base_path(settings: Settings, app: Starlette) -> None:
    """Reject a base path that begins like a route: no request would show whether a proxy has removed it."""
    first = settings.base.split("/")[:2]
    paths = [*(getattr(route, "path", "") for route in app.routes), *([TEAMS_PATH] if settings.teams else [])]
    if settings.base and any(path.split("/")[:2] == first for path in paths):
        raise InvalidArgument(f"the base path cannot begin with /{first[1]}, which the console uses itself")


async def _home(request: Request) -> Response:
    if lacks_team(request):
        return await _with_visitor(teams.choose)(request)
    return redirect(request, "/runs", status=307)


def _with_visitor(handler: Handler) -> Handler:
    async def handle(request: Request) -> Response:
        if lacks_team(request) and handler not in {*_UNCONFIRMED, teams.choose, account.show, account.change}:
            if handler is tables.runs:  # the first page of other consoles
                return redirect(request, "/", status=307)
            raise HTTPException(404, NO_TEAM)
        try:
            return await handle_once(request)
        except ClusterReplaced:
            if request.method not in SAFE_METHODS:
                raise
        return await handle_once(request)

    async def handle_once(request: Request) -> Response:
        visitors: Visitors = request.app.state.visitors
        visitor = request.state.visitor = visitors.of(request)
        if handler in _UNCONFIRMED:
            if handler not in _UNCONNECTED:
                await visitors.connect(visitor, request, "")
            return await handler(request)
        caller = await visitors.connect(visitor, request, team_of(request))
        return await caller.serve(lambda: handler(request), may_write=request.method not in SAFE_METHODS)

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
    elif isinstance(error, PartlyProtected | PartlyDeleted | PartlyMoved):
        status, title = 409, "Only partly done"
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

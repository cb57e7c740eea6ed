"""Resolves links into MLflow's web UI, such as ``/#/experiments/1/runs/ID``: to that UI, or to the console's pages."""

from __future__ import annotations

import asyncio
from typing import Annotated, Final
from urllib.parse import parse_qsl, unquote

import msgspec
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from synod.console.mlflow.web_ui import UI_PATH
from synod.console.pages.curve_data import COMPARED_MAX
from synod.console.rendering import build_url, object_url, redirect, versions_url
from synod.metadata.mlflow.api.errors import MlflowError, invalid, not_found
from synod.metadata.mlflow.api.store import MlflowStore

_RUN_IDS: Final = msgspec.json.Decoder(Annotated[list[str], msgspec.Meta(max_length=COMPARED_MAX)])


async def follow(request: Request) -> Response:
    """Redirect to the page for ``route``, which a page's script reads from the URL's fragment."""
    query, metadata = request.query_params, request.state.visitor.metadata
    by_id = f"/runs/{query['run']}" if query.get("run") else f"/experiments/{query.get('experiment', '')}"
    if "route" in query and request.app.state.settings.mlflow_ui is not None:
        await metadata.revision()  # the visitor signs in here, because a form would lose the fragment
        return redirect(request, f"{UI_PATH}#{query['route']}")
    store = MlflowStore(metadata, request.app.state.artifacts.uri)
    try:
        return redirect(request, await _console_url(store, query.get("route", by_id)))
    except MlflowError as error:
        raise HTTPException(error.status, error.message) from None


async def _console_url(store: MlflowStore, route: str) -> str:
    path, _, query = route.partition("?")
    match [unquote(segment) for segment in path.split("/") if segment]:
        case [] | ["experiments"] | ["compare-experiments", *_]:
            url = "/experiments"
        case ["experiments", _, "runs", run_id, *tab] | ["runs", run_id, *tab] if tab != ["traces"]:
            url = await _run_url(store, run_id, tab)
        case ["experiments", _, "models", model_id, *_]:
            url = object_url(await store.logged_models.resolve(model_id))
        case ["experiments", experiment_id] | [
            "experiments",
            experiment_id,
            "runs" | "s" | "overview" | "models" | "evaluation-runs",
        ]:
            url = build_url("/runs", {"experiment": (await store.experiments.resolve(experiment_id)).id or ""})
        case ["compare-runs"] | ["metric", *_]:
            url = await _comparison_url(store, dict(parse_qsl(query)).get("runs", ""))
        case ["models" | "prompts"] | ["experiments", _, "prompts"]:
            url = "/models"
        case ["models", name, "versions", number]:
            _, version = await store.registry.reader.find_version(name, number, await store.metadata.revision())
            url = object_url(version)
        case ["models" | "prompts", name, *_] | ["experiments", _, "prompts", name]:
            url = versions_url(name, "/models")
        case _:
            raise not_found("Only MLflow's web UI has this page. Start the console with --mlflow-ui.")
    return url


async def _run_url(store: MlflowStore, run_id: str, tab: list[str]) -> str:
    url = object_url(await store.runs.resolve(run_id))
    if tab and tab[0] in {"artifacts", "artifactPath"}:
        return build_url(f"{url}/files", {"path": "/".join(tab[1:])})
    return url


async def _comparison_url(store: MlflowStore, listed: str) -> str:
    try:
        run_ids = _RUN_IDS.decode(listed)
    except msgspec.MsgspecError:
        raise invalid(f"The link must list at most {COMPARED_MAX} runs, as a JSON array of their ids.") from None
    revision = await store.metadata.revision()
    runs = await asyncio.gather(*(store.runs.resolve(run_id, revision) for run_id in run_ids))
    return build_url("/compare", {"runs": ",".join(str(run.id) for run in runs)})

"""Resolves the links that MLflow's client prints, such as ``/#/experiments/1/runs/ID``, to the console's pages."""

from __future__ import annotations

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from replica.console.rendering import build_url, object_url, redirect
from replica.metadata.mlflow.errors import MlflowError
from replica.metadata.mlflow.store import MlflowStore


async def follow(request: Request) -> Response:
    """Redirect to the run or the experiment with an MLflow id. A page's script reads it from the URL's fragment."""
    store = MlflowStore(request.state.visitor.metadata, request.app.state.artifacts.uri)
    try:
        if run_id := request.query_params.get("run", ""):
            return redirect(request, object_url(await store.runs.resolve(run_id)))
        experiment = await store.experiments.resolve(request.query_params.get("experiment", ""))
    except MlflowError as error:
        raise HTTPException(error.status, error.message) from None
    return redirect(request, build_url("/runs", {"experiment": experiment.id or ""}))

"""The page of a run's attempts, ``/runs/ID?attempt=all`` or ``attempt=NUMBER``: their curves and parameters."""

from __future__ import annotations

import asyncio

from starlette.requests import Request
from starlette.responses import Response

from replica.text.output import natural_key
from synod.console.pages.compare import Row
from synod.console.pages.curve_data import attempt_metric_names, attempt_numbers
from synod.console.pages.metric_search import search_metrics
from synod.console.rendering import render_page
from synod.console.tables.related import read_experiments
from synod.metadata import AsyncMetadata, Execution


async def show_attempts(request: Request, run: Execution, revision: int, at: int | None) -> Response:
    """Render the page. It reads the hidden points of the run, so it does not update itself."""
    metadata: AsyncMetadata = request.state.visitor.metadata
    every, names, experiments = await asyncio.gather(
        metadata.attempts(run.id, at=revision),
        attempt_metric_names(metadata, run.id, revision),
        read_experiments(metadata, [run], revision),
    )
    shown = [every[number - 1] for number in attempt_numbers(request, len(every))]
    params = sorted({name for attempt in shown for name in attempt.params}, key=natural_key)
    rows = [Row(name=name, values=[attempt.params.get(name) for attempt in shown]) for name in params]
    return render_page(
        request,
        "attempts.html",
        title=f"Attempts of {run.label}",
        of=run,
        experiment=experiments.get(run.id),
        attempt=request.query_params["attempt"],
        attempts=shown,
        total=len(every),
        rows=sorted(rows, key=lambda row: not row.differs),
        metrics=search_metrics(request, names),
        revision=revision,
        at=at,
    )

"""The console's JSON endpoint for metric curves."""

from __future__ import annotations

import asyncio
import math
from typing import Any, Final

import msgspec
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from replica.console.curves import CurveCache
from replica.console.pages.query_params import id_list_param
from replica.console.rendering import name_of
from replica.metadata import AsyncMetadata

COMPARED_MAX: Final = 50
"""Runs on one plot."""

METRICS_MAX: Final = 50
"""Metrics in one request."""


async def curves(request: Request) -> Response:
    """Return, for each requested metric, the curve of every run that logged it."""
    metadata: AsyncMetadata = request.state.visitor.metadata
    cache: CurveCache = request.app.state.curves
    runs = id_list_param(request, "runs", COMPARED_MAX)
    names = request.query_params.getlist("metric")[:METRICS_MAX]
    smoothing = _smoothing(request.query_params.get("smoothing", "0"))
    revision = await metadata.revision()
    found = await metadata.objects_at(runs, revision)
    present = [each for each in found if each is not None]

    async def drawn(name: str) -> dict[str, Any]:
        lines = [
            {"run": str(each.id), "label": name_of(each)}
            | msgspec.structs.asdict(await cache.draw(metadata, each.id, name, revision=revision, smoothing=smoothing))
            for each in present
        ]
        return {"metric": name, "curves": [line for line in lines if line["points"]]}

    plots = await asyncio.gather(*(drawn(name) for name in names))
    return Response(msgspec.json.encode({"revision": revision, "plots": plots}), media_type="application/json")


def _smoothing(text: str) -> float:
    try:
        weight = float(text)
    except ValueError:
        weight = math.nan
    if not 0 <= weight < 1:
        raise HTTPException(400, f"smoothing must be at least 0 and less than 1, not {text[:40]!r}")
    return weight

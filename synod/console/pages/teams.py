"""The first page of a console that serves all teams."""

from __future__ import annotations

from starlette.requests import Request
from starlette.responses import Response

from replica.client.teams import teams_of
from synod.console.rendering import render_page


async def choose(request: Request) -> Response:
    """List the teams whose metadata the visitor may read."""
    return render_page(request, "teams.html", title="Teams", teams=await teams_of(request.state.visitor.metadata.store))

"""The URLs of teams. With ``--teams``, every route is served again under ``/t/NAME``, for that team's store."""

from __future__ import annotations

import re
from typing import Final

from starlette.datastructures import QueryParams
from starlette.requests import Request
from starlette.types import ASGIApp, Receive, Scope, Send

from replica.access.teams import is_team_name, team_of_prefix
from synod.console.settings import Settings
from synod.console.web.middleware import without_prefix

TEAMS_PATH: Final = "/t"
NATIVE_API: Final = "/api/synod/"

NO_TEAM: Final = f"This console serves several teams, each under its own URL: add {TEAMS_PATH}/TEAM to its address"

_TEAM_URL: Final = re.compile(rf"{TEAMS_PATH}/([^/]+)")


class TeamMiddleware:
    """Removes the team from a request's path, and records it in the scope."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http":
            if (match := _TEAM_URL.match(scope["path"])) and is_team_name(match[1]):
                scope = {**without_prefix(scope, match[0]), "team": match[1]}
            elif scope["path"].startswith(NATIVE_API):
                # Synod's own clients know only the console's address, and name their key prefix.
                scope = {**scope, "team": team_of_prefix(QueryParams(scope["query_string"]).get("prefix", ""))}
        await self._app(scope, receive, send)


def team_of(request: Request) -> str:
    """Return the team that a request names, or an empty string."""
    team: str = request.scope.get("team", "")
    return team


def lacks_team(request: Request) -> bool:
    """Return True if the console serves teams, and the request names none."""
    return request.app.state.settings.teams and not team_of(request)


def base_of(request: Request) -> str:
    """Return what a browser's URLs have before the route: the base path, and the team's."""
    base: str = request.app.state.settings.base
    return f"{base}{TEAMS_PATH}/{team}" if (team := team_of(request)) else base


def public_url_of(request: Request) -> str:
    """Return the console's URL, without a team or a final slash: the configured one, or else the request's."""
    settings: Settings = request.app.state.settings
    # A proxy may replace the scheme and the host, but not the origin of a form.
    origin = settings.public_origin or request.headers.get("origin") or f"{request.url.scheme}://{request.url.netloc}"
    return origin + settings.base

"""Records each request in the metrics and in the access log.

The log has no query, no header and no body: those may hold passwords, tokens and cookies.
"""

from __future__ import annotations

import json
import sys
import time
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

from starlette.datastructures import MutableHeaders
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from synod.console.web.middleware import PROBE_PATHS

OTHER_ROUTE: Final = "other"
"""Stands for every request that no route has handled."""

PATH_CHARACTERS_MAX: Final = 1024


class ObservationMiddleware:
    """Must run inside the middleware that copies the scope. Handlers may set ``route`` and ``caller`` in its state."""

    def __init__(self, app: ASGIApp, routes: dict[object, str], *, access_log: bool) -> None:
        """``routes`` has the template of each endpoint."""
        self._app = app
        self._routes = routes
        self._access_log = access_log

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        console, state = scope["app"].state, scope.setdefault("state", {})
        began = time.perf_counter()
        status, duration_s, sent_bytes = 500, None, 0

        async def observe(message: Message) -> None:
            nonlocal status, duration_s, sent_bytes
            if message["type"] == "http.response.start":
                status, duration_s = message["status"], time.perf_counter() - began
                if console.readiness.draining:  # the client's next request then reaches another console
                    MutableHeaders(scope=message)["connection"] = "close"
            sent_bytes += len(message.get("body", b""))
            await send(message)

        try:
            with console.metrics.in_progress.track_inprogress():
                await self._app(scope, receive, observe)
        finally:
            total_s = time.perf_counter() - began
            route = state.get("route") or self._routes.get(scope.get("endpoint"), OTHER_ROUTE)
            console.metrics.record(route, scope["method"], status, total_s if duration_s is None else duration_s)
            if self._access_log and scope["path"] not in PROBE_PATHS:
                _log(scope, route=route, status=status, bytes=sent_bytes, duration_ms=round(1000 * total_s, 1))


def _log(scope: Scope, **outcome: object) -> None:
    caller = scope["state"].get("caller")
    entry = {
        "time": datetime.now(UTC).isoformat(timespec="milliseconds"),
        "event": "request",
        "client": (scope.get("client") or ("",))[0],
        "user": caller.name if caller else "",
        "team": scope.get("team", ""),
        "method": scope["method"],
        "path": scope["path"][:PATH_CHARACTERS_MAX],
        **outcome,
    }
    with suppress(OSError):  # a closed or full log must not fail requests
        sys.stderr.write(json.dumps(entry) + "\n")

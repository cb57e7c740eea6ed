"""Cancels a search when its client has left, which an ASGI server does not do by itself."""

from __future__ import annotations

import asyncio
import re
from typing import Final

from starlette.responses import Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

CLIENT_CLOSED: Final = 499
"""The status that the metrics and the access log show, as in nginx."""

_SEARCHES: Final = re.compile(
    r"(?:GET|HEAD) /(?:(?:runs|artifacts|experiments)(?:\.csv)?|means\.json|models)"
    r"|(?:GET|POST) /(?:ajax-)?api/[0-9.]+/mlflow/(?:[\w-]+/search(?:-datasets)?|traces/metrics)"
    r"|GET /(?:ajax-)?api/[0-9.]+/mlflow/traces"
    r"|POST /graphql"
)
"""None of these requests changes anything."""


class DisconnectMiddleware:
    """Must run inside the middleware that removes the base path and the team."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http" or not _SEARCHES.fullmatch(f"{scope['method']} {scope['path']}"):
            await self._app(scope, receive, send)
            return
        messages = asyncio.Queue[Message](1)
        deadline, has_responded = asyncio.timeout(None), False

        async def listen() -> None:
            while (message := await receive())["type"] != "http.disconnect":
                await messages.put(message)
            if not has_responded:
                deadline.reschedule(0)
            await messages.put(message)

        async def respond(message: Message) -> None:
            nonlocal has_responded
            has_responded = True
            await send(message)

        try:
            async with deadline:
                listener = asyncio.create_task(listen())
                try:
                    await self._app(scope, messages.get, respond)
                finally:
                    listener.cancel()
        except TimeoutError:
            if not deadline.expired():
                raise
            if not has_responded:
                await Response(status_code=CLIENT_CLOSED)(scope, receive, send)

"""Sends one event over HTTP, with MLflow's body, headers and signature."""

from __future__ import annotations

import asyncio
import base64
import hmac
import json
import ssl
import time
from contextlib import aclosing, suppress
from datetime import UTC, datetime
from functools import cached_property
from http import HTTPStatus
from typing import Final, NamedTuple

import httpx

from synod.console.mlflow.webhooks.targets import Target
from synod.console.web.certificates import read_certificates
from synod.metadata.mlflow.api.models.events import Event

TIMEOUT_S: Final = 30.0
"""For a whole attempt, so that a receiver which trickles its response cannot prolong it."""

ANSWER_BYTES_MAX: Final = 2048

_TIME_MS_MAX: Final = 253_402_300_799_000  # the end of the year 9999; a writer's clock gives an event its time


class Answer(NamedTuple):
    """The result of an attempt."""

    status: int = 0
    body: str = ""
    problem: str = ""
    """Empty if the receiver has accepted the event. It is logged, so it holds nothing that the receiver wrote."""
    retry_after_s: float = 0.0

    @property
    def may_retry(self) -> bool:
        """Whether the failure may be temporary."""
        temporary = 0, HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS
        return self.status in temporary or self.status >= HTTPStatus.INTERNAL_SERVER_ERROR


class Sender:
    """Gives each attempt a connection of its own, so that no receiver can use up those of the others."""

    def __init__(self, ca_file: str = "") -> None:
        """Trust a CA besides the system's. Raises `InvalidArgument` if it cannot be read."""
        self._authorities = b"".join(read_certificates(ca_file)).decode("ascii", "replace")

    @cached_property
    def _tls(self) -> ssl.SSLContext:
        context = ssl.create_default_context()
        if self._authorities:
            context.load_verify_locations(cadata=self._authorities)
        return context

    async def send(self, target: Target, delivery_id: str, event: Event, time_ms: int) -> Answer:
        """Make one attempt."""
        response, body = None, bytearray()
        try:
            # Unlike a client, a bare transport follows no redirect, uses no proxy and does not log the URL.
            async with asyncio.timeout(TIMEOUT_S), httpx.AsyncHTTPTransport(verify=self._tls) as transport:
                response = await transport.handle_async_request(_request(target, delivery_id, event, time_ms))
                async with aclosing(response):
                    async for chunk in response.aiter_raw():
                        body += chunk
                        if len(body) >= ANSWER_BYTES_MAX + len(target.secret.encode()):
                            break
        except (httpx.HTTPError, httpx.InvalidURL, OSError, UnicodeError) as error:
            if response is None:  # otherwise the status decides, even if the body is incomplete
                return Answer(problem=_describe(error))
        return _to_answer(response, bytes(body), target.secret.encode())


def _request(target: Target, delivery_id: str, event: Event, time_ms: int) -> httpx.Request:
    entity, _, action = event.name.partition(".")
    happened = datetime.fromtimestamp(min(max(time_ms, 0), _TIME_MS_MAX) / 1000, UTC).isoformat(timespec="microseconds")
    body = json.dumps({"entity": entity, "action": action, "timestamp": happened, "data": event.data})
    # Receivers reject an old timestamp as a replay, so each attempt is signed with its own time.
    now = str(int(time.time()))
    headers = {
        "Content-Type": "application/json",
        "User-Agent": "synod",
        "X-MLflow-Delivery-Id": delivery_id,
        "X-MLflow-Timestamp": now,
    }
    if target.secret:
        digest = hmac.digest(target.secret.encode(), f"{delivery_id}.{now}.{body}".encode(), "sha256")
        headers["X-MLflow-Signature"] = f"v1,{base64.b64encode(digest).decode()}"
    return httpx.Request("POST", target.url, headers=headers, content=body)


def _to_answer(response: httpx.Response, body: bytes, secret: bytes) -> Answer:
    # The mask is as long as the secret, so an occurrence that the read has cut stays beyond the limit.
    text = body.replace(secret, b"*" * len(secret))[:ANSWER_BYTES_MAX].decode(errors="replace")
    status, problem, retry_after_s = response.status_code, "", 0.0
    if response.is_redirect:
        problem = f"The receiver answered {status}, and redirects are not followed."
    elif not response.is_success:
        problem = f"The receiver answered {status}."
    with suppress(ValueError, OverflowError):
        retry_after_s = float(int(response.headers.get("retry-after", "")))
    return Answer(status, text, problem, retry_after_s)


def _describe(error: Exception) -> str:
    if isinstance(error, TimeoutError):
        return f"The receiver did not answer within {TIMEOUT_S:g} s."
    if isinstance(error, httpx.ConnectError):
        return f"The receiver cannot be reached: {str(error).rstrip('.') or 'the connection was closed'}."
    return f"The receiver sent no valid response ({type(error).__name__})."

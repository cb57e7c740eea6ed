"""Retries of the requests of MLflow's client.

The client's own setting retries all requests or none, and a retried ``runs/create`` may create a run twice. One of its
calls may also send many requests, which would never get through a rate limit together. So the export gives it a
transport adapter that decides for each request.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from http import HTTPStatus
from typing import Any, Final

import requests
from requests.adapters import HTTPAdapter
from tenacity import RetryCallState, Retrying, retry_if_exception, wait_exponential
from urllib3.exceptions import InvalidHeader
from urllib3.util import Retry

OUTAGE_S: Final = 30.0
RATE_LIMIT_S: Final = 300.0
"""How long one request is retried."""

PAUSE_FIRST_S: Final = 0.5
PAUSE_MAX_S: Final = 10.0

REFUSED_BY_DATABASE: Final = re.compile(
    r"IntegrityError|DataError|sqlalche\.me/e/\d+/(?:gkpj|9h9h)"
    r"|Incorrect string value|ProgramLimitExceeded|NUL \(0x00\)|Failed to set tags"
)
"""MLflow passes on its database's errors with the status 400, 500 or 503. Only the text blames a value."""

_API: Final = re.compile(r"/api/\d\.0/mlflow")
_REPEATABLE: Final = re.compile(r"/(?:search|log-batch|set-tag|set-experiment-tag|update)$|/mlflow-artifacts/")
"""The POST requests that read, or whose repetition changes nothing."""

_TRANSIENT: Final = frozenset({408, 500, 502, 503, 504})


class OutcomeUnknown(Exception):
    """A write got no answer from MLflow, and may have taken effect."""


class RequestTooLarge(Exception):
    """The server or its proxy has refused a request for its size."""


class _RateLimited(Exception):
    def __init__(self, retry_after_s: float) -> None:
        self.retry_after_s = retry_after_s


def retrying(is_transient: Callable[[BaseException], bool], limit_s: float) -> Retrying:
    """Return a loop with growing pauses, none of which ends more than ``limit_s`` after the first failure."""
    backoff = wait_exponential(PAUSE_FIRST_S, PAUSE_MAX_S)
    first_failure_s: float | None = None

    def pause_s(state: RetryCallState) -> float:
        error = state.outcome.exception() if state.outcome else None
        return max(backoff(state), error.retry_after_s if isinstance(error, _RateLimited) else 0)

    def is_over(state: RetryCallState) -> bool:
        nonlocal first_failure_s
        first_failure_s = first_failure_s or time.monotonic()  # a request may take longer than the limit to time out
        return time.monotonic() + state.upcoming_sleep > first_failure_s + limit_s

    return Retrying(retry=retry_if_exception(is_transient), wait=pause_s, stop=is_over, reraise=True)


class RetryingAdapter(HTTPAdapter):
    """Repeats what the server has certainly not executed, and what does no harm if it is executed twice."""

    def __init__(self) -> None:
        super().__init__()
        self._has_connected = False

    def send(self, request: requests.PreparedRequest, *args: Any, **kwargs: Any) -> requests.Response:
        """Send a request. Raises `OutcomeUnknown`, `RequestTooLarge`, and the errors of `requests`."""
        is_repeatable = request.method in {"GET", "PUT", "PATCH"} or _REPEATABLE.search(request.path_url)

        def send_once() -> requests.Response:
            try:
                return self._send_once(request, *args, **kwargs)
            except requests.RequestException as error:
                if is_repeatable:
                    raise
                raise OutcomeUnknown(str(error)) from error

        def is_outage(error: BaseException) -> bool:  # a mistyped address fails at once
            return self._has_connected and isinstance(error, requests.RequestException)

        rate_limit = retrying(lambda error: isinstance(error, _RateLimited), RATE_LIMIT_S)
        try:
            return rate_limit(lambda: retrying(is_outage, OUTAGE_S)(send_once))
        except _RateLimited:
            raise requests.HTTPError(f"the server's rate limit (429) lasts over {RATE_LIMIT_S:g} s") from None

    def _send_once(self, request: requests.PreparedRequest, *args: Any, **kwargs: Any) -> requests.Response:
        if hasattr(request.body, "seek"):
            requests.utils.rewind_body(request)
        response = super().send(request, *args, **kwargs)
        self._has_connected = True
        content, status = response.content, response.status_code  # read here, where a broken body can be retried
        if status == HTTPStatus.TOO_MANY_REQUESTS:
            raise _RateLimited(_retry_after_s(response))
        if status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
            raise RequestTooLarge("the request is too large for the server (413)")
        if status in _TRANSIENT and not REFUSED_BY_DATABASE.search(text := content.decode(errors="replace")):
            raise requests.HTTPError(f"the server answers {status}: {text[:200]}")
        return response


def _retry_after_s(response: requests.Response) -> float:
    with suppress(InvalidHeader):
        return Retry().parse_retry_after(response.headers.get("Retry-After", "0"))
    return 0.0


@contextmanager
def retrying_requests() -> Iterator[None]:
    """Send this process's requests to MLflow's API through a `RetryingAdapter`. The client exposes no session."""
    original = requests.Session.get_adapter
    with closing(RetryingAdapter()) as adapter:

        def get_adapter(self: requests.Session, url: str) -> Any:
            return adapter if _API.search(url) else original(self, url)

        requests.Session.get_adapter = get_adapter  # type: ignore[method-assign]
        try:
            yield
        finally:
            requests.Session.get_adapter = original  # type: ignore[method-assign]

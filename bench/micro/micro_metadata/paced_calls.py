"""Open-loop load on MLflow's REST API: calls start on schedule, and their latency counts from that moment."""

from __future__ import annotations

import http.client
import math
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec

from replica.client.errors import SynodError

THREADS: Final = 32
"""Calls that one process has in flight at most. Others wait, and the wait is part of their latency."""

TIMEOUT_S: Final = 120.0


class Outcome(msgspec.Struct):
    """The result of a series of calls. One that failed, or was given up before it started, has infinite latency."""

    latencies_s: list[float] = []
    errors: list[str] = []
    succeeded: int = 0

    def add(self, other: Outcome) -> None:
        self.latencies_s += other.latencies_s
        self.errors += other.errors
        self.succeeded += other.succeeded

    def percentile_s(self, percent: float) -> float:
        """Return a percentile of the latencies by nearest rank."""
        return sorted(self.latencies_s)[math.ceil(len(self.latencies_s) * percent / 100) - 1]


def request(url: str, path: str, body: Mapping[str, Any] | None = None, token: str = "") -> bytes:
    """Send a request on a new connection, as a client does after a pause. Raises `OSError` unless it succeeds."""
    headers = {"Content-Type": "application/json"} | ({"Authorization": f"Bearer {token}"} if token else {})
    with closing(http.client.HTTPConnection(urlsplit(url).netloc, timeout=TIMEOUT_S)) as connection:
        connection.request("POST" if body else "GET", path, msgspec.json.encode(body) if body else None, headers)
        response = connection.getresponse()
        content = response.read()
    if response.status != http.HTTPStatus.OK:
        raise OSError(f"{path} answered {response.status}: {content[:200]!r}")
    return content


def call_api(url: str, route: str, body: Mapping[str, Any] | None = None, token: str = "") -> Any:
    """Call a route of MLflow's API, and return its decoded response."""
    return msgspec.json.decode(request(url, f"/api/2.0/mlflow/{route}", body, token))


def run_paced(calls: Sequence[Callable[[], object]], start: float, seconds: float, delay_max_s: float) -> Outcome:
    """Spread calls evenly over a period of `time.time`, and skip those that would start ``delay_max_s`` late."""
    errors: list[str] = []

    def timed(call: Callable[[], object], due: float) -> float:
        if time.time() - due > delay_max_s:
            return math.inf
        try:
            call()
        except (OSError, http.client.HTTPException, SynodError) as error:
            errors.append(repr(error))
            return math.inf
        return time.time() - due

    with ThreadPoolExecutor(THREADS) as pool:
        futures = []
        for number, call in enumerate(calls):
            due = start + seconds * number / len(calls)
            time.sleep(max(0.0, due - time.time()))
            futures.append(pool.submit(timed, call, due))
    latencies_s = [future.result() for future in futures]
    return Outcome(latencies_s, errors, sum(map(math.isfinite, latencies_s)))

"""Counts and logs the requests that a replica refuses for a limit, an overload or a lack of space, in both APIs."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from replica.node.telemetry.logs import Logger
from replica.node.telemetry.metrics import NodeMetrics

INTERVAL_S: Final = 10.0

CLIENTS_MAX: Final = 10
"""Clients that are named in one interval. The refusals of further ones are logged as a sum."""

OTHER_CLIENTS: Final = "other clients"


@dataclass(slots=True)
class _Unlogged:
    """A client's refusals since its last line, and the latest of them."""

    count: int = 0
    method: str = ""
    reason: str = ""


class RefusalLog:
    """Logs a client's first refusal at once, and then one line for each `INTERVAL_S` in which there were more."""

    def __init__(
        self, log: Callable[[], Logger], metrics: NodeMetrics, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._log = log
        self._metrics = metrics
        self._clock = clock
        self._clients: dict[str, _Unlogged] = {}
        self._flushed_at = clock()

    def record(self, client: str, method: str, reason: str, *, operations: int = 0) -> None:
        """Note a refused request. ``operations`` are its writes, if it was refused before it reached a session."""
        self._metrics.refusals += 1
        self._metrics.operations_refused += operations
        if client not in self._clients and len(self._clients) < CLIENTS_MAX:
            self._clients[client] = _Unlogged()
            self._write(client, _Unlogged(1, method, reason))
            return
        unlogged = self._clients.get(client) or self._clients.setdefault(OTHER_CLIENTS, _Unlogged())
        unlogged.count, unlogged.method, unlogged.reason = unlogged.count + 1, method, reason

    def flush(self, *, force: bool = False) -> None:
        """Log what was held back, if the interval has passed. Call this periodically."""
        if force or self._clock() - self._flushed_at >= INTERVAL_S:
            self._flushed_at = self._clock()
            refused = {client: unlogged for client, unlogged in self._clients.items() if unlogged.count}
            for client, unlogged in refused.items():
                self._write(client, unlogged)
            # Those that are refused most keep half of the places, so that a newcomer can still be named.
            lasting = sorted(refused.keys() - {OTHER_CLIENTS}, key=lambda client: (-refused[client].count, client))
            self._clients = {client: _Unlogged() for client in lasting[: CLIENTS_MAX // 2]}

    def _write(self, client: str, unlogged: _Unlogged) -> None:
        method = unlogged.method.removeprefix("/")
        self._log().warning(
            "requests refused", client=client, count=unlogged.count, method=method, reason=unlogged.reason
        )

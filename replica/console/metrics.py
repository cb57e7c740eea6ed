"""The console's Prometheus metrics. No label has a value that a client can choose."""

from __future__ import annotations

from typing import Final

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, ProcessCollector

from replica.console.callers import CallerPool
from replica.console.readiness import Readiness

METHODS: Final = frozenset({"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"})

BUCKETS_S: Final = (0.005, 0.025, 0.1, 0.25, 1.0, 2.5, 10.0, 60.0)


class ConsoleMetrics:
    """The metrics of one console. ``docs/reference/metrics.md`` lists them."""

    def __init__(self, readiness: Readiness, callers: CallerPool) -> None:
        registry = self.registry = CollectorRegistry()
        ProcessCollector(registry=registry)
        self._requests = Counter(
            "synod_console_requests", "Finished requests.", ["route", "method", "status"], registry=registry
        )
        self._durations = Histogram(
            "synod_console_request_seconds",
            "Time until a response begins, which includes receiving an upload.",
            ["route", "method"],
            buckets=BUCKETS_S,
            registry=registry,
        )
        self.in_progress = Gauge("synod_console_requests_in_progress", "Requests being served.", registry=registry)
        connections = Gauge("synod_console_connections", "Open connections to the store.", registry=registry)
        connections.set_function(lambda: len(callers))
        ready = Gauge("synod_console_ready", "1 if /ready answers 200.", registry=registry)
        ready.set_function(lambda: not readiness.problem)
        checks = Gauge("synod_console_check_passing", "1 if a readiness check passes.", ["check"], registry=registry)
        checks.labels("store").set_function(lambda: readiness.passing["store"])
        checks.labels("artifacts").set_function(lambda: readiness.passing["artifacts"])
        self.certificate_expiry = Gauge(
            "synod_console_certificate_expiry_timestamp_seconds",
            "When a certificate expires, in Unix time.",
            ["certificate"],
            registry=registry,
        )

    def record(self, route: str, method: str, status: int, duration_s: float) -> None:
        """Count a finished request. ``route`` is a route's template."""
        method = method if method in METHODS else "other"
        self._requests.labels(route, method, status).inc()
        self._durations.labels(route, method).observe(duration_s)

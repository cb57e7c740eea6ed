"""Counts of clients' requests, their errors and their latency, by method."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import Final

from prometheus_client.core import CounterMetricFamily, HistogramMetricFamily
from prometheus_client.metrics_core import Metric

from .histogram import Histogram

UNKNOWN_METHOD: Final = "unknown"
"""The label of every method that the replica does not have, so that clients cannot create series."""

SECONDS: Final = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)


class MethodMetrics:
    """The requests of one method."""

    __slots__ = ("_succeeded", "errors", "seconds", "streams_opened", "untimed")

    def __init__(self) -> None:
        self.seconds = Histogram(SECONDS)
        self.untimed = 0
        """The requests that `seconds` does not count: streams, and those that were refused on arrival."""
        self.errors: Counter[str] = Counter()
        self.streams_opened = 0
        self._succeeded = 0

    @property
    def finished(self) -> int:
        """The number of requests that have ended."""
        return self.seconds.count + self.untimed

    @property
    def succeeded(self) -> int:
        """Those without an error. It never falls, which Prometheus would take for a restart."""
        finished = self.finished  # read first: an error is counted before its request
        self._succeeded = max(self._succeeded, finished - sum(dict(self.errors).values()))
        return self._succeeded


class RequestMetrics:
    """The methods that have been called. Scrapes run on another thread, so they iterate over copies."""

    def __init__(self) -> None:
        self.methods: defaultdict[str, MethodMetrics] = defaultdict(MethodMetrics)
        """By gRPC path, whose leading slash is not part of the label."""
        self.methods[UNKNOWN_METHOD].errors["UNIMPLEMENTED"] = 0

    def fold(self) -> None:
        """Fold the histograms' buffers."""
        for method in self.methods.values():
            method.seconds.fold()

    def collect(self) -> Iterator[Metric]:
        """Build the metric families."""
        requests = CounterMetricFamily("synod_requests", "Finished requests of clients.", labels=["method"])
        errors = CounterMetricFamily("synod_request_errors", "Requests that failed.", labels=["method", "code"])
        latency = HistogramMetricFamily(
            "synod_request_seconds", "Latency of requests, without streams.", labels=["method"]
        )
        for path, method in sorted(self.methods.copy().items()):
            name = path.removeprefix("/")
            requests.add_metric([name], method.finished)
            latency.add_metric([name], *method.seconds.buckets())
            for code, count in sorted(dict(method.errors).items()):
                errors.add_metric([name, code], count)
        yield from (requests, errors, latency)

"""Latency over several regions, weighted by the declared share of clients in each.

In a closed loop, a client near the leader completes many operations while a distant one completes one, so a pool of
all samples describes only the nearest region. Here each region's distribution gets its share of the clients, whatever
its sample size. The calls of a metadata mix likewise get their declared shares, which a short run only approximates.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from bench.results.histograms import (
    add_scaled,
    average_ms,
    decode_histogram,
    new_histogram,
    percentile_ms,
)
from bench.results.records import Latencies, Origin, RunResult, Summary

RESOLUTION: Final = 10**12
"""The total count of a weighted histogram."""

TAIL_SAMPLES_MIN: Final = 5
"""A percentile above the median is shown only if this many samples are expected beyond it."""


class Distribution(NamedTuple):
    """A latency distribution. The histogram's counts may be weights, so its sample size is given separately."""

    histogram: Any
    samples: float
    """Kish's effective sample size: the number of unweighted samples that would be as precise."""

    @classmethod
    def of(cls, histogram: Any) -> Distribution:
        """Wrap an unweighted histogram."""
        return cls(histogram, histogram.get_total_count())

    @property
    def mean_ms(self) -> float:
        return average_ms(self.histogram)

    def percentile_ms(self, percentile: float) -> float | None:
        """Return a percentile (0 to 100), or None if there are too few samples for it."""
        return percentile_ms(self.histogram, percentile) if supports(self.samples, percentile) else None


def supports(samples: float, percentile: float) -> bool:
    """Return True if a sample of this size can estimate the percentile."""
    return samples > 0 and (percentile <= 50 or round(samples * (1 - percentile / 100), 6) >= TAIL_SAMPLES_MIN)


def mixture(parts: Iterable[tuple[Distribution, float]]) -> Distribution:
    """Mix distributions by their weights. Empty ones are left out."""
    present = [(part, weight) for part, weight in parts if part.samples and weight]
    if len(present) == 1:
        return present[0][0]
    histogram, total = new_histogram(), math.fsum(weight for _, weight in present)
    for part, weight in present:
        add_scaled(histogram, part.histogram, RESOLUTION * weight / total / part.histogram.get_total_count())
    variance = math.fsum((weight / total) ** 2 / part.samples for part, weight in present)
    return Distribution(histogram, 1 / variance if present else 0.0)


def weigh(
    latencies: Sequence[Latencies], client_shares: Mapping[str, float], call_shares: Mapping[str, float]
) -> Distribution:
    """Mix histograms of one origin. Without declared shares, regions are equal and kinds count as they occurred."""

    def of_region(region: str) -> Distribution:
        kinds = [(entry.kind, decode_histogram(entry.hdr)) for entry in latencies if entry.region == region]
        if call_shares:
            return mixture((Distribution.of(histogram), call_shares[kind]) for kind, histogram in kinds)
        pooled = kinds[0][1]
        for _, histogram in kinds[1:]:
            pooled.add(histogram)
        return Distribution.of(pooled)

    regions = dict.fromkeys(entry.region for entry in latencies)
    return mixture((of_region(region), client_shares.get(region, 1.0)) for region in regions)


def reported_latencies(run: RunResult) -> list[Latencies]:
    """Return the histograms that a run's figures come from. Those of an open loop are from the intended start."""
    origin: Origin = "intended" if any(entry.origin == "intended" for entry in run.latencies) else "sent"
    return [entry for entry in run.latencies if entry.origin == origin]


def weighted_latencies(run: RunResult, *, region: str | None = None, kind: str | None = None) -> Distribution:
    """Return a run's latencies, optionally of one region or kind. Those of an open loop are from the intended start."""
    selected = [
        entry for entry in reported_latencies(run) if region in {None, entry.region} and kind in {None, entry.kind}
    ]
    return weigh(selected, run.client_shares, run.call_shares)


def with_latencies(summary: Summary, distribution: Distribution) -> Summary:
    """Return the summary with the mean and the percentiles of a distribution."""
    histogram = distribution.histogram
    return replace(
        summary,
        samples=distribution.samples,
        mean_ms=distribution.mean_ms,
        p50_ms=percentile_ms(histogram, 50),
        p90_ms=percentile_ms(histogram, 90),
        p95_ms=percentile_ms(histogram, 95),
        p99_ms=percentile_ms(histogram, 99),
        p999_ms=percentile_ms(histogram, 99.9),
        max_ms=histogram.get_max_value() / 1e3 if distribution.samples else 0.0,
    )


def reweigh_pooled(run: RunResult) -> None:
    """Correct the summary of a run in format 1, which pooled its regions' samples."""
    if len(run.regions) < 2 or not run.latencies:
        return
    processes = int(run.load.get("processes", 1))
    generators = len(run.regions) * processes
    clients = int(run.load.get("in_flight", generators)) if run.load.get("loop") == "closed" else generators
    share, rest = divmod(clients, generators)
    run.client_shares = {
        region: (share * processes + min(processes, max(0, rest - index * processes))) / clients
        for index, region in enumerate(run.regions)
    }
    run.summary = with_latencies(run.summary, weighted_latencies(run))
    # The windows' histograms were not stored by region.
    run.series.p50_ms, run.series.p99_ms = [None] * len(run.series.p50_ms), [None] * len(run.series.p99_ms)

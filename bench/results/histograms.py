"""HDR latency histograms: creation, encoding, lossless merging and percentiles."""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Any, Final

import numpy as np
from hdrh.histogram import HdrHistogram

from bench.results.records import Origin, ResultsError, RunResult

LATENCY_US_MAX: Final = 3_600_000_000
"""The largest latency that a histogram can record: one hour."""

SIGNIFICANT_DIGITS: Final = 3


def new_histogram() -> Any:
    """Return an empty histogram of microseconds."""
    return HdrHistogram(1, LATENCY_US_MAX, SIGNIFICANT_DIGITS)


def encode_histogram(histogram: Any) -> str:
    """Encode a histogram in the HDR interchange format (compressed, base64)."""
    encoded: bytes = histogram.encode()
    return encoded.decode("ascii")


def decode_histogram(text: str) -> Any:
    """Decode the output of `encode_histogram`. Raises `ResultsError`."""
    try:
        return HdrHistogram.decode(text)
    except Exception as error:
        raise ResultsError(f"a histogram cannot be read: {error}") from error


def merge_histograms(texts: Iterable[str]) -> Any:
    """Return the sum of encoded histograms."""
    total = new_histogram()
    for text in texts:
        total.add(decode_histogram(text))
    return total


def add_scaled(total: Any, histogram: Any, factor: float) -> None:
    """Add a histogram to ``total``, with its counts multiplied by ``factor``."""
    counts = np.rint(_counts(histogram) * factor).astype(np.uint64)
    _counts(total)[: len(counts)] += counts
    total.total_count += int(counts.sum())
    total.min_value = min(total.min_value, histogram.min_value)
    total.max_value = max(total.max_value, histogram.max_value)


def merged_latencies(
    run: RunResult, *, origin: Origin = "intended", region: str | None = None, kind: str | None = None
) -> Any:
    """Pool a run's samples, optionally for one region or kind. Closed loops always use ``sent``.

    A pool of several regions is biased towards the fastest: use `weighted_latencies` for their latency.
    """
    wanted: Origin = origin if any(entry.origin == origin for entry in run.latencies) else "sent"
    return merge_histograms(
        entry.hdr
        for entry in run.latencies
        if entry.origin == wanted and region in {None, entry.region} and kind in {None, entry.kind}
    )


def percentile_ms(histogram: Any, percentile: float) -> float:
    """Return the least latency in ms that at least ``percentile`` % do not exceed; 0 if the histogram is empty."""
    if not histogram.get_total_count():
        return 0.0
    # The library rounds the rank, and would differ between counts and weights. The margin is for the weights' rounding.
    rank = max(1, math.ceil(histogram.get_total_count() * (percentile / 100 - 1e-7)))
    bucket = histogram.get_value_from_index(int(_counts(histogram).cumsum().searchsorted(np.uint64(rank))))
    edge = histogram.get_highest_equivalent_value if percentile else histogram.get_lowest_equivalent_value
    return float(edge(bucket)) / 1e3


def average_ms(histogram: Any) -> float:
    """Return the mean in ms, with each value at the middle of its bucket, or 0 if the histogram is empty."""
    counts = _counts(histogram)
    total_us = 0
    for index in np.flatnonzero(counts).tolist():
        middle = (histogram.get_value_from_index(index) + histogram.get_value_from_index(index + 1)) // 2
        total_us += middle * int(counts[index])
    return total_us / max(1, int(histogram.get_total_count())) / 1e3


def _counts(histogram: Any) -> Any:
    """Return the bucket counts as an array. The library's own statistics visit all 23,000 buckets in Python."""
    return np.frombuffer(histogram.counts, dtype=f"u{histogram.word_size}")

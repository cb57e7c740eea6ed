"""HDR latency histograms: creation, encoding, lossless merging and percentiles."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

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


def merged_latencies(
    run: RunResult, *, origin: Origin = "intended", region: str | None = None, kind: str | None = None
) -> Any:
    """Merge a run's histograms, optionally for one region or kind. Closed loops always use ``sent``."""
    wanted: Origin = origin if any(entry.origin == origin for entry in run.latencies) else "sent"
    return merge_histograms(
        entry.hdr
        for entry in run.latencies
        if entry.origin == wanted and region in {None, entry.region} and kind in {None, entry.kind}
    )


def percentile_ms(histogram: Any, percentile: float) -> float:
    """Return a percentile (0 to 100) in ms, or 0 if the histogram is empty."""
    if not histogram.get_total_count():
        return 0.0
    value: float = histogram.get_value_at_percentile(percentile)
    return value / 1e3

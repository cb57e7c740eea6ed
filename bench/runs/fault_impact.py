"""Measures what a run's faults did to each region's operations: how many were delayed or failed, and for how long.

The longest pause cannot tell that. While one region's keys are down, operations on the other keys go on completing.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

import numpy as np

from bench.load.closed_loop import PAUSE_AFTER_FAILURE_S
from bench.load.measurements import TICK_S, Measurements, Reals, decode_spans, decode_ticks
from bench.results import FaultEvent, decode_histogram, merge_histograms, percentile_ms
from bench.results.records import STALL_MARGIN_MS, FaultImpact

USUAL_PERCENTILE: Final = 99


def measure_impacts(
    parts: Sequence[tuple[str, Measurements]],
    faults: Sequence[FaultEvent],
    measured_s: tuple[float, float],
    callers: Sequence[int] | None,
) -> list[FaultImpact]:
    """Return the impact on each region, given each generator's region and measurements; none without a fault.

    ``callers`` is the number of each generator's clients in a closed loop, and None in an open loop.
    """
    # If no fault could be injected, the run still needs the figures by which the other targets are ranked.
    counted = [fault for fault in faults if fault.was_injected] or [each for each in faults if each.kind != "heal"]
    first_s = min((fault.at_s for fault in counted), default=math.inf)
    if first_s >= measured_s[1]:
        return []
    impacts = []
    for region in dict.fromkeys(region for region, _ in parts):
        own = [index for index, (name, _) in enumerate(parts) if name == region]
        clients = None if callers is None else sum(callers[index] for index in own)
        impacts.append(_impact(region, [parts[index][1] for index in own], first_s, measured_s, clients))
    return impacts


def _impact(
    region: str, parts: Sequence[Measurements], first_s: float, measured_s: tuple[float, float], clients: int | None
) -> FaultImpact:
    threshold_ms = _usual_ms(parts, first_s, measured_s[0]) + STALL_MARGIN_MS
    slow = decode_spans(b"".join(part.slow_spans for part in parts))
    failed = decode_spans(b"".join(part.failed_spans for part in parts))
    slow, failed = slow[slow[:, 1] >= first_s], failed[failed[:, 1] >= first_s]
    delayed = slow[_lengths_s(slow) > threshold_ms / 1e3]
    waits_s = _lengths_s(np.concatenate((slow, failed)))
    longest_ms = 1e3 * float(waits_s.max(initial=0.0))
    if not len(slow):
        longest_ms = max(longest_ms, _slowest_ms(parts, first_s))
    time_share = None
    if clients is not None:
        lost = np.concatenate((delayed, failed + np.array([0.0, PAUSE_AFTER_FAILURE_S])))
        lost_s = float(_lengths_s(lost.clip(*measured_s)).sum())
        time_share = min(1.0, lost_s / clients / (measured_s[1] - measured_s[0]))
    return FaultImpact(
        region=region,
        operations=sum(part.overlapping for part in parts),
        delayed=len(delayed),
        failed=len(failed),
        threshold_ms=threshold_ms,
        longest_wait_ms=longest_ms,
        disrupted_s=_covered_s(np.concatenate((delayed, failed))),
        time_share=time_share,
    )


def _usual_ms(parts: Sequence[Measurements], first_s: float, warm_up_s: float) -> float:
    """Return the tail latency in the time windows before the first fault; 0 if no operation completed in them."""
    window_s = parts[0].window_s
    end = int(first_s / window_s)
    # The warm-up has the cost of connecting and of moving keys, so it counts only if there is nothing else.
    for begin in (math.ceil(warm_up_s / window_s), int(warm_up_s / window_s), 0):
        histogram = merge_histograms(window for part in parts for window in part.windows[begin:end])
        if histogram.get_total_count():
            return percentile_ms(histogram, USUAL_PERCENTILE)
    return 0.0


def _slowest_ms(parts: Sequence[Measurements], first_s: float) -> float:
    """Return the highest latency that ended from the first fault on, given that none is a slow span's."""
    if all(part.ticks for part in parts):
        return max(float(decode_ticks(part.ticks)[3, round(first_s / TICK_S) :].max(initial=0.0)) for part in parts)
    # A generator of the last release has only its time windows.
    windows = (window for part in parts for window in part.windows[int(first_s / part.window_s) :])
    slowest_us = max((decode_histogram(window).get_max_value() for window in windows), default=0)
    return min(STALL_MARGIN_MS, float(slowest_us) / 1e3)


def _lengths_s(spans: Reals) -> Reals:
    return spans[:, 1] - spans[:, 0]


def _covered_s(spans: Reals) -> float:
    """Return the length of the spans' union. Short gaps count too, since an immediate failure has no length."""
    if not len(spans):
        return 0.0
    spans = spans[spans[:, 0].argsort()]
    reached = np.maximum.accumulate(spans[:, 1])
    gaps_s = spans[1:, 0] - reached[:-1]
    return float(reached[-1] - spans[0, 0] - gaps_s[gaps_s > STALL_MARGIN_MS / 1e3].sum())

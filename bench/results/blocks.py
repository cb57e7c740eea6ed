"""What the blocks of a run show: whether its latency was still drifting.

Consecutive operations wait in the same queues, so they are not independent samples. The `BLOCKS` equal parts of the
measurement interval nearly are (the method of batch means). They cannot show noise that lasts as long as the run.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final, Literal

import numpy as np
import numpy.typing as npt

from bench.results.estimates import CONFIDENCE, t_quantile
from bench.results.records import BLOCKS, RunResult
from bench.results.weighting import reported_latencies

SAMPLES_MIN: Final = 3 * BLOCKS
"""With a smaller effective sample size, a run has probably missed the slow operations that decide its mean."""

DRIFT_SHARE_MIN: Final = 0.15
"""A trend is a drift if it changes the latency by this share of its mean during the measurement interval."""

Reals = npt.NDArray[np.float64]


def throughput_blocks(run: RunResult) -> list[float]:
    """Return the operations per second in each block; none if the run recorded no blocks, or is too short."""
    counts = [entry.block_completions or entry.block_counts for entry in reported_latencies(run)]
    if not counts or not all(counts) or (run.summary.samples or run.summary.operations) < SAMPLES_MIN:
        return []
    totals = [sum(block) for block in zip(*counts, strict=True)]
    if totals.count(0) > BLOCKS / 2:  # a few batches, however large, are only a few samples
        return []
    return [total * BLOCKS / (run.measured_s[1] - run.measured_s[0]) for total in totals]


def latency_blocks(run: RunResult) -> list[float]:
    """Return a value in ms for each of `throughput_blocks`. Their mean and its error are those of the run's latency.

    A block's own weighted mean would not do: it may lack a rare call, or a distant region. So each operation adds its
    deviation from the mean of its stratum to its block, with the weight that it has in the run (the delta method).
    """
    if not throughput_blocks(run):
        return []
    values = np.zeros(BLOCKS)
    for weight, counts, sums_ms in _strata(run):
        mean_ms = sums_ms.sum() / counts.sum()
        values += weight * (mean_ms + (sums_ms - mean_ms * counts) / counts.mean())
    return [float(value) for value in values]


def _strata(run: RunResult) -> list[tuple[float, Reals, Reals]]:
    """Return the weight, counts and sums of each region, or of each call in each region, as `weigh` has them."""
    regions: dict[str, dict[str, Reals]] = {}
    for entry in reported_latencies(run):
        calls, call = regions.setdefault(entry.region, {}), entry.kind if run.call_shares else ""
        calls[call] = np.array([entry.block_counts, entry.block_sums_ms]) + calls.get(call, 0.0)
    all_regions = sum(run.client_shares.get(region, 1.0) for region in regions)
    strata = []
    for region, calls in regions.items():
        all_calls = sum(run.call_shares.get(call, 1.0) for call in calls)
        for call, (counts, sums_ms) in calls.items():
            weight = run.client_shares.get(region, 1.0) / all_regions * run.call_shares.get(call, 1.0) / all_calls
            strata.append((weight, counts, sums_ms))
    return strata


def find_drift(runs: Sequence[RunResult]) -> Literal["", "falling", "rising"]:
    """Return the direction of the linear trend of a point's latency, if it is large and beyond the noise.

    A run with faults is expected to change, so it has no drift.
    """
    by_run = [blocks for run in runs if not run.faults and (blocks := latency_blocks(run))]
    if not by_run:
        return ""
    values = np.mean(by_run, axis=0)
    times = (np.arange(BLOCKS) + 0.5) / BLOCKS - 0.5  # in measurement intervals from the middle
    change_ms = times @ values / (times @ times)
    residuals = values - values.mean() - change_ms * times
    error_ms = math.sqrt(residuals @ residuals / (BLOCKS - 2) / (times @ times))
    if (
        abs(change_ms) < DRIFT_SHARE_MIN * values.mean()
        or abs(change_ms) <= t_quantile(CONFIDENCE, BLOCKS - 2) * error_ms
    ):
        return ""
    return "falling" if change_ms < 0 else "rising"

"""Aggregates per-operation latency samples into time series and HDR histograms.

During a run a generator only appends numbers (`LatencyCollector.record`, a fraction of a microsecond). numpy groups
them by time window and operation kind when the run ends, or when `SAMPLES_MAX` have accumulated. Latencies that are
equal at the histogram's resolution are recorded together.

An open loop's latencies and failures are those of the operations that were *due* in the measurement interval. Choosing
them by their end would leave out the slowest. Throughput and pauses count operations when they end, in either loop.
"""

from __future__ import annotations

from array import array
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from heapq import nlargest
from math import inf, isclose
from struct import Struct
from typing import Any, Final

import msgspec
import numpy as np
import numpy.typing as npt

from bench import results
from bench.results import Latencies, Series, Summary
from bench.results.error_reasons import add_reason
from bench.results.records import BLOCKS, STALL_MARGIN_MS
from bench.results.weighting import Distribution, mixture, weigh, with_latencies
from bench.workloads.distributions import KINDS

SAMPLES_MAX: Final = 2_000_000
"""Samples that are buffered before they are folded into the totals."""

BACKLOG_S: Final = 20.0
"""How long after its end an open loop goes on sending overdue operations. The rest count as unfinished."""

PAUSE_S_MIN: Final = 0.002
PAUSES_MAX: Final = 1_000
"""A generator reports this many of its longest pauses between completions, if they last at least `PAUSE_S_MIN`."""

TICK_S: Final = 0.01
"""The resolution at which a run can be divided into the phases of its faults."""

_pack_sample: Final = Struct("3d").pack
_SAMPLE_BYTES: Final = 24
_pack_span: Final = Struct("<2d").pack

Reals = npt.NDArray[np.float64]


class Window(msgspec.Struct, frozen=True, kw_only=True):
    """Start, measurement interval and end of a run, in seconds of the monotonic clock."""

    start: float
    measured_from: float
    measured_to: float
    end: float

    @property
    def measured_s(self) -> float:
        return self.measured_to - self.measured_from

    def count_intervals(self, width_s: float) -> int:
        """Return how many intervals cover the run. It is the same on every host, however its clock rounds."""
        return int(np.ceil(round((self.end - self.start) / width_s, 4)))


class Measurements(msgspec.Struct, kw_only=True):
    """One generator's time series and encoded histograms."""

    window_s: float
    completed: list[int] = []
    failed: list[int] = []
    unknown: list[int] = []
    windows: list[str] = []
    """One encoded histogram per time window, for percentiles over time."""
    histograms: dict[str, dict[str, str]] = {}
    """By kind, then by origin."""
    operations: int = 0
    """Operations completed in the measurement interval."""
    failures: int = 0
    uncertain: int = 0
    total: int = 0
    """Completed in the whole run."""
    errors: dict[str, int] = {}
    error_reasons: dict[str, list[str]] = {}
    offered: int = 0
    """Operations that an open loop scheduled in the measurement interval."""
    late_ms: float = 0.0
    """Median delay between the intended and the actual send time in an open loop."""
    pauses: list[tuple[float, float]] = []
    """The longest pauses in the measurement interval, in order, in seconds from the start of the run."""
    failovers: int = 0
    leader_probes: int = 0
    waiting_s: float = 0.0
    """The age of the oldest unanswered operation at the end of the measurement interval."""
    overlapping: int = 0
    """Operations that overlap the measurement interval, failed ones included."""
    slow_spans: bytes = b""
    """The start and end of each of those that completed after more than `STALL_MARGIN_MS`; see `decode_spans`."""
    failed_spans: bytes = b""
    """The same for those that failed, or whose outcome is unknown."""
    blocks: dict[str, dict[str, list[list[float]]]] = {}
    """For each of ``histograms``, its counts and its sums in ms by block."""
    completions: dict[str, list[int]] = {}
    """In an open loop, the operations of each kind that ended in each block."""
    unfinished: int | None = None
    slowest_ended_ms: float | None = None
    """These two are as in `Summary`."""
    ticks: bytes = b""
    """The operations of each `TICK_S`; see `decode_ticks`."""


class LatencyCollector:
    """Collects the latencies and failures of one generator."""

    def __init__(self, window: Window, window_s: float, *, open_loop: bool, kinds: Sequence[str] = KINDS) -> None:
        self._kinds = kinds
        self._window = window
        self._width = window_s
        self._open = open_loop
        self._count = max(1, window.count_intervals(window_s))
        self._samples = bytearray()
        self._intended = array("d")
        self._windows = [results.new_histogram() for _ in range(self._count)]
        self._completed = np.zeros(self._count, dtype=np.int64)
        self._ticks = np.zeros((4, window.count_intervals(TICK_S) + 1))
        self._failed: list[float] = []
        self._unknown: list[float] = []
        self._histograms: dict[str, dict[str, Any]] = {}
        self._blocks: dict[str, dict[str, Reals]] = {}
        self._completions: dict[str, npt.NDArray[np.int64]] = {}
        self._operations = self._sampled = self._failures = self._uncertain = 0
        self._slowest_ended_s = 0.0
        self._total = 0
        self._last = window.measured_from
        self._waiting_since = window.measured_to
        self._pauses: list[tuple[float, float]] = []
        self._late: list[Reals] = []
        self._offered = 0
        self._overlapping = 0
        self._slow_spans = bytearray()
        self._failed_spans = bytearray()
        self.errors: dict[str, int] = {}
        self._error_reasons: dict[str, list[str]] = {}

    def record(self, kind: int, started: float, ended: float) -> None:
        """Record a completed closed-loop operation."""
        self._samples += _pack_sample(kind, started, ended)
        if len(self._samples) >= SAMPLES_MAX * _SAMPLE_BYTES:
            self._fold()

    def record_open(self, kind: int, intended: float, started: float, ended: float) -> None:
        """Record a completed open-loop operation."""
        self._intended.append(intended)
        self.record(kind, started, ended)

    def failure(self, ended: float, error: Exception, *, unknown: bool, started: float | None = None) -> None:
        """Record an operation that was rejected, or whose outcome is unknown. Its latency counts from ``started``."""
        window, started = self._window, ended if started is None else started
        if ended >= window.measured_from and started < window.measured_to:
            self._overlapping += 1
            self._failed_spans += _pack_span(started - window.start, ended - window.start)
        (self._unknown if unknown else self._failed).append(ended)
        if window.measured_from <= (started if self._open else ended) < window.measured_to:
            self._uncertain += unknown
            self._failures += not unknown
        name = type(error).__name__
        self.errors[name] = self.errors.get(name, 0) + 1
        add_reason(self._error_reasons, name, str(error))

    def offer(self, intended: float) -> None:
        """Count an open-loop arrival."""
        if self._window.measured_from <= intended < self._window.measured_to:
            self._offered += 1

    def abandon(self, intended: float, now: float) -> None:
        """Record an arrival that was never sent. Under faults it counts as failed, after a wait until ``now``."""
        if intended < self._window.measured_to:
            self._overlapping += 1
            self._failed_spans += _pack_span(intended - self._window.start, now - self._window.start)

    def _fold(self) -> None:
        samples, self._samples = np.frombuffer(self._samples).reshape(-1, 3), bytearray()
        kinds, starts, ends = samples[:, 0].astype(np.uint8), samples[:, 1], samples[:, 2]
        intended = np.array(self._intended) if self._open else starts
        del self._intended[:]
        if not len(ends):
            return
        indexes = self._window_indexes(ends)
        self._completed += np.bincount(indexes, minlength=self._count)
        self._total += len(ends)
        self._count_by_tick(intended, ends)
        for index in np.unique(indexes).tolist():
            _record_latencies(self._windows[index], (ends - intended)[indexes == index])
        counted_at = intended if self._open else ends
        ended, counts = _within(ends, self._window), _within(counted_at, self._window)
        self._operations += int(ended.sum())
        self._sampled += int(counts.sum())
        self._waiting_since = float(intended[ends >= self._window.measured_to].min(initial=self._waiting_since))
        self._keep_slow(intended, ends)
        self._keep_pauses(np.sort(ends[ended]))
        for kind in np.unique(kinds[counts]).tolist():
            of_kind = counts & (kinds == kind)
            histograms = self._histograms.setdefault(self._kinds[kind], {})
            blocks = self._blocks.setdefault(self._kinds[kind], {})
            for origin, start in (("sent", starts), ("intended", intended)):
                if origin == "sent" or self._open:
                    histogram = histograms.setdefault(origin, results.new_histogram())
                    seconds = (ends - start)[of_kind]
                    _record_latencies(histogram, seconds)
                    totals = _total_by_block(counted_at[of_kind], seconds, self._window)
                    blocks[origin] = totals + blocks.get(origin, 0.0)
        if self._open:
            self._late.append((starts - intended)[counts])
            self._slowest_ended_s = float((ends - intended)[ended].max(initial=self._slowest_ended_s))
            self._count_completions(kinds[ended], ends[ended])

    def _count_by_tick(self, starts: Reals, ends: Reals) -> None:
        size = self._ticks.shape[1]  # the last tick takes what ended after the run
        began, ended = (
            ((times - self._window.start) / TICK_S).astype(np.int64).clip(0, size - 1) for times in (starts, ends)
        )
        self._ticks[0] += np.bincount(began, minlength=size)
        self._ticks[1] += np.bincount(began, 1e3 * (ends - starts), size)
        self._ticks[2] += np.bincount(ended, minlength=size)
        overlaps = _overlaps(starts, ends, self._window)
        np.maximum.at(self._ticks[3], ended[overlaps], 1e3 * (ends - starts)[overlaps])

    def _count_completions(self, kinds: npt.NDArray[np.uint8], ends: Reals) -> None:
        for kind in np.unique(kinds).tolist():
            counts = np.bincount(_block_indexes(ends[kinds == kind], self._window), minlength=BLOCKS)
            self._completions[self._kinds[kind]] = counts + self._completions.get(self._kinds[kind], 0)

    def _keep_slow(self, starts: Reals, ends: Reals) -> None:
        overlaps = _overlaps(starts, ends, self._window)
        self._overlapping += int(overlaps.sum())
        slow = overlaps & (ends - starts > STALL_MARGIN_MS / 1e3)
        self._slow_spans += (np.column_stack((starts[slow], ends[slow])) - self._window.start).astype("<f8").tobytes()

    def _window_indexes(self, times: Reals) -> npt.NDArray[np.int64]:
        indexes = ((times - self._window.start) / self._width).astype(np.int64)
        return np.clip(indexes, 0, self._count - 1)

    def _keep_pauses(self, ends: Reals) -> None:
        if len(ends):
            gaps = np.diff(ends, prepend=self._last)
            long = np.flatnonzero(gaps >= PAUSE_S_MIN)
            over = ends[long] - self._window.start
            pauses = [*self._pauses, *zip((over - gaps[long]).tolist(), over.tolist(), strict=True)]
            self._pauses = nlargest(PAUSES_MAX, pauses, key=_length)
            self._last = float(ends[-1])

    def finish(self) -> Measurements:
        """Return the aggregated measurements."""
        self._fold()
        window = self._window
        failed, unknown = np.array(self._failed), np.array(self._unknown)
        late = np.concatenate(self._late) if self._late else np.zeros(0)
        since = window.measured_to - self._last
        is_failing = max([*self._failed, *self._unknown], default=-inf) > self._last
        return Measurements(
            window_s=self._width,
            completed=self._completed.tolist(),
            failed=self._count_by_window(failed),
            unknown=self._count_by_window(unknown),
            windows=[results.encode_histogram(each) for each in self._windows],
            histograms={
                kind: {origin: results.encode_histogram(each) for origin, each in origins.items()}
                for kind, origins in self._histograms.items()
            },
            operations=self._operations,
            failures=self._failures,
            uncertain=self._uncertain,
            total=self._total,
            waiting_s=since if is_failing else window.measured_to - self._waiting_since,
            errors=self.errors,
            error_reasons=self._error_reasons,
            offered=self._offered,
            late_ms=float(np.median(late)) * 1e3 if len(late) else 0.0,
            pauses=[*sorted(self._pauses), (self._last - window.start, window.measured_to - window.start)],
            overlapping=self._overlapping,
            slow_spans=bytes(self._slow_spans),
            failed_spans=bytes(self._failed_spans),
            blocks={
                kind: {origin: totals.tolist() for origin, totals in origins.items()}
                for kind, origins in self._blocks.items()
            },
            completions={kind: counts.tolist() for kind, counts in self._completions.items()},
            unfinished=max(0, self._offered - self._sampled - self._failures - self._uncertain) if self._open else None,
            slowest_ended_ms=1e3 * self._slowest_ended_s if self._open else None,
            ticks=self._ticks.astype("<f8").tobytes(),
        )

    def _count_by_window(self, times: Reals) -> list[int]:
        counted: list[int] = np.bincount(self._window_indexes(times), minlength=self._count).tolist()
        return counted


def decode_spans(data: bytes) -> Reals:
    """Return one row for each operation: its start and its end, in seconds from the start of the run."""
    return np.frombuffer(data, dtype="<f8").reshape(-1, 2)


def decode_ticks(data: bytes) -> Reals:
    """Return four rows by tick, about the completed operations.

    They are the number that began, the sum of their latencies in ms, the number that ended, and the highest latency of
    those that ended and overlap the measurement interval.
    """
    return np.frombuffer(data, dtype="<f8").reshape(4, -1)


def _overlaps(starts: Reals, ends: Reals, window: Window) -> npt.NDArray[np.bool_]:
    return (ends >= window.measured_from) & (starts < window.measured_to)


def _within(times: Reals, window: Window) -> npt.NDArray[np.bool_]:
    return (times >= window.measured_from) & (times < window.measured_to)


def _block_indexes(times: Reals, window: Window) -> npt.NDArray[np.int64]:
    return np.minimum(((times - window.measured_from) / window.measured_s * BLOCKS).astype(np.int64), BLOCKS - 1)


def _total_by_block(times: Reals, seconds: Reals, window: Window) -> Reals:
    """Return two rows: the number of operations whose time is in each block, and the sum of their latencies in ms."""
    indexes = _block_indexes(times, window)
    return np.array([np.bincount(indexes, minlength=BLOCKS), np.bincount(indexes, 1e3 * seconds, BLOCKS)])


def _record_latencies(histogram: Any, seconds: Reals) -> None:
    """Add latencies to a histogram, with one call per distinct value in microseconds."""
    if not len(seconds):
        return
    micros = np.maximum(1, np.rint(seconds * 1e6)).astype(np.int64)
    # From 16 384 µs on the histogram's buckets are at least 8 µs wide, so rounding reduces the distinct values.
    coarse = np.where(micros >= 1 << 14, micros & ~np.int64(7), micros)
    values, counts = np.unique(coarse, return_counts=True)
    for value, count in zip(values.tolist(), counts.tolist(), strict=True):
        histogram.record_value(min(value, results.LATENCY_US_MAX), count)


# ---------------------------------------------------------------------------------------------------------- merging


def merge(
    parts: list[tuple[str, Measurements]],
    window: Window,
    *,
    open_loop: bool,
    client_shares: Mapping[str, float] | None = None,
    call_shares: Mapping[str, float] | None = None,
) -> tuple[Summary, Series, list[Latencies]]:
    """Merge the generators' measurements, each given with its region. Regions have equal shares by default."""
    shares = client_shares or {region: 1.0 for region, _ in parts}
    series, latencies = _merge_series(parts, shares), _merge_latencies(parts)
    wanted = "intended" if open_loop else "sent"
    overall = weigh([entry for entry in latencies if entry.origin == wanted], shares, call_shares or {})
    return with_latencies(_totals(parts, window), overall), series, latencies


def _merge_series(parts: list[tuple[str, Measurements]], shares: Mapping[str, float]) -> Series:
    """Add up each window's counts, and weight its latencies by the regions' shares."""
    count = max(len(part.completed) for _, part in parts)
    series = Series(window_s=parts[0][1].window_s)
    series.completed = [sum(part.completed[index] for _, part in parts) for index in range(count)]
    series.failed = [sum(part.failed[index] for _, part in parts) for index in range(count)]
    series.unknown = [sum(part.unknown[index] for _, part in parts) for index in range(count)]
    for region, part in parts:
        if region:
            so_far = series.regions.setdefault(region, [0] * count)
            series.regions[region] = [one + other for one, other in zip(so_far, part.completed, strict=True)]
    for index in range(count):
        by_region = {
            name: Distribution.of(
                results.merge_histograms(part.windows[index] for region, part in parts if region == name)
            )
            for name in shares
        }
        for name in series.regions:
            series.region_mean_ms.setdefault(name, []).append(
                by_region[name].mean_ms if by_region[name].samples else None
            )
        histogram, _ = mixture((by_region[name], share) for name, share in shares.items())
        empty = not histogram.get_total_count()
        series.p50_ms.append(None if empty else results.percentile_ms(histogram, 50))
        series.p99_ms.append(None if empty else results.percentile_ms(histogram, 99))
    return series


def _merge_latencies(parts: list[tuple[str, Measurements]]) -> list[Latencies]:
    """Return one histogram for each region, kind and origin."""
    grouped: dict[tuple[str, str, str], list[Measurements]] = {}
    for region, part in parts:
        for kind, origins in part.histograms.items():
            for origin in origins:
                grouped.setdefault((region, kind, origin), []).append(part)
    merged = []
    for (region, kind, origin), group in sorted(grouped.items()):
        entry = Latencies(
            region=region,
            kind=kind,
            origin="intended" if origin == "intended" else "sent",
            hdr=results.encode_histogram(results.merge_histograms(part.histograms[kind][origin] for part in group)),
        )
        counts, sums_ms = np.sum([part.blocks[kind][origin] for part in group], axis=0)
        entry.block_counts, entry.block_sums_ms = counts.astype(int).tolist(), sums_ms.round(3).tolist()
        if all(part.unfinished is not None for part in group):
            completions = [part.completions.get(kind, [0] * BLOCKS) for name, part in parts if name == region]
            entry.block_completions = np.sum(completions, axis=0).tolist()
        merged.append(entry)
    return merged


def _length(pause: tuple[float, float]) -> float:
    return pause[1] - pause[0]


def longest_pause(parts: Iterable[Measurements], from_s: float, to_s: float) -> tuple[float, float]:
    """Return the longest time without a completion at any generator that overlaps ``from_s`` to ``to_s``."""
    common = [(-inf, inf)]
    for part in parts:
        overlapping = [(start, end) for start, end in part.pauses if start < to_s and end > from_s]
        common = list(_intersect(common, overlapping))
    return max(common, key=_length, default=(from_s, from_s))


def _intersect(one: list[tuple[float, float]], other: list[tuple[float, float]]) -> Iterator[tuple[float, float]]:
    """Yield the times that are in both lists of ordered, disjoint intervals."""
    ends = [end for _, end in other]
    for start, end in one:
        index = bisect_right(ends, start)
        while index < len(other) and other[index][0] < end:
            yield max(start, other[index][0]), min(end, other[index][1])
            index += 1


def _totals(parts: list[tuple[str, Measurements]], window: Window) -> Summary:
    operations = sum(part.operations for _, part in parts)
    from_s, to_s = window.measured_from - window.start, window.measured_to - window.start
    pause = longest_pause((part for _, part in parts), from_s, to_s)
    counts_due = all(part.unfinished is not None for _, part in parts)
    return Summary(
        unfinished=sum(part.unfinished or 0 for _, part in parts) if counts_due else None,
        slowest_ended_ms=max(part.slowest_ended_ms or 0.0 for _, part in parts) if counts_due else None,
        operations=operations,
        failed=sum(part.failures for _, part in parts),
        unknown=sum(part.uncertain for _, part in parts),
        throughput=operations / window.measured_s,
        offered=sum(part.offered for _, part in parts) / window.measured_s,
        gap_s=_length(pause),
        gap_open=isclose(pause[1], to_s, abs_tol=1e-6),
        waiting_s=max(part.waiting_s for _, part in parts),
        failovers=sum(part.failovers for _, part in parts),
        leader_probes=sum(part.leader_probes for _, part in parts),
    )

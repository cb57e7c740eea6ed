"""Divides a run at the beginning and the end of each fault, and measures each of those phases."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import pairwise
from math import inf
from statistics import fmean

from bench.load.measurements import TICK_S, Measurements, Reals, decode_ticks
from bench.results.records import FaultEvent, Phase


def measure_phases(
    parts: Sequence[tuple[str, Measurements]],
    faults: Sequence[FaultEvent],
    measured_s: tuple[float, float],
    client_shares: Mapping[str, float],
) -> list[Phase]:
    """Return the phases of the measurement interval, given each generator's region and measurements."""
    injected = [fault for fault in faults if fault.was_injected and fault.at_s < measured_s[1]]
    if not injected or not all(part.ticks for _, part in parts):  # a generator of the last release has none
        return []
    by_region: dict[str, Reals] = {}
    for region, part in parts:
        by_region[region] = decode_ticks(part.ticks)[:3] + by_region.get(region, 0.0)
    spans = [(_tick(each.at_s), inf if each.until_s is None else _tick(each.until_s), each.kind) for each in injected]
    first, last = map(_tick, measured_s)
    cuts = {first, last, *(int(at) for begin, end, _ in spans for at in (begin, end) if first < at < last)}
    phases = []
    for begin, end in pairwise(sorted(cuts)):
        totals = {region: ticks[:, begin:end].sum(axis=1).tolist() for region, ticks in by_region.items()}
        means_ms = {region: sum_ms / begun for region, (begun, sum_ms, _) in totals.items() if begun}
        shares = [client_shares.get(region, 1.0) for region in means_ms]
        phases.append(
            Phase(
                name=_name(spans, begin),
                from_s=round(begin * TICK_S, 6),
                to_s=round(end * TICK_S, 6),
                throughput=sum(ended for _, _, ended in totals.values()) / ((end - begin) * TICK_S),
                mean_ms=fmean(means_ms.values(), shares) if means_ms else None,
                elections=_count_elections(injected, begin, end),
            )
        )
    return phases


def _tick(at_s: float) -> int:
    return round(at_s / TICK_S)


def _name(spans: Sequence[tuple[int, float, str]], tick: int) -> str:
    if active := [kind for begin, end, kind in spans if begin <= tick < end]:
        return f"during {' and '.join(dict.fromkeys(active))}"
    ended = [(end, kind) for _, end, kind in spans if end <= tick]
    return f"after {max(ended)[1]}" if ended else "before"


def _count_elections(faults: Sequence[FaultEvent], begin: int, end: int) -> int | None:
    if all(fault.elections_s is None for fault in faults):
        return None
    return sum(begin <= _tick(at_s) < end for fault in faults for at_s in fault.elections_s or ())

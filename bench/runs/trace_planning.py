"""Derives a run's load from its trace, and says in which ways the replay differs from the recording."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from bench.suites.config import SECONDS_MAX, SECONDS_MIN, ClusterShape, Load, SuiteError
from bench.workloads.config import VALUE_BYTES_MIN, Trace
from bench.workloads.traces.index import RECORD
from deploy.configuration.hosts import load_hosts, regions_of
from deploy.emulation.topology import TopologyError, load_topology

WARM_UP_SHARE_MAX: Final = 0.2
"""The warm-up replays the beginning of the trace, and must leave most of a short one to be measured."""

END_MARGIN_S: Final = 0.001
"""A load sends nothing at its very end, so it lasts this much longer than the trace."""

BURST_CALLS: Final = 10
"""So many calls for each distinct time, on average, suggest that the recording's clock was coarse."""

_FIXED_FIELDS: Final = ("loop", "in_flight", "rate", "arrivals", "seconds", "cool_down_s")


def load_of_trace(trace: Trace, load: Load, shape: ClusterShape, axis: str) -> Load:
    """Return the open loop that replays the whole trace once. Raises `SuiteError`."""
    if axis.removeprefix("load.") in _FIXED_FIELDS or load.request:
        field = "load.request" if load.request else axis
        raise SuiteError(
            f"{field}: a trace has its own calls and timing; for a higher load, raise workload.trace.speed"
        )
    index = trace.index()
    total_s = (index.span_s + trace.tick_s) / trace.speed + END_MARGIN_S
    if total_s > SECONDS_MAX:
        raise SuiteError(
            f"workload.trace: the replay would take {total_s:,.0f} s, and the limit is {SECONDS_MAX:,.0f} s; "
            "check that its times are in seconds, or raise trace.speed"
        )
    # The share limits calls as well as time, or the warm-up could take all of an early burst.
    first_measured_s, *_ = RECORD.unpack(index.records.read(int(WARM_UP_SHARE_MAX * index.kinds.total()), 1))
    warm_up_s = min(load.warm_up_s, WARM_UP_SHARE_MAX * total_s, first_measured_s / trace.speed)
    seconds = max(SECONDS_MIN, total_s - warm_up_s)
    rate = index.kinds.total() / (warm_up_s + seconds)
    load = replace(load, loop="open", rate=rate, warm_up_s=warm_up_s, seconds=seconds, cool_down_s=0.0)
    available = _client_regions(shape)
    if not (trace.regions and any(index.regions) and any(available)):
        return load
    advice = "to divide its calls among other regions, set trace.regions=false"
    if unknown := [region for region in index.regions if region not in available]:
        raise SuiteError(
            f"workload.trace: there is no region {unknown[0]!r} (available: {', '.join(available)}); {advice}"
        )
    if load.clients or load.regions:
        raise SuiteError(f"load.{'clients' if load.clients else 'regions'}: the trace names its own regions; {advice}")
    return replace(load, clients={region: count / index.kinds.total() for region, count in index.regions.items()})


def _client_regions(shape: ClusterShape) -> Sequence[str]:
    if not shape.topology:
        return regions_of(load_hosts(shape.hosts), "clients") if shape.hosts else ()
    try:
        return load_topology(shape.topology).regions.names
    except TopologyError as error:
        raise SuiteError(f"cluster.{error}") from None


def describe_replay(trace: Trace, regions: Sequence[str]) -> Iterator[str]:
    """Yield what a reader of the results must know."""
    index = trace.index()
    yield from index.omissions
    if index.kinds["add"]:
        yield "the trace's increments go to counters of their own, which its other calls do not touch"
    if index.padded:
        yield f"{index.padded:,} of the trace's values were padded to {VALUE_BYTES_MIN} bytes, to make them distinct"
    if trace.regions and any(index.regions) and not any(regions):
        yield "the trace's regions have no effect without a topology"
    if not trace.tick_s and index.kinds.total() >= BURST_CALLS * index.distinct_times:
        yield "many calls of the trace have the same time, and are sent at once; trace.tick_s spreads them"

"""The values between two saves that releases up to 0.11.0 recorded, if no step proved whose they are. No I/O.

The first value of such an *interval* may describe the version before it, and the last one the version after it. The
later version has both. They change no metric: retention merely spares the versions on both sides of the best.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final, Literal, NamedTuple, TypeAlias

import msgspec

from synod.metadata.legacy.readings import readings_of
from synod.metadata.model import RESERVED, Artifact, Best

INTERVALS_PROPERTY: Final = RESERVED + "intervals"
"""The custom property of a version with the `Interval` before its save, by metric."""

Owner: TypeAlias = Literal["previous", "other", "unsaved", "unknown"]
"""Whose an interval's last value is by its step: the previous version's, that of other weights, or it does not say.

``unsaved`` stands for weights between the two saves, where the previous version has a value of its own.
"""


class Interval(NamedTuple):
    """The values of a metric since the previous save. None stands for one that is not finite."""

    first: float | None
    last: float | None
    owner: Owner


def intervals_of(properties: Mapping[str, Any]) -> dict[str, Interval]:
    """Return the intervals in a version's properties, by metric."""
    try:
        return msgspec.convert(properties.get(INTERVALS_PROPERTY, {}), dict[str, Interval])
    except msgspec.ValidationError:  # a user's property of that name
        return {}


def open_interval(metrics: Mapping[str, float], properties: Mapping[str, Any], name: str) -> Interval | None:
    """Return the interval before a version, unless the validations after the saves have decided whose it is."""
    interval = intervals_of(properties).get(name)
    if interval is None or interval.owner == "unsaved":
        return None
    if interval.owner == "previous" and metrics.get(name, interval.last) != interval.last:
        return None
    return interval


def without_intervals(version: Artifact, scored: Collection[str], previous_scored: Collection[str]) -> Artifact:
    """Return a version without the intervals whose candidates all have a score of that metric from the caller."""
    intervals = intervals_of(version.custom)
    rest = {
        name: list(each)
        for name, each in intervals.items()
        if name not in scored or (each.owner != "previous" and name not in previous_scored)
    }
    if len(rest) == len(intervals):
        return version
    custom = version.custom | {INTERVALS_PROPERTY: rest}
    return msgspec.structs.replace(version, custom=custom, properties=custom)


def best_neighbours(
    metrics: Sequence[Mapping[str, float]], properties: Sequence[Mapping[str, Any]], name: str, direction: Best
) -> set[int]:
    """Return the indexes of the versions that an interval makes at least as good as every version without one."""
    sign = 1 if direction == "min" else -1
    firsts: dict[int, float] = {}
    lasts: dict[int, float] = {}
    bounds: dict[int, float] = {}
    for index, (own, each) in enumerate(zip(metrics, properties, strict=True)):
        if (interval := open_interval(own, each, name)) is None:
            # A value that may be another version's must displace none, so the worse of two readings counts.
            readings = readings_of(each).get(name)
            values = [readings.before, readings.after] if readings else [own.get(name)]
            bounds[index] = max(math.inf if value is None else sign * value for value in values)
            continue
        if interval.last is not None:
            lasts[index] = sign * interval.last
        if interval.first is not None and interval.owner != "previous" and index > 0:
            firsts[index] = sign * interval.first
    # If the loop saves first, what these versions show was not measured on them.
    unmeasured = {index - 1 for index in firsts} | find_foreign_copies(metrics, properties, name)
    before = _find_lowest(firsts, [bound for index, bound in bounds.items() if index not in unmeasured])
    after = _find_lowest(lasts, bounds.values())
    # The version that records a first value stays too, or the next purge would not know that value.
    return {index - 1 for index in before} | before | after


def _find_lowest(values: Mapping[int, float], bounds: Collection[float]) -> set[int]:
    """Return the first index with the lowest value, unless a bound is lower. NaN never is."""
    index = min(values, key=values.__getitem__, default=None)
    return set() if index is None or any(bound < values[index] for bound in bounds) else {index}


def find_foreign_copies(
    metrics: Sequence[Mapping[str, float]], properties: Sequence[Mapping[str, Any]], name: str
) -> set[int]:
    """Return the indexes of the versions that still show a value which probably describes other weights."""
    indexes, foreign = set(), None
    for index, (own, each) in enumerate(zip(metrics, properties, strict=True)):
        interval = intervals_of(each).get(name)
        if interval and interval.owner in {"other", "unsaved"}:
            foreign = interval.last
        if own.get(name, math.nan) == foreign:  # the following saves copy it too, until the next value
            indexes.add(index)
        else:
            foreign = None
    return indexes


def has_doubtful_interval(versions: Sequence[Artifact], name: str) -> bool:
    """Return True if an interval makes the order of versions doubtful.

    A process's last version does not count as unvalidated: its validation may be under way, or it is a final save.
    """
    last = {each.position and each.position.spool: each.id for each in sorted(versions, key=lambda each: each.id)}
    last_ids = set(last.values())
    intervals = ((each.id, open_interval(each.metrics, each.custom, name)) for each in versions)
    return any(
        interval.owner == "unknown" or (interval.owner == "previous" and identity not in last_ids)
        for identity, interval in intervals
        if interval
    )

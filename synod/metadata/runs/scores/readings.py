"""The two readings of a version whose metric was logged both before and after its save. No I/O.

"Validate 0, save 1, validate 1" begins a loop that validates and then saves one step ahead, and also one that saves
first after a baseline. Such a version records both values (`scores.attribution`). One of them is shown and orders
the versions. That choice may be wrong, so **retention spares the best version of each reading**, and ordering warns.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from synod.metadata.model import RESERVED, Artifact

READINGS_PROPERTY: Final = RESERVED + "readings"
"""The custom property of a version with the `Readings` of each metric that has two."""


class Readings(NamedTuple):
    """The values that may have been measured on a version. None stands for no value, or for no finite one."""

    before: float | None
    after: float | None
    validates_first: bool = False
    """The run has shown that its loop validates and then saves, so the version shows `before`."""


def readings_of(properties: Mapping[str, Any]) -> dict[str, Readings]:
    """Return the readings in a version's properties, by metric."""
    try:
        return msgspec.convert(properties.get(READINGS_PROPERTY, {}), dict[str, Readings])
    except msgspec.ValidationError:  # a user's property of that name
        return {}


def with_readings(version: Artifact, readings: Mapping[str, Readings]) -> Artifact:
    """Return a version that records these readings instead of its own."""
    if readings == readings_of(version.custom):
        return version
    custom = version.custom | {READINGS_PROPERTY: {name: list(each) for name, each in readings.items()}}
    return msgspec.structs.replace(version, custom=custom, properties=custom)


def choose_metrics(metrics: Mapping[str, float], readings: Mapping[str, Readings]) -> dict[str, float]:
    """Return the metrics that a version shows, given its last values up to and at its step."""
    chosen = {**metrics, **{name: each.before for name, each in readings.items() if each.validates_first}}
    return {name: value for name, value in chosen.items() if value is not None}


def possible_values(
    metrics: Sequence[Mapping[str, float]], properties: Sequence[Mapping[str, Any]], name: str
) -> list[list[float | None]]:
    """Return the values of a metric for a series of versions, once for each way to read the calls."""
    readings = [readings_of(each).get(name) for each in properties]
    if not any(readings):
        return []
    pairs = list(zip(readings, metrics, strict=True))
    return [
        [each.before if each else own.get(name) for each, own in pairs],
        [each.after if each else own.get(name) for each, own in pairs],
        # If the loop saves first, the copy that the newest version starts with must not displace a measured value.
        [each.after if each else None for each in readings],
    ]

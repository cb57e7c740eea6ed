"""The two readings that releases up to 0.11.0 recorded for a metric that was logged before and after a save. No I/O.

"Validate 0, save 1, validate 1" begins a loop that validates and then saves one step ahead, and also one that saves
first after a baseline. Such a version has both values, and shows one of them. That choice may be wrong, so retention
spares the best version of each reading, and ordering warns.

Their spools carry readings as notes (`scores.later_values`), with these subjects:

- ``ID before`` and ``ID after``: the two readings of the version with that external id;
- ``model NAME``: the metrics that the run validates before it saves that model. This one stays, for late versions.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from synod.metadata.model import RESERVED, Artifact, MetricOrigin, asset_name_of

READINGS_PROPERTY: Final = RESERVED + "readings"
"""The custom property of a version with the `Readings` of each metric that has two."""

MODEL_SUBJECT: Final = "model"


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


def choose_origins(origins: Mapping[str, MetricOrigin], readings: Mapping[str, Readings]) -> dict[str, MetricOrigin]:
    """Return the origins of the values that `choose_metrics` shows. Choosing the earlier reading is an inference."""
    chosen = dict(origins)
    for name, each in readings.items():
        if each.validates_first and each.before is None:
            chosen.pop(name, None)
        elif each.validates_first:
            chosen[name] = "inferred"
    return chosen


def with_noted_readings(version: Artifact, notes: Mapping[str, Mapping[str, float]]) -> Artifact:
    """Return a version with the readings in its run's notes, and with the values that follow from them."""
    identity, readings = version.external_id or "", readings_of(version.custom)
    for name, before in notes.get(f"{identity} before", {}).items():
        readings[name] = Readings(_finite_or_none(before), _finite_or_none(notes[f"{identity} after"][name]))
    for name in readings.keys() & notes.get(f"{MODEL_SUBJECT} {asset_name_of(version)}", {}).keys():
        readings[name] = readings[name]._replace(validates_first=True)
    # A version without a copy of the values must stay so, or readers would not look up the others in the curves.
    return msgspec.structs.replace(
        with_readings(version, readings),
        metrics=version.metrics and choose_metrics(version.metrics, readings),
        metric_origins=version.metric_origins and choose_origins(version.metric_origins, readings),
    )


def _finite_or_none(value: float) -> float | None:
    return value if math.isfinite(value) else None  # properties are JSON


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

"""The order of model versions, and what may make it misleading. No I/O."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Final, Literal, NamedTuple

from synod.metadata.legacy.intervals import has_doubtful_interval
from synod.metadata.legacy.readings import readings_of
from synod.metadata.legacy.stray_values import is_unaligned
from synod.metadata.model import Artifact
from synod.metadata.model.arguments import as_text
from synod.metadata.model.errors import InvalidValue

NAMES_SHOWN: Final = 20
VERSIONS_SHOWN: Final = 5


class VersionOrder(NamedTuple):
    """A parsed ``order_by``."""

    field: Literal["step", "version", "metrics", "run.metrics"]
    name: str
    """The metric; empty for the other fields."""
    descending: bool


def parse_order(order_by: str) -> VersionOrder:
    """Parse an order of versions. Raises `InvalidValue` for an unknown field."""
    text, descending = as_text("an order", order_by).removeprefix("-"), order_by.startswith("-")
    if text in {"step", "version"}:
        return VersionOrder("step" if text == "step" else "version", "", descending)
    field: Literal["metrics", "run.metrics"] = "run.metrics" if text.startswith("run.") else "metrics"
    name = text.removeprefix(f"{field}.")
    if name in {text, ""}:
        raise InvalidValue(
            f"cannot order versions by {text!r}; available: metrics.NAME, run.metrics.NAME, step, version"
        )
    is_quoted = len(name) > 2 and name[0] == name[-1] and name[0] in '`"'
    return VersionOrder(field, name[1:-1] if is_quoted else name, descending)


def ordered_metric(order_by: str) -> str:
    """Return the versions' own metric that an order names, if any. Raises `InvalidValue`."""
    order = parse_order(order_by)
    return order.name if order.field == "metrics" else ""


def describe_scoring(name: str) -> str:
    """Return the calls that give a version a value of a metric."""
    return (
        f"To score a version, pass metrics={{{name!r}: VALUE}} to log_model, pass the same step= to log_model and to "
        f"the call that logs {name!r}, or call synod.get_version(VERSION).log_metrics({{{name!r}: VALUE}})"
    )


def require_metric(versions: Sequence[Artifact], order: VersionOrder) -> None:
    """Raise `InvalidValue` if there are versions, but none has the metric to order them by."""
    known = sorted({name for version in versions for name in version.metrics})
    if versions and order.name not in known:
        by_run = f"{'-' * order.descending}run.metrics.{order.name}"
        raise InvalidValue(
            f"no version has the metric {order.name!r}; they have {', '.join(known[:NAMES_SHOWN]) or 'none'}. "
            f"{describe_scoring(order.name)}. To order by the last value of each version's run, write {by_run!r}"
        )


def describe_doubt(versions: Sequence[Artifact], metric: str) -> str:
    """Return a warning if the order of versions by a metric may mislead; otherwise nothing."""
    checks = (_describe_unscored, _describe_datasets, _describe_inference) if metric else ()
    return ". ".join(filter(None, (describe(versions, metric) for describe in checks)))


def _describe_unscored(versions: Sequence[Artifact], metric: str) -> str:
    names = [each.name or "" for each in versions if metric not in each.metrics]
    if not names:
        return ""
    more = f" and {len(names) - VERSIONS_SHOWN} more" if len(names) > VERSIONS_SHOWN else ""
    return f"These versions have no {metric!r}, so they come last: {', '.join(names[:VERSIONS_SHOWN])}{more}"


def _describe_datasets(versions: Sequence[Artifact], metric: str) -> str:
    datasets = sorted({each.metric_datasets.get(metric, "") for each in versions if metric in each.metrics})
    if len(datasets) < 2:
        return ""
    shown = ", ".join(repr(each) if each else "an unnamed one" for each in datasets[:5]) + ", …" * (len(datasets) > 5)
    return (
        f"The order by {metric!r} mixes values from different data sets: {shown}. A version shows the value that was "
        "logged last. To compare versions on one data set, log its metric under a name of its own"
    )


def _describe_inference(versions: Sequence[Artifact], metric: str) -> str:
    readings = (readings_of(version.custom).get(metric) for version in versions)
    has_two = any(each and each.before != each.after for each in readings) or has_doubtful_interval(versions, metric)
    if not has_two and not any(is_unaligned(version, metric) for version in versions):
        return ""
    return (
        f"The order by {metric!r} may be off by one version: an earlier release has inferred these values, and each "
        "may have been measured on the version before or after. To resolve that, score the versions again"
    )


def sort_versions(
    versions: Sequence[Artifact], order_by: str, run_values: Mapping[int, float] | None = None
) -> list[Artifact]:
    """Sort versions as `VersionMetrics.model_versions` describes. ``run_values`` has their runs' values, by version."""
    order = parse_order(order_by)
    if order.field == "run.metrics" and run_values is None:
        raise InvalidValue(f"this table cannot order versions by {order_by!r}; available: metrics.NAME, step, version")

    def value_of(version: Artifact) -> float | None:
        if order.field == "metrics":
            return version.metrics.get(order.name)
        if order.field == "run.metrics":
            return (run_values or {}).get(version.id)
        return version.step if order.field == "step" else int(version.version)

    def key(version: Artifact) -> tuple[bool, bool, float, int]:
        value, is_last = value_of(version), bool(order.name) and version.is_cut_off
        if value is None or math.isnan(value):
            return is_last, True, 0, 0
        # A run's last value is closest to its last version, so that one leads the others of its run.
        return is_last, False, -value if order.descending else value, -version.created * (order.field == "run.metrics")

    return sorted(versions, key=key)

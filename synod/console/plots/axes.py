"""The axes of a comparison's scatter plot and parallel coordinates. No I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from synod.console.rendering import format_value
from synod.console.tables.columns import (
    PROVENANCE_FIELDS,
    UNLISTED_FIELDS,
    Column,
    available_columns,
    cells,
    quote_metric,
)
from synod.console.tables.groups import is_finite_number, value_key
from synod.console.tables.hyperparameters import is_output_name
from synod.metadata.metrics.ranking import rank_metrics
from synod.metadata.model import AnyObject
from synod.metadata.query.plan import RelatedData

SHOWN_PARAMS_MAX: Final = 6
SHOWN_METRICS_MAX: Final = 3
"""Parallel axes until the visitor chooses others."""

LOG_RATIO_MIN: Final = 20
"""An axis starts logarithmic if its largest value is this many times its smallest."""

CHOICES_MAX: Final = 8
"""Beside more numbers than these, a missing parameter is a gap in a numeric axis, and not one of the choices."""


class Axis(msgspec.Struct, kw_only=True):
    """One field's value in each run, or None."""

    field: str
    name: str
    values: list[Any]
    scales: list[str]
    """Those of ``linear``, ``log`` and ``text`` that can show the values, the default first."""
    labels: list[str] = []
    """The texts of a text axis. Its values are positions in this list."""
    varies: bool
    shown: bool = False


def axes_of(runs: Sequence[AnyObject], related: Mapping[int, RelatedData], metrics: Sequence[str]) -> dict[str, Any]:
    """Return the axes as ``columns``, and the fields ``x`` and ``y`` that the scatter plot starts with."""

    def axis(column: Column) -> Axis:
        return to_axis(column, [value for (value,) in cells(runs, [column], related)])

    columns = available_columns([], runs, related)
    settings = [axis(each) for each in columns if each.namespace in {"params", "properties", "custom"}]
    settings = [each for each in settings if each.varies]
    swept = [each for each in settings if _is_swept(each)]
    results, finals = [], []
    for name in rank_metrics(metrics):
        last = axis(Column(field=f"metrics.{quote_metric(name)}", name=name))
        extremes = [axis(Column(field=f"{last.field}.{end}", name=f"{name}.{end}")) for end in ("min", "max")]
        results += [last, *(each for each in extremes if each.varies and each.values != last.values)]
        finals += [last] if last.varies else []
    for each in swept[:SHOWN_PARAMS_MAX] + finals[:SHOWN_METRICS_MAX]:
        each.shown = True
    x, y = (axes[0].field if axes else "" for axes in (swept, finals))
    return {"columns": msgspec.to_builtins(settings + results), "x": x, "y": y}


def to_axis(column: Column, values: Sequence[Any]) -> Axis:
    """Return a numeric axis, or a text axis for a parameter with another value, such as ``max_depth=None``."""
    present = [each for each in values if each is not None]
    is_text = not all(isinstance(each, int | float) and not isinstance(each, bool) for each in present)
    if not is_text and column.namespace == "params":
        is_text = len(present) < len(values) and len(set(present)) <= CHOICES_MAX
    if is_text:
        keys = list(map(value_key, values))
        texts = {key: "(none)" if each is None else format_value(each) for key, each in zip(keys, values, strict=True)}
        order = sorted(texts)
        positions, labels = list(map(order.index, keys)), [texts[key] for key in order]
        return Axis(
            field=column.field,
            name=column.name,
            values=positions,
            scales=["text"],
            labels=labels,
            varies=len(order) > 1,
        )
    # The unary plus makes a plain float of a `SpelledNumber`.
    numbers = [+each if is_finite_number(each) else None for each in values]
    finite = {each for each in numbers if each is not None}
    scales = ["linear"]
    if finite and min(finite) > 0:
        scales = ["log", "linear"] if max(finite) >= LOG_RATIO_MIN * min(finite) else ["linear", "log"]
    distinct = finite if column.namespace == "metrics" else set(numbers)
    return Axis(field=column.field, name=column.name, values=numbers, scales=scales, varies=len(distinct) > 1)


def _is_swept(axis: Axis) -> bool:
    return not (axis.field in PROVENANCE_FIELDS or axis.field.startswith(UNLISTED_FIELDS) or is_output_name(axis.name))

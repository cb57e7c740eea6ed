"""The DataFrame of runs: one row for each run, and one column for each field that a filter can name."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Mapping, Sequence
from importlib import import_module
from types import NoneType
from typing import TYPE_CHECKING, Any, Final

import msgspec

from replica.extras import install_command
from synod.metadata.model import SPELLING_TAG_PREFIX, Execution, MetricSummary
from synod.metadata.model.errors import MissingLibrary

if TYPE_CHECKING:
    import pandas as pd

EXACT_FLOAT_MAX: Final = 1 << 53


class RunRow(msgspec.Struct):
    """A run and what it has logged."""

    run: Execution
    experiment: str | None
    params: Mapping[str, Any] = {}
    metrics: Mapping[str, MetricSummary] = {}
    tags: Mapping[str, str] = {}


def require_pandas() -> None:
    """Import pandas. Raises `MissingLibrary`."""
    try:
        import_module("pandas")
    except ImportError:
        raise MissingLibrary(f"a table of runs needs pandas: {install_command('data')}") from None


def to_run_frame(rows: Sequence[RunRow], revision: int, extra: Mapping[str, list[Any]]) -> pd.DataFrame:
    """Return the runs as a DataFrame. The ``extra`` columns follow the metrics, unless it has them anyway."""
    import numpy as np
    import pandas as pd

    runs = [row.run for row in rows]
    columns: dict[str, Any] = {
        "name": _series([run.name for run in runs]),
        "experiment": _series([row.experiment for row in rows]),
        "state": _series([run.state for run in runs]),
    }
    for name in ("create_time", "update_time"):
        times = np.array([getattr(run, f"{name}_ms") for run in runs], "datetime64[ms]")
        columns[name] = pd.Series(times).dt.tz_localize("UTC")
    for name, values in _transpose([row.params for row in rows]):
        columns[f"params.{name}"] = _series(list(map(_hashable, values)))
    for name, values in _transpose([row.metrics for row in rows]):
        columns[f"metrics.{name}"] = np.array([np.nan if summary is None else summary.last for summary in values])
    for name, values in extra.items():
        columns.setdefault(name, np.array(values, float) if name.startswith("metrics.") else _series(values))
    for name, values in _transpose([row.tags for row in rows]):
        if not name.startswith(SPELLING_TAG_PREFIX):
            columns[f"tags.{name}"] = _series(values)
    for namespace in ("properties", "custom"):
        for name, values in _transpose([getattr(run, namespace) for run in runs]):
            columns[f"{namespace}.{name}"] = _series(values)
    for name in ("type", "external_id", "error"):
        columns[name] = _series([getattr(run, name) or None for run in runs])
    from synod.metadata.query.rendering.mixed_frame import MixedFrame

    is_mixed = any(map(_is_mixed, columns.values()))
    frame = MixedFrame(columns) if is_mixed else pd.DataFrame(columns)
    frame.index = pd.Index([run.id for run in runs], dtype="int64", name="id")
    frame.attrs["revision"] = revision
    return frame


def _hashable(param: Any) -> Any:
    """Return a list as a tuple, and a dictionary as JSON, so that the frame can be grouped by it."""
    if isinstance(param, list):
        return tuple(map(_hashable, param))
    return json.dumps(param, ensure_ascii=False, sort_keys=True) if isinstance(param, dict) else param


def _is_mixed(column: Any) -> bool:
    """Return True for a column of Python objects other than only text or only booleans."""
    return column.dtype == object and set(map(type, column)) - {NoneType} not in (set(), {str}, {bool})


def _transpose(rows: Sequence[Mapping[str, Any]]) -> list[tuple[str, list[Any]]]:
    """Return the columns in the order of their names, with None for missing values."""
    columns: dict[str, list[Any]] = defaultdict(lambda: [None] * len(rows))
    for position, row in enumerate(rows):
        for name, value in row.items():
            columns[name][position] = value
    return sorted(columns.items())


def _series(values: list[Any]) -> pd.Series[Any]:
    """Return a column of a type that changes no value: pandas would round a 64-bit seed beside a missing one."""
    import pandas as pd

    types = set(map(type, values))
    largest = max((abs(value) for value in values if type(value) is int), default=0)
    if types == {int, NoneType} and largest < 1 << 63:
        return pd.Series(values, dtype="Int64")
    return pd.Series(values, dtype=object if largest > EXACT_FLOAT_MAX and types != {int} else None)

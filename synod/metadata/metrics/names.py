"""Metric names: those of nested mappings, and those that the system monitor logs."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

import msgspec

NESTING_MAX: Final = 32

_SYSTEM_METRIC: Final = re.compile(r"(?:machine|program|gpu \d+)/(?:(?:cpu |memory )?percent|memory MB)")


def is_system_metric(name: str) -> bool:
    """Return True for a metric of ``machine=True``, whose steps are seconds and not those of the training."""
    return _SYSTEM_METRIC.fullmatch(name) is not None


def flatten_metric(name: Any, value: Any, parents: tuple[int, ...] = ()) -> Iterator[tuple[Any, Any]]:
    """Yield the leaves of a value under dotted names. A cyclic or too deep mapping is a leaf, which is invalid."""
    if isinstance(value, Mapping) and id(value) not in parents and len(parents) < NESTING_MAX:
        for key, inner in value.items():
            yield from flatten_metric(f"{name}.{key}", inner, (*parents, id(value)))
    else:
        yield name, value


def parse_series_name(name: str, source_run_id: str | None) -> tuple[str, str | None, str | None, str | None]:
    """Return the key, run id, data set name and data set digest in the name of a logged model's metric."""
    key, bracket, rest = name.partition(' ["')
    try:
        run_id, dataset, digest = msgspec.json.decode(bracket + rest, type=tuple[str, str, str])
    except msgspec.MsgspecError:
        return name, source_run_id, None, None
    return key, run_id or None, dataset or None, digest or None

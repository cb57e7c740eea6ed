"""Runs a model on records of equal length, so that no result depends on padding or on the other records of a batch."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import numpy as np

from synod.datasets.inspection.errors import WrongShape
from synod.datasets.inspection.records import Array


def in_groups(
    run: Callable[[Any], Mapping[str, Array]], records: Any, groups: Sequence[int], *, left_padded: bool = False
) -> dict[str, Array]:
    """Call ``run`` once for each group of records, and merge its outputs as if it had padded them with zeros."""
    members = [np.flatnonzero(np.equal(groups, group)) for group in dict.fromkeys(groups)]
    if len(members) == 1:
        return dict(run(records))
    outputs = [run(records[each] if hasattr(records, "ndim") else [records[n] for n in each]) for each in members]
    if any(list(each) != list(outputs[0]) for each in outputs):
        raise WrongShape("the model returned different layers for different records")
    merged = {}
    for layer, first in outputs[0].items():
        shape = np.max([each[layer].shape[1:] for each in outputs], axis=0).astype(int)
        values = merged[layer] = np.zeros((len(records), *shape), first.dtype)
        for places, output in zip(members, outputs, strict=True):
            part = output[layer]
            if len(part) != len(places):
                raise WrongShape(f"layer {layer!r} returned the shape {part.shape} for {len(places)} records")
            spans: list[Any] = [slice(-size, None) if left_padded else slice(size) for size in part.shape[1:]]
            values[places, *spans] = part
    return merged

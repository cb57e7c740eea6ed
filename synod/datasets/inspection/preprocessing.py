"""The input of a scikit-learn network: the records, after ``encode`` and the transformers of a ``Pipeline``."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np

from synod.datasets.inspection.errors import WrongShape


def pipeline_steps(estimator: Any) -> list[Any]:
    """Return the estimators that a pipeline, which may be nested, runs to predict; or else the estimator itself."""
    if not hasattr(estimator, "steps"):
        return [estimator]
    steps = (step for _, step in estimator.steps if step not in (None, "passthrough"))
    return [each for step in steps for each in pipeline_steps(step)]


def network_input(records: Any, encode: Callable[[Any], Any] | None, transformers: Sequence[Any], width: int) -> Any:
    """Return a matrix of ``width`` columns. A sparse one, as of TF-IDF, stays sparse. Raises `WrongShape`."""
    values = records if encode is None else _encode(encode, records)
    advice = "pass the whole Pipeline, or its preprocessing as encode="
    for each in transformers:
        try:
            values = each.transform(values)
        except (ValueError, TypeError, KeyError) as error:
            raise WrongShape(f"the pipeline's {type(each).__name__} cannot read the records: {error}") from error
    if not hasattr(values, "toarray"):
        try:
            values = np.asarray(values, float).reshape(len(values), -1)
        except (ValueError, TypeError) as error:
            raise WrongShape(f"the network's input is not numeric ({error}): {advice}") from None
    if values.shape[1] != width:
        raise WrongShape(f"the network takes {width} features, and its input has {values.shape[1]}: {advice}")
    return values


def _encode(encode: Callable[[Any], Any], records: Any) -> Any:
    """Call ``encode`` with a frame if it needs the names of the columns, and otherwise with an array."""
    if not hasattr(records, "columns"):
        return encode(records)
    names = list(getattr(getattr(encode, "__self__", None), "feature_names_in_", ()))
    if names and set(names) <= set(records.columns):
        return encode(records[names])
    # A plain function does not say which it needs. The other adapters pass an array, so that comes first.
    try:
        return encode(np.array(records))
    except (ValueError, TypeError, LookupError, AttributeError):
        return encode(records)

"""Tells what a sweep varies from seeds and names of outputs. No I/O."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

from synod.metadata.objects.properties import is_nan

_SEED: Final = re.compile(r"(?:^|[._/ -])(?:seed|seed_everything|random_state)$", re.IGNORECASE)

_OUTPUT_NAME: Final = re.compile(
    r"""^(?:timestamp|hub_model_id)$
      | (?:^|[./])(?:dirpath|(?:run|job|trial|exp)[._-]?(?:name|id)
        | (?:out|output|log|logging|save|work|run|results?|checkpoint|ckpt|default_root)[._-]?dir)$
    """,
    re.IGNORECASE | re.VERBOSE,
)


def is_output_name(param: str) -> bool:
    """Return True for a parameter such as ``output_dir`` or ``run_name``, which does not affect the training."""
    return _OUTPUT_NAME.search(param) is not None


def is_hyperparameter(param: str) -> bool:
    """Return False for a parameter in which repetitions of one configuration differ."""
    return not is_output_name(param) and _SEED.search(param) is None


def varying_names(rows: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return the names whose values are not the same in all rows."""
    names = sorted({name for row in rows for name in row})
    return [name for name in names if any(not _is_same(row.get(name), rows[0].get(name)) for row in rows)]


def _is_same(first: Any, second: Any) -> bool:
    return first == second or (is_nan(first) and is_nan(second))

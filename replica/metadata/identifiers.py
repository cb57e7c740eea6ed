"""The hexadecimal id of a run, by which MLflow's API knows it: its external id, or else its padded native id."""

from __future__ import annotations

import re
from typing import Final

from replica.metadata.model import Execution

_RUN_ID: Final = re.compile(r"(?!0{16})[0-9a-f]{32}")
_PADDED_ID: Final = re.compile(r"0{16}[0-7][0-9a-f]{15}")


def mlflow_run_id(run: Execution) -> str:
    """Return MLflow's id of a run."""
    return run.external_id if run.external_id and is_external_run_id(run.external_id) else f"{run.id:032x}"


def is_external_run_id(run_id: str) -> bool:
    """Return True if a run id is stored as an external id."""
    return _RUN_ID.fullmatch(run_id) is not None


def padded_native_id(run_id: str) -> int | None:
    """Return the native id that a run id spells, or None."""
    return int(run_id, 16) if _PADDED_ID.fullmatch(run_id) else None

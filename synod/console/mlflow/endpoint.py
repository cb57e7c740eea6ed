"""The declaration of one call of MLflow's REST API."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Literal, NamedTuple

import msgspec

from synod.metadata.mlflow.api.store import MlflowStore


class Endpoint(NamedTuple):
    """A route whose request and response are JSON messages."""

    method: Literal["GET", "POST", "PATCH", "DELETE"]
    path: str
    """Relative to ``/api/2.0/mlflow/``, such as ``runs/get`` or ``logged-models/{model_id}``."""
    request: type[msgspec.Struct]
    """Decoded from the path parameters, the query and the body. A field without a default is required."""
    handler: Callable[[MlflowStore, Any], Awaitable[object]]
    """Returns a struct or a dictionary, whose None values are left out; or None for an empty message."""
    version: str = "2.0"
    """Of the API, as in the path."""

"""The parts of MLflow that Synod does not serve, and the responses to their calls."""

from __future__ import annotations

import re
from typing import Final

from synod.metadata.mlflow.api.errors import MlflowError

FEATURES: Final = {
    "datasets": "evaluation data sets",
    "gateway|gateway-proxy|endpoints|runs/create-promptlab-run": "AI gateway",
    "assistant": "assistant",
    "scorers?|genai/evaluate|jobs": "server-side scorers and jobs",
    "issues": "issue detection",
    "label-schemas|review-queues": "review queues",
    "mcp-servers|skills": "MCP and skill registries",
    "workspaces": "workspaces",
    "users|roles": "own users and roles (see `synod user`)",
    "demo": "demo data",
    "prompt-optimization": "prompt optimization jobs",
    "unified-traces|get-online-trace-details": "online traces of Databricks",
    "artifacts/presigned-(up|down)load-url": "presigned URLs for runs outside the artifact proxy",
    "ui-telemetry": "telemetry",
    "graphql": "GraphQL by other methods than POST",
}
"""By the pattern of their paths' first segments."""

DISABLED: Final = {"gateway": False, "tracking_mcp": False, "scheduled_issue_detection": False}
"""For ``server-info``. The web UI hides these features."""

UI_RESPONSES: Final[dict[tuple[str, str], object]] = {
    ("GET", "/api/2.0/mlflow/gateway-proxy"): {"endpoints": []},
    ("GET", "/api/3.0/mlflow/ui-telemetry"): {"disable_ui_telemetry": True},
}
"""Calls that the web UI makes by itself on pages that are served. Other clients get an error."""


def unserved_error(method: str, path: str) -> MlflowError:
    """Return the error for a call that has no route."""
    for pattern, feature in FEATURES.items():
        if re.match(rf"(/api/\d\.0(/mlflow)?)?/({pattern})(/|$)", path):
            return MlflowError("NOT_IMPLEMENTED", f"Synod does not serve MLflow's {feature}. Nothing was changed.")
    return MlflowError("ENDPOINT_NOT_FOUND", f"Synod has no endpoint {method} {path}")

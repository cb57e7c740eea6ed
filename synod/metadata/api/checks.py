"""Runs SQL checks on a version, and records their results if the caller may write."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from replica.client import PermissionDenied
from replica.extras import extra
from synod.datasets.checks import Check, Report
from synod.datasets.checks.queries import parse_queries, read_queries
from synod.metadata.api.connection import on_backend
from synod.metadata.model.arguments import as_text
from synod.metadata.model.errors import WrongState
from synod.metadata.sync import Metadata

if TYPE_CHECKING:
    from synod.datasets.content import Data


def run_sql(
    data: Data,
    sql: str | os.PathLike[str],
    open_version: Callable[[str], Data],
    examples: int | None,
    options: Mapping[str, Any] | None,
) -> Report:
    """Run the queries of a text or of a file."""
    with extra("data"):
        from synod.datasets.checks.runner import run_queries
        from synod.datasets.content.options import read_options

    queries = read_queries([Path(sql)]) if isinstance(sql, os.PathLike) else parse_queries(as_text("sql", sql))
    return run_queries(data, queries, open_version, examples=examples, options=read_options(options))


def record_if_allowed(metadata: Metadata, version: int, checks: Sequence[Check], *, is_required: bool) -> str:
    """Record checks. Unless that is required, return the reason if the caller may only read, or it is a draft."""
    try:
        on_backend(metadata, lambda backend: backend.checks.record(version, checks))
    except (PermissionDenied, WrongState) as error:
        if is_required:
            raise
        return f"the verdict was not recorded ({error.reason})"
    return ""

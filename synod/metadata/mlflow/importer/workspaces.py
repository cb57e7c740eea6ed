"""Selection of one of MLflow's workspaces, each of which has its own names of experiments and models."""

from __future__ import annotations

from typing import Final

from synod.metadata.mlflow.importer.schema import BULK_TABLES
from synod.metadata.mlflow.importer.source import SourceDatabase
from synod.metadata.transfer.files import TransferFileError

DEFAULT: Final = "default"
"""Also the workspace of everything in a store that has none."""

_EXPERIMENT: Final = ("experiments", "experiment_id")
_RUN: Final = ("runs", "run_uuid")
_MODEL: Final = ("logged_models", "model_id")
_TRACE: Final = ("trace_info", "request_id")

_OWNERS: Final[dict[str, dict[str, tuple[str, str]]]] = {
    "input_tags": {"input_uuid": ("inputs", "input_uuid")},
    "inputs": {"source_id": _RUN, "destination_id": _RUN},
    **{table: {"run_uuid": _RUN} for table in ("params", "tags", "metrics")},
    **{f"logged_model_{kind}": {"model_id": _MODEL} for kind in ("params", "tags", "metrics")},
    **{table: {"request_id": _TRACE} for table in ("trace_tags", "trace_request_metadata")},
    **{table: {"trace_id": _TRACE} for table in ("spans", "assessments")},
    "entity_associations": {"source_id": _TRACE},
    **{table: {"experiment_id": _EXPERIMENT} for table in ("runs", "logged_models", "trace_info", "datasets")},
    "experiment_tags": {"experiment_id": _EXPERIMENT},
    **{table: {} for table in ("experiments", "model_versions", "model_version_tags")},
    **{table: {} for table in ("registered_models", "registered_model_tags", "registered_model_aliases")},
}
"""For each table, the columns that refer to a row's owner, and their targets. A table without any names the workspace
itself. Owners come after the tables that refer to them."""


def select_workspace(source: SourceDatabase, name: str | None) -> None:
    """Remove the rows of other workspaces from a snapshot. Raises `TransferFileError` unless the choice is clear."""
    experiments = list(source.scan("experiments"))
    models = list(source.scan("registered_models"))
    if name is None:
        # MLflow creates the experiment `Default` by itself.
        used = [row for row in experiments if row["name"] != "Default" or _has_content(source, row["experiment_id"])]
        if len(names := sorted({row["workspace"] or DEFAULT for row in (*used, *models)})) > 1:
            raise TransferFileError(
                f"the database has the workspaces {', '.join(map(repr, names))}. Nothing was imported: "
                "import one at a time with --workspace, each under its own --prefix"
            )
        return
    if name not in (names := sorted({DEFAULT} | {row["workspace"] or DEFAULT for row in (*experiments, *models)})):
        raise TransferFileError(
            f"there is no experiment or model in a workspace {name!r}. Nothing was imported: "
            f"choose from {', '.join(map(repr, names))}"
        )
    for table in _OWNERS:
        if source.tables.get(table) and (rows := _exclude(source, table, name)):
            source.excluded[table] = rows


def _has_content(source: SourceDatabase, experiment: object) -> bool:
    tables = ("runs", "logged_models", "trace_info")
    return any(any(source.scan(table, experiment_id=experiment)) for table in tables)


def _exclude(source: SourceDatabase, table: str, name: str) -> int:
    """Remove a table's rows that belong to other workspaces, and return their number."""
    if table not in BULK_TABLES:
        return source.execute(f"DELETE FROM {table} WHERE {_is_foreign(source, table)}", name=name).rowcount  # noqa: S608
    # These are read only through their owners, and may not be in the temporary database.
    (owner,) = _OWNERS[table].values()
    if not source.has_column(*owner):
        return 0
    return sum(source.totals(table, key)[0] for (key,) in source.execute(_foreign_keys(source, *owner), name=name))


def _is_foreign(source: SourceDatabase, table: str) -> str:
    """Return the SQL condition that a row belongs to another workspace than ``:name``."""
    if not (owners := _OWNERS[table]):
        column = "nullif(workspace, '')" if source.has_column(table, "workspace") else "NULL"
        return f"coalesce({column}, '{DEFAULT}') != :name"
    conditions = [
        f"{column} IN ({_foreign_keys(source, *owner)})"
        for column, owner in owners.items()
        if source.has_column(*owner)
    ]
    return " OR ".join(conditions) or "0"


def _foreign_keys(source: SourceDatabase, table: str, key: str) -> str:
    return f"SELECT {key} FROM {table} WHERE {_is_foreign(source, table)}"  # noqa: S608 - constants

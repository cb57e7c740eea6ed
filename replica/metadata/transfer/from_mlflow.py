"""Import of an MLflow SQLite database or file store. It needs no MLflow, and does not modify the source.

Everything is stored as `replica.metadata.mlflow` stores it, so MLflow's client reads the same ids and values as before.
An MLflow store has no identity of its own, so each entity is recognized separately: a run or logged model by its id, an
experiment by its id and creation time, and a registered model by its name and creation time. Every step adds only what
is missing, which makes the import idempotent and resumable. Only experiments and model names are kept in memory.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from replica.metadata.mlflow import MlflowStore
from replica.metadata.store import AsyncMetadata
from replica.metadata.tracking.settings import artifact_location
from replica.metadata.transfer.databases import open_database
from replica.metadata.transfer.files import TransferFileError
from replica.metadata.transfer.mlflow.artifacts import ArtifactCopier
from replica.metadata.transfer.mlflow.directory import load_directory
from replica.metadata.transfer.mlflow.experiments import ExperimentImporter
from replica.metadata.transfer.mlflow.job import ImportJob
from replica.metadata.transfer.mlflow.logged_models import LoggedModelImporter
from replica.metadata.transfer.mlflow.registry import RegistryImporter
from replica.metadata.transfer.mlflow.runs import RunImporter
from replica.metadata.transfer.mlflow.source import REQUIRED_TABLES, SourceDatabase
from replica.metadata.transfer.report import ImportReport


class MlflowSource(NamedTuple):
    """An MLflow store to import, from `read_mlflow`."""

    path: Path
    artifacts: str | None = None
    copy_artifacts: bool = False
    proxied_from: str | None = None


def read_mlflow(
    place: str, *, artifacts: str | None = None, copy_artifacts: bool = False, proxied_from: str | None = None
) -> MlflowSource:
    """Name an MLflow store for `import_records`. Raises `TransferFileError` if there is none.

    Args:
        place: ``sqlite:///FILE``, a file, a directory, or ``file:PATH``.
        artifacts: this store's artifact root; by default ``SYNOD_ARTIFACTS``, or a local directory.
        copy_artifacts: copy the files of runs and logged models into that root.
        proxied_from: where MLflow's server kept the files of ``mlflow-artifacts:`` URIs; by default the directory
            ``mlartifacts`` beside the store.
    """
    if "://" in place and not place.startswith(("file://", "sqlite:///")):
        scheme = place.partition("://")[0]  # the rest may hold a password
        raise TransferFileError(
            f"{scheme}://…: expected an MLflow directory or sqlite:///FILE; copy the data there first"
        )
    path = Path(place.removeprefix("sqlite:///").removeprefix("file://").removeprefix("file:"))
    if not path.is_file() and (place.startswith("sqlite:") or not path.is_dir()):
        raise TransferFileError(f"{path}: there is no such {'file' if place.startswith('sqlite:') else 'directory'}")
    return MlflowSource(path, artifacts, copy_artifacts, proxied_from)


async def import_mlflow(
    metadata: AsyncMetadata, source: MlflowSource, progress: Callable[[int], object] = lambda _: None
) -> ImportReport:
    """Import an MLflow store. Raises `TransferFileError` if it cannot be read."""
    path = source.path
    try:
        with closing(load_directory(path) if path.is_dir() else open_database(path)) as db:
            tables = SourceDatabase(db)
            if missing := REQUIRED_TABLES.difference(tables.tables):
                raise TransferFileError(f"{path}: not an MLflow database: there is no table {min(missing)!r}")
            store = MlflowStore(metadata, source.artifacts or artifact_location())
            return await _import(ImportJob(store, tables, progress), source)
    except sqlite3.Error as error:
        raise TransferFileError(f"{path}: it cannot be read as MLflow's database: {error}") from None


async def _import(job: ImportJob, source: MlflowSource) -> ImportReport:
    proxied_from = source.proxied_from or str(source.path.resolve().parent / "mlartifacts")
    copier = ArtifactCopier(job, proxied_from, enabled=source.copy_artifacts)
    experiments = ExperimentImporter(job, copier)
    registry = RegistryImporter(job)
    logged = LoggedModelImporter(job, experiments, registry, copier)
    runs = RunImporter(job, experiments, copier)
    # Each step refers only to what the earlier ones have stored.
    await experiments.import_experiments()
    await registry.import_models()
    await logged.import_models()
    await runs.import_runs()
    await runs.link_parents()
    await experiments.remove_former_datasets()
    await registry.import_versions()
    await job.metadata.backend.merger.merge_idle(await job.metadata.revision())
    copier.finish()
    return job.finish()

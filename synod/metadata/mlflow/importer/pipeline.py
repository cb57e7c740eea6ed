"""Import of MLflow's PostgreSQL or SQLite database, or its file store. It needs no MLflow, and only reads the source.

Everything is stored as `synod.metadata.mlflow` stores it, so MLflow's client reads the same ids and values as before.
An MLflow store has no identity of its own, so each entity is recognized separately: a run or logged model by its id, an
experiment by its id and creation time, and a registered model by its name and creation time. Every step writes only
what differs, which makes the import idempotent and resumable. Only experiments and models are kept in memory,
and the ids of the `copies` that this store has exported, which are merged into their originals.
"""

from __future__ import annotations

import asyncio
import os
import re
import sqlite3
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import NamedTuple
from urllib.parse import unquote

from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.mlflow.importer.artifacts import ArtifactCopier
from synod.metadata.mlflow.importer.baselines import Baselines
from synod.metadata.mlflow.importer.copies.fields import CopyMerges
from synod.metadata.mlflow.importer.copies.models import ModelCopyImporter
from synod.metadata.mlflow.importer.copies.recognition import OwnCopies
from synod.metadata.mlflow.importer.copies.runs import RunCopyImporter
from synod.metadata.mlflow.importer.directory import load_directory
from synod.metadata.mlflow.importer.experiments import ExperimentImporter
from synod.metadata.mlflow.importer.job import ImportJob
from synod.metadata.mlflow.importer.logged_models import LoggedModelImporter
from synod.metadata.mlflow.importer.moves import MovedFiles
from synod.metadata.mlflow.importer.postgresql_url import SCHEME, PostgresqlUrl, parse_url
from synod.metadata.mlflow.importer.registry import RegistryImporter
from synod.metadata.mlflow.importer.run_links import RunLinks
from synod.metadata.mlflow.importer.runs import RunImporter
from synod.metadata.mlflow.importer.schema import REQUIRED_TABLES
from synod.metadata.mlflow.importer.source import SourceDatabase, prepare_tables
from synod.metadata.mlflow.importer.traces import TraceImporter
from synod.metadata.mlflow.importer.versions import VersionImporter
from synod.metadata.mlflow.importer.workspaces import select_workspace
from synod.metadata.storage.audit_records import audited_as_import
from synod.metadata.store import AsyncMetadata
from synod.metadata.traces.store import open_traces
from synod.metadata.transfer.databases import open_database
from synod.metadata.transfer.files import TransferFileError
from synod.metadata.transfer.report import ImportReport


class MlflowSource(NamedTuple):
    """An MLflow store to import, from `read_mlflow`."""

    path: Path | PostgresqlUrl
    artifacts: str | None = None
    copy_artifacts: bool = False
    proxied_from: str | None = None
    workspace: str | None = None


def read_mlflow(
    place: str,
    *,
    artifacts: str | None = None,
    copy_artifacts: bool = False,
    proxied_from: str | None = None,
    workspace: str | None = None,
) -> MlflowSource:
    """Name an MLflow store for `import_records`. Raises `TransferFileError` if there is none.

    Args:
        place: ``postgresql[+DRIVER]://…``, ``sqlite:///FILE``, a file, a directory, or ``file:PATH``.
        artifacts: this store's artifact root; by default ``SYNOD_ARTIFACTS``, or the recorded one.
        copy_artifacts: copy the files of runs and logged models into that root.
        proxied_from: where MLflow's server kept the files of ``mlflow-artifacts:`` URIs; by default the directory
            ``mlartifacts`` beside the store, or for PostgreSQL in the working directory.
        workspace: the one to import; required if several are in use.
    """
    if SCHEME.match(place):
        return MlflowSource(parse_url(place), artifacts, copy_artifacts, proxied_from, workspace)
    place = re.sub(r"^sqlite\+\w+:///", "sqlite:///", place)
    is_local = place.startswith(("file:", "sqlite:///")) or os.path.exists(place)
    if not is_local and re.search(r"://|:.*@|password *=", place):
        scheme = re.split(r"[^\w+]", place)[0]  # the rest may hold a password
        raise TransferFileError(
            f"{scheme}…: expected postgresql://…, sqlite:///FILE or an MLflow directory; "
            "copy the tables of another database into a SQLite file first"
        )
    path = Path(place.removeprefix("sqlite:///").removeprefix("file://").removeprefix("file:"))
    if is_local and not os.path.exists(path):  # a URI may have escapes and options
        path = Path(unquote(re.sub(r"^(sqlite:///|file:(//(localhost)?)?)|\?.*", "", place)))
    if not path.is_file() and (place.startswith("sqlite:") or not path.is_dir()):
        raise TransferFileError(f"{path}: there is no such {'file' if place.startswith('sqlite:') else 'directory'}")
    return MlflowSource(path, artifacts, copy_artifacts, proxied_from, workspace)


@audited_as_import
async def import_mlflow(
    metadata: AsyncMetadata, source: MlflowSource, progress: Callable[[int], object] = lambda _: None
) -> ImportReport:
    """Import an MLflow store. Raises `TransferFileError` if it cannot be read."""
    path = source.path
    try:
        async with _open(path) as tables:
            if missing := REQUIRED_TABLES.difference(tables.tables):
                raise TransferFileError(f"{path}: not an MLflow database: there is no table {min(missing)!r}")
            await asyncio.to_thread(select_workspace, tables, source.workspace)
            locator = metadata.backend.db.artifact_root
            if not (root := source.artifacts):
                root = await locator.direct_root() if source.copy_artifacts else (await locator.locate()).root
            store = MlflowStore(metadata, root)
            return await _import(ImportJob(store, tables, progress), source)
    except sqlite3.Error as error:
        if getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_FULL:
            raise TransferFileError(f"{path}: its temporary copy does not fit; set TMPDIR to a larger disk") from None
        raise TransferFileError(f"{path}: it cannot be read as MLflow's database: {error}") from None


@asynccontextmanager
async def _open(path: Path | PostgresqlUrl) -> AsyncIterator[SourceDatabase]:
    """Take a snapshot of a store."""
    if isinstance(path, PostgresqlUrl):
        from synod.metadata.mlflow.importer.postgresql import open_postgresql

        async with open_postgresql(path) as tables:
            yield tables
    else:
        db, tables = await asyncio.to_thread(_load, path)
        with closing(db):
            yield tables


def _load(path: Path) -> tuple[sqlite3.Connection, SourceDatabase]:
    db = load_directory(path) if path.is_dir() else open_database(path)
    try:
        if not path.is_dir():
            prepare_tables(db)
        return db, SourceDatabase(db)
    except BaseException:
        db.close()
        raise


async def _import(job: ImportJob, source: MlflowSource) -> ImportReport:
    path = source.path.resolve() if isinstance(source.path, Path) else None
    proxied_from = source.proxied_from or str((path.parent if path else Path.cwd()) / "mlartifacts")
    moves = MovedFiles(job.source, path)
    job.report.renamed += [
        f"the files in {old} are now in {new}" for old, new in moves.roots.items() if old != str(new)
    ]
    # An import of all workspaces, as earlier releases made, is another source: what this one lacks was not deleted.
    workspace = f"\0{source.workspace}" if job.source.excluded else ""
    baselines = Baselines(job, f"{path or source.path}{workspace}")
    copier = ArtifactCopier(job, proxied_from, moves, enabled=source.copy_artifacts)
    copies = OwnCopies(job)
    merges = CopyMerges(job, baselines, copies)
    experiments = ExperimentImporter(job, baselines, copier, copies, merges)
    links, model_copies = RunLinks(job, experiments, copies), ModelCopyImporter(job, copies, merges)
    registry = RegistryImporter(job, baselines, copies, model_copies)
    logged = LoggedModelImporter(job, baselines, experiments, registry, copier, copies=copies)
    runs = RunImporter(job, baselines, experiments, registry, copier, copies=copies, links=links)
    trace_store = await open_traces(job.backend, source.artifacts)
    traces = TraceImporter(job, baselines, trace_store, experiments=experiments, registry=registry, copier=copier)
    # Each step refers only to what the earlier ones have stored.
    await copies.find()
    await experiments.import_experiments()
    await registry.import_models()
    await logged.import_models()
    await runs.import_runs()
    await model_copies.import_logged()
    await RunCopyImporter(job, copies, merges, links, copier).import_runs()
    await runs.link_parents()
    await experiments.remove_former_datasets()
    await VersionImporter(job, baselines, registry, copier, copies=copies, merges=merges).import_versions()
    await traces.import_traces()
    await job.metadata.backend.merger.merge_idle(await job.metadata.revision())
    copier.finish()
    return job.finish()

"""`synod md export` and `synod md import`: metadata to and from files, and from other systems."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NoReturn

import click

from replica.extras import MissingExtra, missing_extra, require
from replica.text.output import json_text, printable
from replica.text.plurals import counted, counted_kinds
from synod.cli.arguments import combine_options
from synod.cli.connection import open_store
from synod.cli.exit_status import EXIT_STATUS_HELP, FAILED, exit_on_error, fail
from synod.cli.local_store import with_local_default
from synod.cli.md.common import at_option, check_source, check_team, extra_exit_statuses, store_options
from synod.cli.md.mlflow_export import export_to_server

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator

    from synod.metadata.transfer import ImportReport
    from synod.metadata.transfer.records import Record, SourceRecord

LEFT_OUT_TEXTS: Final = {
    "edges to what was not brought along": "links to runs, experiments or artifacts that were not imported",
    "points of what was not brought along": "metric points of runs or versions that were not imported",
    "aliases of what was not brought along": "aliases of versions that were not imported",
    "traces of what was not brought along": "traces of experiments that were not imported",
}
"""Plainer words for some keys of `ImportReport.left_out`. Programs read the keys, so those stay."""

PARQUET: Final = ".parquet"

_artifacts_option = click.option(
    "--artifacts",
    metavar="DIRECTORY|URL",
    help="This store's artifact root, as given to `synod console`.  [default: SYNOD_ARTIFACTS, or the recorded one]",
)
# `--dry-run`, and the options that limit an import or a restore to a part of its source.
plan_options = combine_options(
    click.option("--dry-run", is_flag=True, help="Print what would be added, renamed and skipped; change nothing."),
    click.option("--run", "runs", multiple=True, metavar="NAME|ID", help="Only this run and its outputs; repeatable."),
    click.option(
        "--experiment", "experiments", multiple=True, metavar="NAME|ID", help="Only this experiment; repeatable."
    ),
    click.option("--model", "models", multiple=True, metavar="NAME", help="Only this model; repeatable."),
)


def target_connection(connection: dict[str, Any], *, dry_run: bool) -> dict[str, Any]:
    """Return how to connect to the target store. For a dry run, an empty one stands in for a new local store."""
    from replica.client.store_choice import local_store

    connection = with_local_default(connection, create=True)
    url = connection["endpoints"]
    is_new = url.startswith("local:") and not (local_store(url) / "data").is_dir()
    return connection | {"endpoints": "memory:"} if dry_run and is_new else connection


@click.command("export", epilog=EXIT_STATUS_HELP)
@click.argument("file", metavar="FILE|mlflow")
@click.argument("type", default="-")
@click.argument("filter", default="")
@at_option
@_artifacts_option
@click.option(
    "--include", multiple=True, metavar="DIRECTORY|URL", help="To MLflow: also export what artifacts name in here."
)
@click.option(
    "--experiment", "experiments", multiple=True, metavar="NAME|ID", help="To MLflow: only this experiment; repeatable."
)
@click.option("--model", "models", multiple=True, metavar="NAME", help="To MLflow: only this model; repeatable.")
@store_options
def export_command(
    *,
    file: str,
    type: str,  # noqa: A002
    filter: str,  # noqa: A002
    at: int | None,
    artifacts: str | None,
    prefix: str,
    as_json: bool,
    include: tuple[str, ...] = (),
    experiments: tuple[str, ...] = (),
    models: tuple[str, ...] = (),
    **connection: Any,
) -> None:
    """Export all metadata to FILE, or the objects of a TYPE (- for all) that match FILTER.

    The format is JSON Lines; - writes to standard output. A FILE that ends in .parquet becomes a directory of Parquet
    tables. An experiment is exported with its traces, whose spans are read from the artifact root. An export has no
    files: to back up, use `synod backup --all`, or `synod md backup` for one store.

    `synod md export mlflow URL` instead copies the experiments, runs and models, with their files, to an MLflow server,
    and lists what MLflow cannot hold. Repeat it to continue after an interruption, or to add what is new.
    """
    from synod.metadata import AsyncMetadata, Metadata
    from synod.metadata.traces.store import open_traces
    from synod.metadata.transfer import export, write_lines
    from synod.metadata.transfer.files import exported_to

    if file == "mlflow" and "://" in type:  # without a URL, it is the name of a file
        if filter:
            raise click.UsageError("an export to MLflow takes no filter: use --experiment and --model")
        export_to_server(
            type,
            at=at,
            artifacts=artifacts,
            include=include,
            experiments=experiments,
            models=models,
            as_json=as_json,
            prefix=prefix,
            **connection,
        )
        return
    if experiments or models:
        raise click.UsageError("--experiment and --model are for an export to MLflow: give a TYPE and a FILTER instead")
    if include:
        raise click.UsageError("--include is for an export to MLflow: no other has files")

    problems = []

    def warn(problem: str) -> None:
        problems.append(problem)
        click.echo(f"left out: {printable(problem)}", err=True)

    async def records(store: Any) -> AsyncIterator[Record]:
        metadata, selected = AsyncMetadata(store, prefix=prefix), None if type == "-" else type
        traces = await open_traces(metadata.backend, artifacts) if artifacts else None
        async for record in export(metadata, selected, filter, at=at, traces=traces, on_problem=warn):
            yield record

    with exit_on_error(as_json=as_json), open_store(**with_local_default(connection)) as store:
        check_team(store, prefix)
        check_source(Metadata(store, prefix=prefix), "exported")
        try:
            if file.endswith(PARQUET):
                from synod.metadata.transfer.parquet import write_parquet

                count = store.call(lambda inner: write_parquet(records(inner), Path(file)))
            elif file == "-":
                count = store.call(lambda inner: write_lines(records(inner), sys.stdout.buffer))
            else:
                with exported_to(Path(file)) as scratch, scratch.open("xb") as target:
                    count = store.call(lambda inner: write_lines(records(inner), target))
        except (OSError, ValueError, ModuleNotFoundError) as error:
            _fail_with(error)
    if as_json and file != "-":
        click.echo(json_text({"file": file, "records": count}))
    elif file != "-":
        click.echo(f"{counted(count, 'record')} written to {printable(file)}")
    if problems:
        fail("the export is incomplete: it lacks what is listed as left out", FAILED)


@click.command("import", epilog=EXIT_STATUS_HELP)
@click.argument("source", metavar="FILE|mlflow|mlmd|tensorboard")
@click.argument("place", default="")
@click.option(
    "--copy-artifacts", is_flag=True, help="Copy the files of MLflow's runs and models into the artifact root."
)
@click.option(
    "--artifacts-from",
    metavar="DIRECTORY|URL",
    help="The artifact destination of MLflow's server; implies --copy-artifacts.  [default: mlartifacts beside PLACE]",
)
@click.option("--workspace", metavar="NAME", help="The workspace of MLflow to import; required if several are in use.")
@click.option(
    "--merge", is_flag=True, help="Add what TensorBoard's add_hparams and add_scalars wrote to its training's run."
)
@_artifacts_option
@plan_options
@store_options
def import_command(
    *,
    source: str,
    place: str,
    copy_artifacts: bool,
    artifacts_from: str | None,
    workspace: str | None,
    merge: bool,
    artifacts: str | None,
    dry_run: bool,
    runs: tuple[str, ...],
    experiments: tuple[str, ...],
    models: tuple[str, ...],
    prefix: str,
    as_json: bool,
    **connection: Any,
) -> None:
    """Import metadata from a FILE that `synod md export` wrote, from MLflow, ML Metadata or TensorBoard.

    \b
    synod md import all.jsonl
    synod md import mlflow sqlite:///mlflow.db      or the directory mlruns
    synod md import mlflow postgresql://USER@HOST/DATABASE --artifacts-from /srv/mlartifacts
    synod md import mlmd metadata.sqlite
    synod md import tensorboard runs                into the experiment runs, or --experiment NAME

    Objects that were imported before are skipped, so an interrupted import can be repeated. Objects in both stores are
    merged; conflicts are printed and do not stop the import. A repeated import from MLflow also applies what was
    changed or deleted there, unless it was changed here too.
    """
    from synod.metadata import AsyncMetadata
    from synod.metadata.mlflow.importer.pipeline import MlflowSource, import_mlflow, read_mlflow
    from synod.metadata.traces.store import open_traces
    from synod.metadata.transfer import TransferFileError, import_records
    from synod.metadata.transfer.tensorboard.job import import_tensorboard

    records: Iterator[SourceRecord] | MlflowSource | Path
    if merge and source != "tensorboard":
        raise click.UsageError("--merge applies only to tensorboard")
    try:
        if source == "mlflow" and (dry_run or runs or experiments or models):
            raise click.UsageError("--dry-run, --run, --experiment and --model do not apply to mlflow")
        if source == "mlflow":
            records = read_mlflow(
                _needed(place, "the directory, sqlite:///FILE or postgresql://…"),
                artifacts=artifacts,
                copy_artifacts=copy_artifacts or artifacts_from is not None,
                proxied_from=artifacts_from,
                workspace=workspace,
            )
        elif copy_artifacts or artifacts_from or workspace is not None:
            raise click.UsageError("--workspace, --copy-artifacts and --artifacts-from apply only to mlflow")
        elif source == "tensorboard":
            if runs or models or len(experiments) > 1 or "://" in place:
                raise click.UsageError("tensorboard takes a local directory, one --experiment, and no --run or --model")
            require("tensorboard")
            records = Path(_needed(place, "the directory with the event files"))
        else:
            records = _records(source, place)
    except (ModuleNotFoundError, TransferFileError) as error:
        _fail_with(error)
    interactive = sys.stderr.isatty()

    def progress(read: int) -> None:
        if interactive:
            click.echo(f"\r{read} records read", nl=False, err=True)

    async def run(store: Any) -> ImportReport:
        metadata = AsyncMetadata(store, prefix=prefix)
        if isinstance(records, MlflowSource):
            return await import_mlflow(metadata, records, progress)
        if isinstance(records, Path):
            experiment = next(iter(experiments), None)
            return await import_tensorboard(
                metadata, records, experiment=experiment, artifacts=artifacts, dry_run=dry_run, merge=merge
            )
        traces = await open_traces(metadata.backend, artifacts) if artifacts else None
        return await import_records(
            metadata,
            records,
            progress=progress,
            traces=traces,
            dry_run=dry_run,
            runs=runs,
            experiments=experiments,
            models=models,
        )

    with (
        exit_on_error(as_json=as_json, special=extra_exit_statuses()),
        open_store(**target_connection(connection, dry_run=dry_run)) as store,
    ):
        check_team(store, prefix)
        try:
            report = store.call(run)
        except (ValueError, OSError, MissingExtra) as error:
            if getattr(error, "advice", None) is not None:
                raise
            _fail_with(error)
        finally:
            if interactive:
                click.echo(err=True)
    print_import_report(report, as_json=as_json)


def print_import_report(report: ImportReport, *, as_json: bool) -> None:
    if as_json:
        counts = {"added": report.added, "there": report.there, "left_out": report.left_out}
        counts |= {"updated": report.updated, "removed": report.removed}
        tables = {name: {"imported": each.imported, "left": each.left} for name, each in report.tables.items()}
        lines = {"renamed": report.renamed, "conflicts": report.conflicts, "planned": report.planned}
        if report.notes:
            lines["notes"] = report.notes
        click.echo(json_text({**counts, **lines, "tables": tables, "dry_run": report.dry_run}))
        return
    for each in report.planned:
        click.echo(f"new: {printable(each)}")
    click.echo(f"{'would be added' if report.dry_run else 'added'}: {_counted(report.added)}")
    for label, kinds in (("updated", report.updated), ("removed", report.removed), ("there already", report.there)):
        if any(kinds.values()):
            click.echo(f"{label}: {_counted(kinds)}")
    filled = {name: each for name, each in report.tables.items() if each.imported or each.left}
    for name, rows in filled.items():
        click.echo(f"table {printable(name)}: {rows.imported} of {counted(rows.imported + rows.left, 'row')} imported")
    if len(filled) < len(report.tables):
        click.echo(f"{len(report.tables) - len(filled)} other tables are empty")
    for what, count in report.left_out.items():
        if count:
            click.echo(f"left out: {count} × {printable(LEFT_OUT_TEXTS.get(what, what))}")
    for each in report.renamed:
        click.echo(f"renamed: {printable(each)}")
    for each in report.conflicts:
        click.echo(f"conflict: {printable(each)}")
    for each in report.notes:
        click.echo(f"note: {printable(each)}")


def _records(source: str, place: str) -> Iterator[SourceRecord]:
    if "://" in source or "://" in place:  # it may hold a password, so no message repeats it
        raise click.UsageError("expected a file; only `synod md import mlflow URL` takes a URL")
    if source == "mlmd":
        from synod.metadata.transfer.from_mlmd import read_mlmd

        return read_mlmd(Path(_needed(place, "the database's file")))
    if place:
        raise click.UsageError(f"{source!r} is neither mlflow nor mlmd: a file takes no second argument")
    if source.endswith(PARQUET):
        from synod.metadata.transfer.parquet import read_parquet

        return read_parquet(Path(source))
    from synod.metadata.transfer import read_lines

    return read_lines(Path(source))


def _needed(place: str, what: str) -> str:
    if not place:
        raise click.UsageError(f"missing argument: {what}")
    return place


def _counted(counts: dict[str, int]) -> str:
    return counted_kinds((kind, count) for kind, count in sorted(counts.items()) if count)


def _fail_with(error: Exception) -> NoReturn:
    text = str(error)
    if isinstance(error, ModuleNotFoundError) and not isinstance(error, MissingExtra):
        text = str(missing_extra(error.name or "", "data"))
    fail(text, FAILED)

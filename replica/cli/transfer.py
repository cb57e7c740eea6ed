"""`synod md export` and `synod md import`."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NoReturn

import click

from replica.cli.connecting import connection_options, store_of
from replica.cli.exits import EXPLANATION, FAILED, fail, statuses
from replica.cli.local import with_local_default
from replica.output import json_text, printable

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator

    from replica.metadata.transfer.records import Record

PARQUET: Final = ".parquet"

_prefix = click.option(
    "--prefix", default="md/", show_default=True, metavar="TEXT", help="Where the store's keys begin."
)


@click.command("export", epilog=EXPLANATION)
@click.argument("file", metavar="FILE")
@click.argument("type", default="-")
@click.argument("filter", default="")
@click.option("--at", type=click.IntRange(min=1), metavar="REVISION", help="How it was at this revision.")
@_prefix
@connection_options
def export_command(
    *,
    file: str,
    type: str,  # noqa: A002
    filter: str,  # noqa: A002
    at: int | None,
    prefix: str,
    as_json: bool,
    **connection: Any,
) -> None:
    """Write metadata to FILE: all, or what FILTER holds of (as for `find`), of a TYPE (- for all).

    JSON Lines, on standard output for -. A FILE that ends in .parquet becomes a folder of Parquet tables.
    """
    from replica.metadata import AsyncMetadata
    from replica.metadata.transfer import export, write_lines
    from replica.metadata.transfer.files import exported_to

    def records(store: Any) -> AsyncIterator[Record]:
        return export(AsyncMetadata(store, prefix=prefix), None if type == "-" else type, filter, at=at)

    with statuses(as_json=as_json), store_of(**with_local_default(connection)) as store:
        try:
            if file.endswith(PARQUET):
                from replica.metadata.transfer.parquet import write_parquet

                count = store.call(lambda inner: write_parquet(records(inner), Path(file)))
            elif file == "-":
                count = store.call(lambda inner: write_lines(records(inner), sys.stdout.buffer))
            else:
                with exported_to(Path(file)) as scratch, scratch.open("xb") as target:
                    count = store.call(lambda inner: write_lines(records(inner), target))
        except (OSError, ValueError, ModuleNotFoundError) as error:
            _refuse(error)
    if as_json and file != "-":
        click.echo(json_text({"file": file, "records": count}))
    elif file != "-":
        click.echo(f"{count} records are in {printable(file)}")


@click.command("import", epilog=EXPLANATION)
@click.argument("source", metavar="FILE|mlflow|mlmd")
@click.argument("place", default="")
@_prefix
@connection_options
def import_command(*, source: str, place: str, prefix: str, as_json: bool, **connection: Any) -> None:
    """Bring metadata in: from a FILE that `synod md export` wrote, from MLflow, or from ML Metadata.

    \b
    synod md import all.jsonl
    synod md import mlflow sqlite:///mlflow.db      or the folder mlruns
    synod md import mlmd metadata.sqlite

    What was brought before is passed over, so an import that was interrupted can be done again. What both stores
    know is merged; conflicts are printed and stop nothing.
    """
    from replica.metadata import AsyncMetadata
    from replica.metadata.transfer import import_records

    try:
        records = _records(source, place)
    except ModuleNotFoundError as error:
        _refuse(error)
    shows = sys.stderr.isatty()

    def progress(read: int) -> None:
        if shows:
            click.echo(f"\r{read} records read", nl=False, err=True)

    with statuses(as_json=as_json), store_of(**with_local_default(connection)) as store:
        try:
            brought = store.call(
                lambda inner: import_records(AsyncMetadata(inner, prefix=prefix), records, progress=progress)
            )
        except ValueError as error:
            if getattr(error, "advice", None) is not None:
                raise
            _refuse(error)
        finally:
            if shows:
                click.echo(err=True)
    if as_json:
        counts = {"added": brought.added, "there": brought.there, "left_out": brought.left_out}
        click.echo(json_text(counts | {"renamed": brought.renamed, "conflicts": brought.conflicts}))
        return
    click.echo(f"added: {_counted(brought.added)}")
    if brought.there:
        click.echo(f"there already: {_counted(brought.there)}")
    for what, count in brought.left_out.items():
        click.echo(f"left out: {count} × {printable(what)}")
    for each in brought.renamed:
        click.echo(f"renamed: {printable(each)}")
    for each in brought.conflicts:
        click.echo(f"conflict: {printable(each)}")


def _records(source: str, place: str) -> Iterator[Record]:
    if source == "mlflow":
        from replica.metadata.transfer.from_mlflow import read_mlflow

        return read_mlflow(_needed(place, "the folder or sqlite:///FILE"))
    if source == "mlmd":
        from replica.metadata.transfer.from_mlmd import read_mlmd

        return read_mlmd(Path(_needed(place, "the database's file")))
    if place:
        raise click.UsageError(f"{source!r} is neither mlflow nor mlmd: a file stands alone")
    if source.endswith(PARQUET):
        from replica.metadata.transfer.parquet import read_parquet

        return read_parquet(Path(source))
    from replica.metadata.transfer import read_lines

    return read_lines(Path(source))


def _needed(place: str, what: str) -> str:
    if not place:
        raise click.UsageError(f"say where it is: {what}")
    return place


def _counted(counts: dict[str, int]) -> str:
    return ", ".join(f"{count} {name}" for name, count in sorted(counts.items())) or "nothing"


def _refuse(error: Exception) -> NoReturn:
    text = f"{error}; pip install 'synod[data]'" if isinstance(error, ModuleNotFoundError) else str(error)
    fail(text, FAILED)

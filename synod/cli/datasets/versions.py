"""`synod data publish` and `synod data read`: publish and read data set versions."""

from __future__ import annotations

import base64
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, BinaryIO, Final

import click

from replica.extras import extra
from replica.files.atomic_files import AtomicFile
from replica.text.output import json_text, printable
from replica.text.plurals import counted
from synod.cli.arguments import OutputPath
from synod.cli.datasets.read_options import read_flags
from synod.cli.datasets.stores import open_metadata, open_version, protect_inputs, protect_labels
from synod.cli.exit_status import FAILED
from synod.cli.md.common import store_options

KINDS: Final = ("dataset", "annotation", "split")
ROWS_SHOWN: Final = 20
FORMATS: Final = ("csv", "jsonl", "parquet")


@contextmanager
def content_errors(*, as_json: bool) -> Iterator[None]:
    """Turn a `ContentError` into a line on standard error and exit status 1."""
    with extra("data", "numpy", "pyarrow"):
        from synod.datasets.content import ContentError

    try:
        yield
    except ContentError as error:
        facts = {"error": type(error).__name__, "message": str(error)}
        click.echo(json_text(facts) if as_json else f"Error: {printable(str(error))}", err=True)
        sys.exit(FAILED)


@click.command()
@click.argument("name")
@click.argument("data")
@click.option("--kind", type=click.Choice(KINDS), default="dataset", show_default=True)
@click.option("--of", "parts", multiple=True, metavar="NAME@VERSION", help="A version it is based on; repeatable.")
@click.option("--uri", default="", help="Copy the data here, and not to the artifact root.")
@click.option(
    "--copy/--no-copy",
    default=None,
    help="With --no-copy, point at DATA, which then must never change. Default: copy local files, and not a URI.",
)
@click.option("--add", is_flag=True, help="Keep the files of the latest version, and add those of DATA.")
@click.option("--key", multiple=True, metavar="COLUMN", help="A column of the rows' primary key.")
@click.option(
    "--unique/--no-unique", default=True, help="With --no-unique, an annotation may have several rows per key."
)
@click.option(
    "--inherit/--no-inherit", default=None, help="Take the key and the format flags from the latest version of NAME."
)
@click.option("--bump", type=click.Choice(["schema", "revision", "patch"]), default="revision", show_default=True)
@store_options
@read_flags(publishing=True)
def publish(
    *,
    name: str,
    data: str,
    kind: Any,
    parts: tuple[str, ...],
    uri: str,
    key: tuple[str, ...],
    copy: bool | None,
    add: bool,
    unique: bool,
    inherit: bool | None,
    bump: Any,
    options: Any,
    as_json: bool,
    **connection: Any,
) -> None:
    """Publish DATA, a file, a directory or a URI, as the next version of NAME.

    Local files are copied and checksummed, so a reader gets exactly what was published. A table's format is detected,
    and a doubtful one is refused; the flags decide it, and are stored with the version.
    """
    if uri and copy is False:
        raise click.UsageError("--uri copies the data, so it cannot be used with --no-copy")
    with content_errors(as_json=as_json), open_metadata(connection, as_json=as_json, create=True) as metadata:
        from synod.datasets.content.publishing.publisher import is_in_place

        of = [metadata.resolve(each) for each in parts]
        content = {"data": data, "key": key or None, "options": options, "inherit": inherit, "add": add}
        made = metadata.draft(kind, name, of=of, uri=uri, copy=copy, unique=unique, publish=bump, **content)
        in_place = is_in_place(data, made.uri)
    if as_json:
        facts = {"name": made.name, "id": made.id, "uri": made.uri, "digest": made.digest, "in_place": in_place}
        click.echo(json_text(facts))
        return
    click.echo(printable(f"published {made.name}"))


@click.command()
@click.argument("version", metavar="NAME@VERSION")
@click.option("--columns", default="", metavar="NAME,...", help="Only these columns.")
@click.option("--output", type=OutputPath(), help=f"Write {', '.join(FORMATS)} instead.")
@click.option(
    "--limit", type=click.IntRange(min=0), metavar="N", help=f"At most N rows; default {ROWS_SHOWN} when printing."
)
@click.option("--split", metavar="NAME", help="The split to read, such as train.")
@store_options
@read_flags(version=True)
def read(
    *,
    version: str,
    options: Any,
    columns: str,
    output: Path | None,
    limit: int | None,
    split: str | None,
    as_json: bool,
    **connection: Any,
) -> None:
    """Print the rows of a published version, or write all of them to a file.

    The data are verified against the published checksums and cached on this machine. If the version is not a table,
    its files are listed.
    """
    if output is not None and output.suffix.lower()[1:] not in FORMATS:
        raise click.BadParameter(f"a file that ends with .{', .'.join(FORMATS)}", param_hint="--output")
    with content_errors(as_json=as_json):
        with open_metadata(connection, as_json=as_json) as metadata:
            data = open_version(metadata, version, split).with_options(options)
        protect_inputs([output], [data])
        names = [each.strip() for each in columns.split(",")] if columns else None
        if limit is None and output is None:
            limit = ROWS_SHOWN
        table = _first(data, names, limit) if data.is_table or names or output else _listing(data, limit)
        if output is None or output.suffix.lower() != ".parquet":
            from synod.datasets.content.tables.frames import periods_as_text

            table = periods_as_text(table)
        if output is not None:
            protect_labels(output)
            write_table(table, output)
        elif as_json:
            _require_finite(table)
    if output is not None:
        click.echo(f"wrote {counted(len(table), 'row')} to {printable(str(output))}", err=as_json)
        return
    rows = table.to_pylist()
    if as_json:
        _warn_of_bytes(table)
        for row in rows:
            click.echo(json_text(to_jsonable(row)))
        return
    from synod.cli.status import table as aligned

    cells = [tuple(printable("" if cell is None else str(cell)) for cell in row.values()) for row in rows]
    click.echo("\n".join(aligned([tuple(map(printable, table.column_names)), *cells])))


def _first(data: Any, names: list[str] | None, limit: int | None) -> Any:
    """Return the first ``limit`` rows, reading no more than needed."""
    import pyarrow as pa

    if limit is None:
        return data.to_arrow(names)
    found, count = [], 0
    for batch in data.batches(names):
        found.append(batch.slice(0, limit - count))
        count += len(found[-1])
        if count >= limit:
            break
    schema = data.schema if names is None else pa.schema([data.schema.field(name) for name in names])
    return pa.Table.from_batches(found, schema)


def _listing(data: Any, limit: int | None) -> Any:
    import pyarrow as pa

    files = data.files[:limit]
    return pa.table({column: [getattr(file, column) for file in files] for column in ("name", "size", "digest")})


def write_table(table: Any, path: Path) -> None:
    """Write a table. Raises `ContentError`, and then leaves an existing file as it was."""
    import pyarrow as pa

    from synod.datasets.content import ContentError

    suffix = path.suffix.lower()
    if suffix not in {".parquet", ".csv"}:
        _require_finite(table)
    is_pipe = path.exists() and not path.is_file()
    try:
        with path.open("wb") if is_pipe else AtomicFile(path.resolve(), durable=False) as file:
            _encode(table, suffix, file)
    except (pa.ArrowInvalid, pa.ArrowNotImplementedError) as error:
        advice = "" if suffix == ".parquet" else "write .parquet, or "
        raise ContentError(
            f"{path} was not written, because {suffix} cannot hold a column ({error}): {advice}choose --columns"
        ) from None


def _encode(table: Any, suffix: str, file: BinaryIO) -> None:
    match suffix:
        case ".parquet":
            import pyarrow.parquet as pq

            pq.write_table(table, file)
        case ".csv":
            import pyarrow.csv as arrow_csv

            from synod.datasets.content.tables.frames import durations_as_text

            arrow_csv.write_csv(durations_as_text(table), file)
        case _:
            _warn_of_bytes(table)
            for batch in table.to_batches(max_chunksize=10_000):
                file.writelines(f"{json_text(to_jsonable(row))}\n".encode() for row in batch.to_pylist())


def _require_finite(table: Any) -> None:
    from synod.datasets.content import ContentError

    for name, column in zip(table.column_names, table.columns, strict=True):
        if any(map(_has_infinity, column.chunks)):
            problem = f"the column {name!r} has infinite values, which JSON cannot hold"
            raise ContentError(f"{problem}. Nothing was written: write .parquet or .csv, or leave out that column")


def _has_infinity(array: Any) -> bool:
    import pyarrow as pa
    import pyarrow.compute as pc

    if pa.types.is_struct(array.type):
        return any(map(_has_infinity, array.flatten()))
    if pa.types.is_list(array.type) or pa.types.is_large_list(array.type) or pa.types.is_fixed_size_list(array.type):
        return _has_infinity(array.flatten())
    return bool(pa.types.is_floating(array.type) and pc.any(pc.is_inf(array.cast(pa.float64()))).as_py())


def _warn_of_bytes(table: Any) -> None:
    for field in table.schema:
        if _holds_bytes(field.type):
            message = f"the column {field.name!r} has bytes, which become Base64 text in JSON; Parquet keeps them"
            click.echo(f"Warning: {printable(message)}", err=True)


def _holds_bytes(kind: Any) -> bool:
    import pyarrow as pa

    if pa.types.is_nested(kind):
        return any(_holds_bytes(kind.field(index).type) for index in range(kind.num_fields))
    return "binary" in str(kind)


def to_jsonable(value: Any) -> Any:
    """Convert a value for JSON: bytes become Base64, and dates and other types become strings."""
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    if isinstance(value, dict):
        return {name: to_jsonable(each) for name, each in value.items()}
    if isinstance(value, list | tuple):  # the entries of a map are tuples
        return [to_jsonable(each) for each in value]
    return value if value is None or isinstance(value, bool | int | float | str) else str(value)

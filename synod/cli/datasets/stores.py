"""The metadata store of the `synod data` commands."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from replica.extras import MissingExtra, extra
from replica.text.output import printable
from synod.cli.arguments import is_given
from synod.cli.connection import open_store
from synod.cli.datasets.numbered_copies import companion_of, save_copy
from synod.cli.exit_status import exit_on_error
from synod.cli.local_store import with_local_default
from synod.cli.md.common import check_team

if TYPE_CHECKING:
    from synod.datasets.content import Data
    from synod.datasets.interfaces import Artifact
    from synod.metadata import Metadata

record_option = click.option(
    "--record/--no-record", default=True, help="Publish the result as an annotation of the version. Default: on."
)


@contextmanager
def open_metadata(connection: dict[str, Any], *, as_json: bool, create: bool = False) -> Iterator[Metadata]:
    """Open the store, and turn its errors into an exit status. For ``create``, see `with_local_default`."""
    with exit_on_error(as_json=as_json), connect_metadata(connection, create=create) as metadata:
        yield metadata


@contextmanager
def connect_metadata(connection: dict[str, Any], *, create: bool = False) -> Iterator[Metadata]:
    """Like `open_metadata`, but raise the store's errors."""
    from synod.metadata import Metadata

    connection = dict(connection)
    prefix = connection.pop("prefix")
    with open_store(**with_local_default(connection, create=create)) as store:
        check_team(store, prefix)
        yield Metadata(store, prefix=prefix)


def open_version(metadata: Metadata, name: str, split: str | None) -> Data:
    """Open a version, or one of its splits."""
    data = metadata.open(name)
    return data if split is None else data.split(split)


def protect_inputs(outputs: Iterable[Path | None], inputs: Iterable[str | Path | Data]) -> None:
    """Raise a usage error if an output is one of the files, or a local file of one of the versions."""
    existing = [path for path in outputs if path is not None and path.exists()]
    for file in (file for each in inputs for file in _local_files(each)) if existing else ():
        for path in existing:
            with suppress(OSError):
                if path.samefile(file):
                    raise click.UsageError(f"{path} is read, and would be overwritten: write to another file")


def protect_labels(output: Path) -> None:
    """Back up a label file, which its companion identifies, before another kind of output replaces it."""
    if not (output.is_file() and companion_of(output).is_file()):
        return
    try:
        with extra("detection"):
            from synod.cli.datasets.backups import back_up_edits
    except MissingExtra:
        save_copy(output, "it may hold labels")
    else:
        back_up_edits(output)


def _local_files(source: str | Path | Data) -> Iterator[str | Path]:
    from synod.filestore.sources import local_path

    if isinstance(source, str | Path):
        yield source
        return
    for part in source.parts.values():
        yield from _local_files(part)
    if source.artifact.uri and (root := local_path(source.artifact.uri)) is not None:
        yield from (root / file.name for file in source.manifest.files) if root.is_dir() else (root,)


def recording(publish: Callable[[], Artifact], *, as_json: bool) -> None:
    """Publish a result that has been printed. A caller who may only read gets a warning, unless it passed --record."""
    from replica.client import PermissionDenied

    try:
        made = publish()
    except PermissionDenied as error:
        if is_given("record"):
            raise
        click.echo(printable(f"Warning: the result was not recorded ({error.reason}); pass --no-record"), err=True)
    else:
        click.echo(printable(f"published {made.name}"), err=as_json)

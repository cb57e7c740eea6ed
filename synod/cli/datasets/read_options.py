"""Table-format flags (separator, header, encoding) and warning output, shared by the `synod data` commands."""

from __future__ import annotations

import functools
import logging
import warnings
from collections.abc import Callable, Iterable
from typing import Any, Final

import click

from replica.text.output import printable

_FLAGS: Final[dict[str, tuple[str, dict[str, Any]]]] = {
    "format": ("--format", {"type": click.Choice(["csv", "text", "json", "parquet", "arrow", "excel"])}),
    "header": ("--header/--no-header", {"help": "Whether the first row names the columns."}),
    "names": ("--names", {"metavar": "NAME,...", "help": "Column names; with --header they replace the first row."}),
    "skip_rows": ("--skip-rows", {"type": click.IntRange(min=0), "metavar": "N", "help": "Lines above the header."}),
    "separator": ("--separator", {"metavar": "CHAR", "help": "One character, or tab."}),
    "quoting": ("--quoting/--no-quoting", {"help": "Whether double quotes enclose cells."}),
    "encoding": ("--encoding", {"help": "Such as windows-1252 or shift_jis. Default: UTF-8."}),
    "empty_rows": ("--empty-rows", {"type": click.Choice(["keep", "drop"]), "help": "Rows of separators alone."}),
    "sheet": ("--sheet", {"help": "The sheet of a workbook."}),
    "types": (
        "--type",
        {"multiple": True, "metavar": "COLUMN=TYPE", "help": "Such as zip=string or day=%m/%d/%y; repeatable."},
    ),
    "missing": ("--missing", {"multiple": True, "metavar": "TEXT", "help": "Read as null, such as NA; repeatable."}),
    "century": (
        "--century",
        {"type": int, "metavar": "YEAR", "help": "The first year that %y can mean, such as 1950."},
    ),
}
READER_FLAGS: Final = {name: _FLAGS[name] for name in ("types", "missing", "century", "encoding")}
"""What a reader can declare about a version."""
_PUBLISH_FLAGS: Final[dict[str, tuple[str, dict[str, Any]]]] = {
    "format": ("--format", {"type": click.Choice([*_FLAGS["format"][1]["type"].choices, "files"])}),
    "decimal": ("--decimal", {"metavar": "CHAR", "help": "The decimal mark: a point or a comma."}),
    "thousands": ("--thousands", {"metavar": "CHAR", "help": "The thousands separator."}),
    "config": ("--config", {"help": "The configuration of a Hugging Face data set."}),
    "splits": ("--splits/--no-splits", {"help": "Whether names such as train and test make splits."}),
    "labels": ("--labels/--no-labels", {"help": "Whether directory names are classes."}),
}


def read_flags(
    *, publishing: bool = False, version: bool = False
) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Add the flags to a command, which receives them as the `ReadOptions` ``options``, and print its warnings."""
    flags = READER_FLAGS if version else _FLAGS | (_PUBLISH_FLAGS if publishing else {})

    def decorate(command: Callable[..., None]) -> Callable[..., None]:
        @functools.wraps(command)
        def run(**arguments: Any) -> None:
            from synod.datasets.content.options import read_options
            from synod.filestore.errors import ContentError

            given = {name: arguments.pop(name) for name in flags}
            if given.get("names") is not None:
                given["names"] = [name.strip() for name in given["names"].split(",")]
            given["types"] = parse_types(given["types"])
            given["missing"] = given.get("missing") or None
            try:
                options = read_options(given)
            except ContentError as error:
                raise click.UsageError(str(error)) from None
            printing_warnings(command)(options=options, **arguments)

        for name, (flag, settings) in reversed(flags.items()):
            default = {} if settings.get("multiple") else {"default": None}
            click.option(flag, name, **{"help": "Default: inferred from the file name.", **default, **settings})(run)
        return run

    return decorate


def parse_types(flags: Iterable[str]) -> dict[str, str]:
    """Convert the values of ``--type`` to a mapping of columns to types."""
    return {each.rpartition("=")[0]: each.rpartition("=")[2] for each in flags}


def printing_warnings(command: Callable[..., None]) -> Callable[..., None]:
    """Print a command's warnings about data as single lines on standard error."""

    @functools.wraps(command)
    def run(**arguments: Any) -> None:
        from synod.filestore.errors import DataWarning

        with warnings.catch_warnings():
            warnings.simplefilter("always", DataWarning)
            warnings.showwarning = lambda message, *_, **__: _print_warning(str(message))
            logger = logging.getLogger("synod.datasets")
            logger.addFilter(_print_record)
            try:
                command(**arguments)
            finally:
                logger.removeFilter(_print_record)

    return run


def _print_record(record: logging.LogRecord) -> bool:
    """A logging filter that prints warnings in place of the handlers."""
    if record.levelno < logging.WARNING:
        return True
    _print_warning(record.getMessage())
    return False


def _print_warning(message: str) -> None:
    click.echo(f"Warning: {printable(message)}", err=True)

"""Terminal output helpers that print user-supplied text literally.

Labels, titles, reasons and paths come from users, and `rich` would parse brackets in them as markup. Everything that is
printed from results goes through `literal_text`.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Any

import click
import msgspec
from rich.console import Console
from rich.table import Table
from rich.text import Text

from replica.text.output import json_text, printable


def literal_text(text: object, style: str = "") -> Text:
    """Wrap ``text`` so that markup and control characters in it are not interpreted."""
    return Text(printable(str(text)), style=style)


def print_table(title: str, columns: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    """Print a table whose columns, except the first, are right-aligned."""
    table = Table(title=literal_text(title), title_justify="left")
    for position, column in enumerate(columns):
        table.add_column(literal_text(column), justify="left" if position == 0 else "right")
    for row in rows:
        table.add_row(*map(literal_text, row))
    Console(width=None if sys.stdout.isatty() else 120).print(table)


def print_json(result: Any) -> None:
    click.echo(json_text(msgspec.to_builtins(result), indent=2))

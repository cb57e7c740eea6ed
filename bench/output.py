"""What goes to a terminal: people's text as it is, neither read as markup nor obeyed.

Labels, titles, reasons and paths all hold what somebody typed, and `rich` takes a string in brackets for a style, or
for an error. Whatever is printed from results goes through `plain` first.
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

from replica.output import json_text, printable

__all__ = ["literal_text", "print_json", "print_table"]


def literal_text(text: object, style: str = "") -> Text:
    """``text`` for a cell, a heading or a line."""
    return Text(printable(str(text)), style=style)


def print_table(title: str, columns: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    """A table for people; all columns but the first hold figures."""
    table = Table(title=literal_text(title), title_justify="left")
    for position, column in enumerate(columns):
        table.add_column(column, justify="left" if position == 0 else "right")
    for row in rows:
        table.add_row(*map(literal_text, row))
    Console(width=None if sys.stdout.isatty() else 120).print(table)


def print_json(result: Any) -> None:
    """The same for programs."""
    click.echo(json_text(msgspec.to_builtins(result), indent=2))

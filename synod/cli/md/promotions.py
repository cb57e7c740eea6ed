"""The `synod md` commands for the moves of aliases and stages: stage, promotions and rollback."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import click

from replica.text.output import json_text, printable
from synod.cli.arguments import reject_options
from synod.cli.exit_status import EXIT_STATUS_HELP
from synod.cli.md.common import (
    limit_option,
    open_metadata,
    print_table,
    ref_argument,
    store_options,
    time_text,
    to_builtins,
)

if TYPE_CHECKING:
    from synod.metadata import Promotion

HEADINGS: Final = ("REVISION", "TIME", "ACTOR", "NAME", "FROM", "TO", "ACTION")

stage_option = click.option(
    "--stage", type=click.Choice(["Staging", "Production"], case_sensitive=False), help="This stage of the model NAME."
)


@click.command(epilog=EXIT_STATUS_HELP)
@ref_argument
@click.argument(
    "name", metavar="STAGE", type=click.Choice(["None", "Staging", "Production", "Archived"], case_sensitive=False)
)
@click.option("--archive-others", is_flag=True, help="Archive the model's other versions in that stage.")
@store_options
def stage(*, ref: str, name: str, archive_others: bool, as_json: bool, **connection: Any) -> None:
    """Move a model's version, such as classifier@4, to the STAGE None, Staging, Production or Archived."""
    if ref.strip().isdecimal() and len(ref.strip()) <= 9:
        raise click.UsageError(f"name the version with its model, as in classifier@{ref.strip()}")
    with open_metadata(as_json=as_json, **connection) as metadata:
        found = metadata.set_stage(ref, name, archive_others=archive_others)
    click.echo(json_text(to_builtins(found)) if as_json else printable(f"{found.name} is in the stage {name}"))


@click.command(epilog=EXIT_STATUS_HELP)
@click.argument("name")
@stage_option
@limit_option
@click.option("--watch", is_flag=True, help="Print the last move, then a line for each new target, until interrupted.")
@click.option("--count", type=click.IntRange(min=1), metavar="N", help="With --watch, stop after N lines.")
@store_options
def promotions(
    *, name: str, stage: str | None, limit: int, watch: bool, count: int | None, as_json: bool, **connection: Any
) -> None:
    """Print the moves of the alias NAME, newest first; or for a model, those of all its aliases and stages."""
    if count is not None and not watch:
        raise click.UsageError("--count needs --watch; --limit shortens the history")
    if watch:
        reject_options("shortens the history; with --watch, pass --count", "limit")
    with open_metadata(as_json=as_json, **connection) as metadata:
        if watch:
            with suppress(KeyboardInterrupt), metadata.watch_promotions(name, stage=stage) as moves:
                for shown, move in enumerate(moves, 1):
                    click.echo(json_text(to_builtins(move)) if as_json else "\t".join(map(printable, _row(move))))
                    if shown == count:
                        break
            return
        found = metadata.promotions(name, stage=stage, limit=limit)
    if as_json:
        click.echo(json_text(to_builtins(found)))
    else:
        print_table(HEADINGS, map(_row, found))


@click.command(epilog=EXIT_STATUS_HELP)
@click.argument("name")
@stage_option
@click.option("--if-current", metavar="REF", help="Only if it points at this version, such as 4.")
@store_options
def rollback(*, name: str, stage: str | None, if_current: str | None, as_json: bool, **connection: Any) -> None:
    """Atomically undo the last move of the alias NAME, or of a stage. Repeat it to go further back."""
    with open_metadata(as_json=as_json, **connection) as metadata:
        move = metadata.rollback(name, stage=stage, if_current=... if if_current is None else if_current)
    text = f"{move.label} points at {move.after_name} again, instead of {move.before_name or 'nothing'}"
    click.echo(json_text(to_builtins(move)) if as_json else printable(text))


def _row(move: Promotion) -> tuple[str, ...]:
    cells = (time_text(move.time_ms), move.author, move.label, move.before_name, move.after_name, move.description)
    return str(move.revision), *(cell or "-" for cell in cells)

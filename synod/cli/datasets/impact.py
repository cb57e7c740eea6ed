"""`synod data impact`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final

import click
import msgspec

from replica.text.output import json_text, printable
from synod.cli.datasets.stores import open_metadata
from synod.cli.md.common import store_options

if TYPE_CHECKING:
    from synod.metadata import Consumer

SHOWN_MAX: Final = 20

SCOPE: Final = (
    "Note: a run is found only if it gave log_input the version, or a file or frame with the same digest. With "
    "MLflow's client, the data set must be named NAME@VERSION."
)


@click.command()
@click.argument("version", metavar="NAME@VERSION")
@store_options
def impact(*, version: str, as_json: bool, **connection: Any) -> None:
    """List the models and runs that used a version, directly or through packages and derived data.

    Models with an alias or a stage come first. Those that used only a repaired successor are listed apart. At the
    end it names what it could not follow, such as a model whose run is unknown.
    """
    with open_metadata(connection, as_json=as_json) as metadata:
        found = metadata.impact(metadata.resolve(version))
    if as_json:
        click.echo(json_text(msgspec.to_builtins(found)))
        return
    lines = [*_section(found.version, found.models, found.runs, is_certain=not found.unfollowed)]
    if found.repairs:
        name = f"the repaired {', '.join(found.repairs)}"
        lines += ["", *_section(name, found.repaired_models, found.repaired_runs, is_certain=not found.unfollowed)]
    if found.unfollowed:
        lines += ["", "There may be more, because:", *(f"  {printable(each)}" for each in found.unfollowed[:SHOWN_MAX])]
    if len(found.unfollowed) > SHOWN_MAX:
        lines.append(f"  and for {len(found.unfollowed) - SHOWN_MAX} more reasons, which --json lists")
    click.echo("\n".join(lines))
    click.echo(SCOPE, err=True)
    if not found.complete:
        click.echo("Warning: the lineage is too large to follow to its end, so there may be more", err=True)


def _section(name: str, models: Sequence[Consumer], runs: Sequence[Consumer], *, is_certain: bool) -> Iterator[str]:
    from synod.cli.status import table

    if not models and not runs:
        yield printable(f"No run or model {'used' if is_certain else 'is known to have used'} {name}.")
        return
    yield printable(f"Used {name}:")
    rows = [
        (kind, each.name, ", ".join(each.promotions) or each.state, " > ".join(each.via), str(each.id))
        for kind, consumers in (("model", models), ("run", runs))
        for each in consumers
    ]
    yield from table([("KIND", "NAME", "STATUS", "VIA", "ID"), *(tuple(map(printable, row)) for row in rows)])

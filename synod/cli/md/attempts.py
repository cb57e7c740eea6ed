"""`synod md attempts`: lists the attempts of a run, prints their curves, and detaches one."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any

import click

from replica.text.output import json_text, printable
from synod.cli.exit_status import EXIT_STATUS_HELP
from synod.cli.md.common import (
    open_metadata,
    print_table,
    ref_argument,
    require_unique,
    short,
    store_options,
    time_text,
    to_builtins,
)

if TYPE_CHECKING:
    from synod.metadata import Metadata, RunAttempt


@click.command(epilog=EXIT_STATUS_HELP)
@ref_argument
@click.option("--curves", type=int, metavar="NUMBER", help="Print the points of this attempt, hidden ones included.")
@click.option("--metric", "names", multiple=True, metavar="NAME", help="With --curves: only this metric; repeatable.")
@click.option(
    "--detach", type=int, metavar="NUMBER", help="Make this attempt a run of its own, with its cut-off checkpoints."
)
@store_options
def attempts(
    *, ref: str, curves: int | None, names: tuple[str, ...], detach: int | None, as_json: bool, **connection: Any
) -> None:
    """List the attempts of a run, with the parameters in which they differ, and its forks.

    What a resume has cut off stays under its attempt. With --json, each attempt has all its parameters.
    """
    if (curves is not None and detach is not None) or (names and curves is None):
        raise click.UsageError("pass either --detach, or --curves and any --metric; nothing was changed")
    from synod.metadata.api.run_names import find_run

    with open_metadata(as_json=as_json, **connection) as metadata:
        found = find_run(metadata, ref)
        run = found.id
        if detach is not None:
            detached = metadata.detach_attempt(require_unique(metadata, ref, found), detach)
            line = f"attempt {detach} is now also {detached.label}, with the id {detached.id}"
            click.echo(json_text(to_builtins(detached)) if as_json else printable(line))
        elif curves is not None:
            _print_curves(metadata, run, curves, names, as_json=as_json)
        elif as_json:
            click.echo(json_text(to_builtins(metadata.attempts(run))))
        else:
            print_table(
                ("ATTEMPT", "NAME", "STATE", "STARTED", "STEP", "PARAMETERS", "ERROR"), _rows(metadata.attempts(run))
            )
            _print_forks(metadata, run)


def _rows(found: Sequence[RunAttempt]) -> Iterator[Sequence[str]]:
    for attempt in found:
        differing = [
            f"{name}={short(value)}"
            for name, value in attempt.params.items()
            if any(name not in other.params or repr(other.params[name]) != repr(value) for other in found)
        ]
        step = "-" if attempt.first_step is None else str(attempt.first_step)
        described = attempt.name or "-", attempt.state, time_text(attempt.time_ms), step
        yield str(attempt.number), *described, " ".join(differing), short(attempt.error)


def _print_curves(metadata: Metadata, run: int, number: int, names: Sequence[str], *, as_json: bool) -> None:
    curves = metadata.attempt_metrics(run, number, names=names or None)
    for name in names:
        if name not in curves:
            click.echo(printable(f"attempt {number} has no metric {name!r}"), err=True)
    if as_json:
        click.echo(json_text(to_builtins(curves)))
        return
    rows = ((name, str(point.step), repr(point.value)) for name, points in curves.items() for point in points)
    print_table(("METRIC", "STEP", "VALUE"), rows)


def _print_forks(metadata: Metadata, run: int) -> None:
    source = metadata.fork_source(run)
    if source is not None:
        label = "a run that is not in this store" if source.run is None else f"{source.run.label} ({source.run.id})"
        click.echo(printable(f"forked at step {source.step} from {label}"))
    for fork in metadata.forks(run):
        click.echo(printable(f"fork: {fork.label} ({fork.id})"))

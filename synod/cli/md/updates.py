"""The `synod md` commands that modify objects: tag, move, alias, publish and archive."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from replica.text.output import json_text, printable
from synod.cli.exit_status import EXIT_STATUS_HELP
from synod.cli.md.common import (
    at_option,
    find_ref,
    open_metadata,
    print_table,
    ref_argument,
    refuse_hidden_run,
    require_unique,
    store_options,
    to_builtins,
)

if TYPE_CHECKING:
    from synod.metadata.model import AnyObject


@click.command(epilog=EXIT_STATUS_HELP)
@ref_argument
@click.argument("tags", nargs=-1, metavar="[NAME=TEXT]...")
@click.option("--remove", multiple=True, metavar="NAME", help="Remove a tag; repeatable.")
@store_options
def tag(*, ref: str, tags: tuple[str, ...], remove: tuple[str, ...], as_json: bool, **connection: Any) -> None:
    """Set or remove an object's tags, then print them. A note is the tag `note`."""
    from synod.metadata.api.run_names import find_object

    given: dict[str, str | None] = dict.fromkeys(remove)
    for each in tags:
        name, sign, text = each.partition("=")
        if not sign:
            raise click.UsageError(f"a tag is set as NAME=TEXT, not as {printable(each)!r}; use --remove to remove one")
        if name in remove:
            raise click.UsageError(f"the tag {printable(name)!r} is both set and removed; nothing was changed")
        given[name] = text
    with open_metadata(as_json=as_json, **connection) as metadata:
        found = find_object(metadata, ref) if given else find_ref(metadata, ref)
        if given:
            refuse_hidden_run(metadata, ref, found)
            metadata.tag(ref if ref == found.label else found, given)  # a label may be shared
        now = metadata.tags(found)
    if as_json:
        click.echo(json_text(now))
    else:
        print_table(("TAG", "TEXT"), list(now.items()))


@click.command(epilog=EXIT_STATUS_HELP)
@click.argument("run")
@click.argument("experiment")
@click.option("--no-children", is_flag=True, help="Leave its child runs where they are.")
@store_options
def move(*, run: str, experiment: str, no_children: bool, as_json: bool, **connection: Any) -> None:
    """Move RUN to EXPERIMENT, with its models, its traces and its children in the same experiment.

    A new name creates the experiment. Forks stay, and no file is copied. Repeat a move that was interrupted.
    """
    with open_metadata(as_json=as_json, **connection) as metadata:
        found = require_unique(metadata, run, find_ref(metadata, run, prefer_run=True))
        metadata.move_run(found, experiment, children=not no_children)
    result = {"run": found.id, "experiment": experiment}
    click.echo(json_text(result) if as_json else printable(f"{found.label} is now in {experiment}"))


@click.command(epilog=EXIT_STATUS_HELP)
@click.argument("name", required=False)
@click.argument("ref", required=False)
@click.option("--remove", is_flag=True, help="Remove the alias.")
@at_option
@store_options
def alias(*, name: str | None, ref: str | None, remove: bool, at: int | None, as_json: bool, **connection: Any) -> None:
    """Atomically point the alias NAME at REF. Without REF, print aliases and their targets.

    For an alias of a model, REF may be the number of a version: synod md alias classifier@production 4
    """
    if remove and (name is None or ref is not None):
        raise click.UsageError("--remove takes the NAME of an alias, and no REF")
    if at is not None and (remove or ref is not None):
        raise click.UsageError("--at reads a past revision, and cannot be combined with a change")
    with open_metadata(as_json=as_json, **connection) as metadata:
        if remove or ref is not None:
            assert name is not None
            metadata.alias(name, ref)
        revision = at or metadata.revision()
        known = {each: target for each, target in metadata.aliases(at=revision).items() if name in {None, each}}
        targets = {each: metadata.get(target, at=revision) for each, target in known.items()}
    if as_json:
        click.echo(json_text(known))
    else:
        rows = [(each, str(target.id), target.label) for each, target in sorted(targets.items())]
        print_table(("ALIAS", "ID", "OBJECT"), rows)


def _print_state(found: AnyObject, *, as_json: bool) -> None:
    click.echo(
        json_text(to_builtins(found)) if as_json else printable(f"{found.label} is {getattr(found, 'state', '-')}")
    )


@click.command(epilog=EXIT_STATUS_HELP)
@ref_argument
@click.option(
    "--bump", type=click.Choice(["schema", "revision", "patch"]), default="revision", show_default=True,
    help="Which part of the version to increment.",
)  # fmt: skip
@store_options
def publish(*, ref: str, bump: Any, as_json: bool, **connection: Any) -> None:
    """Give a draft its version number and make it immutable. `synod md versions NAME` lists drafts."""
    with open_metadata(as_json=as_json, **connection) as metadata:
        found = metadata.publish(metadata.lookup(ref), bump=bump)
    _print_state(found, as_json=as_json)


@click.command(epilog=EXIT_STATUS_HELP)
@ref_argument
@click.option("--undo", is_flag=True, help="Unarchive it.")
@store_options
def archive(*, ref: str, undo: bool, as_json: bool, **connection: Any) -> None:
    """Archive an artifact or a version. Existing references to it stay valid."""
    with open_metadata(as_json=as_json, **connection) as metadata:
        target = require_unique(metadata, ref, metadata.lookup(ref))
        found = metadata.unarchive(target) if undo else metadata.archive(target)
    _print_state(found, as_json=as_json)

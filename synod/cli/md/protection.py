"""The `synod md` commands that protect aliases and stages, and the one that freezes the files of versions."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import click

from replica.text.output import json_text, printable
from synod.cli.exit_status import EXIT_STATUS_HELP
from synod.cli.md.common import open_metadata, print_table, store_options, to_builtins

if TYPE_CHECKING:
    from synod.metadata import Metadata, Protection
    from synod.metadata.assets.protected_aliases import PlannedCopy

STAGES: Final = click.Choice(["Staging", "Production"], case_sensitive=False)

model_option = click.option("--model", metavar="NAME", help="Only that of this model.  [default: of all]")
models_only_option = click.option("--models-only", is_flag=True, help="Leave out data sets that have the alias.")
NOT_FROZEN = "the files of versions are not frozen: an upload into a version's source changes it, unless it is pinned"

dry_run_option = click.option("--dry-run", is_flag=True, help="Print what the rule would copy, and change nothing.")
lift_option = click.option("--lift", is_flag=True, help="Remove the rule that was added with these options.")


@click.command("protect-alias", epilog=EXIT_STATUS_HELP)
@click.argument("alias", metavar="WORD")
@model_option
@models_only_option
@lift_option
@dry_run_option
@store_options
def protect_alias(
    *, alias: str, model: str | None, models_only: bool, lift: bool, dry_run: bool, as_json: bool, **connection: Any
) -> None:
    """Let only maintainers move the alias WORD, such as production, and copy the versions that it points at.

    Without --model or --models-only, the rule covers every model and every data set.
    """
    names = {"alias": alias, "stage": None, "model": model, "models_only": models_only}
    _change_rule(names, connection, lift=lift, dry_run=dry_run, as_json=as_json)


@click.command("protect-stage", epilog=EXIT_STATUS_HELP)
@click.argument("stage", metavar="STAGE", type=STAGES)
@model_option
@lift_option
@dry_run_option
@store_options
def protect_stage(
    *, stage: str, model: str | None, lift: bool, dry_run: bool, as_json: bool, **connection: Any
) -> None:
    """Let only maintainers change the STAGE Staging or Production, and copy its newest version."""
    names = {"alias": None, "stage": stage, "model": model, "models_only": False}
    _change_rule(names, connection, lift=lift, dry_run=dry_run, as_json=as_json)


@click.command(epilog=EXIT_STATUS_HELP)
@click.argument("setting", metavar="[on|off]", type=click.Choice(["on", "off"]), required=False)
@store_options
def freeze(*, setting: str | None, as_json: bool, **connection: Any) -> None:
    """Refuse the uploads and deletions that would change the files of any version; or print that setting."""
    with open_metadata(as_json=as_json, **connection) as metadata:
        is_frozen = metadata.freeze_versions(None if setting is None else setting == "on")
    if as_json:
        click.echo(json_text({"frozen": is_frozen}))
    else:
        click.echo("the files of versions are frozen" if is_frozen else NOT_FROZEN)


@click.command(epilog=EXIT_STATUS_HELP)
@store_options
def protect(*, as_json: bool, **connection: Any) -> None:
    """Print the protected aliases and stages, and who pinned which version."""
    with open_metadata(as_json=as_json, **connection) as metadata:
        is_frozen, protection = metadata.freeze_versions(None), metadata.protection()
    shows_rules = protection.rules or protection.pins
    if as_json:
        click.echo(json_text({"protected": is_frozen, **(to_builtins(protection) if shows_rules else {})}))
        return
    click.echo("the files of versions are protected" if is_frozen else NOT_FROZEN)
    if shows_rules:
        _print_protection(protection)


def _change_rule(
    names: dict[str, Any], connection: dict[str, Any], *, lift: bool, dry_run: bool, as_json: bool
) -> None:
    """Add or lift the rule that ``names``, the arguments of `Metadata.protect`, describe."""
    if lift and dry_run:
        raise click.UsageError("--dry-run shows what a new rule would copy, so it excludes --lift")
    with open_metadata(as_json=as_json, **connection) as metadata:
        copies = [] if lift else _announce(metadata, names, dry_run=dry_run, is_quiet=as_json)
        if dry_run:
            protection = metadata.protection()
        else:
            protection = metadata.unprotect(**names) if lift else metadata.protect(**names)
    if as_json:
        click.echo(json_text({**to_builtins(protection), "copies": [copy._asdict() for copy in copies]}))
    elif not dry_run:
        _print_protection(protection)


def _announce(metadata: Metadata, names: dict[str, Any], *, dry_run: bool, is_quiet: bool) -> list[PlannedCopy]:
    """Print what a new rule covers and what it copies, before that begins. Returns the copies."""
    from synod.metadata.assets.protected_aliases import to_rule
    from synod.metadata.backend import Backend

    rule, prefix = to_rule(**names), click.get_current_context().params["prefix"]
    copies = metadata.store.call(lambda store: Backend(store, prefix=prefix).alias_protection.plan(rule))
    if dry_run:  # otherwise `protect` warns
        metadata.store.call(lambda store: Backend(store, prefix=prefix).alias_protection.warn_if_unused(rule))
    if not is_quiet:
        click.echo(printable(f"the rule covers {rule.description}, and copies each version that is promoted there"))
        for copy in copies:
            what = copy.version if copy.is_model else f"the data set {copy.version}"
            click.echo(printable(f"{'would copy' if dry_run else 'copying'} {what} from {copy.uri}"))
    return copies


def _print_protection(protection: Protection) -> None:
    labels = [rule.label + ("" if rule.complete else " (incomplete: protect it again)") for rule in protection.rules]
    click.echo(printable(f"protected aliases and stages: {', '.join(labels) or 'none'}"))
    for rule in protection.rules:
        click.echo(printable(f"  {rule.label} covers {rule.description}"))
    rows = [
        (pin.move.label, pin.move.after_name, pin.move.author, pin.move.token or "-", pin.digest)
        for pin in protection.pins
    ]
    if rows:
        print_table(("NAME", "VERSION", "ACTOR", "TOKEN", "DIGEST"), rows)

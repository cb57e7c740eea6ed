"""``synod protocol switch``: changes the consensus protocol of a running cluster, or its options."""

from __future__ import annotations

import click
import msgspec

from deploy.administration import admin
from deploy.administration.members import ChangeInDoubt, ProtocolSwitch
from deploy.commands.options import (
    ClusterTarget,
    cli_errors,
    json_option,
    parse_option,
    relay_weak_options,
    target_options,
)
from deploy.local_cluster.reconfiguration import SWITCH_IN_DOUBT
from replica.node.config import spell
from replica.text.output import json_text, printable
from synod.cli.arguments import timeout_option


@click.command()
@target_options
@click.argument("name")
@click.option("--option", "options", multiple=True, metavar="NAME=VALUE", help="Protocol option (repeatable).")
@click.option("--reset", is_flag=True, help="Keep none of the current options.")
@click.option("--force", is_flag=True, help="Accept timeouts that are so long that they look like milliseconds.")
@click.option("--dry-run", is_flag=True, help="Make all checks, and change nothing.")
@timeout_option(admin.SWITCH_TIMEOUT_S)
@json_option
@cli_errors()
def switch(
    target: ClusterTarget,
    *,
    name: str,
    options: tuple[str, ...],
    reset: bool,
    dry_run: bool,
    force: bool,
    timeout_s: float,
    as_json: bool,
) -> None:
    """Switch a running cluster to protocol NAME, or to new options of its protocol.

    Data, sessions, leases, locks and watches carry on, and clients see a short pause. Current options that the new
    protocol also has are kept. Fails without a change if a member lacks the protocol, if the new quorums could not
    decide with the members that are up, or if the protocol has another kind of order. Repeating a switch is safe.
    """
    cluster = target.members() if target.endpoints else target.cluster()
    chosen = dict(map(parse_option, options))
    try:
        done = cluster.switch_protocol(name, chosen, reset=reset, dry_run=dry_run, force=force, timeout_s=timeout_s)
    except ChangeInDoubt as error:
        raise click.ClickException(f"{error}: {SWITCH_IN_DOUBT}") from None
    click.echo(json_text(msgspec.to_builtins(done)) if as_json else printable(_describe(done, dry_run=dry_run)))
    if done.options and not dry_run:
        relay_weak_options(target.members())
    if not done.serving:
        raise click.ClickException("the new protocol does not accept commands yet: see `synod status`")


def _describe(done: ProtocolSwitch, *, dry_run: bool) -> str:
    options = ", ".join(f"{name}={spell(value)}" for name, value in done.options.items())
    protocol = f"{done.protocol} ({options})" if options else done.protocol
    if not done.changed:
        return f"the cluster already runs {protocol}; nothing was changed"
    if dry_run:
        return f"the cluster can switch from {done.previous_protocol} to {protocol}; nothing was changed"
    pause = f"; writes paused for {1000 * done.pause_s:.0f} ms" if done.pause_s else ""
    return f"switched from {done.previous_protocol} to {protocol} in epoch {done.epoch}{pause}"

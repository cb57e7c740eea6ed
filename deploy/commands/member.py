"""Commands that administer a running cluster: ``synod member``, ``leader``, ``drain`` and ``defrag``.

With ``--folder`` they act on a local cluster, and also start and stop its replicas. With ``--endpoints`` they act on
any cluster, and the operator starts and stops the replicas.
"""

from __future__ import annotations

import shlex
import sys
import time
from collections.abc import Sequence
from typing import Final

import click

from deploy.administration import admin
from deploy.administration.join_command import describe_join
from deploy.administration.members import LEADER_TIMEOUT_S, ChangeInDoubt, Members
from deploy.cluster import READY_TIMEOUT_S
from deploy.commands.options import (
    ClusterTarget,
    cli_errors,
    json_option,
    parse_option,
    relay_weak_options,
    resolve_replica,
    target_options,
)
from deploy.local_cluster.reconfiguration import SWITCH_IN_DOUBT
from replica.consensus.interface import LEADER_REGION, ConfigurationError
from replica.node.config import spell
from replica.text.output import json_text, printable
from replica.wire.v1 import admin_pb2
from synod.cli.arguments import combine_options, reject_options, timeout_option
from synod.cli.summaries import SummaryGroup

POLL_S: Final = 0.05
NEWCOMER_POLL_S: Final = 0.25

_STARTS_ITS_OWN: Final = "needs --endpoints: in a cluster's directory, this command starts a replica of its own"


@click.group(cls=SummaryGroup)
def member() -> None:
    """List and change the members of a cluster."""


@member.command("list")
@target_options
@json_option
@cli_errors()
def list_members(target: ClusterTarget, *, as_json: bool) -> None:
    """Print the current members, as reported by the cluster."""
    reply = target.members().current()
    rows = [
        {"replica": m.replica, "peer": m.peer_address, "client": m.client_address, "region": m.region, "zone": m.zone}
        for m in reply.members
    ]
    if as_json:
        click.echo(json_text({"epoch": reply.epoch, "members": rows}))
        return
    click.echo(f"epoch {reply.epoch}")
    for row in rows:
        text = f"{row['replica']}  peer {row['peer']}  client {row['client']}  {row['region']}"
        click.echo(printable(text.rstrip()))


_new_replica_options = combine_options(
    click.option("--peer", default="", metavar="HOST:PORT", help="With --endpoints: the new replica's peer address."),
    click.option(
        "--client",
        default="",
        metavar="HOST:PORT",
        help="With --endpoints: the client address of the new replica, which you start (synod serve --join).",
    ),
    click.option("--wait", is_flag=True, help="With --endpoints: wait for a new replica that does not answer yet."),
    timeout_option(READY_TIMEOUT_S, allow_zero=True),
    click.option("--option", "options", multiple=True, metavar="NAME=VALUE", help="Protocol option to change."),
    click.option("--force", is_flag=True, help="Accept timeouts that are so long that they look like milliseconds."),
)


@member.command()
@target_options
@click.argument("old", type=int)
@click.option("--with", "new", type=int, default=None, help="The new replica's id.  [default: the next free one]")
@_new_replica_options
@cli_errors()
def replace(
    target: ClusterTarget,
    *,
    old: int,
    new: int | None,
    options: tuple[str, ...],
    force: bool,
    client: str,
    peer: str,
    wait: bool,
    timeout_s: float,
) -> None:
    """Replace replica OLD with a new replica, without downtime.

    Use this when a replica's disk is lost. Ids are never reused, because a wiped replica has forgotten its promises.
    """
    chosen = dict(map(parse_option, options))
    if target.endpoints:
        request = _request(target, client, peer, new, chosen, wait_s=timeout_s if wait else 0.0)
        request.force = force
        request.remove = old
        endpoints = _change(target.members(newcomer=client), request, timeout_s)
        click.echo(f"replica {request.add} has replaced replica {old}, which stops if it is running")
        _print_endpoints(target, endpoints)
        return
    cluster = target.cluster()
    reject_options(_STARTS_ITS_OWN, "client", "peer", "wait")
    added = cluster.replace(old, new, options=chosen, force=force, timeout_s=timeout_s)
    click.echo(f"replica {added} has replaced replica {old}")
    _print_endpoints(target, cluster.endpoints, cluster.notes)


@member.command()
@target_options
@click.option("--config", "-c", "config_path", type=click.Path(dir_okay=False), help="The replica's TOML file.")
@cli_errors()
def prepare(target: ClusterTarget, *, config_path: str | None) -> None:
    """Format an empty data directory for the replacement of a lost replica.

    Run it with the lost replica's configuration, which must set initial_ids. The directory gets the cluster's name and
    an unused id. Then start the replica as usual, and run the `synod member replace` that this command prints.
    """
    from deploy.administration.replacement import prepare_replacement
    from synod.cli.serve import read_config

    try:
        config = read_config({"config_path": config_path, "settings": ()}, initial=True)
    except ConfigurationError as error:
        raise click.UsageError(str(error)) from None
    lost, replica = prepare_replacement(config, target.members(), target.credentials())
    addresses = ["--client", lost.client_address, "--peer", lost.peer_address]
    click.echo(printable(f"formatted {config.data} for replica {replica}; start it, and then run"))
    click.echo(printable(shlex.join(["synod", "member", "replace", str(lost.replica), "--wait", *addresses])))


@member.command()
@target_options
@click.option("--id", "new", type=int, default=None, help="The new replica's id.  [default: the next free one]")
@click.option("--region", default="", help="The new replica's region in the topology.")
@click.option("--zone", default="", help="With --endpoints: the new replica's zone.")
@_new_replica_options
@cli_errors()
def add(
    target: ClusterTarget,
    *,
    new: int | None,
    region: str,
    zone: str,
    options: tuple[str, ...],
    force: bool,
    client: str,
    peer: str,
    wait: bool,
    timeout_s: float,
) -> None:
    """Add a replica without downtime, and wait until it votes and is ready."""
    chosen = dict(map(parse_option, options))
    if target.endpoints:
        request = _request(target, client, peer, new, chosen, wait_s=timeout_s if wait else 0.0)
        request.force = force
        request.region, request.zone = region, zone
        endpoints = _change(target.members(newcomer=client), request, timeout_s)
        click.echo(f"replica {request.add} is a member; there are {len(endpoints)}")
        _print_endpoints(target, endpoints)
        return
    cluster = target.cluster()
    reject_options(_STARTS_ITS_OWN, "client", "peer", "wait", "zone")
    added = cluster.add(new, region=region, options=chosen, force=force, timeout_s=timeout_s)
    click.echo(f"replica {added} is a member; there are {len(cluster.layout.replicas)}")
    _print_endpoints(target, cluster.endpoints, cluster.notes)


@member.command()
@target_options
@click.argument("replica")
@timeout_option(READY_TIMEOUT_S, allow_zero=True)
@cli_errors()
def remove(target: ClusterTarget, *, replica: str, timeout_s: float) -> None:
    """Remove REPLICA (an id, or 'leader') without downtime. It stops; its directory is kept.

    Fails without a change for the last member, or if the remaining live replicas would not form a quorum.
    """
    which = resolve_replica(replica, lambda: target.members().leader()[0])
    if target.endpoints:
        members = target.members()
        ids = [each.replica for each in members.current().members]
        if which not in ids:
            raise click.ClickException(f"replica {which} is not a member (members: {', '.join(map(str, ids))})")
        endpoints = _change(members, admin_pb2.ReplaceMemberRequest(remove=which), timeout_s)
        click.echo(f"replica {which} is no longer a member; there are {len(endpoints)}")
        _print_endpoints(target, endpoints)
        return
    cluster = target.cluster()
    cluster.remove_member(which, timeout_s=timeout_s)
    click.echo(f"replica {which} is no longer a member; there are {len(cluster.layout.replicas)}")
    _print_endpoints(target, cluster.endpoints, cluster.notes)


@click.group(cls=SummaryGroup)
def leader() -> None:
    """Transfer the leadership, or choose its region."""


@leader.command()
@target_options
@click.argument("to", type=int, required=False)
@cli_errors()
def move(target: ClusterTarget, *, to: int | None) -> None:
    """Transfer the leadership to replica TO, or without TO to any other replica."""
    members = target.members()
    before, address = members.leader()
    if before != to:
        admin.transfer_leadership(address, to or 0, access=target.credentials())
    now = _await_leader(members, before, to)
    if to not in {None, now}:
        raise click.ClickException(f"replica {now} leads, not replica {to}: it may be down or behind; try again")
    click.echo(f"replica {now} leads")
    status = members.current()
    region = status.options.get(LEADER_REGION)
    if region and any(entry.replica == now and entry.region != region for entry in status.members):
        note = f"the leadership will return to the preferred region {region}; `synod leader prefer` changes that"
        click.echo(printable(note), err=True)


@leader.command()
@target_options
@click.argument("region", default="")
@click.option("--clear", is_flag=True, help="Prefer no region.")
@cli_errors()
def prefer(target: ClusterTarget, *, region: str, clear: bool) -> None:
    """Keep the leader in REGION whenever a replica there is healthy and has caught up.

    This sets the option leader_region by a protocol switch, so clients see a short pause. The leadership moves a few
    election timeouts later; until then `synod status` says what it waits for.
    """
    if bool(region) == clear:
        raise click.UsageError("give either REGION or --clear")
    cluster = target.members() if target.endpoints else target.cluster()
    try:
        cluster.switch_protocol(target.members().current().protocol, {LEADER_REGION: region})
    except ChangeInDoubt as error:
        raise click.ClickException(f"{error}: {SWITCH_IN_DOUBT}") from None
    click.echo(printable(f"the leader's preferred region is {region}" if region else "no region is preferred"))


def _await_leader(members: Members, before: int, to: int | None) -> int:
    """Wait for a leader other than ``before`` (unless that is ``to``), and return it."""
    deadline = time.monotonic() + LEADER_TIMEOUT_S
    while (now := members.leader()[0]) == before != to and time.monotonic() < deadline:
        time.sleep(POLL_S)
    if now == before != to:
        raise admin.AdminError(f"replica {before} leads again: no other was elected")
    return now


@click.command()
@target_options
@click.argument("replica")
@click.option("--undo", is_flag=True, help="Put the replica back into service.")
@cli_errors()
def drain(target: ClusterTarget, *, replica: str, undo: bool) -> None:
    """Take REPLICA (an id, or 'leader') out of service before stopping or moving it.

    It remains a voting member, but gives up the leadership, redirects its clients and fails health checks, until --undo
    or its next start.
    """
    which = resolve_replica(replica, lambda: target.members().leader()[0])
    members = target.members()
    statuses = members.statuses()
    address = next((at for at, reply in statuses.items() if reply.replica == which), None)
    if address is None:
        raise click.ClickException(f"replica {which} does not answer: nothing was changed")
    peers = {member.replica for member in statuses[address].members} - {which}
    drained = {reply.replica: reply.drained for reply in statuses.values() if reply.replica in peers}
    if drained and all(drained.values()) and not (undo or statuses[address].drained):
        raise click.ClickException(
            f"replica {which} is the last one in service, so clients would have none; nothing was changed: "
            f"first run `synod drain {min(drained)} --undo`"
        )
    # The leader may have only just been elected: wait for one that reports itself as leader.
    leads = admin.drain(address, undo=undo, access=target.credentials()) and members.leader()[0]
    click.echo(f"replica {which} {'serves again' if undo else 'is drained'}")
    if leads:
        click.echo(f"replica {leads} leads")


@click.command()
@target_options
@click.argument("replicas", nargs=-1, type=int)
@cli_errors()
def defrag(target: ClusterTarget, *, replicas: tuple[int, ...]) -> None:
    """Return unused disk space of REPLICAS (default: all) to the file system, one replica at a time.

    Replicas do this automatically when disk space is low. Only data that was deleted and compacted is freed.
    --endpoints may be local: or file:PATH.
    """
    if url := target.store_url:
        from deploy.administration.embedded_stores import defragment

        if set(replicas) - {1}:
            raise click.ClickException(f"{url} has only replica 1; nothing was done")
        click.echo(printable(f"{url} {max(0, defragment(url)) / (1 << 20):.1f} MiB freed"))
        return
    members = target.members()
    addresses = {member.replica: member.client_address for member in members.current().members}
    if unknown := [str(replica) for replica in replicas if replica not in addresses]:
        raise click.ClickException(f"replica {', '.join(unknown)} is not a member; nothing was done")
    failed = False
    for replica in replicas or sorted(addresses):
        try:
            reply = admin.defragment(_reachable(members, replica, addresses[replica]), access=target.credentials())
        except admin.AdminError as error:
            click.echo(printable(f"Error: replica {replica}: {error}"), err=True)
            failed = True
        else:
            click.echo(f"replica {replica}: {max(0, reply.freed_bytes) / (1 << 20):.1f} MiB freed")
    if failed:
        sys.exit(1)


# ------------------------------------------------------------------------------------------------------------ internal


def _reachable(members: Members, replica: int, advertised: str) -> str:
    """Return the address at which a member responds. Raises `AdminError`."""
    if address := members.address_of(replica, ""):
        return address
    raise admin.AdminError(f"replica at {advertised} does not answer", unreachable=True)


def _request(
    target: ClusterTarget,
    client: str,
    peer: str,
    new: int | None,
    options: dict[str, int | float | str | bool],
    *,
    wait_s: float,
) -> admin_pb2.ReplaceMemberRequest:
    """Return the request that adds the replica running at ``client``."""
    if not client or not peer:
        raise click.UsageError("--endpoints needs --client and --peer: the addresses of the new replica")
    return admin_pb2.ReplaceMemberRequest(
        add=_identify_newcomer(target, client, peer, new, wait_s),
        client_address=client,
        peer_address=peer,
        in_steps=True,
        options={name: spell(value) for name, value in options.items()},
    )


def _identify_newcomer(target: ClusterTarget, client: str, peer: str, new: int | None, wait_s: float) -> int:
    """Return the id of the new replica at ``client``."""
    members = target.members(newcomer=client)
    present = members.current()
    newcomer = _await_newcomer(target, client, peer, new, wait_s)
    if newcomer is None:
        # A wrong id changes nothing: the leader adds only a replica that has caught up under this id and cluster name.
        new = new or admin.settings(members.coordinator()[1], access=target.access).unused_replica
        note = f"The replica at {client} does not know your credential yet, so its id is assumed to be {new}."
        click.echo(printable(note), err=True)
        return new
    if newcomer.cluster != present.cluster:
        raise click.ClickException(
            f"the replica at {client} belongs to cluster {newcomer.cluster!r}, not {present.cluster!r}: if it is new, "
            "start it with that name on an empty data directory"
        )
    if new not in {None, newcomer.replica}:
        raise click.ClickException(f"the replica at {client} has id {newcomer.replica}, not {new}")
    return newcomer.replica


def _await_newcomer(
    target: ClusterTarget, client: str, peer: str, new: int | None, wait_s: float
) -> admin_pb2.StatusReply | None:
    """Return the status of the new replica, which may still be starting; None if it rejects the caller's credential.

    A new replica with a token file requires authentication, but knows the cluster's users and tokens only once it has
    joined.

    Waiting is opt-in, because a script may start the replica only after the failure has given it the command.
    """
    deadline = time.monotonic() + wait_s
    members, command = target.members(newcomer=client), ""
    while True:
        try:
            # Behind NAT the address to advertise is not reachable: the replica may be among the endpoints instead.
            return admin.status(members.address_of(new, client) if new else client, access=target.access)
        except admin.AdminError as error:
            if error.unauthenticated:
                return None
            first = not command
            command = command or describe_join(members, target.access, client=client, peer=peer, replica=new)
            if not error.unreachable or time.monotonic() >= deadline:
                raise click.ClickException(f"{error}; start it first, {command}") from None
            if first:
                waiting = f"Waiting up to {wait_s:g} s for the replica at {client}."
                click.echo(printable(f"{waiting} If you have not started it, do so {command}"), err=True)
        time.sleep(NEWCOMER_POLL_S)


def _change(members: Members, request: admin_pb2.ReplaceMemberRequest, timeout_s: float) -> list[str]:
    """Change the members, and return their client addresses."""
    try:
        members.change(request, timeout_s)
        if request.add:
            members.wait_ready(members.address_of(request.add, request.client_address), timeout_s)
        return [each.client_address for each in members.current().members]
    except ChangeInDoubt as error:
        raise click.ClickException(
            f"{error}: it is not known whether the change was or will be made; the same command resumes the change"
        ) from None
    except admin.AdminError as error:
        raise click.ClickException(f"the members were changed, but {error}") from None


def _print_endpoints(target: ClusterTarget, endpoints: Sequence[str], notes: Sequence[str] = ()) -> None:
    """Print the endpoints and any warnings after a membership change."""
    click.echo(f"endpoints: {','.join(endpoints)}")
    for note in notes:
        click.echo(printable(note), err=True)
    relay_weak_options(Members(endpoints, target.credentials()))

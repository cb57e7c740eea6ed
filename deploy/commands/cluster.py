"""The ``synod cluster`` commands, which start, stop, inspect, partition and recover a local cluster.

Exit status: 0 success; 1 failure, with a one-line reason; 2 usage error; 3 (``status``) not all replicas are ready.
"""

from __future__ import annotations

import errno
import os
import shlex
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import click
import msgspec
from click.core import ParameterSource

from deploy.administration.members import LEADER_TIMEOUT_S
from deploy.cluster import READY_TIMEOUT_S, Cluster, ClusterError, ReplicaStatus, default_directory
from deploy.commands.choice import choose, is_chosen
from deploy.commands.member import member
from deploy.commands.options import (
    base_port_option,
    cli_errors,
    directory_option,
    json_option,
    open_cluster,
    parse_option,
    resolve_replica,
    select_directory,
)
from deploy.configuration.hosts import load_hosts
from deploy.configuration.layout import ClusterLayout
from deploy.containers.host_setup import prepare
from deploy.containers.image import EXTRAS, build_image, find_checkout
from deploy.drivers import DRIVERS, DriverError
from deploy.drivers.docker import DEFAULT_IMAGE
from deploy.emulation.topology import available, load_topology
from deploy.local_cluster.directory import absolute_name, cluster_errors
from deploy.local_cluster.shaping import SHAPINGS
from replica.consensus.interface import LEADER_REGION
from replica.files.unfinished import is_unfinished
from replica.text.output import json_text, printable
from replica.text.plurals import counted
from synod.cli.arguments import Duration, reject_options, timeout_option
from synod.cli.recover import WARNING
from synod.cli.serve import warn_of_weak_options
from synod.cli.status import describe_health, table
from synod.cli.summaries import SummaryGroup
from synod.cli.use import change_choice

__all__ = ["cluster", "member", "parse_option"]

NOT_READY = 3

_SECTIONS = {
    "Run a cluster": ("up", "status", "logs", "down", "image", "network"),
    "Maintain replicas": ("restart", "stop", "start", "recover"),
    "Inject faults": ("kill", "pause", "resume", "partition", "heal"),
}


@click.group(cls=SummaryGroup, sections=_SECTIONS)
def cluster() -> None:
    """Start, inspect and inject faults into a cluster on this machine or on several."""


@cluster.command()
@directory_option
@click.option("--driver", type=click.Choice(sorted(DRIVERS)), default="process", show_default=True, help="Runtime.")
@click.option("--hosts", type=click.Path(dir_okay=False), help="Run containers on the machines that this file lists.")
@click.option("--replicas", type=int, default=3, show_default=True, help="Number of replicas.")
@click.option("--protocol", default="multipaxos", show_default=True, help="Protocol name, or path.py:ATTRIBUTE.")
@click.option("--option", "options", multiple=True, metavar="NAME=VALUE", help="Protocol option (repeatable).")
@click.option(
    "--topology",
    default="",
    help=f"Delays between replicas: {', '.join(available())}, a TOML file, or a table of pings.",
)
@click.option("--leader-region", default="", metavar="REGION", help="Region to which the leadership returns.")
@click.option(
    "--shaping", type=click.Choice(SHAPINGS), default="auto", show_default=True, help="How to apply the topology."
)
@click.option("--congestion-control", default="", metavar="NAME", help="TCP's, such as cubic, with --shaping relay.")
@click.option(
    "--image", default=DEFAULT_IMAGE, show_default=True, help="Container image for --driver docker or --hosts."
)
@click.option("--durability", type=click.Choice(["sync", "none"]), default="sync", show_default=True)
@click.option("--sync-mode", type=click.Choice(["inline", "thread", "auto"]), default="auto", show_default=True)
@base_port_option
@click.option("--metrics", is_flag=True, help="Expose Prometheus metrics, at the client port plus 200.")
@click.option("--tls", is_flag=True, help="Use mutual TLS, with a CA created in the cluster's directory.")
@click.option("--fault-injection", is_flag=True, help="Let the replicas accept injected faults.")
@click.option(
    "--override-timeout",
    "overrides",
    multiple=True,
    metavar="NAME=DURATION",
    help="Start replicas with this in place of a stored timeout, until the next `up` (repeatable).",
)
@timeout_option(READY_TIMEOUT_S, allow_zero=True)
@json_option
@cli_errors()
def up(
    *,
    folder: Path | None,
    driver: str,
    hosts: str | None,
    protocol: str,
    options: tuple[str, ...],
    leader_region: str,
    image: str,
    durability: str,
    sync_mode: str,
    fault_injection: bool,
    overrides: tuple[str, ...],
    timeout_s: float,
    as_json: bool,
    **layout: Any,
) -> None:
    """Start a cluster and wait until it is ready.

    If the directory already holds a cluster, start its stopped replicas. Options that describe another are refused.
    A new cluster that fails to start is deleted. Programs and commands that name no store then use this cluster, as
    after `synod use`.
    """
    if hosts:
        _reject_with_hosts(driver)
    folder = folder or default_directory()
    node: dict[str, Any] = {"durability": durability, "sync_mode": sync_mode, "etcd": {"enabled": True}}
    if fault_injection:
        node["enable_fault_injection"] = True
    new = not Cluster.exists(folder)
    if not new:
        found = Cluster.open(folder)
        _require_same_settings(folder, found.layout)
    else:
        if not (hosts or driver == "docker"):
            reject_options("needs --driver docker or --hosts", "image")
        found = Cluster.create(
            folder,
            driver=driver,
            protocol=protocol,
            options=dict(parse_option(text) for text in options)
            | ({LEADER_REGION: leader_region} if leader_region else {}),
            node=node,
            image=image,
            hosts=hosts or "",
            **layout,
        )
    try:
        found.override_timeouts(dict(map(_parse_override, overrides)))
        if new and hosts:
            prepare(found.layout.hosts, [image], lambda text: click.echo(printable(text), err=True))
        found.up(timeout_s=timeout_s)
    except (ClusterError, DriverError, KeyboardInterrupt) as error:
        if new:
            _abandon(found)
            if found.layout.driver == "process" and os.strerror(errno.EADDRINUSE) in str(error):
                raise ClusterError(f"{error}; no cluster was created: --base-port 0 picks free ports") from None
        raise
    if new:
        warn_of_weak_options(next(iter(found.configurations())))
    for note in found.notes:
        click.echo(printable(note), err=True)
    if as_json:
        about = {"folder": str(folder), "endpoints": found.endpoints, "leader": found.leader()}
        click.echo(json_text(about | {"shaping": found.layout.shaped_by}))
    else:
        # The layout does not know of a switch that was made by endpoints.
        protocol = max(found.status(), key=lambda each: each.epoch).protocol or found.layout.protocol
        names = dict.fromkeys(found.layout.host(each.engine).name for each in found.layout.replicas if each.engine)
        where = f"on {', '.join(names)}, described in {folder}" if names else f"data and logs in {folder}"
        count = len(found.endpoints)
        text = f"{counted(count, 'replica')} of {protocol} {'is' if count == 1 else 'are'} ready; {where}"
        click.echo(printable(text))
        if found.layout.shaped_by:
            click.echo(printable(f"topology {found.layout.topology}, shaped by: {_describe_shaping(found)}"))
        click.echo(f"endpoints: {','.join(found.endpoints)}")
        if found.layout.tls:
            click.echo("clients need these variables:")
            for name in ("authority", "certificate", "key"):
                file = shlex.quote(getattr(found.access, name))
                click.echo(printable(f"  export SYNOD_TLS_{name.upper()}={file}"))
    choose(found)


def _settings_in_effect(given: dict[str, Any], layout: ClusterLayout) -> set[str]:
    """Return the parameters of `up` whose values the cluster has already."""
    topology, base_port = given["topology"], given["base_port"]
    same = {name: given[name] == getattr(layout, name) for name in ("shaping", "congestion_control", "image", "tls")}
    same |= {name: given[name] == layout.node.get(name) for name in ("durability", "sync_mode")}
    same |= {
        "replicas": given["replicas"] == len(layout.replicas),
        "protocol": absolute_name(given["protocol"]) == layout.protocol,
        "options": all(_has_option(layout, text) for text in given["options"]),
        "topology": layout.topology in {topology, str(Path(topology).absolute())},
        "leader_region": given["leader_region"] == layout.options.get(LEADER_REGION, ""),
        "base_port": not base_port
        or all(each.client.endswith(f":{base_port + each.replica - 1}") for each in layout.replicas),
        "hosts": _has_hosts(layout, given["hosts"]),
        "driver": given["driver"] == ("docker" if layout.hosts else layout.driver),
        "metrics": all(each.metrics for each in layout.replicas),
        "fault_injection": bool(layout.node.get("enable_fault_injection")),
    }
    return {name for name, is_same in same.items() if is_same}


def _has_option(layout: ClusterLayout, text: str) -> bool:
    """Return True if the cluster has the protocol option ``NAME=VALUE``. It has no malformed one."""
    with suppress(click.UsageError):
        return parse_option(text) in layout.options.items()
    return False


def _has_hosts(layout: ClusterLayout, path: str | None) -> bool:
    """Return True if the cluster runs on the hosts that a file lists."""
    with cluster_errors():
        return path is None or layout.hosts == load_hosts(
            path, load_topology(layout.topology) if layout.topology else None
        )


def _require_same_settings(folder: Path, layout: ClusterLayout) -> None:
    """Raise a usage error if the given options describe another cluster than the one in ``folder``."""
    context = click.get_current_context()
    honoured = {"folder", "overrides", "timeout_s", "as_json", *_settings_in_effect(context.params, layout)}
    differing = [
        option.opts[0]
        for option in context.command.params
        if option.name not in honoured
        and context.get_parameter_source(option.name or "") is ParameterSource.COMMANDLINE
    ]
    if differing:
        raise click.UsageError(
            f"the cluster in {folder} exists already, and differs in {', '.join(differing)}; nothing was started. "
            "To start it as it is, leave that out. For a new cluster, pass another --folder"
        )


def _parse_override(text: str) -> tuple[str, float | str]:
    name, value = parse_option(text)
    if isinstance(value, str):
        with suppress(click.BadParameter):  # the cluster rejects it, and names the option
            return name, Duration().convert(value, None, None)
    return name, value


def _reject_with_hosts(driver: str) -> None:
    """Raise a usage error for the options that a hosts file replaces."""
    source = click.get_current_context().get_parameter_source
    if source("driver") is ParameterSource.COMMANDLINE and driver != "docker":
        raise click.UsageError(f"--hosts runs containers, so it cannot be combined with --driver {driver}")
    if source("base_port") is ParameterSource.COMMANDLINE:
        raise click.UsageError("with --hosts, set base_port in the hosts file instead of --base-port")


def _abandon(found: Cluster) -> None:
    """Delete a cluster that failed to start, without hiding the reason behind a second failure."""
    try:
        found.abandon()
    except ClusterError as error:
        click.echo(printable(f"{error}; `synod cluster down --wipe` finishes the clean-up"), err=True)


@cluster.command()
@directory_option
@click.option("--wipe", is_flag=True, help="Delete the directory and all data.")
@cli_errors()
def down(folder: Path | None, wipe: bool) -> None:
    """Shut all replicas down; the data is kept unless --wipe is given.

    If this cluster is the chosen store, runs then go to the local store again.
    """
    folder = select_directory(folder, loses_data=wipe)
    if wipe and is_unfinished(folder):  # no replica runs there
        try:
            Cluster.remove_directory(folder)
        except OSError as error:
            raise ClusterError(f"{folder} is not deleted: {error.strerror}") from None
        click.echo("the unfinished cluster is deleted")
        return
    found = open_cluster(folder)
    try:
        killed = found.down()
    except ClusterError as error:
        if not found.layout.hosts:
            raise
        if wipe:
            with suppress(ClusterError):  # the same hosts fail again
                found.discard_volumes()
        raise ClusterError(f"{error}; the other hosts are done: repeat the command once it is back") from None
    if wipe:
        found.remove()
    if killed:
        click.echo(f"replicas {', '.join(map(str, killed))} did not shut down in time and were killed")
    click.echo("the cluster is down" + (" and its data is deleted" if wipe else ""))
    if is_chosen(folder):
        change_choice(None, err=True)


@cluster.command()
@directory_option
@json_option
@click.pass_context
@cli_errors()
def status(context: click.Context, folder: Path | None, as_json: bool) -> None:
    """Show the status of every replica. Exits with status 3 unless all are ready."""
    found = open_cluster(folder)
    rows = found.status()
    if as_json:
        click.echo(json_text([msgspec.to_builtins(row) for row in rows]))
    else:
        _print_table(rows)
    if not all(row.ready for row in rows):
        context.exit(NOT_READY)


def _print_table(rows: list[ReplicaStatus]) -> None:
    lines = [("replica", "client", "state", "role", "epoch", "ballot", "applied", "revision", "")]
    for row in rows:
        state = "ready" if row.ready else "running" if row.running else "down"
        numbers = (str(row.epoch), row.ballot, str(row.applied), str(row.revision)) if row.epoch else ("", "", "", "")
        lines.append(
            (str(row.replica), row.client, state, row.role, *numbers, describe_health(row.problem, row.warnings))
        )
    for line in table(lines):
        click.echo(line)


def _replica_command(name: str, act: Callable[[Cluster, int], object], done: str, help_text: str) -> None:
    @cluster.command(name, help=help_text)
    @directory_option
    @click.argument("replica")
    @cli_errors()
    def command(folder: Path | None, replica: str) -> None:
        found = open_cluster(folder)
        which = resolve_replica(replica, lambda: found.leader(timeout_s=LEADER_TIMEOUT_S))
        act(found, which)
        click.echo(f"replica {which} {done}")


_replica_command("kill", Cluster.kill, "is killed", "Kill REPLICA (an id, or 'leader') with SIGKILL.")
_replica_command("restart", Cluster.restart, "is ready", "Shut REPLICA (an id, or 'leader') down and start it again.")
_replica_command("stop", Cluster.stop, "is down", "Shut REPLICA down.")
_replica_command("start", Cluster.start, "is ready", "Start REPLICA from its data.")
_replica_command("pause", Cluster.pause, "is paused", "Suspend REPLICA's process.")
_replica_command("resume", Cluster.resume, "is resumed", "Resume a paused REPLICA.")


@cluster.command()
@directory_option
@click.argument("replica")
@click.option("--lines", type=int, default=20, show_default=True, help="Number of lines.")
@cli_errors()
def logs(folder: Path | None, replica: str, lines: int) -> None:
    """Print the last lines of REPLICA's log."""
    found = open_cluster(folder)
    for line in found.log_tail(resolve_replica(replica, lambda: found.leader(timeout_s=LEADER_TIMEOUT_S)), lines):
        click.echo(printable(line))


@cluster.command()
@directory_option
@click.argument("groups", nargs=-1, required=True, metavar="GROUP...")
@cli_errors()
def partition(folder: Path | None, groups: tuple[str, ...]) -> None:
    """Partition the network into groups of replicas, as in `partition 1,2 3`.

    A replica in no group is isolated. Clients still reach every replica.
    """
    found = open_cluster(folder)
    try:
        sides = [[int(replica) for replica in group.split(",")] for group in groups]
    except ValueError:
        raise click.BadParameter(f"{' '.join(groups)!r} is not ID,ID… ID,ID…", param_hint="GROUP") from None
    found.partition(sides)
    click.echo(f"cut: {' | '.join(','.join(map(str, side)) for side in found.layout.groups)}")


@cluster.command()
@directory_option
@cli_errors()
def heal(folder: Path | None) -> None:
    """End the partition."""
    found = open_cluster(folder)
    found.heal()
    click.echo("all replicas reach each other again")


@cluster.command()
@directory_option
@json_option
@cli_errors()
def network(folder: Path | None, as_json: bool) -> None:
    """Measure the round trips between replicas, and compare them with the topology."""
    found = open_cluster(folder)
    counters = found.relay_counters()
    if counters is not None and (lag := counters.describe_lag()):
        click.echo(lag, err=True)
    rows = found.round_trips()
    if as_json:
        shaping = {"topology": found.layout.topology, "shaping": found.layout.shaped_by}
        if found.layout.shapes_packets:
            shaping["congestion_control"] = found.congestion_control()
        click.echo(json_text(shaping | {"links": [msgspec.to_builtins(row) for row in rows]}))
        return
    text = f"topology {found.layout.topology or 'none'}, shaped by: {_describe_shaping(found)}"
    click.echo(printable(text))
    for row in rows:
        achieved = "no answer" if row.achieved_ms is None else f"{row.achieved_ms:.2f} ms"
        places = f"  {row.one_region} - {row.other_region}" if row.one_region else ""
        text = f"{row.one} - {row.other}{places}  declared {row.declared_ms:g} ms, achieved {achieved}"
        click.echo(printable(text))


def _describe_shaping(found: Cluster) -> str:
    method = found.layout.shaped_by or "nothing"
    return f"{method}, congestion control: {found.congestion_control()}" if found.layout.shapes_packets else method


@cluster.command()
@click.option("--tag", default=DEFAULT_IMAGE, show_default=True, help="The name of the image.")
@click.option("--base", default="", help="The image to build on.  [default: that of deploy/Dockerfile]")
@click.option(
    "--checkout",
    type=click.Path(path_type=Path, file_okay=False, exists=True),
    help="A checkout of Synod.  [default: the one around the working directory, else the installed Synod]",
)
@click.option(
    "--wheels",
    type=click.Path(path_type=Path, file_okay=False, exists=True),
    help="A directory with wheels of all dependencies and of hatchling, to build without a package index.",
)
@click.option(
    "--extras",
    default=EXTRAS,
    metavar="NAME,...",
    show_default=True,
    help="The extras to install; etcd for only the store.",
)
@cli_errors()
def image(tag: str, base: str, checkout: Path | None, wheels: Path | None, extras: str) -> None:
    """Build the container image."""
    checkout = checkout or find_checkout(Path.cwd())
    click.echo(printable(f"building {tag} from {checkout or 'the installed Synod'}"))
    for line in build_image(tag, base, checkout, wheels, extra_names=extras):
        click.echo(printable(line))
    click.echo(f"built image {tag}")


@cluster.command()
@directory_option
@click.argument("survivors")
@click.option("--accept-loss", is_flag=True, help="Accept the loss of data. Without this, only print the warning.")
@cli_errors()
def recover(folder: Path | None, survivors: str, accept_loss: bool) -> None:
    """Form a new cluster from SURVIVORS (ID,ID…) after the permanent loss of a majority.

    Use `synod member add` to grow it again.
    """
    found = open_cluster(select_directory(folder, loses_data=True))
    try:
        chosen = [int(replica) for replica in survivors.split(",")]
    except ValueError:
        raise click.BadParameter(f"{survivors!r} is not ID,ID…", param_hint="SURVIVORS") from None
    lost = ", ".join(str(each.replica) for each in found.layout.replicas if each.replica not in chosen)
    click.echo(WARNING.format(lost=lost or "(none)"))
    if not accept_loss:
        raise click.ClickException("nothing was changed: pass --accept-loss to proceed")
    found.recover(chosen)
    found.up()
    click.echo(f"replicas {', '.join(map(str, chosen))} now form cluster {found.layout.cluster}")
    click.echo(f"endpoints: {','.join(found.endpoints)}")
    if is_chosen(found.folder):
        choose(found)

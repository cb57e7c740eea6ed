"""`synod recover`: forces a new cluster from the surviving replicas after a permanent loss of quorum."""

from __future__ import annotations

import shlex
from pathlib import Path

import click

from replica.text.output import printable
from synod.cli.exit_status import USAGE, fail

WARNING = """\
This gives up on the replicas {lost}. Writes that none of the survivors has on its disk are lost, \
and some may have been acknowledged; how many is unknown.
Do it only if a majority will never come back, and on every survivor, with the same --cluster and --survivors.
If a lost replica does come back, it belongs to the old cluster: keep clients away from it.
Restart consoles and other clients once the new cluster runs: they stay bound to the old one."""


@click.command()
@click.argument("folder", metavar="DIRECTORY", type=click.Path(path_type=Path, file_okay=False))
@click.option("--cluster", required=True, help="The identity of the new cluster: a name that was never used.")
@click.option("--survivors", default="", metavar="ID,...", help="All surviving replicas.  [default: this one]")
@click.option(
    "--revision-gap",
    type=click.IntRange(min=0),
    metavar="N",
    help="Skip N revisions: more than can have been lost.  [default: more than can have been written]",
)
@click.option("--accept-loss", is_flag=True, help="Proceed. Without this flag, only print the consequences.")
def recover(folder: Path, cluster: str, survivors: str, revision_gap: int | None, accept_loss: bool) -> None:
    """Recover a stopped replica's data DIRECTORY after the permanent loss of a majority.

    The survivors become a new cluster, with everything on their disks. Start them with the new identity in their
    configuration (`cluster`), then add members. Clients of the old cluster are rejected and must reconnect, since they
    may have seen writes that were lost.

    More than two survivors are rejected if a quorum of them could proceed without another's writes: name those that
    have applied the most, and add the others as new replicas. Do the same if all members were restored from disk copies
    of different ages and now reject each other.

    \b
    Exit status: 0 success, 1 nothing was changed (a line says why),
    2 not a data directory, or in use.
    """
    from replica.consensus.interface import ConfigurationError
    from replica.consensus.registry import find_protocol
    from replica.storage.errors import NotFormatted, StorageError
    from replica.storage.inspection import inspect_directory
    from replica.storage.quorum_loss import force_new_cluster, require_recoverable

    if not cluster:
        raise click.BadParameter("must not be empty", param_hint="--cluster")
    try:
        found = inspect_directory(folder)
        chosen = _ids(survivors) or [found.identity.replica]
        if found.identity.replica not in chosen:
            raise click.ClickException(f"{folder} belongs to replica {found.identity.replica}, not a survivor")
        spec = find_protocol(found.log.protocol)
        require_recoverable(spec)
        lost = [replica for replica in found.log.members if replica not in chosen]
        summary = (
            f"replica {found.identity.replica} of cluster {found.identity.cluster}: epoch {found.log.epoch}, applied "
        )
        click.echo(printable(f"{summary}{found.state.applied}, revision {found.state.revision}"))
        click.echo(WARNING.format(lost=", ".join(map(str, lost)) or "(none)"))
        if not accept_loss:
            raise click.ClickException("nothing was changed: pass --accept-loss to proceed")
        left = force_new_cluster(folder, cluster, spec, chosen, revision_gap=revision_gap)
    except ConfigurationError as error:
        raise click.ClickException(f"{error}; nothing was changed") from None
    except NotFormatted:
        fail(f"{folder} is not a data directory: use the one in the replica's configuration", USAGE)
    except StorageError as error:
        fail(error, USAGE)
    members = ",".join(f"{each.replica}={each.peer_address}/{each.client_address}" for each in left.members)
    start = shlex.join(["--cluster", cluster, "--members", members])
    click.echo(printable(f"done: start it with {start}, then add members"))


def _ids(text: str) -> list[int]:
    parts = [part.strip() for part in text.split(",") if part.strip()]
    if not all(part.isdecimal() for part in parts):
        raise click.BadParameter(f"{text!r} is not ID,ID", param_hint="--survivors")
    return sorted({int(part) for part in parts})

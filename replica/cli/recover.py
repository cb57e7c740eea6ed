"""`synod recover`: go on with the survivors of a cluster that has lost its majority for good."""

from __future__ import annotations

import shlex
from pathlib import Path

import click

from replica.cli.exits import USAGE, fail
from replica.output import printable

__all__ = ["recover"]

WARNING = """\
This gives up on the replicas {lost}. Writes that none of the survivors has on its disk are lost, \
and some may have been acknowledged; nobody can say how many.
Do it only if a majority will never come back, and on every survivor, with the same --cluster and --survivors.
Should a lost replica come back all the same, it belongs to the old cluster: keep clients away from it."""


@click.command()
@click.argument("folder", type=click.Path(path_type=Path, file_okay=False))
@click.option("--cluster", required=True, help="The identity of the new cluster: a name that was never used.")
@click.option("--survivors", default="", metavar="ID,...", help="All that is left.  [default: the folder's replica]")
@click.option(
    "--revision-gap",
    type=click.IntRange(min=0),
    metavar="N",
    help="Go on N revisions later: more than can have been lost.  [default: more than can have been written]",
)
@click.option("--accept-loss", is_flag=True, help="Do it; without this, only say what it would mean.")
def recover(folder: Path, cluster: str, survivors: str, revision_gap: int | None, accept_loss: bool) -> None:
    """Let the replica of the data FOLDER, which is stopped, go on without a majority that is lost for good.

    The survivors become a cluster of their own, with everything that they have on their disks. Start them with the new
    identity in their configuration (`cluster`), and add members until there are enough again. Clients of the old
    cluster are refused: they may know of what was lost, and have to connect anew.

    More than two survivors are refused where some of them could go on without what another has: name those that have
    applied most, and add the others as new replicas. So too if the disks of all members were put back, to copies of
    different moments, and the replicas refuse each other.

    \b
    Exit status: 0 done, 1 nothing was changed (a line says why), 2 it is no data folder, or in use.
    """
    from replica.consensus.interface import ConfigurationError
    from replica.consensus.registry import find_protocol
    from replica.storage.errors import NotFormatted, StorageError
    from replica.storage.inspection import inspect_directory
    from replica.storage.quorum_loss import force_new_cluster

    if not cluster:
        raise click.BadParameter("must not be empty", param_hint="--cluster")
    try:
        found = inspect_directory(folder)
        chosen = _ids(survivors) or [found.identity.replica]
        if found.identity.replica not in chosen:
            raise click.ClickException(f"{folder} is that of replica {found.identity.replica}, which is no survivor")
        lost = [replica for replica in found.log.members if replica not in chosen]
        told = (
            f"replica {found.identity.replica} of cluster {found.identity.cluster}: epoch {found.log.epoch}, applied "
        )
        click.echo(printable(f"{told}{found.state.applied}, revision {found.state.revision}"))
        click.echo(WARNING.format(lost=", ".join(map(str, lost)) or "(none)"))
        if not accept_loss:
            raise click.ClickException("nothing was changed: say --accept-loss to do it")
        left = force_new_cluster(folder, cluster, find_protocol(found.log.protocol), chosen, revision_gap=revision_gap)
    except ConfigurationError as error:
        raise click.ClickException(f"{error}; nothing was changed") from None
    except NotFormatted:
        fail(f"{folder} is no data folder: name the one that the replica has in its configuration", USAGE)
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

"""``synod restore``: a cluster from a backup."""

from __future__ import annotations

import shlex
import shutil
from pathlib import Path

import click

from deploy.cli import parse_option
from deploy.cluster import BASE_PORT, Cluster, ClusterError
from replica.output import printable


@click.command()
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@click.option(
    "--folder", type=click.Path(path_type=Path, file_okay=False), required=True, help="Of the new cluster; empty."
)
@click.option("--replicas", type=int, default=3, show_default=True)
@click.option("--protocol", default="multipaxos", show_default=True, help="One that orders all commands.")
@click.option("--option", "options", multiple=True, metavar="NAME=VALUE", help="An option of the protocol.")
@click.option(
    "--base-port",
    type=click.IntRange(0, 65_535),
    default=BASE_PORT,
    show_default=True,
    help="First client port; 0: free ones.",
)
@click.option("--tls", is_flag=True, help="Mutual TLS, as in `synod cluster up`.")
@click.option(
    "--revision-gap",
    type=click.IntRange(min=0),
    metavar="N",
    help="Begin N revisions behind the backup's: more than were written after it.  [default: more than can have been]",
)
def restore(
    *,
    file: Path,
    folder: Path,
    replicas: int,
    protocol: str,
    options: tuple[str, ...],
    base_port: int,
    tls: bool,
    revision_gap: int | None,
) -> None:
    """Make a new cluster in an empty folder, with the keys of the backup FILE. `synod cluster up` starts it.

    Keys keep their revisions and versions, leases get their full time to live. The cluster has an identity of its own:
    replicas and clients of the one that was backed up are refused, also at the same addresses. Its revisions go on far
    above those that were given out after the backup, so that nobody takes new ones for old.
    """
    try:
        made = restore_cluster(
            file,
            folder,
            replicas=replicas,
            protocol=protocol,
            options=dict(parse_option(text) for text in options),
            base_port=base_port,
            tls=tls,
            revision_gap=revision_gap,
        )
    except ClusterError as error:
        raise click.ClickException(str(error)) from None
    told = f"cluster {made.layout.cluster}: {replicas} replicas of {protocol} in {folder}, made from {file}"
    click.echo(printable(told))
    click.echo(printable(f"start it with: {shlex.join(['synod', 'cluster', 'up', '--folder', str(folder)])}"))


def restore_cluster(
    file: Path,
    folder: Path,
    *,
    replicas: int = 3,
    protocol: str = "multipaxos",
    options: dict[str, int | float | str | bool] | None = None,
    base_port: int = BASE_PORT,
    tls: bool = False,
    revision_gap: int | None = None,
) -> Cluster:
    """A new cluster, not started, whose replicas all hold what is in the backup.

    Its revisions begin ``revision_gap`` behind that of the backup; without one, behind all that can have been written
    since (`replica.kv.history_origin`).

    Raises `ClusterError`; then the folder is as it was.
    """
    from replica.node.errors import NodeFailure
    from replica.node.startup import format_data_directory

    if folder.exists() and any(folder.iterdir()):
        raise ClusterError(f"{folder} is not empty: a backup is restored into an empty folder; nothing was changed")
    existed = folder.exists()
    try:
        gap = _gap_behind(file) if revision_gap is None else revision_gap
        made = Cluster.create(
            folder,
            replicas=replicas,
            protocol=protocol,
            options=options,
            base_port=base_port,
            tls=tls,
        )
        for config in made.configurations():
            format_data_directory(config, backup=file, revision_gap=gap)
        made.formatted()
    except (NodeFailure, ClusterError) as error:
        _clear(folder, keep=existed)
        raise ClusterError(f"{error}; nothing was restored") from None
    except BaseException:
        _clear(folder, keep=existed)
        raise
    return made


def _gap_behind(file: Path) -> int:
    """How far to stay away from what the store of the backup may have given out since."""
    from replica.kv.history_origin import REVISION_GAP
    from replica.storage.quorum_loss import revision_gap_since
    from replica.storage.snapshots.backup import BackupError, BackupReader

    try:
        with BackupReader(file) as reader:
            return revision_gap_since(reader.header.created)
    except BackupError:
        return REVISION_GAP  # it is about to be refused, by who says what is wrong with all that was asked


def _clear(folder: Path, *, keep: bool) -> None:
    if folder.exists():
        shutil.rmtree(folder)
    if keep:
        folder.mkdir()

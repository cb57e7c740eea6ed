"""The ``synod restore`` command: creates a new cluster from a backup."""

from __future__ import annotations

import shlex
import shutil
from pathlib import Path

import click

from deploy.cli_options import cli_errors, parse_option
from deploy.cluster import BASE_PORT, Cluster, ClusterError
from replica.output import printable


@click.command()
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@click.option(
    "--folder", type=click.Path(path_type=Path, file_okay=False), required=True, help="Empty target directory."
)
@click.option("--replicas", type=int, default=3, show_default=True, help="Number of replicas.")
@click.option("--protocol", default="multipaxos", show_default=True, help="A protocol with a total order.")
@click.option("--option", "options", multiple=True, metavar="NAME=VALUE", help="Protocol option (repeatable).")
@click.option(
    "--base-port",
    type=click.IntRange(0, 65_535),
    default=BASE_PORT,
    show_default=True,
    help="First client port; 0 picks free ports.",
)
@click.option("--tls", is_flag=True, help="Mutual TLS, as in `synod cluster up`.")
@click.option(
    "--revision-gap",
    type=click.IntRange(min=0),
    metavar="N",
    help="Skip N revisions after the backup's; must exceed the number written since.  [default: a safe bound]",
)
@cli_errors()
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
    """Create a cluster in an empty directory from the backup FILE. Start it with `synod cluster up`.

    Keys keep their revisions and versions, and leases get their full TTL. The cluster has a new identity, so it rejects
    replicas and clients of the original, even at the same addresses. New revisions start far above any issued after the
    backup, so that no revision is reused.
    """
    cluster = restore_cluster(
        file,
        folder,
        replicas=replicas,
        protocol=protocol,
        options=dict(parse_option(text) for text in options),
        base_port=base_port,
        tls=tls,
        revision_gap=revision_gap,
    )
    text = f"cluster {cluster.layout.cluster}: {replicas} replicas of {protocol} in {folder}, made from {file}"
    click.echo(printable(text))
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
    """Create, without starting it, a cluster whose replicas all hold the backup's contents.

    New revisions start ``revision_gap`` after the backup's; by default after any that can have been issued since
    (`replica.kv.history_origin`). Raises `ClusterError`, leaving the directory unchanged.
    """
    from replica.node.errors import NodeFailure
    from replica.node.startup import format_data_directory

    if folder.exists() and any(folder.iterdir()):
        raise ClusterError(f"{folder} is not empty: a backup is restored into an empty directory; nothing was changed")
    existed = folder.exists()
    try:
        gap = _default_revision_gap(file) if revision_gap is None else revision_gap
        cluster = Cluster.create(
            folder, replicas=replicas, protocol=protocol, options=options, base_port=base_port, tls=tls
        )
        for config in cluster.configurations():
            format_data_directory(config, backup=file, revision_gap=gap)
        cluster.formatted()
    except (NodeFailure, ClusterError) as error:
        _clear(folder, keep=existed)
        raise ClusterError(f"{error}; nothing was restored") from None
    except BaseException:
        _clear(folder, keep=existed)
        raise
    return cluster


def _default_revision_gap(file: Path) -> int:
    """Return an upper bound on the revisions issued since the backup."""
    from replica.kv.history_origin import REVISION_GAP
    from replica.storage.quorum_loss import revision_gap_since
    from replica.storage.snapshots.backup import BackupError, BackupReader

    try:
        with BackupReader(file) as reader:
            return revision_gap_since(reader.header.created)
    except BackupError:
        return REVISION_GAP  # formatting rejects the backup next, with a better message


def _clear(folder: Path, *, keep: bool) -> None:
    if folder.exists():
        shutil.rmtree(folder)
    if keep:
        folder.mkdir()

"""The ``synod restore`` command: creates a replica's data directory, a local cluster or a local store from a backup."""

from __future__ import annotations

import os
import re
import shlex
import shutil
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from deploy.cluster import Cluster, ClusterError
from deploy.commands.options import base_port_option, cli_errors, parse_option
from deploy.configuration.layout import CERTIFICATES, ENDPOINTS, FILE_NAME
from replica.files.atomic_files import TEMPORARY_PREFIX, TEMPORARY_SUFFIX
from replica.files.unfinished import MARKER, is_unfinished, marked_unfinished
from replica.text.output import printable
from replica.text.plurals import counted
from synod.cli import complete_backup
from synod.cli.arguments import command_line, reject_options
from synod.cli.backup import backup_input
from synod.cli.serve import read_config, warn_of_weak_options

if TYPE_CHECKING:
    from replica.backup.restore import Restored
    from replica.storage.snapshots.backup import BackupHeader


@click.command()
@click.argument("file", type=click.Path(allow_dash=True))
@click.option("--snapshot", metavar="NAME", help="The snapshot of a complete backup.  [default: the newest]")
@click.option("--list", "only_list", is_flag=True, help="Print the snapshots, and restore nothing.")
@click.option("--rehearse", is_flag=True, help="Restore into a temporary store, and check it and the files.")
@click.option("--files", is_flag=True, help="Put the files of a complete backup back where they were.")
@click.option("--artifacts", metavar="DIRECTORY|URL", help="With --files: put them into this root instead.")
@click.option("--extract", metavar="FILE", help="Write the keys of a complete backup as a backup file; - for a pipe.")
@click.option("--config", "-c", type=click.Path(dir_okay=False), help="The configuration of this host's replica.")
@click.option("--set", "settings", multiple=True, metavar="PATH=VALUE", help="A field of it, as in `synod serve`.")
@click.option(
    "--label",
    default="",
    help="Any text, the same on all hosts, that sets this restore apart from an earlier one of the same backup.",
)
@click.option(
    "--replace", is_flag=True, help="Move an existing data directory aside; with --files, overwrite changed files."
)
@click.option("--endpoints", default="", metavar="URL", help="Restore local:DIRECTORY or file:PATH.")
@click.option(
    "--folder", type=click.Path(path_type=Path, file_okay=False), help="Create a local cluster in this empty directory."
)
@click.option("--replicas", type=int, default=3, show_default=True, help="Number of replicas.")
@click.option("--protocol", default="multipaxos", show_default=True, help="The replication protocol.")
@click.option("--option", "options", multiple=True, metavar="NAME=VALUE", help="Protocol option (repeatable).")
@click.option("--topology", default="", help="Regions and delays, as in `synod cluster up`.")
@base_port_option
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
    file: str,
    folder: Path | None,
    revision_gap: int | None,
    config: str | None = None,
    settings: tuple[str, ...] = (),
    label: str = "",
    replace: bool = False,
    endpoints: str = "",
    snapshot: str | None = None,
    only_list: bool = False,
    rehearse: bool = False,
    files: bool = False,
    artifacts: str | None = None,
    extract: str | None = None,
    **layout: Any,
) -> None:
    """Create a store from the backup FILE, or with - from standard input.

    \b
    --config FILE   one replica: run it on every host, then start the replicas
    SYNOD_DATA      likewise, configured by variables, as in a container
    --folder NEW    a cluster on this machine; --replicas and the options after it describe it
    --endpoints URL the local store, which is local:, or a file: store

    Keys keep their revisions and versions, leases get their full TTL, and users have the rights that they had then. The
    store has a new identity, so it rejects replicas and clients of the original, even at the same addresses. Under a
    protocol with a total order, new revisions start far above any issued after the backup. They then have 16 digits:
    for JSON clients that write only 14, as Lua's cjson does, pass --revision-gap. Under a protocol that orders by key,
    each key continues from its own revision, so those issued since the backup are issued again.

    An interrupted restore leaves nothing that starts. Run the same command again.

    FILE may be the directory or URL of `synod backup --all`. Run --files once too, before the replicas start. A backup
    file has no artifact files; if they are at another path now, run `synod md relocate`.
    """
    if not complete_backup.is_repository(file):
        needs = "needs the directory or URL of `synod backup --all`"
        reject_options(needs, "snapshot", "only_list", "files", "extract")
    if not files:
        reject_options("needs --files", "artifacts")
    if only_list or rehearse or files or extract:
        if only_list + rehearse + files + bool(extract) > 1:
            raise click.UsageError("--list, --rehearse, --files and --extract exclude one another")
        targets = ("config", "settings", "label", "endpoints", "folder", "revision_gap", *layout)
        why = "cannot be used with --list, --rehearse, --files or --extract"
        reject_options(why, *targets, *(() if files else ("replace",)))
        if only_list:
            reject_options("cannot be used with --list, which prints all snapshots", "snapshot")
            complete_backup.list_snapshots(file)
        elif files:
            complete_backup.put_files_back(file, snapshot, artifacts, replace=replace)
        elif extract:
            complete_backup.extract_keys(file, snapshot, extract)
        else:
            _rehearse(file, snapshot)
        return
    if folder is not None:
        reject_options("cannot be used with --folder", "config", "settings", "label", "replace", "endpoints")
        _restore_local_cluster(file, snapshot, folder, revision_gap, layout)
        return
    reject_options("needs --folder", *layout)
    from replica.backup.restore import restore_embedded, restore_replica
    from replica.client import SynodError
    from replica.consensus.interface import ConfigurationError
    from replica.storage.snapshots.backup import BackupError

    try:
        if not endpoints and (config or settings or os.environ.get("SYNOD_DATA")):
            from replica.node.config.exposure import awaits_authentication

            node = read_config({"config_path": config, "settings": settings}, initial=True)
            with _open_keys(file, snapshot, _scratch_for(Path(node.data))) as source:
                restored = restore_replica(
                    source, node, label=label, replace=replace, revision_gap=revision_gap, command=command_line()
                )
            warn_of_weak_options(node)
            security = node.security
            protected = bool(security.tokens or security.client.authority) or awaits_authentication(security)
            _report(restored, f"replica {node.replica}", protected=protected)
            if not label and len(node.members) > 1:
                click.echo("if a cluster of this name has run before, restore every member again with a new --label")
            click.echo("start the replicas once every member is restored and has printed this cluster name")
        else:
            reject_options("is for a replica of a cluster", "config", "settings", "label")
            url = endpoints or os.environ.get("SYNOD_ENDPOINTS")
            if not url:
                raise click.UsageError(
                    "name the target: --config FILE, --folder NEW, or --endpoints local: for the local store; "
                    "nothing was restored"
                )
            with _open_keys(file, snapshot) as source:
                restored = restore_embedded(
                    source, url, replace=replace, revision_gap=revision_gap, command=command_line()
                )
            _report(restored, "the store", protected=True)
    except (BackupError, ConfigurationError, SynodError) as error:
        raise click.ClickException(str(error)) from None


def _open_keys(file: str, snapshot: str | None, scratch: Path | None = None) -> AbstractContextManager[Path]:
    if complete_backup.is_repository(file):
        return complete_backup.keys_of(file, snapshot, scratch)
    return backup_input(file, scratch)


def _rehearse(file: str, snapshot: str | None) -> None:
    if complete_backup.is_repository(file):
        complete_backup.rehearse(file, snapshot)
    else:
        with backup_input(file) as source:
            complete_backup.rehearse(source, None)


def _scratch_for(data: Path) -> Path | None:
    """Return the directory above ``data`` if it is writable: a container's /tmp may be too small for a backup."""
    parent = data.absolute().parent
    return parent if os.access(parent, os.W_OK) else None


def _report(restored: Restored, what: str, *, protected: bool) -> None:
    config = restored.config
    click.echo(printable(f"restored {counted(restored.backup.footer.keys, 'key')} into {config.data}"))
    click.echo(printable(f"it is {what} of cluster {config.cluster}"))
    if restored.previous is not None:
        click.echo(printable(f"the previous data is in {restored.previous}; remove it when it is no longer needed"))
    _report_contents(restored.backup.header, protected=protected)


def _report_contents(header: BackupHeader, *, protected: bool) -> None:
    from replica.backup.summary import describe_rights, requires_login, warnings_of

    click.echo(printable(describe_rights(header)))
    warnings = warnings_of(header)
    if not (protected or requires_login(header)):
        warnings.append(
            "the store will be open to every client that can connect: authentication is off in the backup, and "
            "neither security.tokens nor security.client.authority is set"
        )
    for warning in warnings:
        click.echo(printable(f"Warning: {warning}"), err=True)


def _restore_local_cluster(
    file: str, snapshot: str | None, folder: Path, revision_gap: int | None, layout: dict[str, Any]
) -> None:
    from replica.storage.snapshots.backup import BackupReader

    layout["options"] = dict(map(parse_option, layout["options"]))
    with _open_keys(file, snapshot) as source:
        cluster = restore_cluster(source, folder, revision_gap=revision_gap, command=command_line(), **layout)
        made = (
            f"{counted(len(cluster.layout.replicas), 'replica')} of {layout['protocol']} in {folder}, made from {file}"
        )
        click.echo(printable(f"cluster {cluster.layout.cluster}: {made}"))
        with BackupReader(source) as reader:
            _report_contents(reader.header, protected=layout["tls"])
    warn_of_weak_options(next(iter(cluster.configurations())))
    click.echo(printable(f"start it with: {shlex.join(['synod', 'cluster', 'up', '--folder', str(folder)])}"))


def restore_cluster(
    file: Path, folder: Path, *, revision_gap: int | None = None, command: str = "synod restore", **layout: Any
) -> Cluster:
    """Create, without starting it, a cluster whose replicas all hold the backup's contents.

    New revisions start ``revision_gap`` after the backup's; by default after any that can have been issued since
    (`replica.kv.history_origin`). ``layout`` is for `Cluster.create`. After a kill, the directory is refused with the
    advice to repeat ``command``.
    Raises `ClusterError`, leaving the directory unchanged.
    """
    from replica.node.errors import NodeFailure
    from replica.node.startup import format_data_directory

    if folder.exists() and any(folder.iterdir()) and not is_unfinished(folder):
        remedy = "name a new or empty directory"
        if Cluster.exists(folder):
            wipe = shlex.join(["synod", "cluster", "down", "--wipe", "--folder", str(folder)])
            remedy += f", or first delete this cluster and its data with `{wipe}`"
        raise ClusterError(f"{folder} is not empty, so nothing was restored: {remedy}")
    try:
        with _creating_cluster(folder, command):
            gap = _default_revision_gap(file) if revision_gap is None else revision_gap
            cluster = Cluster.create(folder, node={"etcd": {"enabled": True}}, restoring=True, **layout)
            for config in cluster.configurations():
                format_data_directory(config, backup=file, revision_gap=gap, verify_first=False)
            cluster.formatted()
    except (NodeFailure, ClusterError, OSError) as error:
        raise ClusterError(f"{error}; nothing was restored") from None
    return cluster


@contextmanager
def _creating_cluster(directory: Path, command: str) -> Iterator[None]:
    """Mark a directory as unfinished during the block. Remove what an interrupted or a failed restore has written."""
    existed = directory.exists()
    directory.mkdir(parents=True, exist_ok=True)
    with marked_unfinished(directory, command):
        _remove_cluster_files(directory)
        try:
            yield
        except BaseException:
            _remove_cluster_files(directory)
            (directory / MARKER).unlink()
            if not existed:
                directory.rmdir()
            raise


def _default_revision_gap(file: Path) -> int:
    """Return an upper bound on the revisions issued since the backup."""
    from replica.kv.history_origin import REVISION_GAP
    from replica.node.seeding import BackupFile
    from replica.storage.quorum_loss import default_revision_gap
    from replica.storage.snapshots.backup import BackupError

    try:
        backup = BackupFile(file)
        return default_revision_gap(backup.revision, backup.header.created)
    except BackupError:
        return REVISION_GAP  # formatting rejects the backup next, with a better message


def _remove_cluster_files(folder: Path) -> None:
    """Remove what a restore writes, and nothing that the user has put beside it."""
    for entry in sorted(folder.iterdir()):
        if entry.name == CERTIFICATES or re.fullmatch(r"replica-\d+", entry.name):
            shutil.rmtree(entry)
        elif entry.name in {FILE_NAME, ENDPOINTS} or entry.match(f"{TEMPORARY_PREFIX}*{TEMPORARY_SUFFIX}"):
            entry.unlink()

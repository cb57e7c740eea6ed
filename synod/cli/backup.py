"""`synod backup`, which writes the store to a file, and `synod inspect`, which examines a data directory."""

from __future__ import annotations

import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from replica.files.scratch_files import remove_abandoned, scratch_file
from replica.text.output import json_text, printable
from replica.text.plurals import counted
from synod.cli.arguments import reject_options
from synod.cli.complete_backup import advise_on_outage, back_up_all, is_out_of_space, prune_all, scrub_option
from synod.cli.connection import connection_options, open_store
from synod.cli.exit_status import EXIT_STATUS_HELP, USAGE, exit_on_error, fail
from synod.cli.local_store import require_local_store

if TYPE_CHECKING:
    from replica.backup.summary import BackupBase, BackupSummary, Destination


@click.command(epilog=EXIT_STATUS_HELP)
@click.argument("file", type=click.Path(allow_dash=True))
@click.option("--all", "complete", is_flag=True, help="Add a complete backup, with files, to a directory or URL.")
@click.option(
    "--revision", type=click.IntRange(min=0), default=0, metavar="N", help="Back up revision N; 0 means the latest."
)
@click.option("--verify", is_flag=True, help="Verify and summarize FILE instead of writing it.")
@click.option(
    "--data", type=click.Path(path_type=Path, file_okay=False), help="Read this data directory of a stopped replica."
)
@click.option(
    "--quorum/--no-quorum",
    default=None,
    help="Fail without a quorum, or take what the surviving replicas have.  [default: --quorum]",
)
@click.option(
    "--keep", type=click.IntRange(min=1), metavar="N", help="FILE is a directory: add a backup, and keep the last N."
)
@click.option(
    "--prune", "only_prune", is_flag=True, help="With --keep: only remove old backups, also on a full volume."
)
@click.option(
    "--artifacts", metavar="DIRECTORY|URL", help="With --all: the artifact root.  [default: that of each store]"
)
@click.option(
    "--include", multiple=True, metavar="DIRECTORY|URL", help="With --all: also save what artifacts name in here."
)
@click.option("--repair", is_flag=True, help="With --all: read all copies that FILE has, and replace damaged ones.")
@click.option(
    "--allow-missing-external",
    is_flag=True,
    help="With --all: only report unreachable files outside the artifact root.",
)
@scrub_option
@connection_options
def backup(
    file: str,
    revision: int,
    verify: bool,
    as_json: bool,
    *,
    data: Path | None = None,
    quorum: bool | None = None,
    keep: int | None = None,
    complete: bool = False,
    artifacts: str | None = None,
    include: tuple[str, ...] = (),
    repair: bool = False,
    allow_missing_external: bool = False,
    scrub_mib: int | None = None,
    only_prune: bool = False,
    **connection: Any,
) -> None:
    """Write all keys, leases, users and roles to FILE, or with - to standard output, while the store keeps serving.

    The file is checksummed and independent of the protocol; `synod restore` creates a store from it. FILE must not
    exist. A backup with --no-quorum is marked as possibly behind. For the local store, pass --endpoints local:.

    With --all, FILE is a directory or a URL such as s3://bucket/backup, and gets a snapshot that also has the files of
    every metadata store. Only what it lacks is copied. A file that cannot be saved gives exit status 1. This is
    the usual way to back up a cluster that holds metadata.
    """
    if only_prune:
        _prune(file, keep, complete=complete, as_json=as_json)
        return
    if complete and (file == "-" or verify or revision):
        raise click.UsageError("--all excludes -, --revision and --verify; see `synod restore --rehearse`")
    if not complete and any((artifacts, include, repair, allow_missing_external, "://" in file)):
        raise click.UsageError("--artifacts, --include, --repair, --allow-missing-external and a URL need --all")
    if not complete and scrub_mib is not None:
        raise click.UsageError("--scrub-mib needs --all")
    is_local = data is not None or quorum is False
    if not complete:
        _check_file(file, keep, verify=verify)
    if is_local and (revision or quorum or verify):
        raise click.UsageError("--data and --no-quorum exclude --revision, --quorum and --verify")
    if data is not None:
        reject_options("and --data name two stores: give one of them", "endpoints")
    if file == "-" and not verify and sys.stdout.isatty():
        raise click.UsageError("a backup is binary: redirect the standard output")
    write = partial(_write, data, connection, revision, quorum is not False)
    if not complete:
        _back_up_keys(file, write, keep, verify=verify, as_json=as_json)
        return
    # A file: store admits one process, and its keys can be read only while it is not open.
    is_served = not (is_local or connection["endpoints"].startswith("file:"))
    options: dict[str, Any] = {"keep": keep, "artifacts": artifacts, "include": include, "repair": repair}
    options |= {"allow_missing_external": allow_missing_external, "scrub_mib": scrub_mib}
    back_up_all(file, write, connection if is_served else None, as_json=as_json, **options)


def _prune(location: str, keep: int | None, *, complete: bool, as_json: bool) -> None:
    """Prune the backup files in a directory or, with ``complete`` or if there are none, its complete backups."""
    from replica.backup.retention import list_backups, prune_directory
    from replica.storage.snapshots.backup import BackupError

    if not keep:
        raise click.UsageError("--prune needs --keep N")
    contents = ("revision", "data", "quorum", "artifacts", "include", "allow_missing_external")
    reject_options("cannot be used with --prune, which makes no backup", "verify", "repair", "scrub_mib", *contents)
    if complete or "://" in location or not list_backups(Path(location)):
        prune_all(location, keep, as_json=as_json)
        return
    try:
        removed = prune_directory(Path(location), keep)
    except BackupError as error:
        raise click.ClickException(str(error)) from None
    if as_json:
        click.echo(json_text({"removed": list(map(str, removed))}))
    else:
        click.echo(
            "\n".join(
                [*(printable(f"removed {path}") for path in removed), f"pruned {counted(len(removed), 'backup')}"]
            )
        )


def _check_file(file: str, keep: int | None, *, verify: bool) -> None:
    """Raise a usage error unless FILE suits a backup of the keys alone."""
    from replica.backup.retention import point_to_newest

    piped, path = file == "-", Path(file)
    if verify:
        reject_options("cannot be used with --verify, which only reads FILE", "revision", "quorum")
    if keep and (piped or verify):
        raise click.UsageError("--keep adds a backup to a directory: it excludes - and --verify")
    if not (keep or piped) and path.is_dir():
        if verify and (newest := point_to_newest(path)):
            raise click.UsageError(f"{file!r} is a directory{newest}")
        advice = "see `synod restore --rehearse`" if verify else "pass --all or --keep"
        raise click.UsageError(f"{file!r} is a directory: name a file, or {advice}")


def _back_up_keys(
    file: str, write: Callable[..., BackupSummary], keep: int | None, *, verify: bool, as_json: bool
) -> None:
    """Write or verify one backup file, and print its summary."""
    from replica.backup.retention import next_backup, prune
    from replica.backup.summary import BackupSummary
    from replica.storage.snapshots.backup import BackupError, BackupReader

    piped, path = file == "-", Path(file)
    try:
        with exit_on_error(as_json=as_json):
            if verify:
                with backup_input(file) as source, BackupReader(source) as reader:
                    summary = BackupSummary(reader.header, reader.verify())
            elif keep:
                with next_backup(Path(file)) as path:
                    summary = write(path)
                    for removed in prune(path, keep):
                        click.echo(printable(f"removed {removed}"), err=True)
            else:
                summary = write(sys.stdout.buffer if piped else path)
    except BackupError as error:
        advice = "; `synod backup DIRECTORY --prune --keep N` frees space" if keep and is_out_of_space(error) else ""
        raise click.ClickException(f"{error}{advice}") from None
    _print_summary(None if piped else path, summary, as_json=as_json, err=piped and not verify)


@contextmanager
def backup_input(file: str, scratch: Path | None = None) -> Iterator[Path]:
    """Yield a path that can be read repeatedly. Standard input (``-``) or a pipe is first copied into ``scratch``."""
    if file != "-" and not Path(file).is_fifo():
        yield Path(file)
        return
    with ExitStack() as resources:
        try:
            remove_abandoned(scratch)
            copy = resources.enter_context(scratch_file(prefix=".synod-input-", directory=scratch))
            shutil.copyfileobj(resources.enter_context(click.open_file(file, "rb")), copy)
            copy.flush()
        except OSError as error:
            raise click.ClickException(f"the input cannot be stored ({error}): pass a file instead") from None
        yield Path(copy.name)


def _write(
    data: Path | None,
    connection: dict[str, Any],
    revision: int,
    quorum: bool,
    destination: Destination,
    *,
    record: bool = True,
    base: BackupBase | None = None,
) -> BackupSummary:
    if data is not None:
        from replica.backup.offline import back_up_directory

        return back_up_directory(destination, data)
    from replica.backup.online import take_backup
    from replica.client import PermissionDenied

    require_local_store(connection["endpoints"])
    with open_store(**connection) as store, advise_on_outage():
        try:
            return take_backup(destination, store, revision=revision, quorum=quorum, record=record, base=base)
        except PermissionDenied:
            raise PermissionDenied(
                "a backup reads all keys, and this user or token may not; `synod md backup` saves one team's store"
            ) from None


def _print_summary(file: Path | None, summary: BackupSummary, *, as_json: bool, err: bool) -> None:
    from replica.backup.summary import warnings_of

    header, footer = summary.header, summary.footer
    facts = {
        "file": str(file or "-"),
        "cluster": header.cluster,
        "protocol": header.protocol,
        "revision": header.revision,
        "keys": footer.keys,
        "leases": len(header.leases),
        "created": header.created,
        "digest": footer.digest,
        "bytes": file.stat().st_size if file else None,
        "possibly_behind": bool(header.behind),
        "warnings": warnings_of(header),
    }
    if as_json:
        click.echo(json_text(facts), err=err)
        return
    at = "" if header.per_key else f" at revision {header.revision}"
    click.echo(printable(f"{file or '-'}: {counted(footer.keys, 'key')}{at} of cluster {header.cluster}"), err=err)
    click.echo(f"digest {footer.digest}", err=err)
    for warning in warnings_of(header):
        click.echo(printable(f"Warning: {warning}"), err=True)


@click.command()
@click.argument("folder", metavar="DIRECTORY", type=click.Path(path_type=Path, file_okay=False))
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def inspect(folder: Path, as_json: bool) -> None:
    """Summarize the data DIRECTORY of a stopped replica, and report corruption.

    Nothing is changed. To compare running replicas use `synod verify`, and for a recorded history `synod check`.

    \b
    Exit status: 0 everything is readable, 1 something is not (one line each),
    2 not a data directory, or in use.
    """
    import msgspec

    from replica.storage.errors import NotFormatted, StorageError
    from replica.storage.inspection import inspect_directory

    try:
        found = inspect_directory(folder)
    except NotFormatted:
        fail(f"{folder} is not a data directory: use the one in the replica's configuration", USAGE)
    except StorageError as error:
        fail(error, USAGE)
    if as_json:
        click.echo(json_text({**msgspec.to_builtins(found, str_keys=True), "problems": found.problems}))
    else:
        for line in _lines(found):
            click.echo(printable(line))
    for problem in found.problems:
        click.echo(f"Error: {printable(str(problem))}", err=True)
    sys.exit(1 if found.problems else 0)


def _lines(found: Any) -> list[str]:
    identity, log, state = found.identity, found.log, found.state
    closed = "cleanly" if state.clean else "by a crash, or never used"
    lines = [
        f"replica {identity.replica} of cluster {identity.cluster}, disk {identity.disk}, created {identity.created}"
    ]
    lines.append(
        f"log: epoch {log.epoch} of {log.protocol or '(none yet: it waits to join)'}, members "
        f"{', '.join(map(str, log.members)) or 'none'}, retired {', '.join(map(str, log.retired)) or 'none'}"
    )
    lines.append(
        f"log: started {counted(log.incarnation, 'time')}, "
        f"{'admitted' if log.admitted else 'not admitted: it does not vote'}, "
        f"{log.bytes} bytes in {_tables(log.tables)}"
    )
    if log.wal_commits:
        lines.append(
            f"log: not closed cleanly: the last {log.wal_commits} commits ({log.wal_bytes} bytes) are in the WAL, "
            "which the next start replays"
        )
    lines.append(f"log: starts after {log.frontier}, the epoch at {log.base}; snapshot {log.snapshot or 'none'}")
    for replica, disk in sorted(log.peer_disks.items()):
        lines.append(f"log: replica {replica} is on record with disk {disk}")
    lines.append(
        f"state: generation {state.generation}, closed {closed}, {state.bytes} bytes in {_tables(state.tables)}"
    )
    lines.append(
        f"state: applied {state.applied}, revision {state.revision}, compacted {state.compacted}, {state.sessions} "
        f"sessions, {counted(state.leases, 'lease')}"
    )
    for each in found.snapshots:
        mark = "current" if each.current else "superseded"
        lines.append(
            f"snapshot {each.name}: {mark}, epoch {each.epoch}, covers {each.frontier}, {counted(each.items, 'item')}, "
            f"{each.bytes} bytes"
        )
    return lines


def _tables(tables: dict[str, int]) -> str:
    return ", ".join(f"{name} ({count})" for name, count in sorted(tables.items())) or "no tables"

"""`synod md check`, `relocate`, `backup`, `restore` and `upgrade`: the commands that work on a whole store."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

import click

from replica.access.teams import team_prefix
from replica.text.output import json_text, printable
from replica.text.plurals import counted
from synod.cli.arguments import reject_options
from synod.cli.complete_backup import describe_scrub, metadata_backup, scrub_option, snapshot_names
from synod.cli.connection import open_store
from synod.cli.exit_status import EXIT_STATUS_HELP, FAILED, exit_on_error, fail
from synod.cli.md.common import (
    at_option,
    check_source,
    check_team,
    extra_exit_statuses,
    open_metadata,
    store_options,
    to_builtins,
)
from synod.cli.md.import_export import plan_options, print_import_report, target_connection

FAULTS: Final = 1
"""The exit status if an invariant is violated, or a file is missing or damaged."""

EPILOG: Final = f"A fault, such as a missing or damaged file, gives exit status {FAULTS}.\n\n{EXIT_STATUS_HELP}"

artifacts_option = click.option(
    "--artifacts",
    metavar="DIRECTORY|URL",
    help="The store's artifact root.  [default: SYNOD_ARTIFACTS, or the recorded one]",
)
dry_run_option = click.option("--dry-run", is_flag=True, help="Print what there is to do, and change nothing.")


@click.command(epilog=EPILOG)
@click.option("--files", "with_files", is_flag=True, help="Also read every file, and verify its size and digest.")
@artifacts_option
@at_option
@store_options
def check(*, with_files: bool, artifacts: str | None, at: int | None, as_json: bool, **connection: Any) -> None:
    """Check the store's consistency: dangling edges, stale index entries, duplicate names, version gaps and more.

    Without --files, files that are missing on this machine give a warning, and those in object stores are not checked.
    """
    from synod.metadata.assets.stored_files import describe_empty_models
    from synod.metadata.maintenance.check import check as check_keys
    from synod.metadata.maintenance.file_check import check_files
    from synod.metadata.storage.database import Database

    prefix = connection["prefix"]
    with _file_access(artifacts), open_metadata(as_json=as_json, **connection) as metadata:
        report = metadata.store.call(lambda store: check_keys(store, prefix=prefix, at=at))
        files = metadata.store.call(
            lambda store: check_files(Database(store, prefix=prefix), at=at, quick=not with_files)
        )
    if with_files:
        report.faults += files.faults
        report.count += files.count
    if as_json:
        click.echo(json_text(to_builtins(report) | {"files": to_builtins(files)}))
    else:
        checked = f"checked {counted(files.files, 'file')} of {counted(files.artifacts, 'artifact')}"
        checked += f"; {counted(files.external, 'other is', 'others are')} external"
        _echo([*report.faults, *([checked] if with_files else []), str(report)])
        if files.empty_models:
            click.echo(printable(f"Warning: {describe_empty_models(files.empty_models)}"), err=True)
        for root, count in files.roots.items():
            warning = f"Warning: {counted(count, 'artifact has', 'artifacts have')} missing or damaged files in {root}"
            advice = f"If they have moved: synod md relocate {shlex.quote(root)} NEW"
            click.echo(printable(f"{warning}{'' if with_files else ' (--files lists them)'}. {advice}"), err=True)
    if report.count:
        sys.exit(FAULTS)


@click.command(epilog=EPILOG)
@click.argument("old")
@click.argument("new")
@dry_run_option
@click.option("--force", is_flag=True, help="Do not look whether the files are at NEW.")
@store_options
def relocate(*, old: str, new: str, dry_run: bool, force: bool, as_json: bool, **connection: Any) -> None:
    """Record that the files below OLD are now below NEW. Each is a directory or a URL.

    Move or copy the files first. An artifact whose files are not at NEW keeps its address. `synod md check --files`
    prints the locations in which files are missing.
    """
    with _file_access(), open_metadata(as_json=as_json, **connection) as metadata:
        report = metadata.relocate(old, new, dry_run=dry_run, force=force)
    line = f"{counted(report.relocated, 'object')} {'would be ' if dry_run else ''}relocated"
    if not report.relocated and not report.problems:
        line += f": no address is below {old}"
    _finish(report, [line], [f"not relocated: {problem}" for problem in report.problems], as_json=as_json)


@click.command(epilog=EPILOG)
@click.argument("destination")
@artifacts_option
@click.option(
    "--include", multiple=True, metavar="DIRECTORY|URL", help="Also save what artifacts name in here; repeatable."
)
@click.option("--verify", is_flag=True, help="Read the copies that the backup has, and replace damaged ones.")
@scrub_option
@store_options
def backup(
    *,
    destination: str,
    artifacts: str | None,
    include: tuple[str, ...],
    verify: bool,
    as_json: bool,
    scrub_mib: int | None = None,
    **connection: Any,
) -> None:
    """Back up the metadata with its files to DESTINATION, a directory or a URL such as s3://bucket/backup.

    Each call adds a snapshot, and copies only what DESTINATION lacks. The store stays in use. For a cluster, the usual
    way is `synod backup --all`, which saves all metadata stores with the users and histories.
    """
    from synod.filestore.listing import abbreviate
    from synod.metadata.tracking.artifacts.progress import progress_bar

    with (
        _file_access(artifacts),
        open_metadata(as_json=as_json, **connection) as metadata,
        progress_bar("backing up") as progress,
    ):
        check_source(metadata, "backed up")
        limit = None if scrub_mib is None else scrub_mib << 20
        report = metadata.backup(
            destination, artifacts=artifacts, include=include, verify=verify, progress=progress, scrub_bytes=limit
        )
    for warning in report.scrub.warnings:
        click.echo(printable(f"Warning: {warning}"), err=True)
    lines = [
        (
            f"snapshot {report.snapshot}: {counted(report.records, 'record')} at revision {report.revision}, "
            f"{counted(report.files, 'file')}"
        ),
        *describe_scrub(report.scrub),
        f"copied {counted(report.copied_files, 'new file')}; the backup grew by {report.copied_bytes:,} bytes",
    ]
    if report.external:
        lines.append(f"outside the artifact root, and not copied (see --include): {abbreviate(report.external)}")
    _finish(report, lines, [f"not backed up: {problem}" for problem in report.problems], as_json=as_json)


@click.command(epilog=EPILOG)
@click.argument("source")
@artifacts_option
@click.option("--snapshot", metavar="NAME", help="By default, the newest.")
@click.option("--from-team", metavar="NAME", help="Which store of a complete backup.  [default: --team or --prefix]")
@click.option("--from-prefix", metavar="TEXT", help="Instead of --from-team: a key prefix.")
@click.option("--list", "only_list", is_flag=True, help="Print the names of the snapshots, and restore nothing.")
@plan_options
@click.option("--revive-purged", is_flag=True, help="Also bring back versions that were purged singly or by keep=.")
@store_options
def restore(
    *,
    source: str,
    artifacts: str | None,
    snapshot: str | None,
    only_list: bool,
    from_team: str | None,
    from_prefix: str | None,
    dry_run: bool,
    runs: tuple[str, ...],
    experiments: tuple[str, ...],
    models: tuple[str, ...],
    revive_purged: bool,
    prefix: str,
    as_json: bool,
    **connection: Any,
) -> None:
    """Restore the metadata and files that `synod md backup` or `synod backup --all` wrote to SOURCE.

    It adds what the store and its artifact root lack. A deleted run comes back with its versions, and so does a deleted
    model that --model names; nothing else that was decided there is undone. An interrupted restore can be repeated.
    Without endpoints or a chosen cluster, it creates the local store.
    """
    from synod.metadata import Metadata
    from synod.metadata.tracking.artifacts.progress import progress_bar

    if only_list:
        selection = ("snapshot", "from_team", "from_prefix", "runs", "experiments", "models", "revive_purged")
        reject_options("cannot be used with --list, which prints all snapshots", *selection)
    if from_team is not None:
        if from_prefix:
            raise click.UsageError("--from-team and --from-prefix each name a store: give one of them")
        from_prefix = team_prefix(from_team)
    with _file_access(artifacts), exit_on_error(as_json=as_json, special=extra_exit_statuses()):
        if only_list and (names := snapshot_names(source)):
            _finish(names, names, [], as_json=as_json)
            return
        with (
            metadata_backup(source, snapshot, from_prefix or prefix) as (repository, name),  # before a store exists
            open_store(**target_connection(connection, dry_run=dry_run)) as store,
            progress_bar("restoring") as progress,
        ):
            check_team(store, prefix)
            report = Metadata(store, prefix=prefix).restore(
                repository,
                snapshot=name,
                progress=progress,
                dry_run=dry_run,
                runs=runs,
                experiments=experiments,
                models=models,
                revive_purged=revive_purged,
            )
    if not as_json:
        print_import_report(report.imported, as_json=False)
        for version in report.imported.revived:
            click.echo(f"{'would be revived' if dry_run else 'revived'}: {printable(version)}")
        if report.imported.revivable:
            click.echo("--model NAME brings back a deleted model, and --revive-purged any other purged version")
    verb = "would copy" if dry_run else "copied"
    files = counted(report.files, "file")
    line = f"snapshot {name}: {verb} {report.copied_files} of {files}, {report.copied_bytes:,} bytes"
    _finish(report, [line], report.problems, as_json=as_json)


@click.command(epilog=EXIT_STATUS_HELP)
@dry_run_option
@store_options
def upgrade(*, dry_run: bool, as_json: bool, **connection: Any) -> None:
    """Migrate a store of an old layout now. Otherwise its first write does, and waits for that.

    This cannot be undone. The store stays in use. Repeat the command to continue after an interruption.
    """

    def progress(step: str, batches: int) -> None:
        if not as_json and (batches == 1 or batches % 100 == 0):
            click.echo(f"converting {step}: batch {batches}", err=True)

    with open_metadata(as_json=as_json, **connection) as metadata:
        report = metadata.upgrade(dry_run=dry_run, progress=progress)
    if report.before == report.layout and not report.steps:
        line = f"the store has layout {report.layout}, the newest"
    elif dry_run:
        line = f"the store has layout {report.before} of {report.layout}; to convert: {', '.join(report.steps)}"
    else:
        line = f"upgraded to layout {report.layout}"
    _finish(report, [line], [], as_json=as_json)


@contextmanager
def _file_access(artifacts: str | None = None) -> Iterator[None]:
    """Use an artifact root, and turn the errors of files into an exit status."""
    from synod.filestore.errors import ContentError
    from synod.metadata.storage.addresses import process_root

    try:
        with process_root(artifacts):
            yield
    except (ContentError, OSError) as error:
        fail(error, FAILED)


def _echo(lines: Iterable[str]) -> None:
    for line in lines:
        click.echo(printable(line))


def _finish(report: object, lines: Sequence[str], problems: Sequence[str], *, as_json: bool) -> None:
    if as_json:
        click.echo(json_text(to_builtins(report)))
    else:
        _echo([*lines, *problems])
    if problems:
        sys.exit(FAULTS)

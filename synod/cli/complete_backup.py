"""The parts of `synod backup`, `synod restore` and `synod md restore` that concern complete backups."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from replica.text.output import json_text, printable
from replica.text.plurals import counted
from synod.cli.connection import open_store
from synod.cli.exit_status import FAILED, exit_on_error, fail
from synod.cli.local_store import require_local_store

if TYPE_CHECKING:
    from replica.backup.summary import BackupSummary
    from synod.complete_backup.creation import CompleteReport
    from synod.metadata.backup.repository import Repository
    from synod.metadata.backup.scrubbing import ScrubReport

scrub_option = click.option(
    "--scrub-mib",
    type=click.IntRange(min=0),
    metavar="N",
    help="Verify a rotating share of the reused copies, up to N MiB; 0 for none.  [default: 1024]",
)


def is_repository(source: str) -> bool:
    """Return True if a backup is a directory or a URL, and not a file."""
    return "://" in source or Path(source).is_dir()


def back_up_all(
    destination: str,
    write_keys: Callable[..., BackupSummary],
    connection: dict[str, Any] | None,
    *,
    keep: int | None,
    artifacts: str | None,
    include: Sequence[str],
    repair: bool,
    as_json: bool,
    allow_missing_external: bool = False,
    scrub_mib: int | None = None,
) -> None:
    """Take a complete backup, and prune. ``connection`` is None if the cluster can accept no pins."""
    import msgspec

    from replica.backup.online import record_backup, record_findings
    from synod.complete_backup.creation import CompleteBackup
    from synod.complete_backup.pruning import prune
    from synod.complete_backup.snapshots import CompleteBackups
    from synod.metadata.backup.scrubbing import SCRUB_BYTES
    from synod.metadata.storage.addresses import process_root
    from synod.metadata.tracking.artifacts.progress import progress_bar

    with _backup_errors(as_json=as_json), process_root(artifacts), ExitStack() as stack:
        backups, store = CompleteBackups(destination), None
        if connection is not None:
            require_local_store(connection["endpoints"])
            store = stack.enter_context(open_store(**connection))
        with progress_bar("backing up") as progress:
            backup = CompleteBackup(
                backups,
                artifacts=artifacts,
                include=include,
                verify=repair,
                allow_missing_external=allow_missing_external,
                progress=progress,
                scrub_bytes=SCRUB_BYTES if scrub_mib is None else scrub_mib << 20,
            )
            report = backup.run(partial(write_keys, record=False), store)
        if store is not None and not (report.problems or report.possibly_behind):
            record_backup(store)
        if store is not None:
            record_findings(
                store,
                backups.location,
                damaged_files=len(report.scrub.damaged),
                rehearsal_failed=bool(report.failed_rehearsal),
                pin_mismatches=len(report.pin_mismatches),
            )
        if not as_json:
            _print_backup(report)
        pruned = prune(backups, report.snapshot, keep) if keep else None
    if as_json:
        click.echo(json_text(msgspec.to_builtins(report) | {"pruned": msgspec.to_builtins(pruned)}))
    elif pruned is not None and pruned.postponed:
        click.echo("pruned nothing: another backup or pruning is running there")
    elif pruned is not None:
        click.echo(f"pruned {counted(len(pruned.snapshots), 'snapshot')}, {pruned.freed_bytes:,} bytes")
        _echo(f"kept {name}: it has the last copy of files that are now unreachable" for name in pruned.last_copies)
    sys.exit(FAILED if report.problems else 0)


def _print_backup(report: CompleteReport) -> None:
    from synod.datasets.content.storage.listing import abbreviate

    lines = [
        (
            f"snapshot {report.snapshot}: {counted(report.keys, 'key')} at revision {report.revision} "
            f"of cluster {report.cluster}"
        )
    ]
    for store in report.stores:
        lines.append(f"{store.prefix} {counted(store.files, 'file')}; its artifact root is {store.root}")
        if store.external:
            lines.append(
                f"{store.prefix} outside the root, and not copied (see --include): {abbreviate(store.external)}"
            )
    lines += describe_scrub(report.scrub)
    lines.append(f"copied {counted(report.copied_files, 'new file')}; the backup grew by {report.copied_bytes:,} bytes")
    _echo([*lines, *(f"not backed up: {problem}" for problem in report.problems)], report.warnings)


def describe_scrub(report: ScrubReport) -> list[str]:
    """Return the lines about the reused copies that a backup has verified, and those that it never does."""
    lines = (
        [f"verified {counted(report.files, 'reused copy', 'reused copies')}, {report.bytes:,} bytes"]
        if report.files
        else []
    )
    if report.too_large:
        lines.append(
            f"{counted(report.too_large, 'copy is', 'copies are')} larger than --scrub-mib, and left to rehearsals"
        )
    return lines


def list_snapshots(source: str) -> None:
    """Print the snapshots of a complete backup."""
    from synod.complete_backup.snapshots import CompleteBackups
    from synod.datasets.content.errors import ContentError

    with _backup_errors():
        backups = CompleteBackups(source)
        for name in backups.names() or [backups.choose(None)]:
            try:
                snapshot = backups.read(name)
            except ContentError as error:
                _echo([f"{name}  {error}"])
                continue
            header, lacking = snapshot.header, len(snapshot.problems)
            contents = f"revision {header.revision} of {header.cluster}, {counted(snapshot.footer.keys, 'key')}"
            _echo([f"{name}  {contents}, {counted(lacking, 'problem')}" if lacking else f"{name}  {contents}"])


@contextmanager
def keys_of(source: str, snapshot: str | None, scratch: Path | None) -> Iterator[Path]:
    """Yield the keys of a complete backup as a temporary file in ``scratch``, and afterwards point to its files."""
    import tempfile

    from synod.complete_backup.snapshots import CompleteBackups

    with ExitStack() as stack:
        with _backup_errors():
            backups = CompleteBackups(source)
            complete = backups.read(name := backups.choose(snapshot))
            directory = stack.enter_context(tempfile.TemporaryDirectory(prefix=".synod-input-", dir=scratch))
            backups.write_keys(complete, file := Path(directory, name))
        click.echo(printable(f"snapshot {name}: it lacks what was written after {complete.header.created}"), err=True)
        yield file
    if any(store.catalog for store in complete.stores):
        command = shlex.join(["synod", "restore", source, "--snapshot", name, "--files"])
        click.echo(printable(f"Before you start the store, put its files back, once: {command}"), err=True)


def extract_keys(source: str, snapshot: str | None, file: str) -> None:
    """Write the keys of a complete backup to a backup file, or with - to standard output."""
    from synod.complete_backup.snapshots import CompleteBackups

    if file == "-" and sys.stdout.isatty():
        raise click.UsageError("a backup is binary: redirect the standard output")
    with _backup_errors():
        backups = CompleteBackups(source)
        complete = backups.read(name := backups.choose(snapshot))
        backups.write_keys(complete, sys.stdout.buffer if file == "-" else Path(file))
    click.echo(printable(f"{file}: {counted(complete.footer.keys, 'key')} of snapshot {name}"), err=True)


def put_files_back(source: str, snapshot: str | None, artifacts: str | None, *, replace: bool) -> None:
    """Restore the files of a complete backup."""
    from synod.complete_backup.files import restore_files
    from synod.complete_backup.snapshots import CompleteBackups
    from synod.metadata.maintenance import to_root
    from synod.metadata.tracking.artifacts.progress import progress_bar

    with _backup_errors(), progress_bar("restoring") as progress:
        backups, root = CompleteBackups(source), to_root(artifacts) if artifacts else None
        complete = backups.read(name := backups.choose(snapshot))
        report = restore_files(backups, complete, root=root, replace=replace, progress=progress)
    lines = [
        (
            f"snapshot {name}: copied {report.copied_files} of {counted(report.files, 'file')}, "
            f"{report.copied_bytes:,} bytes"
        )
    ]
    lines += [f"in {root}" for root in report.roots]
    if report.relocations or report.records:
        lines.append("when the store runs, record the new root:")
        lines += [
            shlex.join(["synod", "md", "relocate", old, new, "--prefix", prefix])
            for prefix, old, new in report.relocations
        ]
        for prefix, record in report.records.items():
            consoles = (f"--console={url}" for url in record.consoles)
            lines.append(shlex.join(["synod", "md", "root", record.root, *consoles, "--prefix", prefix]))
    _echo([*lines, *report.problems], complete.warnings + report.warnings)
    sys.exit(FAILED if report.problems else 0)


def rehearse(source: str | Path, snapshot: str | None) -> None:
    """Rehearse the restore of a backup file, a complete backup, or the backup of one metadata store."""
    from synod.complete_backup import rehearsal
    from synod.metadata.tracking.artifacts.progress import progress_bar

    with _backup_errors(), progress_bar("verifying") as progress:
        if isinstance(source, Path):
            report = rehearsal.rehearse_file(source)
        else:
            report = rehearsal.rehearse_repository(source, snapshot, progress)
    lines = [f"restored {report.contents} into a temporary store", *filter(None, [report.rights])]
    lines += [f"{prefix} checked {counted(count, 'object')}" for prefix, count in report.objects.items()]
    verdict = counted(len(report.problems), "problem") if report.problems else "the backup can be restored"
    _echo(
        [
            *lines,
            *report.problems,
            *filter(None, [report.remedy]),
            f"verified {counted(report.files, 'file')}: {verdict}",
        ],
        report.warnings,
    )
    sys.exit(FAILED if report.problems else 0)


def snapshot_names(source: str) -> list[str]:
    """Return the snapshots of `synod md backup` at a location, and then the complete ones."""
    from synod.complete_backup.snapshots import CompleteBackups
    from synod.metadata.backup.repository import Repository

    return Repository(source).snapshots() + CompleteBackups(source).names()


@contextmanager
def metadata_backup(source: str, snapshot: str | None, prefix: str) -> Iterator[tuple[Repository, str]]:
    """Yield a repository and a snapshot in it: of `synod md backup`, or of one store of a complete backup."""
    from synod.complete_backup.extraction import extract_store
    from synod.complete_backup.snapshots import CompleteBackups, choose_complete
    from synod.metadata.backup.repository import Repository

    if (name := choose_complete(source, snapshot)) is None:
        repository = Repository(source)
        yield repository, repository.choose(snapshot)
        return
    with ExitStack() as stack:
        with _backup_errors():
            repository = stack.enter_context(extract_store(CompleteBackups(source), name, prefix))
        yield repository, name


@contextmanager
def _backup_errors(*, as_json: bool = False) -> Iterator[None]:
    from replica.storage.snapshots.backup import BackupError
    from synod.datasets.content.errors import ContentError

    try:
        with exit_on_error(as_json=as_json):
            yield
    except (BackupError, ContentError, OSError) as error:
        fail(error, FAILED)


def _echo(lines: Iterable[str], warnings: Iterable[str] = ()) -> None:
    for line in lines:
        click.echo(printable(line))
    for warning in warnings:
        click.echo(printable(f"Warning: {warning}"), err=True)

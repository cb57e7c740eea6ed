"""The parts of `synod backup`, `synod restore` and `synod md restore` that concern complete backups."""

from __future__ import annotations

import errno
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
    from replica.client import Store
    from synod.complete_backup.creation import CompleteBackup, CompleteReport
    from synod.complete_backup.pruning import PruneReport
    from synod.complete_backup.snapshots import CompleteBackups
    from synod.filestore.digests import Progress
    from synod.metadata.transfer.backup.repository import Repository
    from synod.metadata.transfer.backup.scrubbing import ScrubReport

scrub_option = click.option(
    "--scrub-mib",
    type=click.IntRange(min=0),
    metavar="N",
    help="Verify a rotating share of the reused copies, up to N MiB; 0 for none.  [default: 1024]",
)


def is_repository(source: str) -> bool:
    """Return True if a backup is a directory or a URL, and not a file."""
    return "://" in source or Path(source).is_dir()


@contextmanager
def advise_on_outage() -> Iterator[None]:
    """Name the alternatives if a backup finds its cluster down."""
    from replica.client import Unavailable

    try:
        yield
    except Unavailable as error:
        error.advice = (
            "no backup was made. To save what the surviving replicas have, which may lack acknowledged writes, "
            "pass --no-quorum; for the local store, pass --endpoints local:"
        )
        raise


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
    from synod.metadata.storage.addresses import process_root
    from synod.metadata.transfer.backup.scrubbing import SCRUB_BYTES

    with _backup_errors(as_json=as_json), process_root(artifacts), ExitStack() as stack:
        backups, store = CompleteBackups(destination), None
        if connection is not None:
            require_local_store(connection["endpoints"])
            store = stack.enter_context(open_store(**connection))

        def new_backup(progress: Progress) -> CompleteBackup:
            return CompleteBackup(
                CompleteBackups(destination),  # with no memory of what a failed backup has written
                artifacts=artifacts,
                include=include,
                verify=repair,
                allow_missing_external=allow_missing_external,
                progress=progress,
                scrub_bytes=SCRUB_BYTES if scrub_mib is None else scrub_mib << 20,
            )

        with advise_on_outage():
            report = _run_backup(new_backup, partial(write_keys, record=False), store, backups, keep)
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
    elif pruned is not None:
        _print_pruning(pruned)
    sys.exit(FAILED if report.problems else 0)


def _run_backup(
    new_backup: Callable[[Progress], CompleteBackup],
    write_keys: Callable[..., BackupSummary],
    store: Store | None,
    backups: CompleteBackups,
    keep: int | None,
) -> CompleteReport:
    """Run a backup. If its volume is full and pruning to ``keep`` frees space, run a second one."""
    from synod.complete_backup.pruning import make_space
    from synod.metadata.tracking.artifacts.progress import progress_bar
    from synod.metadata.transfer.backup.repository import BackupError

    may_retry = True
    while True:
        with progress_bar("backing up") as progress:
            backup = new_backup(progress)
            try:
                return backup.run(write_keys, store)
            except OSError as error:
                if not is_out_of_space(error):
                    raise
                failure = BackupError(
                    f"no backup was made: {error}. If the backup's volume is full, "
                    "`synod backup LOCATION --prune --keep N` frees space without a new backup"
                )
            if not (keep and may_retry and backup.summary):
                raise failure
            pruned, may_retry = make_space(backups, backup.summary, keep), False
            if pruned.snapshots or pruned.freed_bytes > backup.written_bytes:
                snapshots = counted(len(pruned.snapshots), "snapshot")
                click.echo(f"The volume is full: pruned {snapshots}, {pruned.freed_bytes:,} bytes", err=True)
            else:
                raise failure


def is_out_of_space(error: BaseException | None) -> bool:
    """Return True if an error, or one that it has replaced, is that of a full volume or quota."""
    while error is not None and getattr(error, "errno", None) not in {errno.ENOSPC, errno.EDQUOT}:
        error = error.__cause__ or error.__context__
    return error is not None


def prune_all(destination: str, keep: int, *, as_json: bool) -> None:
    """Prune the complete backups at a location, without a new one."""
    import msgspec

    from synod.complete_backup.pruning import prune
    from synod.complete_backup.snapshots import CompleteBackups

    with _backup_errors(as_json=as_json):
        backups = CompleteBackups(destination)
        if not backups.names():
            backups.choose(None)  # raises, and names the location
        pruned = prune(backups, None, keep)
    if as_json:
        click.echo(json_text({"pruned": msgspec.to_builtins(pruned)}))
    else:
        _print_pruning(pruned)
    sys.exit(FAILED if pruned.postponed else 0)


def _print_pruning(pruned: PruneReport) -> None:
    if pruned.postponed:
        click.echo("pruned nothing: another backup or pruning is running there")
        return
    click.echo(f"pruned {counted(len(pruned.snapshots), 'snapshot')}, {pruned.freed_bytes:,} bytes")
    _echo(f"kept {name}: it has the last copy of files that are now unreachable" for name in pruned.last_copies)


def _print_backup(report: CompleteReport) -> None:
    from synod.filestore.listing import abbreviate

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
    """Print the snapshots of a complete backup. Exits with a failure if one cannot be read."""
    from synod.complete_backup.snapshots import CompleteBackups
    from synod.filestore.errors import ContentError

    with _backup_errors():
        backups, unreadable = CompleteBackups(source), 0
        for name in backups.names() or [backups.choose(None)]:
            try:
                snapshot = backups.read(name)
            except ContentError as error:
                _echo([f"{name}  {error}"])
                unreadable += 1
                continue
            header, lacking = snapshot.header, len(snapshot.problems)
            contents = f"revision {header.revision} of {header.cluster}, {counted(snapshot.footer.keys, 'key')}"
            _echo([f"{name}  {contents}, {counted(lacking, 'problem')}" if lacking else f"{name}  {contents}"])
    if unreadable:
        fail(f"{counted(unreadable, 'snapshot')} cannot be read", FAILED)


@contextmanager
def _extract(source: str, snapshot: str | None, scratch: Path | None) -> Iterator[tuple[Path, bool]]:
    """Yield a temporary backup file that is named after the snapshot, and whether that has artifact files too."""
    from replica.files.scratch_files import scratch_directory
    from synod.complete_backup.snapshots import CompleteBackups

    with ExitStack() as stack:
        with _backup_errors():
            backups = CompleteBackups(source)
            complete = backups.read(name := backups.choose(snapshot))
            directory = stack.enter_context(scratch_directory(prefix=".synod-input-", directory=scratch))
            backups.write_keys(complete, file := Path(directory, name))
        click.echo(printable(f"snapshot {name}: it lacks what was written after {complete.header.created}"), err=True)
        yield file, any(store.catalog for store in complete.stores)


@contextmanager
def extracted_keys(source: str, snapshot: str | None) -> Iterator[Path]:
    """Yield the keys of a complete backup as a temporary file."""
    with _extract(source, snapshot, None) as (file, _):
        yield file


@contextmanager
def keys_of(source: str, snapshot: str | None, scratch: Path | None) -> Iterator[Path]:
    """Like `extracted_keys`, in ``scratch``, and afterwards point to the backup's files."""
    with _extract(source, snapshot, scratch) as (file, has_files):
        yield file
    if has_files:
        command = shlex.join(["synod", "restore", source, "--snapshot", file.name, "--files"])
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
    from synod.metadata.maintenance.file_methods import to_root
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
    from synod.metadata.transfer.backup.repository import Repository

    return Repository(source).snapshots() + CompleteBackups(source).names()


@contextmanager
def metadata_backup(source: str, snapshot: str | None, prefix: str) -> Iterator[tuple[Repository, str]]:
    """Yield a repository and a snapshot in it: of `synod md backup`, or of one store of a complete backup."""
    from synod.complete_backup.extraction import extract_store
    from synod.complete_backup.snapshots import CompleteBackups, choose_complete
    from synod.metadata.transfer.backup.repository import Repository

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
    from synod.filestore.errors import ContentError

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

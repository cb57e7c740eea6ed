"""The ``synod restore-prefix`` command: brings the keys under one prefix back into a running store."""

from __future__ import annotations

import sys
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack, aclosing
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from replica.text.output import json_text, printable
from replica.text.plurals import counted
from synod.cli.arguments import reject_options
from synod.cli.connection import connection_options, open_store
from synod.cli.exit_status import EXIT_STATUS_HELP, NOT_FOUND, exit_on_error

if TYPE_CHECKING:
    from replica.backup.prefix_restore import Outcome, PrefixRestore
    from replica.client import AsyncStore, KeyValue

Pages = Callable[[], AsyncGenerator[Sequence["KeyValue"], None]]


@click.command("restore-prefix", epilog=EXIT_STATUS_HELP)
@click.argument("prefix")
@click.option("--from", "backup", metavar="BACKUP", help="A backup file, - for a pipe, or a complete backup.")
@click.option("--snapshot", metavar="NAME", help="The snapshot of a complete backup.  [default: the newest]")
@click.option("--revision", type=click.IntRange(min=1), metavar="N", help="Instead of --from: the store's revision N.")
@click.option("--to", "target", metavar="PREFIX", help="Put the keys under this prefix instead.")
@click.option("--overwrite", is_flag=True, help="Also restore the keys that have another value now.")
@click.option("--dry-run", is_flag=True, help="Change nothing, and print what would happen.")
@connection_options
def restore_prefix(
    *,
    prefix: str,
    backup: str | None,
    snapshot: str | None,
    revision: int | None,
    target: str | None,
    overwrite: bool,
    dry_run: bool,
    as_json: bool,
    **connection: Any,
) -> None:
    """Bring the keys that began with PREFIX back into the running store.

    They come from a backup or from an earlier revision, and get new revisions, so watchers see them. Keys that were
    created since are kept. Keys that had a lease, or have one now, are skipped. The restore is not atomic: if it is
    interrupted, run the same command again. For a metadata store, use `synod md restore`.
    """
    from replica.backup.prefix_restore import PrefixRestore
    from replica.client import Unsupported
    from replica.storage.snapshots.backup import BackupError
    from synod.cli import complete_backup
    from synod.cli.backup import backup_input
    from synod.cli.encoding import escape_bytes, from_argument

    if not prefix or target == "":  # an unset shell variable would select every key
        raise click.UsageError("a prefix is empty, so nothing was restored; for a whole store, use `synod restore`")
    if (backup is None) == (revision is None):
        raise click.UsageError("give either --from BACKUP or --revision N; nothing was restored")
    is_complete = backup is not None and complete_backup.is_repository(backup)
    if not is_complete:
        reject_options("needs --from with the directory or URL of `synod backup --all`", "snapshot")
    source, destination = from_argument(prefix), from_argument(target or prefix)

    async def restore(store: AsyncStore, file: Path | None) -> tuple[Mapping[Outcome, int], int]:
        job, hashed = PrefixRestore(store, source, destination, overwrite=overwrite, dry_run=dry_run), 0
        if file is None:
            pages: Pages = partial(_read_revision, store, source, revision or 0)
            stores = await _check_revision(store, job, pages, source, revision or 0)
        else:
            pages = partial(_read_backup, file, source)
            stores, hashed = _check_backup(job, file, source)
        await _refuse_metadata(store, stores, source, destination)
        await _run(job, pages, dry_run=dry_run)
        return job.counts, hashed

    with ExitStack() as stack, exit_on_error(as_json=as_json):
        file = None
        if backup is not None:
            opened = complete_backup.extracted_keys(backup, snapshot) if is_complete else backup_input(backup)
            file = stack.enter_context(opened)
        try:
            counts, hashed = stack.enter_context(open_store(**connection)).call(partial(restore, file=file))
        except BackupError as error:
            raise click.ClickException(str(error)) from None
        except Unsupported as error:
            error.advice = "this protocol cannot restore a part of the store; `synod restore` restores a whole backup"
            raise
    _report(counts, as_json=as_json, dry_run=dry_run)
    if hashed:
        raise click.ClickException(
            f"the backup has only the digest of {counted(hashed, 'long key')}, which may have had this prefix. "
            "Only `synod restore` brings such keys back"
        )
    if not counts:
        click.echo(f"no key began with {escape_bytes(source)} then, so nothing was restored", err=True)
        sys.exit(NOT_FOUND)


async def _read_revision(store: AsyncStore, prefix: bytes, revision: int) -> AsyncGenerator[Sequence[KeyValue], None]:
    items = store.range(prefix, revision=revision)
    while page := await items.page():
        yield page


async def _read_backup(file: Path, prefix: bytes) -> AsyncGenerator[Sequence[KeyValue], None]:
    from replica.storage.snapshots.backup import BackupReader

    with BackupReader(file) as reader:
        for page in reader.pages():
            yield [item for item in page if item.key.startswith(prefix) and not reader.header.is_hashed(item.key)]
            if page and page[-1].key[: len(prefix)] > prefix:
                return


def _check_backup(job: PrefixRestore, file: Path, prefix: bytes) -> tuple[list[str], int]:
    """Verify the whole file and the new keys before any is written.

    Return the prefixes of its metadata stores, and the number of keys of which it has only the digest.
    """
    from replica.backup.summary import describe_lag
    from replica.storage.snapshots.backup import BackupReader
    from synod.metadata.storage.discovery import PrefixDetector

    detector, hashed = PrefixDetector(), 0
    with BackupReader(file) as reader:
        if reader.header.behind:
            click.echo(printable(f"Warning: {describe_lag(reader.header)}"), err=True)
        for item in reader.items():
            detector.add(item.key, item.value)
            if reader.header.is_hashed(item.key):
                hashed += 1
            elif item.key.startswith(prefix):
                job.target_of(item.key)
    return detector.prefixes, hashed


async def _check_revision(
    store: AsyncStore, job: PrefixRestore, pages: Pages, prefix: bytes, revision: int
) -> list[str]:
    """Verify the new keys, and return the metadata stores that overlapped the prefix at a revision."""
    from synod.metadata.storage.discovery import PrefixDetector, find_enclosing

    detector = PrefixDetector()
    async for page in pages():
        for item in page:
            detector.add(item.key, item.value)
            job.target_of(item.key)
    return detector.prefixes + await find_enclosing(store, prefix, revision)


async def _refuse_metadata(store: AsyncStore, earlier: Iterable[str], source: bytes, target: bytes) -> None:
    """Raise `InvalidArgument` if keys of a metadata store would be read or written: they only make sense together."""
    from replica.access.teams import protected_keys
    from replica.client import InvalidArgument
    from synod.metadata.storage.discovery import find_enclosing, find_prefixes

    current = await find_prefixes(store, within=target) + await find_enclosing(store, target)
    for prefix, stores in ((source, earlier), (target, current)):
        for name in (*stores, protected_keys("")):
            if prefix.startswith(name.encode()) or name.encode().startswith(prefix):
                error = InvalidArgument(f"the prefix overlaps the keys of the metadata store {name!r}")
                error.advice = "restore that with `synod md restore`, and other keys by a prefix that leaves it out"
                raise error


async def _run(job: PrefixRestore, pages: Pages, *, dry_run: bool) -> None:
    from replica.backup.prefix_restore import Outcome
    from replica.client import SynodError

    try:
        async with aclosing(pages()) as earlier:
            await job.run(earlier)
    except SynodError:
        if not dry_run and (written := job.counts[Outcome.CREATED] + job.counts[Outcome.OVERWRITTEN]):
            click.echo(f"{counted(written, 'key')} restored so far; the same command continues the restore", err=True)
        raise


def _report(counts: Mapping[Outcome, int], *, as_json: bool, dry_run: bool) -> None:
    from replica.backup.prefix_restore import Outcome

    if as_json:
        click.echo(json_text({"dry_run": dry_run} | {each.value: counts.get(each, 0) for each in Outcome}))
        return
    for outcome, text in (
        (Outcome.CREATED, "would create {}" if dry_run else "created {}"),
        (Outcome.OVERWRITTEN, "would overwrite {}" if dry_run else "overwrote {}"),
        (Outcome.UNCHANGED, "{} already had the earlier value"),
        (Outcome.DIFFERENT, "kept {} with another value; pass --overwrite to replace such values"),
        (Outcome.LEASED, "skipped {} with a lease"),
    ):
        if count := counts.get(outcome):
            click.echo(text.format(counted(count, "key")))

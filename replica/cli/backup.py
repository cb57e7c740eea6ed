"""`synod backup`, which writes the store to a file, and `synod inspect`, which examines a data directory."""

from __future__ import annotations

import datetime as dt
import itertools
import sys
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from replica import __version__
from replica.cli.connection import connection_options, open_store
from replica.cli.exit_status import EXIT_STATUS_HELP, USAGE, exit_on_error, fail
from replica.output import json_text, printable

if TYPE_CHECKING:
    from replica.client import KeyValue, RangeIterator


@click.command(epilog=EXIT_STATUS_HELP)
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@click.option(
    "--revision", type=click.IntRange(min=0), default=0, metavar="N", help="Back up revision N; 0 means the latest."
)
@click.option("--verify", is_flag=True, help="Verify and summarize FILE instead of writing it.")
@connection_options
def backup(file: Path, revision: int, verify: bool, as_json: bool, **connection: Any) -> None:
    """Write all keys at one revision to FILE, while the cluster keeps serving.

    The file is checksummed and independent of the protocol; `synod restore` creates a cluster from it. If that revision
    is compacted meanwhile, the backup fails: run it again. FILE must not exist.
    """
    from replica.storage.snapshots.backup import BackupError, BackupHeader, BackupReader, write_pages

    try:
        if verify:
            with BackupReader(file) as reader:
                _print_summary(file, reader.header, reader.verify(), as_json=as_json)
            return
        with exit_on_error(as_json=as_json), open_store(**connection) as store:
            items = store.range(prefix=b"", revision=revision)
            head = items.page()
            replica = next((each for each in store.status() if each.reachable), None)
            header = BackupHeader(
                version=1,
                cluster=replica.cluster if replica else "",
                revision=items.revision or 0,
                protocol=replica.protocol if replica else "",
                release=__version__,
                created=dt.datetime.now(dt.UTC).isoformat(timespec="seconds"),
                leases=tuple((lease.lease, lease.ttl_ms) for lease in store.leases()),
            )
            footer = write_pages(file, header, itertools.chain([head], _pages(items)))
    except BackupError as error:
        raise click.ClickException(str(error)) from None
    _print_summary(file, header, footer, as_json=as_json)


def _pages(items: RangeIterator) -> Iterator[Sequence[KeyValue]]:
    """Yield the remaining pages, prefetching each while the previous one is written."""
    with ThreadPoolExecutor(1) as ahead:
        coming = ahead.submit(items.page)
        while page := coming.result():
            coming = ahead.submit(items.page)
            yield page


def _print_summary(file: Path, header: Any, footer: Any, *, as_json: bool) -> None:
    facts = {
        "file": str(file),
        "cluster": header.cluster,
        "protocol": header.protocol,
        "revision": header.revision,
        "keys": footer.keys,
        "leases": len(header.leases),
        "created": header.created,
        "digest": footer.digest,
        "bytes": file.stat().st_size,
    }
    if as_json:
        click.echo(json_text(facts))
        return
    summary = f"{file}: {footer.keys} keys at revision {header.revision} of cluster {header.cluster}"
    click.echo(printable(summary))
    click.echo(f"digest {footer.digest}")


@click.command()
@click.argument("folder", metavar="DIRECTORY", type=click.Path(path_type=Path, file_okay=False))
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def inspect(folder: Path, as_json: bool) -> None:
    """Summarize and verify the data DIRECTORY of a stopped replica.

    Nothing is changed.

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
        f"log: started {log.incarnation} times, {'admitted' if log.admitted else 'not admitted: it does not vote'}, "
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
        f"sessions, {state.leases} leases"
    )
    for each in found.snapshots:
        mark = "current" if each.current else "superseded"
        lines.append(
            f"snapshot {each.name}: {mark}, epoch {each.epoch}, covers {each.frontier}, {each.items} items, "
            f"{each.bytes} bytes"
        )
    return lines


def _tables(tables: dict[str, int]) -> str:
    return ", ".join(f"{name} ({count})" for name, count in sorted(tables.items())) or "no tables"

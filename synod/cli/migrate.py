"""`synod migrate`: copy keys and leases from etcd into this store, and back."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Coroutine
from contextlib import AsyncExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from replica.text.addresses import split_address
from replica.text.output import json_text, printable
from replica.text.plurals import counted
from synod.cli.arguments import reject_options
from synod.cli.connection import client_options, connection_options
from synod.cli.exit_status import EXIT_STATUS_HELP, FAILED, exit_on_error
from synod.cli.summaries import SummaryGroup

if TYPE_CHECKING:
    from replica.gateways.etcd.migration import Etcd, Report, Snapshot, Synod

T = TypeVar("T")

BUMP_MAX: Final = 1 << 60


@click.group(cls=SummaryGroup)
def migrate() -> None:
    """Copy keys and leases from another store, or back to it."""


@migrate.command(epilog=EXIT_STATUS_HELP)
@click.argument("source")
@click.option("--back", is_flag=True, help="Copy from this store to the running etcd at SOURCE. Revisions change.")
@click.option("--dry-run", is_flag=True, help="Read and check everything, but write nothing.")
@click.option(
    "--bump-revision",
    "gap",
    type=click.IntRange(0, BUMP_MAX),
    metavar="N",
    help="Revisions to skip after the source's, so that every old watch is told to list again. With 0, watches that "
    "were up to date continue; use it only if the source gets no further writes.  [default: 1000000000]",
)
@click.option("--skip-users", is_flag=True, help="Do not copy users and roles.")
@click.option("--allow-anonymous", is_flag=True, help="Copy a protected source into a target without authentication.")
@click.option("--skip-hash-check", is_flag=True, help="Accept a file without a SHA-256, such as a copied database.")
@click.option("--user", default="", envvar="ETCDCTL_USER", metavar="NAME:PASSWORD", help="Credentials for etcd.")
@click.option("--cacert", default="", metavar="FILE", help="CA certificate of etcd; turns TLS on.")
@click.option("--cert", default="", metavar="FILE", help="Client certificate for etcd.")
@click.option("--key", default="", metavar="FILE", help="Private key of that certificate.")
@connection_options
def etcd(source: str, *, as_json: bool, **options: Any) -> None:
    """Copy all keys, leases, users and roles of an etcd into this store, which must be empty.

    SOURCE is a snapshot (`etcdctl snapshot save`) or the endpoints of a running etcd, HOST:PORT,... Keys keep their
    revisions, versions and leases. Everything is checked before the first write and compared after the last. The store
    refuses clients meanwhile. Run the command again to resume after an interruption. Needs an admin token where tokens
    are on, and free space for a copy of the data in TMPDIR.

    If the source requires authentication, enable it in the target first. Passwords are not copied.
    """
    if options["back"] and options["gap"] is not None:
        raise click.UsageError("--bump-revision cannot be used with --back: a running etcd assigns its own revisions")
    if (options["cert"] or options["key"]) and not options["cacert"]:
        raise click.UsageError("--cert and --key need --cacert")
    if options["back"] or not Path(source).is_file():
        reject_options("is for a snapshot, and SOURCE is not a file", "skip_hash_check")
    else:
        reject_options("is for a running etcd, and SOURCE is a file", "user", "cacert", "cert", "key")
    report = _run(_migrate(source, **options), as_json=as_json)
    warnings = [*report.warnings, *_account_warnings(report)]
    if as_json:
        counts = {"keys": report.keys, "leases": report.leases, "counted": report.counted}
        notes = {
            "users": report.accounts.users,
            "roles": report.accounts.roles,
            "passwords_to_set": report.passwords_to_set,
            "warnings": warnings,
        }
        click.echo(json_text(counts | {name: list(note) for name, note in notes.items() if note}))
    else:
        click.echo(_summary(report, dry_run=options["dry_run"]))
    for warning in warnings:
        click.echo(f"Warning: {printable(warning)}", err=True)
    if report.missed_writes and not options["dry_run"]:
        raise click.ClickException("the copy lacks the source's latest writes")


@migrate.command(epilog=EXIT_STATUS_HELP)
@connection_options
def abandon(*, as_json: bool, **connection: Any) -> None:
    """Remove an unfinished import, which leaves the store empty and open to clients.

    A finished import is not touched.
    """
    keys = _run(_abandon(connection), as_json=as_json)
    if as_json:
        click.echo(json_text({"abandoned": keys is not None, "keys": keys or 0}))
    elif keys is None:
        click.echo("there is no unfinished import; nothing was changed")
    else:
        click.echo(f"import abandoned: {counted(keys, 'key')} removed, and the store is empty")


def _run(work: Coroutine[Any, Any, T], *, as_json: bool) -> T:
    from replica.gateways.etcd.migration import MigrationError

    try:
        with exit_on_error(as_json=as_json):
            return asyncio.run(work)
    except MigrationError as error:
        text = "\n".join(map(printable, str(error).split("\n")))
        click.echo(json_text({"error": "MigrationError", "message": text}) if as_json else f"Error: {text}", err=True)
    except KeyboardInterrupt:
        click.echo("\nInterrupted. Run the same command again to resume.", err=True)
    sys.exit(FAILED)


async def _migrate(source: str, *, back: bool, gap: int | None, skip_hash_check: bool, **options: Any) -> Report:
    from replica.gateways.etcd import migration
    from replica.kv.history_origin import REVISION_GAP

    credentials = {name: options.pop(name) for name in ("user", "cacert", "cert", "key")}
    choices = {name: options.pop(name) for name in ("dry_run", "skip_users", "allow_anonymous")}
    async with AsyncExitStack() as stack:
        source_store: Etcd | Snapshot
        if not back and await asyncio.to_thread(Path(source).is_file):
            source_store = migration.Snapshot(Path(source), skip_hash_check=skip_hash_check)
        else:
            source_store = _etcd(source, back=back, **credentials)
        stack.push_async_callback(source_store.close)
        here = _synod(options)
        stack.push_async_callback(here.close)
        bar: Any = None

        def progress(done: int, total: int) -> None:
            nonlocal bar
            if bar is None:
                bar = stack.enter_context(click.progressbar(length=total, label="keys", file=sys.stderr))
            bar.update(done - bar.pos)

        shown = progress if sys.stderr.isatty() else lambda _done, _total: None
        if back and isinstance(source_store, migration.Etcd):
            return await migration.migrate(here, source_store, shown, **choices)
        return await migration.migrate(source_store, here, shown, gap=REVISION_GAP if gap is None else gap, **choices)


async def _abandon(connection: dict[str, Any]) -> int | None:
    from replica.gateways.etcd import migration

    here = _synod(connection)
    try:
        return await migration.abandon(here)
    finally:
        await here.close()


def _synod(connection: dict[str, Any]) -> Synod:
    from replica.client import connect_async
    from replica.gateways.etcd.migration import Synod

    return Synod(connect_async(connection["endpoints"], **client_options(**connection)))


def _etcd(source: str, *, back: bool, user: str, cacert: str, cert: str, key: str) -> Etcd:
    from replica.gateways.etcd.migration import Etcd, MigrationError
    from replica.rpc import TlsFiles

    addresses = [
        each.strip().removeprefix("http://").removeprefix("https://").rstrip("/") for each in source.split(",")
    ]
    try:
        for address in addresses:
            split_address(address, port_min=1)
    except ValueError:
        expected = "--back needs the endpoints of a running etcd" if back else "neither a file nor endpoints"
        raise MigrationError(f"{source}: {expected} (HOST:PORT,...); nothing was changed") from None
    if "https://" in source and not cacert:
        raise MigrationError(f"{source}: https needs --cacert with the CA certificate of etcd; nothing was changed")
    try:
        return Etcd(addresses, tls=TlsFiles(certificate=cert, key=key, authority=cacert) if cacert else None, user=user)
    except (OSError, ValueError) as error:
        raise MigrationError(f"{source}: {error}; nothing was changed") from None


def _summary(report: Report, *, dry_run: bool) -> str:
    what = f"{counted(report.keys, 'key')} and {counted(report.leases, 'lease')} of revision {report.source_revision}"
    if report.accounts_copied:
        what = f"{counted(len(report.accounts.users), 'user')}, {counted(len(report.accounts.roles), 'role')}, {what}"
    if dry_run:
        return f"{what} can be copied; nothing was changed"
    resumed = f" ({counted(report.resumed, 'key')} by an earlier attempt)" if report.resumed else ""
    now = f"; the target is at etcd revision {report.revision}" if report.revision else ""
    return f"{what} copied{resumed} and verified{now}"


def _account_warnings(report: Report) -> list[str]:
    users, roles, problem = report.accounts[:3]
    if report.accounts_copied:
        names = ", ".join(report.passwords_to_set)
        return [f"passwords are not copied; set them again with `synod user passwd NAME` for: {names}"] if names else []
    if problem:  # only with --back, which copies none
        return [f"users and roles are not copied, and cannot be listed: {problem}"]
    named = [f"{kind} {', '.join(names)}" for kind, names in (("users", users), ("roles", roles)) if names]
    return [f"not copied: {'; '.join(named)}"] if named else []

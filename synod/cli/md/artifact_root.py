"""`synod md root`: shows and records where the files of a store go."""

from __future__ import annotations

import os
import shlex
from typing import TYPE_CHECKING, Any

import click

from replica.access.teams import team_of_prefix, team_prefix
from replica.text.output import json_text, printable
from synod.cli.exit_status import EXIT_STATUS_HELP, FAILED, fail
from synod.cli.md.common import open_metadata, store_options

if TYPE_CHECKING:
    from replica.client import AsyncStore
    from replica.kv.artifact_roots import RootRecord
    from synod.metadata.storage.artifact_root import RootLocator


@click.command(epilog=EXIT_STATUS_HELP)
@click.argument("location", required=False, metavar="[DIRECTORY|URL]")
@click.option("--console", "consoles", multiple=True, metavar="URL", help="A console that serves the root; repeatable.")
@click.option("--clear", is_flag=True, help="Record that the store has no root. No file is touched.")
@store_options
def root(*, location: str | None, consoles: tuple[str, ...], clear: bool, as_json: bool, **connection: Any) -> None:
    """Print a cluster's artifact root and consoles, or record them.

    Clients then need no artifact setting, and send their credentials to these consoles. With only --console, the root
    is the one that they serve. Recording needs an administrator, replaces the whole record, and moves no file.
    Each team has a record of its own; a warning names those that were left behind.
    """
    from replica.kv.artifact_roots import RootRecord
    from synod.datasets.content import ContentError
    from synod.metadata.storage.database import Database

    if clear and (location or consoles):
        raise click.UsageError("--clear takes neither a location nor --console")
    if location == "":
        raise click.UsageError("the location is empty; to remove the record, pass --clear")

    async def run(store: AsyncStore) -> RootRecord:
        db = Database(store, prefix=connection["prefix"])
        await db.revision()
        previous = await db.artifact_root.recorded()
        if clear or location or consoles:
            await db.artifact_root.record(
                RootRecord() if clear else await new_record(db.artifact_root, location, consoles)
            )
        prefix = db.keys.prefix.decode()
        if not team_of_prefix(prefix):
            await warn_of_stale_records(store, prefix, previous)
        elif location or consoles:  # one team may move by itself, but a console serves only one root
            await warn_of_stale_records(store, prefix)
        return await db.artifact_root.recorded() or RootRecord()

    try:
        with open_metadata(as_json=as_json, **connection) as metadata:
            record = metadata.store.call(run)
    except (ContentError, OSError) as error:
        fail(ContentError(f"{error}. Nothing was changed"), FAILED)
    if as_json:
        click.echo(json_text({"root": record.root or None, "consoles": record.consoles}))
        return
    click.echo(printable(f"root     {record.root or 'none: each client has its own'}"))
    for url in record.consoles:
        click.echo(f"console  {url}")


async def warn_of_stale_records(store: AsyncStore, prefix: str, previous: RootRecord | None = None) -> None:
    """Name the stores that still have a store's ``previous`` record, or that expect another root at its consoles."""
    from replica.client.teams import teams_of
    from synod.metadata.storage.artifact_root import RootLocator

    current = await RootLocator(store, prefix).recorded()
    if current is None:
        return
    consoles = [f"--console={url}" for url in current.consoles]
    for other in ["md/", *map(team_prefix, await teams_of(store))]:
        record = await RootLocator(store, other).recorded()
        if record is None or record == current:
            continue
        is_misdirected = record.root != current.root and {*record.consoles} & {*current.consoles}
        if not (is_misdirected or record == previous):
            continue
        who = f"the team {team_of_prefix(other)}" if team_of_prefix(other) else f"the store {other}"
        served_by = ", ".join(record.consoles) or "no console"
        lines = [
            f"Warning: {who} still has the root {record.root}, with {served_by}. To change that:",
            "  " + shlex.join(["synod", "md", "root", current.root, *consoles, "--prefix", other]),
        ]
        if record.root != current.root:
            relocate = shlex.join(["synod", "md", "relocate", record.root, current.root, "--prefix", other])
            lines.append(f"  {relocate}  # after you have moved its files")
        for line in lines:
            click.echo(printable(line), err=True)


async def new_record(locator: RootLocator, location: str | None, consoles: tuple[str, ...]) -> RootRecord:
    """Return the record for a command's arguments, after asking the consoles that this machine reaches."""
    import asyncio

    from replica.kv.artifact_roots import RootRecord, console_url_problem
    from synod.datasets.content.storage.console_client import ConsolesUnavailable
    from synod.datasets.content.storage.console_files import ConsoleFiles
    from synod.filestore.sources import local_path
    from synod.metadata import InvalidValue
    from synod.metadata.maintenance.file_methods import to_root
    from synod.metadata.storage.artifact_root import PROBE_FILE

    locator.require_cluster()
    consoles = tuple(dict.fromkeys(url.rstrip("/") for url in consoles))
    if problem := next(filter(None, map(console_url_problem, consoles)), ""):
        raise InvalidValue(problem)
    uri, problems = to_root(location) if location else "", []
    for url in consoles:
        files = ConsoleFiles(locator.route(uri, (url,)))
        try:
            uri = (await asyncio.to_thread(files.call, "GET", "root", "/", rounds=1))["root"]
        except ConsolesUnavailable as error:
            if error.serves_another:
                raise
            problems.append(str(error))
    if not uri:
        raise ConsolesUnavailable("; ".join([*problems, "name the root, to record it without asking a console"]))
    for problem in problems:
        click.echo(printable(f"Warning: {problem}"), err=True)
    if not consoles and (directory := local_path(uri)) is not None:
        if not os.path.isdir(directory):  # noqa: ASYNC240
            raise InvalidValue(f"there is no directory {directory}: run this where the root is, or name its console")
        (directory / PROBE_FILE).touch()  # by which clients tell it from another directory of that name
    return RootRecord(uri, consoles)

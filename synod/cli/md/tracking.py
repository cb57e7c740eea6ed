"""The commands for trainings: `synod md sync`, `takeover`, `cancel`, `download` and `logs`."""

from __future__ import annotations

import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from replica.text.output import json_text, printable, printable_lines
from synod.cli.arguments import reject_options
from synod.cli.connection import connection_options, given_flags, open_store
from synod.cli.exit_status import EXIT_STATUS_HELP, FAILED, NOT_DONE, fail
from synod.cli.md.common import (
    find_ref,
    open_metadata,
    print_table,
    ref_argument,
    require_unique,
    store_options,
    to_builtins,
)

if TYPE_CHECKING:
    from replica.client import AsyncStore
    from synod.metadata import Metadata
    from synod.metadata.backend import Backend
    from synod.metadata.tracking.upload.recovery import SpooledRun

FOLLOW_EVERY_S = 1.0


@click.command(epilog=EXIT_STATUS_HELP)
@click.argument("directories", nargs=-1, type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.option("--list", "only_list", is_flag=True, help="Print what is in the spool, and upload nothing.")
@click.option("--discard", is_flag=True, help="Delete the DIRECTORIES' runs instead of uploading them.")
@click.option("--assume-dead", is_flag=True, help="The DIRECTORIES' jobs on other hosts have ended: finish their runs.")
@click.option("--independent", is_flag=True, help="Ranks whose rank 0 never came start or resume their runs.")
@click.option(
    "--attempt", type=click.IntRange(min=1), metavar="NUMBER", help="State which attempt of its run one spool is."
)
@connection_options
def sync(
    *,
    directories: tuple[Path, ...],
    only_list: bool,
    discard: bool,
    assume_dead: bool,
    independent: bool,
    attempt: int | None,
    as_json: bool,
    **connection: Any,
) -> None:
    """Upload runs that were recorded offline, met an outage at their end, or were killed.

    DIRECTORIES are spools or single runs in one; by default, this user's spool. Each run goes to the store that it was
    started for, unless --endpoints or SYNOD_ENDPOINTS names one. Repeating the command uploads nothing twice. A run
    that cannot be uploaded stays in the spool and stops no other. A run that may be alive on another host is
    listed as unknown, and is neither ended nor deleted.
    """
    from replica.client.store_choice import LOCAL_URL, local_store
    from synod.metadata.tracking.upload.recovery import clean_spools, spooled_runs

    _check_options(directories, only_list=only_list, discard=discard, assume_dead=assume_dead)
    runs = spooled_runs(directories, assume_dead=assume_dead, sync_flags=given_flags(*connection))
    if attempt and not (directories and len(runs) == 1):
        raise click.UsageError("--attempt takes the directory of one run in a spool; --list prints them")
    named = click.get_current_context().get_parameter_source("endpoints") is not ParameterSource.DEFAULT
    if discard:
        for run in runs:
            if run.status not in {"running", "unknown"}:
                run.discard()
    elif not only_list:
        targets: dict[tuple[str, str, str], list[SpooledRun]] = {}
        for run in runs:
            if run.status == "running" and not run.id:  # a run that has reached its store uploads for itself
                note = "skipped, because its process is still running. Sync an offline run after its end"
                click.echo(printable(f"{run.directory.name}: {note}"), err=True)
            if run.uploadable and run.header is not None:
                url = connection["endpoints"] if named else run.header.url
                if not named and url.startswith(LOCAL_URL) and not local_store(url).is_dir():
                    url = LOCAL_URL  # recorded offline on another machine
                targets.setdefault((url, "" if named else run.header.cluster, run.header.prefix), []).append(run)
        for (url, cluster, prefix), some in targets.items():
            target = connection | {"endpoints": url, "cluster": cluster}
            _upload(some, prefix, target, independent=independent, attempt=attempt or 0)
    if not only_list:
        clean_spools(directories, assume_dead=assume_dead)
    _report(runs, as_json=as_json)
    undone = {"waiting", "failed", "running", "unknown"} if discard else {"waiting", "failed"}
    if not only_list and any(run.status in undone for run in runs):
        sys.exit(NOT_DONE)


def _check_options(directories: Sequence[Path], *, only_list: bool, discard: bool, assume_dead: bool) -> None:
    if discard and (only_list or not directories):
        raise click.UsageError("--discard takes the directories of the runs to delete; --list prints them")
    if assume_dead and not directories:
        raise click.UsageError("--assume-dead takes the directories of the runs that are dead; --list prints them")
    if discard or only_list:
        reject_options("cannot be used with --list or --discard, which upload nothing", "independent", "attempt")


def _upload(
    runs: Sequence[SpooledRun], prefix: str, connection: dict[str, Any], *, independent: bool, attempt: int
) -> None:
    from replica.client import SynodError
    from synod.metadata import AsyncMetadata
    from synod.metadata.tracking.upload.recovery import upload_run

    flags = given_flags(*connection.keys() - {"endpoints"})

    async def upload_all(store: AsyncStore) -> None:
        for run in runs:
            assert run.header is not None
            backend = AsyncMetadata(store, prefix=prefix, actor=run.header.actor).backend
            backend.db.uploads_spool = True
            backend.connection_flags = flags
            await upload_run(backend, run, independent=independent, attempt_number=attempt)

    problem = "a store in memory ends with its process; name another with --endpoints"
    try:
        if connection["endpoints"] != "memory:":
            with open_store(**connection) as store:
                store.call(upload_all)
    except SynodError as error:
        problem = f"{connection['endpoints']}: {error.reason}"
    for run in runs:
        if run.status == "waiting":
            run.problems.append(problem)


def _report(runs: Sequence[SpooledRun], *, as_json: bool) -> None:
    rows = [
        {
            "status": run.status,
            "id": run.id or None,
            "name": run.header.begin.name if run.header and run.header.begin else None,
            "state": run.state or None,
            "points": run.points,
            "directory": str(run.directory),
            "problems": run.problems,
        }
        for run in runs
    ]
    if as_json:
        click.echo(json_text(rows))
        return
    if not rows:
        click.echo("the spool is empty")
        return
    columns = ("status", "id", "name", "state", "points", "directory")
    print_table([each.upper() for each in columns], [[str(row[each] or "-") for each in columns] for row in rows])
    for run in runs:
        for problem in run.problems:
            click.echo(printable(f"{run.directory.name}: {problem}"), err=True)


@click.command(epilog=EXIT_STATUS_HELP)
@click.argument("url", default="local:")
def takeover(*, url: str) -> None:
    """Free a local or file: store whose owner died on another host.

    URL is local: (the default), local:DIRECTORY or file:PATH. First make sure that the owner is dead: this host cannot
    check that, and two replicas in one directory lose writes.
    """
    from replica.client import SynodError
    from synod.metadata.tracking.takeover import take_over

    try:
        owner = take_over(url)
    except SynodError as error:
        raise click.ClickException(f"{error.reason} (nothing was changed)") from None
    click.echo("the store has no owner" if owner is None else f"the store no longer belongs to {owner}")


@click.command(epilog=EXIT_STATUS_HELP)
@ref_argument
@store_options
def cancel(*, ref: str, as_json: bool, **connection: Any) -> None:
    """End a run as CANCELED.

    This does not stop its process. What that logs is still stored, also new versions of models, but it can no longer
    move an alias, complete the run, or publish what it has declared with run.output.
    """
    with open_metadata(as_json=as_json, **connection) as metadata:
        found = metadata.cancel(require_unique(metadata, ref, find_ref(metadata, ref, prefer_run=True)))
    click.echo(json_text(to_builtins(found)) if as_json else printable(f"{found.label} is {found.state}"))


@click.command(epilog=EXIT_STATUS_HELP)
@ref_argument
@click.argument("name", required=False)
@click.option("--to", "target", type=click.Path(file_okay=False), metavar="DIRECTORY", help="By default, the cache.")
@store_options
def download(*, ref: str, name: str | None, target: str | None, as_json: bool, **connection: Any) -> None:
    """Download a model or data set (classifier@production), or a run's file or directory NAME, and print its path."""
    from synod.datasets.content import ContentError
    from synod.metadata.api.run_names import plan_download
    from synod.metadata.tracking.artifacts.files import fetch_files

    try:
        with open_metadata(as_json=as_json, **connection) as metadata:
            planned = plan_download(metadata, ref, name, target, None)
        path = fetch_files(*planned)
    except ContentError as error:
        fail(error, FAILED)
    click.echo(json_text({"path": str(path), "id": planned.found.id}) if as_json else printable(str(path)))


@click.command(epilog=EXIT_STATUS_HELP)
@ref_argument
@click.option("--follow", "-f", is_flag=True, help="Keep printing new lines until the run ends.")
@click.option("-e", "--experiment", metavar="NAME", help="REF is the name of a run in this experiment.")
@store_options
def logs(*, ref: str, experiment: str | None, follow: bool, as_json: bool, **connection: Any) -> None:
    """Print a run's output, if it was started with capture_output=True, and the traceback of its failure.

    REF is the run's id, number or name. With --json, each piece of text is an object on a line of its own.
    """
    from synod.datasets.content import ContentError
    from synod.metadata.api.run_names import find_run
    from synod.metadata.tracking.capture.logs import LogReader

    try:
        with open_metadata(as_json=as_json, **connection) as metadata:
            identity = find_run(metadata, ref, experiment).id
            reader = LogReader(metadata.store.call(lambda store: _backend(metadata, store)), identity)
            is_empty = True
            while True:
                text, run = metadata.store.call(lambda _store: reader.read(follow=follow))
                is_last, is_empty = not follow or run.state != "RUNNING", is_empty and not text
                if not as_json:
                    click.echo("\t".join(map(printable_lines, text.split("\t"))), nl=False)
                elif text or is_last:
                    click.echo(json_text({"id": run.id, "state": run.state, "error": run.error, "text": text}))
                if is_last:
                    break
                time.sleep(FOLLOW_EVERY_S)
    except ContentError as error:
        fail(error, FAILED)
    if is_empty and not as_json:
        click.echo(printable(f"{run.label} has no output. start_run(capture_output=True) keeps it"), err=True)


async def _backend(metadata: Metadata, store: AsyncStore) -> Backend:
    return metadata._inner(store).backend

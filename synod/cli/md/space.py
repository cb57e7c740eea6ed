"""The `synod md` commands that free space and account for it: delete, purge, prune, gc and usage."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any, Final

import click
from click.core import ParameterSource

from replica.text.output import format_bytes, json_text, printable
from synod.cli.arguments import Duration
from synod.cli.datasets.progress import progress_reporter
from synod.cli.exit_status import EXIT_STATUS_HELP, status_of
from synod.cli.md.common import (
    find_ref,
    open_metadata,
    print_table,
    ref_argument,
    refuse_hidden_run,
    require_unique,
    store_options,
    to_builtins,
)

if TYPE_CHECKING:
    from replica.client import AsyncStore, Store
    from synod.metadata import Deletion, Metadata
    from synod.metadata.model import AnyObject

STORAGE_FAILED: Final = 1
"""Exit status when files could not be listed or removed."""

dry_run_option = click.option("--dry-run", is_flag=True, help="Change nothing, and print what would happen.")
keep_files_option = click.option("--keep-files", is_flag=True, help="Leave the files to gc and its grace period.")
pattern_option = click.option(
    "--pattern", metavar="GLOB", help="The names of the files or models that are checkpoints, such as 'epoch-*.pt'."
)
purge_cut_off_option = click.option(
    "--purge-cut-off", is_flag=True, help="Keep none of the checkpoints that a resume has cut off, instead of N each."
)
artifacts_option = click.option(
    "--artifacts", metavar="DIRECTORY|URL", help="The artifact root; by default SYNOD_ARTIFACTS, or the store's."
)


def _lookup_target(metadata: Metadata, ref: str, *, prefer_run: bool = False) -> AnyObject:
    """Return the object to delete from. A name that it shares with another is an error."""
    from synod.metadata.model.errors import NotFound

    revision = metadata.revision()
    # `delete` takes no run's name: repeated, it would delete the run that is named like the deleted model.
    if prefer_run:
        target = find_ref(metadata, ref, at=revision, prefer_run=True)
    else:
        try:
            target = metadata.lookup(ref, at=revision)
        except NotFound as error:
            if not (ref.isdecimal() or set(ref) & set(":@#")):
                error.advice = f"for a run or an experiment, write synod.run:{ref} or synod.experiment:{ref}"
            raise
        refuse_hidden_run(metadata, ref, target, at=revision)
    # A run's bare name passes over deleted runs, which may be the ones that are meant here.
    is_run_name = prefer_run and target.kind == "execution" and ref == target.name
    return require_unique(metadata, target.label if is_run_name else ref, target)


def _print_report(report: Deletion, *, as_json: bool) -> None:
    from synod.metadata.maintenance.space.reports import describe_deletion

    for line in [json_text(to_builtins(report))] if as_json else map(printable, describe_deletion(report)):
        click.echo(line)
    for error in report.errors:
        click.echo(printable(f"warning: {error}"), err=True)


def _finish(report: Deletion, *, as_json: bool) -> None:
    _print_report(report, as_json=as_json)
    if report.errors:
        sys.exit(STORAGE_FAILED)


@click.command(epilog=EXIT_STATUS_HELP)
@click.argument("ref", required=False)
@click.option("--filter", "source", metavar="FILTER", help="Instead of REF: all runs that match, as for find.")
@click.option("--type", "type_name", metavar="TYPE", help="With --filter: objects of this type instead of all runs.")
@click.option("--cascade", is_flag=True, help="Also an experiment's runs, and a run's children, versions and outputs.")
@click.option(
    "--keep", type=click.Choice(["nothing", "used", "models"]), default="nothing", show_default=True,
    help="Spare the outputs with an alias, a stage or a consumer; or those and all models.",
)  # fmt: skip
@click.option(
    "--refuse", type=click.Choice(["nothing", "models", "outputs"]), default="nothing", show_default=True,
    help="Delete nothing if a run would take a model with it; or if it has any output.",
)  # fmt: skip
@keep_files_option
@dry_run_option
@click.option("--yes", is_flag=True, help="With --filter: do not ask for confirmation.")
@store_options
def delete(
    *,
    ref: str | None,
    source: str | None,
    type_name: str | None,
    dry_run: bool,
    yes: bool,
    as_json: bool,
    **options: Any,
) -> None:
    """Permanently delete a run, an experiment or an artifact, with its metrics and files.

    A run takes its files with it, and with --cascade its models' versions. If one is in use, nothing is deleted.
    A long report is shortened; --json lists every object. If files cannot be removed, they are left to gc, and the
    exit status is 1.
    """
    if (ref is None) == (source is None) or (type_name is not None and source is None):
        raise click.UsageError("name either a REF, or a --filter with an optional --type")
    if source is not None and not (yes or dry_run or (sys.stdin.isatty() and not as_json)):
        raise click.UsageError("--filter needs confirmation: try --dry-run, then add --yes")
    scope = {
        "cascade": options.pop("cascade"),
        "keep": options.pop("keep"),
        "refuse": options.pop("refuse"),
        "remove_files": not options.pop("keep_files"),
    }
    with open_metadata(as_json=as_json, **options) as metadata:
        if source is None:
            target = _lookup_target(metadata, ref or "")
            report = metadata.delete(target, dry_run=dry_run, **scope)
            if as_json:
                click.echo(json_text({"deleted": None if dry_run else target.id, "report": to_builtins(report)}))
                sys.exit(STORAGE_FAILED if report.errors else 0)
        else:
            scope["kind"] = None if type_name else "execution"
            if not (yes or dry_run):
                scope["at"] = metadata.revision()
                _print_report(preview := metadata.delete_all(type_name, source, dry_run=True, **scope), as_json=False)
                if not preview.deleted:
                    return
                click.confirm("Delete permanently?", abort=True)
            report = metadata.delete_all(type_name, source, dry_run=dry_run, **scope)
    _finish(report, as_json=as_json)


@click.command(epilog=EXIT_STATUS_HELP)
@ref_argument
@keep_files_option
@store_options
def purge(*, ref: str, keep_files: bool, as_json: bool, **connection: Any) -> None:
    """Erase the files and properties of an archived version or a draft, also from its history.

    A data set takes its saved profiles, diffs and findings with it, and its rows in this machine's cache. The number
    and the lineage stay, and the report says what else remains. A purge can be repeated.
    """
    from synod.metadata.backend import Backend
    from synod.metadata.maintenance.space.deleter import default_policy, purge_artifact

    async def run(store: AsyncStore) -> Deletion:
        backend = Backend(store, prefix=connection["prefix"])
        policy = await default_policy(backend.db, None)
        return (await purge_artifact(backend, target, policy, remove_files=not keep_files))[1]

    with open_metadata(as_json=as_json, **connection) as metadata:
        target = require_unique(metadata, ref, metadata.lookup(ref))
        report = metadata.store.call(run)
    _finish(report, as_json=as_json)


@click.command(epilog=EXIT_STATUS_HELP)
@click.argument("run")
@click.option("--keep", type=click.IntRange(min=1), required=True, metavar="N", help="Checkpoints to keep.")
@pattern_option
@click.option(
    "--keep-best", type=(str, click.Choice(["min", "max"])), multiple=True, metavar="METRIC min|max",
    help="Prune only the models that --pattern names, and also keep the best version by this metric; repeatable.",
)  # fmt: skip
@purge_cut_off_option
@dry_run_option
@store_options
def prune(*, run: str, keep: int, keep_best: Any, as_json: bool, **connection: Any) -> None:
    """Delete all but the last N checkpoints of a run: of each file name, or of those that match --pattern.

    Each attempt also keeps the last N of its checkpoints that a resume has cut off.
    """
    arguments = {name: connection.pop(name) for name in ("pattern", "purge_cut_off", "dry_run")}
    with open_metadata(as_json=as_json, **connection) as metadata:
        target = _lookup_target(metadata, run, prefer_run=True)
        report = metadata.prune(target, keep, keep_best=dict(keep_best), **arguments)
    _finish(report, as_json=as_json)


@click.command(epilog=EXIT_STATUS_HELP)
@dry_run_option
@click.option(
    "--grace", "grace_s", default="7d", show_default=True, type=Duration(needs_unit=True),
    help="Leave what was deleted more recently.",
)  # fmt: skip
@click.option("--keep-checkpoints", type=click.IntRange(min=1), metavar="N", help="Also prune every run to N.")
@pattern_option
@purge_cut_off_option
@click.option(
    "--keep-traces", "keep_traces_s", type=Duration(needs_unit=True),
    help="Also delete the traces that are older, such as 30d.",
)  # fmt: skip
@click.option("--unregistered", is_flag=True, help="Also uploads that were never registered. Sync all spools first.")
@click.option("--legacy", is_flag=True, help="Also deleted files of earlier releases, if no other store has this root.")
@click.option("--adopt", multiple=True, metavar="ID", help="From now on, also the files of this store, which is gone.")
@click.option("--withdraw", multiple=True, metavar="ID", help="Withdraw the adoption of this store.")
@click.option("--drop-claim", multiple=True, metavar="ID", help="Also the files claimed by this copy, which is gone.")
@artifacts_option
@click.option("--all", "all_stores", is_flag=True, help="Every metadata store of the cluster, such as each team's.")
@click.option("--progress/--no-progress", default=None, help="Print each stage; by default one line every 5 s.")
@store_options
def gc(*, progress: bool | None, as_json: bool, all_stores: bool = False, **options: Any) -> None:
    """Delete what is marked as deleted, and remove the files that nothing needs.

    It is safe beside running trainings and backups, and may be interrupted. It exits with 1 if the storage failed.
    """
    names = ("dry_run", "grace_s", "keep_checkpoints", "pattern", "unregistered", "legacy", "adopt", "artifacts")
    arguments = {
        name: options.pop(name) for name in (*names, "keep_traces_s", "purge_cut_off", "withdraw", "drop_claim")
    }
    one_store = click.get_current_context().get_parameter_source("prefix") is not ParameterSource.DEFAULT
    if all_stores and (one_store or any(arguments[name] for name in ("legacy", "adopt", "withdraw", "drop_claim"))):
        raise click.UsageError(
            "--all excludes --prefix, --team, --legacy, --adopt, --withdraw and --drop-claim, which concern one store"
        )
    with (
        open_metadata(as_json=as_json, **options) as metadata,
        progress_reporter(progress, quiet=as_json) as reporter,
    ):
        if all_stores:
            sys.exit(_collect_all(metadata.store, {"progress": reporter, **arguments}, as_json=as_json))
        report = metadata.gc(progress=reporter, **arguments)
    _finish(report, as_json=as_json)


def _collect_all(store: Store, arguments: dict[str, Any], *, as_json: bool) -> int:
    """Run gc in every metadata store, even if it fails in some, and return the exit status."""
    from replica.client import SynodError
    from synod.metadata import Metadata
    from synod.metadata.storage.discovery import find_prefixes

    status, reports = 0, {}
    for prefix in store.call(find_prefixes):
        try:
            report = Metadata(store, prefix=prefix).gc(**arguments)
        except SynodError as error:
            click.echo(printable(f"Error: {prefix}: {error}"), err=True)
            status = status_of(error)
            continue
        reports[prefix] = to_builtins(report)
        if not as_json:
            click.echo(printable(prefix))
            _print_report(report, as_json=False)
        if report.errors:
            status = status or STORAGE_FAILED
    if as_json:
        click.echo(json_text(reports))
    elif not (reports or status):
        click.echo("there is no metadata store")
    return status


@click.command(epilog=EXIT_STATUS_HELP)
@click.option(
    "--limit", type=click.IntRange(min=1), default=10, show_default=True, metavar="N",
    help="List the N largest runs and experiments.",
)  # fmt: skip
@artifacts_option
@store_options
def usage(*, limit: int, artifacts: str | None, as_json: bool, **connection: Any) -> None:
    """Print where the space is, by category, experiment and run, and what gc would free."""

    with open_metadata(as_json=as_json, **connection) as metadata:
        space = metadata.usage(limit=limit, artifacts=artifacts)
    if as_json:
        click.echo(json_text(to_builtins(space)))
        sys.exit(STORAGE_FAILED if space.garbage.errors else 0)
    click.echo(f"store {space.store or '(no id yet)'} at revision {space.revision}\n")
    for heading, sizes in (("RECORDS", space.records), ("FILES", space.files)):
        rows = sorted(((name, size.count, size.bytes) for name, size in sizes.items()), key=lambda row: -row[2])
        rows.append(("total", sum(row[1] for row in rows), sum(row[2] for row in rows)))
        print_table(
            (heading, "COUNT", "SIZE"), [(name, f"{count:,}", format_bytes(size)) for name, count, size in rows]
        )
        click.echo()
    for heading, objects in (("EXPERIMENT", space.experiments), ("RUN", space.runs)):
        cells = [
            (obj.label, str(obj.id), format_bytes(obj.record_bytes), format_bytes(obj.file_bytes)) for obj in objects
        ]
        print_table((heading, "ID", "RECORDS", "FILES"), cells)
        click.echo()
    click.echo("With synod md gc --grace 0:")
    _finish(space.garbage, as_json=False)

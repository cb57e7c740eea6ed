"""`synod team usage` and `synod team remove`."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from replica.access.teams import is_team_name
from replica.text.output import format_bytes, printable
from replica.text.plurals import counted
from synod.cli.auth import Report, print_report
from synod.cli.connection import connection_options, open_store
from synod.cli.exit_status import EXIT_STATUS_HELP, FAILED, NOT_FOUND, exit_on_error, fail
from synod.cli.status import table

if TYPE_CHECKING:
    from replica.client import Store
    from synod.metadata.maintenance.teams.removal import RemovalPlan

roots_option = click.option(
    "--artifacts",
    "roots",
    multiple=True,
    metavar="DIRECTORY|URL",
    help="An artifact root to use directly; repeatable.  [default: the recorded one, or else SYNOD_ARTIFACTS]",
)


@contextmanager
def file_errors(advice: str) -> Iterator[None]:
    """Exit with ``advice`` if an artifact root fails."""
    from replica.client import SynodError
    from synod.filestore.errors import ContentError

    try:
        yield
    except SynodError:
        raise
    except (ContentError, OSError) as error:
        fail(f"{error}. {advice}", FAILED)


@click.command(epilog=EXIT_STATUS_HELP)
@roots_option
@connection_options
def usage(roots: tuple[str, ...], as_json: bool, **connection: Any) -> None:
    """Show the space that each of your teams uses: metadata, plain keys and files.

    It reads all their keys, and lists their directories in the artifact root. Earlier revisions are not counted. Files
    that cannot be listed give exit status 1.
    """
    from replica.client.teams import teams_of
    from synod.metadata.maintenance.teams.removal import unfinished_removals

    with exit_on_error(as_json=as_json), open_store(**connection) as store:
        unfinished = []
        if store.auth.whoami().rights.readable.covers(b"", b""):
            unfinished = store.call(unfinished_removals)
        facts = [_measure(store, name, roots) for name in sorted({*store.call(teams_of), *unfinished})]
    headings = ("TEAM", "METADATA KEYS", "SIZE", "PLAIN KEYS", "SIZE", "FILES", "SIZE", "OF IT PINNED")
    print_report((facts, table([headings, *map(_usage_row, facts)])), as_json=as_json)
    for name in unfinished:
        click.echo(printable(f"Warning: {name} is partly removed: run `synod team remove {name}` again"), err=True)
    problems = [f"the files of {each['name']} are not counted: {each['problem']}" for each in facts if each["problem"]]
    if problems:
        fail("; ".join(problems), FAILED)


def _measure(store: Store, name: str, roots: tuple[str, ...]) -> dict[str, Any]:
    from synod.filestore.errors import ContentError
    from synod.metadata.maintenance.teams.files import FileUsage, locate_files
    from synod.metadata.maintenance.teams.usage import measure_keys

    facts = {"name": name, **store.call(partial(measure_keys, team=name))._asdict()}
    places = store.call(partial(locate_files, team=name, named=roots))
    facts |= dict.fromkeys(FileUsage._fields) | {"roots": [each.root for each in places], "problem": None}
    try:
        measured = [each.measure() for each in places]
    except (ContentError, OSError) as error:
        return facts | {"problem": str(error)}
    if measured:
        facts |= {field: sum(getattr(each, field) for each in measured) for field in FileUsage._fields}
    return facts


def _usage_row(facts: dict[str, Any]) -> tuple[str, ...]:
    from synod.metadata.maintenance.teams.files import FileUsage
    from synod.metadata.maintenance.teams.usage import KeyUsage

    cells = [facts["name"]]
    for field in (*KeyUsage._fields, *FileUsage._fields):
        if facts[field] is None:
            cells.append("-")
        elif field.endswith("_bytes"):
            cells.append(format_bytes(facts[field]))
        else:
            cells.append(f"{facts[field]:,}")
    return tuple(cells)


@click.command(epilog=EXIT_STATUS_HELP)
@click.argument("name")
@click.option("--dry-run", is_flag=True, help="Change nothing, and print what would be deleted.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option("--compact", is_flag=True, help="Then discard the earlier revisions of ALL keys, which frees the name.")
@click.option("--include-unknown", is_flag=True, help="Also delete files that another cluster's team NAME may need.")
@roots_option
@connection_options
def remove(
    *,
    name: str,
    dry_run: bool,
    yes: bool,
    compact: bool,
    include_unknown: bool,
    roots: tuple[str, ...],
    as_json: bool,
    **connection: Any,
) -> None:
    """Permanently delete a team's roles, tokens, keys, quotas and files, protected models included.

    Its users remain. If this is interrupted, repeat it. The name can be used again once the cluster's history is
    compacted.
    """
    from synod.metadata.maintenance.teams.removal import plan_removal
    from synod.metadata.model.errors import NotFound

    if not is_team_name(name):
        raise click.BadParameter(f"{name!r} is not the name of a team", param_hint="NAME")
    if not (yes or dry_run or (sys.stdin.isatty() and not as_json)):
        raise click.UsageError("this needs confirmation: try --dry-run, then add --yes")
    with exit_on_error(as_json=as_json, special={NotFound: NOT_FOUND}), open_store(**connection) as store:
        with file_errors("Nothing was changed. Start a console, or run this where the root is, with --artifacts"):
            plan = store.call(partial(plan_removal, team=name, roots=roots))
        facts, lines = _describe(plan)
        if not as_json:
            print_report((facts, lines), as_json=False)
        if dry_run:
            print_report((facts | {"removed": False}, ["dry run: nothing was changed"]), as_json=as_json)
            return
        if plan.unknown and not include_unknown:
            fail(
                f"nothing was changed: this cluster has no record of writing {plan.unknown[0]}. If no other cluster "
                f"with a team {name} uses this root, such as its original or a restored copy, add --include-unknown",
                FAILED,
            )
        if not yes and click.prompt("To delete all this permanently, type the team's name") != name:
            fail("that is not the team's name; nothing was changed", FAILED)
        revision = _execute(store, plan, compact=compact)
    outcome = f"removed the team {name}"
    if not compact:
        outcome += f"; its history stays, and its name is reserved, until revision {revision} is compacted"
    print_report((facts | {"removed": True, "revision": revision}, [outcome]), as_json=as_json)


def _execute(store: Store, plan: RemovalPlan, *, compact: bool) -> int:
    from replica.client import SynodError
    from synod.metadata.maintenance.teams.removal import remove_team
    from synod.metadata.model.errors import PartlyDeleted

    try:
        with file_errors("The team is partly removed: repeat this command"):
            revision = store.call(partial(remove_team, plan=plan))
        if compact:
            store.compact(revision)
    except SynodError as error:
        interrupted = PartlyDeleted(f"the removal of the team '{plan.team}' was interrupted: {error.reason}")
        interrupted.advice = "repeat this command"
        raise interrupted from None
    return revision


def _describe(plan: RemovalPlan) -> Report:
    grants = plan.grants
    access = {
        "roles": ("delete the roles", grants.roles),
        "members": ("end the membership of", grants.members),
        "narrowed_roles": ("take the team's keys from the roles", sorted({role for role, _ in grants.permissions})),
        "revoked_tokens": ("revoke the tokens", [token.name for token in grants.revoked_tokens]),
        "narrowed_tokens": ("take the team's keys from the tokens", [token.name for token in grants.narrowed_tokens]),
        "remaining_access": ("leave access to any new team of this name to", grants.remaining),
    }
    lines = [f"{action}: {', '.join(names)}" for action, names in access.values() if names]
    lines.append(f"delete {counted(plan.keys, 'key', grouped=True)}")
    for place, found in plan.files.items():
        lines.append(
            f"delete {counted(found.files, 'file', grouped=True)}, {format_bytes(found.file_bytes)}, in {place.root}"
        )
    if plan.unknown:
        lines.append(
            f"of those, {counted(len(plan.unknown), 'directory', 'directories')} may be another cluster's, "
            f"such as {plan.unknown[0]}"
        )
    if plan.other_stores:
        lines.append(
            f"leave the files of the stores {', '.join(plan.other_stores)}, whose keys it deletes: to free "
            "those files, first delete their objects, and run `synod md gc` there"
        )
    if not plan.files:
        lines.append("delete no files: no artifact root is recorded; see --artifacts")
    facts: dict[str, Any] = {"name": plan.team, "keys": plan.keys, "unknown": plan.unknown}
    facts["other_stores"] = plan.other_stores
    facts["roots"] = {place.root: found._asdict() for place, found in plan.files.items()}
    return facts | {field: names for field, (_, names) in access.items()}, lines

"""`synod quota` and `synod usage`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from replica.access.teams import team_keys
from replica.text.output import format_bytes
from synod.cli.arguments import Size, combine_options
from synod.cli.auth import print_report
from synod.cli.connection import connection_options, open_store
from synod.cli.encoding import escape_bytes, from_argument, jsonable
from synod.cli.exit_status import EXIT_STATUS_HELP, NOT_FOUND, exit_on_error, fail
from synod.cli.status import table
from synod.cli.summaries import SummaryGroup

if TYPE_CHECKING:
    from replica.client import PrefixUsage, Quota

_scope_options = combine_options(
    click.option("--team", metavar="NAME", help="All keys of this team."),
    click.option("--prefix", metavar="PREFIX", help="The keys that begin with this."),
    click.option("--all", "is_whole_store", is_flag=True, help="The whole store."),
)


@click.group(cls=SummaryGroup)
def quota() -> None:
    """Limit the data of a team, a key prefix or the whole store."""


@quota.command("set", epilog=EXIT_STATUS_HELP)
@click.argument("size", type=Size())
@_scope_options
@connection_options
def set_(
    *, size: int, team: str | None, prefix: str | None, is_whole_store: bool, as_json: bool, **connection: Any
) -> None:
    """Limit the live keys and values to SIZE, such as 500MB or 10GiB.

    It returns once the existing keys are counted, and the quota is in force. Data above the limit stays, but cannot
    grow.
    """
    from replica.client.teams import teams_of

    scope = _scope_of(team, prefix, is_whole_store=is_whole_store)
    with exit_on_error(as_json=as_json), open_store(**connection) as store:
        if team and store.auth.whoami().rights.admin and team not in store.call(teams_of):
            fail(f"there is no team '{team}'; nothing was changed: see `synod team list`", NOT_FOUND)
        found = store.set_quota(scope, size)
    line = f"{_name_of(scope)}: {format_bytes(found.used_bytes)} of {format_bytes(found.limit_bytes)} used"
    print_report((_quota_facts(found), [line]), as_json=as_json)
    if found.used_bytes > found.limit_bytes:
        click.echo("Warning: the data exceeds this quota already, so writes that add to it are refused", err=True)


@quota.command(epilog=EXIT_STATUS_HELP)
@_scope_options
@connection_options
def remove(*, team: str | None, prefix: str | None, is_whole_store: bool, as_json: bool, **connection: Any) -> None:
    """Remove a quota. The quotas of longer prefixes stay."""
    scope = _scope_of(team, prefix, is_whole_store=is_whole_store)
    with exit_on_error(as_json=as_json), open_store(**connection) as store:
        if not store.remove_quota(scope):
            fail(f"{_name_of(scope)} has no quota; nothing was changed: see `synod quota list`", NOT_FOUND)
    print_report(({"removed": jsonable(scope)}, [f"{_name_of(scope)}: quota removed"]), as_json=as_json)


@quota.command("list", epilog=EXIT_STATUS_HELP)
@connection_options
def list_(as_json: bool, **connection: Any) -> None:
    """List the quotas of the prefixes that you may read, and how full they are."""
    with exit_on_error(as_json=as_json), open_store(**connection) as store:
        quotas = store.quotas()
    rows = [(_name_of(each.prefix), format_bytes(each.used_bytes), *_quota_cells(each)) for each in quotas]
    lines = table([("PREFIX", "USED", "QUOTA", "FULL"), *rows]) if rows else ["no quotas"]
    print_report((list(map(_quota_facts, quotas)), lines), as_json=as_json)


@click.command(epilog=EXIT_STATUS_HELP)
@click.argument("prefix", required=False)
@click.option(
    "--depth",
    type=click.IntRange(0, 100),
    default=1,
    show_default=True,
    help="Split at this many slashes after PREFIX.",
)
@connection_options
def usage(*, prefix: str | None, depth: int, as_json: bool, **connection: Any) -> None:
    """Show the keys, live bytes, history and quota of each prefix.

    Each line includes the longer prefixes below it. Only the keys that you may read are counted. History is the old
    versions that compaction has not removed yet.
    """
    with exit_on_error(as_json=as_json), open_store(**connection) as store:
        found = store.usage(from_argument(prefix or ""), depth=depth)
    lines = table([("PREFIX", "KEYS", "LIVE", "HISTORY", "QUOTA", "FULL"), *map(_usage_cells, found)])
    if any(each.is_partial for each in found):
        lines.append("* only the keys that you may read")
    print_report((list(map(_usage_facts, found)), lines), as_json=as_json)


def _scope_of(team: str | None, prefix: str | None, *, is_whole_store: bool) -> bytes:
    if (team is not None) + (prefix is not None) + is_whole_store != 1 or "" in {team, prefix}:
        raise click.UsageError("give one of --team NAME, --prefix PREFIX and --all")
    return from_argument(team_keys(team) if team else prefix or "")


def _name_of(prefix: bytes) -> str:
    return escape_bytes(prefix) or "(whole store)"


def _quota_cells(found: Quota | None) -> tuple[str, str]:
    if found is None:
        return "-", "-"
    share = f"{100 * found.used_bytes // found.limit_bytes}%" if found.limit_bytes else "100%"
    return format_bytes(found.limit_bytes), "counting" if found.is_counting else share


def _usage_cells(found: PrefixUsage) -> tuple[str, ...]:
    name = _name_of(found.prefix) + " *" * found.is_partial
    sizes = map(format_bytes, (found.live_bytes, found.history_bytes))
    return name, f"{found.keys:,}", *sizes, *_quota_cells(found.quota)


def _quota_facts(found: Quota) -> dict[str, Any]:
    from msgspec.structs import asdict

    return asdict(found) | {"prefix": jsonable(found.prefix)}


def _usage_facts(found: PrefixUsage) -> dict[str, Any]:
    from msgspec.structs import asdict

    return asdict(found) | {"prefix": jsonable(found.prefix), "quota": found.quota and _quota_facts(found.quota)}

"""`synod team`: creates the roles, the metadata store and the place for files of a team (`replica.access.teams`)."""

from __future__ import annotations

import secrets
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import click

from replica.access.teams import (
    NAME_CHARACTERS_MAX,
    is_team_name,
    maintainer_role,
    member_roles,
    protected_keys,
    team_keys,
    team_of_role,
    team_prefix,
    team_roles,
)
from synod.cli.auth import Report, auth_command, print_report
from synod.cli.connection import connection_options, open_store
from synod.cli.exit_status import EXIT_STATUS_HELP, exit_on_error
from synod.cli.summaries import SummaryGroup
from synod.cli.team_space import file_errors, remove, usage

if TYPE_CHECKING:
    from replica.client import AsyncStore, Auth
    from replica.kv.artifact_roots import RootRecord
    from replica.kv.auth.records import AuthRecords
    from synod.cli.roster import Roster

PASSWORD_BYTES: Final = 15


@click.group(cls=SummaryGroup)
def team() -> None:
    """Give each team a metadata store of its own, and manage its members."""


team.add_command(remove)
team.add_command(usage)


@team.command(epilog=EXIT_STATUS_HELP)
@click.argument("names", nargs=-1, required=True, metavar="NAME...")
@click.option("--artifacts", metavar="DIRECTORY|URL", help="The artifact root.  [default: that of the store md/]")
@click.option("--console", "consoles", multiple=True, metavar="URL", help="A console that serves it; repeatable.")
@connection_options
def add(
    names: tuple[str, ...], artifacts: str | None, consoles: tuple[str, ...], as_json: bool, **connection: Any
) -> None:
    """Create teams: for each a key prefix, a place for files, and the roles NAME-read, -write and -maintain.

    Repeating it changes nothing, except to record the place that --artifacts or --console names.
    """
    from synod.cli.md.artifact_root import new_record, warn_of_stale_records
    from synod.metadata.maintenance.teams.removal import release_names
    from synod.metadata.storage.artifact_root import RootLocator

    for name in names:
        if not is_team_name(name):
            problem = f"{name!r} is not 1 to {NAME_CHARACTERS_MAX} lowercase letters, digits and hyphens"
            raise click.BadParameter(problem, param_hint="NAME")
    facts, lines = [], []
    with exit_on_error(as_json=as_json), open_store(**connection) as store:
        _check_roles(store.auth.describe(), names)
        root = None
        if artifacts or consoles:
            root = store.call(lambda inner: new_record(RootLocator(inner, team_prefix(names[0])), artifacts, consoles))
        with file_errors("No team was added: the files of a removed team of that name may be left"):
            store.call(partial(release_names, teams=names, record=root))
        for name in names:
            has_maintainers = _add_roles(store.auth, name)
            recorded = store.call(partial(_add_store, name=name, root=root))
            roles, place = list(team_roles(name)), recorded and recorded.root
            facts.append({"name": name, "prefix": team_prefix(name), "roles": roles, "artifacts": place})
            *others, last = [*roles, maintainer_role(name)] if has_maintainers else roles
            listed = f"{', '.join(others)} and {last}"
            lines.append(f"team {name}: prefix {team_prefix(name)}, roles {listed}, files {place or 'private'}")
        store.call(partial(warn_of_stale_records, prefix=team_prefix(names[0]) if root else "md/"))
        is_open = not store.auth.whoami().required
    if not all(each["artifacts"] for each in facts):
        click.echo("Warning: members cannot share files yet: repeat this with --console URL", err=True)
    if is_open:
        click.echo("Warning: every client may read and change these teams' data until `synod auth enable`", err=True)
    print_report((facts, lines), as_json=as_json)


def _check_roles(records: AuthRecords, names: tuple[str, ...]) -> None:
    """Refuse to take over a role that was made for something else: its users and the team would gain rights."""
    from replica.client import AuthChangeFailed
    from replica.kv.operations import AuthFailure

    wanted = {role for name in names for role in team_roles(name)}
    held = {role for user in records.users for role in user.roles}
    for role in records.roles:
        if role.name in wanted and not team_of_role(role) and (role.permissions or role.name in held):
            problem = f"the role '{role.name}' exists and is not a team's: choose another name for the team"
            raise AuthChangeFailed(problem, AuthFailure.ROLE_EXISTS)


def _add_roles(cluster: Auth, name: str) -> bool:
    """Create a team's roles, and return True if it has that of maintainers too."""
    from replica.client import AuthChangeFailed, Unsupported
    from replica.kv.operations import AuthFailure

    granted = {role.name: role.permissions for role in cluster.describe().roles}
    for role, permission in team_roles(name).items():
        if permission not in granted.get(role, ()):
            with _tolerating(AuthFailure.ROLE_EXISTS):
                cluster.add_role(role)
            cluster.grant_permission(role, permission.access, prefix=permission.key)
    with suppress(Unsupported, AuthChangeFailed):  # `add-member --maintainer` reports these
        _add_maintainer_role(cluster, name)
        return True
    return False


def _add_maintainer_role(cluster: Auth, name: str) -> None:
    """Create the role as an explicit one, which a token has only if it was created with it."""
    from replica.client import AuthChangeFailed
    from replica.kv.operations import AuthFailure

    role, records = maintainer_role(name), cluster.describe()
    if _has_maintainer_role(records, name) and role in cluster.describe_details().explicit_roles:
        return
    with _tolerating(AuthFailure.ROLE_EXISTS):
        cluster.add_role(role, explicit=True)
    is_held = any(role in user.roles for user in records.users)
    has_rights = any(each.name == role and each.permissions for each in records.roles)
    if is_held or has_rights or role not in cluster.describe_details().explicit_roles:
        raise AuthChangeFailed(f"the role '{role}' exists and is not a team's: delete it", AuthFailure.ROLE_EXISTS)
    cluster.grant_permission(role, "readwrite", prefix=protected_keys(team_keys(name)))


def _has_maintainer_role(records: AuthRecords, name: str) -> bool:
    granted = (each for role in records.roles if role.name == maintainer_role(name) for each in role.permissions)
    return any(permission.key == protected_keys(team_keys(name)).encode() for permission in granted)


def _roles_of(records: AuthRecords, name: str) -> set[str]:
    """Return a team's roles. Before teams had maintainers, that role's name was free for other uses."""
    return {*team_roles(name), *([maintainer_role(name)] if _has_maintainer_role(records, name) else [])}


async def _add_store(store: AsyncStore, name: str, root: RootRecord | None) -> RootRecord | None:
    """Initialize a team's metadata store, which a reader could not, and return the record of its artifact root."""
    from synod.metadata.storage.database import Database

    db = Database(store, prefix=team_prefix(name))
    await db.open()
    if not db.artifact_root.is_cluster:
        return None
    if root is None and await db.artifact_root.recorded() is None:
        root = await Database(store, prefix="md/").artifact_root.recorded()
    if root is not None:
        await db.artifact_root.record(root)
    return await db.artifact_root.recorded()


@contextmanager
def _tolerating(code: str) -> Iterator[None]:
    from replica.client import AuthChangeFailed

    try:
        yield
    except AuthChangeFailed as error:
        if error.code != code:
            raise


@team.command("add-member", epilog=EXIT_STATUS_HELP)
@click.argument("name")
@click.argument("users", nargs=-1, required=True, metavar="USER...")
@click.option("--read-only", is_flag=True, help="They may read, but not write.")
@click.option("--maintainer", is_flag=True, help="They may also move protected aliases and stages.")
@connection_options
def add_member(
    *, name: str, users: tuple[str, ...], read_only: bool, maintainer: bool, as_json: bool, **connection: Any
) -> None:
    """Add users to a team, or change what they may do.

    A new user gets a password, which is printed once. `synod user passwd` replaces one that was missed.
    """
    from replica.client import NotCommitted

    if read_only and maintainer:
        raise click.UsageError("a maintainer writes, so give only one of --read-only and --maintainer")
    access = "read" if read_only else "write"
    roles = member_roles(name, "maintain" if maintainer else access)
    facts: list[dict[str, Any]] = []
    with exit_on_error(as_json=as_json), open_store(**connection) as store:
        records = _require_team(store.auth, name)
        _require_local_users(store.auth, name, users)
        held, others = {user.name: user.roles for user in records.users}, _roles_of(records, name).difference(roles)
        if maintainer:
            _add_maintainer_role(store.auth, name)
        try:
            for user in dict.fromkeys(users):
                password = None if user in held else secrets.token_urlsafe(PASSWORD_BYTES)
                facts.append(member := {"user": user, "role": None, "password": password})
                try:
                    if password is not None:
                        store.auth.add_user(user, password)
                except NotCommitted:
                    facts.pop()
                    raise
                for role in roles:
                    store.auth.grant_role(user, role)
                for role in sorted(others.intersection(held.get(user, ()))):
                    store.auth.revoke_role(user, role)
                member["role"] = roles[-1]
        finally:  # a password that may have been set must not get lost in a later error
            if facts:
                print_report((facts, map(_describe_member, facts)), as_json=as_json)


def _require_local_users(cluster: Auth, name: str, users: tuple[str, ...]) -> None:
    """Refuse the names of single sign-on before any user is added. A local user that has one already may stay."""
    from replica.client import AuthChangeFailed
    from replica.kv.auth.records import EXTERNAL_PREFIX
    from replica.kv.operations import AuthFailure
    from synod.cli.roster import Roster, warn

    if not (named := [user for user in users if user.startswith(EXTERNAL_PREFIX)]):
        return
    roster = Roster(cluster)
    for user in named:
        if user in roster.external_users or not any(user == each.name for each in roster.records.users):
            problem = (
                f"'{user}' is a name of single sign-on, whose users get their teams from their groups: add the person "
                f"to a group at the identity provider, or lift a removal with `synod team restore-member {name}`"
            )
            raise AuthChangeFailed(problem, AuthFailure.EXTERNAL_USER)
        warn(f"{user} is a local user, so this does not affect the person who signs in with that name")


def _describe_member(member: dict[str, Any]) -> str:
    password = f", password {member['password']}" if member["password"] else ""
    return f"{member['user']}: {member['role'] or 'not added'}{password}"


@auth_command(team, "remove-member")
@click.argument("name")
@click.argument("users", nargs=-1, required=True, metavar="USER...")
def remove_member(cluster: Auth, name: str, users: tuple[str, ...]) -> Report:
    """Take a team's roles from users, and so from their tokens. The users remain.

    A person of single sign-on stays out, whatever the groups say, until `restore-member`.
    """
    from replica.client import AuthChangeFailed
    from replica.kv.operations import AuthFailure
    from synod.cli.roster import Roster

    records, external = _require_team(cluster, name), Roster(cluster).external_users
    roles = _roles_of(records, name)
    held = {user.name: roles.intersection(user.roles) for user in records.users}
    if strangers := [user for user in users if not (held.get(user) or user in external)]:
        raise AuthChangeFailed(f"'{strangers[0]}' is no member of the team '{name}'", AuthFailure.ROLE_NOT_GRANTED)
    if not any(role.name == maintainer_role(name) for role in records.roles):
        roles.add(maintainer_role(name))  # a team of release 0.5.0 gets it later
    lines = []
    for user in dict.fromkeys(users):
        if user in external and _remove_for_good(cluster, user, roles):
            lines.append(f"{user} removed from {name}, whatever the groups say, until `synod team restore-member`")
            continue
        for role in sorted(held[user]):
            cluster.revoke_role(user, role)
        lines.append(f"{user} removed from {name}")
    roster = Roster(cluster)
    remaining = {user.name for user in roster.records.users if roles.intersection(user.roles)}
    for namesake in sorted(remaining.intersection(each for user in users for each in roster.namesakes_of(user))):
        roster.warn_of_namesake(namesake, f"is still a member of {name}")
    return {"team": name, "removed": users}, lines


def _remove_for_good(cluster: Auth, user: str, roles: set[str]) -> bool:
    """Keep roles from a user of single sign-on. Warn and return False if the cluster cannot do that yet."""
    from replica.client import Unsupported
    from synod.cli.roster import warn

    try:
        cluster.remove_roles(user, sorted(roles))
    except Unsupported:
        warn(f"below feature level 6, the groups of {user} undo this at the next sign-in: change them at the provider")
        return False
    return True


@auth_command(team, "restore-member")
@click.argument("name")
@click.argument("users", nargs=-1, required=True, metavar="USER...")
def restore_member(cluster: Auth, name: str, users: tuple[str, ...]) -> Report:
    """Lift the removal of people of single sign-on from a team, so that their groups decide again."""
    from replica.client import AuthChangeFailed
    from replica.kv.operations import AuthFailure
    from synod.cli.roster import Roster

    roster, roles = Roster(cluster), {*team_roles(name), maintainer_role(name)}
    for user in users:
        if not any(roles.intersection(each.removed_roles) for each in roster.find(user)):
            problem = f"'{user}' was not removed from the team '{name}': see `synod user restrictions`"
            raise AuthChangeFailed(problem, AuthFailure.ROLE_NOT_GRANTED)
    for user in dict.fromkeys(users):
        cluster.restore_roles(user, sorted(roles))
    lines = [f"{user} rejoins {name} at the next sign-in, if the groups say so" for user in users]
    return {"team": name, "restored": users}, lines


def _require_team(cluster: Auth, name: str) -> AuthRecords:
    from replica.client import AuthChangeFailed
    from replica.kv.operations import AuthFailure

    records = cluster.describe()
    if sum(team_of_role(role) == name for role in records.roles if name) < len(team_roles(name)):
        raise AuthChangeFailed(f"there is no team '{name}': run `synod team add` first", AuthFailure.ROLE_UNKNOWN)
    return records


@team.command("list", epilog=EXIT_STATUS_HELP)
@connection_options
def list_teams(as_json: bool, **connection: Any) -> None:
    """List your teams; for an administrator, all of them with their members.

    Members who are expired or suspended are marked. Blocked people are members of no team.
    """
    from replica.client.teams import teams_of
    from synod.cli.roster import Roster

    facts: list[dict[str, Any]] = []
    lines = []
    with exit_on_error(as_json=as_json), open_store(**connection) as store:
        rights = store.auth.whoami().rights
        roster = Roster(store.auth) if rights.admin and rights.writable.covers(b"", b"") else None
        for name in store.call(teams_of):
            members, member_lines = ({}, []) if roster is None else _report_members(roster, name)
            facts.append({"name": name, "prefix": team_prefix(name), **members})
            lines += [name, *member_lines]
    print_report((facts, lines), as_json=as_json)


def _report_members(roster: Roster, name: str) -> Report:
    def holders(role: str) -> list[str]:
        return [user.name for user in roster.records.users if role in user.roles]

    reader, writer = team_roles(name)
    members = {"readers": holders(reader), "writers": holders(writer)}
    if maintainers := holders(maintainer_role(name)):
        members["maintainers"] = maintainers
    if removed := {each.person.name for each in roster.restrictions if {reader, writer} <= set(each.removed_roles)}:
        members["removed"] = sorted(removed)
    states = {user: roster.state_of(user) for users in members.values() for user in users}
    inactive = {user: state for user, state in states.items() if state != "active"}
    lines = [f"  {access}: {', '.join(map(roster.mark, users))}" for access, users in members.items() if users]
    return {**members, "states": inactive} if inactive else members, lines

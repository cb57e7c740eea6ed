"""The access control commands: `synod user`, `synod role` and `synod auth`."""

from __future__ import annotations

import functools
import os
import sys
from collections.abc import Callable, Iterable
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import click

from replica.text.output import json_text, printable
from synod.cli.arguments import Duration, reject_options
from synod.cli.connection import connection_options, open_store
from synod.cli.exit_status import EXIT_STATUS_HELP, exit_on_error
from synod.cli.summaries import SummaryGroup

if TYPE_CHECKING:
    from replica.client import Auth
    from replica.kv.auth.records import Access
    from replica.kv.operations import AuthStatus

Report = tuple[Any, Iterable[str]]
"""A command's output, as JSON and as lines."""

_CONNECTION = ("endpoints", "timeout_s", "tls_authority", "tls_certificate", "tls_key", "token")


def auth_command(group: click.Group, name: str) -> Callable[[Callable[..., Report]], click.Command]:
    """Register a function that takes the cluster's `Auth` and its own arguments, and print what it returns."""

    def register(function: Callable[..., Report]) -> click.Command:
        @functools.wraps(function)
        def run(*, as_json: bool, **arguments: Any) -> None:
            connection = {option: arguments.pop(option) for option in _CONNECTION}
            with exit_on_error(as_json=as_json), open_store(**connection) as store:
                report = function(store.auth, **arguments)
            print_report(report, as_json=as_json)

        return group.command(name, epilog=EXIT_STATUS_HELP)(connection_options(run))

    return register


def print_report(report: Report, *, as_json: bool) -> None:
    facts, lines = report
    for line in [json_text(facts)] if as_json else map(printable, lines):
        click.echo(line)


def _report(status: AuthStatus, line: str) -> Report:
    return {"enabled": status.enabled, "auth_revision": status.auth_revision}, [line]


def _read_password(
    name: str, *, password_stdin: bool, no_password: bool = False, new: bool = True, label: str = "Password"
) -> str | None:
    if no_password and password_stdin:
        raise click.UsageError("--no-password and --password-stdin exclude each other")
    if no_password:
        return None
    if password_stdin:
        return sys.stdin.readline().rstrip("\r\n")
    prompt = printable(f"{label} of {name}")
    try:
        return str(click.prompt(prompt, hide_input=True, confirmation_prompt=new, err=True))
    except click.Abort as abort:
        if not isinstance(abort.__context__, EOFError):  # Ctrl-C
            raise
        raise click.ClickException(
            "the input ended at the password prompt (it had no effect; in a script, pass --password-stdin)"
        ) from None


_password_stdin = click.option("--password-stdin", is_flag=True, help="Read the password from standard input.")
_no_password = click.option("--no-password", is_flag=True, help="Identify the user by certificate or token only.")
with_role_option = click.option(
    "--with-role", "roles", multiple=True, metavar="ROLE", help="Include this explicit role of the user (repeatable)."
)
_prefix = click.option("--prefix", is_flag=True, help="All keys that begin with KEY.")

# ---------------------------------------------------------------------------------------------------------------- users


@click.group(
    cls=SummaryGroup,
    sections={
        "Users": ("add", "list", "passwd", "delete", "grant-role", "revoke-role"),
        "Single sign-on": ("block", "unblock", "restore-role", "restrictions"),
    },
)
def user() -> None:
    """Manage the cluster's users."""


@auth_command(user, "add")
@click.argument("name")
@_password_stdin
@_no_password
def add_user(cluster: Auth, name: str, **source: Any) -> Report:
    """Create a user, and prompt for its password."""
    return _report(cluster.add_user(name, _read_password(name, **source)), f"user {name} added")


@auth_command(user, "passwd")
@click.argument("name")
@_password_stdin
@_no_password
def set_password(cluster: Auth, name: str, **source: Any) -> Report:
    """Change a user's password, which ends its logins."""
    return _report(cluster.set_password(name, _read_password(name, **source)), f"password of {name} changed")


@auth_command(user, "delete")
@click.argument("name")
def delete_user(cluster: Auth, name: str) -> Report:
    """Remove a user, and revoke its tokens. To keep out a person of single sign-on, use `block`."""
    from synod.cli.roster import Roster, warn

    roster = Roster(cluster)
    for namesake in roster.namesakes_of(name):  # first, because there may be no user of exactly this name
        roster.warn_of_namesake(namesake, "is not deleted")
    status = cluster.delete_user(name)
    if name in roster.external_users and roster.state_of(name) != "blocked":
        remedy = "it has no address, so it can be blocked only after its next sign-in"
        if address := roster.address_of(name):
            remedy = f"`synod user block {address}` prevents that"
        warn(f"{name} can sign in again while the provider allows it: {remedy}")
    return _report(status, f"user {name} deleted")


@auth_command(user, "grant-role")
@click.argument("name")
@click.argument("role")
def grant_role(cluster: Auth, name: str, role: str) -> Report:
    """Give a user a role. The role root is built in, and may do everything."""
    return _report(cluster.grant_role(name, role), f"role {role} granted to {name}")


@auth_command(user, "revoke-role")
@click.argument("name")
@click.argument("role")
def revoke_role(cluster: Auth, name: str, role: str) -> Report:
    """Take a role from a user. No single sign-on gives it back before `restore-role`."""
    from replica.kv.features import LEVEL_6
    from synod.cli.roster import read_details, warn

    is_external = any(each.name == name for each in read_details(cluster).external_users)
    is_undone = is_external and cluster.whoami().feature_level < LEVEL_6
    status = cluster.revoke_role(name, role)
    if is_undone:
        warn(f"below feature level 6, the groups of {name} give the role back at the next sign-in")
    return _report(status, f"role {role} revoked from {name}")


@auth_command(user, "list")
def list_users(cluster: Auth) -> Report:
    """List the users with their roles, and mark those who are expired, suspended or blocked."""
    from synod.cli.roster import Roster, warn

    facts, lines, roster = [], [], Roster(cluster)
    for record in roster.records.users:
        has_password = record.password_revision > 0
        facts.append({"name": record.name, "roles": record.roles, "has_password": has_password})
        note = "" if has_password else " (no password)"
        if (external := roster.external_users.get(record.name)) is not None:
            expires = datetime.fromtimestamp(external.expires_at, UTC).isoformat(timespec="seconds")
            address = roster.people[record.name].address if record.name in roster.people else ""
            facts[-1] |= {"issuer": external.issuer, "subject": external.subject, "expires": expires}
            facts[-1] |= {"address": address, "state": roster.state_of(record.name)}
            note = f" (until {expires}; {external.subject} at {external.issuer})"
        if roster.is_misnamed(record.name):
            warn(f"{record.name} is a local user, which no provider and no block controls: delete it if it is unused")
        lines.append(f"{roster.mark(record.name)}: {', '.join(record.roles) or 'no roles'}{note}")
    return facts, lines


@auth_command(user, "block")
@click.argument("person")
def block(cluster: Auth, person: str) -> Report:
    """End the tokens and sessions of a person of single sign-on, and refuse further sign-ins.

    PERSON is a user's name or an e-mail address. Every user with the same verified address is blocked too. If no
    user has the address and some have no verified one, the exit status is 1, since the person's tokens may still work.
    """
    from synod.cli.roster import Roster, describe_person, describe_restriction, warn
    from synod.filestore.listing import abbreviate

    cluster.block(person)
    roster = Roster(cluster)
    found = roster.find(person)
    if not any(each.person.subject for each in found):
        unknown = [
            name for name, each in roster.people.items() if not each.address and roster.state_of(name) != "blocked"
        ]
        if unknown:
            raise click.ClickException(
                f"{found[0].person.address} can no longer sign in, but no token or session has ended. The provider has "
                f"verified no address for {abbreviate(unknown, 20)}: if the person is one of them, block that name too"
            )
        warn(f"no user has the address {found[0].person.address}, so no token has ended: see `synod user list`")
    if not any(each.person.address for each in found):
        warn(f"{person} has no verified address, so the block does not cover another account at the provider")
    for name in (person, *roster.namesakes_of(person)):
        if roster.state_of(name) != "blocked" and any(name == each.name for each in roster.records.users):
            roster.warn_of_namesake(name, "is not blocked")
    return list(map(describe_restriction, found)), [f"blocked {describe_person(each.person)}" for each in found]


@auth_command(user, "unblock")
@click.argument("person")
def unblock(cluster: Auth, person: str) -> Report:
    """Let a blocked person sign in again. The earlier tokens stay revoked."""
    from replica.client import AuthChangeFailed
    from replica.kv.operations import AuthFailure
    from synod.cli.roster import Roster, describe_person, describe_restriction, warn

    blocked = [each.person for each in Roster(cluster).find(person) if each.blocked]
    if not blocked:
        raise AuthChangeFailed(f"'{person}' is not blocked: see `synod user restrictions`", AuthFailure.USER_UNKNOWN)
    cluster.unblock(person)
    found = Roster(cluster).find(person)
    if remaining := [each.person for each in found if each.blocked]:
        warn(f"another block applies to {remaining[0].name}: see `synod user restrictions`")
    lifted = [each for each in blocked if each not in remaining]
    return list(map(describe_restriction, found)), [f"unblocked {describe_person(each)}" for each in lifted]


@auth_command(user, "restore-role")
@click.argument("person")
@click.argument("role")
def restore_role(cluster: Auth, person: str, role: str) -> Report:
    """Lift the revocation of a role from a person of single sign-on, whose groups then decide again."""
    from replica.client import AuthChangeFailed
    from replica.kv.operations import AuthFailure
    from synod.cli.roster import Roster

    if not any(role in each.removed_roles for each in Roster(cluster).find(person)):
        problem = f"the role '{role}' was not revoked from '{person}': see `synod user restrictions`"
        raise AuthChangeFailed(problem, AuthFailure.ROLE_NOT_GRANTED)
    line = f"{person} gets the role {role} at the next sign-in, if the groups give it"
    return _report(cluster.restore_roles(person, [role]), line)


@auth_command(user, "restrictions")
def list_restrictions(cluster: Auth) -> Report:
    """List the blocks and the removed roles of single sign-on, also those of deleted users."""
    from synod.cli.roster import Roster, describe_person, describe_restriction

    restrictions, lines = Roster(cluster).restrictions, []
    for each in restrictions:
        effects = ["blocked"] if each.blocked else []
        if each.removed_roles:
            effects.append(f"without {', '.join(each.removed_roles)}")
        lines.append(f"{describe_person(each.person)}: {'; '.join(effects)}")
    return list(map(describe_restriction, restrictions)), lines


# ---------------------------------------------------------------------------------------------------------------- roles


@click.group(cls=SummaryGroup)
def role() -> None:
    """Manage the cluster's roles."""


@auth_command(role, "add")
@click.argument("name")
@click.option("--explicit", is_flag=True, help="A token has it only if it was created with --with-role.")
def add_role(cluster: Auth, name: str, explicit: bool) -> Report:
    """Create a role without permissions."""
    return _report(cluster.add_role(name, explicit=explicit), f"role {name} added")


@auth_command(role, "delete")
@click.argument("name")
def delete_role(cluster: Auth, name: str) -> Report:
    """Remove a role, also from its users."""
    return _report(cluster.delete_role(name), f"role {name} deleted")


@auth_command(role, "grant-permission")
@click.argument("name")
@click.argument("access", type=click.Choice(["read", "write", "readwrite"]))
@click.argument("key", required=False)
@click.argument("end", required=False)
@_prefix
@click.option("--all", "all_keys", is_flag=True, help="Instead of KEY: every key of the store.")
def grant_permission(cluster: Auth, name: str, access: Access, *, all_keys: bool, **keys: Any) -> Report:
    """Give a role access to KEY, or to the keys from KEY up to but excluding END ('' for no end)."""
    if all_keys:
        if keys["key"] is not None or keys["prefix"]:
            raise click.UsageError("--all excludes KEY and --prefix; nothing was granted")
        keys = {"key": "", "end": None, "prefix": True}
    elif not keys["key"]:  # an unset shell variable would select every key
        raise click.UsageError("KEY is missing or empty, so nothing was granted; for every key, pass --all")
    return _report(cluster.grant_permission(name, access, **_select_keys(**keys)), f"role {name} updated")


@auth_command(role, "revoke-permission")
@click.argument("name")
@click.argument("key")
@click.argument("end", required=False)
@_prefix
def revoke_permission(cluster: Auth, name: str, **keys: Any) -> Report:
    """Remove the permission that was granted with the same KEY, END and --prefix; for --all, give '' --prefix."""
    from replica.client import AuthChangeFailed
    from replica.kv.operations import AuthFailure

    try:
        return _report(cluster.revoke_permission(name, **_select_keys(**keys)), f"role {name} updated")
    except AuthChangeFailed as error:
        if error.code == AuthFailure.PERMISSION_NOT_GRANTED:
            error.advice = "give the same KEY, END and --prefix as in the grant, which `synod role list` shows"
        raise


@auth_command(role, "list")
def list_roles(cluster: Auth) -> Report:
    """List the roles with their permissions."""
    from synod.cli.roster import read_details

    facts, lines = [], []
    explicit = read_details(cluster).explicit_roles
    for record in cluster.describe().roles:
        permissions, shown = _report_ranges((granted.access, *granted.interval) for granted in record.permissions)
        facts.append({"name": record.name, "permissions": permissions})
        heading = record.name
        if record.name in explicit:
            facts[-1]["explicit"] = True
            heading += " (explicit)"
        lines += [heading, *shown]
    return facts, lines


def _select_keys(key: str, end: str | None, *, prefix: bool) -> dict[str, bytes | None]:
    if end is None:
        return {"prefix" if prefix else "key": os.fsencode(key)}
    if prefix:
        raise click.UsageError("END and --prefix exclude each other")
    return {"first": os.fsencode(key), "last": os.fsencode(end) or None}


def _report_ranges(ranges: Iterable[tuple[str, bytes, bytes]]) -> Report:
    from replica.kv.operations import prefix_end
    from synod.cli.encoding import escape_bytes, jsonable

    facts, lines = [], []
    for access, first, last in ranges:
        if first <= b"\x00" and not last:
            keys = "all keys"
        elif last == first + b"\x00":
            keys = f"key {escape_bytes(first)}"
        elif last == prefix_end(first):
            keys = f"prefix {escape_bytes(first)}"
        else:
            keys = f"from {escape_bytes(first)}" + (f" to {escape_bytes(last)}" if last else "")
        facts.append({"access": access, "first": jsonable(first), "last": jsonable(last)})
        lines.append(f"  {access} {keys}")
    return facts, lines


# ------------------------------------------------------------------------------------------------------- authentication

_SECTIONS = {
    "Sign in": ("login", "whoami", "passwd", "logout"),
    "Give your programs tokens": ("create-token", "tokens", "revoke-token"),
    "Administer the cluster": ("status", "enable", "disable", "strict-leases"),
}


@click.group(cls=SummaryGroup, sections=_SECTIONS)
def auth() -> None:
    """Enable or disable authentication; log in, and manage your own password and tokens."""


@auth_command(auth, "enable")
def enable(cluster: Auth) -> Report:
    """Deny anonymous clients on every replica. The user root must have the role root."""
    return _report(cluster.enable(), "authentication enabled")


@auth_command(auth, "disable")
def disable(cluster: Auth) -> Report:
    """Admit anonymous clients. Users and roles are kept."""
    return _report(cluster.disable(), "authentication disabled: replicas without a token file admit every client")


@auth_command(auth, "status")
def status(cluster: Auth) -> Report:
    """Show whether authentication is enabled."""
    current = cluster.status()
    by_file = ", but this replica's token file requires it" if not current.enabled and cluster.whoami().required else ""
    state = "enabled" if current.enabled else "disabled"
    return _report(current, f"authentication is {state}{by_file} (auth revision {current.auth_revision})")


@auth_command(auth, "strict-leases")
@click.argument("setting", type=click.Choice(["on", "off"]), required=False)
def strict_leases(cluster: Auth, setting: str | None) -> Report:
    """Show or set whether renewing and listing leases need rights to their keys."""
    from synod.cli.roster import read_details

    if setting is not None:
        cluster.set_strict_leases(setting == "on")
    strict = read_details(cluster).strict_leases
    return {"strict_leases": strict}, [f"strict leases are {'on' if strict else 'off'}"]


@auth_command(auth, "whoami")
def whoami(cluster: Auth) -> Report:
    """Show this client's identity and rights."""
    identity = cluster.whoami()
    rights = identity.rights
    by_access = {"read": rights.readable, "write": rights.writable}
    ranges, lines = _report_ranges((access, *ends) for access, keys in by_access.items() for ends in keys.intervals)
    facts = {"name": identity.name, "user": identity.user, "required": identity.required, "admin": rights.admin}
    holder = rights.subject if identity.required else "anonymous (authentication is not required)"
    return {**facts, "permissions": ranges}, [holder, *(["  admin"] if rights.admin else []), *lines]


@auth.command(epilog=EXIT_STATUS_HELP)
@click.argument("name")
@click.option("--hours", type=Duration("h", min_open=True), default=12, show_default=True, help="Validity.")
@_password_stdin
@with_role_option
@connection_options
def login(
    name: str, hours: float, roles: tuple[str, ...], password_stdin: bool, as_json: bool, **connection: Any
) -> None:
    """Prompt for a user's password, and print a login token for SYNOD_TOKEN."""
    from replica.access.passwords import password_token

    connection["token"] = password_token(name, _read_password(name, password_stdin=password_stdin, new=False) or "")
    with exit_on_error(as_json=as_json), open_store(**connection) as store:
        token = store.auth.login(ttl_s=3600 * hours, roles=roles)
    click.echo(json_text({"token": token}) if as_json else token)


@auth_command(auth, "logout")
def logout(cluster: Auth) -> Report:
    """Revoke the login token that you use now."""
    return _report(cluster.logout(), "logged out")


@auth.command(epilog=EXIT_STATUS_HELP)
@click.argument("name")
@click.option("--password-stdin", is_flag=True, help="Read the old and then the new password from standard input.")
@connection_options
def passwd(name: str, password_stdin: bool, as_json: bool, **connection: Any) -> None:
    """Change your own password, given the old one. Your login tokens end."""
    from replica.access.passwords import password_token

    connection["token"] = password_token(name, _read_password(name, password_stdin=password_stdin, new=False) or "")
    password = _read_password(name, password_stdin=password_stdin, label="New password") or ""
    with exit_on_error(as_json=as_json), open_store(**connection) as store:
        report = _report(store.auth.set_own_password(password), f"password of {name} changed")
    print_report(report, as_json=as_json)


@auth.command("create-token", epilog=EXIT_STATUS_HELP)
@click.argument("name")
@click.option("--user", "login", metavar="USER", help="Prompt for this user's password, so that the token can last.")
@_password_stdin
@click.option("--read-only", is_flag=True, help="The token may not write.")
@click.option("--prefix", "prefixes", multiple=True, help="Confine it to the keys with this prefix (repeatable).")
@click.option("--days", type=Duration("d", min_open=True), help="Validity.  [default: unlimited]")
@with_role_option
@connection_options
def create_token(
    *,
    name: str,
    login: str | None,
    password_stdin: bool,
    read_only: bool,
    prefixes: tuple[str, ...],
    days: float | None,
    roles: tuple[str, ...],
    as_json: bool,
    **connection: Any,
) -> None:
    """Create a token with your own rights or fewer, and print it once.

    Unless you give your password or are an administrator, it ends with the token that you use now.
    """
    from replica.access.passwords import parse_password_token, password_token

    if login:
        password = _read_password(login, password_stdin=password_stdin, new=False)
        connection["token"] = password_token(login, password or "")
    else:
        reject_options("needs --user", "password_stdin")
    with exit_on_error(as_json=as_json), open_store(**connection) as store:
        lasts = parse_password_token(connection["token"]) or store.auth.whoami().rights.admin
        token = store.auth.create_own_token(
            name, read_only=read_only, prefixes=map(os.fsencode, prefixes), ttl_s=days and 86_400 * days, roles=roles
        )
    if not lasts:
        click.echo("Warning: it ends with the token that you use now. For one that lasts, add --user", err=True)
    click.echo(json_text({"token": token}) if as_json else token)


@auth_command(auth, "tokens")
def list_own_tokens(cluster: Auth) -> Report:
    """List the tokens that you have created."""
    from replica.client import Unsupported
    from synod.cli.encoding import describe_token, format_token

    try:
        token_roles = cluster.account().token_roles
    except Unsupported:  # below feature level 5
        token_roles = {}
    rows = [describe_token(each, with_role=True, roles=token_roles.get(each.name, ())) for each in cluster.own_tokens()]
    return rows, list(map(format_token, rows))


@auth_command(auth, "revoke-token")
@click.argument("name")
def revoke_own_token(cluster: Auth, name: str) -> Report:
    """Revoke a token that you have created."""
    return _report(cluster.revoke_own_token(name), f"token {name} revoked")

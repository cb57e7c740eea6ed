"""The ``synod certs`` and ``synod token`` commands: issue TLS certificates and access tokens."""

from __future__ import annotations

import datetime as dt
import secrets
import time
import tomllib
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import click
import tomli_w
from click.core import ParameterSource

from deploy.security.certificates import AUTHORITY, DAYS, CertificateAuthority, CertificateError, canonical_host
from deploy.security.token_file import edit_entries
from replica.access.passwords import hash_token
from replica.files.atomic_files import write_atomically
from replica.files.textfiles import TextFileError, read_text
from replica.kv.auth.records import Token
from replica.text.output import json_text, printable
from synod.cli.arguments import Duration, reject_options
from synod.cli.auth import with_role_option
from synod.cli.connection import connection_options, open_store
from synod.cli.exit_status import exit_on_error

TOKEN_BYTES = 32
LOOPBACK = ("localhost", "127.0.0.1", "::1")
DAYS_MAX = 36_500
"""The CA certificate is valid ten times as long, and years have four digits."""


@click.command()
@click.argument("folder", metavar="DIRECTORY", type=click.Path(path_type=Path, file_okay=False))
@click.option(
    "--replica", "replicas", type=click.IntRange(min=1), multiple=True, metavar="ID", help="Issue for a replica."
)
@click.option("--replicas", "count", type=click.IntRange(min=1), metavar="N", help="Issue for replicas 1 to N.")
@click.option(
    "--host", "hosts", multiple=True, help="A name or address of the servers.  [default: localhost, 127.0.0.1, ::1]"
)
@click.option("--client", "clients", multiple=True, metavar="NAME", help="Issue for a client.")
@click.option("--server", "servers", multiple=True, metavar="NAME", help="Issue for another server, such as a console.")
@click.option("--days", type=Duration("d", min=1, max=DAYS_MAX), default=DAYS, show_default=True, help="Validity.")
@click.option("--renew", is_flag=True, help="Replace existing certificates; replicas reload them automatically.")
def certs(
    *,
    folder: Path,
    replicas: tuple[int, ...],
    count: int | None,
    hosts: tuple[str, ...],
    clients: tuple[str, ...],
    days: float,
    renew: bool,
    servers: tuple[str, ...] = (),
) -> None:
    """Issue certificates in DIRECTORY, creating a certificate authority (CA) there if necessary.

    For tests and self-managed clusters: the CA's key is stored in the directory. Each name gets NAME.pem and NAME.key;
    a replica's name is replica-ID. Existing certificates are kept unless --renew is given.

    A renewed certificate keeps its hosts, and gains those of --host; to drop one, remove the certificate first. Without
    a replica or a client, --renew renews them all.
    """
    wanted = sorted({*replicas, *(range(1, count + 1) if count else ())})
    renew_all = renew and not (wanted or clients or servers)
    existing = {path.stem for path in folder.glob("*.pem")}
    if not (wanted or servers or renew_all):
        reject_options("needs --replica, --replicas or --server", "hosts")
    if renew_all and not existing - {AUTHORITY}:
        raise click.ClickException(f"{folder} has no certificate to renew; check the directory's name")
    if renew:
        _require_issued(folder, existing, [*(f"replica-{replica}" for replica in wanted), *servers, *clients])
    try:
        authority = CertificateAuthority(folder, days=days)
        if renew_all:
            wanted, names = authority.issued()
            clients = tuple(names)
        known = {replica: authority.hosts_of(replica) for replica in wanted}
        added = [canonical_host(host) for host in hosts]
        issued = []
        for replica, kept in known.items():
            issued.append(authority.replica(replica, kept + added or LOOPBACK, renew=renew))
        issued += [authority.client(each, renew=renew, hosts=added or LOOPBACK) for each in servers]
        problems = list(_find_missing_hosts(authority, [files.certificate.stem for files in issued], added))
        issued += [authority.client(each, renew=renew) for each in clients]
    except CertificateError as error:
        raise click.ClickException(str(error)) from None
    issued_names = [files.certificate.stem for files in issued]
    if renew_all:
        problems += [
            f"{name}.pem was not renewed, because {name}.key is missing or another CA issued it; renew it with "
            "--replica, --client or --server"
            for name in sorted(existing - {AUTHORITY, *issued_names})
        ]
    click.echo(printable(f"authority: {folder / 'authority.pem'}"))
    for files in issued:
        click.echo(printable(f"{files.certificate.stem}: {files.certificate} {files.key}"))
    if problems:
        raise click.ClickException(". ".join(problems))


def _require_issued(folder: Path, existing: set[str], names: list[str]) -> None:
    """Refuse a renewal that would create a CA or a certificate, since the directory or a name may be mistyped."""
    if absent := [name for name in (AUTHORITY, *names) if name not in existing]:
        raise click.ClickException(
            f"{folder} has no certificate to renew for {', '.join(absent)}, so nothing was changed: check the names, "
            "or issue a first one without --renew"
        )


def _find_missing_hosts(authority: CertificateAuthority, names: list[str], hosts: list[str]) -> Iterator[str]:
    """Describe each certificate that was kept, although it lacks one of the hosts."""
    for name in names:
        if missing := [host for host in hosts if host not in authority.alternative_names(name)]:
            yield f"{name} lacks {', '.join(missing)}; --renew adds hosts"


@click.command()
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False), required=False)
@click.option("--name", help="The token's owner; identifies the client.")
@click.option("--role", type=click.Choice(["read", "write", "admin"]), help="Required for a new token.")
@click.option(
    "--prefix", "prefixes", multiple=True, help="Allow keys with this prefix (repeatable).  [default: all keys]"
)
@click.option("--user", metavar="USER", help="Give it this user's rights, in place of a role. Not with FILE.")
@with_role_option
@click.option("--expires", type=Duration(min=1, needs_unit=True), help="Validity, such as 12h or 90d.")
@click.option("--update", is_flag=True, help="Set the given role, prefixes or expiry of NAME; the token stays valid.")
@click.option("--rotate", is_flag=True, help="Replace the token of NAME with a new one of equal expiry, and print it.")
@click.option("--revoke", is_flag=True, help="Remove every token of NAME.")
@click.option("--list", "listing", is_flag=True, help="List the tokens.")
@click.option("--import", "importing", is_flag=True, help="Copy the tokens of FILE into the cluster.")
@connection_options
def token(
    file: Path | None,
    name: str | None,
    role: str | None,
    prefixes: tuple[str, ...],
    expires: float | None,
    *,
    update: bool = False,
    rotate: bool = False,
    revoke: bool = False,
    user: str | None = None,
    roles: tuple[str, ...] = (),
    listing: bool = False,
    importing: bool = False,
    as_json: bool = False,
    **connection: Any,
) -> None:
    """Create a token and print it once; or update, rotate, revoke, list or import tokens.

    Without FILE, the token is in the cluster's replicated state, and a change holds on every replica at once. --revoke
    then also overrides the replicas' files.

    FILE is a replica's security.tokens file, which it reloads automatically. If a cluster is named or chosen, a token
    that --revoke or --rotate removes from FILE is also revoked there.
    """
    if roles and (not user or update or rotate):
        raise click.UsageError("--with-role is for a new token with --user")
    if listing or importing:
        if any((name, role, prefixes, expires, user, update, rotate, revoke, listing and importing)):
            raise click.UsageError("--list and --import take only FILE and the connection options")
        _list_or_import(file, connection, importing=importing, as_json=as_json)
        return
    if name is None:
        raise _missing("name")
    if user is not None and any((file, role, prefixes, not user)):
        raise click.UsageError("--user needs a name, and excludes FILE, --role and --prefix")
    secret = secrets.token_urlsafe(TOKEN_BYTES)
    adding = not (update or rotate or revoke)
    fields = _token_fields(role, prefixes, expires, user)
    if adding or rotate:
        fields = {"sha256": hash_token(secret), **fields}
    _check_fields(fields, adding=adding, update=update, revoke=revoke)
    name = _utf8(name, "--name")
    keeps_expiry, note, problem = rotate and expires is None, "", ""
    if file is None:
        from deploy.security.cluster_tokens import set_token

        with exit_on_error(as_json=as_json), open_store(**connection) as store:
            if keeps_expiry:
                note = _check_kept_expiry(store.auth.describe().tokens, name)
            if revoke:
                store.auth.revoke_token(name)
            else:
                set_token(store.auth, name, fields, adding=adding, roles=roles)
    else:
        if keeps_expiry:
            note = _check_kept_expiry(_read_tokens(file), name)
        if revoke or rotate:
            problem = _revoke_in_cluster(file, name, connection, rotating=rotate, as_json=as_json)
        else:
            reject_options("has no effect on FILE: for a token of the cluster, leave out FILE", "endpoints")
        _change_file(file, name, None if revoke else fields, adding=adding)
    if "sha256" in fields:
        click.echo(json_text({"token": secret}) if as_json else secret)
    if note:
        click.echo(note, err=True)
    if problem:
        raise click.ClickException(f"{file} is changed, but the old token is {problem}")


def _check_kept_expiry(tokens: Iterable[Token], name: str) -> str:
    """Return a note on the expiry that a rotation of ``name`` keeps. Raises `click.ClickException` if it has passed."""
    named = [token for token in tokens if token.name == name]
    if len(named) != 1 or named[0].expires_at is None:
        return ""
    expires_at = named[0].expires_at
    when = dt.datetime.fromtimestamp(max(0, expires_at), dt.UTC).isoformat(timespec="seconds")
    if expires_at <= time.time():
        raise click.ClickException(
            f"the token {name!r} expired at {when}, and a rotation keeps that time; nothing was changed: add --expires"
        )
    return f"The new token expires at {when}, as the old one did; --update --expires changes that."


def _token_fields(
    role: str | None, prefixes: tuple[str, ...], expires: float | None, user: str | None
) -> dict[str, object]:
    """Return the fields that the options set, as a token file has them."""
    fields: dict[str, object] = {}
    if role is not None:
        fields["role"] = role
    if prefixes:
        fields["prefixes"] = [_utf8(prefix, "--prefix") for prefix in prefixes]
    if expires is not None:
        fields["expires"] = _expiry(expires).replace(microsecond=0)
    if user is not None:
        fields["user"] = user
    return fields


def _check_fields(fields: dict[str, object], *, adding: bool, update: bool, revoke: bool) -> None:
    if adding and "user" not in fields and "role" not in fields:
        raise _missing("role")
    if revoke and (fields or update):
        raise click.UsageError("--revoke takes no other option than --name")
    if update and not fields:
        raise click.UsageError("--update needs --role, --prefix or --expires")


def _missing(name: str) -> click.MissingParameter:
    options = click.get_current_context().command.params
    return click.MissingParameter(param=next(option for option in options if option.name == name))


def _list_or_import(file: Path | None, connection: dict[str, Any], *, importing: bool, as_json: bool) -> None:
    from deploy.security.cluster_tokens import describe_token, import_tokens, list_tokens
    from synod.cli.encoding import format_token

    if importing and file is None:
        raise _missing("file")
    if file is not None and not importing:
        rows = [describe_token(entry, "file") for entry in _read_tokens(file)]
    else:
        with exit_on_error(as_json=as_json), open_store(**connection) as store:
            rows = list_tokens(store.auth) if file is None else list(import_tokens(store.auth, _read_tokens(file)))
    if as_json:
        click.echo(json_text(rows))
        return
    for row in rows:
        click.echo(printable(f"{row['name']}: {row['outcome']}" if importing else format_token(row)))


def _revoke_in_cluster(file: Path, name: str, connection: dict[str, Any], *, rotating: bool, as_json: bool) -> str:
    """Revoke a file's tokens of ``name`` in the cluster, and return what has failed.

    Only with ``--endpoints`` does a failure keep the file from changing, which may be the way to revoke in an outage.
    """
    from replica.client import SynodError, Unsupported
    from replica.client.store_choice import find_choice

    source = click.get_current_context().get_parameter_source("endpoints")
    outcome = "not revoked in the cluster ({}): the token stays valid if it was imported or another file has it"
    reason = "no endpoints were given"
    if source is not ParameterSource.DEFAULT or find_choice(connection["endpoints"]):
        digests = [entry.digest for entry in _read_tokens(file) if entry.name == name]
        if rotating and len(digests) > 1:
            return ""  # the edit of the file is refused
        with exit_on_error(as_json=as_json), open_store(**connection) as store:
            try:
                for digest in digests:
                    store.auth.revoke_digest(digest)
            except Unsupported as error:
                reason = error.reason
            except SynodError as error:
                if source is ParameterSource.COMMANDLINE:
                    raise
                return outcome.format(error.reason)
            else:
                return ""
    click.echo(printable(f"Warning: {outcome.format(reason)}"), err=True)
    return ""


def _read_tokens(file: Path) -> list[Token]:
    from replica.node.clients.access import TokenFileError, Tokens

    try:
        return [entry.to_token() for entry in Tokens(str(file)).grants]
    except TokenFileError as error:
        raise click.ClickException(str(error)) from None


def _change_file(file: Path, name: str, fields: dict[str, object] | None, *, adding: bool) -> None:
    try:
        before = read_text(file) if file.exists() or not adding else "# Tokens of a Synod cluster: hashes only.\n"
        if adding and fields is not None:
            after = f"{before.rstrip()}\n\n[[tokens]]\n{tomli_w.dumps({'name': name, **fields})}"
        else:
            after = _edit(before, file, name, fields)
        _check(after, file)
        write_atomically(file.resolve(), after.encode(), mode=0o600)
    except OSError as error:
        raise click.ClickException(f"{file}: {error.strerror or error}") from None
    except TextFileError as error:
        raise click.ClickException(str(error)) from None


def _edit(text: str, file: Path, name: str, fields: dict[str, object] | None) -> str:
    """Set ``fields`` in the entries of ``name``, or remove the entries if ``fields`` is None."""
    try:
        edited, found = edit_entries(text, name, lambda entry: None if fields is None else entry | fields)
    except tomllib.TOMLDecodeError as error:
        raise click.ClickException(f"{file}: {error}; nothing was changed: edit the file by hand") from None
    if not found:
        raise click.ClickException(f"{file} has no [[tokens]] entry named {name!r}; nothing was changed")
    if found > 1 and fields is not None and "sha256" in fields:
        raise click.ClickException(f"{file} has {found} tokens named {name!r}; nothing was changed: use --revoke")
    return edited


def _check(text: str, file: Path) -> None:
    """Raise `click.ClickException` unless replicas would accept ``text`` as a tokens file."""
    from replica.node.clients.access import TokenFileError, parse_tokens

    try:
        parse_tokens(text, file)
    except TokenFileError as error:
        raise click.ClickException(f"{error}; no token was added: fix the file first") from None


def _utf8(argument: str, option: str) -> str:
    try:
        argument.encode()
    except UnicodeEncodeError:
        raise click.BadParameter(f"{argument!a} is not UTF-8", param_hint=option) from None
    return argument


def _expiry(validity_s: float) -> dt.datetime:
    try:
        return dt.datetime.now(dt.UTC) + dt.timedelta(seconds=validity_s)
    except (OverflowError, ValueError):
        raise click.BadParameter(f"that is beyond the year {dt.MAXYEAR}", param_hint="--expires") from None

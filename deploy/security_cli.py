"""The ``synod certs`` and ``synod token`` commands: issue TLS certificates and access tokens."""

from __future__ import annotations

import datetime as dt
import os
import re
import secrets
import tomllib
from pathlib import Path

import click
import tomli_w

from deploy.certificates import DAYS, CertificateAuthority, CertificateError
from deploy.token_file import edit_entries
from replica.output import printable
from replica.textfiles import TextFileError, read_text

TOKEN_BYTES = 32
DAYS_MAX = 36_500
"""The CA certificate is valid ten times as long, and years have four digits."""
_DURATION = re.compile(r"0*([1-9]\d*)([mhd])")
_UNITS = {"m": "minutes", "h": "hours", "d": "days"}


@click.command()
@click.argument("folder", metavar="DIRECTORY", type=click.Path(path_type=Path, file_okay=False))
@click.option(
    "--replica", "replicas", type=click.IntRange(min=1), multiple=True, metavar="ID", help="Issue for a replica."
)
@click.option("--replicas", "count", type=click.IntRange(min=1), metavar="N", help="Issue for replicas 1 to N.")
@click.option(
    "--host", "hosts", multiple=True, help="A name or address of the replicas.  [default: localhost, 127.0.0.1, ::1]"
)
@click.option("--client", "clients", multiple=True, metavar="NAME", help="Issue for a client.")
@click.option("--days", type=click.IntRange(1, DAYS_MAX), default=DAYS, show_default=True, help="Days of validity.")
@click.option("--renew", is_flag=True, help="Replace existing certificates; replicas reload them automatically.")
def certs(
    *,
    folder: Path,
    replicas: tuple[int, ...],
    count: int | None,
    hosts: tuple[str, ...],
    clients: tuple[str, ...],
    days: int,
    renew: bool,
) -> None:
    """Issue certificates in DIRECTORY, creating a certificate authority (CA) there if necessary.

    For tests and self-managed clusters: the CA's key is stored in the directory. Each name gets NAME.pem and NAME.key;
    a replica's name is replica-ID. Existing certificates are kept unless --renew is given.
    """
    wanted = sorted({*replicas, *(range(1, count + 1) if count else ())})
    try:
        authority = CertificateAuthority(folder, days=days)
        issued = [authority.replica(each, hosts or ("localhost", "127.0.0.1", "::1"), renew=renew) for each in wanted]
        issued += [authority.client(each, renew=renew) for each in clients]
    except CertificateError as error:
        raise click.ClickException(str(error)) from None
    click.echo(printable(f"authority: {folder / 'authority.pem'}"))
    for files in issued:
        click.echo(printable(f"{files.certificate.stem}: {files.certificate} {files.key}"))


@click.command()
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@click.option("--name", required=True, help="The token's owner; identifies the client.")
@click.option("--role", type=click.Choice(["read", "write", "admin"]), help="Required for a new token.")
@click.option(
    "--prefix", "prefixes", multiple=True, help="Allow keys with this prefix (repeatable).  [default: all keys]"
)
@click.option("--expires", metavar="30d", help="Validity: minutes (30m), hours (12h) or days (90d).")
@click.option("--update", is_flag=True, help="Set the given role, prefixes or expiry of NAME; the token stays valid.")
@click.option("--rotate", is_flag=True, help="Replace the token of NAME with a new one, and print it.")
@click.option("--revoke", is_flag=True, help="Remove every token of NAME.")
def token(
    file: Path,
    name: str,
    role: str | None,
    prefixes: tuple[str, ...],
    expires: str | None,
    *,
    update: bool = False,
    rotate: bool = False,
    revoke: bool = False,
) -> None:
    """Create a token, print it once and add its hash to FILE; or update, rotate or revoke one.

    FILE is the replicas' security.tokens file. They reload it automatically.
    """
    secret = secrets.token_urlsafe(TOKEN_BYTES)
    adding = not (update or rotate or revoke)
    fields: dict[str, object] = {"sha256": _hash(secret)} if adding or rotate else {}
    if role is not None:
        fields["role"] = role
    if prefixes:
        fields["prefixes"] = [_utf8(prefix, "--prefix") for prefix in prefixes]
    if expires is not None:
        fields["expires"] = _expiry(expires).replace(microsecond=0)
    if adding and role is None:
        (option,) = (each for each in click.get_current_context().command.params if each.name == "role")
        raise click.MissingParameter(param=option)
    if revoke and (fields or update):
        raise click.UsageError("--revoke takes no other option than --name")
    if update and not fields:
        raise click.UsageError("--update needs --role, --prefix or --expires")
    name = _utf8(name, "--name")
    try:
        before = read_text(file) if file.exists() or not adding else "# Tokens of a Synod cluster: hashes only.\n"
        if adding:
            after = f"{before.rstrip()}\n\n[[tokens]]\n{tomli_w.dumps({'name': name, **fields})}"
        else:
            after = _edit(before, file, name, None if revoke else fields)
        _check(after, file)
        staged = file.with_name(file.name + ".tmp")
        with os.fdopen(os.open(staged, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w", encoding="utf-8") as out:
            out.write(after)
        staged.replace(file)
    except OSError as error:
        raise click.ClickException(f"{file}: {error.strerror or error}") from None
    except TextFileError as error:
        raise click.ClickException(str(error)) from None
    if "sha256" in fields:
        click.echo(secret)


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


def _hash(secret: str) -> str:
    from replica.node.clients.access import hash_token

    return hash_token(secret)


def _expiry(text: str) -> dt.datetime:
    match = _DURATION.fullmatch(text)
    if match is None:
        raise click.BadParameter(f"{text!r} is not a number of minutes, hours or days, as 90d", param_hint="--expires")
    try:
        return dt.datetime.now(dt.UTC) + dt.timedelta(**{_UNITS[match[2]]: int(match[1])})
    except (OverflowError, ValueError):
        raise click.BadParameter(f"{text!r} is beyond the year {dt.MAXYEAR}", param_hint="--expires") from None

"""``synod certs`` and ``synod token``: certificates and tokens for a cluster of one's own."""

from __future__ import annotations

import datetime as dt
import os
import re
import secrets
import tomllib
from pathlib import Path

import click
import tomli_w

from deploy.certificates import DAYS, Authority, CertificateError
from deploy.token_file import edit_entries
from replica.output import printable
from replica.textfiles import TextFileError, read_text

TOKEN_BYTES = 32
DAYS_MAX = 36_500
"""Of a certificate: the authority holds ten times as long, and years have four digits."""
_DURATION = re.compile(r"0*([1-9]\d*)([mhd])")
_UNITS = {"m": "minutes", "h": "hours", "d": "days"}


@click.command()
@click.argument("folder", type=click.Path(path_type=Path, file_okay=False))
@click.option("--replica", "replicas", type=click.IntRange(min=1), multiple=True, metavar="ID", help="For a replica.")
@click.option("--replicas", "count", type=click.IntRange(min=1), metavar="N", help="For the replicas 1 to N.")
@click.option(
    "--host", "hosts", multiple=True, help="A name or address of the replicas.  [default: localhost, 127.0.0.1, ::1]"
)
@click.option("--client", "clients", multiple=True, metavar="NAME", help="For a client.")
@click.option("--days", type=click.IntRange(1, DAYS_MAX), default=DAYS, show_default=True, help="How long they hold.")
@click.option("--renew", is_flag=True, help="Replace certificates that are there; replicas take them up by themselves.")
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
    """Make certificates in FOLDER, and an authority for them if there is none.

    For tests and clusters of one's own: the authority's key lies in the folder. Each name gets NAME.pem and NAME.key; a
    replica's name is replica-ID. What is there already is kept, unless --renew.
    """
    wanted = sorted({*replicas, *(range(1, count + 1) if count else ())})
    try:
        authority = Authority(folder, days=days)
        made = [authority.replica(each, hosts or ("localhost", "127.0.0.1", "::1"), renew=renew) for each in wanted]
        made += [authority.client(each, renew=renew) for each in clients]
    except CertificateError as error:
        raise click.ClickException(str(error)) from None
    click.echo(printable(f"authority: {folder / 'authority.pem'}"))
    for files in made:
        click.echo(printable(f"{files.certificate.stem}: {files.certificate} {files.key}"))


@click.command()
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@click.option("--name", required=True, help="Whose it is; for people, and to tell clients apart.")
@click.option("--role", type=click.Choice(["read", "write", "admin"]), help="Required for a new token.")
@click.option("--prefix", "prefixes", multiple=True, help="Keys that it is good for; all, without one.")
@click.option("--expires", metavar="30d", help="How long it holds: minutes (30m), hours (12h) or days (90d).")
@click.option("--update", is_flag=True, help="Set the given role, prefixes or expiry of NAME; the token stays valid.")
@click.option("--rotate", is_flag=True, help="Replace the token of NAME by a new one, and print that.")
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
    """Make a token, print it once, and add its hash to FILE; or change or revoke one.

    FILE is what the replicas are given as security.tokens; they read it again by themselves.
    """
    made = secrets.token_urlsafe(TOKEN_BYTES)
    adding = not (update or rotate or revoke)
    fields: dict[str, object] = {"sha256": _digest(made)} if adding or rotate else {}
    if role is not None:
        fields["role"] = role
    if prefixes:
        fields["prefixes"] = [_text(prefix, "--prefix") for prefix in prefixes]
    if expires is not None:
        fields["expires"] = _until(expires).replace(microsecond=0)
    if adding and role is None:
        (option,) = (each for each in click.get_current_context().command.params if each.name == "role")
        raise click.MissingParameter(param=option)
    if revoke and (fields or update):
        raise click.UsageError("--revoke takes no other option than --name")
    if update and not fields:
        raise click.UsageError("--update needs --role, --prefix or --expires")
    name = _text(name, "--name")
    try:
        before = read_text(file) if file.exists() or not adding else "# Tokens of a Synod cluster: hashes alone.\n"
        if adding:
            after = f"{before.rstrip()}\n\n[[tokens]]\n{tomli_w.dumps({'name': name, **fields})}"
        else:
            after = _edited(before, file, name, None if revoke else fields)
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
        click.echo(made)


def _edited(text: str, file: Path, name: str, fields: dict[str, object] | None) -> str:
    """The file's text with these fields set in the entries of ``name``; without the entries if ``fields`` is None."""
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
    """Raises `click.ClickException` unless replicas would take ``text`` as the content of the file."""
    from replica.node.clients.access import TokenFileError, parse_tokens

    try:
        parse_tokens(text, file)
    except TokenFileError as error:
        raise click.ClickException(f"{error}; no token was added: mend the file first") from None


def _text(argument: str, option: str) -> str:
    try:
        argument.encode()
    except UnicodeEncodeError:
        raise click.BadParameter(f"{argument!a} is not UTF-8", param_hint=option) from None
    return argument


def _digest(made: str) -> str:
    from replica.node.clients.access import hash_token

    return hash_token(made)


def _until(text: str) -> dt.datetime:
    match = _DURATION.fullmatch(text)
    if match is None:
        raise click.BadParameter(f"{text!r} is not a number of minutes, hours or days, as 90d", param_hint="--expires")
    try:
        return dt.datetime.now(dt.UTC) + dt.timedelta(**{_UNITS[match[2]]: int(match[1])})
    except (OverflowError, ValueError):
        raise click.BadParameter(f"{text!r} is beyond the year {dt.MAXYEAR}", param_hint="--expires") from None

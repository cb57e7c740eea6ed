"""`synod use`, which chooses the store of programs and commands, and the messages about a change of that choice."""

from __future__ import annotations

import os
import shlex
from pathlib import Path
from typing import TYPE_CHECKING

import click

from replica.text.output import json_text, printable
from synod.cli.arguments import timeout_option
from synod.cli.connection import DEFAULT_ENDPOINTS, open_store, tls_options, token_option
from synod.cli.exit_status import EXIT_STATUS_HELP, exit_on_error

if TYPE_CHECKING:
    from replica.client.store_choice import StoreChoice


@click.command(epilog=EXIT_STATUS_HELP)
@click.argument("endpoints", metavar="[HOST:PORT,...|local:]", required=False)
@timeout_option(5.0, "How long to retry.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON, errors included.")
@tls_options
@token_option
def use(*, endpoints: str | None, timeout_s: float, as_json: bool, token: str, **tls: str) -> None:
    """Choose the cluster for programs and commands that name no store, or show the choice.

    The choice is recorded in SYNOD_HOME, with the cluster's id and the paths of the TLS files, but without a token.
    SYNOD_ENDPOINTS overrides it. With local:, it is withdrawn: runs then go to the local store, and the commands about
    keys and clusters to ports 7001 to 7003 of this machine.
    """
    import msgspec

    from replica.client.store_choice import read_choice

    with exit_on_error(as_json=as_json):
        if endpoints is None:
            choice = read_choice()
        else:
            choice = None if endpoints == "local:" else _identify(endpoints, timeout_s, token, tls)
            change_choice(choice, err=as_json)
    if as_json:
        click.echo(json_text(msgspec.to_builtins(choice)))
    elif endpoints is None:
        unchosen = f"no cluster is chosen: runs go to the local store, and commands about keys to {DEFAULT_ENDPOINTS}"
        click.echo(printable(f"{choice.description} is chosen, on the host {choice.host}" if choice else unchosen))
        _note_override()


def _identify(endpoints: str, timeout_s: float, token: str, tls: dict[str, str]) -> StoreChoice:
    """Ask the replicas which cluster they are. Raises `SynodError`."""
    from replica.client import InvalidArgument, Unavailable
    from replica.client.port import scheme_of
    from replica.client.store_choice import SCHEME, StoreChoice
    from replica.client.transport.addresses import FILE_SIGN
    from replica.client.transport.grpc import parse_endpoints
    from replica.text.addresses import is_loopback

    if scheme_of(endpoints) not in {"", "synod"} or endpoints.startswith(FILE_SIGN):
        raise InvalidArgument(f"{endpoints} is neither a list of addresses nor local:; name it in SYNOD_ENDPOINTS")
    given = parse_endpoints(endpoints)
    with open_store(endpoints=",".join(given), timeout_s=timeout_s, token=token, **tls) as store:
        replicas = store.status(timeout_s=timeout_s)
    clusters = {replica.cluster for replica in replicas if replica.reachable}
    if len(clusters) != 1:
        problem = "the endpoints belong to different clusters" if clusters else replicas[0].problem
        error = Unavailable(f"no cluster was chosen: {problem}")
        error.advice = "check the addresses, and that the cluster runs"
        raise error
    addresses = dict.fromkeys([*given, *(replica.endpoint for replica in replicas if replica.reachable)])
    paths = {name: path and os.path.abspath(path) for name, path in tls.items()}
    return StoreChoice(
        url=SCHEME + ",".join(addresses),
        cluster=clusters.pop(),
        is_host_local=any(map(is_loopback, addresses)),
        tls_authority=paths["tls_authority"],
        tls_certificate=paths["tls_certificate"],
        tls_key=paths["tls_key"],
    )


def change_choice(choice: StoreChoice | None, *, err: bool) -> None:
    """Record or withdraw the choice, and say so, and how to reach the runs in the store that it replaces."""
    from replica.client import InvalidArgument
    from replica.client.store_choice import SCHEME, choice_path, local_store, read_choice, write_choice

    try:
        earlier = read_choice()
    except InvalidArgument:  # this is the remedy
        earlier = None
    try:
        write_choice(choice)
    except OSError as error:
        raise click.ClickException(f"the choice of a store cannot be recorded in {choice_path()}: {error}") from None
    line = "programs and commands now use this cluster" if choice else "runs now go to the local store"
    if earlier is None and choice and local_store().is_dir():
        line += "; to reach the runs in the local store, pass --endpoints local:"
    elif earlier and not (choice and choice.url == earlier.url):
        command = f"`synod use {earlier.url.removeprefix(SCHEME)}`"
        if earlier.directory:
            command = f"`synod cluster up --folder {shlex.quote(_shorten(earlier.directory))}`"
        if not earlier.directory or os.path.isdir(earlier.directory):
            line += f"; {command} returns to the runs in the other cluster"
    click.echo(printable(line), err=err)
    _note_override()


def _shorten(directory: str) -> str:
    path, here = Path(directory), Path.cwd()
    return str(path.relative_to(here)) if path.is_relative_to(here) else directory


def _note_override() -> None:
    from replica.client.store_choice import ENDPOINTS_VARIABLE

    if os.environ.get(ENDPOINTS_VARIABLE):
        click.echo(f"Warning: {ENDPOINTS_VARIABLE} is set, and overrides that", err=True)

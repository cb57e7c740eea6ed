"""The store of the commands about runs, which without endpoints and without a choice is the local store."""

from __future__ import annotations

import socket
from typing import Any, Final

import click
from click.core import ParameterSource

from replica.text.addresses import split_address
from replica.text.output import printable
from synod.cli.connection import DEFAULT_ENDPOINTS

PROBE_TIMEOUT_S: Final = 0.5

_NOTED: Final = f"{__name__}.noted"


def with_local_default(connection: dict[str, Any], *, create: bool = False) -> dict[str, Any]:
    """Connect to the store of `synod.start_run`, and say how to reach another that may have the user's runs.

    Raises `Unavailable` if that is a local store which does not exist, unless the command may ``create`` it.
    """
    context = click.get_current_context(silent=True)
    if context is None or context.get_parameter_source("endpoints") is not ParameterSource.DEFAULT:
        return connection
    from replica.client import Unavailable
    from replica.client.store_choice import LOCAL_URL, find_choice, local_store

    exists = local_store().is_dir()
    if (choice := find_choice(connection["endpoints"])) is not None:
        if exists:
            _note(context, f"Using {choice.description}; for the local store, pass --endpoints {LOCAL_URL}")
        return connection
    unchosen = _find_listener()  # only for the message: what listens never decides which store is used
    advice = f"for the cluster at {unchosen}, run `synod use {unchosen}`" if unchosen else ""
    if not (exists or create):
        error = Unavailable("no cluster is chosen, and there is no local store yet")
        error.advice = advice or "record a run first, or choose a cluster with `synod use` or --endpoints"
        raise error
    if advice or not exists:
        action = "Using the local store" if exists else f"Starting the local store in {local_store()}"
        _note(context, "; ".join(filter(None, [action, advice])))
    return connection | {"endpoints": LOCAL_URL}


def require_local_store(url: str) -> None:
    """Fail if ``url`` names a local store that does not exist, which connecting would create."""
    if url.startswith("local:"):
        from replica.client.store_choice import local_store

        if not (local_store(url) / "data").is_dir():
            raise click.ClickException(f"there is no local store in {local_store(url)}")


def _note(context: click.Context, text: str) -> None:
    """Print a line once, although a command may open the store several times. With --json, errors alone are printed."""
    if not (context.meta.get(_NOTED) or context.params.get("as_json")):
        context.meta[_NOTED] = True
        click.echo(printable(text), err=True)


def _find_listener() -> str:
    """Return the first of the default endpoints that accepts a connection, or an empty string."""
    for endpoint in DEFAULT_ENDPOINTS.split(","):
        try:
            socket.create_connection(split_address(endpoint), PROBE_TIMEOUT_S).close()
        except OSError:
            continue
        return endpoint
    return ""

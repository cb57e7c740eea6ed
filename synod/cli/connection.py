"""The connection options that all client commands share: endpoints, timeout, TLS and token."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, Final, cast

import click
from click.core import ParameterSource

from synod.cli.arguments import combine_options, timeout_option
from synod.cli.exit_status import exit_on_error

if TYPE_CHECKING:
    from replica.client import Store
    from replica.client.options import OptionFields

DEFAULT_ENDPOINTS: Final = "127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003"


def _default_token() -> str:
    from replica.access.passwords import environment_token

    return environment_token()


def _default_endpoints() -> str:
    from replica.client.store_choice import select_url

    with exit_on_error(as_json=False):
        return select_url(DEFAULT_ENDPOINTS)


endpoints_option = click.option(
    "--endpoints",
    envvar="SYNOD_ENDPOINTS",
    default=_default_endpoints,
    show_envvar=True,
    metavar="HOST:PORT,...",
    help="Client addresses of the replicas; one is enough to find the others. By default, the store of `synod use`.",
)
tls_options = combine_options(
    click.option(
        "--tls-authority",
        envvar="SYNOD_TLS_AUTHORITY",
        default="",
        metavar="FILE",
        help="CA certificate (PEM) of the replicas; turns TLS on.",
    ),
    click.option(
        "--tls-certificate",
        envvar="SYNOD_TLS_CERTIFICATE",
        default="",
        metavar="FILE",
        help="This client's certificate chain (PEM), for mutual TLS.",
    ),
    click.option(
        "--tls-key", envvar="SYNOD_TLS_KEY", default="", metavar="FILE", help="The key of that certificate (PEM)."
    ),
)
token_option = click.option(
    "--token",
    envvar="SYNOD_TOKEN",
    default=_default_token,
    metavar="TOKEN",
    help="Access token. Set SYNOD_TOKEN, or SYNOD_USER and SYNOD_PASSWORD, to keep it out of the process list.",
)
# The command receives ``as_json``, and passes the rest to `open_store`.
connection_options = combine_options(
    endpoints_option,
    timeout_option(5.0, "How long to retry."),
    click.option("--json", "as_json", is_flag=True, help="Print JSON, errors included."),
    tls_options,
    token_option,
)


def given_flags(*names: str) -> list[str]:
    """Return those of the named options that are on the command line, for a command that this one advises.

    A placeholder stands for the token. Variables need no repeating, since the shell still has them.
    """
    context, flags = click.get_current_context(), []
    for option in context.command.params:
        if option.name in names and context.get_parameter_source(option.name) is ParameterSource.COMMANDLINE:
            flags += [option.opts[0], "TOKEN" if option.name == "token" else str(context.params[option.name])]
    return flags


def client_options(*, endpoints: str, **given: Any) -> OptionFields:
    """Return a command's options for a client, with those of the chosen cluster. Raises `InvalidArgument`."""
    from replica.client.store_choice import with_choice

    return with_choice(endpoints, cast("OptionFields", given))


def open_store(*, endpoints: str, **given: Any) -> Store:
    """Connect with the options of `connection_options`. Raises `replica.client.InvalidArgument`."""
    # gRPC would log every broken connection to standard error; commands report errors in one line.
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")
    from replica.client import connect

    return connect(endpoints, **client_options(endpoints=endpoints, **{"drain_s": 0.0} | given))

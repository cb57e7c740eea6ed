"""The connection options that all client commands share: endpoints, timeout, TLS and token."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

import click

from synod.cli.arguments import combine_options, timeout_option

if TYPE_CHECKING:
    from replica.client import Store

DEFAULT_ENDPOINTS: Final = "127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003"


def _default_token() -> str:
    from replica.access.passwords import environment_token

    return environment_token()


endpoints_option = click.option(
    "--endpoints",
    envvar="SYNOD_ENDPOINTS",
    default=DEFAULT_ENDPOINTS,
    show_default=True,
    show_envvar=True,
    metavar="HOST:PORT,...",
    help="Client addresses of the replicas; one is enough to find the others.",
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
# The command receives ``as_json``, and passes the rest to `open_store`.
connection_options = combine_options(
    endpoints_option,
    timeout_option(5.0, "How long to retry."),
    click.option("--json", "as_json", is_flag=True, help="Print JSON, errors included."),
    tls_options,
    click.option(
        "--token",
        envvar="SYNOD_TOKEN",
        default=_default_token,
        metavar="TOKEN",
        help="Access token. Set SYNOD_TOKEN, or SYNOD_USER and SYNOD_PASSWORD, to keep it out of the process list.",
    ),
)


def open_store(
    *,
    endpoints: str,
    timeout_s: float,
    tls_authority: str,
    tls_certificate: str,
    tls_key: str,
    token: str,
    drain_s: float = 0.0,
) -> Store:
    """Connect with these options. Raises `replica.client.InvalidArgument`."""
    # gRPC would log every broken connection to standard error; commands report errors in one line.
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")
    from replica.client import connect

    return connect(
        endpoints,
        timeout_s=timeout_s,
        tls_authority=tls_authority,
        tls_certificate=tls_certificate,
        tls_key=tls_key,
        token=token,
        drain_s=drain_s,
    )

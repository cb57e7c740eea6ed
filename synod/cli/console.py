"""`synod console`: starts the web console."""

from __future__ import annotations

import gc
import os
import signal
import sys
import threading
import webbrowser
from typing import Final

import click
from click.core import ParameterSource

from replica.extras import require
from synod.cli.arguments import Duration, reject_options, timeout_option
from synod.cli.connection import client_options, endpoints_option, tls_options
from synod.cli.environment import prefix_options
from synod.cli.exit_status import USAGE, exit_on_error, fail
from synod.cli.local_store import with_local_default

PORT: Final = 8400

COLLECTION_THRESHOLD: Final = 10_000
"""Net allocations between two garbage collections. Most of what a request allocates is freed before that."""


@click.command()
@endpoints_option
@prefix_options
@click.option("--teams", is_flag=True, help="Serve every team, each under /t/NAME, instead of one prefix.")
@click.option("--artifacts", envvar="SYNOD_ARTIFACTS", default="", show_envvar=True, metavar="DIRECTORY|URL",
              help="Where the files of runs and models are; by default $SYNOD_HOME/artifacts.")  # fmt: skip
@click.option("--shared-artifacts", is_flag=True,
              help="Other teams use these artifacts too: confine each prefix to its own directories.")  # fmt: skip
@click.option("--data", multiple=True, metavar="DIRECTORY|URL",
              help="Show the data of versions in this location too; repeatable.")  # fmt: skip
@click.option("--mlflow-ui", is_flag=False, flag_value="", metavar="[DIRECTORY]",
              help="Serve MLflow's web UI too, from the mlflow package here or in that environment.")  # fmt: skip
@click.option("--host", default="127.0.0.1", show_default=True, metavar="ADDRESS", help="Listen address.")
@click.option("--port", type=click.IntRange(0, 65535), default=PORT, show_default=True, help="0 picks a free one.")
@click.option(
    "--allow-host",
    "allowed_hosts",
    multiple=True,
    metavar="NAME",
    help="Another host name that browsers may use; repeatable.",
)
@click.option("--allow-other-users", is_flag=True, help="Serve the local store to others than its owner too.")
@click.option("--base-path", default="", metavar="PATH", help="Serve under this URL path, such as /synod.")
@click.option("--certificate", default="", metavar="FILE", help="Serve HTTPS with this certificate chain (PEM).")
@click.option("--key", default="", metavar="FILE", help="The key of that certificate (PEM).")
@click.option("--plain", is_flag=True, help="Allow plain HTTP on a public address, behind an HTTPS proxy.")
@click.option("--cookie-key-file", envvar="SYNOD_COOKIE_KEY_FILE", default="", show_envvar=True, metavar="FILE",
              help="Share browsers' sessions with the consoles that have this secret key.")  # fmt: skip
@click.option("--public-url", envvar="SYNOD_PUBLIC_URL", default="", show_envvar=True,
              metavar="URL",
              help="The URL at which people reach the console; implies --allow-host and --base-path.")  # fmt: skip
@click.option("--public-ca-file", envvar="SYNOD_PUBLIC_CA_FILE", default="", show_envvar=True,
              metavar="FILE",
              help="The private CA (PEM) of that URL, which the account page gives to clients.")  # fmt: skip
@click.option("--public-endpoints", envvar="SYNOD_PUBLIC_ENDPOINTS", default="", show_envvar=True,
              metavar="HOST:PORT,...",
              help="The replicas' address on the account page; by default --endpoints.")  # fmt: skip
@click.option("--oidc-issuer", envvar="SYNOD_OIDC_ISSUER", default="", show_envvar=True,
              metavar="URL", help="Offer single sign-on with this OpenID provider.")  # fmt: skip
@click.option("--oidc-client-id", envvar="SYNOD_OIDC_CLIENT_ID", default="", show_envvar=True,
              metavar="ID", help="The console's client ID at the provider.")  # fmt: skip
@click.option("--oidc-client-secret-file", envvar="SYNOD_OIDC_CLIENT_SECRET_FILE", default="", show_envvar=True,
              metavar="FILE", help="Its client secret; or set SYNOD_OIDC_CLIENT_SECRET.")  # fmt: skip
@click.option("--oidc-client-auth", envvar="SYNOD_OIDC_CLIENT_AUTH", default="auto", show_envvar=True,
              type=click.Choice(["auto", "client_secret_basic", "client_secret_post"]), show_default=True,
              metavar="METHOD", help="Send it by client_secret_basic or client_secret_post.")  # fmt: skip
@click.option("--oidc-ca-file", envvar="SYNOD_OIDC_CA_FILE", default="", show_envvar=True,
              metavar="FILE", help="The provider's private CA (PEM).")  # fmt: skip
@click.option("--oidc-scopes", envvar="SYNOD_OIDC_SCOPES", default="openid profile email", show_envvar=True,
              show_default=True, metavar="TEXT", help="The scopes to request, separated by spaces.")  # fmt: skip
@click.option("--webhook-host", "webhook_hosts", multiple=True, metavar="[http://]HOST[:PORT]",
              help="Let webhooks send there, by default over HTTPS; repeatable.")  # fmt: skip
@click.option("--webhook-key-file", default="", metavar="FILE",
              help="Encrypt the URLs and secrets of webhooks with this secret key.")  # fmt: skip
@click.option("--webhook-token-file", default="", metavar="FILE",
              help="The token for delivering webhooks, if the cluster requires one.")  # fmt: skip
@click.option("--webhook-ca-file", default="", metavar="FILE", help="The private CA (PEM) of their receivers.")
@click.option("--metrics-listen", default="", metavar="HOST:PORT", help="Serve Prometheus metrics there, over HTTP.")
@click.option("--access-log", is_flag=True, help="Log each request to standard error, as a line of JSON.")
@click.option("--no-warm-up", is_flag=True, help="Fill the search index only as searches need it.")
@click.option("--drain-delay", "drain_delay_s", type=Duration(), default=0.0, show_default=True,
              help="After SIGTERM, fail /ready but keep serving for this long.")  # fmt: skip
@click.option("--drain-timeout", "drain_timeout_s", type=Duration(), default=1.0, show_default=True,
              help="Then wait this long for the requests in progress.")  # fmt: skip
@click.option("--open", "open_browser", is_flag=True, help="Open the page in a browser.")
@timeout_option(5.0, "How long a page waits for the store.")
@tls_options
@click.option("--until-input-ends", is_flag=True, hidden=True, help="Stop when standard input ends.")
def console(
    *,
    endpoints: str,
    prefix: str,
    teams: bool,
    artifacts: str,
    shared_artifacts: bool,
    data: tuple[str, ...],
    mlflow_ui: str | None,
    host: str,
    port: int,
    allowed_hosts: tuple[str, ...],
    allow_other_users: bool,
    base_path: str,
    certificate: str,
    key: str,
    plain: bool,
    cookie_key_file: str,
    public_url: str,
    public_ca_file: str,
    public_endpoints: str,
    oidc_issuer: str,
    oidc_client_id: str,
    oidc_client_secret_file: str,
    oidc_client_auth: str,
    oidc_ca_file: str,
    oidc_scopes: str,
    webhook_hosts: tuple[str, ...],
    webhook_key_file: str,
    webhook_token_file: str,
    webhook_ca_file: str,
    metrics_listen: str,
    access_log: bool,
    no_warm_up: bool,
    drain_delay_s: float,
    drain_timeout_s: float,
    open_browser: bool,
    timeout_s: float,
    tls_authority: str,
    tls_certificate: str,
    tls_key: str,
    until_input_ends: bool,
) -> None:
    """Serve the web console and MLflow's REST API for the metadata store.

    It shows runs and their curves, models and data sets with their versions, lineage, the audit log, and the replicas.
    MLflow's clients take its address as MLFLOW_TRACKING_URI.
    If the cluster requires authentication, each visitor signs in. Without endpoints, it shows the store that
    synod.start_run uses: the cluster of `synod use`, or else the local store.
    """
    if teams and click.get_current_context().get_parameter_source("prefix") is not ParameterSource.DEFAULT:
        raise click.UsageError("--teams serves the prefixes of all teams: leave out --prefix and --team")
    if not certificate:
        reject_options("needs --certificate", "key")
    if not (oidc_issuer or oidc_client_id):
        reject_options(
            "needs --oidc-issuer", "oidc_client_secret_file", "oidc_client_auth", "oidc_ca_file", "oidc_scopes"
        )
    if not webhook_hosts:
        reject_options("needs --webhook-host", "webhook_ca_file")
    require("console")
    from synod.console import Settings
    from synod.console.server import StartupError, serve
    from synod.filestore.sources import default_location, local_path
    from synod.metadata.storage.addresses import process_root

    with exit_on_error(as_json=False):
        endpoints = with_local_default({"endpoints": endpoints}, create=True)["endpoints"]
        options = client_options(
            endpoints=endpoints, tls_authority=tls_authority, tls_certificate=tls_certificate, tls_key=tls_key
        )
    if endpoints.startswith("local:") and local_path(default_location()) is not None:
        data = (*data, default_location())
    settings = Settings(
        endpoints=endpoints,
        data=data,
        prefix=prefix,
        teams=teams,
        artifacts=artifacts,
        shared_artifacts=shared_artifacts,
        mlflow_ui=mlflow_ui,
        host=host,
        port=port,
        allowed_hosts=allowed_hosts,
        timeout_s=timeout_s,
        cluster=options.get("cluster", ""),
        tls_authority=options["tls_authority"],
        tls_certificate=options["tls_certificate"],
        tls_key=options["tls_key"],
        base_path=base_path,
        cookie_key_file=cookie_key_file,
        public_url=public_url,
        public_ca_file=public_ca_file,
        public_endpoints=public_endpoints,
        oidc_issuer=oidc_issuer,
        oidc_client_id=oidc_client_id,
        oidc_client_secret_file=oidc_client_secret_file,
        oidc_client_auth=oidc_client_auth,
        oidc_ca_file=oidc_ca_file,
        oidc_scopes=oidc_scopes,
        oidc_client_secret=os.environ.get("SYNOD_OIDC_CLIENT_SECRET", ""),
        webhook_hosts=webhook_hosts,
        webhook_key_file=webhook_key_file,
        webhook_token_file=webhook_token_file,
        webhook_ca_file=webhook_ca_file,
        allow_other_users=allow_other_users,
        access_log=access_log,
        warm_up=not no_warm_up,
        metrics_listen=metrics_listen,
        drain_delay_s=drain_delay_s,
        drain_timeout_s=drain_timeout_s,
    )

    def ready(address: str) -> None:
        # Each collection of the oldest generation would walk all imported modules, which takes 60 ms.
        gc.freeze()
        gc.set_threshold(COLLECTION_THRESHOLD)
        click.echo(f"The console is at {address} (Ctrl-C ends it)")
        if open_browser:
            webbrowser.open(address)

    if until_input_ends:
        threading.Thread(target=_stop_after_input, daemon=True).start()
    try:
        with process_root(artifacts):
            serve(settings, certificate=certificate, key=key, plain=plain, ready=ready)
    except StartupError as error:
        fail(error, USAGE)


def _stop_after_input() -> None:
    """Terminate when standard input closes, that is, when the parent process exits."""
    while sys.stdin.buffer.read(1024):
        pass
    os.kill(os.getpid(), signal.SIGTERM)

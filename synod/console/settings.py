"""The console's startup settings."""

from __future__ import annotations

import ipaddress
import re
from typing import Final
from urllib.parse import SplitResult, urlsplit

import msgspec

from replica.client.artifact_roots import console_url_problem
from replica.client.errors import InvalidArgument
from replica.text.addresses import host_of

LOOPBACK: Final = frozenset({"127.0.0.1", "::1", "localhost"})

PORT: Final = 8400

CLIENT_AUTH_METHODS: Final = ("auto", "client_secret_basic", "client_secret_post")


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The store's endpoints, the listen address, and the allowed host names."""

    endpoints: str
    cluster: str = ""
    """The id of the only cluster to accept at the endpoints; by default any."""
    prefix: str = "md/"
    host: str = "127.0.0.1"
    port: int = PORT
    allowed_hosts: tuple[str, ...] = ()
    """Host names that browsers may use, besides the listen address and loopback."""
    timeout_s: float = 5.0
    """How long a page waits for the store."""
    tls_authority: str = ""
    tls_certificate: str = ""
    tls_key: str = ""
    """TLS towards the replicas, as for `synod.connect`."""
    base_path: str = ""
    """The URL path under which browsers reach the console, such as ``/synod``."""
    artifacts: str = ""
    """The artifact root, a directory or an fsspec URL; by default that of `synod.start_run`."""
    shared_artifacts: bool = False
    """Other prefixes use the artifact root too, so a caller with a prefix gets only that prefix's directories."""
    mlflow_ui: str | None = None
    """Serve MLflow's web UI from the environment or package in this directory; if empty, from this environment."""
    data: tuple[str, ...] = ()
    """Directories or fsspec URLs, besides the artifact root, in which the data of versions may be read."""
    teams: bool = False
    """Serve every team's store under ``/t/NAME``, instead of the one at ``prefix``. They share the artifact root."""
    cookie_key_file: str = ""
    """The keys with which several consoles share their sessions, one on each line."""
    access_log: bool = False
    """Write a line of JSON to standard error for each request."""
    metrics_listen: str = ""
    """``host:port`` at which to serve Prometheus metrics."""
    drain_delay_s: float = 0.0
    """How long the console goes on accepting requests after SIGTERM."""
    drain_timeout_s: float = 1.0
    """How long it then waits for the requests in progress."""
    public_url: str = ""
    """The URL at which people reach the console; by default that of each request. Its path is the base path."""
    public_ca_file: str = ""
    """The CA of that URL's certificate, if clients do not trust it already."""
    public_endpoints: str = ""
    """The address at which people's programs reach the replicas; by default ``endpoints``."""
    oidc_issuer: str = ""
    """The URL of the OpenID provider for single sign-on."""
    oidc_client_id: str = ""
    oidc_client_secret: str = ""
    oidc_client_secret_file: str = ""
    """Takes precedence over ``oidc_client_secret``. Without either, the console is a public client."""
    oidc_ca_file: str = ""
    """The provider's CA, in place of the system's."""
    oidc_scopes: str = "openid profile email"
    warm_up: bool = True
    """Fill the search index in the background."""
    oidc_client_auth: str = "auto"
    """One of `CLIENT_AUTH_METHODS`: how the client secret is sent. ``auto`` follows the provider's metadata."""
    webhook_hosts: tuple[str, ...] = ()
    """Where webhooks may send: ``HOST[:PORT]`` for HTTPS, or ``http://HOST[:PORT]``. Without any, nothing is sent."""
    webhook_key_file: str = ""
    """The keys that encrypt the URLs and secrets of webhooks, one on each line."""
    webhook_token_file: str = ""
    """The token with which the console reads events and records deliveries, if the cluster requires one."""
    webhook_ca_file: str = ""
    """A CA that webhooks trust besides the system's. Nothing else does."""
    allow_other_users: bool = False
    """Serve the local store to others than its owner too."""

    @property
    def public_origin(self) -> str:
        """The public URL without its path; empty if there is none. Raises `InvalidArgument`."""
        return self._split_public_url()._replace(path="").geturl()

    @property
    def base(self) -> str:
        """The base path with a leading and no trailing slash; empty at the root. Raises `InvalidArgument`."""
        public_path = self._split_public_url().path.strip("/")
        path = self.base_path.strip("/") or public_path
        if public_path not in {"", path}:
            raise InvalidArgument(f"the public URL {self.public_url} and the base path {self.base_path} disagree")
        segments = path.split("/") if path else []
        if not all(re.fullmatch(r"[\w~-][\w.~-]*", each, re.ASCII) for each in segments):
            given = self.base_path or public_path
            raise InvalidArgument(f"the base path must be a URL path such as /tools/synod, not {given!r}")
        return "".join(f"/{each}" for each in segments)

    @property
    def hosts(self) -> frozenset[str]:
        """All host names that the console answers to."""
        # A full URL is accepted in place of a host name.
        allowed = {host_of(url.rpartition("//")[2].partition("/")[0]) for url in (*self.allowed_hosts, self.public_url)}
        return LOOPBACK | {self.host.lower()} | (allowed - {""})

    def _split_public_url(self) -> SplitResult:
        if self.public_url and (problem := console_url_problem(self.public_url)):
            raise InvalidArgument(f"--public-url: {problem}")
        return urlsplit(self.public_url)


def is_loopback(host: str) -> bool:
    """Return True if the address is reachable only from this machine."""
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False

"""The console as a client of an OpenID provider: discovery and the authorization code flow, through Authlib.

The console does not verify ID tokens. A replica does, since it must not rely on a console's word.
"""

from __future__ import annotations

import asyncio
import math
import ssl
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple, TypeVar
from urllib.parse import quote, urlsplit

import msgspec

from replica.client.errors import InvalidArgument, Unauthenticated, Unavailable
from replica.extras import extra
from replica.system.https import trust_intermediates
from synod.console.settings import CLIENT_AUTH_METHODS, Settings, is_loopback
from synod.console.web.certificates import read_certificates

with extra("oidc"):
    import requests
    from authlib.common.errors import AuthlibBaseError
    from authlib.integrations.requests_client import OAuth2Session

T = TypeVar("T")

TIMEOUT_S: Final = 20.0
"""For one request to the provider."""

CALL_TIMEOUT_S: Final = 30.0
"""For all requests of one step: discovery, and up to two for the tokens."""

DISCOVERY_TTL_S: Final = 300.0

THREADS_MAX: Final = 8
"""Requests to the provider have threads of their own, so that one that hangs delays no local user."""


class Tokens(NamedTuple):
    """What a provider gives for an authorization code. The access token lets a replica ask for userinfo."""

    id_token: str
    access_token: str


class _ClientRejected(Exception):
    """The provider does not accept the client's id and secret."""


class _Discovery(msgspec.Struct, frozen=True):
    issuer: str
    authorization_endpoint: str
    token_endpoint: str
    token_endpoint_auth_methods_supported: tuple[str, ...] = ("client_secret_basic",)


class _TokenError(msgspec.Struct, frozen=True):
    error: str = ""
    error_description: str | None = None


class IdentityProvider:
    """The provider of a console's settings. It is first contacted at a sign-in."""

    def __init__(self, settings: Settings) -> None:
        """Raises `InvalidArgument` if the settings are unusable."""
        self._settings = settings
        if not (settings.oidc_issuer and settings.oidc_client_id):
            raise InvalidArgument("single sign-on needs both --oidc-issuer and --oidc-client-id")
        if not _is_secure(settings.oidc_issuer):
            raise InvalidArgument(f"the issuer must be an https URL, not {settings.oidc_issuer!r}")
        if "openid" not in settings.oidc_scopes.split():
            raise InvalidArgument("--oidc-scopes must include openid; separate the scopes with spaces")
        if settings.oidc_client_auth not in CLIENT_AUTH_METHODS:
            raise InvalidArgument(f"--oidc-client-auth must be one of {', '.join(CLIENT_AUTH_METHODS)}")
        read_certificates(settings.oidc_ca_file)
        self._read_secret()
        self._verify = settings.oidc_ca_file or ssl.get_default_verify_paths().cafile or True
        self._threads = ThreadPoolExecutor(THREADS_MAX, thread_name_prefix="oidc")
        self._discovery: _Discovery | None = None
        self._discovered_at = -math.inf
        self._encodes_secret = True

    async def authorization_url(self, redirect_uri: str, *, state: str, nonce: str, verifier: str) -> str:
        """Return the URL at which a browser signs in. Raises `Unavailable`."""

        def build() -> str:
            discovery = self._discover()
            with self._client(redirect_uri) as client:
                url, _ = client.create_authorization_url(
                    discovery.authorization_endpoint, state=state, code_verifier=verifier, nonce=nonce
                )
            return url

        return await self._call(build)

    async def redeem(self, code: str, redirect_uri: str, *, verifier: str) -> Tokens:
        """Exchange an authorization code for unverified tokens. Raises `Unauthenticated` or `Unavailable`."""
        answer = await self._call(lambda: self._fetch_tokens(code, redirect_uri, verifier))
        id_token, access_token = answer.get("id_token"), answer.get("access_token")
        if not isinstance(id_token, str):
            raise Unauthenticated("the provider sent no ID token: it must allow this client the scope openid")
        return Tokens(id_token, access_token if isinstance(access_token, str) else "")

    def close(self) -> None:
        """Stop the threads."""
        self._threads.shutdown(wait=False, cancel_futures=True)

    async def _call(self, function: Callable[[], T]) -> T:
        provider = f"the provider {self._settings.oidc_issuer}"
        try:
            async with asyncio.timeout(CALL_TIMEOUT_S):
                return await asyncio.get_running_loop().run_in_executor(self._threads, function)
        except _ClientRejected as error:
            raise Unauthenticated(
                f"{provider} answered {error}: check the client's id and secret. If it takes the secret only in the "
                "request's body, set --oidc-client-auth client_secret_post"
            ) from None
        except AuthlibBaseError as error:
            raise Unauthenticated(f"{provider} answered {str(error).rstrip(': ')}") from None
        except requests.exceptions.SSLError as error:
            raise Unavailable(f"TLS to {provider} failed; a private CA needs --oidc-ca-file: {error}") from None
        except TimeoutError:
            raise Unavailable(f"{provider} did not answer within {CALL_TIMEOUT_S:g} s") from None
        except (OSError, ValueError, msgspec.MsgspecError) as error:
            raise Unavailable(f"cannot use {provider}: {error}") from None

    def _discover(self) -> _Discovery:
        if self._discovery is not None and time.monotonic() < self._discovered_at + DISCOVERY_TTL_S:
            return self._discovery
        issuer = self._settings.oidc_issuer
        url = f"{issuer.rstrip('/')}/.well-known/openid-configuration"
        with trust_intermediates(requests.Session()) as session:
            response = session.get(url, verify=self._verify, timeout=TIMEOUT_S, allow_redirects=False)
        if response.status_code != 200:
            raise ValueError(f"HTTP {response.status_code} from {url}")
        discovery = msgspec.json.decode(response.content, type=_Discovery)
        if discovery.issuer != issuer:
            raise ValueError(f"it calls itself {discovery.issuer!r}, which --oidc-issuer must match exactly")
        if not (_is_secure(discovery.authorization_endpoint) and _is_secure(discovery.token_endpoint)):
            raise ValueError("its endpoints are not https URLs")
        self._discovery, self._discovered_at = discovery, time.monotonic()
        return discovery

    def _fetch_tokens(self, code: str, redirect_uri: str, verifier: str) -> Mapping[str, object]:
        discovery, secret = self._discover(), self._read_secret()
        method = self._auth_method(discovery, secret)
        with trust_intermediates(self._client(redirect_uri, secret, method)) as client:
            fetch: Callable[..., Mapping[str, object]] = partial(
                client.fetch_token,
                discovery.token_endpoint,
                grant_type="authorization_code",
                code=code,
                code_verifier=verifier,
                verify=self._verify,
                timeout=TIMEOUT_S,
                allow_redirects=False,
            )
            if method != "client_secret_basic":
                return fetch()
            client.register_compliance_hook("access_token_response", _check_client_accepted)
            return self._fetch_with_basic_auth(fetch, secret)

    def _fetch_with_basic_auth(self, fetch: Callable[..., T], secret: str) -> T:
        """Send the client's id and secret in the form that the provider takes.

        RFC 6749, section 2.3.1, has them percent-encoded, but many providers do not decode them, and Authlib's releases
        differ too. That matters for a secret with ``+``, ``/`` or ``=``. A provider that rejects the client leaves the
        code unused, so the other form can be tried. The one that works is tried first from then on.
        """
        plain = self._settings.oidc_client_id, secret
        forms = {False: plain, True: (quote(plain[0], safe=""), quote(plain[1], safe=""))}
        encodes = self._encodes_secret
        try:
            return fetch(auth=tuple(part.encode() for part in forms[encodes]))
        except _ClientRejected:
            if forms[True] == plain:
                raise
        answer = fetch(auth=tuple(part.encode() for part in forms[not encodes]))
        self._encodes_secret = not encodes
        return answer

    def _auth_method(self, discovery: _Discovery, secret: str) -> str:
        if not secret:
            return "none"
        if self._settings.oidc_client_auth != "auto":
            return self._settings.oidc_client_auth
        if "client_secret_basic" in discovery.token_endpoint_auth_methods_supported:
            return "client_secret_basic"
        return "client_secret_post"

    def _client(self, redirect_uri: str, secret: str = "", method: str = "none") -> OAuth2Session:
        return OAuth2Session(
            self._settings.oidc_client_id,
            secret,
            token_endpoint_auth_method=method,
            scope=self._settings.oidc_scopes,
            redirect_uri=redirect_uri,
            code_challenge_method="S256",
        )

    def _read_secret(self) -> str:
        """Return the client secret. Its file is read for each use, so a new secret needs no restart."""
        path = self._settings.oidc_client_secret_file
        if not path:
            return self._settings.oidc_client_secret
        try:
            return Path(path).read_text(encoding="utf-8", errors="replace").strip()
        except OSError as error:
            raise InvalidArgument(f"cannot read the client secret in {path}: {error.strerror}") from None


def _check_client_accepted(response: requests.Response) -> requests.Response:
    """Raise `_ClientRejected` for the answers by which providers report a wrong secret."""
    try:
        answer = msgspec.json.decode(response.content, type=_TokenError)
    except msgspec.MsgspecError:
        answer = _TokenError()
    if response.status_code == 401 or answer.error in {"invalid_client", "unauthorized_client"}:
        raise _ClientRejected(f"{answer.error or 'HTTP 401'}: {answer.error_description or ''}".rstrip(": ")[:500])
    return response


def _is_secure(url: str) -> bool:
    try:
        parts = urlsplit(url)
    except ValueError:
        return False
    if not parts.hostname:
        return False
    return parts.scheme == "https" or (parts.scheme == "http" and is_loopback(parts.hostname))

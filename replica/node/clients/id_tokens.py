"""Verifies the ID tokens of an OpenID provider (OpenID Connect Core 1.0, section 3.1.3.7). Needs the extra ``oidc``.

It also fetches userinfo (section 5.3). Everything here blocks. `IdTokenVerifier.verify` runs on one thread beside the
event loop, and alone changes the verifier. `IdTokenVerifier.fetch_userinfo` may run on any number of others.
"""

from __future__ import annotations

import base64
import hashlib
import json
import math
import ssl
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import requests
from joserfc import jwk, jws, jwt
from joserfc.errors import (
    BadSignatureError,
    InvalidKeyCurveError,
    InvalidKeyTypeError,
    JoseError,
    UnsupportedKeyAlgorithmError,
    UnsupportedKeyOperationError,
)

from replica.client.errors import Unauthenticated, Unavailable
from replica.node.clients.oidc_claims import UserinfoDenied
from replica.node.config.fields import OidcConfig
from replica.node.config.validation import is_secure_url
from replica.system.https import trust_intermediates

ALGORITHMS: Final = tuple(f"{family}{bits}" for family in ("RS", "PS", "ES") for bits in (256, 384, 512))
"""Only public-key signatures: a console knows the client's secret, and must not be able to sign."""

CLOCK_SKEW_S: Final = 60
TOKEN_AGE_MAX_S: Final = 600

KEYS_TTL_S: Final = 300.0
"""A key that the provider has withdrawn is accepted for at most this long."""

FETCHES_MAX: Final = 3
FETCH_WINDOW_S: Final = 10.0
"""The keys are fetched at most `FETCHES_MAX` times in this period, however many tokens name unknown keys."""

FETCH_TIMEOUT_S: Final = 10.0
"""For each request. A sign-in makes at most three: for the discovery document, the keys and userinfo."""

DOCUMENT_BYTES_MAX: Final = 1 << 20
HEADER_BYTES_MAX: Final = 16 << 10
"""Some providers put a certificate chain into the header."""

_MALFORMED: Final = (JoseError, ValueError, TypeError, KeyError, AttributeError, RecursionError)
"""What the library raises for JSON of an unexpected shape."""

_WRONG_KEY: Final = (
    BadSignatureError,
    InvalidKeyCurveError,
    InvalidKeyTypeError,
    UnsupportedKeyAlgorithmError,
    UnsupportedKeyOperationError,
)


class _AccessDenied(ValueError):
    """The provider answered with status 401 or 403."""


class IdTokenVerifier:
    """The signing keys of one provider, fetched on demand."""

    def __init__(self, config: OidcConfig, clock: Callable[[], float] = time.monotonic) -> None:
        self._config = config
        self._clock = clock
        self._registry = jws.JWSRegistry(algorithms=ALGORITHMS, strict_check_header=False)
        self._registry.max_header_length = HEADER_BYTES_MAX
        self._keys: list[jwk.Key] = []
        self._keys_expire_at = -math.inf
        self._fetch_times: list[float] = []
        self._fetch_problem = ""
        self._userinfo_url = ""

    def verify(self, id_token: str, nonce: str) -> dict[str, Any]:
        """Return a token's claims. Raises `Unauthenticated`, or `Unavailable` if the keys cannot be fetched."""
        client_id = self._config.client_id
        expected = jwt.JWTClaimsRegistry(
            leeway=CLOCK_SKEW_S,
            iss={"essential": True, "value": self._config.issuer},
            aud={"essential": True, "value": client_id},
            azp={"value": client_id},
            nonce={"essential": True, "value": nonce},
            sub={"essential": True},
            exp={"essential": True},
            iat={"essential": True},
        )
        try:
            claims = self._decode(id_token)
            expected.validate(claims)
        except _MALFORMED as error:
            raise Unauthenticated(f"the ID token is not valid ({str(error)[:200].rstrip(': ')})") from None
        if claims["aud"] not in (client_id, [client_id]) and "azp" not in claims:
            raise Unauthenticated("the ID token has several audiences, and no claim 'azp' that names this client")
        if claims["iat"] < time.time() - TOKEN_AGE_MAX_S:
            raise Unauthenticated(f"the ID token was issued more than {TOKEN_AGE_MAX_S} s ago: sign in again")
        return claims

    def fetch_userinfo(self, claims: dict[str, Any], access_token: str) -> dict[str, Any] | None:
        """Return the provider's claims about the subject of a verified ID token; None if it has no userinfo endpoint.

        The caller is not trusted to have sent the right access token. Raises `Unauthenticated` or `Unavailable`.
        """
        if not (url := self._userinfo_url):
            return None
        if "at_hash" in claims and str(claims["at_hash"]).rstrip("=") not in _hashes_of(access_token):
            raise Unauthenticated("the access token was not issued with this ID token; nothing was changed")
        try:
            if not is_secure_url(url):
                raise ValueError(f"{url!r} does not use HTTPS")
            body = self._fetch(url, access_token).strip()
            is_signed = body.startswith(b"eyJ")  # how base64 begins the JSON header of a JWT
            userinfo = self._decode_with_any_key(body.decode()) if is_signed else json.loads(body)
            subject = userinfo.get("sub")
        except (OSError, *_MALFORMED) as error:
            problem = f"the ID token lacks the claim {self._config.groups_claim!r}, and userinfo cannot be fetched"
            failure = UserinfoDenied if isinstance(error, _AccessDenied) else Unavailable
            raise failure(f"{problem} ({str(error)[:300]}); nothing was changed: try again") from None
        if subject != claims["sub"]:
            raise Unauthenticated("the provider's userinfo is not about the ID token's subject; nothing was changed")
        if is_signed and not self._is_for_this_client(userinfo):
            raise Unauthenticated(
                "the signed userinfo is of another issuer, or for another client; nothing was changed"
            )
        return dict(userinfo)

    def _is_for_this_client(self, userinfo: dict[str, Any]) -> bool:
        """Check the claims ``iss`` and ``aud`` of signed userinfo. A provider may omit them."""
        issuer, client_id = self._config.issuer, self._config.client_id
        audience = userinfo.get("aud", client_id)
        audiences = audience if isinstance(audience, list) else [audience]
        return bool(userinfo.get("iss", issuer) == issuer) and client_id in audiences

    def _decode(self, id_token: str) -> dict[str, Any]:
        if self._clock() < self._keys_expire_at:
            with suppress(BadSignatureError):
                return self._decode_with_any_key(id_token)
        self._refresh_keys()
        return self._decode_with_any_key(id_token)

    def _decode_with_any_key(self, id_token: str) -> dict[str, Any]:
        for key in self._keys:  # a rotated key may have the old id, or none
            with suppress(*_WRONG_KEY):
                return jwt.decode(id_token, key, registry=self._registry).claims
        raise BadSignatureError

    def _refresh_keys(self) -> None:
        self._fetch_times = [each for each in self._fetch_times if each > self._clock() - FETCH_WINDOW_S]
        if len(self._fetch_times) < FETCHES_MAX:
            try:
                self._keys = self._fetch_keys()
            except (OSError, *_MALFORMED) as error:
                self._fetch_problem = f"the signing keys of {self._config.issuer} cannot be fetched: {error}"
            else:
                self._fetch_problem = ""
                self._keys_expire_at = self._clock() + KEYS_TTL_S
            self._fetch_times.append(self._clock())
        if self._fetch_problem:
            raise Unavailable(self._fetch_problem)

    def _fetch_keys(self) -> list[jwk.Key]:
        issuer = self._config.issuer
        discovery = self._fetch_json(f"{issuer.removesuffix('/')}/.well-known/openid-configuration")
        if discovery["issuer"] != issuer:
            raise ValueError(f"the provider calls itself {discovery['issuer']!r}, so correct security.oidc.issuer")
        if not is_secure_url(discovery["jwks_uri"]):
            raise ValueError(f"{discovery['jwks_uri']!r} does not use HTTPS")
        keys: list[jwk.Key] = []
        for published in self._fetch_json(discovery["jwks_uri"])["keys"]:
            with suppress(*_MALFORMED):  # RFC 7517, section 5: an unsupported key does not invalidate the set
                if published.get("use", "sig") == "sig":
                    keys.append(jwk.import_key(published))
        if not keys:
            raise ValueError(f"{discovery['jwks_uri']} lists no supported key")
        self._userinfo_url = discovery.get("userinfo_endpoint") or ""
        return keys

    def _fetch_json(self, url: str) -> Any:
        return json.loads(self._fetch(url))

    def _fetch(self, url: str, access_token: str = "") -> bytes:
        def authorize(request: requests.PreparedRequest) -> requests.PreparedRequest:
            request.headers["Authorization"] = f"Bearer {access_token}"
            return request

        auth = authorize if access_token else None  # an entry in .netrc would replace a plain header
        trusted = self._config.authority or ssl.get_default_verify_paths().cafile or True
        with (
            trust_intermediates(requests.Session()) as session,
            session.get(
                url, auth=auth, verify=trusted, timeout=FETCH_TIMEOUT_S, allow_redirects=False, stream=True
            ) as response,
        ):
            if response.status_code != 200:
                failure = _AccessDenied if response.status_code in {401, 403} else ValueError
                raise failure(f"{url} answers with status {response.status_code}")
            body = bytearray()
            for chunk in response.iter_content(64 << 10):
                body += chunk
                if len(body) > DOCUMENT_BYTES_MAX:
                    raise ValueError(f"{url} has more than {DOCUMENT_BYTES_MAX} bytes")
        return bytes(body)


def _hashes_of(access_token: str) -> list[str]:
    """Return the values of the claim ``at_hash`` (section 3.1.3.6) for each hash function of `ALGORITHMS`."""
    digests = (hashlib.new(name, access_token.encode()).digest() for name in ("sha256", "sha384", "sha512"))
    return [base64.urlsafe_b64encode(digest[: len(digest) // 2]).decode().rstrip("=") for digest in digests]

"""The routes of single sign-on: to the OpenID provider, and back from it.

No console stores anything in between, so any console can finish what another began. The browser keeps a random secret
in a cookie, from which the state, the nonce and the PKCE verifier are derived. A code is therefore of use only in the
browser that asked for it.
"""

from __future__ import annotations

import hmac
import logging
import secrets
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import quote, unquote

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response

from replica.client.errors import PermissionDenied, SynodError, Unauthenticated
from synod.console.auth.visitors import Visitors
from synod.console.rendering import redirect, render_page
from synod.console.web.forms import local_path
from synod.console.web.teams import public_url_of

if TYPE_CHECKING:
    from synod.console.auth.identity_provider import IdentityProvider, Tokens

BEGIN_PATH: Final = "/sign-in/oidc"
CALLBACK_PATH: Final = f"{BEGIN_PATH}/callback"

FLOW_LIFETIME_S: Final = 900
COOKIE_CHARACTERS_MAX: Final = 2000

_LOG: Final = logging.getLogger(__name__)


class _Flow(NamedTuple):
    """A sign-in in progress, and the page to show after it."""

    secret: str
    next_path: str

    def derive(self, purpose: str) -> str:
        return hmac.digest(self.secret.encode(), purpose.encode(), "sha256").hex()

    @property
    def cookie(self) -> str:
        cookie = f"{self.secret}.{quote(self.next_path, safe='')}"
        return cookie if len(cookie) <= COOKIE_CHARACTERS_MAX else self.secret


async def begin(request: Request) -> Response:
    """Send the browser to the provider."""
    provider: IdentityProvider = request.app.state.identity_provider
    flow = _Flow(secrets.token_urlsafe(32), local_path(request.query_params.get("next", "")))
    state, redirect_uri = flow.derive("state"), public_url_of(request) + CALLBACK_PATH
    try:
        url = await provider.authorization_url(
            redirect_uri, state=state, nonce=flow.derive("nonce"), verifier=flow.derive("verifier")
        )
    except SynodError as error:
        return _failure_page(request, error, flow.next_path)
    response = RedirectResponse(url, status_code=303)
    _set_cookie(request, response, flow, FLOW_LIFETIME_S)
    return response


async def finish(request: Request) -> Response:
    """Start a session for a browser that returns from the provider."""
    flow = _find_flow(request)
    if flow is None:
        reason = "it was cancelled, took too long, or did not begin in this browser. Try again"
        return _failure_page(request, Unauthenticated(reason), "/runs")
    visitors: Visitors = request.app.state.visitors
    try:
        id_token, access_token = await _fetch_tokens(request, flow)
        session = await visitors.sign_in_with_id_token(id_token, flow.derive("nonce"), request, access_token)
    except SynodError as error:
        response = _failure_page(request, error, flow.next_path)
    else:
        response = redirect(request, flow.next_path)
        visitors.set_cookie(request, response, session)
    _set_cookie(request, response, flow, 0)
    return response


async def _fetch_tokens(request: Request, flow: _Flow) -> Tokens:
    provider: IdentityProvider = request.app.state.identity_provider
    query, issuer = request.query_params, request.app.state.settings.oidc_issuer
    if query.get("iss", issuer) != issuer:  # RFC 9207
        raise Unauthenticated(f"the response is not from the issuer {issuer}")
    if "error" in query or not query.get("code"):
        answer = f"{query.get('error', 'without a code')}: {query.get('error_description', '')}"
        raise Unauthenticated(f"the provider answered {answer.rstrip(': ')[:500]}")
    redirect_uri = public_url_of(request) + CALLBACK_PATH
    return await provider.redeem(query["code"], redirect_uri, verifier=flow.derive("verifier"))


def _find_flow(request: Request) -> _Flow | None:
    """Return the flow whose state the request has, if it began in this browser."""
    state = request.query_params.get("state", "")
    secret, _, next_path = request.cookies.get(_cookie_name(state), "").partition(".")
    flow = _Flow(secret, local_path(unquote(next_path)))
    if secret and hmac.compare_digest(flow.derive("state").encode(), state.encode()):
        return flow
    return None


def _cookie_name(state: str) -> str:
    """Each flow has its own cookie, so that several tabs can sign in at once."""
    return f"synod-oidc-{state[:8]}"


def _set_cookie(request: Request, response: Response, flow: _Flow, lifetime_s: int) -> None:
    response.set_cookie(
        _cookie_name(flow.derive("state")),
        flow.cookie,
        max_age=lifetime_s,
        path=request.app.state.settings.base + CALLBACK_PATH,
        secure=public_url_of(request).startswith("https:"),
        httponly=True,
        samesite="lax",
    )


def _failure_page(request: Request, error: SynodError, next_path: str) -> Response:
    _LOG.warning("single sign-on failed: %r", error.reason)
    status = 503
    if isinstance(error, Unauthenticated):
        status = 401
    elif isinstance(error, PermissionDenied):
        status = 403
    problem = f"Single sign-on failed: {error.reason}"
    return render_page(request, "sign_in.html", status=status, problem=problem, next=next_path)

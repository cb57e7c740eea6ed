"""The account page, on which users change their password and manage their tokens, with their own credentials."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final, TypeAlias

from starlette.datastructures import ImmutableMultiDict
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from replica.access.passwords import password_token
from replica.access.teams import maintainer_role
from replica.client.auth import AsyncAuth
from replica.client.errors import AuthChangeFailed, InvalidArgument, PermissionDenied, SynodError, Unauthenticated
from replica.client.teams import teams_of
from replica.kv.operations import Account
from synod.console.auth.client_setup import ClientSetup, client_setup
from synod.console.auth.rights import request_rights
from synod.console.auth.visitors import Visitors
from synod.console.rendering import redirect, render_page
from synod.console.web.forms import read_form
from synod.console.web.middleware import SAFE_METHODS
from synod.console.web.teams import team_of

Form: TypeAlias = ImmutableMultiDict[str, str]

DAYS_MAX: Final = 3650

PASSWORD_CHARACTERS_MIN: Final = 8
"""A shorter password is accepted with a warning."""

_NOTICES: Final = {
    "password": "Your password is changed, and the other sessions that used the old one have ended.",
    "revoke": "The token is revoked.",
}


async def show(request: Request, *, status: int = 200, problem: str = "", form: Form | None = None) -> Response:
    """Render the page. After a ``problem``, it keeps the choices of the token ``form``."""
    auth = _auth_of(request)
    identity = await auth.whoami()
    account = await auth.account() if identity.user else None
    teams = await _teams(request)
    return render_page(
        request,
        "account.html",
        status=status,
        problem=problem,
        has_short_password="short" in request.query_params,
        password_characters_min=PASSWORD_CHARACTERS_MIN,
        notice=_NOTICES.get(request.query_params.get("done", ""), ""),
        form=form or ImmutableMultiDict(),
        identity=identity,
        account=account,
        asks_password=account is not None and _needs_password(account),
        days_max=DAYS_MAX,
        teams=teams,
        role_labels={maintainer_role(team): f"maintainer of {team}" for team in teams},
        setup=_setup(request, teams, "YOUR_TOKEN" if identity.required else ""),
    )


async def change(request: Request) -> Response:
    """Apply one of the page's forms."""
    actions = {"password": _change_password, "tokens": _create_token, "revoke": _revoke_token}
    action = actions.get(request.path_params["what"])
    if action is None:
        raise HTTPException(404)
    if request.method in SAFE_METHODS:  # a link back to a form's response
        return await show(request)
    form = await read_form(request, names_objects=False)
    await request_rights()  # first, because the change may end this credential
    try:
        return await action(request, form)
    except (AuthChangeFailed, InvalidArgument, PermissionDenied) as error:
        status = 403 if isinstance(error, PermissionDenied) else 422
        kept = form if action is _create_token else None
        return await show(request, status=status, problem=f"Nothing was changed: {error.reason}", form=kept)


async def _change_password(request: Request, form: Form) -> Response:
    account, password = await _auth_of(request).account(), form.get("new", "")
    if not account.has_password:
        raise InvalidArgument("this account has no password")
    if password != form.get("repeated"):
        raise InvalidArgument("the new password and its repetition differ")
    async with _with_password(request, account.user, form) as auth:
        await auth.set_own_password(password)
    visitors: Visitors = request.app.state.visitors
    try:
        session = await visitors.sign_in(password_token(account.user, password), request)
    except SynodError as error:
        problem = f"Your password is changed. Signing in with it failed: {error.reason}"
        return render_page(request, "sign_in.html", status=503, problem=problem, next="/account")
    warning = "&short=1" if len(password) < PASSWORD_CHARACTERS_MIN else ""
    response = redirect(request, f"/account?done=password{warning}")
    visitors.set_cookie(request, response, session)
    return response


async def _create_token(request: Request, form: Form) -> Response:
    name, rights, ttl_s = form.get("name", "").strip(), form.get("rights", "write"), _parse_ttl(form.get("days", ""))
    if rights not in {"read", "write"}:
        raise InvalidArgument("a token's rights are read or write")

    async def create(auth: AsyncAuth) -> str:
        return await auth.create_own_token(name, read_only=rights == "read", ttl_s=ttl_s, roles=form.getlist("role"))

    # Read first: nothing may fail between creating the token and showing it.
    account, teams = await _auth_of(request).account(), await _teams(request)
    if _needs_password(account):
        async with _with_password(request, account.user, form) as auth:
            token = await create(auth)
    else:
        token = await create(_auth_of(request))
    setup = _setup(request, teams, token)
    return render_page(request, "new_token.html", name=name, token=token, teams=teams, setup=setup)


async def _revoke_token(request: Request, form: Form) -> Response:
    await _auth_of(request).revoke_own_token(form.get("name", ""))
    return redirect(request, "/account?done=revoke")


def _needs_password(account: Account) -> bool:
    """Return True if only the password can create a token that outlives the session."""
    return account.has_password and not account.creates_lasting_tokens


@asynccontextmanager
async def _with_password(request: Request, user: str, form: Form) -> AsyncIterator[AsyncAuth]:
    """Connect with the form's password. Wrong ones count towards the same limit as at sign-in."""
    try:
        caller = await request.app.state.callers.admit(password_token(user, form.get("password", "")), "", request)
    except Unauthenticated as error:
        raise PermissionDenied(error.reason) from None  # the session itself is still valid
    try:
        yield caller.metadata.store.auth
    finally:
        await caller.close()


def _parse_ttl(days: str) -> float | None:
    if not days:
        return None
    if not (days.isdecimal() and 1 <= float(days) <= DAYS_MAX):
        raise InvalidArgument(f"a token lasts 1 to {DAYS_MAX} days; leave the field empty for no limit")
    return float(days) * 24 * 3600


def _auth_of(request: Request) -> AsyncAuth:
    auth: AsyncAuth = request.state.visitor.metadata.store.auth
    return auth


async def _teams(request: Request) -> list[str]:
    if not request.app.state.settings.teams:
        return []
    return await teams_of(request.state.visitor.metadata.store)


def _setup(request: Request, teams: list[str], token: str) -> ClientSetup | None:
    """Return the lines for the request's team, or else the visitor's first; None for a visitor without a store."""
    if not request.app.state.settings.teams:
        return client_setup(request, "", token)
    if not teams:
        return None
    return client_setup(request, team_of(request) or teams[0], token)

"""The console's sign-in and sign-out pages, for clusters that require authentication."""

from __future__ import annotations

from starlette.requests import Request
from starlette.responses import Response

from replica.access.passwords import password_token
from replica.client.errors import InvalidArgument, PermissionDenied, SynodError, Unauthenticated
from synod.console.auth.sessions import SHARED_LIFETIME_S, new_session
from synod.console.auth.visitors import Visitors
from synod.console.rendering import redirect, render_page, requested_path
from synod.console.web.forms import local_path, read_form, referring_path
from synod.console.web.middleware import SAFE_METHODS


def form(request: Request, *, status: int = 200, problem: str = "") -> Response:
    """Render the sign-in form, which afterwards returns to the requested page."""
    next_path = requested_path(request) if request.method in SAFE_METHODS else referring_path(request)
    if request.url.path == "/sign-in":
        next_path = local_path(request.query_params.get("next", ""))
    response = render_page(request, "sign_in.html", status=status, problem=problem, next=next_path)
    if status == 401:
        response.headers["www-authenticate"] = "Bearer"
    return response


async def sign_in(request: Request) -> Response:
    """Show the form (GET), or check the token or password and start a session (POST)."""
    if request.method in SAFE_METHODS:
        return form(request)
    visitors: Visitors = request.app.state.visitors
    given = await read_form(request, names_objects=False)
    next_path = local_path(given.get("next", ""))
    user = given.get("user", "").strip()
    token = password_token(user, given.get("password", "")) if user else given.get("token", "").strip()
    try:
        session = await visitors.sign_in(token, request)
    except (Unauthenticated, PermissionDenied, InvalidArgument) as error:
        status = 403 if isinstance(error, PermissionDenied) else 401
        return render_page(request, "sign_in.html", status=status, problem=error.reason, next=next_path)
    response = redirect(request, next_path)
    visitors.set_cookie(request, response, session)
    return response


async def sign_out(request: Request) -> Response:
    """End the visitor's session, and replace its cookie."""
    await read_form(request, names_objects=False)
    visitors: Visitors = request.app.state.visitors
    response: Response = redirect(request, "/runs")
    try:
        await visitors.sign_out(request.state.visitor)
    except SynodError as error:
        request.state.visitor.signed_in = False
        text = (
            "This browser is signed out. The cluster could not record that, so a copy of its cookie may be valid until "
            f"{SHARED_LIFETIME_S // 3600} hours after the sign-in, or until the password is changed or the token "
            f"revoked: {error.reason}"
        )
        response = render_page(request, "problem.html", status=503, title="Signed out here", text=text, back="/runs")
    visitors.set_cookie(request, response, new_session())
    return response
